//! Reads the body of a request within limits of time, size and memory.
//!
//! ```text
//!  BodyReader        an HTTP body, whole; it is charged as it arrives
//!  RequestMessages   the messages of a gRPC call; each is charged when its header arrives
//!  PeerBody          the messages of another node; they are charged, and passed on without a copy
//! ```
//! All three are charged to a [`Budget`], and fail with a [`BodyError`].
//!
//! Behind a load balancer many clients have one address, and so one budget until they have
//! authenticated. If that budget is exhausted, a new body evicts the oldest unfinished one. This
//! hits an attacker, whose bodies stay unfinished, and not honest clients, whose bodies arrive at
//! once.

use std::collections::BTreeMap;
use std::error::Error;
use std::iter::successors;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _};
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::budget::{Budget, BudgetId, BudgetPermit};
use crate::limits::{BODY_TIMEOUT, DISCARD_TIMEOUT, DRAIN_FACTOR, SMALL_BODY_BYTES};

/// The buffer of a body is at most this many times as large as the part that has arrived.
const MAX_GROWTH_FACTOR: usize = 4;

/// Why the body of a request, or a message of it, was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The caller has too much in progress. It may try again.
    #[error("too many request bytes are in progress; retry later")]
    BudgetExhausted,
    /// It was too slow, or was cut off.
    #[error("the request did not arrive in time, or was cut off")]
    Incomplete,
    /// It has too many bytes or fields.
    #[error("the request is too large, or holds too many messages, headers or attributes")]
    TooLarge,
    /// A gRPC message is compressed.
    #[error("compressed requests are not supported")]
    Compressed,
    /// A gRPC message has a field that its type lacks in this build.
    #[error(
        "the request has a field (number {number}) that this server does not know; use a client \
         of the server's release"
    )]
    UnknownField {
        /// Its number in the caller's `.proto` file.
        number: u32,
    },
}

/// A complete body.
#[derive(Debug)]
pub struct ChargedBody {
    /// The content.
    pub bytes: Bytes,
    /// Keep it for as long as the bytes. A body that was known to be small has none.
    pub permit: Option<BudgetPermit>,
}

/// Reads the HTTP bodies of one API. After an error the connection cannot be used any more.
#[derive(Debug)]
pub struct BodyReader {
    max_bytes: usize,
    /// The bodies above [`SMALL_BODY_BYTES`] that are arriving.
    unfinished: Mutex<BTreeMap<BodyKey, PartialBody>>,
    last_number: AtomicU64,
}

/// Sorts bodies by their budget, and then by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BodyKey {
    budget: BudgetId,
    number: u64,
}

/// The part of a body that has arrived. It is `None` after an eviction.
type PartialBody = Arc<Mutex<Option<ChargedBuffer>>>;

#[derive(Debug)]
struct ChargedBuffer {
    bytes: Vec<u8>,
    permit: BudgetPermit,
}

/// Lists a body as unfinished until it is dropped.
struct Unfinished<'a> {
    reader: &'a BodyReader,
    key: BodyKey,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.reader.unfinished.lock().remove(&self.key);
    }
}

impl BodyReader {
    /// `max_bytes` is the size limit of one body.
    #[must_use]
    pub const fn new(max_bytes: usize) -> Self {
        Self { max_bytes, unfinished: Mutex::new(BTreeMap::new()), last_number: AtomicU64::new(0) }
    }

    /// Reads a body to its end. A body of up to [`SMALL_BODY_BYTES`] is read even if the budget is
    /// exhausted, and `budget` is not called if its size is known.
    ///
    /// Errors: `TooLarge`, `BudgetExhausted`, and `Incomplete` after a timeout or a broken
    /// connection.
    pub async fn read(
        &self,
        body: Body,
        budget: impl FnOnce() -> Budget,
    ) -> Result<ChargedBody, BodyError> {
        let max_small_bytes = SMALL_BODY_BYTES.min(self.max_bytes) as u64;
        if body.size_hint().upper().is_some_and(|bytes| bytes <= max_small_bytes) {
            let read = timeout(BODY_TIMEOUT, read_small(body)).await;
            return read.unwrap_or(Err(BodyError::Incomplete));
        }

        Box::pin(self.read_large(body, budget())).await
    }

    /// Drops the body of a refused request as it arrives, for a short time. Returns whether it has
    /// ended, so that the connection can be reused.
    pub async fn discard(&self, body: Body) -> bool {
        timeout(DISCARD_TIMEOUT, self.drain(body.into_data_stream())).await == Ok(true)
    }

    async fn read_large(&self, body: Body, budget: Budget) -> Result<ChargedBody, BodyError> {
        let deadline = Instant::now() + BODY_TIMEOUT;
        let declared_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(0);
        let mut frames = body.into_data_stream();
        let read = timeout_at(deadline, self.collect(&mut frames, declared_bytes, &budget)).await;
        let read = read.unwrap_or(Err(BodyError::Incomplete));

        if matches!(read, Err(BodyError::TooLarge | BodyError::BudgetExhausted)) {
            // The refusal stands, whether or not the body ends in time.
            let _ = timeout_at(deadline, self.drain(frames)).await;
        }
        read
    }

    async fn collect(
        &self,
        frames: &mut BodyDataStream,
        declared_bytes: usize,
        budget: &Budget,
    ) -> Result<ChargedBody, BodyError> {
        let buffer = ChargedBuffer { bytes: Vec::new(), permit: BudgetPermit::empty(budget) };
        let partial = Arc::new(Mutex::new(Some(buffer)));
        let number = self.last_number.fetch_add(1, Ordering::Relaxed);
        let key = BodyKey { budget: budget.id(), number };

        let mut length = 0;
        let mut listed = None;
        while let Some(frame) = frames.next().await {
            let frame = frame.map_err(|error| cause_of(&error))?;
            length += frame.len();
            if length > self.max_bytes {
                return Err(BodyError::TooLarge);
            }

            if length > SMALL_BODY_BYTES && listed.is_none() {
                self.unfinished.lock().insert(key, Arc::clone(&partial));
                listed = Some(Unfinished { reader: self, key });
            }
            self.append(&partial, key, &frame, declared_bytes)?;
        }

        let ChargedBuffer { bytes, permit } =
            partial.lock().take().ok_or(BodyError::BudgetExhausted)?;
        Ok(ChargedBody { bytes: bytes.into(), permit: Some(permit) })
    }

    /// Appends a frame, and evicts older bodies while the budget is exhausted. Fails if this body
    /// was evicted, or if no older one is left. Evicting only older bodies rules out a deadlock
    /// between two.
    fn append(
        &self,
        partial: &PartialBody,
        key: BodyKey,
        frame: &[u8],
        declared_bytes: usize,
    ) -> Result<(), BodyError> {
        let mut partial = partial.lock();
        let ChargedBuffer { bytes, permit } = partial.as_mut().ok_or(BodyError::BudgetExhausted)?;

        while !permit.grow(frame.len()) && bytes.len() + frame.len() > SMALL_BODY_BYTES {
            let older = BodyKey { number: 0, ..key }..key;
            let oldest = self.unfinished.lock().extract_if(older, |_, _| true).next();
            let (_, oldest) = oldest.ok_or(BodyError::BudgetExhausted)?;
            oldest.lock().take();
        }

        // Each growth copies the buffer. A declared length alone must reserve no memory, though.
        let length = bytes.len() + frame.len();
        if (length..=length * MAX_GROWTH_FACTOR).contains(&declared_bytes) {
            bytes.reserve_exact(declared_bytes - bytes.len());
        }
        bytes.extend_from_slice(frame);
        Ok(())
    }

    /// Reads and discards the rest of a body up to a limit, so that the client gets the response
    /// instead of a reset connection. Returns whether the body has ended.
    async fn drain(&self, mut frames: BodyDataStream) -> bool {
        let mut discarded_bytes = 0;
        while let Some(frame) = frames.next().await {
            let Ok(frame) = frame else { return false };
            discarded_bytes += frame.len();
            if discarded_bytes > DRAIN_FACTOR * self.max_bytes {
                return false;
            }
        }
        true
    }
}

/// Reads a small body. One that arrives in one piece is not copied.
async fn read_small(body: Body) -> Result<ChargedBody, BodyError> {
    let mut frames = body.into_data_stream();
    let mut bytes = Bytes::new();
    while let Some(frame) = frames.next().await {
        let frame = frame.map_err(|error| cause_of(&error))?;
        bytes = if bytes.is_empty() { frame } else { [bytes, frame].concat().into() };
    }
    Ok(ChargedBody { bytes, permit: None })
}

/// Why a body has failed. An API may read a body before it passes it to another one. If that read
/// fails, the body that it passes on fails with the same [`BodyError`].
fn cause_of(error: &(dyn Error + 'static)) -> BodyError {
    successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref::<BodyError>().copied())
        .unwrap_or(BodyError::Incomplete)
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    const MAX_BYTES: usize = 100 * 1024;

    async fn read(reader: &BodyReader, budget: &Budget, body: Body) -> Result<(), BodyError> {
        reader.read(body, || budget.clone()).await.map(drop)
    }

    fn whole(bytes: usize) -> Body {
        Body::from(vec![b'x'; bytes])
    }

    /// A body that stalls after this many bytes.
    fn unfinished(bytes: usize) -> Body {
        let start = stream::iter([Ok::<_, BodyError>(vec![b'x'; bytes])]);
        Body::from_stream(start.chain(stream::pending()))
    }

    #[tokio::test]
    async fn a_body_is_read_whole_and_charged_until_it_is_dropped() {
        let reader = BodyReader::new(MAX_BYTES);
        let budget = Budget::new(MAX_BYTES);
        let text = "a".repeat(SMALL_BODY_BYTES + 1);
        let body = reader.read(text.clone().into(), || budget.clone()).await.expect("it fits");
        assert_eq!(body.bytes, text);
        assert_eq!(budget.used_bytes(), text.len());
        assert_eq!(read(&reader, &budget, whole(MAX_BYTES)).await, Err(BodyError::BudgetExhausted));
        drop(body);
        assert_eq!(read(&reader, &budget, whole(MAX_BYTES)).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_is_not_read_holds_nothing() {
        let failed_before = stream::iter([Err::<Bytes, _>(BodyError::BudgetExhausted)]);
        for (body, error) in [
            (whole(MAX_BYTES + 1), BodyError::TooLarge),
            (unfinished(MAX_BYTES + 1), BodyError::TooLarge),
            (unfinished(0), BodyError::Incomplete),
            (unfinished(MAX_BYTES), BodyError::Incomplete),
            (Body::from_stream(failed_before), BodyError::BudgetExhausted),
        ] {
            let budget = Budget::new(usize::MAX);
            assert_eq!(read(&BodyReader::new(MAX_BYTES), &budget, body).await, Err(error));
            assert_eq!(budget.used_bytes(), 0);
        }
    }

    #[tokio::test]
    async fn a_small_body_is_read_without_room() {
        let read =
            read(&BodyReader::new(MAX_BYTES), &Budget::new(0), whole(SMALL_BODY_BYTES)).await;
        assert_eq!(read, Ok(()));
    }

    #[tokio::test]
    async fn unfinished_bodies_give_way_only_to_a_new_one_of_their_budget() {
        let reader = BodyReader::new(MAX_BYTES);
        let budget = Budget::new(4 * MAX_BYTES);
        let strangers = (0..20).map(|_| read(&reader, &budget, unfinished(MAX_BYTES)));
        let mut strangers = Box::pin(futures::future::join_all(strangers));
        assert!(futures::poll!(&mut strangers).is_pending());

        let of_other = read(&reader, &Budget::new(0), whole(MAX_BYTES)).await;
        assert_eq!(of_other, Err(BodyError::BudgetExhausted));
        assert_eq!(budget.used_bytes(), 4 * MAX_BYTES);
        assert_eq!(read(&reader, &budget, whole(MAX_BYTES)).await, Ok(()));
        assert_eq!(budget.used_bytes(), 3 * MAX_BYTES);

        drop(strangers);
        assert_eq!(budget.used_bytes(), 0);
        assert!(reader.unfinished.lock().is_empty());
    }
}
