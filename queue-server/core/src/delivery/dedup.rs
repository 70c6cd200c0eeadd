//! Deduplication: within a window, a queue stores only one message with the same deduplication id,
//! and applies only one send or receive with the same idempotency key.
//!
//! A *window* is the time for which one key is remembered. The number of keys has no limit of its
//! own: it is the rate of requests times their window. `dedup_store` keeps them.
//!
//! Each key gets the next number of its queue. A purge stores the current number, and
//! deduplication ids with lower numbers are ignored from then on. Idempotency keys survive a purge,
//! because a repeated send must not bring back a purged message.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use tercet_machine::{
    Destination, Key, Layout, RowSource, Rows, StoreFailure, Tagged, TimestampMs,
};

use crate::commands::command::NewMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::commands::reply::Reply;
use crate::delivery::send::Accepted;
use crate::limits::{
    IDEMPOTENCY_WINDOW_S, MAX_BATCH, MAX_DEDUP_ID_BYTES, MAX_INDEXED_WINDOW_S,
    MAX_MESSAGE_GROUP_BYTES,
};
use crate::migration::messages::MigrationMessage;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::refusal::Refusal;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;

/// Identifies a repeated message or request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Oneof)]
pub(crate) enum DedupKey {
    /// A deduplication id. It is compared within the message group `group`, or within the whole
    /// queue if `group` is empty.
    #[bilrost(tag(1), message)]
    Message { group: String, id: String },
    /// The idempotency key of a send or a publish.
    #[bilrost(2)]
    Send(String),
    /// The idempotency key of a receive.
    #[bilrost(3)]
    Receive(String),
}

tercet_machine::tagged_enum!(DedupKey::Send(text));
impl Tagged for DedupKey {}

/// The original result, which is returned again for a repeated message or request.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum FirstResult {
    #[bilrost(1)]
    Message(Accepted),
    /// The reply to a send or a publish.
    #[bilrost(2)]
    Send(Reply),
    #[bilrost(tag(3), message)]
    Receive { deadline: TimestampMs, receipts: Vec<DeliveryNumber> },
}

tercet_machine::tagged_enum!(FirstResult::Send(reply));

/// The queue in another shard that gets a copy of each new window, because a migration
/// to it is sending the windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DedupCopyTarget {
    pub(crate) destination: Destination,
    pub(crate) queue: QueueId,
}

/// Whether a message of a send is a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duplicate {
    No,
    /// It repeats a message of an earlier send.
    OfMessage(Accepted),
    /// It repeats the message at this index of the same send.
    InBatch(usize),
}

/// A key that a queue remembers.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DedupEntry {
    pub(crate) key: DedupKey,
    pub(crate) result: FirstResult,
    /// When its window ends.
    pub(crate) until: TimestampMs,
    /// Its number in the queue.
    pub(crate) number: u64,
    /// Whether the index in memory has it, and not a lookup row.
    pub(crate) is_indexed: bool,
}

impl Tagged for DedupEntry {}

impl DedupKey {
    fn message(group: &str, id: &str) -> Self {
        Self::Message { group: group.to_owned(), id: id.to_owned() }
    }

    pub(crate) const fn is_valid(&self) -> bool {
        match self {
            Self::Message { group, id } => {
                group.len() <= MAX_MESSAGE_GROUP_BYTES && id.len() <= MAX_DEDUP_ID_BYTES
            }
            Self::Send(key) | Self::Receive(key) => key.len() <= MAX_DEDUP_ID_BYTES,
        }
    }

    /// A hash that is never 0. No client can find a key with the hash of a given one.
    pub(crate) fn hash(&self) -> u64 {
        let (kind, group, id) = match self {
            Self::Message { group, id } => (0, group.as_str(), id),
            Self::Send(key) => (1, "", key),
            Self::Receive(key) => (2, "", key),
        };
        let prefix = [kind, u8::try_from(group.len()).unwrap_or(u8::MAX)];
        let digest =
            Sha256::new_with_prefix(prefix).chain_update(group).chain_update(id).finalize();
        u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()).max(1)
    }

    /// The key of its lookup row, or `None` if it exceeds the length limit.
    pub(crate) fn row_key(&self, queue: QueueId) -> Option<Key> {
        self.is_valid().then(|| keys::dedup(queue, &self.to_bytes()))
    }
}

impl Queue {
    /// Adds the keys to prefetch for a send.
    pub(crate) fn prefetch_dedup_ids(&self, messages: &[NewMessage], keys: &mut Vec<Key>) {
        for message in messages.iter().take(MAX_BATCH) {
            self.prefetch_dedup_id(&message.group, &message.dedup_id, keys);
        }
    }

    /// Adds the keys to prefetch for a message, both per queue and per message group: an earlier
    /// command of the same batch may change `dedup_per_group`.
    pub(crate) fn prefetch_dedup_id(&self, group: &str, id: &str, keys: &mut Vec<Key>) {
        if id.is_empty() {
            return;
        }
        self.prefetch_entry(&DedupKey::message("", id), keys);
        if !group.is_empty() {
            self.prefetch_entry(&DedupKey::message(group, id), keys);
        }
    }

    /// The deduplication key of a message, or `None` if the message is not deduplicated.
    pub(crate) fn dedup_key(&self, group: &str, id: &str) -> Option<DedupKey> {
        let attributes = &self.definition.attributes;
        let group = if attributes.dedup_per_group { group } else { "" };
        (attributes.dedup_window_s > 0 && !id.is_empty()).then(|| DedupKey::message(group, id))
    }

    /// Returns for each message of a send, given its key, whether it is a duplicate.
    pub(crate) fn find_duplicates(
        &self,
        now: TimestampMs,
        keys: impl Iterator<Item = Option<DedupKey>>,
        rows: &Rows,
    ) -> Vec<Duplicate> {
        let mut first_index: BTreeMap<DedupKey, usize> = BTreeMap::new();
        let classify = |(index, key): (usize, Option<DedupKey>)| {
            let Some(key) = key else { return Duplicate::No };
            if let Some(FirstResult::Message(original)) = self.first_result(&key, now, rows) {
                return Duplicate::OfMessage(original);
            }
            let original_index = *first_index.entry(key).or_insert(index);
            if original_index == index { Duplicate::No } else { Duplicate::InBatch(original_index) }
        };
        keys.enumerate().map(classify).collect()
    }

    /// The answer to a send or publish of `count` messages, if its idempotency key is remembered.
    /// Refuses: `IdempotencyKeyReused`.
    pub(crate) fn first_reply(
        &self,
        key: Option<&DedupKey>,
        count: usize,
        now: TimestampMs,
        rows: &Rows,
    ) -> Option<Result<Reply, Refusal>> {
        let FirstResult::Send(reply) = self.first_result(key?, now, rows)? else { return None };
        let has_same_count = matches!(
            &reply, Reply::Sent { ids, .. } | Reply::Published { ids, .. } if ids.len() == count
        );
        Some(Refusal::IdempotencyKeyReused.unless(has_same_count).map(|()| reply))
    }

    /// The result that the queue remembers for a key. Invariant: its row was prefetched.
    pub(crate) fn first_result(
        &self,
        key: &DedupKey,
        now: TimestampMs,
        rows: &Rows,
    ) -> Option<FirstResult> {
        let DedupEntry { until, number, result, .. } = self.find_entry(key, rows)?;
        let is_purged = matches!(key, DedupKey::Message { .. })
            && number < self.counters.dedup_ids.purged_below;
        (now < until && !is_purged).then_some(result)
    }

    /// Remembers a result from `now` on. Invariant: the row of the key was prefetched.
    pub(crate) fn remember_result(
        &mut self,
        key: DedupKey,
        result: FirstResult,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        let window_s = match key {
            DedupKey::Message { .. } => self.definition.attributes.dedup_window_s,
            DedupKey::Send(_) | DedupKey::Receive(_) => IDEMPOTENCY_WINDOW_S,
        };
        let is_indexed = window_s <= MAX_INDEXED_WINDOW_S;
        let number = self.counters.dedup_ids.next_number;
        self.counters.dedup_ids.next_number = number.saturating_add(1);
        let entry =
            DedupEntry { key, result, until: seconds_after(now, window_s), number, is_indexed };
        // A migration sends keys in the order in which they end, and may have passed this one.
        if let Some(DedupCopyTarget { destination, queue: target }) = self.dedup_copy_target {
            let ids = vec![entry.clone()];
            let record = OutboxRecord::Migration(MigrationMessage::DedupIds { target, ids });
            rows.post(destination, record.to_bytes());
        }
        self.put_entry(entry, rows);
    }
}

fn seconds_after(now: TimestampMs, seconds: u32) -> TimestampMs {
    now.plus(u64::from(seconds).saturating_mul(1_000))
}

impl QueueMachine {
    /// Whether a receive with this idempotency key may be a repeat. If so, the caller must propose
    /// it even if no message is ready, because it may return the messages of the first receive.
    ///
    /// Errors: the store failed, or the row is damaged.
    pub fn is_repeated_receive(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        key: &str,
    ) -> Result<bool, StoreFailure> {
        let key = DedupKey::Receive(key.to_owned());
        let Some(queue) = self.live_queue(queue).filter(|_| key.is_valid()) else {
            return Ok(false);
        };
        Ok(queue
            .read_entry(&key, rows)?
            .is_some_and(|entry| queue.unchanged_leases(&entry.result).is_some()))
    }
}
