//! Queues that move to another shard. `phases` has the steps.
//!
//! [`state::Migrations`] stores the migrations from and to this shard, and so knows where a queue
//! is that is not here. A [`state::Migrator`] borrows it together with the queues, to apply a
//! command or a record.

pub(crate) mod batch;
mod error;
mod forgotten;
pub(crate) mod phases;
mod source;
pub(crate) mod state;
mod strays;
mod target;
