//! The limits of the console.

use std::time::Duration;

/// A node that does not respond within this time is shown as down.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for which a snapshot of the cluster is reused.
pub(super) const SNAPSHOT_TTL: Duration = Duration::from_millis(200);
/// Timeout of a call to the queue service.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(11);
/// How long the console waits for the comparison of replicas.
pub(super) const AUDIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most rows in a list of queues, topics, subscriptions or keys.
pub(super) const MAX_ROWS: u32 = 200;
/// The rows in the start page's list of the fullest queues.
pub(super) const FULLEST_QUEUES: usize = 8;
/// A list of messages shows at most this many bytes of each body.
pub(super) const MAX_EXCERPT_BYTES: usize = 1024;
/// The page of a single message shows at most this many bytes of its body.
pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;
/// The maximum size of a request, including the body of a test message.
pub(super) const MAX_REQUEST_BYTES: usize = 128 * 1024;

/// How often the page requests the state of the cluster. Source: `web/main.js`.
const PAGE_POLL_INTERVAL: Duration = Duration::from_millis(400);
const _: () = assert!(
    SNAPSHOT_TTL.as_millis() + PAGE_POLL_INTERVAL.as_millis() + PEER_TIMEOUT.as_millis() < 1000,
    "the page shows a failed node within a second"
);
const _: () = assert!(MAX_EXCERPT_BYTES < MAX_BODY_BYTES);
