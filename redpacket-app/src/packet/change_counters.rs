//! Counts changes by user, chat and packet, so that a phone's event stream can cheaply check
//! whether anything has changed.
//!
//! Reading the state of a user takes dozens of rows, thousands of phones are subscribed, and
//! usually nothing has changed. Ids are hashed to a fixed number of counters, so several ids share
//! one. That can cause an unnecessary read, but no change is missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tercet_machine::key_hash;
use tercet_replica::ChangeListener;

use crate::sets::SetShards;

/// Number of counters: they take 2 MiB.
const COUNTERS: usize = 1 << 19;

#[derive(Debug)]
pub(crate) struct ChangeCounters {
    counters: Box<[AtomicU32]>,
    /// Counts how often all rows of a shard were replaced, as by a snapshot, after which any id may
    /// have changed.
    resets: AtomicU32,
}

impl ChangeCounters {
    pub(crate) fn new() -> Self {
        let counters = (0..COUNTERS).map(|_| AtomicU32::new(0)).collect();
        Self { counters, resets: AtomicU32::new(0) }
    }

    /// Counts the changes in a set from now on.
    pub(crate) fn listen_to(self: &Arc<Self>, shards: &SetShards) {
        let listener = |id_of| Arc::new(RowListener { counters: Arc::clone(self), id_of });
        shards.packets.raft.set_change_listener(|| listener(redpacket_packets::id_of_row));
        // A wallet has the same id as its user.
        let id_of: IdOfRow = |key| redpacket_ledger::account_of_row(key).map(|account| account.0);
        shards.ledger.raft.set_change_listener(|| listener(id_of));
    }

    fn counter(&self, id: u128) -> Option<&AtomicU32> {
        let index = usize::try_from(key_hash(&id.to_be_bytes()) >> 32).unwrap_or(0) % COUNTERS;
        self.counters.get(index)
    }

    /// The sum of the counters of these users, chats and packets. It increases with each change of
    /// one of them.
    pub(crate) fn sum(&self, ids: &[u128]) -> u64 {
        let counters = ids.iter().filter_map(|id| self.counter(*id)).chain([&self.resets]);
        counters.map(|counter| u64::from(counter.load(Ordering::Acquire))).sum()
    }

    fn increment(&self, id: u128) {
        if let Some(counter) = self.counter(id) {
            counter.fetch_add(1, Ordering::Release);
        }
    }
}

/// Extracts from a row's key the id of the user, chat or packet to which the row belongs.
type IdOfRow = fn(&[u8]) -> Option<u128>;

/// Listens to the changes of one shard.
struct RowListener {
    counters: Arc<ChangeCounters>,
    id_of: IdOfRow,
}

impl ChangeListener for RowListener {
    fn on_row_change(&self, key: &[u8]) {
        if let Some(id) = (self.id_of)(key) {
            self.counters.increment(id);
        }
    }

    fn on_reset(&self) {
        self.counters.resets.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_increases_the_sum_of_its_id_and_reset_increases_all_sums() {
        let counters = Arc::new(ChangeCounters::new());
        let listener = RowListener {
            counters: Arc::clone(&counters),
            id_of: |key| key.first().map(|byte| u128::from(*byte)),
        };
        let (changed_ids, other_ids) = ([1, 2], [3]);
        let before = (counters.sum(&changed_ids), counters.sum(&other_ids));
        listener.on_row_change(&[2]);
        listener.on_row_change(&[]);
        assert_eq!(
            (counters.sum(&changed_ids), counters.sum(&other_ids)),
            (before.0 + 1, before.1)
        );
        listener.on_reset();
        assert_eq!(
            (counters.sum(&changed_ids), counters.sum(&other_ids)),
            (before.0 + 2, before.1 + 1)
        );
    }
}
