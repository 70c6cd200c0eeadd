//! Limits the body of another node's gRPC request in bytes and in time, without a copy of its
//! bytes.
//!
//! Only the message that is still arriving counts towards the budget, since a message is decoded as
//! soon as it is complete. The deadline applies to one message at a time, so that a stream can last
//! as long as its client wants.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::codegen::{Bytes, StdError};

use crate::budget::{Budget, BudgetPermit};
use crate::request_body::BodyError;

/// A gRPC message starts with a flag byte and a u32 length.
const HEADER_BYTES: u8 = 5;
/// A message that is still incomplete after this time counts as slow.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Tells the handler of a request that a slow message is still arriving.
#[derive(Clone, Debug, Default)]
pub struct SlowProgress(Arc<Notify>);

impl SlowProgress {
    /// Completes when more of its bytes have arrived since its last completion.
    pub async fn next(&self) {
        self.0.notified().await;
    }
}

/// Limits of a request body.
#[derive(Clone, Debug)]
pub struct PeerBodyLimits {
    /// The budget against which the bytes of the body count.
    pub budget: Budget,
    /// Time for the whole body. For a stream: time for each message, from its first byte.
    pub timeout: Duration,
    /// Whether the client sends a stream.
    pub is_stream: bool,
}

/// A body with limits.
#[derive(Debug)]
pub struct PeerBody<B> {
    body: B,
    limits: PeerBodyLimits,
    permit: BudgetPermit,
    arriving: PartialMessage,
    deadline: Option<Pin<Box<Sleep>>>,
    progress: SlowProgress,
}

/// The message that is still arriving.
#[derive(Debug, Default)]
struct PartialMessage {
    /// Bytes received, header included.
    bytes: usize,
    /// The length field of the header. It is valid once the whole header has arrived.
    length: u32,
    /// How many bytes of the header have arrived.
    header_bytes: u8,
}

impl PartialMessage {
    /// Counts received bytes. Returns whether a message was completed.
    fn advance(&mut self, mut data: &[u8]) -> bool {
        let mut is_completed = false;
        while let Some((first, rest)) = data.split_first() {
            if self.header_bytes < HEADER_BYTES {
                // The flag byte comes first and is shifted out by the four length bytes.
                self.length = self.length << 8 | u32::from(*first);
                self.header_bytes += 1;
                self.bytes += 1;
                data = rest;
            } else {
                let part = self.missing_bytes().min(data.len());
                self.bytes += part;
                data = data.get(part..).unwrap_or_default();
            }

            if self.header_bytes == HEADER_BYTES && self.missing_bytes() == 0 {
                *self = Self::default();
                is_completed = true;
            }
        }
        is_completed
    }

    /// Bytes of the message that have not arrived.
    fn missing_bytes(&self) -> usize {
        self.length as usize + usize::from(HEADER_BYTES) - self.bytes
    }
}

impl<B> PeerBody<B> {
    /// Limits `body`.
    pub fn new(body: B, limits: PeerBodyLimits) -> Self {
        let permit = BudgetPermit::empty(&limits.budget);
        Self {
            body,
            limits,
            permit,
            arriving: PartialMessage::default(),
            deadline: None,
            progress: SlowProgress::default(),
        }
    }

    /// The progress of this body's slow messages.
    #[must_use]
    pub fn slow_progress(&self) -> SlowProgress {
        self.progress.clone()
    }

    /// Whether the current message has been arriving for longer than [`SLOW_AFTER`].
    fn is_slow(&self) -> bool {
        let Some(timer) = &self.deadline else { return false };
        let time_left = timer.deadline().saturating_duration_since(Instant::now());
        time_left + SLOW_AFTER < self.limits.timeout
    }

    /// Whether the deadline has passed.
    fn is_timed_out(&mut self, context: &mut Context<'_>) -> bool {
        if self.limits.is_stream && self.arriving.bytes == 0 {
            return false;
        }

        let timeout = self.limits.timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout)));
        deadline.as_mut().poll(context).is_ready()
    }
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Body for PeerBody<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        // The reader has decoded all complete messages before it polls again, so their bytes return
        // to the budget.
        let arriving = self.arriving.bytes;
        self.permit.shrink_to(arriving);

        let frame = match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Pending if self.is_timed_out(context) => {
                let status = Status::deadline_exceeded(BodyError::Incomplete.to_string());
                return Poll::Ready(Some(Err(status)));
            }
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Some(Ok(frame))) => frame,
            Poll::Ready(Some(Err(error))) => {
                return Poll::Ready(Some(Err(Status::from_error(error.into()))));
            }
            Poll::Ready(None) => return Poll::Ready(None),
        };

        if let Some(data) = frame.data_ref() {
            if !self.permit.grow(data.len()) {
                let status = Status::resource_exhausted(BodyError::BudgetExhausted.to_string());
                return Poll::Ready(Some(Err(status)));
            }

            if self.is_slow() {
                self.progress.0.notify_one();
            }
            if self.arriving.advance(data) && self.limits.is_stream {
                self.deadline = None;
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A body that yields these pieces, last element first, and then stays pending.
    struct Pieces(Vec<Bytes>);

    impl Body for Pieces {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            self.0.pop().map_or(Poll::Pending, |piece| Poll::Ready(Some(Ok(Frame::data(piece)))))
        }
    }

    /// The header of a message of `length` bytes, followed by `bytes` of its content.
    fn part(length: u32, bytes: usize) -> Vec<u8> {
        let head = [&[0][..], &length.to_be_bytes()].concat();
        [&head[..], &vec![7; bytes]].concat()
    }

    fn limited(budget: &Budget, is_stream: bool, pieces: &[Vec<u8>]) -> PeerBody<Pieces> {
        let (budget, timeout) = (budget.clone(), Duration::from_secs(10));
        let pieces = pieces.iter().rev().cloned().map(Bytes::from).collect();
        PeerBody::new(Pieces(pieces), PeerBodyLimits { budget, timeout, is_stream })
    }

    /// The length of the next frame, or the code with which the body fails.
    async fn read(body: &mut PeerBody<Pieces>) -> Result<usize, tonic::Code> {
        let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        let frame = frame.expect("the body has another frame").map_err(|status| status.code())?;
        Ok(frame.data_ref().map_or(0, Bytes::len))
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_incomplete_message_counts_towards_the_budget() {
        let budget = Budget::new(100);
        let two_and_a_half = [part(10, 10), part(0, 0), part(50, 20)].concat();
        let mut stream = limited(&budget, true, &[two_and_a_half, vec![7; 30], part(90, 90)]);
        assert_eq!((read(&mut stream).await, budget.used_bytes()), (Ok(45), 45));
        assert_eq!((read(&mut stream).await, budget.used_bytes()), (Ok(30), 55));
        assert_eq!(
            (read(&mut stream).await, budget.used_bytes()),
            (Ok(95), 95),
            "the previous message no longer counts"
        );
        let mut other = limited(&budget, false, &[part(90, 90)]);
        assert_eq!(read(&mut other).await, Err(tonic::Code::ResourceExhausted));
        assert_eq!(budget.used_bytes(), 95, "a failed request takes nothing");
        drop(stream);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_and_each_message_of_a_stream_have_a_deadline() {
        let budget = Budget::new(100);
        let timed_out = Err(tonic::Code::DeadlineExceeded);
        for (what, is_stream, pieces) in [
            ("a call without a byte", false, &[][..]),
            ("half a call", false, &[part(50, 20)]),
            ("a call that does not end", false, &[part(20, 20)]),
            ("half a message of a stream", true, &[part(20, 20), part(50, 20)]),
        ] {
            let mut body = limited(&budget, is_stream, pieces);
            for _ in pieces {
                assert!(read(&mut body).await.is_ok(), "{what}");
            }
            assert_eq!(read(&mut body).await, timed_out, "{what}");
        }
        let mut idle = limited(&budget, true, &[part(20, 20)]);
        assert!(read(&mut idle).await.is_ok());
        let waited = tokio::time::timeout(Duration::from_secs(3_600), read(&mut idle)).await;
        assert!(waited.is_err(), "a stream may be idle");
    }
}
