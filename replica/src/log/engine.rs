//! The interface of a log. It is implemented with segment files, and in memory for simulations.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use machine::GroupId;
use openraft::impls::leader_id_adv::LeaderId;

use super::cache::TailBudget;
use super::read_buffer::ReadBuffer;
use crate::codec::Frame;
use crate::raft_types::{LogId, Vote};

/// A change to the log of a group.
#[derive(Clone, Debug)]
pub(crate) enum LogOp {
    /// Adds an entry. Indexes are consecutive.
    Append { index: u64, frame: Frame },
    /// Removes all entries from `index` on.
    TruncateFrom { index: u64 },
    /// Removes all entries up to and including `upto`. [`reset_id`]: removes everything but the
    /// vote.
    Purge { upto: LogId },
    /// Stores the vote.
    Vote(Vote),
    /// Stores the last committed entry. Only a hint for the next start.
    Committed(Option<LogId>),
}

/// A special log id: a purge up to it resets the log of a group, and keeps only the vote. A regular
/// purge never uses this id.
pub(crate) fn reset_id() -> LogId {
    LogId::new(LeaderId { term: 0, node_id: 0 }, 0)
}

/// The last purged entry after a purge.
pub(crate) fn purged_id(upto: LogId) -> Option<LogId> {
    Some(upto).filter(|upto| *upto != reset_id())
}

/// Changes of one group that become durable together.
pub(crate) struct LogJob {
    pub group: GroupId,
    pub ops: Vec<LogOp>,
    /// The writer calls this when the changes are on disk, or when the log has failed.
    pub done: Option<Box<dyn FnOnce(io::Result<()>) + Send>>,
}

impl LogJob {
    /// The approximate size, for the limit of one fsync.
    pub(crate) fn bytes(&self) -> usize {
        let bytes =
            |op: &LogOp| if let LogOp::Append { frame, .. } = op { frame.len() } else { 32 };
        self.ops.iter().map(bytes).sum()
    }
}

/// What is known of a group's log besides its entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupLogState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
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
}

/// The result of one step of scrubbing the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogScrubStep {
    /// Bytes read.
    pub bytes: u64,
    /// Damaged entries. The damage is gone when the group's log is purged up to the entry.
    pub damaged: Vec<(GroupId, u64)>,
    /// `None`: all sealed segments were read.
    pub next: Option<ScrubPosition>,
}

/// The log of many groups, with one writer.
///
/// Invariant: jobs become durable in the order in which they were submitted. After a failed write
/// all later jobs fail.
pub(crate) trait LogEngine: Send + Sync + 'static {
    /// Passes a job to the writer.
    fn submit(&self, job: LogJob);

    /// The frames of entries `from..to`, at most about `max_bytes` bytes, but at least one. Some
    /// may not be synced yet. Stops before a damaged record, and fails if that is the first one.
    fn read(&self, group: GroupId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>>;

    /// The bytes of a body. The caller checks them. `None`: the log does not have the entry.
    fn read_slice(
        &self,
        group: GroupId,
        location: &BodyLocation,
        buffer: &ReadBuffer,
    ) -> io::Result<Option<Bytes>>;

    /// The state of a group's log. Fails if the log is damaged; the replica must not start then.
    fn start(&self, group: GroupId) -> io::Result<GroupLogState>;

    /// The first entry of a group within the newest `bytes` of the log of all groups. `None`: there
    /// is none.
    fn first_within(&self, group: GroupId, bytes: u64) -> Option<u64>;

    /// Checks about `max_bytes` of the sealed segments. A log in memory has none.
    fn scrub(&self, _from: ScrubPosition, _max_bytes: u64) -> LogScrubStep {
        LogScrubStep::default()
    }

    /// The memory that the caches of all groups share.
    fn tail_budget(&self) -> Arc<TailBudget> {
        Arc::default()
    }
}
