//! Limits that clients and servers must agree on. They must not be lowered in a rolling upgrade.

/// Maximum number of messages in one Send or Receive, and of receipts in one Ack, Extend or
/// Release (the API's name for a nack).
pub const MAX_MESSAGES_PER_CALL: usize = 128;
/// Maximum total size of the message bodies in one Send.
pub const MAX_BODY_BYTES_PER_CALL: usize = 16 * 1024 * 1024;
/// Maximum size of an encoded reply with messages. It is what gRPC's stubs accept by default.
pub const MAX_REPLY_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of an encoded gRPC message. tonic's default is 4 MiB.
pub const MAX_WIRE_BYTES: usize = 20 * 1024 * 1024;
/// Maximum size of an encoded `Degrade` request. Its settings are written to the audit log, even
/// invalid ones.
pub const MAX_DEGRADE_REQUEST_BYTES: usize = 1024;
/// Maximum size of an HTTP/2 frame. With the default of 16 KiB, a batch of 128 KiB would need eight
/// writes.
pub const MAX_FRAME_BYTES: u32 = 128 * 1024;
/// Longest wait of a Receive, in milliseconds.
pub const MAX_WAIT_MS: u32 = 30_000;
/// The number of replies that the server keeps for each session, to answer retries. While request N
/// has no reply, a client must not send request `N + SESSION_WINDOW` or a later one.
pub const SESSION_WINDOW: usize = 1024;

/// How long a node waits for the status of another when it computes the health for its metrics.
pub const HEALTH_STATUS_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(800);
/// If less of a disk is free, the cluster's health shows a warning.
pub const MIN_DISK_FREE_PERCENT: u64 = 10;

// Leaves space for headers, receipts and framing.
const _: () = assert!(MAX_BODY_BYTES_PER_CALL + 2 * 1024 * 1024 <= MAX_WIRE_BYTES);
const _: () = assert!(MAX_MESSAGES_PER_CALL <= SESSION_WINDOW);
