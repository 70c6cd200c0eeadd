//! An accepted connection with its timeouts.
//!
//! HTTP/2 keep-alive detects dead clients only after the first request, so a new connection must
//! send its first bytes within a separate timeout.

use std::future::Future as _;
use std::io::{Error, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tercet_tls::CertName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;

use crate::peer_stream::{PeerInfo, PeerStream};
use crate::write_timeout::WriteTimeout;

/// Timeouts of a server's connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimeouts {
    /// How many bytes a new connection must send, and within what time. It is `None` if the
    /// protocol has a timeout of its own.
    pub first_bytes: Option<(usize, Duration)>,
    /// Time after which a blocked write fails.
    pub blocked_write: Duration,
}

/// An accepted connection.
#[derive(Debug)]
pub struct ServerConnection {
    stream: PeerStream,
    /// How many of the first bytes have not arrived yet, and their deadline.
    first_bytes: Option<(usize, Pin<Box<Sleep>>)>,
    write_timeout: WriteTimeout,
}

impl ServerConnection {
    /// Adds the timeouts to a connection. A client certificate protects it from eviction.
    pub(crate) fn new(stream: PeerStream, timeouts: &ConnectionTimeouts) -> Self {
        let peer = stream.peer();
        match peer.names.first() {
            Some(CertName::Node { .. }) => peer.protection.for_node(&peer.caller_name()),
            Some(CertName::Client(_)) => peer.protection.for_client(&peer.caller_name()),
            None => {}
        }

        let first_bytes =
            timeouts.first_bytes.map(|(bytes, within)| (bytes, Box::pin(sleep(within))));
        Self { stream, first_bytes, write_timeout: WriteTimeout::new(timeouts.blocked_write) }
    }

    /// The other end of the connection.
    #[must_use]
    pub fn peer(&self) -> &PeerInfo {
        self.stream.peer()
    }
}

impl AsyncRead for ServerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), Error>> {
        let filled_before = buffer.filled().len();
        let outcome = Pin::new(&mut self.stream).poll_read(context, buffer);

        if let Some((missing, deadline)) = &mut self.first_bytes {
            if outcome.is_pending() && deadline.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(Error::from(ErrorKind::TimedOut)));
            }
            let read_bytes = buffer.filled().len() - filled_before;
            *missing = missing.saturating_sub(read_bytes);
            if *missing == 0 {
                self.first_bytes = None;
            }
        }
        outcome
    }
}

impl AsyncWrite for ServerConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.write_timeout.check(outcome, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        self.write_timeout.check(outcome, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        // The TLS layer buffers writes: only a flush shows whether the client reads.
        let outcome = Pin::new(&mut self.stream).poll_flush(context);
        self.write_timeout.check(outcome, context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        let outcome = Pin::new(&mut self.stream).poll_shutdown(context);
        self.write_timeout.check(outcome, context)
    }
}

impl Connected for ServerConnection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.stream.connect_info()
    }
}
