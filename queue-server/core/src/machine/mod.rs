//! [`state::QueueMachine`]: the state machine of one shard, and the public face of this crate.
//!
//! It is composed of the shard's queues, migrations, redrives and topics. It passes each command
//! and query to its owner, and itself handles only what concerns several of them. No other module
//! can name its fields.

mod admin;
mod apply;
pub(crate) mod blocked;
mod directory;
pub(crate) mod history;
mod read;
mod shares;
pub(crate) mod state;
mod topics;
