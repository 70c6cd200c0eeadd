//! Accepts the connections of a listener. Handshakes run concurrently. The `ConnectionLimiter`
//! counts and evicts a connection during its handshake too.

use std::net::SocketAddr;

use tercet_runtime::TcpListener;
use tokio::sync::mpsc;

use crate::acceptor::Acceptor;
use crate::connection_limiter::ConnectionLimiter;
use crate::limits::{LISTEN_BACKLOG, MAX_PENDING_CONNECTIONS};
use crate::server_connection::{ConnectionTimeouts, ServerConnection};
use crate::shutdown::Shutdown;

/// Listens on an address, with an accept queue for many clients that connect at once. Fails if the
/// address is in use or cannot be bound.
pub fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::bind(address, LISTEN_BACKLOG)
}

/// Accepted connections of one listener.
#[derive(Debug)]
pub struct Incoming(mpsc::Receiver<ServerConnection>);

impl Incoming {
    /// Accepts connections until this value is dropped.
    #[must_use]
    pub fn new(
        listener: TcpListener,
        acceptor: Acceptor,
        limiter: ConnectionLimiter,
        timeouts: ConnectionTimeouts,
    ) -> Self {
        let (accepted, ready) = mpsc::channel(MAX_PENDING_CONNECTIONS);
        tercet_runtime::spawn(accept(listener, limiter, acceptor, timeouts, accepted));
        Self(ready)
    }

    /// The next connection. Returns `None` if the server is shutting down.
    pub async fn next(&mut self) -> Option<ServerConnection> {
        self.0.recv().await
    }

    /// Runs `serve` for each connection, in a task for which the shutdown waits. Closes the
    /// listener and returns when the shutdown begins to close.
    pub async fn serve_each<F>(mut self, shutdown: &Shutdown, serve: impl Fn(ServerConnection) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut closing = std::pin::pin!(shutdown.closing());
        loop {
            let connection = tokio::select! {
                connection = self.next() => connection,
                () = &mut closing => None,
            };
            let Some(connection) = connection else { return };

            // Without the box, the task would reserve memory for the future twice.
            let served = Box::pin(serve(connection));
            let in_flight = shutdown.track();
            tercet_runtime::spawn(async move {
                served.await;
                drop(in_flight);
            });
        }
    }
}

/// Accepts sockets until `accepted` is closed, and runs the handshake of each in a task of its own.
async fn accept(
    listener: TcpListener,
    limiter: ConnectionLimiter,
    acceptor: Acceptor,
    timeouts: ConnectionTimeouts,
    accepted: mpsc::Sender<ServerConnection>,
) {
    loop {
        let socket = tokio::select! {
            socket = limiter.accept(acceptor.name(), &listener) => socket,
            () = accepted.closed() => return,
        };

        let acceptor = acceptor.clone();
        let accepted = accepted.clone();
        tercet_runtime::spawn(async move {
            if let Some(stream) = acceptor.open(socket).await {
                // Fails when the server is shutting down.
                let _ = accepted.send(ServerConnection::new(stream, &timeouts)).await;
            }
        });
    }
}
