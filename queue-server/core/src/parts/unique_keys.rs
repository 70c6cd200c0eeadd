//! Unique keys: while a message with such a key is in a queue, no other one with that key is stored.
//!
//! An ack reads no rows, so the keys are in memory, as hashes. Each takes about as much as a lane,
//! and counts as one. A purge starts a new generation; the keys of earlier ones match nothing, and
//! are removed with their messages.

use tercet_machine::{Layout, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::PackedMap;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::reply::Accepted;
use crate::storage::keys;

/// A generation and the two parts of a hash.
pub(crate) type HashedKey = [u64; 3];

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

    /// The message that has a key.
    pub(crate) fn holder_of(&self, key: HashedKey) -> Option<Accepted> {
        let [id, sent, sequence] = self.by_key.get(key)?;
        Some(Accepted { id: MessageId(id), sequence, sent: TimestampMs(sent) })
    }

    /// Gives a message its key, if that is free.
    pub(crate) fn claim(
        &mut self,
        queue: QueueId,
        key: HashedKey,
        message: &MessageRow,
        rows: &mut Rows,
    ) {
        if self.by_key.get(key).is_none() && self.by_id.get([message.id.0]).is_none() {
            let row = UniqueKeyRow { key, sent: message.sent, sequence: message.sequence };
            rows.put(keys::unique_key(queue, message.id.0), row.to_bytes());
            self.load(message.id, &row);
        }
    }

    /// Frees the key of a message, if it has one.
    pub(crate) fn release(&mut self, queue: QueueId, id: MessageId, rows: &mut Rows) {
        if let Some(key) = self.by_id.get([id.0]) {
            self.by_id.remove([id.0]);
            self.by_key.remove(key);
            rows.delete(keys::unique_key(queue, id.0));
        }
    }

    pub(crate) fn load(&mut self, id: MessageId, row: &UniqueKeyRow) {
        self.by_key.insert(row.key, [id.0, row.sent.0, row.sequence]);
        self.by_id.insert([id.0], row.key);
    }
}
