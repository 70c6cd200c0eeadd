//! Limits and timeouts of connections.

use std::time::Duration;

/// Length of the system's accept queue. Linux shortens it to `net.core.somaxconn`.
pub(crate) const LISTEN_BACKLOG: u32 = 32_768;
/// The lowest port that is chosen for a local server.
pub(crate) const MIN_LOCAL_PORT: u16 = 10_000;
/// The system's ephemeral port range is ignored if it leaves fewer ports to choose from.
pub(crate) const MIN_PORTS_TO_CHOOSE_FROM: u16 = 1000;
/// The start of that range, if the system does not report it.
pub(crate) const DEFAULT_FIRST_EPHEMERAL_PORT: u16 = 32_000;
/// Length of the accept queue of a port, in the moment in which it is reserved.
pub(crate) const RESERVATION_BACKLOG: i32 = 128;
/// macOS has no hard limit of open files, but may refuse a soft limit above this, its `OPEN_MAX`.
pub(crate) const OPEN_FILES_WITHOUT_HARD_LIMIT: u64 = 10_240;
/// A server logs a warning if its limit of open files allows fewer connections.
pub(crate) const EXPECTED_CONNECTIONS: usize = 16_000;
/// The limit of connections, divided by this, is kept free of protected clients. That reserve is
/// for nodes, for probes, and for clients that have not authenticated yet.
pub(crate) const UNPROTECTED_DIVISOR: usize = 16;
/// The minimum size of that reserve. Each node has about six connections to each other one.
pub(crate) const MIN_UNPROTECTED: usize = 32;
/// Connections of one node that are protected whatever the number of clients.
pub(crate) const MAX_CONNECTIONS_PER_NODE: usize = 256;
/// An unprotected connection that has transferred this many bytes is a stranger's. A TLS handshake
/// and a signed request with a small body take less.
pub(crate) const STRANGER_BYTES: usize = 16 * 1024;
/// Connections of strangers, in total and of one address. A further one evicts the oldest.
pub(crate) const MAX_STRANGERS: usize = 4_096;
pub(crate) const MAX_STRANGERS_PER_ADDRESS: usize = 1_024;
/// Interval between log messages while the limit of connections is reached.
pub(crate) const FULL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a shutdown waits for calls in flight, and for clients to read their responses.
pub(crate) const FINISH_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause after a failed `accept`, for example without free file descriptors. Also the time
/// for an evicted connection to close, before another one is evicted.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Accepted connections that the server has not taken yet.
pub(crate) const MAX_PENDING_CONNECTIONS: usize = 64;
/// Interval between log messages about rejected connections.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a rejected client to read the TLS alert before its connection is closed.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of bytes that are read and discarded before a rejected connection is closed.
pub(crate) const MAX_DRAIN_BYTES: usize = 64 * 1024;
/// Time for a proxy to send the first bytes of a connection.
pub(crate) const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before an incomplete header of the PROXY protocol is read again.
pub(crate) const PROXY_HEADER_PAUSE: Duration = Duration::from_millis(10);
/// Bytes of such a header, with its extensions.
pub(crate) const MAX_PROXY_HEADER_BYTES: usize = 2 * 1024;
/// Timeout for reading a whole HTTP body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the body of a refused request is read and discarded.
pub(crate) const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// At most this multiple of the size limit is discarded from a refused body.
pub(crate) const DRAIN_FACTOR: usize = 3;
/// An HTTP body up to this size is read even if its budget is exhausted. Behind a load balancer all
/// clients share one address, so a stranger's unfinished bodies would otherwise stop every call.
pub const SMALL_BODY_BYTES: usize = 8 * 1024;
/// Smaller responses are not charged, because their stream or connection takes as much memory.
pub const MIN_COUNTED_RESPONSE_BYTES: usize = 4 * 1024;
/// Bytes of an HTTP response that TLS may keep after the response is no longer charged: one record.
pub(crate) const HTTP_TLS_BUFFER_BYTES: usize = 16 * 1024;
/// Memory that a call takes besides its request.
pub(crate) const CALL_BYTES: usize = 4 * 1024;
/// Memory that decoding may add to the size of a request. An empty element of a list takes 2 bytes
/// on the wire and up to 256 in memory.
pub(crate) const MAX_DECODING_BYTES: usize = 32 * 1024 * 1024;

const _: () = assert!(MAX_STRANGERS_PER_ADDRESS < MAX_STRANGERS);
const _: () = assert!(EXPECTED_CONNECTIONS - EXPECTED_CONNECTIONS / UNPROTECTED_DIVISOR >= 15_000);

/// How often the status of gRPC's health service is updated while the node is ready.
pub(crate) const READY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The same while it is not, so that clients return soon.
pub(crate) const UNREADY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A connection waits this long for the lookup of a name, before it takes the last known addresses.
/// That leaves a node most of its half second for connecting.
pub(crate) const STALE_ADDRESS_DELAY: Duration = Duration::from_millis(100);
/// The addresses of so many names are remembered. A further one evicts the oldest.
pub(crate) const MAX_REMEMBERED_NAMES: usize = 1_024;
