//! The input and the output of the state machine, and which function handles a command.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod outbox_record;
pub(crate) mod reply;
mod sizes;
pub(crate) mod topic_command;
