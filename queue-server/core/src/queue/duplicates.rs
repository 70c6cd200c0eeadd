//! Recognises repeated messages and requests: by deduplication ids and idempotency keys (`dedup`),
//! and by `unique_keys`.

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
use crate::parts::unique_keys::{HashedKey, KeyOwner, OwnerPlace};
use crate::queue::send::PerMessage;
use crate::queue::state::Queue;

/// The target of a migration that is sending the deduplication ids. It gets a copy of each id that
/// is stored meanwhile.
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

    /// Adds the keys to prefetch for an idempotency key, or for a migrated deduplication id.
    pub(crate) fn prefetch_dedup_key(&self, key: &DedupKey, keys: &mut Vec<Key>) {
        self.dedup.prefetch_entry(key, keys);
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
        if attributes.dedup_window_s == 0 || id.is_empty() {
            return None;
        }

        let group = if attributes.dedup_per_group { group } else { "" };
        Some(DedupKey::message(group, id))
    }

    /// Returns for each message of a send, given its key, whether it is a duplicate.
    pub(crate) fn find_duplicates(
        &self,
        now: TimestampMs,
        keys: &[Option<DedupKey>],
        rows: &Rows,
    ) -> PerMessage<Duplicate> {
        let mut first_index: BTreeMap<&DedupKey, usize> = BTreeMap::new();
        let mut checks = PerMessage::with_capacity(keys.len());
        for (index, key) in keys.iter().enumerate() {
            let Some(key) = key else {
                checks.push(Duplicate::No);
                continue;
            };
            if let Some(FirstResult::Message(original)) = self.dedup.first_result(key, now, rows) {
                checks.push(Duplicate::OfMessage(original));
                continue;
            }

            let first = *first_index.entry(key).or_insert(index);
            checks.push(if first == index { Duplicate::No } else { Duplicate::InBatch(first) });
        }
        checks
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
        if !has_same_count {
            return Some(Err(Refusal::IdempotencyKeyReused));
        }
        Some(Ok(reply))
    }

    /// Remembers a result from `now` on. Invariant: the row of the key was prefetched.
    pub(super) fn remember_result(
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
        if key.is_empty() {
            return None;
        }

        let hash = NameHash::new(self.lanes.hash_key(), key);
        Some([self.lanes.generation().into(), hash.high.into(), hash.low])
    }

    /// The message that owns this unique key, so that no other one with it is stored. An empty key
    /// has no owner.
    fn owner_of_key(&self, key: &str) -> Option<KeyOwner> {
        self.unique_keys
            .owner_of_key(self.hashed_key(key)?)
            .filter(|owner| self.still_owns_key(owner))
    }

    fn still_owns_key(&self, owner: &KeyOwner) -> bool {
        match owner.place {
            OwnerPlace::Half | OwnerPlace::Delayed { .. } => true,
            OwnerPlace::Position(seq) if owner.is_until_deleted => {
                // A message that has used up its attempts only waits to become a dead letter.
                let is_spent =
                    self.is_unleased(seq) && self.has_exhausted_attempts(&self.attempts.get(seq));
                !self.is_dropped(seq) && !is_spent
            }
            OwnerPlace::Position(seq) => {
                self.is_visible(seq) && self.attempts.get(seq).received == 0
            }
        }
    }

    /// Marks the messages of a send as duplicates whose unique keys are taken.
    pub(super) fn find_taken_keys(&self, messages: &[NewMessage], checks: &mut [Duplicate]) {
        let mut new_keys: BTreeMap<&str, usize> = BTreeMap::new();
        for (index, (message, check)) in messages.iter().zip(checks).enumerate() {
            let key = message.unique_key.as_str();
            if key.is_empty() || *check != Duplicate::No {
                continue;
            }

            let duplicate = match new_keys.get(key) {
                Some(first) => Some(Duplicate::InBatch(*first)),
                None => self.owner_of_key(key).map(|owner| Duplicate::OfMessage(owner.message)),
            };
            match duplicate {
                Some(duplicate) if message.unique_mode != UniqueMode::Replace => *check = duplicate,
                _ => {
                    new_keys.insert(key, index);
                }
            }
        }
    }

    /// The message of which a published one is a duplicate by its unique key. Copies may overtake
    /// each other, so none replaces a message that was sent later. One that seems to be from the
    /// future was sent before the time was set back.
    pub(super) fn original_of_copy(&self, copy: &MessageRow, now: TimestampMs) -> Option<Accepted> {
        let owner = self.owner_of_key(&copy.unique_key)?.message;
        let is_later = copy.sent < owner.sent && owner.sent <= now.plus(MAX_CLOCK_SKEW_MS);
        if copy.unique_mode == UniqueMode::Replace && !is_later {
            return None;
        }
        Some(owner)
    }

    /// How many messages a send certainly removes by replacing them.
    pub(super) fn count_replaced(&self, messages: &[&NewMessage]) -> usize {
        let replacing =
            messages.iter().filter(|it| it.unique_mode == UniqueMode::Replace && !it.is_half);
        let keys: BTreeSet<&str> = replacing.map(|message| message.unique_key.as_str()).collect();

        let owners = keys.into_iter().filter_map(|key| self.owner_of_key(key));
        owners
            .filter(|owner| match owner.place {
                OwnerPlace::Delayed { .. } => true,
                OwnerPlace::Position(seq) => self.is_unleased(seq),
                OwnerPlace::Half => false,
            })
            .count()
    }

    /// Removes the message that `new` replaces, if any. One that is leased, or that is not
    /// committed yet, only loses its key.
    pub(super) fn remove_replaced(&mut self, new: &MessageRow, now: TimestampMs, rows: &mut Rows) {
        if new.unique_mode != UniqueMode::Replace {
            return;
        }
        let Some(owner) = self.owner_of_key(&new.unique_key) else { return };

        let id = owner.message.id;
        match owner.place {
            OwnerPlace::Delayed { lane, due } => {
                let key = self.waiting.delays.key_of(lane, due, id);
                self.erase_delayed(key, rows);
            }
            OwnerPlace::Position(seq) if self.is_unleased(seq) => {
                self.take_unleased(seq, rows);
                self.erase(seq, rows);
            }
            OwnerPlace::Position(_) | OwnerPlace::Half => {
                return self.free_unique_key(id, rows);
            }
        }

        self.count_departures(Departure::Replaced, 1, now);
        self.record_event(NewEvent::new(now, id, EventKind::Deleted, 0), rows);
    }

    /// Records the new place of a message with its unique key, unless another message owns the key.
    /// A dead letter has no key, and a forwarded copy claims its key only in the endpoint queue.
    pub(super) fn claim_unique_key(
        &mut self,
        message: &MessageRow,
        place: OwnerPlace,
        rows: &mut Rows,
    ) {
        if let Some(key) = self.hashed_key(&message.unique_key)
            && !message.is_dead_letter()
            && self.kind != QueueKind::Forwarded
            && self.owner_of_key(&message.unique_key).is_none_or(|it| it.yields_to(message))
        {
            self.unique_keys.assign(self.id, key, message, place, rows);
        }
    }

    /// Frees the unique key of a message that leaves the queue, if it has one.
    pub(super) fn free_unique_key(&mut self, id: MessageId, rows: &mut Rows) {
        self.unique_keys.free(self.id, id, rows);
    }
}
