//! The Raft log of all shards of a process. Shards submit their changes as jobs. One writer thread
//! writes all waiting jobs and makes them durable with one fsync (group commit).
//!
//! ```text
//!  shard 0 ─┐                                                          ┌─ done(shard 0)
//!  shard 1 ─┼─ submit(job) ─> queue ─> writer ─> one write, one fsync ─┼─ done(shard 1)
//!  shard 2 ─┘                                                          └─ done(shard 2)
//! ```
//! Invariant: a job is done when its bytes are on disk. After a failed fsync the log stops, because
//! the operating system may have dropped the written pages.

mod cache;
mod engine;
mod file_system;
mod fsync_stats;
mod pins;
mod read_buffer;
mod reader;
mod segment;
mod shard_log;
#[cfg(feature = "simulation")]
mod simulated_files;
mod sync_marker;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use engine::LogOp;
pub(crate) use engine::{BodyLocation, LogEngine, LogJob, ScrubPosition};
pub(crate) use fsync_stats::FsyncHistogram;
pub use fsync_stats::{Fsync, FsyncDurations};
pub(crate) use pins::{LogPins, Pinned};
pub(crate) use reader::missing_entry;
pub(crate) use segment::SegmentLog;
#[cfg(feature = "simulation")]
pub(crate) use segment::{MemoryDisk, RowsFile, SimulatedLog};
pub(crate) use shard_log::{RemoteLog, ShardLog};
