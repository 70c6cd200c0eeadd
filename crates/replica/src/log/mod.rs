//! The Raft log of all groups of a process. Groups submit their changes as jobs. One writer thread
//! writes all waiting jobs and makes them durable with one fsync (group commit).
//!
//! ```text
//!  group 0 ─┐                                                          ┌─ done(group 0)
//!  group 1 ─┼─ submit(job) ─> queue ─> writer ─> one write, one fsync ─┼─ done(group 1)
//!  group 2 ─┘                                                          └─ done(group 2)
//! ```
//! Invariant: a job is done when its bytes are on disk. After a failed fsync the log stops, because
//! the operating system may have dropped the written pages.

mod cache;
mod engine;
mod fsync_stats;
mod group_log;
mod memory;
mod read_buffer;
mod reader;
mod segment;
mod sync_marker;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use engine::LogOp;
pub(crate) use engine::{BodyLocation, GroupLogState, LogEngine, LogJob, ScrubPosition};
pub(crate) use fsync_stats::FsyncHistogram;
pub use fsync_stats::{Fsync, FsyncDurations};
pub(crate) use group_log::{GroupLog, PurgeHold, RemoteLog};
pub(crate) use memory::{MemoryDisk, MemoryLog, RowsFile};
pub(crate) use read_buffer::ReadBuffer;
pub(crate) use segment::SegmentLog;
