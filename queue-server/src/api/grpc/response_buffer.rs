//! Limits the memory of responses that gRPC clients have not read yet, and how long they are kept;
//! see [`ResponseLimits`].

use std::collections::VecDeque;
use std::task::Poll;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use hyper::body::Frame;
use tercet_net::{Budget, BudgetPermit, Buffered, NOT_READ_IN_TIME, ResponseLimits, WeakBuffered};
use tercet_proto::outcome::{Hint, unknown};
use tercet_proto::queue::v1::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use crate::api::limits::WRITE_STALL_TIMEOUT;

/// Once a chunk of a stream has this size, the next reply begins a new one.
const CHUNK_BYTES: usize = 32 * 1024;
/// gRPC puts a compression flag and a length of four bytes before each message.
const MESSAGE_PREFIX_BYTES: usize = 5;

/// Limits the response of a call that is not a stream. If the budget is exhausted, a large response
/// is replaced by an error with the outcome `unknown`, because the call may have been applied.
pub(super) async fn buffer_unary(response: Response, budget: &Budget) -> Response {
    let limits = ResponseLimits {
        timeout: WRITE_STALL_TIMEOUT,
        to_status: |text| unknown(text, Hint::default()),
    };
    limits.buffer(response, budget).await
}

/// The size of received messages in a reply. Headers and attributes count too, because they can be
/// much larger than the bodies.
pub(super) fn reply_bytes(messages: &[Message]) -> usize {
    messages.iter().map(prost::Message::encoded_len).sum()
}

/// The response of a streaming call. Replies that are ready together share a chunk, and no buffer
/// outlives its chunk.
pub(super) fn stream_response<T: prost::Message + 'static>(
    replies: BoxStream<'static, Result<T, Status>>,
) -> Response {
    // `replies` becomes `None` when the stream ends. `end` then has the status for the trailers.
    let mut replies = Some(replies);
    let mut end = None;

    let frames = futures::stream::poll_fn(move |context| {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(open) = &mut replies
        {
            match open.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(reply))) => append_message(&mut chunk, &reply),
                Poll::Ready(Some(Err(status))) => {
                    end = Some(status);
                    replies = None;
                }
                Poll::Ready(None) => {
                    end = Some(Status::ok(""));
                    replies = None;
                }
                Poll::Pending if chunk.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if !chunk.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from(chunk)))));
        }

        let Some(status) = end.take() else { return Poll::Ready(None) };
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    });

    let mut response = Response::new(Body::new(http_body_util::StreamBody::new(frames)));
    let content_type = http::HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(http::header::CONTENT_TYPE, content_type);
    response
}

/// Appends a message in gRPC's framing, without compression.
fn append_message(chunk: &mut Vec<u8>, message: &impl prost::Message) {
    let length = message.encoded_len();
    chunk.reserve(MESSAGE_PREFIX_BYTES + length);
    chunk.push(0);
    chunk.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    // Cannot fail: a vector grows.
    let _ = message.encode(chunk);
}

/// Why a reply was not sent.
pub(super) enum SendFailure<T> {
    /// The client is gone, or reads nothing.
    Disconnected,
    /// The budget for unread responses is exhausted.
    BudgetExhausted(T),
}

/// A reply of a stream, which is not encoded yet.
struct ChargedReply<T> {
    reply: T,
    permit: BudgetPermit,
}

/// Sends the replies of one stream.
pub(super) struct ReplySender<T> {
    sender: mpsc::Sender<Result<Buffered<ChargedReply<T>>, Status>>,
    /// Weak references to the replies that may still wait in the channel, so that they can be freed
    /// if the client stops reading.
    unread: VecDeque<WeakBuffered<ChargedReply<T>>>,
    budget: Budget,
}

/// A stream that buffers at most `capacity` replies.
pub(super) fn reply_stream<T: Send + 'static>(
    budget: &Budget,
    capacity: usize,
) -> (ReplySender<T>, BoxStream<'static, Result<T, Status>>) {
    let (sender, receiver) = mpsc::channel(capacity);
    let stream = futures::stream::unfold(
        (receiver, None::<BudgetPermit>),
        |(mut receiver, permit)| async move {
            // The next poll means that the previous item was sent.
            drop(permit);

            let slot: Result<Buffered<ChargedReply<T>>, Status> = receiver.recv().await?;
            Some(match slot.map(|buffered| buffered.take()) {
                Ok(Some(ChargedReply { reply, permit })) => (Ok(reply), (receiver, Some(permit))),
                Ok(None) => (Err(unknown(NOT_READ_IN_TIME, Hint::default())), (receiver, None)),
                Err(status) => (Err(status), (receiver, None)),
            })
        },
    );

    (ReplySender { sender, unread: VecDeque::new(), budget: budget.clone() }, stream.boxed())
}

impl<T> ReplySender<T> {
    /// Sends a reply of about `bytes`. Replies that the client does not read in time are dropped.
    pub(super) async fn send(&mut self, reply: T, bytes: usize) -> Result<(), SendFailure<T>> {
        let Some(permit) = self.budget.try_reserve(bytes) else {
            return Err(SendFailure::BudgetExhausted(reply));
        };
        if !self.has_capacity(1) && !self.wait_for_capacity(1).await {
            return Err(SendFailure::Disconnected);
        }

        let buffered = Buffered::new(ChargedReply { reply, permit });
        while self.unread.front().is_some_and(WeakBuffered::is_dropped) {
            self.unread.pop_front();
        }
        self.unread.push_back(buffered.downgrade());
        self.sender.try_send(Ok(buffered)).map_err(|_| SendFailure::Disconnected)
    }

    /// Whether `count` more replies can be sent without a wait.
    pub(super) fn has_capacity(&self, count: usize) -> bool {
        self.sender.capacity() >= count
    }

    /// Waits until [`Self::has_capacity`]. If the client is gone or reads nothing, frees its unread
    /// replies and returns `false`.
    pub(super) async fn wait_for_capacity(&mut self, count: usize) -> bool {
        // All slots are promised to running calls. The caller drops this future when one of them
        // ends.
        if count > self.sender.max_capacity() {
            return std::future::pending().await;
        }

        let reserved = timeout(WRITE_STALL_TIMEOUT, self.sender.reserve_many(count)).await;
        let has_capacity = reserved.is_ok_and(|slots| slots.is_ok());
        if !has_capacity {
            self.unread.drain(..).for_each(|reply| reply.discard());
        }
        has_capacity
    }

    /// Ends the stream with an error, if its client is still there.
    pub(super) async fn end(&self, status: Status) {
        let _ = timeout(WRITE_STALL_TIMEOUT, self.sender.send(Err(status))).await;
    }

    /// Completes when the client is gone.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }

    /// Whether the client is gone.
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tercet_proto::outcome::{Outcome, outcome_of};
    use tokio::time::sleep;

    use super::*;

    fn response_of(bytes: usize) -> Response {
        Response::new(Body::from(vec![7; bytes]))
    }

    async fn read(body: &mut axum::body::BodyDataStream) -> Option<usize> {
        body.next().await.and_then(Result::ok).map(|data| data.len())
    }

    #[tokio::test]
    async fn a_response_counts_until_it_was_read_and_is_replaced_if_there_is_no_room() {
        let budget = Budget::new(10_000);
        let mut large =
            buffer_unary(response_of(6_000), &budget).await.into_body().into_data_stream();
        assert_eq!(budget.used_bytes(), 6_000);
        let refused = buffer_unary(response_of(5_000), &budget).await;
        let status = Status::from_header_map(refused.headers()).expect("it has a status");
        assert!(matches!(outcome_of(&status), Outcome::Unknown(_)), "{status:?}");
        let mut small =
            buffer_unary(response_of(100), &budget).await.into_body().into_data_stream();
        assert_eq!((read(&mut small).await, read(&mut small).await), (Some(100), None));
        let sending = large.next().await;
        assert_eq!(budget.used_bytes(), 6_000, "it is being sent");
        drop(sending);
        assert_eq!((read(&mut large).await, budget.used_bytes()), (None, 0));
        drop(buffer_unary(response_of(6_000), &budget).await);
        assert_eq!(budget.used_bytes(), 0, "its client is gone");
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_is_not_read_is_dropped_in_time() {
        let budget = Budget::new(10_000);
        let mut body =
            buffer_unary(response_of(6_000), &budget).await.into_body().into_data_stream();
        sleep(WRITE_STALL_TIMEOUT * 2).await;
        assert_eq!(budget.used_bytes(), 0);
        assert!(body.next().await.is_some_and(|frame| frame.is_err()), "the client gets an error");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_not_read_holds_little_and_ends() {
        let budget = Budget::new(10_000);
        let (mut replies, mut stream) = reply_stream::<u8>(&budget, 2);
        assert!(replies.send(1, 3_000).await.is_ok());
        assert_eq!(stream.next().await.map(Result::ok), Some(Some(1)));
        assert_eq!(budget.used_bytes(), 3_000, "it is being sent");
        assert!(replies.send(2, 3_000).await.is_ok());
        assert!(matches!(replies.send(3, 5_000).await, Err(SendFailure::BudgetExhausted(3))));
        assert!(replies.send(4, 1_000).await.is_ok());
        assert!(
            matches!(replies.send(5, 1_000).await, Err(SendFailure::Disconnected)),
            "two replies are unread"
        );
        assert_eq!(budget.used_bytes(), 3_000, "the buffered replies are dropped");
        assert!(
            stream.next().await.is_some_and(|reply| reply.is_err()),
            "the client gets an error"
        );
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn replies_that_wait_are_dropped_with_their_stream() {
        let (budget, reply) = (Budget::new(10_000), Arc::new(()));
        let (mut replies, stream) = reply_stream(&budget, 2);
        for _ in 0..2 {
            assert!(replies.send(Arc::clone(&reply), 3_000).await.is_ok());
        }
        drop(stream);
        assert_eq!(
            (Arc::strong_count(&reply), budget.used_bytes()),
            (1, 0),
            "the replies are freed although the sender still exists"
        );
    }
}
