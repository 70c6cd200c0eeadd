//! Charges the read buffer of an HTTP connection to a memory budget. A large request makes the
//! buffer grow, and it never shrinks.

use std::io::{Error, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tercet_net::{Budget, BudgetPermit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::api::limits::{LARGE_HTTP_REQUEST_BYTES, MAX_HTTP_HEADER_BYTES};

/// The charges for the read buffer of one connection.
#[derive(Clone, Default)]
pub(super) struct ReadBuffer(Arc<Mutex<Charges>>);

#[derive(Default)]
struct Charges {
    /// The bytes that were read since the last response.
    read_bytes: usize,
    /// The permit for the read buffer, once a large request has made it grow.
    buffer: Option<BudgetPermit>,
    /// The owner's budget for large requests that are not yet answered. Before a caller has
    /// authenticated, the limit on unauthenticated connections applies instead.
    arrivals: Option<Budget>,
    /// The permit for the read buffer while the first large request is not yet answered.
    arrival: Option<BudgetPermit>,
}

impl ReadBuffer {
    /// Returns `false` if the request has become large and its owner's budget is exhausted.
    fn count_read(&self, bytes: usize) -> bool {
        let memory = &mut *self.0.lock();
        memory.read_bytes += bytes;

        let is_charged = memory.buffer.is_some() || memory.arrival.is_some();
        if is_charged || memory.read_bytes <= LARGE_HTTP_REQUEST_BYTES {
            return true;
        }

        let Some(budget) = &memory.arrivals else { return true };
        memory.arrival = budget.try_reserve(MAX_HTTP_HEADER_BYTES);
        memory.arrival.is_some()
    }

    /// Charges the connection's further large requests to this budget while they arrive.
    pub(super) fn charge_arrivals(&self, budget: impl FnOnce() -> Budget) {
        self.0.lock().arrivals.get_or_insert_with(budget);
    }

    /// Charges the read buffer after a large request, until the connection ends. Returns `false` if
    /// the budget is exhausted, so that the connection must end now.
    pub(super) fn charge_buffer(&self, budget: impl FnOnce() -> Budget) -> bool {
        let mut memory = self.0.lock();
        memory.arrival = None;
        if std::mem::take(&mut memory.read_bytes) <= LARGE_HTTP_REQUEST_BYTES {
            return true;
        }

        if memory.buffer.is_none() {
            memory.buffer = budget().try_reserve(MAX_HTTP_HEADER_BYTES);
        }
        memory.buffer.is_some()
    }
}

/// A socket that reports its reads.
pub(super) struct CountedStream<S> {
    stream: S,
    read_buffer: ReadBuffer,
}

impl<S> CountedStream<S> {
    pub(super) const fn new(stream: S, read_buffer: ReadBuffer) -> Self {
        Self { stream, read_buffer }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), Error>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;

        if !self.read_buffer.count_read(buffer.filled().len() - filled_before) {
            return Poll::Ready(Err(std::io::ErrorKind::OutOfMemory.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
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

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }
}
