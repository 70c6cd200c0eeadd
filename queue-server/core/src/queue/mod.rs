//! A queue in memory, and the commands and queries that manage it.

pub(crate) mod admin;
pub(crate) mod advance_ids;
pub(crate) mod blocked;
pub(crate) mod failures;
pub(crate) mod id_pool;
pub(crate) mod purge;
pub(crate) mod read;
pub(crate) mod state;
pub(crate) mod usage;
