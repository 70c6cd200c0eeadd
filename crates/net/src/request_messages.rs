//! Reads the messages of a gRPC request, and charges each to a budget until its call ends.
//!
//! tonic's own reader keeps a buffer of the size of the largest message for as long as its stream
//! lasts, and nothing tells how much memory a message takes once it is decoded.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http_body::Body as _;
use tokio::time::{Sleep, sleep};

use crate::budget::{Budget, BudgetPermit};
use crate::limits::{CALL_BYTES, MAX_DECODING_BYTES};
use crate::request_body::BodyError;
use crate::schema::{Decoding, MessageType};

/// A gRPC message starts with a flag byte and a u32 length.
const HEADER_BYTES: usize = 5;

/// Limits of the messages of one request.
#[derive(Clone, Debug)]
pub struct MessageLimits {
    /// Each message is charged to it, with what it takes when decoded.
    pub budget: Budget,
    /// The type of the messages. Without one, only their bytes are charged.
    pub message_type: Option<MessageType>,
    /// Bytes of one message.
    pub max_bytes: usize,
    /// Time for one message, from its first byte.
    pub timeout: Duration,
}

/// A message that has arrived.
#[derive(Debug)]
pub struct ChargedMessage {
    /// The message with its gRPC header.
    pub frame: Bytes,
    /// Keep it until the call has ended.
    pub permit: BudgetPermit,
    unknown_field: Option<u32>,
}

impl ChargedMessage {
    /// Fails if decoding would drop a field. The call would then succeed without doing what its
    /// caller has asked for.
    pub fn check_fields(&self) -> Result<(), BodyError> {
        match self.unknown_field {
            Some(number) => Err(BodyError::UnknownField { number }),
            None => Ok(()),
        }
    }

    /// Decodes the message, and returns it with its permit. Fails if the bytes are not a valid `T`.
    pub fn decode<T: prost::Message + Default>(
        self,
    ) -> Result<(T, BudgetPermit), prost::DecodeError> {
        Ok((T::decode(self.frame.slice(HEADER_BYTES..))?, self.permit))
    }
}

/// The messages of one request.
#[derive(Debug)]
pub struct RequestMessages {
    /// `None` after its end, or after an error.
    body: Option<Body>,
    limits: MessageLimits,
    arrived: VecDeque<Result<ChargedMessage, BodyError>>,
    /// The part of the next message that has arrived.
    partial: Vec<u8>,
    /// Set once the header of the next message has arrived.
    expected: Option<ExpectedMessage>,
    deadline: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
struct ExpectedMessage {
    /// The size of the message with its header.
    frame_bytes: usize,
    permit: BudgetPermit,
}

impl RequestMessages {
    /// Reads from `body`.
    #[must_use]
    pub fn new(body: Body, limits: MessageLimits) -> Self {
        Self {
            body: Some(body),
            limits,
            arrived: VecDeque::new(),
            partial: Vec::new(),
            expected: None,
            deadline: None,
        }
    }

    /// Reads the only message of a call that is not a stream. The timeout starts at once. Fails if
    /// the message is late, too large or compressed, if the budget is exhausted, or if a second
    /// message follows.
    pub async fn read_one(body: Body, limits: MessageLimits) -> Result<ChargedMessage, BodyError> {
        let timeout = limits.timeout;
        let mut messages = Self::new(body, limits);

        let read = tokio::time::timeout(timeout, async {
            let first = messages.next().await.ok_or(BodyError::Incomplete)??;
            // Dropping the body before its end would reset the stream.
            match messages.next().await {
                None => Ok(first),
                Some(Ok(_)) => Err(BodyError::TooLarge),
                Some(Err(error)) => Err(error),
            }
        });
        read.await.unwrap_or(Err(BodyError::Incomplete))
    }

    /// Reads the only message of a call, and passes the call on. The message is charged to the
    /// budget until the call is answered. Fails as [`Self::read_one`] and
    /// [`ChargedMessage::check_fields`] do.
    pub async fn run_charged(
        request: Request,
        next: Next,
        limits: MessageLimits,
    ) -> Result<Response, BodyError> {
        let (parts, body) = request.into_parts();
        let message = Self::read_one(body, limits).await?;
        message.check_fields()?;

        let ChargedMessage { frame, permit: _permit, .. } = message;
        Ok(next.run(Request::from_parts(parts, frame.into())).await)
    }

    /// The next message, or `None` after the last one and after an error. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<ChargedMessage, BodyError>> {
        poll_fn(|context| {
            if self.arrived.is_empty() {
                self.arrived.shrink_to(64);
                self.read_available(context);
            }
            match self.arrived.pop_front() {
                None if self.body.is_some() => Poll::Pending,
                message => Poll::Ready(message),
            }
        })
        .await
    }

    /// Runs `work`, and reads messages meanwhile. Unread ones would wait in the buffers of HTTP/2,
    /// which no budget counts.
    pub async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let polled = work.as_mut().poll(context);
            if polled.is_pending() {
                self.read_available(context);
            }
            polled
        })
        .await
    }

    /// Reads what has arrived, without waiting. An error ends the body.
    fn read_available(&mut self, context: &mut Context<'_>) {
        while let Some(body) = &mut self.body {
            let added = match Pin::new(body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => self.add(frame.data_ref().map_or(&[], |data| data)),
                Poll::Ready(None) if self.partial.is_empty() => {
                    self.body = None;
                    return;
                }
                Poll::Pending if !self.is_timed_out(context) => return,
                Poll::Ready(_) | Poll::Pending => Err(BodyError::Incomplete),
            };

            if let Err(error) = added {
                self.arrived.push_back(Err(error));
                self.body = None;
                self.partial = Vec::new();
                self.expected = None;
            }
        }
    }

    /// Whether an incomplete message has missed its deadline. There is none between two messages.
    fn is_timed_out(&mut self, context: &mut Context<'_>) -> bool {
        if self.partial.is_empty() {
            return false;
        }

        let timeout = self.limits.timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout)));
        deadline.as_mut().poll(context).is_ready()
    }

    /// Splits received bytes into messages. Each round completes either a header or a message.
    fn add(&mut self, mut data: &[u8]) -> Result<(), BodyError> {
        loop {
            let length =
                self.expected.as_ref().map_or(HEADER_BYTES, |expected| expected.frame_bytes);
            let (part, rest) = data.split_at(data.len().min(length - self.partial.len()));
            self.partial.extend_from_slice(part);
            data = rest;
            if self.partial.len() < length {
                return Ok(());
            }

            match self.expected.take() {
                None => self.begin_message()?,
                Some(expected) => self.end_message(expected.permit)?,
            }
        }
    }

    /// Checks a complete header, and charges the message before its bytes arrive.
    fn begin_message(&mut self) -> Result<(), BodyError> {
        let Ok([0, length @ ..]) = <[u8; HEADER_BYTES]>::try_from(&self.partial[..]) else {
            return Err(BodyError::Compressed);
        };
        let length = u32::from_be_bytes(length) as usize;
        if length > self.limits.max_bytes {
            return Err(BodyError::TooLarge);
        }

        let permit = self
            .limits
            .budget
            .try_reserve(length + CALL_BYTES)
            .ok_or(BodyError::BudgetExhausted)?;
        self.expected = Some(ExpectedMessage { frame_bytes: HEADER_BYTES + length, permit });
        self.partial.reserve_exact(length);
        Ok(())
    }

    /// Charges the memory that decoding a complete message will take, and queues the message.
    fn end_message(&mut self, mut permit: BudgetPermit) -> Result<(), BodyError> {
        let frame = Bytes::from(std::mem::take(&mut self.partial));
        let Decoding { bytes, unknown_field } = match self.limits.message_type {
            Some(message_type) => message_type
                .inspect(&frame[HEADER_BYTES..], MAX_DECODING_BYTES)
                .ok_or(BodyError::TooLarge)?,
            None => Decoding::default(),
        };
        if bytes > 0 && !permit.grow(bytes) {
            return Err(BodyError::BudgetExhausted);
        }

        self.deadline = None;
        self.arrived.push_back(Ok(ChargedMessage { frame, permit, unknown_field }));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    fn frame(length: u32) -> Vec<u8> {
        [&[0], &length.to_be_bytes()[..], &vec![7; length as usize]].concat()
    }

    /// A stream that stays open after `bytes`, which arrive in parts of three.
    fn messages(bytes: &[u8], budget: &Budget) -> RequestMessages {
        let parts: Vec<_> = bytes.chunks(3).map(|part| Ok::<_, BodyError>(part.to_vec())).collect();
        let body =
            Body::from_stream(futures::stream::iter(parts).chain(futures::stream::pending()));
        let (budget, timeout) = (budget.clone(), Duration::from_secs(30));
        RequestMessages::new(
            body,
            MessageLimits { budget, message_type: None, max_bytes: 100, timeout },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_charged_until_it_is_dropped_even_while_nobody_asks_for_it() {
        let budget = Budget::new(usize::MAX);
        let mut messages = messages(&[frame(0), frame(100)].concat(), &budget);
        messages.read_during(sleep(Duration::from_secs(3_600))).await;
        assert_eq!(budget.used_bytes(), 2 * CALL_BYTES + 100);
        for length in [0, 100] {
            let message = messages.next().await.expect("a message").expect("no error");
            assert_eq!(message.frame, frame(length));
        }
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_ends_the_stream_and_frees_its_memory() {
        for (bytes, max_bytes, error) in [
            (frame(101), usize::MAX, BodyError::TooLarge),
            (frame(100), CALL_BYTES + 99, BodyError::BudgetExhausted),
            (frame(100)[..50].to_vec(), usize::MAX, BodyError::Incomplete),
            (vec![1, 0, 0, 0, 0], usize::MAX, BodyError::Compressed),
        ] {
            let budget = Budget::new(max_bytes);
            let mut messages = messages(&bytes, &budget);
            assert_eq!(messages.next().await.and_then(Result::err), Some(error));
            assert!(messages.next().await.is_none() && budget.used_bytes() == 0);
        }
    }

    #[tokio::test]
    async fn a_call_that_breaks_off_after_its_message_is_incomplete() {
        for (rest, error) in [
            (Err(std::io::Error::other("reset")), BodyError::Incomplete),
            (Ok(frame(1)), BodyError::TooLarge),
        ] {
            let body = Body::from_stream(futures::stream::iter([Ok(frame(1)), rest]));
            let limits = MessageLimits {
                budget: Budget::new(usize::MAX),
                message_type: None,
                max_bytes: 100,
                timeout: Duration::from_secs(30),
            };
            assert_eq!(RequestMessages::read_one(body, limits).await.err(), Some(error));
        }
    }
}
