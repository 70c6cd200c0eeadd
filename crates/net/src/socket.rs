//! A TCP connection, below TLS. An accepted one owns a permit of the `ConnectionLimiter`, counts
//! its bytes, and fails when it is evicted.

use std::future::Future as _;
use std::io::{Error, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tercet_runtime::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::connection_limiter::{ConnectionPermit, Protection};

/// A TCP connection.
#[derive(Debug)]
pub struct Socket {
    stream: TcpStream,
    /// The client address that a proxy has reported.
    client: Option<SocketAddr>,
    /// Declared after `stream`, so that it is returned after the descriptor is closed.
    permit: Option<Box<ConnectionPermit>>,
}

/// Tells one task that its connection was evicted.
#[derive(Debug)]
pub(crate) enum EvictionSignal {
    Possible(oneshot::Receiver<()>),
    Evicted,
}

impl EvictionSignal {
    /// A value on the sender evicts the connection.
    pub(crate) fn new() -> (oneshot::Sender<()>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self::Possible(receiver))
    }

    /// Fails if the connection was evicted. Otherwise an eviction wakes the task.
    pub(crate) fn check(&mut self, context: &mut Context<'_>) -> Result<(), Error> {
        if let Self::Possible(receiver) = self
            && Pin::new(receiver).poll(context).is_ready()
        {
            *self = Self::Evicted;
        }

        if matches!(self, Self::Evicted) {
            let text = "the connection was closed to make room for a new one";
            return Err(Error::new(ErrorKind::ConnectionAborted, text));
        }
        Ok(())
    }
}

impl From<tokio::net::TcpStream> for Socket {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self { stream: stream.into(), client: None, permit: None }
    }
}

impl Socket {
    pub(crate) fn accepted(stream: TcpStream, permit: ConnectionPermit) -> Self {
        Self { stream, client: None, permit: Some(Box::new(permit)) }
    }

    /// Returns `None` if the peer has already disconnected.
    pub(crate) fn peer_address(&self) -> Option<SocketAddr> {
        self.client.or_else(|| self.stream.peer_addr().ok())
    }

    /// Replaces the address of a proxy by that of its client.
    pub(crate) fn set_client(&mut self, client: SocketAddr) {
        self.client = Some(client);
        self.protection().set_client(client.ip());
    }

    /// Waits for bytes, and copies them without consuming them.
    pub(crate) async fn peek(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        std::future::poll_fn(|context| {
            if let Some(permit) = &mut self.permit {
                permit.ends_reads.check(context)?;
            }
            self.stream.poll_peek(context, &mut ReadBuf::new(buffer))
        })
        .await
    }

    pub(crate) fn protection(&self) -> Protection {
        self.permit.as_ref().map(|permit| permit.protection()).unwrap_or_default()
    }

    fn write_with(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<Result<usize, Error>>,
    ) -> Poll<Result<usize, Error>> {
        let stream = Pin::new(&mut self.stream);
        let Some(permit) = &mut self.permit else { return write(stream, context) };
        permit.ends_writes.check(context)?;

        let bytes = ready!(write(stream, context))?;
        permit.count(bytes);
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), Error>> {
        let Self { stream, permit, .. } = self.get_mut();
        let Some(permit) = permit else { return Pin::new(stream).poll_read(context, buffer) };
        permit.ends_reads.check(context)?;

        let filled_before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(context, buffer))?;
        permit.count(buffer.filled().len() - filled_before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        self.get_mut().write_with(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        self.get_mut()
            .write_with(context, |stream, context| stream.poll_write_vectored(context, bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
