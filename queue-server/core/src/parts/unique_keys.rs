//! Unique keys, and the message that each belongs to. `queue::duplicates` decides whether that
//! message still makes a new one with its key a duplicate.
//!
//! A send reads no rows, so the keys are in memory, as hashes. Each takes about as much memory as a
//! lane, and counts as one. A purge starts a new generation; the keys of earlier ones match
//! nothing, and are removed with their messages.

use tercet_machine::{Layout, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::{PackedMap, narrow};
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::{MessageRow, UniqueMode};
use crate::model::position::{join_position, split_position};
use crate::model::reply::Accepted;
use crate::storage::keys;

/// A generation and the two parts of a hash.
pub(crate) type HashedKey = [u64; 3];

/// Where the message with a key is, so that a send can replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum OwnerPlace {
    #[bilrost(tag(1), message)]
    Half,
    #[bilrost(tag(2), message)]
    Delayed {
        #[bilrost(1)]
        lane: u32,
        #[bilrost(2)]
        due: TimestampMs,
    },
    #[bilrost(3)]
    Position(u64),
}

tercet_machine::tagged_enum!(OwnerPlace::Half);

impl OwnerPlace {
    fn to_columns(self) -> [u64; 3] {
        match self {
            Self::Half => [0, 0, 0],
            Self::Delayed { lane, due } => [1, lane.into(), due.0],
            Self::Position(seq) => {
                let [lane, number] = split_position(seq);
                [2, lane, number]
            }
        }
    }

    fn from_columns([kind, lane, value]: [u64; 3]) -> Self {
        match kind {
            0 => Self::Half,
            1 => Self::Delayed { lane: narrow(lane), due: TimestampMs(value) },
            _ => Self::Position(join_position([lane, value])),
        }
    }
}

/// The message that a key belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyOwner {
    pub(crate) message: Accepted,
    pub(crate) place: OwnerPlace,
    /// See [`UniqueMode::UntilDeleted`].
    pub(crate) is_until_deleted: bool,
}

impl KeyOwner {
    /// Whether `message`, which has arrived at a new place, takes the key over from this owner.
    /// That is so if it is the owner, or has replaced the owner. During a migration, a replaced
    /// message that is still in flight may get the key here first.
    pub(crate) fn yields_to(&self, message: &MessageRow) -> bool {
        let has_replaced = message.unique_mode == UniqueMode::Replace
            && self.is_until_deleted
            && self.message.sent <= message.sent;
        self.message.id == message.id || has_replaced
    }
}

/// The row of a key, under the id of its message. A duplicate is answered from it.
#[derive(Debug, bilrost::Message)]
pub(crate) struct UniqueKeyRow {
    #[bilrost(tag(1), encoding(packed))]
    key: HashedKey,
    #[bilrost(2)]
    sent: TimestampMs,
    #[bilrost(3)]
    sequence: u64,
    #[bilrost(4)]
    place: OwnerPlace,
    #[bilrost(5)]
    is_until_deleted: bool,
}

impl Tagged for UniqueKeyRow {}

/// The unique keys of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UniqueKeys {
    /// The columns of each key's [`KeyOwner`].
    by_key: PackedMap<3, 7>,
    by_id: PackedMap<1, 3>,
}

impl UniqueKeys {
    pub(crate) const fn len(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(crate) fn owner_of_key(&self, key: HashedKey) -> Option<KeyOwner> {
        let [id, sent, sequence, is_until_deleted, place @ ..] = self.by_key.get(key)?;
        Some(KeyOwner {
            message: Accepted { id: MessageId(id), sequence, sent: TimestampMs(sent) },
            place: OwnerPlace::from_columns(place),
            is_until_deleted: is_until_deleted != 0,
        })
    }

    /// Gives a key to a message, and takes it from its former owner.
    pub(crate) fn assign(
        &mut self,
        queue: QueueId,
        key: HashedKey,
        message: &MessageRow,
        place: OwnerPlace,
        rows: &mut Rows,
    ) {
        if let Some(former) = self.owner_of_key(key) {
            self.free(queue, former.message.id, rows);
        }
        self.free(queue, message.id, rows);

        let MessageRow { id, sent, sequence, unique_mode, .. } = *message;
        let is_until_deleted = unique_mode == UniqueMode::UntilDeleted;
        let row = UniqueKeyRow { key, sent, sequence, place, is_until_deleted };
        rows.put(keys::unique_key(queue, id.0), row.to_bytes());
        self.load(id, &row);
    }

    /// Frees the key of a message, if it has one.
    pub(crate) fn free(&mut self, queue: QueueId, id: MessageId, rows: &mut Rows) {
        if let Some(key) = self.by_id.get([id.0]) {
            self.by_id.remove([id.0]);
            self.by_key.remove(key);
            rows.delete(keys::unique_key(queue, id.0));
        }
    }

    pub(crate) fn load(&mut self, id: MessageId, row: &UniqueKeyRow) {
        let [kind, lane, value] = row.place.to_columns();
        let is_until_deleted = row.is_until_deleted.into();
        let columns = [id.0, row.sent.0, row.sequence, is_until_deleted, kind, lane, value];
        self.by_key.insert(row.key, columns);
        self.by_id.insert([id.0], row.key);
    }
}
