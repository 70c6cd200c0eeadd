//! Copies the deliveries of a queue for `tercet queue tail`. A consumer may delete a message a
//! millisecond after it was sent, so no search would find it.
//!
//! A *tap* is a buffer in the memory of a leader. The first read opens it, and it closes when
//! nobody reads it any more. It never slows a consumer down: when it is full, it drops its oldest
//! copies.
//!
//! Invariant: a reader learns of every delivery that it has missed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tercet_proto::Message as _;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::queue::v1::{Message, TailReply};
use tercet_queue_core::QueueId;
use tokio::time::Instant;

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// A tap closes this long after its last read.
const OPEN_FOR: Duration = Duration::from_secs(10);
/// The size of the copies in one tap. The largest message fits.
const MAX_TAP_BYTES: usize = 2 * 1024 * 1024;
/// The most taps of a node, and of one team on it.
const MAX_TAPS: usize = 32;
const MAX_TAPS_PER_PARTY: usize = 8;

type QueueKey = (ShardId, QueueId);

/// What a reader has seen.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Cursor {
    #[prost(fixed64, tag = "1")]
    tap: u64,
    /// The number of the next copy.
    #[prost(uint64, tag = "2")]
    next: u64,
}

struct Tap {
    /// A random number, which tells it from earlier taps and those of other nodes.
    id: u64,
    /// The leader's term. In a later one, another leader may have delivered messages in between.
    term: u64,
    party: String,
    last_read: Instant,
    /// The number of the oldest copy.
    first: u64,
    /// Encoded messages. A slice of a body would keep a larger buffer in memory.
    copies: VecDeque<Bytes>,
    bytes: usize,
}

impl Tap {
    fn new(term: u64, party: String) -> Self {
        Self {
            id: rand::random(),
            term,
            party,
            last_read: Instant::now(),
            first: 0,
            copies: VecDeque::new(),
            bytes: 0,
        }
    }

    fn is_open(&self) -> bool {
        self.last_read.elapsed() < OPEN_FOR
    }

    fn push(&mut self, copy: Bytes) {
        self.bytes += copy.len();
        self.copies.push_back(copy);

        while self.bytes > MAX_TAP_BYTES
            && let Some(oldest) = self.copies.pop_front()
        {
            self.bytes -= oldest.len();
            self.first += 1;
        }
    }

    fn read(&mut self, after: Option<Cursor>) -> TailReply {
        self.last_read = Instant::now();

        // A new reader, or one with the cursor of another tap, starts at the end.
        let end = self.first + self.copies.len() as u64;
        let (wanted, interrupted) = match after {
            Some(cursor) if cursor.tap == self.id => (cursor.next.min(end), false),
            Some(_) => (end, true),
            None => (end, false),
        };

        let from = wanted.max(self.first);
        let seen = usize::try_from(from - self.first).unwrap_or(usize::MAX);
        let copies = self.copies.iter().skip(seen).take(MAX_MESSAGES_PER_CALL).cloned();
        let messages: Vec<Message> =
            copies.map(|copy| Message::decode(copy).expect("this node has encoded it")).collect();

        let next = Cursor { tap: self.id, next: from + messages.len() as u64 };
        TailReply {
            next: next.encode_to_vec().into(),
            messages,
            missed: from - wanted,
            interrupted,
        }
    }
}

/// The taps of this node.
#[derive(Default)]
pub(in crate::service) struct Taps {
    by_queue: Mutex<BTreeMap<QueueKey, Tap>>,
    /// Whether there is any tap. Usually there is none, and a receive takes no lock.
    is_in_use: AtomicBool,
}

impl Taps {
    /// Copies delivered messages, if their queue has a tap.
    pub(in crate::service) fn record(&self, shard: ShardId, queue: QueueId, messages: &[Message]) {
        let key = (shard, queue);
        if !self.is_in_use.load(Ordering::Acquire) || !self.by_queue.lock().contains_key(&key) {
            return;
        }

        // The delivery number is left out, because it would be enough to delete the message.
        let copies =
            messages.iter().map(|it| Message { delivery_number: 0, ..it.clone() }.encode_to_vec());
        let copies: Vec<Bytes> = copies.map(Bytes::from).collect();

        if let Some(tap) = self.by_queue.lock().get_mut(&key)
            && tap.is_open()
        {
            for copy in copies {
                tap.push(copy);
            }
            return;
        }
        self.prune();
    }

    /// The deliveries after the cursor `after`. `term` is that of this leader, and `party` the team
    /// of the queue. Refuses: `BadPage`. Errors: `NotApplied` if there are too many taps.
    pub(in crate::service) fn read(
        &self,
        shard: ShardId,
        queue: QueueId,
        term: u64,
        party: String,
        after: Bytes,
    ) -> ServiceResult<TailReply> {
        let after = if after.is_empty() {
            None
        } else {
            Some(Cursor::decode(after).map_err(|_| ServiceRefusal::BadPage)?)
        };

        let key = (shard, queue);
        let mut taps = self.by_queue.lock();
        taps.retain(|other, tap| tap.is_open() && (*other != key || tap.term == term));

        let of_party = taps.values().filter(|tap| tap.party == party).count();
        let is_full = taps.len() >= MAX_TAPS || of_party >= MAX_TAPS_PER_PARTY;
        if is_full && !taps.contains_key(&key) {
            return Err(ServiceError::not_applied(format!(
                "a node follows at most {MAX_TAPS} queues, and {MAX_TAPS_PER_PARTY} of one team; \
                 end another `tercet queue tail`"
            )));
        }

        self.is_in_use.store(true, Ordering::Release);
        Ok(taps.entry(key).or_insert_with(|| Tap::new(term, party)).read(after))
    }

    /// Removes the taps that have closed.
    pub(in crate::service) fn prune(&self) {
        let mut taps = self.by_queue.lock();
        taps.retain(|_, tap| tap.is_open());
        self.is_in_use.store(!taps.is_empty(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: QueueKey = (ShardId(1), QueueId(1));

    fn read(taps: &Taps, term: u64, after: &TailReply) -> TailReply {
        taps.read(QUEUE.0, QUEUE.1, term, String::new(), after.next.clone())
            .expect("there is room for a tap")
    }

    fn deliver(taps: &Taps, ids: std::ops::Range<u64>, body_bytes: usize) {
        let body = Bytes::from(vec![7; body_bytes]);
        let messages = ids.map(|id| Message {
            id,
            delivery_number: 9,
            body: body.clone(),
            ..Message::default()
        });
        taps.record(QUEUE.0, QUEUE.1, &messages.collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_gets_each_delivery_without_its_receipt_or_learns_that_it_has_missed_it() {
        let taps = Taps::default();
        deliver(&taps, 0..5, 1);
        let start = read(&taps, 1, &TailReply::default());
        assert!(start.messages.is_empty() && !start.interrupted);

        deliver(&taps, 5..205, 1);
        let first = read(&taps, 1, &start);
        let second = read(&taps, 1, &first);
        let seen =
            first.messages.iter().chain(&second.messages).map(|it| (it.id, it.delivery_number));
        assert!(seen.eq((5..205).map(|id| (id, 0))));

        deliver(&taps, 205..210, MAX_TAP_BYTES / 2 - 100);
        let behind = read(&taps, 1, &second);
        assert_eq!((behind.missed, behind.messages.len(), behind.interrupted), (3, 2, false));

        let later_term = read(&taps, 3, &behind);
        assert!(later_term.interrupted && !read(&taps, 3, &later_term).interrupted);
        tokio::time::advance(OPEN_FOR).await;
        deliver(&taps, 210..211, 1);
        assert!(taps.by_queue.lock().is_empty(), "a closed tap takes no memory");
        assert!(read(&taps, 3, &later_term).interrupted);
    }

    #[tokio::test(start_paused = true)]
    async fn one_team_cannot_take_all_taps() {
        let taps = Taps::default();
        let opens = |queue, party: &str| {
            taps.read(ShardId(1), QueueId(queue), 1, party.to_owned(), Bytes::new()).is_ok()
        };
        assert_eq!((0..40).filter(|queue| opens(*queue, "a-*")).count(), MAX_TAPS_PER_PARTY);
        let of_others = (40..80).filter(|queue| opens(*queue, &queue.to_string())).count();
        assert_eq!(of_others, MAX_TAPS - MAX_TAPS_PER_PARTY);
    }
}
