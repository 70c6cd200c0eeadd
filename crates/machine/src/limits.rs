//! Limits of the topology, log entries, sessions and the outbox.

/// The most shards of a cluster, without the directory.
pub const MAX_SHARDS: u32 = 1024;
/// The longest name of a zone.
pub const MAX_ZONE_BYTES: usize = 63;

/// The most commands in one log entry.
pub const MAX_COMMANDS_PER_ENTRY: usize = 4096;
/// The largest command, message bodies included. That is enough for 16 messages of 1 MiB and their
/// headers.
pub const MAX_COMMAND_BYTES: usize = 17 * 1024 * 1024;
/// The most tags, lengths and numbers in one command, reply, record or row. An empty element of a
/// list takes one byte, but up to some hundred in memory, so a limit of bytes is not enough.
pub const MAX_DECODED_VALUES: usize = 1024 * 1024;
/// Commands are added to an entry only while it stays within this size. A single command that is
/// larger gets an entry of its own.
pub const ENTRY_SOFT_LIMIT_BYTES: usize = 1024 * 1024;
/// The most rows that one command may declare for reading in [`crate::Machine::keys`].
pub const MAX_ROWS_PER_COMMAND: usize = 65_536;

/// The number of replies that a client session caches, to answer repeated requests. A client can
/// have this many requests in flight.
pub const SESSION_WINDOW: usize = 1024;
/// The most sessions in one shard. One caller (an authenticated identity) can have at most half of
/// them, see `session`.
pub const MAX_SESSIONS: usize = 100_000;
/// If a caller is at its limit, its new session can replace one that was idle for this long.
pub const SESSION_IDLE_MS: u64 = 3_600_000;
/// Bytes of the cached replies of all sessions of a shard. Above this limit, the caller with the
/// most cached bytes loses its least recently used session. A session that is in use is spared if
/// its caller has at most half of the limit.
pub const MAX_SESSION_REPLY_BYTES: usize = 64 * 1024 * 1024;
/// Bytes added to the size of each cached reply, for the row key and the in-memory index.
pub const SESSION_REPLY_OVERHEAD_BYTES: usize = 64;

/// The most records in one delivery from a shard's outbox to another shard.
pub const MAX_OUTBOX_BATCH_RECORDS: usize = 256;
/// The largest outbox record.
pub const MAX_OUTBOX_RECORD_BYTES: usize = 2 * 1024 * 1024;

const _: () = assert!(ENTRY_SOFT_LIMIT_BYTES < MAX_COMMAND_BYTES);
const _: () = assert!(MAX_OUTBOX_RECORD_BYTES < MAX_COMMAND_BYTES);
const _: () = assert!(MAX_COMMANDS_PER_ENTRY <= u16::MAX as usize);
