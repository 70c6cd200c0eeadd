//! A TCP connection, below TLS and HTTP/2, that fails when its node stops responding.
//!
//! hyper sends the keep-alive pings, but its timeout does not suit a slow network. It cannot back
//! off, and it ignores the bytes of a large reply that arrive ahead of the ping's answer. So the
//! timeout is applied here.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tercet_tls::{Connector, Dialer, Protocol, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::config::ClientConfig;
use crate::limits::MAX_CALL_TIMEOUT;
use crate::timeouts::{NodeTimeouts, TimeoutLevel};

/// Opens connections that follow these `timeouts`.
pub(crate) fn dialer(config: ClientConfig, timeouts: Arc<NodeTimeouts>) -> Dialer {
    Dialer::new(move |address| Box::pin(connect(address, config.clone(), Arc::clone(&timeouts))))
}

async fn connect(
    address: String,
    config: ClientConfig,
    timeouts: Arc<NodeTimeouts>,
) -> io::Result<Box<dyn Stream>> {
    let mut connector = Connector::default();
    if let Some(dialer) = config.dialer {
        connector = connector.with_dialer(dialer);
    }

    let level = timeouts.level().min(TimeoutLevel::HIGHEST_FOR_CONNECTING);
    let dialing = connector.stream(&address, Protocol::Grpc);
    let stream = timeout(level.scale(config.connect_timeout), dialing).await??;

    Ok(Box::new(Connection {
        stream,
        timeouts,
        keepalive_interval: config.keepalive_interval.min(MAX_CALL_TIMEOUT),
        keepalive_timeout: config.keepalive_timeout.min(MAX_CALL_TIMEOUT),
        next_check: Box::pin(sleep(config.keepalive_interval)),
        pinged_at: None,
    }))
}

struct Connection {
    stream: Box<dyn Stream>,
    timeouts: Arc<NodeTimeouts>,
    keepalive_interval: Duration,
    keepalive_timeout: Duration,
    next_check: Pin<Box<Sleep>>,
    /// When a ping was due, if nothing has arrived since. The timeout counts from then, and not
    /// from the last read, because this process may have been suspended in between.
    pinged_at: Option<Instant>,
}

impl Connection {
    /// Fails an `operation` that is still pending when the node has been silent for too long.
    /// Writes need this too, because HTTP/2 reads nothing while it cannot write a ping.
    fn with_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if operation.is_ready() {
            return operation;
        }

        loop {
            ready!(self.next_check.as_mut().poll(context));

            // hyper postpones its ping whenever the application takes a reply, so the check is
            // postponed too.
            let now = Instant::now();
            if let Some(replied_at) = self.timeouts.last_reply_at()
                && self.pinged_at.unwrap_or(now) < replied_at + self.keepalive_interval
            {
                self.pinged_at = None;
                self.next_check.as_mut().reset(replied_at + self.keepalive_interval);
                continue;
            }

            let pinged_at = *self.pinged_at.get_or_insert(now);
            if now - pinged_at >= self.timeouts.level().scale(self.keepalive_timeout) {
                return Poll::Ready(Err(io::Error::new(
                    ErrorKind::TimedOut,
                    "the node does not answer",
                )));
            }
            self.next_check.as_mut().reset(now + self.keepalive_timeout);
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        if read.is_ready() {
            this.pinged_at = None;
            this.next_check.as_mut().reset(Instant::now() + this.keepalive_interval);
        }
        this.with_timeout(context, read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.with_timeout(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.with_timeout(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
