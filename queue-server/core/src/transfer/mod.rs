//! Messages that move to another queue: dead letters, copies of a subscription, and redrives.

pub(crate) mod body_reader;
pub(crate) mod dead_letter;
pub(crate) mod fan_out;
pub(crate) mod forward;
pub(crate) mod local;
pub(crate) mod redrive_job;
pub(crate) mod remote;
pub(crate) mod tick_policy;
