//! The entry points of the service, and the table of all calls.

pub(super) mod admission;
mod authorized_call;
pub(super) mod forwarded_calls;
pub(super) mod operations;
mod request_ids;
pub(super) mod table;
