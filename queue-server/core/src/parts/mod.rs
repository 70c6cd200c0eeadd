//! The parts of a queue. Each has private fields, and owns its rows and invariants. None knows of
//! another one, or of commands: `queue` combines them.

pub(crate) mod attempts;
pub(crate) mod dedup;
pub(crate) mod event_log;
pub(crate) mod half_messages;
pub(crate) mod in_flight;
pub(crate) mod ready;
pub(crate) mod retained;
pub(crate) mod schedules;
pub(crate) mod throttle;
pub(crate) mod unique_keys;
pub(crate) mod waiting;
