//! Limits and timeouts of connections.

use std::time::Duration;

/// Timeout of a handshake, for client and server.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of the certificate files.
pub const CERT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Concurrent handshakes of a listener. Further connections wait in the system's accept queue.
pub(crate) const MAX_HANDSHAKES: usize = 512;
/// Concurrent handshakes of one IP address. Further connections are closed.
pub(crate) const MAX_HANDSHAKES_PER_ADDRESS: usize = 64;
/// Pause after a failed `accept`, for example without free file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Accepted connections that the server has not taken yet.
pub(crate) const MAX_PENDING_CONNECTIONS: usize = 64;
/// Interval between log messages about rejected connections.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a rejected client to read the TLS alert before its connection is closed.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of bytes that are read and discarded before a rejected connection is closed.
pub(crate) const MAX_DRAIN_BYTES: usize = 64 * 1024;
/// Maximum size of a certificate or key file.
pub(crate) const MAX_FILE_BYTES: u64 = 1024 * 1024;

const _: () = assert!(MAX_HANDSHAKES_PER_ADDRESS < MAX_HANDSHAKES);
