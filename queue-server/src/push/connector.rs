//! Opens the connections to subscribers. It resolves the host, connects to an address that the
//! filter allows, and verifies the certificate for `https`.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tercet_runtime::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::address_filter::AddressFilter;
use super::destinations::Destinations;
use super::error::PostError;
use super::resolver::Resolver;
use super::tls_client::TlsClient;

/// The timeout for resolving the host, connecting and the TLS handshake. It is separate from that
/// of a push, because the pool may keep opening a connection after its request has ended.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Makes the connections of the pool. Clones share their state.
#[derive(Clone)]
pub(super) struct Connector {
    filter: AddressFilter,
    tls: TlsClient,
    resolver: Arc<Resolver>,
    /// Each open connection has a clone, so the reference count tells their number.
    open: Arc<()>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to a subscriber, with or without TLS.
pub(super) struct SubscriberConnection {
    stream: TokioIo<Box<dyn Stream>>,
    _open: Arc<()>,
}

impl Connector {
    pub(super) fn new(filter: AddressFilter, tls: TlsClient, resolver: Resolver) -> Self {
        Self { filter, tls, resolver: Arc::new(resolver), open: Arc::default() }
    }

    pub(super) fn restricted_to(&self, destinations: Destinations) -> Self {
        Self { filter: self.filter.restricted_to(destinations), ..self.clone() }
    }

    /// About how many connections are open or being opened.
    pub(super) fn open_connections(&self) -> usize {
        Arc::strong_count(&self.open)
    }

    async fn connect(self, uri: Uri) -> Result<SubscriberConnection, PostError> {
        let host = uri.host().ok_or(PostError::InvalidUrl)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');

        let stream: Box<dyn Stream> = match uri.scheme_str() {
            Some("http") => Box::new(self.connect_tcp(host, uri.port_u16().unwrap_or(80)).await?),
            Some("https") => {
                let stream = self.connect_tcp(host, uri.port_u16().unwrap_or(443)).await?;
                Box::new(self.tls.handshake(host, stream).await?)
            }
            _ => return Err(PostError::InvalidUrl),
        };
        Ok(SubscriberConnection { stream: TokioIo::new(stream), _open: self.open })
    }

    /// Connects to the first of the host's addresses that is allowed and reachable.
    async fn connect_tcp(&self, host: &str, port: u16) -> Result<TcpStream, PostError> {
        let addresses = self.resolver.lookup(host).await?.into_iter();
        let addresses = addresses.map(|address| SocketAddr::new(address, port));

        let mut last_error = PostError::AddressNotAllowed;
        for address in addresses.filter(|address| self.filter.allows_host(host, *address)) {
            match TcpStream::connect(address).await {
                Ok(stream) => {
                    // A failure is ignored, because it only makes requests slower.
                    let _ = stream.set_nodelay();
                    return Ok(stream);
                }
                Err(error) => last_error = PostError::Unreachable(error.to_string()),
            }
        }
        Err(last_error)
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = SubscriberConnection;
    type Error = PostError;
    type Future = BoxFuture<'static, Result<SubscriberConnection, PostError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), PostError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = timeout(CONNECT_TIMEOUT, self.clone().connect(uri));
        Box::pin(async { connecting.await.unwrap_or(Err(PostError::TimedOut)) })
    }
}

impl Connection for SubscriberConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for SubscriberConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for SubscriberConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Otherwise hyper copies each body into a buffer, which an idle connection would keep.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
