//! The log as segment files: append-only, with one writer and one fsync for all groups.
//!
//! ```text
//!  jobs ─> writer ─ RecordBatch ─> newest segment       index: group, entry ─> segment, offset
//!                        │                              (rebuilt from the files at each start)
//!                        └ full: footer, next segment
//! ```
//! A segment is deleted when no group needs an entry of it. A full segment is sealed: it gets a
//! footer that lists its entries, and is not written again. Each segment begins with the vote, the
//! commit index and the purge index of every group, so deleting older segments loses no metadata.
//! The entries of a group that purges nothing are copied to the end of the log (see `gc`).
//!
//! Invariant: a synced byte is never changed.

mod batch;
mod disk;
mod engine;
mod footer;
mod gc;
mod index;
mod record;
mod scan;
mod scrub;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use engine::SegmentLog;
