//! The way of a call to the leader of its shard, and what it can do there.

pub(super) mod forwarding;
pub(super) mod leader_call;
pub(super) mod merging;
pub(super) mod shard_leader;
