//! Limits for clients: connections, streams, times and bytes. CMQ's own limits are in
//! `cmq/limits.rs`.

use std::time::Duration;

use tls::{ConnectionLimits, ConnectionTimeouts};

/// Connections at each of the three addresses, in total and for one client address; and file
/// descriptors that are reserved for the log, the storage and the other nodes.
pub(crate) const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    max_connections: 4_096,
    max_per_address: 1_024,
    is_loopback_counted: true,
    reserved_descriptors: 1_024,
    share: (1, 3),
};
/// A connection is closed when its client reads nothing for this long.
pub(crate) const MAX_STALL: Duration = Duration::from_secs(30);
/// gRPC and HTTP: smaller responses do not count towards the budgets, because their stream or
/// connection takes as much memory.
pub(crate) const RESPONSE_BYTES_COUNTED: usize = 4 * 1024;

/// HTTP: time for the headers of a request, from the end of the previous one; so it also closes
/// idle connections.
pub(crate) const MAX_HTTP_HEADERS: Duration = Duration::from_secs(30);
/// HTTP: bytes of a request's first line and headers. A GET has its parameters there.
pub(crate) const MAX_HTTP_HEADER_BYTES: usize = 256 * 1024;
/// SQS, and CMQ over HTTP: bytes of the body of a long poll, which keeps its part of the budget for
/// bodies while it waits.
pub(crate) const MAX_HTTP_LONG_POLL_BYTES: usize = 16 * 1024;

/// gRPC: time for the first bytes of a connection, the preface of HTTP/2.
pub(crate) const GRPC_TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { first: Some((24, Duration::from_secs(10))), stall: MAX_STALL };
/// gRPC: interval and timeout of keep-alive pings.
pub(crate) const GRPC_KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
pub(crate) const MAX_GRPC_KEEPALIVE: Duration = Duration::from_secs(5);
/// gRPC: concurrent calls on one connection, or on one Exchange stream; further ones wait at the
/// client.
pub(crate) const MAX_GRPC_STREAMS: u32 = 1_024;
/// gRPC: how many of these may be receives and streams. The rest is reserved for short calls.
pub(crate) const MAX_GRPC_LONG_CALLS: u32 = 768;
/// gRPC: bytes of a call's headers.
pub(crate) const MAX_GRPC_HEADER_BYTES: u32 = 16 * 1024;
/// gRPC: time for a call that is not a stream: the longest wait, and time to respond.
pub(crate) const MAX_GRPC_CALL: Duration = Duration::from_secs(45);
/// gRPC: time for the body of a call; on a stream, for each message from its first byte on.
pub(crate) const MAX_GRPC_BODY: Duration = Duration::from_secs(30);
/// gRPC: bytes of incomplete bodies, of all callers with a key pair. Further calls are not applied.
pub(crate) const MAX_GRPC_HELD_BYTES: usize = 512 * 1024 * 1024;
/// gRPC: the share of one key pair in these bytes.
pub(crate) const MAX_GRPC_KEY_HELD_BYTES: usize = MAX_GRPC_HELD_BYTES / 4;
/// gRPC: the same for health and reflection, which need no key pair: of all callers, and of one
/// address.
pub(crate) const MAX_GRPC_OPEN_HELD_BYTES: usize = 4 * 1024 * 1024;
pub(crate) const MAX_GRPC_OPEN_ADDRESS_HELD_BYTES: usize = MAX_GRPC_OPEN_HELD_BYTES / 16;
/// gRPC: bytes of a request to these services.
pub(crate) const MAX_GRPC_OPEN_BYTES: usize = 4 * 1024;
/// gRPC: bytes of responses that their clients have not read yet, including streams. Further calls
/// fail, and clients repeat them.
pub(crate) const MAX_GRPC_RESPONSE_BYTES: usize = 256 * 1024 * 1024;
/// gRPC: calls on one connection that the client has cancelled before they were read. Equal to the
/// limit of concurrent calls, so that a client can cancel all its calls when a node is slow. Beyond
/// it the client is disconnected.
pub(crate) const MAX_GRPC_RESETS_WAITING: usize = MAX_GRPC_STREAMS as usize;

/// SQS, and CMQ over HTTP: bytes of responses that their clients have not read yet, of each API.
/// Further responses are replaced by an error with an unknown outcome, and received messages are
/// received again when their leases end.
pub(crate) const MAX_HTTP_RESPONSE_BYTES: usize = 256 * 1024 * 1024;
/// CMQ over TCP: the same. A connection with further responses is closed.
pub(crate) const MAX_TCP_RESPONSE_BYTES: usize = 256 * 1024 * 1024;

const _: () = assert!(MAX_GRPC_LONG_CALLS + 256 <= MAX_GRPC_STREAMS);
const _: () = assert!(CONNECTION_LIMITS.max_per_address < CONNECTION_LIMITS.max_connections);
const _: () = assert!(MAX_GRPC_CALL.as_millis() > proto::limits::MAX_WAIT_MS as u128 + 3_000);
const _: () = assert!(MAX_GRPC_RESPONSE_BYTES > 8 * proto::limits::MAX_WIRE_BYTES);
const _: () = assert!(
    MAX_GRPC_HELD_BYTES > 16 * proto::limits::MAX_WIRE_BYTES
        && MAX_GRPC_HELD_BYTES < u32::MAX as usize
);
const _: () = assert!(MAX_GRPC_KEY_HELD_BYTES > 4 * proto::limits::MAX_WIRE_BYTES);
const _: () = assert!(MAX_GRPC_BODY.as_millis() < MAX_GRPC_CALL.as_millis());
