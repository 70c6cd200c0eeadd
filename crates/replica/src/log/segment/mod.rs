//! The log as segment files: append-only, with one writer and one fsync for all shards.
//!
//! ```text
//!  jobs ─> writer ─ RecordBatch ─> newest segment       index: shard, entry ─> segment, offset
//!                        │                              (rebuilt from the files at each start)
//!                        └ full: footer, next segment
//! ```
//! A segment is deleted when no shard needs an entry of it. A full segment is sealed: it gets a
//! footer that lists its entries, and is not written again. Each segment begins with the vote, the
//! commit index and the purge index of every shard, so deleting older segments loses no metadata.
//! The entries of a shard that purges nothing are copied to the end of the log (see `gc`).
//!
//! Invariant: a synced byte is never changed.

mod batch;
#[cfg(test)]
mod crash_tests;
mod disk;
mod engine;
mod footer;
mod gc;
mod index;
mod record;
mod scan;
mod scrub;
#[cfg(feature = "simulation")]
mod simulated;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use engine::SegmentLog;
#[cfg(feature = "simulation")]
pub(crate) use simulated::{MemoryDisk, RowsFile, SimulatedLog};
