//! Recognises repeated messages and requests: by deduplication ids and idempotency keys (`dedup`), and
//! by `unique_keys`.

use std::collections::BTreeMap;

use tercet_machine::{Destination, Key, Layout as _, Rows, TimestampMs};

use crate::commands::command::NewMessage;
use crate::commands::migration::MigrationMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{IDEMPOTENCY_WINDOW_S, MAX_BATCH};
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::name_hash::NameHash;
use crate::model::refusal::Refusal;
use crate::model::reply::{Accepted, Reply};
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::parts::unique_keys::HashedKey;
use crate::queue::state::Queue;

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
        self.dedup.prefetch_entry(&DedupKey::message("", id), keys);
        if !group.is_empty() {
            self.dedup.prefetch_entry(&DedupKey::message(group, id), keys);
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
            if let Some(FirstResult::Message(original)) = self.dedup.first_result(&key, now, rows) {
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
        let FirstResult::Send(reply) = self.dedup.first_result(key?, now, rows)? else {
            return None;
        };
        let has_same_count = matches!(
            &reply, Reply::Sent { ids, .. } | Reply::Published { ids, .. } if ids.len() == count
        );
        Some(Refusal::IdempotencyKeyReused.unless(has_same_count).map(|()| reply))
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
        let entry = self.dedup.new_entry(key, result, now, window_s);
        // A migration sends keys in the order in which they end, and may have passed this one.
        if let Some(DedupCopyTarget { destination, queue: target }) = self.dedup_copy_target {
            let ids = vec![entry.clone()];
            let record = OutboxRecord::Migration(MigrationMessage::DedupIds { target, ids });
            rows.post(destination, record.to_bytes());
        }
        self.dedup.put_entry(entry, rows);
    }

    fn hashed_key(&self, key: &str) -> Option<HashedKey> {
        let hash = (!key.is_empty()).then(|| NameHash::new(self.lanes.hash_key(), key))?;
        Some([self.lanes.generation().into(), hash.high.into(), hash.low])
    }

    /// The message that has a unique key. An empty key is none.
    pub(crate) fn holder_of(&self, key: &str) -> Option<Accepted> {
        self.unique_keys.holder_of(self.hashed_key(key)?)
    }

    /// Marks the messages of a send as duplicates whose unique keys are taken.
    pub(crate) fn find_taken_keys(&self, messages: &[NewMessage], checks: &mut [Duplicate]) {
        let mut new_keys: Vec<(&str, usize)> = Vec::new();
        for (index, (message, check)) in messages.iter().zip(checks).enumerate() {
            let key = message.unique_key.as_str();
            if key.is_empty() || *check != Duplicate::No {
                continue;
            }
            if let Some(holder) = self.holder_of(key) {
                *check = Duplicate::OfMessage(holder);
            } else if let Some((_, first)) = new_keys.iter().find(|(other, _)| *other == key) {
                *check = Duplicate::InBatch(*first);
            } else {
                new_keys.push((key, index));
            }
        }
    }

    /// Gives a message that enters the queue its unique key, if that is free. A dead letter has none.
    pub(crate) fn claim_unique_key(&mut self, message: &MessageRow, rows: &mut Rows) {
        if let Some(key) = self.hashed_key(&message.unique_key)
            && !message.is_dead_letter()
        {
            self.unique_keys.claim(self.id, key, message, rows);
        }
    }

    /// Frees the unique key of a message that leaves the queue, if it has one.
    pub(crate) fn release_unique_key(&mut self, id: MessageId, rows: &mut Rows) {
        self.unique_keys.release(self.id, id, rows);
    }
}
