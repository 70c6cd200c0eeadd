//! A response body that counts against the memory for unread responses until its connection has
//! written all of it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tercet_net::BudgetPermit;

/// Holds the permit of the response that a connection is writing. hyper drops a body before its
/// bytes are written, so the body moves its permit here.
#[derive(Clone, Default)]
pub(crate) struct ResponseSlot(Arc<Mutex<Option<BudgetPermit>>>);

impl ResponseSlot {
    /// Releases the permit. Called when the connection has flushed all buffered data.
    pub(crate) fn flushed(&self) {
        self.0.lock().take();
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
            *self.slot.0.lock() = permit;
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
