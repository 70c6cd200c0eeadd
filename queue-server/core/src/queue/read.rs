//! Reads the messages of a queue from the store, for queries. `apply` cannot use this: it reads
//! only prefetched rows.
//!
//! Each function fails if the store fails, or if a row is damaged.

use tercet_machine::{Key, Layout as _, RowSource, StoreFailure};

use crate::model::idempotency_key::IdempotencyKey;
use crate::model::message::MessageRow;
use crate::model::reply::LeasedMessage;
use crate::parts::dedup::DedupKey;
use crate::queue::state::Queue;
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::MessagePack;
use crate::storage::scan::row_error;

impl Queue {
    /// The message at `seq`: visible, leased or retained. A message that was removed may still be
    /// returned, if it shared its row with others.
    pub(crate) fn read_message(
        &self,
        rows: &dyn RowSource,
        seq: u64,
    ) -> Result<Option<MessageRow>, StoreFailure> {
        Ok(self.read_messages(rows, &[seq])?.pop().flatten())
    }

    /// The messages at `seqs`, in their order, with one read of the store.
    pub(crate) fn read_messages(
        &self,
        rows: &dyn RowSource,
        seqs: &[u64],
    ) -> Result<Vec<Option<MessageRow>>, StoreFailure> {
        // Neighbours in one pack share a row, which is read once.
        let places: Vec<(u64, bool)> = self.index.are_packed(seqs.iter().copied()).collect();
        let by_row = places.chunk_by(|(seq, is_packed), (next, is_next_packed)| {
            pack_of(*seq) == pack_of(*next) && *is_packed && *is_next_packed
        });
        let keys: Vec<Key> = by_row
            .clone()
            .filter_map(<[_]>::first)
            .map(|&(seq, is_packed)| {
                if is_packed {
                    keys::pack(self.id, pack_of(seq))
                } else {
                    Key::copy_from_slice(&keys::message(self.id, seq))
                }
            })
            .collect();

        let mut messages = Vec::with_capacity(seqs.len());
        for ((places, key), value) in by_row.zip(&keys).zip(rows.get_many(&keys)?) {
            if matches!(places, [(_, true), ..]) {
                let pack = value.map(|value| MessagePack::from_bytes(&value)).transpose();
                let pack = pack.map_err(|error| row_error(key, error))?;
                messages.extend(places.iter().map(|(seq, _)| pack.as_ref()?.message(*seq)));
            } else {
                let row = value.map(|value| MessageRow::from_bytes(&value)).transpose();
                messages.push(row.map_err(|error| row_error(key, error))?);
            }
        }
        Ok(messages)
    }

    /// Whether the message of a delivery is still in the queue, in whatever state.
    pub(crate) fn still_has(&self, delivery: &LeasedMessage) -> bool {
        let seq = delivery.seq;
        // The delivery may be of a deleted queue with the same name, whose positions are used
        // again.
        if self.index.find_id(seq) != Some(delivery.id) {
            return false;
        }

        self.has_lease(delivery)
            || self.index.is_ready(seq)
            || self.is_parked(seq)
            || self.retained.contains(seq)
    }

    /// Whether the lease of a delivery has not ended.
    pub(crate) fn has_lease(&self, delivery: &LeasedMessage) -> bool {
        self.leases.get(delivery.receipt).is_some_and(|lease| lease.seq == delivery.seq)
    }

    /// Whether a receive with this idempotency key would return the messages of an earlier one.
    pub(crate) fn is_repeated_receive(
        &self,
        rows: &dyn RowSource,
        key: IdempotencyKey,
    ) -> Result<bool, StoreFailure> {
        let entry = self.dedup.read_entry(&DedupKey::Receive(key), rows)?;
        Ok(entry.is_some_and(|entry| self.unchanged_leases(&entry.result).is_some()))
    }
}
