//! A response body that counts against the memory for unread responses until its connection has
//! written all of it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tercet_net::{Budget, BudgetPermit};

use crate::api::limits::{LARGE_HTTP_REQUEST_BYTES, MAX_HTTP_HEADER_BYTES};

/// Holds the permit of the response that a connection is writing. hyper drops a body before its
/// bytes are written, so the body moves its permit here.
#[derive(Clone, Default)]
pub(crate) struct ResponseSlot(Arc<Mutex<ConnectionMemory>>);

#[derive(Default)]
struct ConnectionMemory {
    response: Option<BudgetPermit>,
    /// The bytes that were read since the last response.
    read_bytes: usize,
    /// For the read buffer, once a large request has made it grow.
    buffer: Option<BudgetPermit>,
    /// The owner's budget for large requests that are not yet answered. Before a caller has
    /// authenticated, the limit for the connections of strangers applies instead.
    arrivals: Option<Budget>,
    /// For the read buffer, until that request is answered.
    arrival: Option<BudgetPermit>,
}

impl ResponseSlot {
    /// Releases the permit. Called when the connection has flushed all buffered data.
    pub(crate) fn flushed(&self) {
        self.0.lock().response = None;
    }

    /// Returns `false` if the request has become large and its owner has no room for it.
    pub(super) fn count_read(&self, bytes: usize) -> bool {
        let memory = &mut *self.0.lock();
        memory.read_bytes += bytes;
        let is_charged = memory.buffer.is_some() || memory.arrival.is_some();
        let is_due = memory.read_bytes > LARGE_HTTP_REQUEST_BYTES && !is_charged;
        let Some(budget) = memory.arrivals.as_ref().filter(|_| is_due) else { return true };
        memory.arrival = budget.hold(MAX_HTTP_HEADER_BYTES);
        memory.arrival.is_some()
    }

    /// Charges the connection's further large requests to this budget while they arrive.
    pub(super) fn charge_arrivals(&self, budget: impl FnOnce() -> Budget) {
        self.0.lock().arrivals.get_or_insert_with(budget);
    }

    /// Charges the read buffer after a large request, until the connection ends. Returns `false` if
    /// the budget has no room, so that the connection must end now.
    pub(super) fn charge_buffer(&self, budget: impl FnOnce() -> Budget) -> bool {
        let mut memory = self.0.lock();
        memory.arrival = None;
        if std::mem::take(&mut memory.read_bytes) <= LARGE_HTTP_REQUEST_BYTES {
            return true;
        }
        memory.buffer = memory.buffer.take().or_else(|| budget().hold(MAX_HTTP_HEADER_BYTES));
        memory.buffer.is_some()
    }
}

/// The body of a response.
pub(crate) struct ResponseBody {
    bytes: Option<Bytes>,
    permit: Option<BudgetPermit>,
    slot: ResponseSlot,
}

impl ResponseBody {
    pub(crate) const fn new(
        bytes: Bytes,
        permit: Option<BudgetPermit>,
        slot: ResponseSlot,
    ) -> Self {
        Self { bytes: Some(bytes), permit, slot }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let bytes = self.bytes.take();
        if bytes.is_some() {
            let permit = self.permit.take();
            self.slot.0.lock().response = permit;
        }
        Poll::Ready(bytes.map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}
