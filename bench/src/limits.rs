//! Timeouts and limits of the benchmarks.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub(crate) use tercet_cli::limits::{CALL_TIMEOUT, FIRST_SHARD, POLL_INTERVAL};

/// Allows as many connections as possible, because each HTTP call in flight has one. If that fails,
/// calls fail with the reason.
pub(crate) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}
