//! The shards for which calls at this node have found no leader. Calls that only wait for a leader
//! do not count as load. Otherwise they would cause the calls for healthy shards to be shed.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use tercet_machine::ShardId;

/// A shard is in this set from a failed attempt until the next answer of a leader.
#[derive(Default)]
pub(in crate::service) struct LeaderlessShards(RwLock<BTreeSet<ShardId>>);

impl LeaderlessShards {
    pub(in crate::service) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    pub(in crate::service) fn contains(&self, shard: ShardId) -> bool {
        self.0.read().contains(&shard)
    }

    pub(in crate::service) fn insert(&self, shard: ShardId) {
        self.0.write().insert(shard);
    }

    /// Clears the set, because a shard may get no further call. If it still has no leader, its next
    /// call adds it again.
    pub(in crate::service) fn prune(&self) {
        self.0.write().clear();
    }

    pub(in crate::service) fn remove(&self, shard: ShardId) {
        // Every call comes here, and usually has nothing to change. So it first takes only the read
        // lock.
        if self.contains(shard) {
            self.0.write().remove(&shard);
        }
    }
}
