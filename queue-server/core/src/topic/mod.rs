//! Topics and subscriptions.
//!
//! [`state::Topics`] stores them, and answers the queries. Their messages are in queues of the
//! shard, so [`state::TopicCommands`] borrows both to apply a command.

mod admin;
pub(crate) mod matcher;
mod publish;
pub(crate) mod read;
pub(crate) mod state;
pub(crate) mod subscribe;
