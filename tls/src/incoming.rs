//! Accepts the connections of a listener. Handshakes run concurrently, limited in total and for
//! each IP address.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

use crate::acceptor::Acceptor;
use crate::budget::SharedBudget;
use crate::connection_limiter::ConnectionLimiter;
use crate::limits::{MAX_HANDSHAKES, MAX_HANDSHAKES_PER_ADDRESS, MAX_PENDING_CONNECTIONS};
use crate::server_connection::{ConnectionTimeouts, ServerConnection};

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
        tokio::spawn(accept((listener, limiter), acceptor, timeouts, accepted));
        Self(ready)
    }

    /// The next connection. Returns `None` if the server is shutting down.
    pub async fn next(&mut self) -> Option<ServerConnection> {
        self.0.recv().await
    }
}

async fn accept(
    (listener, limiter): (TcpListener, ConnectionLimiter),
    acceptor: Acceptor,
    timeouts: ConnectionTimeouts,
    accepted: mpsc::Sender<ServerConnection>,
) {
    let per_ip = SharedBudget::new(usize::MAX, MAX_HANDSHAKES_PER_ADDRESS);
    let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    loop {
        let accept_next = async {
            let handshake = Arc::clone(&handshakes).acquire_owned().await.ok()?;
            Some((limiter.next(&listener).await?, handshake))
        };
        let connection = tokio::select! {
            connection = accept_next => connection,
            () = accepted.closed() => None,
        };
        let Some(((stream, permit), handshake)) = connection else { return };
        // Fails if the client has already disconnected.
        let Ok(peer) = stream.peer_addr() else { continue };
        // The connection is closed if its address has too many handshakes in progress.
        let Some(ip_permit) = per_ip.of_remote_address(peer.ip()).hold(1) else { continue };
        let (acceptor, accepted) = (acceptor.clone(), accepted.clone());
        tokio::spawn(async move {
            let opened = acceptor.open(stream).await;
            drop((handshake, ip_permit));
            if let Some(stream) = opened {
                // Fails when the server is shutting down.
                let _ = accepted.send(ServerConnection::new(stream, permit, &timeouts)).await;
            }
        });
    }
}
