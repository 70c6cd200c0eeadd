//! What an operator does with stored messages without receiving them: search, trace, rewind and
//! change.
//!
//! A [`peek::QueueReader`] reads one queue together with the store, and cannot change either.

pub(crate) mod ages;
pub(crate) mod change_message;
pub(crate) mod find_message;
pub(crate) mod measure;
pub(crate) mod message_trace;
pub(crate) mod peek;
pub(crate) mod rewind;
pub(crate) mod search;
pub(crate) mod waits;
