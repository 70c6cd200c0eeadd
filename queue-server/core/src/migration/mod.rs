//! Queues that move to another shard.

pub(crate) mod batch;
pub(crate) mod messages;
pub(crate) mod source;
pub(crate) mod state;
pub(crate) mod target;
