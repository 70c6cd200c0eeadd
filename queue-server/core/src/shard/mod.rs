//! The queues of a shard together: their names and ids, and the limits that they share.
//!
//! [`state::Queues`] owns every queue. The layers above can read one, but change it only through
//! [`state::Queues::change`], which keeps the shard's sums and indexes correct. This module knows
//! nothing of topics, migrations or redrives.

mod admin;
pub(crate) mod body_reader;
mod busy_queues;
mod flows;
mod id_pool;
mod names;
pub(crate) mod outbox;
mod resume;
mod schedules;
pub(crate) mod state;
mod time_jumps;
