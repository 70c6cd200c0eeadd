//! Limits for clients: connections, streams, times and bytes. CMQ's own limits are in
//! `cmq/limits.rs`.

use std::time::Duration;

use tercet_net::ConnectionTimeouts;

/// Connections of the three listeners (gRPC, HTTP, TCP) together. A low limit of open files reduces
/// it.
pub(crate) const MAX_CONNECTIONS: usize = 20_000;
/// A connection is closed when its client reads nothing for this long.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP and TCP: these protocols have their own timeouts for the first bytes.
pub(crate) const CONNECTION_TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { first_bytes: None, blocked_write: WRITE_STALL_TIMEOUT };

/// Bytes of the request bodies of authenticated callers, in each of the four APIs. A body counts
/// until its call ends.
pub(crate) const REQUEST_BUDGET_BYTES: usize = 512 * 1024 * 1024;
/// Bytes of the responses that clients have not read yet, in each of the four APIs.
pub(crate) const RESPONSE_BUDGET_BYTES: usize = 256 * 1024 * 1024;
/// How much of each of these budgets one key pair may use.
pub(crate) const KEY_SHARE_BYTES: usize = 128 * 1024 * 1024;

/// HTTP: timeout for a request's headers. It starts when the previous request ends, so it also
/// closes idle connections.
pub(crate) const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP: bytes of a request's first line and headers. A GET has its parameters there.
pub(crate) const MAX_HTTP_HEADER_BYTES: usize = 256 * 1024;
/// HTTP: a request above this size makes the read buffer of its connection grow, and the buffer
/// stays large until the connection ends.
pub(crate) const LARGE_HTTP_REQUEST_BYTES: usize = 32 * 1024;
/// SQS, and CMQ over HTTP: bytes of a long poll's request body. The limit is low because the body
/// counts against the memory budget for the whole wait.
pub(crate) const MAX_HTTP_LONG_POLL_BYTES: usize = 16 * 1024;

/// gRPC: timeouts for the 24-byte HTTP/2 preface, and for stalled writes.
pub(crate) const GRPC_TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts {
    first_bytes: Some((24, Duration::from_secs(10))),
    blocked_write: WRITE_STALL_TIMEOUT,
};
/// gRPC: interval of keep-alive pings.
pub(crate) const GRPC_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// gRPC: timeout for the answer to a ping. On a slow network a ping waits behind large replies. The
/// interval plus this timeout equals the default lease, so the stream of a dead consumer is closed
/// before it can receive the same message again.
pub(crate) const GRPC_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// gRPC: the timeout at the public address. A worker in Node.js answers no ping while it computes.
pub(crate) const PUBLIC_GRPC_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// gRPC: concurrent calls on one connection, or on one Exchange stream; further ones wait at the
/// client.
pub(crate) const MAX_GRPC_STREAMS: u32 = 1_024;
/// gRPC: how many of the [`MAX_GRPC_STREAMS`] calls may be receives and streams. The rest is
/// reserved for short calls.
pub(crate) const MAX_GRPC_LONG_CALLS: u32 = 768;
/// gRPC: bytes of a call's headers.
pub(crate) const MAX_GRPC_HEADER_BYTES: u32 = 16 * 1024;
/// gRPC: timeout of a unary call. It covers the longest long poll plus time to respond.
pub(crate) const GRPC_CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// gRPC: timeout for reading a request body; on a stream, for each message from its first byte.
pub(crate) const GRPC_BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// gRPC: memory of the health checks of one connection, which need no key pair.
pub(crate) const MAX_GRPC_ANONYMOUS_BYTES_PER_CONNECTION: usize = 256 * 1024;
/// gRPC: the memory that is charged for the HTTP/2 stream of a call, besides its messages.
pub(crate) const GRPC_CALL_BYTES: usize = 4 * 1024;
/// gRPC: the memory that is charged in addition for a stream of `Exchange` or `Consume`.
pub(crate) const GRPC_STREAM_BYTES: usize = 16 * 1024;
/// gRPC: bytes that a client may send on a stream that is not read.
pub(crate) const GRPC_STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// gRPC: bytes of a request for health or reflection.
pub(crate) const MAX_GRPC_ANONYMOUS_REQUEST_BYTES: usize = 4 * 1024;
/// gRPC: calls on one connection that the client has cancelled before they were read. Equal to the
/// limit of concurrent calls, so that a client can cancel all its calls when a node is slow. Beyond
/// it the client is disconnected.
pub(crate) const MAX_GRPC_PENDING_RESETS: usize = MAX_GRPC_STREAMS as usize;

const _: () = assert!(MAX_GRPC_LONG_CALLS + 256 <= MAX_GRPC_STREAMS);
const _: () =
    assert!(GRPC_CALL_TIMEOUT.as_millis() > tercet_proto::limits::MAX_WAIT_MS as u128 + 3_000);
const _: () = assert!(KEY_SHARE_BYTES > 4 * tercet_proto::limits::MAX_WIRE_BYTES);
const _: () = assert!(2 * KEY_SHARE_BYTES <= RESPONSE_BUDGET_BYTES);
const _: () = assert!(2 * KEY_SHARE_BYTES <= REQUEST_BUDGET_BYTES);
const _: () = assert!(GRPC_BODY_TIMEOUT.as_millis() < GRPC_CALL_TIMEOUT.as_millis());
