//! Keep-alive connections to one node. Each request in flight has a connection of its own.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tercet_tls::{Connector, Protocol};
use tokio::time::Instant;

use super::error::PhoneError;
use crate::limits::MAX_CONNECTION_IDLE;

#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    last_used: Instant,
}

impl Connection {
    /// Sends a request, and returns when the headers of the response have arrived.
    pub(super) async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, PhoneError> {
        self.sender.try_send_request(request).await.map_err(|mut error| {
            // The request comes back only if none of it was written.
            match error.take_message() {
                Some(_) => PhoneError::not_sent(error.into_error()),
                None => PhoneError::unknown(error.into_error()),
            }
        })
    }
}

#[derive(Debug)]
pub(super) struct ConnectionPool {
    address: String,
    connector: Connector,
    /// The most recently used connection is the last.
    idle: Mutex<Vec<Connection>>,
}

impl ConnectionPool {
    pub(super) fn new(address: String, connector: Connector) -> Self {
        Self { address, connector, idle: Mutex::default() }
    }

    /// The node's host and port.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// An idle connection that is still open, or else a new one.
    pub(super) async fn take(&self) -> Result<Connection, PhoneError> {
        while let Some(mut connection) = self.take_idle() {
            if connection.sender.ready().await.is_ok() {
                return Ok(connection);
            }
        }

        // Boxed, because a TLS handshake is large and would be a part of every call's future.
        Box::pin(self.connect()).await
    }

    /// Keeps a connection whose response has been read to its end.
    pub(super) fn put_back(&self, mut connection: Connection) {
        connection.last_used = Instant::now();
        self.idle.lock().push(connection);
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let too_old = idle
            .partition_point(|connection| connection.last_used.elapsed() >= MAX_CONNECTION_IDLE);
        idle.drain(..too_old);
        idle.pop()
    }

    async fn connect(&self) -> Result<Connection, PhoneError> {
        let stream =
            self.connector.stream(&self.address, Protocol::Http).await.map_err(|error| {
                PhoneError::not_sent(format!("cannot connect to {}: {error}", self.address))
            })?;
        let (sender, driver) =
            handshake(TokioIo::new(stream)).await.map_err(PhoneError::not_sent)?;

        // The task ends when the sender and the last response are dropped.
        tokio::spawn(driver);
        Ok(Connection { sender, last_used: Instant::now() })
    }
}
