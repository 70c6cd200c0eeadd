//! The table of all calls, and the way of a call to the leader that runs it.

pub(super) mod forwarding;
mod macros;
pub(super) mod operations;
pub(super) mod request_ids;
pub(super) mod router;
pub(super) mod table;
