//! The input of the state machine: commands, the items of ticks, and the records of other shards.
//! These are data; `apply` names the function that handles each.

pub(crate) mod command;
pub(crate) mod directory_records;
pub(crate) mod due_work;
pub(crate) mod message_change;
pub(crate) mod migration;
pub(crate) mod outbox_record;
mod sealing;
mod sizes;
pub(crate) mod topic_command;
pub(crate) mod volume;
