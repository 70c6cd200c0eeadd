//! Opens outgoing connections, plain or with TLS, for gRPC channels and other protocols.
//!
//! With TLS 1.3 a client completes its handshake before the server has verified the client's
//! certificate. For gRPC, `Connector::stream` therefore also waits for the server's first bytes. A
//! rejected certificate then fails the connection before any request is sent, so the caller can be
//! sure that nothing was applied.

use std::future::Future;
use std::io::{Cursor, Error, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint};
use tower_service::Service;

use crate::cert_files::names;
use crate::cert_name::CertName;
use crate::cert_reloader::CertReloader;
use crate::dialer::{Dialer, Stream};
use crate::handshake::{HANDSHAKE_TIMEOUT, describe};
use crate::protocol::Protocol;

/// Size of the buffer for the server's first bytes.
const HEAD_BYTES: usize = 1024;

/// A failed TLS handshake. [`Connector::stream`] returns it inside an [`Error`], where `get_ref`
/// finds it.
#[derive(Debug, thiserror::Error)]
#[error("TLS with {address}: {reason}")]
pub struct HandshakeError {
    address: String,
    reason: String,
}

/// Opens connections to servers.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    certificates: Option<Arc<CertReloader>>,
    /// The name that the server's certificate must have. With `None`, it is the host name.
    name: Option<CertName>,
    dialer: Option<Dialer>,
    observer: Option<fn(&str, &[CertName])>,
}

impl Connector {
    /// Uses TLS if `certificates` are given. The server's certificate must be valid for its host
    /// name.
    #[must_use]
    pub fn new(certificates: Option<Arc<CertReloader>>) -> Self {
        Self { certificates, name: None, dialer: None, observer: None }
    }

    /// A connector that expects `name` in the server's certificate, instead of the server's host
    /// name.
    #[must_use]
    pub fn with_server_name(&self, name: CertName) -> Self {
        Self { name: Some(name), ..self.clone() }
    }

    /// A connector whose connections are opened by `dialer`.
    #[must_use]
    pub fn with_dialer(self, dialer: Dialer) -> Self {
        Self { dialer: Some(dialer), ..self }
    }

    /// A connector that calls `observer` with the address of each server and the names in its
    /// certificate, before the connection is used.
    #[must_use]
    pub fn with_observer(self, observer: fn(&str, &[CertName])) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Whether connections are not encrypted.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        self.certificates.is_none()
    }

    /// A channel that connects on first use. The endpoint's scheme must be `http`, even with TLS,
    /// because this connector adds the TLS layer, not tonic.
    #[must_use]
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        if self.is_plain() && self.dialer.is_none() {
            endpoint.connect_lazy()
        } else {
            endpoint.connect_with_connector_lazy(self.clone())
        }
    }

    /// Connects a channel at once. Fails if the server is unreachable or a certificate is rejected.
    pub async fn connected(&self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        if self.is_plain() && self.dialer.is_none() {
            endpoint.connect().await
        } else {
            endpoint.connect_with_connector(self.clone()).await
        }
    }

    /// Connects to `address` (host:port). Errors: the server is unreachable or its certificate is
    /// not accepted.
    pub async fn stream(
        &self,
        address: &str,
        protocol: Protocol,
    ) -> Result<Box<dyn Stream>, Error> {
        let stream = self.dial(address).await?;
        let Some(certificates) = &self.certificates else { return Ok(stream) };

        let name = self.server_name(address)?;
        let mut config = (*certificates.client()).clone();
        config.alpn_protocols = protocol.alpn();

        let handshake = async {
            let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
            if let Some(observer) = self.observer
                && let Some([leaf, ..]) = stream.get_ref().1.peer_certificates()
            {
                observer(address, &names(leaf));
            }

            let mut head = Vec::new();
            if protocol == Protocol::Grpc {
                head.resize(HEAD_BYTES, 0);
                let length = stream.read(&mut head).await?;
                head.truncate(length);
                if head.is_empty() {
                    return Err(Error::new(
                        ErrorKind::UnexpectedEof,
                        "the peer closed the connection",
                    ));
                }
            }

            // The caller reads the bytes in `head` first.
            let (reader, writer) = tokio::io::split(stream);
            let stream = tokio::io::join(Cursor::new(head).chain(reader), writer);
            Ok::<Box<dyn Stream>, Error>(Box::new(stream))
        };

        let result = timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| {
            Err(Error::new(ErrorKind::TimedOut, "handshake timed out; does the server use TLS?"))
        });
        result.map_err(|error| {
            let reason = describe(&error);
            Error::new(error.kind(), HandshakeError { address: address.to_owned(), reason })
        })
    }

    /// The name that the certificate of the server at `address` must have.
    fn server_name(&self, address: &str) -> Result<ServerName<'static>, Error> {
        let name = if let Some(name) = &self.name {
            name.dns()
        } else {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            host.trim_start_matches('[').trim_end_matches(']').to_owned()
        };
        ServerName::try_from(name).map_err(|error| Error::new(ErrorKind::InvalidInput, error))
    }

    async fn dial(&self, address: &str) -> Result<Box<dyn Stream>, Error> {
        if let Some(dialer) = &self.dialer {
            return dialer.dial(address).await;
        }
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

/// Opens the connections of a tonic channel.
impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let address =
                uri.authority().map(|authority| authority.as_str().to_owned()).unwrap_or_default();
            connector.stream(&address, Protocol::Grpc).await.map(TokioIo::new)
        })
    }
}
