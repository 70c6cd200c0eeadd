//! Accepts connections: performs the TLS handshake, or rejects the connection and logs the reason.

use std::io::Error as IoError;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tercet_tls::{CertReloader, HANDSHAKE_TIMEOUT, Protocol, describe};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::limits::{DRAIN_TIMEOUT, HTTP_TLS_BUFFER_BYTES, LOG_INTERVAL, MAX_DRAIN_BYTES};
use crate::listeners::is_loopback;
use crate::peer_stream::PeerStream;
use crate::proxies::{ProxyNetwork, TrustedProxies};
use crate::socket::Socket;

/// Accepts connections of one listener. Clones share their counters.
#[derive(Clone, Debug)]
pub struct Acceptor {
    name: &'static str,
    tls: Option<ServerTls>,
    proxies: TrustedProxies,
    is_only_for_proxies: bool,
    refused: Arc<AtomicU64>,
    logged_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Clone, Debug)]
struct ServerTls {
    certificates: Arc<CertReloader>,
    protocol: Protocol,
    /// Whether clients without a certificate are accepted.
    allows_anonymous: bool,
}

impl Acceptor {
    /// `name` is the listener's name in logs. Without `certificates`, connections are not
    /// encrypted. With `allows_anonymous`, clients without a certificate are accepted.
    #[must_use]
    pub fn new(
        name: &'static str,
        certificates: Option<&Arc<CertReloader>>,
        protocol: Protocol,
        allows_anonymous: bool,
    ) -> Self {
        let tls = certificates.map(|certificates| ServerTls {
            certificates: Arc::clone(certificates),
            protocol,
            allows_anonymous,
        });
        Self {
            name,
            tls,
            proxies: TrustedProxies::default(),
            is_only_for_proxies: false,
            refused: Arc::default(),
            logged_at: Arc::default(),
        }
    }

    /// Trusts the proxies in these networks to report the addresses of their clients.
    #[must_use]
    pub fn behind(self, proxies: &[ProxyNetwork]) -> Self {
        Self { proxies: TrustedProxies::new(proxies), ..self }
    }

    /// As [`Self::behind`], and rejects all other peers beyond loopback. It is for a listener whose
    /// TLS ends at the proxies.
    #[must_use]
    pub fn only_behind(self, proxies: &[ProxyNetwork]) -> Self {
        Self { is_only_for_proxies: true, ..self.behind(proxies) }
    }

    fn admits(&self, peer: IpAddr) -> bool {
        !self.is_only_for_proxies || is_loopback(peer) || self.proxies.contains(peer)
    }

    /// Whether connections are not encrypted.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        self.tls.is_none()
    }

    /// The name of the listener in logs and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Number of rejected connections.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Performs the handshake. Returns `None` if the connection was rejected.
    pub async fn open(&self, stream: impl Into<Socket>) -> Option<PeerStream> {
        let mut stream: Socket = stream.into();
        let proxies = self.proxies.clone();
        if let Some(peer) = stream.peer_address()
            && !self.admits(peer.ip())
        {
            self.record_rejection(Some(peer), "without TLS, only a --proxy may connect");
            return None;
        }

        if let Err(error) = proxies.read_header(&mut stream).await {
            if error.kind() == std::io::ErrorKind::InvalidData {
                self.record_rejection(stream.peer_address(), &error.to_string());
            }
            return None;
        }

        let Some(tls) = &self.tls else { return Some(PeerStream::plain(stream, proxies)) };
        let config = tls.certificates.server(tls.protocol, tls.allows_anonymous)?;
        let address = stream.peer_address();
        let handshake = TlsAcceptor::from(config).accept(stream).into_fallible();
        let (error, stream) = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(mut stream)) => {
                if tls.protocol == Protocol::Http {
                    let (_, session) = stream.get_mut();
                    session.set_buffer_limit(Some(HTTP_TLS_BUFFER_BYTES));
                }
                return Some(PeerStream::encrypted(stream.into(), proxies));
            }
            Ok(Err(failed)) => failed,
            Err(_) => {
                self.record_rejection(address, "no TLS handshake in time");
                return None;
            }
        };

        // Port scans and health checks close at once; they are not logged.
        if error.kind() != std::io::ErrorKind::UnexpectedEof {
            self.record_rejection(address, &describe(&error));
        }
        drain(stream).await;
        None
    }

    /// Counts a rejected connection, and logs at most one in each [`LOG_INTERVAL`].
    fn record_rejection(&self, address: Option<SocketAddr>, why: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;

        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            let address = address.map_or_else(|| "?".to_owned(), |address| address.to_string());
            tracing::warn!(listener = self.name, address, refused, "connection rejected: {why}");
        }
    }
}

/// Closes a connection after a failed handshake, so that the client can still read the TLS alert.
/// It first reads and discards the client's remaining bytes, because closing a socket with unread
/// bytes resets the connection.
async fn drain(mut stream: Socket) {
    let read = async {
        stream.shutdown().await?;
        let mut buffer = [0; 1024];
        let mut remaining_bytes = MAX_DRAIN_BYTES;
        while remaining_bytes > 0 {
            match stream.read(&mut buffer).await? {
                0 => break,
                length => remaining_bytes = remaining_bytes.saturating_sub(length),
            }
        }
        Ok::<_, IoError>(())
    };

    // After the timeout the connection is closed anyway.
    let _ = timeout(DRAIN_TIMEOUT, read).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_whose_tls_ends_at_proxies_admits_only_them_and_loopback() {
        let proxies = ["10.0.0.0/24".parse().expect("a network")];
        let acceptor = Acceptor::new("test", None, Protocol::Grpc, true).only_behind(&proxies);

        for (peer, is_admitted) in [("10.0.0.7", true), ("::1", true), ("10.0.1.7", false)] {
            assert_eq!(acceptor.admits(peer.parse().expect("an address")), is_admitted, "{peer}");
        }
    }
}
