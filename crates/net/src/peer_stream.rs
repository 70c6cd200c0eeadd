//! A connection, plain or with TLS, and the identity of its peer.

use std::io::{Error, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::HeaderMap;
use tercet_tls::{CertName, names};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

use crate::connection_limiter::Protection;
use crate::proxies::TrustedProxies;
use crate::socket::Socket;

/// A TCP connection, with or without TLS.
#[derive(Debug)]
pub struct PeerStream {
    transport: Transport,
    peer: PeerInfo,
}

#[derive(Debug)]
enum Transport {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct PeerInfo {
    /// The peer's address, or that of the client in a header of the PROXY protocol.
    pub address: Option<SocketAddr>,
    /// The names in the peer's certificate. Empty if the peer has no certificate.
    pub names: Arc<[CertName]>,
    /// A server protects the connection when a caller has authenticated on it. Until then it can be
    /// closed to make room for new ones.
    pub protection: Protection,
    /// The proxies that the listener trusts.
    pub proxies: TrustedProxies,
    /// Whether the connection uses TLS.
    pub has_tls: bool,
}

impl PeerInfo {
    /// Whether the peer is a trusted proxy, so that its `X-Forwarded-*` headers count.
    #[must_use]
    pub fn is_proxy(&self) -> bool {
        self.address.is_some_and(|address| self.proxies.contains(address.ip()))
    }

    /// The address of the client that has sent a request with these headers.
    #[must_use]
    pub fn client_address(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let peer = self.address?.ip().to_canonical();
        if !self.proxies.contains(peer) {
            return Some(peer);
        }

        let forwarded = headers.get_all("x-forwarded-for").iter();
        // A value with non-ASCII bytes must not be skipped: the client may have sent those bytes,
        // and the proxy has appended the real address to them.
        let forwarded: Vec<_> =
            forwarded.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        Some(self.proxies.client_address(peer, forwarded.iter().map(|value| &**value)))
    }

    /// Whether the client has used TLS for a request with these headers, to this server or to a
    /// trusted proxy.
    #[must_use]
    pub fn client_has_tls(&self, headers: &HeaderMap) -> bool {
        if let Some(scheme) = headers.get("x-forwarded-proto")
            && self.is_proxy()
        {
            return scheme == "https";
        }
        self.has_tls
    }

    /// Whether the peer has the certificate of a queue node.
    #[must_use]
    pub fn is_queue_node(&self) -> bool {
        self.names
            .iter()
            .any(|name| matches!(name, CertName::Node { service, .. } if service == "queue"))
    }

    /// Whether the backup key is accepted as a credential from this peer.
    ///
    /// A backup pauses writes, and the key is also known to the payment nodes and wherever backups
    /// are read. So the key alone is not enough: the peer must be a queue node. Without TLS there
    /// are no certificates to check, but a node then listens only on loopback.
    #[must_use]
    pub fn may_take_backups(&self) -> bool {
        self.is_queue_node() || !self.has_tls
    }

    /// The `caller` in audit logs, such as `certificate client operator`. Only local peers may make
    /// audited calls without credentials, so a peer without a certificate is `loopback`.
    #[must_use]
    pub fn caller_name(&self) -> String {
        match self.names.first() {
            Some(name) => format!("certificate {name}"),
            None => "loopback".to_owned(),
        }
    }
}

impl PeerStream {
    /// A connection without TLS.
    pub(crate) fn plain(stream: Socket, proxies: TrustedProxies) -> Self {
        let peer = PeerInfo {
            address: stream.peer_address(),
            names: Arc::default(),
            protection: stream.protection(),
            proxies,
            has_tls: false,
        };
        Self { transport: Transport::Plain(stream), peer }
    }

    pub(crate) fn encrypted(stream: TlsStream<Socket>, proxies: TrustedProxies) -> Self {
        let (tcp, connection) = stream.get_ref();
        let leaf = connection.peer_certificates().and_then(<[_]>::first);
        let peer = PeerInfo {
            address: tcp.peer_address(),
            names: leaf.map(names).unwrap_or_default().into(),
            protection: tcp.protection(),
            proxies,
            has_tls: true,
        };
        Self { transport: Transport::Tls(Box::new(stream)), peer }
    }

    /// The other end of the connection.
    #[must_use]
    pub fn peer(&self) -> &PeerInfo {
        &self.peer
    }

    fn transport(self: Pin<&mut Self>) -> Pin<&mut (dyn ReadWrite + 'static)> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream),
            Transport::Tls(stream) => Pin::new(&mut **stream),
        }
    }
}

trait ReadWrite: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ReadWrite for T {}

impl AsyncRead for PeerStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), Error>> {
        self.transport().poll_read(context, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        self.transport().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        self.transport().poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Plain(stream) => stream.is_write_vectored(),
            Transport::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.transport().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.transport().poll_shutdown(context)
    }
}

impl Connected for PeerStream {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.peer.clone()
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn client_cannot_hide_its_address_with_non_ascii_bytes() {
        let mut headers = HeaderMap::new();
        for value in [&b"127.0.0.1"[..], b"\xff, 192.0.2.1"] {
            headers.append("x-forwarded-for", HeaderValue::from_bytes(value).expect("a header"));
        }
        let proxy = PeerInfo {
            address: Some(([10, 0, 0, 1], 4711).into()),
            proxies: TrustedProxies::new(&["10.0.0.0/8".parse().expect("a network")]),
            ..PeerInfo::default()
        };
        assert_eq!(proxy.client_address(&headers), Some([192, 0, 2, 1].into()));
    }
}
