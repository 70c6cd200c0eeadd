//! Unique keys: while a message with such a key is in a queue, no other one with that key is stored.
//!
//! An ack reads no rows, so the keys are in memory, as hashes. Each takes about as much as a lane,
//! and counts as one. A purge starts a new generation; the keys of earlier ones match nothing, and
//! are removed with their messages.

use tercet_machine::{Layout, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::PackedMap;
use crate::commands::command::NewMessage;
use crate::delivery::dedup::Duplicate;
use crate::delivery::send::Accepted;
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;
use crate::order::lane::NameHash;
use crate::queue::state::Queue;
use crate::storage::keys;

/// A generation and the two parts of a hash.
type HashedKey = [u64; 3];

/// The row of a key, under the id of its message. A duplicate is answered from it.
#[derive(Debug, bilrost::Message)]
pub(crate) struct UniqueKeyRow {
    #[bilrost(encoding(packed))]
    key: HashedKey,
    sent: TimestampMs,
    sequence: u64,
}

impl Tagged for UniqueKeyRow {}

/// The unique keys of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UniqueKeys {
    /// The id, the time and the sequence number of each key's message.
    by_key: PackedMap<3, 3>,
    by_id: PackedMap<1, 3>,
}

impl UniqueKeys {
    pub(crate) const fn len(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(crate) fn insert(&mut self, id: MessageId, row: &UniqueKeyRow) {
        self.by_key.insert(row.key, [id.0, row.sent.0, row.sequence]);
        self.by_id.insert([id.0], row.key);
    }
}

impl Queue {
    fn hashed_key(&self, key: &str) -> Option<HashedKey> {
        let hash = (!key.is_empty()).then(|| NameHash::new(self.lanes.hash_key, key))?;
        Some([self.lanes.generation().into(), hash.high.into(), hash.low])
    }

    /// The message that has a unique key. An empty key is none.
    pub(crate) fn holder_of(&self, key: &str) -> Option<Accepted> {
        let [id, sent, sequence] = self.unique_keys.by_key.get(self.hashed_key(key)?)?;
        Some(Accepted { id: MessageId(id), sequence, sent: TimestampMs(sent) })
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
        let Some(key) = self.hashed_key(&message.unique_key) else { return };
        let UniqueKeys { by_key, by_id } = &self.unique_keys;
        let is_free = by_key.get(key).is_none() && by_id.get([message.id.0]).is_none();
        if is_free && !message.is_dead_letter() {
            let row = UniqueKeyRow { key, sent: message.sent, sequence: message.sequence };
            rows.put(keys::unique_key(self.id, message.id.0), row.to_bytes());
            self.unique_keys.insert(message.id, &row);
        }
    }

    /// Frees the unique key of a message that leaves the queue, if it has one.
    pub(crate) fn release_unique_key(&mut self, id: MessageId, rows: &mut Rows) {
        if let Some(key) = self.unique_keys.by_id.get([id.0]) {
            self.unique_keys.by_id.remove([id.0]);
            self.unique_keys.by_key.remove(key);
            rows.delete(keys::unique_key(self.id, id.0));
        }
    }
}
