//! Timeouts and limits of the simulated users.

use std::time::Duration;

pub(crate) use tercet_cli::limits::{CALL_TIMEOUT, FIRST_SHARD, POLL_INTERVAL, SHARDS};

/// How long a check waits for all payments to arrive after the load. It is long because of one
/// case: if a server dies before it has booked or queued the credit of an opened share, the app
/// queues that credit only after a minute.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Concurrent calls while users are registered and their accounts are checked.
pub(crate) const CONCURRENT_USER_CALLS: usize = 48;
/// A summary lists at most this many errors, and only counts the rest.
pub(crate) const ERRORS_SHOWN: usize = 10;

const _: () = assert!(CALL_TIMEOUT.as_millis() < SETTLE_TIMEOUT.as_millis());
