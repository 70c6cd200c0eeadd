//! One queue: its `parts`, and the operations that combine them. It knows of no other queue.
//!
//! The fields of [`state::Queue`] are visible only in this module, and so are the steps that leave
//! a message between two states. The layers above call whole operations, after which each message
//! is in exactly one state and the books balance. Their queries may read the parts through
//! [`state::QueueParts`].
//!
//! The commands of clients are methods of the queue. Each other subject has a small interface of
//! its own:
//!
//! | subject | changes a queue through |
//! |---|---|
//! | transfers | [`transfers::Transit`] |
//! | migrations | [`migration::MigrationSource`], [`migration::MigrationTarget`] |
//! | topics | [`topics::TopicQueue`] |
//! | ticks | [`tick_work::TickWork`] |
//! | jumps of the time | [`time_jumps::TimeJump`] |

mod books;
pub(crate) mod changes;
pub(crate) mod dead_letters;
mod delays;
pub(crate) mod due_times;
pub(crate) mod duplicates;
mod failures;
mod group_batches;
pub(crate) mod ids;
mod limits;
pub(crate) mod load;
pub(crate) mod migration;
mod parking;
mod purge;
mod read;
pub(crate) mod receive;
mod rewind;
pub(crate) mod rows;
mod schedules;
pub(crate) mod send;
mod settings;
mod settle;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod tick_work;
mod time;
pub(crate) mod time_jumps;
pub(crate) mod topics;
mod transactions;
pub(crate) mod transfers;
