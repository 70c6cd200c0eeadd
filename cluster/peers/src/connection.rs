//! Clients of RabbitMQ and NATS. Unlike Tercet's client they do not change to another server by
//! themselves: after a failed send they connect to the next one.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet::error::Error;
use tercet_bench::queue::{DeliveryRecorder, QueueClient};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::servers::{Placement, QUEUE, Servers};

/// A send without a reply has failed after this time. During a fault it is shorter.
const MAX_REPLY: Duration = Duration::from_secs(60);
const MAX_REPLY_IN_FAULT: Duration = Duration::from_millis(500);
const MAX_CONNECT: Duration = Duration::from_secs(3);
/// How often a consumer without messages checks whether it should end.
pub(crate) const IDLE_CHECK: Duration = Duration::from_millis(200);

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

/// The connection of a client, and the number of the server.
type Current<C> = (usize, Option<Arc<C>>);

/// A client that sends to one server at a time.
#[derive(Debug)]
pub(crate) struct PeerClient<C> {
    addresses: Vec<String>,
    first: usize,
    max_reply: Duration,
    current: Mutex<Current<C>>,
    connection: PhantomData<C>,
}

impl<C: PeerConnection> PeerClient<C> {
    /// Clients of running servers. They connect when first used.
    pub(crate) fn connect_all(
        servers: &Servers,
        count: usize,
        placement: Placement,
    ) -> Result<Vec<Self>, Error> {
        let client = |number| {
            let (first, max_reply) = match placement {
                Placement::At(server) => (server, MAX_REPLY),
                Placement::Spread => (number, MAX_REPLY_IN_FAULT),
            };
            let (addresses, current) = (servers.addresses().to_vec(), Mutex::new((first, None)));
            Self { addresses, first, max_reply, current, connection: PhantomData }
        };
        Ok((0..count).map(client).collect())
    }

    fn address(&self, server: usize) -> &str {
        &self.addresses[server % self.addresses.len()]
    }

    /// The current connection, or a new one.
    async fn connection(&self) -> Result<(usize, Arc<C>), String> {
        let mut current = self.current.lock().await;
        if let (server, Some(connection)) = &*current {
            return Ok((*server, Arc::clone(connection)));
        }
        let server = current.0;
        match timeout(MAX_CONNECT, C::open(self.address(server), QUEUE)).await {
            Ok(Ok(connection)) => {
                let connection = Arc::new(connection);
                current.1 = Some(Arc::clone(&connection));
                Ok((server, connection))
            }
            failed => {
                current.0 += 1;
                Err(failed.map_or_else(|_| "no connection in time".to_owned(), describe))
            }
        }
    }
}

fn describe<T>(result: Result<T, String>) -> String {
    result.err().unwrap_or_default()
}

impl<C: PeerConnection> QueueClient for PeerClient<C> {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let (server, connection) = self.connection().await?;
        match timeout(self.max_reply, connection.send(bodies)).await {
            Ok(Ok(())) => Ok(Vec::new()),
            failed => {
                let mut current = self.current.lock().await;
                // Concurrent sends fail together; only the first one changes the server.
                if current.0 == server {
                    *current = (server + 1, None);
                }
                Err(failed.map_or_else(|_| "no confirmation in time".to_owned(), describe))
            }
        }
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        C::consume(self.address(self.first), QUEUE, &deliveries).await
    }
}
