//! Recognises repeated messages and requests: by deduplication ids and idempotency keys (`dedup`), and
//! by `unique_keys`.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Destination, Key, Layout as _, Rows, TimestampMs};

use crate::commands::command::NewMessage;
use crate::commands::migration::MigrationMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{IDEMPOTENCY_WINDOW_S, MAX_BATCH, MAX_CLOCK_SKEW_MS};
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::{MessageRow, UniqueMode};
use crate::model::name_hash::NameHash;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::{Accepted, Reply};
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::parts::unique_keys::{HashedKey, Holder, HolderPlace};
use crate::queue::send::PerMessage;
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
        keys: &[Option<DedupKey>],
        rows: &Rows,
    ) -> PerMessage<Duplicate> {
        let mut first_index: BTreeMap<&DedupKey, usize> = BTreeMap::new();
        let classify = |index: usize| {
            let Some(Some(key)) = keys.get(index) else { return Duplicate::No };
            if let Some(FirstResult::Message(original)) = self.dedup.first_result(key, now, rows) {
                return Duplicate::OfMessage(original);
            }
            let original_index = *first_index.entry(key).or_insert(index);
            if original_index == index { Duplicate::No } else { Duplicate::InBatch(original_index) }
        };
        (0..keys.len()).map(classify).collect()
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

    /// The message that keeps others with this unique key out. An empty key is none.
    fn holder_of(&self, key: &str) -> Option<Holder> {
        let holds_key = |holder: &Holder| match holder.place {
            HolderPlace::Half | HolderPlace::Delayed { .. } => true,
            HolderPlace::Position(seq) if holder.is_until_deleted => {
                // One without attempts only waits to become a dead letter.
                let is_spent =
                    self.is_unleased(seq) && self.has_exhausted_attempts(&self.attempts.get(seq));
                !self.is_dropped(seq) && !is_spent
            }
            HolderPlace::Position(seq) => {
                self.is_visible(seq) && self.attempts.get(seq).received == 0
            }
        };
        self.unique_keys.holder_of(self.hashed_key(key)?).filter(holds_key)
    }

    /// Marks the messages of a send as duplicates whose unique keys are taken.
    pub(crate) fn find_taken_keys(&self, messages: &[NewMessage], checks: &mut [Duplicate]) {
        let mut new_keys: BTreeMap<&str, usize> = BTreeMap::new();
        for (index, (message, check)) in messages.iter().zip(checks).enumerate() {
            let key = message.unique_key.as_str();
            if key.is_empty() || *check != Duplicate::No {
                continue;
            }
            let in_batch = new_keys.get(key).map(|first| Duplicate::InBatch(*first));
            let in_queue = || Some(Duplicate::OfMessage(self.holder_of(key)?.message));
            match in_batch.or_else(in_queue) {
                Some(duplicate) if message.unique_mode != UniqueMode::Replace => *check = duplicate,
                _ => {
                    new_keys.insert(key, index);
                }
            }
        }
    }

    /// The message of which a published one is a duplicate by its unique key. Copies may overtake
    /// each other, so none replaces a message that was sent later. One that seems to be from the future
    /// was sent before the time was set back.
    pub(crate) fn original_of_copy(&self, copy: &MessageRow, now: TimestampMs) -> Option<Accepted> {
        let holder = self.holder_of(&copy.unique_key)?.message;
        let is_later = copy.sent < holder.sent && holder.sent <= now.plus(MAX_CLOCK_SKEW_MS);
        (copy.unique_mode != UniqueMode::Replace || is_later).then_some(holder)
    }

    /// How many messages a send certainly removes by replacing them.
    pub(crate) fn count_replaced(&self, messages: &[&NewMessage]) -> usize {
        let replacing =
            messages.iter().filter(|it| it.unique_mode == UniqueMode::Replace && !it.is_half);
        let keys: BTreeSet<&str> = replacing.map(|message| message.unique_key.as_str()).collect();
        let holders = keys.into_iter().filter_map(|key| self.holder_of(key));
        holders
            .filter(|holder| match holder.place {
                HolderPlace::Delayed { .. } => true,
                HolderPlace::Position(seq) => self.is_unleased(seq),
                HolderPlace::Half => false,
            })
            .count()
    }

    /// Makes room for a new message that replaces another. One that a consumer holds, or that is not
    /// committed yet, only loses its key.
    pub(crate) fn remove_replaced(&mut self, new: &MessageRow, now: TimestampMs, rows: &mut Rows) {
        let replaces = new.unique_mode == UniqueMode::Replace;
        let Some(holder) = replaces.then(|| self.holder_of(&new.unique_key)).flatten() else {
            return;
        };
        let id = holder.message.id;
        match holder.place {
            HolderPlace::Delayed { lane, due } => {
                let key = self.waiting.delays.key_of(lane, due, id);
                self.erase_delayed(key, rows);
            }
            HolderPlace::Position(seq) if self.is_unleased(seq) => {
                self.take_unleased(seq, rows);
                self.erase(seq, rows);
            }
            HolderPlace::Position(_) | HolderPlace::Half => {
                return self.release_unique_key(id, rows);
            }
        }
        self.count_departures(Departure::Replaced, 1, now);
        self.record_event(NewEvent::new(now, id, EventKind::Deleted, 0), rows);
    }

    /// Records the new place of a message with its unique key, unless another message holds that. A
    /// dead letter has no key, and what a subscription only forwards gets it in its endpoint.
    pub(crate) fn claim_unique_key(
        &mut self,
        message: &MessageRow,
        place: HolderPlace,
        rows: &mut Rows,
    ) {
        if let Some(key) = self.hashed_key(&message.unique_key)
            && !message.is_dead_letter()
            && self.kind != QueueKind::Forwarded
            && self.holder_of(&message.unique_key).is_none_or(|it| it.yields_to(message))
        {
            self.unique_keys.assign(self.id, key, message, place, rows);
        }
    }

    /// Frees the unique key of a message that leaves the queue, if it has one.
    pub(crate) fn release_unique_key(&mut self, id: MessageId, rows: &mut Rows) {
        self.unique_keys.release(self.id, id, rows);
    }
}
