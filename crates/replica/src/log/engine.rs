//! The interface of a log. One log stores the Raft entries of all shards of a process. It is
//! implemented with segment files, which simulations wrap to add time and faults.
//!
//! The log handles each entry as a frame, which is the encoded entry with its checksum (see
//! `codec`). Scrubbing means reading the log in the background to find damage.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use tercet_machine::ShardId;

use super::cache::CacheBudget;
use super::read_buffer::ReadBuffer;
use crate::codec::Frame;
use crate::raft_types::{LogId, Vote};

/// A change to the log of a shard.
#[derive(Clone, Debug)]
pub(crate) enum LogOp {
    /// Adds an entry. Indexes are consecutive.
    Append { index: u64, frame: Frame },
    /// Removes all entries from `index` on.
    TruncateFrom { index: u64 },
    /// Removes all entries up to and including `upto`. If `upto` is [`reset_id`], the log forgets
    /// its last purged entry instead.
    Purge { upto: LogId },
    /// Stores the vote.
    Vote(Vote),
    /// Stores the id of the last committed entry. It is only a hint for the next start of the
    /// process.
    Committed(Option<LogId>),
    /// Stores [`ShardLogState::cleared`].
    Cleared(LogId),
}

/// A special log id for clearing the log of a shard. After all entries are truncated, a purge up to
/// this id resets the last purged entry to none. A regular purge never uses this id.
pub(crate) fn reset_id() -> LogId {
    LogId::new(LeaderId { term: 0, node_id: 0 }, 0)
}

/// The last purged entry after a purge up to `upto`, or `None` if `upto` is [`reset_id`].
pub(crate) fn purged_id(upto: LogId) -> Option<LogId> {
    if upto == reset_id() { None } else { Some(upto) }
}

/// The error of a job that the writer will never finish.
pub(super) fn writer_stopped() -> io::Error {
    io::Error::other("the log's writer has stopped")
}

/// Changes of one shard that share an fsync. After a crash, the log may have only a prefix.
pub(crate) struct LogJob {
    pub shard: ShardId,
    pub ops: Vec<LogOp>,
    /// The writer calls this when the changes are on disk, or when the log has failed.
    pub done: Option<Box<dyn FnOnce(io::Result<()>) + Send>>,
}

impl LogJob {
    /// The approximate size on the disk. The writer uses it to limit the bytes of one fsync.
    pub(crate) fn bytes(&self) -> usize {
        const METADATA_OP_BYTES: usize = 32;

        let op_bytes = self.ops.iter().map(|op| match op {
            LogOp::Append { frame, .. } => frame.len(),
            _ => METADATA_OP_BYTES,
        });
        op_bytes.sum()
    }
}

/// The metadata of a shard's log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardLogState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    /// The last entry that the log had before its replica was deleted.
    pub cleared: Option<LogId>,
    /// The last entry, or the last purged one if there are no entries.
    pub last: Option<LogId>,
}

/// The position of a message body in the payload of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BodyLocation {
    pub index: u64,
    pub offset: u32,
    pub bytes: u32,
}

/// Where a scrub of the log continues. The default is the beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScrubPosition {
    pub segment: u64,
    pub offset: u32,
    /// The newest segment when the pass began. A busy log grows faster than it is scrubbed.
    pub last_segment: Option<u64>,
    /// If set, the entries of other shards are skipped.
    pub only_shard: Option<ShardId>,
}

/// The result of one step of scrubbing the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogScrubStep {
    /// Bytes read.
    pub bytes: u64,
    /// The shard and the index of each damaged entry. The damage is gone when the shard's log is
    /// purged up to the entry.
    pub damaged: Vec<(ShardId, u64)>,
    /// Where the next step begins, or `None` if the scrub is complete.
    pub next: Option<ScrubPosition>,
}

/// The log of many shards, with one writer.
///
/// Invariant: jobs become durable in the order in which they were submitted. After a failed write
/// all later jobs fail.
pub(crate) trait LogEngine: Send + Sync + 'static {
    /// Passes a job to the writer.
    fn submit(&self, job: LogJob);

    /// The frames of entries `from..to`, at most about `max_bytes` bytes, but at least one.
    /// Stops before a damaged record, and fails if that is the first one.
    fn read(&self, shard: ShardId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>>;

    /// Reads a message body. The caller must verify its checksum. Returns `None` if the log does
    /// not have the entry. Fails with `WouldBlock` if that needs the disk, and the thread must not
    /// wait for it.
    fn read_slice(
        &self,
        shard: ShardId,
        location: &BodyLocation,
        buffer: &ReadBuffer,
    ) -> io::Result<Option<Bytes>>;

    /// Reads the metadata with which the replica of a shard starts. Fails if the log is damaged;
    /// the replica must not start then.
    fn start(&self, shard: ShardId) -> io::Result<ShardLogState>;

    /// Whether no shard has an entry or a vote.
    fn is_blank(&self) -> bool;

    /// The index of the shard's oldest entry within the last `bytes` bytes of the shared log, if
    /// there is one.
    fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64>;

    /// The bytes that the log takes on the volume.
    fn bytes(&self) -> u64;

    /// Verifies about `max_bytes` of the segment files.
    fn scrub(&self, from: ScrubPosition, max_bytes: u64) -> LogScrubStep;

    /// The memory that the caches of all shards share.
    fn cache_budget(&self) -> Arc<CacheBudget>;
}
