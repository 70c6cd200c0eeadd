//! Limits of the client.

use std::time::Duration;

/// Timeout of a call's first attempt. The next attempt goes to another node, with the same ids. The
/// timeout doubles each time it expires; otherwise a slow server could never complete the call.
pub const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum timeout of a call with its retries. Larger values would overflow the clock.
pub(crate) const MAX_CALL_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// First pause between attempts, unless the server sends a retry-after time.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(5);
/// Longest pause between attempts, unless the server sends a retry-after time.
pub(crate) const BACKOFF_CAP: Duration = Duration::from_millis(200);
/// Maximum number of concurrent calls that retry single transfers after they failed in a batch.
pub(crate) const MAX_SINGLE_CALLS: usize = 64;
/// Maximum number of transfers in one call, as `ledger.proto` defines it.
pub(crate) const MAX_TRANSFERS_PER_CALL: usize = 8192;
/// Capacity of the queue of transfers that wait for the next call. Callers block while it is full.
pub(crate) const MAX_TRANSFERS_WAITING: usize = 2 * MAX_TRANSFERS_PER_CALL;
/// Timeout of a phone's call with its retries, unless the caller sets another one.
pub(crate) const DEFAULT_PHONE_TIMEOUT: Duration = Duration::from_secs(30);
/// An idle HTTP connection is not used after this time, because a node closes it after 20 s.
pub(crate) const MAX_CONNECTION_IDLE: Duration = Duration::from_secs(15);

const _: () = assert!(BACKOFF_FIRST.as_millis() <= BACKOFF_CAP.as_millis());
