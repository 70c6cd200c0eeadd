//! Deduplication: within a window, a queue stores only one message with the same deduplication id,
//! and applies only one send or receive with the same idempotency key.
//!
//! ```text
//!  lookup row   queue, key ──────────> window, first result   read by a send or receive
//!  expiry row   queue, end, number ──> key, first result      scanned by ticks and migrations
//! ```
//!
//! A *window* is the time for which one key is remembered. A queue can remember millions of keys,
//! so they are stored on disk. Each has two rows: one to look it up, and one that is sorted by the
//! end of its window. Memory holds only their count, and when the next one may expire. The count
//! has no limit of its own: it is the rate of requests times their window.
//!
//! Each window gets the next number of its queue. A purge stores the current number, and
//! deduplication ids with lower numbers are ignored from then on. Idempotency keys survive a purge,
//! because a repeated send must not bring back a purged message.
//!
//! For a publish, the lookup row is stored under the topic's id, so its key can be computed from
//! the command alone. The expiry row belongs to the queue of the topic's oldest subscription, and
//! the ticks of that queue delete both rows. If the subscription is deleted, its queue stays until
//! these windows have ended.

use std::collections::BTreeMap;

use tercet_machine::{
    Count as _, Destination, Key, Layout, RowSource, Rows, StoreFailure, Tagged, TimestampMs,
};

use crate::commands::command::NewMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::commands::reply::Reply;
use crate::limits::{
    DEDUP_EXPIRY_INTERVAL_MS, IDEMPOTENCY_WINDOW_S, MAX_BATCH, MAX_DEDUP_ID_BYTES,
    MAX_MESSAGE_GROUP_BYTES,
};
use crate::migration::messages::{MigratedDedupId, MigrationMessage};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId, TopicId};
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::storage::load::row_error;
use crate::timers::due_work::WorkOutcome;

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

/// When a window ends, and its number in the queue.
pub(crate) type DedupWindow = (TimestampMs, u64);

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

/// The lookup row, which is stored under the deduplication key.
#[derive(Debug, PartialEq, Eq, bilrost::Message)]
struct DedupKeyRow {
    window: DedupWindow,
    result: FirstResult,
}

impl Tagged for DedupKeyRow {}

/// The expiry row, which is stored under the end of the window.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DedupEntry {
    pub(crate) key: DedupKey,
    pub(crate) result: FirstResult,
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

    /// The key of its lookup row, or `None` if it exceeds the length limit.
    pub(crate) fn row_key(&self, queue: QueueId) -> Option<Key> {
        let owner = if let Self::Publish { topic, .. } = self { QueueId(topic.0) } else { queue };
        self.is_valid().then(|| keys::dedup(owner, &self.to_bytes()))
    }
}

/// The key of the row that a publish with an idempotency key reads.
pub(crate) fn publish_row_key(topic: TopicId, key: &str) -> Option<Key> {
    DedupKey::Publish { topic, key: key.to_owned() }.row_key(QueueId(topic.0))
}

/// The reply to an earlier publish with this key. Invariant: its row was prefetched.
///
/// The key stays valid until a tick deletes it, even after its window has ended. Otherwise the key
/// could be stored again for another subscription while the first one still has its expiry row. The
/// tick for that old row would then delete the new key.
pub(crate) fn first_publish(topic: TopicId, key: &str, rows: &Rows) -> Option<Reply> {
    match read_lookup_row(&publish_row_key(topic, key)?, rows)?.result {
        FirstResult::Send(reply) => Some(reply),
        FirstResult::Message { .. } | FirstResult::Receive { .. } => None,
    }
}

/// Adds the keys to prefetch for a send, both per queue and per message group: an earlier command
/// of the same batch may change `dedup_per_group`.
pub(crate) fn prefetch_keys(queue: QueueId, messages: &[NewMessage], keys: &mut Vec<Key>) {
    for message in messages.iter().take(MAX_BATCH).filter(|message| !message.dedup_id.is_empty()) {
        keys.extend(DedupKey::per_queue(message).row_key(queue));
        if !message.group.is_empty() {
            keys.extend(DedupKey::per_group(message).row_key(queue));
        }
    }
}

impl Queue {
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
        let DedupKeyRow { window: (until, number), result } =
            read_lookup_row(&key.row_key(self.id)?, rows)?;
        let is_purged = matches!(key, DedupKey::Message { .. })
            && number < self.counters.dedup_ids.purged_below;
        (now < until && !is_purged).then_some(result)
    }

    /// Remembers a result from `now` on. Invariant: the row of the key was prefetched.
    pub(crate) fn remember_result(&mut self, entry: DedupEntry, now: TimestampMs, rows: &mut Rows) {
        let window_s = match entry.key {
            DedupKey::Message { .. } => self.definition.attributes.dedup_window_s,
            DedupKey::Send(_) | DedupKey::Receive(_) | DedupKey::Publish { .. } => {
                IDEMPOTENCY_WINDOW_S
            }
        };
        let number = self.counters.dedup_ids.next_number;
        self.counters.dedup_ids.next_number = number.saturating_add(1);
        let window = (seconds_after(now, window_s), number);
        // A migration sends windows in the order in which they end, and may have passed this one.
        if let Some(DedupCopyTarget { destination, queue: target }) = self.dedup_copy_target {
            let ids = vec![MigratedDedupId { window, entry: entry.clone() }];
            let record = OutboxRecord::Migration(MigrationMessage::DedupIds { target, ids });
            rows.post(destination, record.to_bytes());
        }
        self.put_window(window, entry, rows);
    }

    /// Writes both rows of a window, replacing an earlier window with the same key. Invariant: the
    /// row of the key was prefetched.
    pub(crate) fn put_window(&mut self, window: DedupWindow, entry: DedupEntry, rows: &mut Rows) {
        let Some(key) = entry.key.row_key(self.id) else { return };
        let summary = &mut self.counters.dedup_ids;
        if let Some(previous) = read_lookup_row(&key, rows) {
            rows.delete(keys::dedup_window(self.id, previous.window));
            summary.count.decrease(1);
        }
        rows.put(keys::dedup_window(self.id, window), entry.to_bytes());
        rows.put(key, DedupKeyRow { window, result: entry.result }.to_bytes());
        summary.next_expiry =
            if summary.count == 0 { window.0 } else { summary.next_expiry.min(window.0) };
        summary.count = summary.count.saturating_add(1);
    }

    /// When a tick deletes ended windows next.
    pub(crate) fn next_window_end(&self) -> Option<TimestampMs> {
        let ids = Some(self.counters.dedup_ids).filter(|ids| ids.count > 0)?;
        let rounded = ids.next_expiry.0.checked_next_multiple_of(DEDUP_EXPIRY_INTERVAL_MS);
        Some(rounded.map_or(ids.next_expiry, TimestampMs))
    }

    /// Whether a window that lasts until `end` can be deleted. A deleted queue needs none, unless
    /// it belonged to a subscription, and so may hold the keys of its topic. Only the names of such
    /// queues have a slash.
    pub(crate) fn has_window_ended(&self, end: TimestampMs, now: TimestampMs) -> bool {
        end <= now || (self.definition.is_deleted && !self.definition.name.contains('/'))
    }

    /// Deletes a key if its window has ended. Otherwise stores the end of the window as the time at
    /// which a tick looks at the keys again.
    fn end_window(
        &mut self,
        window: DedupWindow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let (until, key) = (window.0, keys::dedup_window(self.id, window));
        let Some(Ok(entry)) = rows.get(&key).map(DedupEntry::from_bytes) else {
            return WorkOutcome::NotDue;
        };
        let has_ended = self.has_window_ended(until, now);
        let summary = &mut self.counters.dedup_ids;
        if !has_ended && summary.next_expiry == until {
            return WorkOutcome::NotDue;
        }
        summary.next_expiry = until;
        if has_ended {
            summary.count.decrease(1);
            rows.delete(key);
            if let Some(key) = entry.key.row_key(self.id) {
                rows.delete(key);
            }
        }
        WorkOutcome::Done
    }
}

fn seconds_after(now: TimestampMs, seconds: u32) -> TimestampMs {
    now.plus(u64::from(seconds).saturating_mul(1_000))
}

fn read_lookup_row(key: &[u8], rows: &Rows) -> Option<DedupKeyRow> {
    let row = rows.get(key).map(DedupKeyRow::from_bytes)?;
    assert!(row.is_ok(), "the row of a deduplication id can be decoded");
    row.ok()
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
        let key = DedupKey::Receive(key.to_owned()).row_key(queue);
        let (Some(queue), Some(key)) = (self.live_queue(queue), key) else { return Ok(false) };
        let Some(value) = rows.get(&key)? else { return Ok(false) };
        let row = DedupKeyRow::from_bytes(&value).map_err(|error| row_error(&key, error))?;
        Ok(queue.unchanged_leases(&row.result).is_some())
    }

    pub(crate) fn end_windows(
        &mut self,
        now: TimestampMs,
        queue: QueueId,
        windows: &[DedupWindow],
        rows: &mut Rows,
    ) -> WorkOutcome {
        let outcome = self.change_queue(queue, |queue| {
            let mut outcome = WorkOutcome::NotDue;
            for window in windows {
                if matches!(queue.end_window(*window, now, rows), WorkOutcome::Done) {
                    outcome = WorkOutcome::Done;
                }
            }
            outcome
        });
        self.forget_if_erased(queue, rows);
        outcome.unwrap_or(WorkOutcome::NotDue)
    }
}
