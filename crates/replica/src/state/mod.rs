//! The state of a shard: its rows (key-value pairs), and the loop that applies committed log
//! entries to them.
//!
//! ```text
//!  committed entries ─> ApplyLoop ─> AppliedState ─> state machine ─> row changes
//!                                                                          │
//!                  RocksDB <──flush── frozen memtable <──full── active memtable
//! ```
//! Rows have no write-ahead log of their own: after a crash the Raft log is applied again from the
//! last flush on. Message bodies stay in the Raft log, and the store has only their locations.
//! Before the log is purged, the bodies that are still needed are copied into the store.

mod applied_state;
mod apply_loop;
mod bloom;
mod bodies;
mod body_flush;
mod body_index;
mod body_links;
mod body_reader;
mod body_relocation;
mod change_listener;
mod compaction;
mod damage;
#[cfg(test)]
mod damage_tests;
mod engine;
mod file_checksums;
mod flush;
mod gaps;
#[cfg(test)]
mod gaps_tests;
mod intact_file;
mod live_bytes;
mod manifest;
#[cfg(feature = "simulation")]
mod memory;
mod memtable;
#[cfg(test)]
mod mixed_load_tests;
#[cfg(test)]
mod model_tests;
mod offline_reader;
mod packed_rows;
mod position_file;
mod quarantine;
mod rocks;
mod row_snapshot;
mod scrub;
mod snapshot;
mod snapshot_bodies;
mod staging;
mod stream_check;
mod tables;
#[cfg(test)]
mod tests;
mod two_phase_read;

pub(crate) use applied_state::{AppliedState, Applier};
pub(crate) use apply_loop::ApplyLoop;
pub use change_listener::ChangeListener;
pub(crate) use damage::{is_locked, shows_damage};
pub(crate) use engine::{Position, RowEngine, RowScrub, visit_all};
#[cfg(feature = "simulation")]
pub(crate) use memory::MemoryRows;
pub(crate) use offline_reader::read_checkpoint_topology;
pub(crate) use rocks::RocksRows;
pub(crate) use snapshot::{
    BackupChunk, SnapshotData, SnapshotFile, SnapshotReader, SnapshotWriter,
};
pub(crate) use staging::StagedSnapshot;
pub(crate) use stream_check::StreamCheck;
pub(crate) use tables::RocksBudget;
pub use tables::{InvalidRowStoreMemory, RowStoreMemory};
