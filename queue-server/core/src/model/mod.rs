//! The data types. They know nothing of commands or of the state machine.

pub(crate) mod address;
pub(crate) mod attempts;
pub(crate) mod attributes;
pub(crate) mod controls;
pub(crate) mod delay;
pub(crate) mod event;
pub(crate) mod filter;
pub(crate) mod ids;
pub(crate) mod message;
pub(crate) mod message_attributes;
pub(crate) mod metadata;
pub(crate) mod name_hash;
pub(crate) mod names;
pub(crate) mod pattern;
pub(crate) mod position;
pub(crate) mod queue_kind;
pub(crate) mod redrive;
pub(crate) mod refusal;
pub(crate) mod reply;
pub(crate) mod retry;
pub(crate) mod schedule;
pub(crate) mod secret;
pub(crate) mod subscription;
pub(crate) mod topic;
pub(crate) mod totals;
pub(crate) mod work_outcome;
