//! Limits unread gRPC responses: their total size, and how long each of them is kept.
//!
//! With HTTP/2 a client can send many requests and keep its connection alive without ever opening
//! its flow-control window, so that the responses pile up in the server.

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

/// The text of the error that replaces a response after its timeout.
pub const NOT_READ_IN_TIME: &str = "the response was not read in time";

/// A buffered response with its permit. It is removed either when the client reads it or when the
/// timeout ends.
#[derive(Debug)]
pub struct Buffered<T>(Arc<Slot<T>>);

/// A [`Buffered`] that does not keep its response.
#[derive(Debug)]
pub struct WeakBuffered<T>(Weak<Slot<T>>);

type Slot<T> = Mutex<Option<(T, BudgetPermit)>>;

impl<T> Buffered<T> {
    /// Buffers `value`, for which `permit` was taken.
    #[must_use]
    pub fn new(value: T, permit: BudgetPermit) -> Self {
        Self(Arc::new(Mutex::new(Some((value, permit)))))
    }

    /// The response, unless it was taken or discarded before.
    #[must_use]
    pub fn take(&self) -> Option<(T, BudgetPermit)> {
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

    /// Frees the response, if it still waits.
    pub fn discard(&self) {
        drop(self.0.upgrade().and_then(|slot| Buffered(slot).take()));
    }
}

/// Limits of the responses of calls that are not streams.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// A smaller response is not charged, and does not expire.
    pub min_counted_bytes: usize,
    /// How long an unread response is kept.
    pub timeout: Duration,
    /// Creates the error that replaces a response. Its call may have been applied.
    pub to_status: fn(&str) -> Status,
}

impl ResponseLimits {
    /// Charges a response to `budget` until it is read. If the budget is exhausted, a large response
    /// is replaced by an error.
    pub async fn buffer(self, response: Response, budget: &Budget) -> Response {
        let Self { min_counted_bytes, timeout, to_status } = self;
        let (parts, mut rest) = response.into_parts();
        // The response is encoded here, so that its size is known.
        let first_frame =
            match std::future::poll_fn(|context| Pin::new(&mut rest).poll_frame(context)).await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Status::from_error(error.into()).into_http(),
                None => return Response::from_parts(parts, Body::empty()),
            };
        let bytes = first_frame.data_ref().map_or(0, Bytes::len);
        let is_counted = bytes >= min_counted_bytes;
        let Some(permit) = budget.hold(if is_counted { bytes } else { 0 }) else {
            return to_status("too many responses are unread").into_http();
        };
        let buffered = Buffered::new(first_frame, permit);
        let expiry_task = is_counted.then(|| {
            let buffered = buffered.downgrade();
            let task = tokio::spawn(async move {
                sleep(timeout).await;
                buffered.discard();
            });
            task.abort_handle()
        });
        let body =
            BufferedBody { first: Some(buffered), sending: None, rest, expiry_task, to_status };
        Response::from_parts(parts, Body::new(body))
    }
}

/// The body of a buffered response.
struct BufferedBody {
    /// The encoded message, until the client reads it.
    first: Option<Buffered<Frame<Bytes>>>,
    /// The permit for the frame that is being sent.
    sending: Option<BudgetPermit>,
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
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(match first.take() {
                Some((frame, permit)) => {
                    self.sending = Some(permit);
                    Ok(frame)
                }
                None => Err(axum::Error::new((self.to_status)(NOT_READ_IN_TIME))),
            }));
        }
        // The next poll means that the previous item was sent.
        self.sending = None;
        Pin::new(&mut self.rest).poll_frame(context)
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
pub fn holding(response: Response, permit: BudgetPermit) -> Response {
    // The closure owns the permit, and is dropped with the body.
    let hold = move |error| {
        let _held = &permit;
        error
    };
    response.map(|body| Body::new(body.map_err(hold)))
}
