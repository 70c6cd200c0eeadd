//! Looking at messages without receiving them, their events, and rewinds.

pub(crate) mod change_message;
pub(crate) mod find_message;
pub(crate) mod measure;
pub(crate) mod message_trace;
pub(crate) mod peek;
pub(crate) mod rewind;
pub(crate) mod search;
pub(crate) mod waits;
