//! The calls that send, receive, settle and inspect messages.

pub(super) mod by_id;
pub(super) mod cron;
pub(super) mod delivery;
pub(super) mod half_messages;
pub(super) mod history;
pub(super) mod notifications;
pub(super) mod receive;
pub(super) mod schedules;
pub(super) mod send;
pub(super) mod settle;
pub(super) mod spans;
