//! The queues of a shard together: their names and ids, the limits that they share, and the commands
//! and queries that manage them.

pub(crate) mod admin;
pub(crate) mod blocked;
pub(crate) mod busy_queues;
mod flows;
pub(crate) mod id_pool;
pub(crate) mod migrations;
mod name_release;
pub(crate) mod read;
pub(crate) mod resume;
pub(crate) mod schedules;
pub(crate) mod state;
pub(crate) mod usage;
