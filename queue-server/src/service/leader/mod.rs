//! How a call gets to the leader of its shard, and what it can do there.

pub(super) mod batching;
pub(super) mod forwarding;
pub(super) mod leader_call;
pub(super) mod shard_leader;
