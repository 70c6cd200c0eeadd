//! Backups of a cluster: one instant of all shards, encrypted, in a bucket or a directory.
//!
//! ```text
//!  schedule ─> create ─┬─> survey    finds the nodes, and the leader of each shard
//!                      ├─> snapshot  pauses the writes, and begins a copy of each shard
//!                      └─> target    stores the new chunks, and then the manifest
//!           ─> expiry                deletes old backups, and the chunks that only they need
//!  restore <── reader <── target
//! ```
//! `docs/decisions/backups-and-recovery.md` explains the design.

mod bucket;
mod create;
mod error;
mod expiry;
mod http;
mod key;
pub mod limits;
mod manifest;
mod reader;
mod restoration;
mod schedule;
mod snapshot;
mod survey;
mod target;
#[cfg(test)]
mod tests;

pub use bucket::BucketSettingError;
pub use create::{CreateOptions, Created, FormatMismatch, check_request, create};
pub use error::{BackupError, NameError};
pub use key::{BackupKeys, LOCAL_KEY, read_key_file};
pub use manifest::{BackupFile, BackupShard, Chunk, Header};
pub use reader::{
    Backup, BackupName, FilePieces, QueueContents, ReadError, ShardReader, StoredMessage,
};
pub use restoration::{Restoration, check_before_restore, check_restored_from};
pub use schedule::{Schedule, ScheduleHost, Scheduler, Turn};
pub use survey::{Cluster, NodeAddress};
pub use target::{Location, Target};
