//! Limits unread responses: their total size, and how long each of them is kept.
//!
//! The bytes of a response own its permit. So in every protocol a response is charged for exactly
//! as long as it is in memory: until it is written, or its connection ends.
//!
//! A connection ends if its writes stall. But with HTTP/2 a client can keep its connection alive
//! without ever opening its flow-control window, so gRPC responses also expire.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::Response;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tonic::Status;

use crate::budget::{Budget, BudgetPermit};
use crate::limits::MIN_COUNTED_RESPONSE_BYTES;

/// The text of the error that replaces a response after its timeout.
pub const NOT_READ_IN_TIME: &str = "the response was not read in time";

/// Charges an encoded response to `budget` until the returned bytes and all their clones are
/// dropped. Returns `None` if the budget is exhausted. A small response always passes.
#[must_use]
pub fn charge_response(bytes: Bytes, budget: &Budget) -> Option<Bytes> {
    if bytes.len() < MIN_COUNTED_RESPONSE_BYTES {
        return Some(bytes);
    }
    let permit = budget.try_reserve(bytes.len())?;
    Some(Bytes::from_owner(ChargedBytes { bytes, _permit: permit }))
}

struct ChargedBytes {
    bytes: Bytes,
    _permit: BudgetPermit,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A buffered response. It is removed either when the client reads it or when the timeout ends.
#[derive(Debug)]
pub struct Buffered<T>(Arc<Mutex<Option<T>>>);

/// A [`Buffered`] that does not keep its response.
#[derive(Debug)]
pub struct WeakBuffered<T>(Weak<Mutex<Option<T>>>);

impl<T> Buffered<T> {
    /// Buffers `response`.
    #[must_use]
    pub fn new(response: T) -> Self {
        Self(Arc::new(Mutex::new(Some(response))))
    }

    /// The response, unless it was taken or discarded before.
    #[must_use]
    pub fn take(&self) -> Option<T> {
        self.0.lock().take()
    }

    /// A handle with which the response can be discarded.
    #[must_use]
    pub fn downgrade(&self) -> WeakBuffered<T> {
        WeakBuffered(Arc::downgrade(&self.0))
    }
}

impl<T> WeakBuffered<T> {
    /// Whether the [`Buffered`] was dropped.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Frees the response, unless it was taken before.
    pub fn discard(&self) {
        if let Some(slot) = self.0.upgrade() {
            drop(Buffered(slot).take());
        }
    }
}

/// Limits of the responses of gRPC calls that are not streams.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// How long an unread response is kept. A small one does not expire.
    pub timeout: Duration,
    /// Creates the error that replaces a response. Its call may have been applied.
    pub to_status: fn(&str) -> Status,
}

impl ResponseLimits {
    /// Charges a response to `budget` until it is read. If the budget is exhausted, a large
    /// response is replaced by an error.
    pub async fn buffer(self, response: Response, budget: &Budget) -> Response {
        let Self { timeout, to_status } = self;
        let (parts, mut rest) = response.into_parts();

        // The response is encoded here, so that its size is known.
        let first_frame =
            match std::future::poll_fn(|context| Pin::new(&mut rest).poll_frame(context)).await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Status::from_error(error.into()).into_http(),
                None => return Response::from_parts(parts, Body::empty()),
            };

        let is_counted =
            first_frame.data_ref().is_some_and(|data| data.len() >= MIN_COUNTED_RESPONSE_BYTES);
        let first_frame = match first_frame.into_data() {
            Ok(data) => charge_response(data, budget).map(Frame::data),
            Err(trailers) => Some(trailers),
        };
        let Some(buffered) = first_frame.map(Buffered::new) else {
            return to_status("too many responses are unread").into_http();
        };

        let expiry_task =
            if is_counted { Some(discard_after(buffered.downgrade(), timeout)) } else { None };
        let body = BufferedBody { first: Some(buffered), rest, expiry_task, to_status };
        Response::from_parts(parts, Body::new(body))
    }
}

/// Starts a task that discards a response after `timeout`.
fn discard_after(response: WeakBuffered<Frame<Bytes>>, timeout: Duration) -> AbortHandle {
    let task = tercet_runtime::spawn(async move {
        sleep(timeout).await;
        response.discard();
    });
    task.abort_handle()
}

/// The body of a buffered response.
struct BufferedBody {
    /// The encoded message, until the client reads it.
    first: Option<Buffered<Frame<Bytes>>>,
    /// The frames after the message, which are the trailers.
    rest: Body,
    /// The task that drops the message if the client does not read it in time.
    expiry_task: Option<AbortHandle>,
    to_status: fn(&str) -> Status,
}

impl http_body::Body for BufferedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(first) = self.first.take() else {
            return Pin::new(&mut self.rest).poll_frame(context);
        };
        let frame = first.take().ok_or_else(|| (self.to_status)(NOT_READ_IN_TIME));
        Poll::Ready(Some(frame.map_err(axum::Error::new)))
    }
}

impl Drop for BufferedBody {
    fn drop(&mut self) {
        if let Some(task) = &self.expiry_task {
            task.abort();
        }
    }
}

/// Keeps `permit` until the response has ended.
#[must_use]
pub fn with_permit(response: Response, permit: BudgetPermit) -> Response {
    // The closure owns the permit, and is dropped with the body.
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _permit = &permit;
            error
        }))
    })
}
