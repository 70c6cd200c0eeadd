//! The table of all calls, and the way of a call to the leader that runs it.

pub(super) mod forwarded_calls;
pub(super) mod forwarding;
pub(super) mod leader_call;
pub(super) mod operations;
mod request_ids;
pub(super) mod router;
mod table;
