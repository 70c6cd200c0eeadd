//! The entry points of the service, and the table of all calls.

mod admitted_call;
pub(super) mod forwarded_calls;
pub(super) mod operations;
mod request_ids;
mod table;
