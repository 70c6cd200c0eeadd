//! The delivery attempts of the messages that were received before, and are ready or parked now.
//! Those of a message in flight are stored in its lease.
//!
//! Each has a row. A receive reads no rows, so they are also in memory, in about fifteen bytes
//! each.

use tercet_machine::{Layout as _, Rows, TimestampMs};

use crate::collections::packed_map::{PackedMap, PackedSet, narrow};
use crate::model::attempts::{AttemptsRow, DeliveryAttempts};
use crate::model::ids::{MessageId, QueueId};
use crate::model::position::{join_position, split_position};
use crate::storage::keys;

/// The attempts of the messages of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempts {
    queue: QueueId,
    by_position: PackedMap<2, 4>,
    /// The ids and positions of these messages, and of those that are in flight again. A settlement
    /// with a stale receipt looks its message up here.
    by_id: PackedSet<3>,
}

fn id_key(id: MessageId, seq: u64) -> [u64; 3] {
    let [lane, number] = split_position(seq);
    [id.0, lane, number]
}

fn from_columns([received, failed, first_received, is_rejected]: [u64; 4]) -> DeliveryAttempts {
    DeliveryAttempts {
        received: narrow(received),
        failed: narrow(failed),
        first_received: TimestampMs(first_received),
        is_rejected: is_rejected != 0,
    }
}

impl Attempts {
    pub(crate) fn new(queue: QueueId) -> Self {
        Self { queue, by_position: PackedMap::default(), by_id: PackedSet::default() }
    }

    pub(crate) const fn len(&self) -> u64 {
        self.by_position.len() as u64
    }

    /// The attempts of the message at `seq`. They are the default if it was never received.
    pub(crate) fn get(&self, seq: u64) -> DeliveryAttempts {
        self.by_position.get(split_position(seq)).map(from_columns).unwrap_or_default()
    }

    /// All positions with their attempts, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, DeliveryAttempts)> {
        self.by_position.iter().map(|(key, value)| (join_position(key), from_columns(value)))
    }

    /// The positions of a message that was delivered before.
    pub(crate) fn positions_of(&self, id: MessageId) -> impl Iterator<Item = u64> {
        let entries = self.by_id.iter_from([id.0, 0, 0]);
        entries
            .take_while(move |([other_id, ..], [])| *other_id == id.0)
            .map(|([_, position @ ..], [])| join_position(position))
    }

    /// Sets the attempts of a message. The default needs no row.
    pub(crate) fn put(
        &mut self,
        seq: u64,
        id: MessageId,
        attempts: DeliveryAttempts,
        rows: &mut Rows,
    ) {
        let before = self.get(seq);
        if attempts == before {
            return;
        }
        if attempts == DeliveryAttempts::default() {
            self.take(seq, id, rows);
            return;
        }

        let key = keys::attempts(self.queue, seq);
        if before == DeliveryAttempts::default() {
            rows.add(key, AttemptsRow(attempts).to_bytes());
        } else {
            rows.put(key, AttemptsRow(attempts).to_bytes());
        }
        self.load(seq, id, attempts);
    }

    /// Removes the attempts of a message that goes in flight, or leaves the queue.
    pub(crate) fn take(&mut self, seq: u64, id: MessageId, rows: &mut Rows) -> DeliveryAttempts {
        let attempts = self.get(seq);
        if attempts != DeliveryAttempts::default() {
            self.by_position.remove(split_position(seq));
            self.by_id.remove(id_key(id, seq));
            rows.delete(keys::attempts(self.queue, seq));
        }
        attempts
    }

    /// Records that a message which was delivered before is in flight again, or no longer.
    pub(crate) fn set_redelivered(&mut self, seq: u64, id: MessageId, is_in_flight: bool) {
        if is_in_flight {
            self.by_id.insert(id_key(id, seq), []);
        } else {
            self.by_id.remove(id_key(id, seq));
        }
    }

    pub(crate) fn load(&mut self, seq: u64, id: MessageId, attempts: DeliveryAttempts) {
        let DeliveryAttempts { received, failed, first_received, is_rejected } = attempts;
        let columns = [received.into(), failed.into(), first_received.0, is_rejected.into()];
        self.by_position.insert(split_position(seq), columns);
        self.by_id.insert(id_key(id, seq), []);
    }
}
