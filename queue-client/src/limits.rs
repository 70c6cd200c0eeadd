//! Limits of the client.

use std::time::Duration;

use tercet_proto::limits as wire;

/// Protobuf fields of one call. A full batch has about 3,000. A server ends a stream on which a
/// call has far more.
pub(crate) const MAX_FIELDS: usize = 16 * 1024;
/// The server remembers the replies of this many sequence numbers of a session. While request N has
/// no reply, the client does not send request `N + SESSION_WINDOW` or a later one.
pub const SESSION_WINDOW: u64 = wire::SESSION_WINDOW as u64;
/// Maximum number of idle long-poll sessions that are kept for each shard.
pub const MAX_IDLE_POLL_SESSIONS: usize = 64;
/// Maximum number of nodes that a client remembers, configured ones included. When the list is
/// full, a new node replaces the oldest one that was learned from a redirect.
pub const MAX_NODES: usize = 64;
/// Maximum number of queues and topics whose locations a client remembers.
pub const MAX_CACHED_ROUTES: usize = 10_000;
/// Maximum number of calls that wait to be sent on one multiplexed stream.
pub const STREAM_BACKLOG: usize = 256;
/// Maximum size of an encoded call on a multiplexed stream. 64 bytes are left for its framing.
pub const MAX_CALL_BYTES: usize = wire::MAX_WIRE_BYTES - 64;

/// Maximum number of messages in one send call.
pub const MAX_SEND_MESSAGES: usize = wire::MAX_MESSAGES_PER_CALL;
/// A producer ends a batch before it exceeds this size. A larger message is sent alone. The server
/// limits its log entries to the same size.
pub const SOFT_MAX_BATCH_BYTES: usize = 1024 * 1024;
/// `Producer::submit` blocks while this many messages are buffered.
pub const MAX_PRODUCER_MESSAGES: usize = 8192;
/// `Producer::submit` blocks while this many bytes of message bodies are buffered or in flight.
pub const MAX_PRODUCER_BYTES: u32 = 64 * 1024 * 1024;
/// Maximum number of messages in one receive call.
pub const MAX_RECEIVE_MESSAGES: usize = wire::MAX_MESSAGES_PER_CALL;

/// Longest call timeout; larger values are reduced to it.
pub const MAX_CALL_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// Shortest wait of a consumer's receive call, to avoid polling an empty queue in a loop.
pub const MIN_CONSUMER_WAIT: Duration = Duration::from_secs(1);
/// A long poll that returns early by less than this counts as complete, to allow for clock drift.
pub const POLL_SLACK: Duration = Duration::from_millis(20);

/// First pause before a node is tried again.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(10);
/// Longest pause between tries.
pub const BACKOFF_CAP: Duration = Duration::from_secs(2);

/// How the timeouts of a call back off while its attempts time out, as multiples of the configured
/// ones.
pub(crate) const TIMEOUT_FACTORS: [u32; 4] = [1, 4, 16, 64];
/// After a call has needed longer timeouts, its node keeps them for this time.
pub(crate) const SLOW_NETWORK_DURATION: Duration = Duration::from_secs(60);

/// Time for which a failed node is skipped, even if followers still redirect to it.
pub const SUSPECT_DURATION: Duration = Duration::from_millis(300);
/// Time between attempts while the leader of a shard is unknown.
pub const LEADER_SEARCH_INTERVAL: Duration = Duration::from_millis(4);

/// HTTP/2 window of one call; large enough that message bodies rarely wait for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 window of one connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

const _: () = assert!(STREAM_BACKLOG <= wire::SESSION_WINDOW);
const _: () = assert!(wire::MAX_BODY_BYTES_PER_CALL < MAX_CALL_BYTES);
const _: () = assert!(SOFT_MAX_BATCH_BYTES <= wire::MAX_BODY_BYTES_PER_CALL);
const _: () = assert!(wire::MAX_BODY_BYTES_PER_CALL <= MAX_PRODUCER_BYTES as usize);
const _: () = assert!(LEADER_SEARCH_INTERVAL.as_millis() < BACKOFF_FIRST.as_millis());
const _: () = assert!(MAX_SEND_MESSAGES <= MAX_PRODUCER_MESSAGES);
const _: () = assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
