//! The state on disk: keys and rows, and how the state machine is loaded from them.

pub(crate) mod keys;
pub(crate) mod load;
pub(crate) mod packed_messages;
pub(crate) mod rows;
