//! Failover for the clients of RabbitMQ and NATS. Unlike Tercet's client, they do not switch to
//! another server by themselves, so [`PeerClient`] connects to the next server after a failed send.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet_load::queue::{DeliveryRecorder, QueueClient};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::error::Error;
use crate::servers::{Placement, QUEUE, Servers};

/// A send fails if it gets no reply within this time. Tests with a fault use the shorter timeout.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const REPLY_TIMEOUT_DURING_FAULT: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a consumer without messages checks whether it should end.
pub(crate) const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A connection to one server, by the system's own client.
pub(crate) trait PeerConnection: Send + Sync + Sized + 'static {
    /// Connects to a server.
    fn open(address: &str, queue: &str) -> impl Future<Output = Result<Self, String>> + Send;

    /// Sends messages. Returns when the server has confirmed all of them.
    fn send(&self, bodies: Vec<Bytes>) -> impl Future<Output = Result<(), String>> + Send;

    /// Receives and acknowledges messages, with a connection of its own.
    fn consume(
        address: &str,
        queue: &str,
        deliveries: &DeliveryRecorder,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

/// The server that a client currently sends to.
#[derive(Debug)]
struct CurrentServer<C> {
    /// Grows with each failover. Modulo the number of servers, it is an index into the addresses.
    server: usize,
    connection: Option<Arc<C>>,
}

/// A client that sends to one server at a time.
#[derive(Debug)]
pub(crate) struct PeerClient<C> {
    addresses: Vec<String>,
    /// The server that the client uses first. Its consumers never use another one.
    first_server: usize,
    reply_timeout: Duration,
    current: Mutex<CurrentServer<C>>,
}

impl<C: PeerConnection> PeerClient<C> {
    /// Clients of running servers. They connect when first used.
    pub(crate) fn connect_all(
        servers: &Servers,
        count: usize,
        placement: Placement,
    ) -> Result<Vec<Self>, Error> {
        let client = |number| {
            let (first_server, reply_timeout) = match placement {
                Placement::At(server) => (server, REPLY_TIMEOUT),
                Placement::Spread => (number, REPLY_TIMEOUT_DURING_FAULT),
            };
            let (addresses, current) = (
                servers.addresses().to_vec(),
                Mutex::new(CurrentServer { server: first_server, connection: None }),
            );
            Self { addresses, first_server, reply_timeout, current }
        };
        Ok((0..count).map(client).collect())
    }

    fn address(&self, server: usize) -> &str {
        &self.addresses[server % self.addresses.len()]
    }

    /// The current connection, or a new one.
    async fn connection(&self) -> Result<(usize, Arc<C>), String> {
        let mut current = self.current.lock().await;
        let server = current.server;
        if let Some(connection) = &current.connection {
            return Ok((server, Arc::clone(connection)));
        }
        match timeout(CONNECT_TIMEOUT, C::open(self.address(server), QUEUE)).await {
            Ok(Ok(connection)) => {
                let connection = Arc::new(connection);
                current.connection = Some(Arc::clone(&connection));
                Ok((server, connection))
            }
            failed => {
                current.server += 1;
                Err(failed.map_or_else(|_| "no connection in time".to_owned(), error_text))
            }
        }
    }
}

fn error_text<T>(result: Result<T, String>) -> String {
    result.err().unwrap_or_default()
}

impl<C: PeerConnection> QueueClient for PeerClient<C> {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let (server, connection) = self.connection().await?;
        match timeout(self.reply_timeout, connection.send(bodies)).await {
            Ok(Ok(())) => Ok(Vec::new()),
            failed => {
                let mut current = self.current.lock().await;
                // Concurrent sends fail together; only the first one changes the server.
                if current.server == server {
                    *current = CurrentServer { server: server + 1, connection: None };
                }
                Err(failed.map_or_else(|_| "no confirmation in time".to_owned(), error_text))
            }
        }
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        C::consume(self.address(self.first_server), QUEUE, &deliveries).await
    }
}
