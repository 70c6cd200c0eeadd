//! Limits of the client.

use std::time::Duration;

/// Timeout of a call's first attempt. The next one goes to another node, with the same ids. The
/// timeout doubles each time it expires; otherwise a slow server could never complete the call.
pub const MAX_ATTEMPT: Duration = Duration::from_secs(3);
/// Maximum timeout of a call with its retries. Larger values would overflow the clock.
pub(crate) const MAX_CALL: Duration = Duration::from_secs(24 * 60 * 60);
/// First and longest pause between attempts, unless the server sends a retry-after time.
pub(crate) const PAUSE_FIRST: Duration = Duration::from_millis(5);
pub(crate) const MAX_PAUSE: Duration = Duration::from_millis(200);
/// Concurrent calls for single transfers, after their batch has failed or refused them.
pub(crate) const MAX_SINGLE_CALLS: usize = 64;
/// Transfers of one call; the limit of `ledger.proto`.
pub(crate) const MAX_TRANSFERS_PER_CALL: usize = 8192;
/// Transfers that wait for the next call. Further callers wait until there is room.
pub(crate) const MAX_TRANSFERS_WAITING: usize = 2 * MAX_TRANSFERS_PER_CALL;

const _: () = assert!(PAUSE_FIRST.as_millis() <= MAX_PAUSE.as_millis());
