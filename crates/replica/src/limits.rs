//! All limits of replication. The assertions at the end check how they relate to each other.
//!
//! A row is a key-value pair of a state machine. A body is the payload of a queue message, which
//! stays in the Raft log until it is deleted or relocated (copied into the row store). A body is
//! live while the state machine still needs it.

use std::ops::RangeInclusive;
use std::time::Duration;

use tercet_machine::shrinkable;

/// Members of one shard, learners included. All nodes of a cluster are members of its directory.
pub const MAX_MEMBERS: usize = 512;
/// Voters that a shard must keep, because every write is guaranteed three replicas.
pub const MIN_REPLICAS: usize = 3;
/// Bytes of a node's address.
pub const MAX_NODE_ADDRESS_BYTES: usize = 256;
/// The base of [`max_term`]. Elections never reach it.
const MAX_TERM_AT_EPOCH: u64 = u64::MAX / 2;
/// Bytes of entries in one append request. A larger entry is sent alone. Requests are pipelined.
pub const MAX_APPEND_BYTES: usize = 128 * 1024;
/// Bytes of the append requests of one stream that a follower has taken and not answered yet. A
/// larger request is taken alone. It is enough to fill one fsync while another one runs.
pub const MAX_UNANSWERED_APPEND_BYTES: usize = 2 * MAX_FSYNC_BYTES;
/// Bytes of one message of the replication protocol.
pub const MAX_MESSAGE_BYTES: usize = 40 * 1024 * 1024;
/// Entries and snapshots travel in HTTP/2 frames of at most this size. Only whole frames count as
/// progress.
pub const MAX_STREAM_FRAME_BYTES: usize = 32 * 1024;
/// Time from the first to the last byte of a message of the replication protocol. It is enough for
/// the largest one at 100 kB/s. Pings notice a dead peer far sooner.
pub const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Bytes of partly received messages from one peer. Without TLS all peers count as one.
pub const MAX_PEER_BUFFER_BYTES: usize = 512 * 1024 * 1024;
/// Bytes of partly received messages from all peers.
pub const MAX_TOTAL_PEER_BUFFER_BYTES: usize = 1024 * 1024 * 1024;

/// Approximate bytes that one fsync of the log makes durable.
pub const MAX_FSYNC_BYTES: usize = 8 * 1024 * 1024;
/// A write of the log up to this size counts as small. After several small writes the space ahead
/// is filled with zeros, because an fsync is faster in blocks that were written before.
pub const SMALL_WRITE_BYTES: u64 = 16 * 1024;
/// Zeros that are written at a time.
pub const PREZERO_BYTES: u64 = 128 * 1024;
/// A segment of the log is full at this size, or earlier on a small volume. The last write can
/// exceed it.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;
/// On a small volume, a segment has the volume's size divided by this.
pub const SEGMENTS_PER_VOLUME: u64 = 128;
/// The size of a segment on a volume of 512 MiB, the smallest that is supported.
pub const MIN_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
/// A volume is nearly full if less than its size divided by this is free.
pub const RESERVE_DIVISOR: u64 = 4;
/// A volume with this much free space is never nearly full, unless an operator sets more.
pub const MAX_RESERVE_BYTES: u64 = 1024 * 1024 * 1024;
/// How many files of deleted segments are kept for reuse. An fsync is faster in a reused file than
/// in a new one. One purge deletes about this many segments.
pub const MAX_SPARE_SEGMENTS: usize = 4;
/// Garbage collection of the log begins when a few shards, such as halted ones, keep at least this
/// many old segments from being deleted.
pub const MIN_GC_SEGMENTS: u64 = 16;
/// Bytes that garbage collection copies after each write. The last entry can exceed it.
pub const GC_STEP_BYTES: usize = 1024 * 1024;
/// The size of the tail cache, which contains the newest entries of all shards of a process.
/// Entries that are not synced yet can exceed it.
pub const TAIL_CACHE_BYTES: usize = 8 * 1024 * 1024;
/// Bytes of the tail cache that each shard may keep even if the cache is full or the shard is idle.
pub const MIN_TAIL_CACHE_SHARE_BYTES: usize = 1024 * 1024;

/// Bytes of the log that are read at a time for neighbouring bodies.
pub const READ_BLOCK_BYTES: usize = 128 * 1024;
/// The blocks that are loaded ahead of the consumers of a backlog.
pub const READ_AHEAD_BLOCKS: u64 = 3;
/// The blocks that a shard keeps while its backlogs are consumed.
pub const MAX_READ_BLOCKS: usize = 32;
/// The blocks that a shard may keep whatever the others do. They are enough for one backlog.
pub const MIN_READ_BLOCKS: usize = 5;
/// The further blocks of all shards of a node. They take 34 MiB.
pub const MAX_SHARED_READ_BLOCKS: usize = 256;
/// A body is read through the read buffer only if both its size and its distance from the previous
/// body are at most this.
pub const MAX_READ_BUFFER_GAP_BYTES: usize = READ_BLOCK_BYTES / 16;

/// Bytes of one snapshot chunk. The last body can exceed it.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// Proposals of one shard that wait for a log entry. Further ones fail as not applied.
pub const MAX_PROPOSALS_WAITING: usize = 16 * 1024;
/// Bytes of the waiting proposals of one shard, so that a stalled shard does not block the others.
pub const MAX_PROPOSALS_WAITING_BYTES: usize = 32 * 1024 * 1024;
/// How long a background command may be delayed to share a log entry with other commands. No caller
/// waits for such a command.
pub const BACKGROUND_LINGER: Duration = Duration::from_millis(20);
/// The same for a deferred command.
pub const DEFERRED_LINGER: Duration = Duration::from_millis(200);
/// Commands of one shard that may be delayed (linger) to share a log entry. When this many wait,
/// the entry is proposed at once.
pub const MAX_LINGERING_COMMANDS: usize = 1024;
/// Proposed entries of one shard that have no reply yet. Further commands wait for the next batch.
pub const MAX_ENTRIES_IN_FLIGHT: usize = 32;
/// Bytes of the entries in flight. A larger entry is in flight alone.
pub const MAX_ENTRIES_IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;
/// Bytes of a shard's log that may be unsynced on this replica while it applies committed entries.
/// Beyond this, applying waits for the local fsync.
pub const MAX_APPLY_AHEAD_BYTES: usize = 8 * 1024 * 1024;
/// Raft reads up to 1,024 entries ahead of the apply loop. It gets the commands only of entries up
/// to this size. The apply loop reads the others when their turn has come.
pub const MAX_PREFETCHED_ENTRY_BYTES: usize = 16 * 1024;
/// Batches up to this size are applied inline. Larger ones use `block_in_place`, which costs as
/// much as waking a thread.
pub const MAX_APPLY_INLINE_BYTES: usize = 64 * 1024;
/// How long a task waits inline for the state machine's lock before it uses `block_in_place`.
pub const MAX_APPLY_LOCK_WAIT: Duration = Duration::from_micros(50);

/// Attempts of a read from memory. A read that still lacks rows needs more of them than the block
/// cache can contain, and reads the disk under the shard's lock.
pub const MAX_READ_ATTEMPTS: u32 = 64;
/// Lookups and scans that one attempt of a read collects for loading from the disk.
pub const MAX_READ_MISSES: usize = 2_048;
/// Bytes of bodies after which a read stops loading, and makes its next attempt.
pub const READ_AHEAD_BODY_BYTES: usize = 8 * 1024 * 1024;

/// How long the leader delays sending a new commit index to a follower, so that the next entry can
/// carry it.
pub const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(2);
/// A follower that lacks this many entries is far behind, and its catch-up is throttled.
pub const CATCH_UP_ENTRIES: u64 = 128;
/// As [`CATCH_UP_ENTRIES`], in bytes: twice what can be in flight to a healthy follower.
pub const CATCH_UP_BYTES: u64 = 2 * MAX_ENTRIES_IN_FLIGHT_BYTES as u64;
/// The rate at which a node sends entries to followers that are far behind, for all shards
/// together. It rises to twice the live traffic (the rate to the other followers) if that is more.
pub const CATCH_UP_BYTES_PER_S: u64 = 32 * 1024 * 1024;
/// With less live traffic than this, catch-up is not throttled.
pub const CATCH_UP_QUIET_BYTES_PER_S: u64 = 64 * 1024;
/// The longest delay of one catch-up request.
pub const MAX_CATCH_UP_SLEEP: Duration = Duration::from_millis(500);
/// How often the live traffic is measured.
pub const CATCH_UP_MEASURE_INTERVAL: Duration = Duration::from_millis(250);

/// How long a starting node waits for the leader's answer in its rejoin check, which verifies that
/// the node still has all entries that it acknowledged.
pub const REJOIN_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two probes of a healthy disk. A probe begins at the next tick after it.
pub const DISK_PROBE_PAUSE: Duration = Duration::from_millis(670);
/// A disk that was slow counts as slow until it has been fast for this many times the duration
/// after which a write hangs: about ten seconds.
pub const DISK_RECOVERY_FACTOR: u32 = 5;
/// While new data arrives, the free space is read this often. The data of one interval must fit
/// into the reserve of the smallest volume.
pub const DISK_SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// The largest step of a system clock that a running cluster follows.
pub const MAX_CLOCK_STEP_MS: u64 = 60_000;
/// If a shard's time jumps by more than this while no node was running, expiry is suspended until
/// an operator resumes it.
pub const MAX_UNMEASURED_JUMP_MS: u64 = 60 * 60_000;
/// An idle shard writes an entry this often, so that its log shows until when it was running.
pub const KEEP_ALIVE_INTERVAL_MS: u64 = 5 * 60_000;

/// The largest factor by which Raft's timeouts can be scaled.
pub const MAX_TIMER_SCALE: u64 = 20;
/// Peers for which a node remembers the store id, which identifies their data directory.
pub const MAX_STORE_IDS: usize = 1024;

/// Rows are flushed, and the log is purged, after this many applied log bytes.
pub const FLUSH_AFTER_LOG_BYTES: u64 = 96 * 1024 * 1024;
/// Segments of the log that are kept if the volume has room. Followers then need no snapshot after
/// a short absence, and most bodies are deleted before they would have to be relocated. The log may
/// be larger while at least half of it consists of live bodies.
pub const KEPT_SEGMENTS: u64 = 16;
/// The log may exceed the kept size by a slack: the kept size divided by this. Only then are the
/// live bodies of old entries relocated (copied into the row store), and the entries purged. A
/// relocation reads the whole body index, so it should be rare.
pub const LOG_SLACK_DIVISOR: u64 = 4;
/// Log entries of one shard that are kept. The log's index needs four bytes of memory for each.
pub const LOG_ENTRIES_KEPT: u64 = 1024 * 1024;
/// As [`LOG_SLACK_DIVISOR`], for the number of entries.
pub const LOG_ENTRIES_SLACK_DIVISOR: u64 = 4;
/// The entries that a slow member lacks, or that follow the snapshot it receives, are kept up to
/// this multiple of the log's usual size.
pub const MAX_LOG_RETENTION_FACTOR: u64 = 4;
/// How often a replica checks what it can purge.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of one message body.
pub const MAX_BODY_BYTES: usize = tercet_machine::limits::MAX_COMMAND_BYTES;
/// Bodies up to this size are stored with the rows. An index entry would be about as large.
pub const MAX_SMALL_BODY_BYTES: usize = 128;
/// Bytes of bodies that are relocated from the log in one batch. The last body can exceed it.
pub const RELOCATION_BATCH_BYTES: usize = 1024 * 1024;
/// Bodies that are relocated in one batch. A flush of the rows waits until the batch ends.
pub const RELOCATION_BATCH_BODIES: usize = 512;
/// The shortest time between two attempts to free the space of deleted bodies, while there is
/// enough.
pub const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between two batches of a relocation.
pub const MAX_RELOCATION_PAUSE: Duration = Duration::from_millis(50);

/// Damaged bodies that a replica can have until they are repaired. With more, it needs a snapshot.
pub const MAX_QUARANTINED_BODIES: usize = 4_096;
/// Bodies that are fetched from peers at a time.
pub const MAX_REPAIRS_AT_ONCE: usize = 16;
/// The read rate of a scrub, which checks all stored data for damage in the background. It is a
/// small fraction of the throughput of a slow disk.
pub const SCRUB_BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Bytes that a scrub reads between two pauses. The last entry or body can exceed it.
pub const SCRUB_STEP_BYTES: u64 = 1024 * 1024;
/// Time from the start of one scrub to the start of the next.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Delay of the first scrub, so that it does not compete with the start-up for the disk.
pub const SCRUB_INITIAL_DELAY: Duration = Duration::from_secs(10 * 60);

/// The longest write pause, in which a shard is exported or its replicas are compared.
pub const MAX_WRITE_PAUSE: Duration = Duration::from_secs(10);
/// Average size of the chunks into which a backup divides the bodies of a shard.
pub const BACKUP_CHUNK_BYTES: u64 = 4 * 1024 * 1024;
/// Such a chunk ends at this size at the latest, because it is built in memory. The last body can
/// exceed it.
pub const MAX_BACKUP_CHUNK_BYTES: usize = 16 * 1024 * 1024;
/// Bytes of one part of an export.
pub const EXPORT_PART_BYTES: usize = 1024 * 1024;
/// Parts of an export that wait for the receiver.
pub const MAX_EXPORT_PARTS_WAITING: usize = 4;

/// Bytes of outbox records in one delivery.
pub const MAX_OUTBOX_DELIVERY_BYTES: usize = 1024 * 1024;
/// Bytes of the command of a delivery, which may have one more record, and their lengths.
pub const MAX_DELIVER_COMMAND_BYTES: usize = 4 * 1024 * 1024;
/// Outbox streams from one shard to another that are delivered concurrently.
pub const OUTBOX_STREAMS_AT_ONCE: usize = 8;

/// A shard's memtable is flushed at a tenth of the row stores' memory, and at most at this size.
pub const MAX_MEMTABLE_BYTES: usize = 16 * 1024 * 1024;
/// The flush threshold while all memtables of the process together exceed twice the usual one.
pub const MIN_MEMTABLE_BYTES: usize = 256 * 1024;
/// Consecutive tombstones from which a scan remembers their range as a gap, so that later scans
/// jump over it. A jump costs about as much as passing this many.
pub const MIN_GAP_TOMBSTONES: u64 = 16;
/// Gaps that a shard remembers, about 150 bytes each. A queue needs up to three. At the limit all
/// are forgotten, and scans find those again that they need.
pub const MAX_GAPS: usize = 32_768;
/// Rows in one multi-get. RocksDB needs a few hundred bytes of working memory for each row, and
/// with this many rows that memory fits into the CPU cache.
pub const MAX_MULTI_GET_ROWS: usize = 512;
/// Memory of the row stores of all shards of a process: write buffers and block cache. The cache
/// gets what the buffers do not use. The servers have a flag for it.
pub const ROW_STORE_MEMORY_BYTES: usize = 40 * 1024 * 1024;
/// The values that an operator may set for it, in MiB.
pub const ROW_STORE_MEMORY_MIB: RangeInclusive<usize> = 16..=1024 * 1024;
/// The block cache has 2 to the power of this many shards. A small cache must have few shards, so
/// that each shard has room for whole blocks and for the 256 KiB units in which write buffers are
/// charged to the cache.
pub const BLOCK_CACHE_SHARD_BITS: i32 = 2;
/// Bytes of one RocksDB write buffer.
pub const WRITE_BUFFER_BYTES: usize = 32 * 1024 * 1024;
/// Table files that one shard keeps open, because the process may have a low limit of open files.
pub const MAX_TABLE_FILES_OPEN: i32 = 256;

/// Forwarded calls of one stream that run at the same time. It is more than the long polls of all
/// of a node's connections. Further ones wait in the stream.
pub const MAX_FORWARDED_CALLS: usize = 262_144;

/// File descriptors that the connections of clients must leave to a process with this many shards.
#[must_use]
pub const fn reserved_descriptors(shards: usize) -> usize {
    // The segments of the log, and the connections to peers and to HTTP subscribers.
    const PER_PROCESS: usize = 1_024;
    // Besides tables: the row store's other files, a compaction and a snapshot.
    const PER_SHARD: usize = MAX_TABLE_FILES_OPEN.unsigned_abs() as usize + 16;
    PER_PROCESS + shards * PER_SHARD
}

/// The highest log index that a peer may send, so that adding to it cannot overflow.
pub(crate) const MAX_LOG_INDEX: u64 = 1 << 62;

/// The highest Raft term that a peer may send at `now_ms`, a time since the Unix epoch.
///
/// Raft panics when a term overflows. A fixed limit would let a hostile member block all elections,
/// by sending exactly that term. So the limit rises by a million each second. A node whose clock
/// lags refuses such a term until its clock has caught up.
pub(crate) const fn max_term(now_ms: u64) -> u64 {
    MAX_TERM_AT_EPOCH + now_ms * 1_000
}

/// [`MAX_APPEND_BYTES`], which a simulation may shrink.
pub(crate) fn max_append_bytes() -> usize {
    shrinkable("MAX_APPEND_BYTES", MAX_APPEND_BYTES, 8 * 1024)
}

/// [`LOG_ENTRIES_KEPT`], which a simulation may shrink.
#[must_use]
pub fn log_entries_kept() -> u64 {
    shrinkable("LOG_ENTRIES_KEPT", LOG_ENTRIES_KEPT, 40)
}

const _: () = assert!(MIN_MEMTABLE_BYTES < (*ROW_STORE_MEMORY_MIB.start() << 20) / 10);
const _: () = assert!(10 * KEEP_ALIVE_INTERVAL_MS <= MAX_UNMEASURED_JUMP_MS);
const _: () = assert!(TAIL_CACHE_BYTES >= MAX_ENTRIES_IN_FLIGHT_BYTES);
const _: () = assert!(MAX_PROPOSALS_WAITING_BYTES > tercet_machine::limits::MAX_COMMAND_BYTES);
const _: () =
    assert!(MAX_ENTRIES_IN_FLIGHT_BYTES >= tercet_machine::limits::ENTRY_SOFT_LIMIT_BYTES);
const _: () = assert!(MAX_LINGERING_COMMANDS < tercet_machine::limits::MAX_COMMANDS_PER_ENTRY);
const _: () =
    assert!(MAX_APPEND_BYTES + tercet_machine::limits::MAX_COMMAND_BYTES < MAX_MESSAGE_BYTES);
const _: () =
    assert!(SEGMENT_BYTES + (MAX_FSYNC_BYTES + MAX_MESSAGE_BYTES) as u64 <= u32::MAX as u64);
const _: () = assert!(MAX_SPARE_SEGMENTS as u64 == KEPT_SEGMENTS / LOG_SLACK_DIVISOR);
// More zeros are written when half of the pre-zeroed range is left. A small write must fit into
// that half.
const _: () = assert!(SMALL_WRITE_BYTES <= PREZERO_BYTES / 2);
const _: () = assert!(FLUSH_AFTER_LOG_BYTES <= KEPT_SEGMENTS * SEGMENT_BYTES);
// Retention purges the log of an idle shard before garbage collection would copy its entries.
const _: () = assert!(MIN_GC_SEGMENTS > KEPT_SEGMENTS / LOG_SLACK_DIVISOR);
const _: () =
    assert!(SCRUB_STEP_BYTES <= SCRUB_BYTES_PER_S && SCRUB_BYTES_PER_S < CATCH_UP_BYTES_PER_S);
const _: () = assert!(KEPT_SEGMENTS * SEGMENT_BYTES / SCRUB_BYTES_PER_S < SCRUB_INTERVAL.as_secs());
const _: () = assert!(SNAPSHOT_CHUNK_BYTES + MAX_BODY_BYTES < MAX_MESSAGE_BYTES);
const _: () = assert!(
    MAX_OUTBOX_DELIVERY_BYTES + tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES
        < MAX_DELIVER_COMMAND_BYTES
);
const _: () = assert!(MAX_DELIVER_COMMAND_BYTES < tercet_machine::limits::MAX_COMMAND_BYTES);
