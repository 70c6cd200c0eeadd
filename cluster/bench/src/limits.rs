//! Limits of the checks and simulated users.

use std::time::Duration;

pub(crate) use tercet::limits::{CALL_TIMEOUT, FIRST_GROUP, GROUPS, POLL_INTERVAL, READY_TIMEOUT};

/// After a load, all payments arrive within this time. If a server died before it booked or queued
/// a credit, the app queues it after a minute.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Concurrent calls while users are registered and their accounts are checked.
pub(crate) const CONCURRENT_USER_CALLS: usize = 48;
/// Errors that a summary lists; the others are counted.
pub(crate) const ERRORS_SHOWN: usize = 10;

const _: () = assert!(CALL_TIMEOUT.as_millis() < SETTLE_TIMEOUT.as_millis());
