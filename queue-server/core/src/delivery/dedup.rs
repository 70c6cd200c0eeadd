//! Deduplication: within a window, a queue stores only one message with the same deduplication id,
//! and applies only one send or receive with the same idempotency key.
//!
//! A *window* is the time for which one key is remembered. The number of keys has no limit of its
//! own: it is the rate of requests times their window. `dedup_store` keeps them.
//!
//! Each key gets the next number of its queue. A purge stores the current number, and
//! deduplication ids with lower numbers are ignored from then on. Idempotency keys survive a purge,
//! because a repeated send must not bring back a purged message.
//!
//! For a publish, the lookup row is stored under the topic's id, so its key can be computed from
//! the command alone. The pack belongs to the queue of the topic's oldest subscription, and
//! the ticks of that queue delete both rows. If the subscription is deleted, its queue stays until
//! these windows have ended.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use tercet_machine::{
    Destination, Key, Layout, RowSource, Rows, StoreFailure, Tagged, TimestampMs,
};

use crate::commands::command::NewMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::commands::reply::Reply;
use crate::delivery::dedup_store::find_publish;
use crate::limits::{
    IDEMPOTENCY_WINDOW_S, MAX_BATCH, MAX_DEDUP_ID_BYTES, MAX_INDEXED_WINDOW_S,
    MAX_MESSAGE_GROUP_BYTES,
};
use crate::migration::messages::MigrationMessage;
use crate::model::ids::{DeliveryNumber, MessageId, QueueId, TopicId};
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
    /// The idempotency key of a send.
    #[bilrost(2)]
    Send(String),
    /// The idempotency key of a receive.
    #[bilrost(3)]
    Receive(String),
    /// The idempotency key of a publish.
    #[bilrost(tag(4), message)]
    Publish { topic: TopicId, key: String },
}

tercet_machine::tagged_enum!(DedupKey::Send(text));
impl Tagged for DedupKey {}

/// The original result, which is returned again for a repeated message or request.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum FirstResult {
    #[bilrost(tag(1), message)]
    Message { id: MessageId, sequence: u64 },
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
    /// It repeats a message of an earlier send, which has this id and FIFO sequence number.
    OfMessage(MessageId, u64),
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
    fn per_queue(message: &NewMessage) -> Self {
        Self::Message { group: String::new(), id: message.dedup_id.clone() }
    }

    fn per_group(message: &NewMessage) -> Self {
        Self::Message { group: message.group.clone(), id: message.dedup_id.clone() }
    }

    pub(crate) const fn is_valid(&self) -> bool {
        match self {
            Self::Message { group, id } => {
                group.len() <= MAX_MESSAGE_GROUP_BYTES && id.len() <= MAX_DEDUP_ID_BYTES
            }
            Self::Send(key) | Self::Receive(key) | Self::Publish { key, .. } => {
                key.len() <= MAX_DEDUP_ID_BYTES
            }
        }
    }

    /// A hash that is never 0. No client can find a key with the hash of a given one.
    pub(crate) fn hash(&self) -> u64 {
        let (kind, group, id) = match self {
            Self::Message { group, id } => (0, group.as_str(), id),
            Self::Send(key) => (1, "", key),
            Self::Receive(key) => (2, "", key),
            Self::Publish { key, .. } => (3, "", key),
        };
        let prefix = [kind, u8::try_from(group.len()).unwrap_or(u8::MAX)];
        let digest =
            Sha256::new_with_prefix(prefix).chain_update(group).chain_update(id).finalize();
        u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()).max(1)
    }

    /// The key of its lookup row, or `None` if it exceeds the length limit.
    pub(crate) fn row_key(&self, queue: QueueId) -> Option<Key> {
        let owner = if let Self::Publish { topic, .. } = self { QueueId(topic.0) } else { queue };
        self.is_valid().then(|| keys::dedup(owner, &self.to_bytes()))
    }
}

/// The reply to an earlier publish with this key. Invariant: its row was prefetched.
///
/// The key stays valid until a tick deletes it, even after its window has ended. Otherwise the key
/// could be stored again for another subscription while the first one still has its pack. The
/// tick for that old row would then delete the new key.
pub(crate) fn first_publish(topic: TopicId, key: &str, rows: &Rows) -> Option<Reply> {
    match find_publish(topic, key, rows)?.result {
        FirstResult::Send(reply) => Some(reply),
        FirstResult::Message { .. } | FirstResult::Receive { .. } => None,
    }
}

impl Queue {
    /// Adds the keys to prefetch for a send, both per queue and per message group: an earlier
    /// command of the same batch may change `dedup_per_group`.
    pub(crate) fn prefetch_dedup_ids(&self, messages: &[NewMessage], keys: &mut Vec<Key>) {
        for message in
            messages.iter().take(MAX_BATCH).filter(|message| !message.dedup_id.is_empty())
        {
            self.prefetch_entry(&DedupKey::per_queue(message), keys);
            if !message.group.is_empty() {
                self.prefetch_entry(&DedupKey::per_group(message), keys);
            }
        }
    }

    pub(crate) const fn is_deduplicated(&self, message: &NewMessage) -> bool {
        self.definition.attributes.dedup_window_s > 0 && !message.dedup_id.is_empty()
    }

    /// The deduplication key of a message, or `None` if the message is not deduplicated.
    pub(crate) fn dedup_key(&self, message: &NewMessage) -> Option<DedupKey> {
        let is_per_group = self.definition.attributes.dedup_per_group;
        self.is_deduplicated(message).then(|| {
            if is_per_group { DedupKey::per_group(message) } else { DedupKey::per_queue(message) }
        })
    }

    /// Returns for each message of a send whether it is a duplicate. The result is empty if none of
    /// the messages is subject to deduplication.
    pub(crate) fn find_duplicates(
        &self,
        now: TimestampMs,
        messages: &[NewMessage],
        rows: &Rows,
    ) -> Vec<Duplicate> {
        if !messages.iter().any(|message| self.is_deduplicated(message)) {
            return Vec::new();
        }
        let mut first_index: BTreeMap<DedupKey, usize> = BTreeMap::new();
        let classify = |(index, message): (usize, &NewMessage)| {
            let Some(key) = self.dedup_key(message) else { return Duplicate::No };
            if let Some(FirstResult::Message { id, sequence }) = self.first_result(&key, now, rows)
            {
                return Duplicate::OfMessage(id, sequence);
            }
            let original_index = *first_index.entry(key).or_insert(index);
            if original_index == index { Duplicate::No } else { Duplicate::InBatch(original_index) }
        };
        messages.iter().enumerate().map(classify).collect()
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
            DedupKey::Send(_) | DedupKey::Receive(_) | DedupKey::Publish { .. } => {
                IDEMPOTENCY_WINDOW_S
            }
        };
        let is_indexed =
            window_s <= MAX_INDEXED_WINDOW_S && !matches!(key, DedupKey::Publish { .. });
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
