//! One queue: its `parts`, and the operations that combine them. It knows of no other queue.

mod books;
mod delays;
pub(crate) mod duplicates;
mod failures;
mod group_batches;
mod limits;
mod parking;
mod purge;
pub(crate) mod receive;
pub(crate) mod rows;
pub(crate) mod send;
mod settle;
pub(crate) mod state;
mod time;
mod transactions;
