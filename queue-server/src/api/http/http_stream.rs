//! The stream of an HTTP connection. It fails when the client stops reading, and releases a
//! response's memory permit once the response is written.
//!
//! Invariant: a flush is reported only after the socket has taken all that hyper had buffered.

use std::io::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use tls::WriteTimeout;
use tokio::io::{AsyncRead, AsyncWrite};

use super::ResponseSlot;
use crate::api::limits::WRITE_STALL_TIMEOUT;

/// A socket with a write timeout.
pub(super) struct HttpStream<S> {
    stream: TokioIo<S>,
    slot: ResponseSlot,
    write_timeout: WriteTimeout,
}

impl<S> HttpStream<S> {
    pub(super) fn new(stream: S, slot: ResponseSlot) -> Self {
        Self {
            stream: TokioIo::new(stream),
            slot,
            write_timeout: WriteTimeout::new(WRITE_STALL_TIMEOUT),
        }
    }
}

impl<S: AsyncRead + Unpin> Read for HttpStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> Write for HttpStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.write_timeout.check(outcome, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.slot.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[std::io::IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        self.write_timeout.check(outcome, context)
    }
}
