//! Runs pure state machines in Raft groups: log, row store, snapshots and replication protocol.
//!
//! This crate contains nothing about queues or money, and is the only one that uses openraft and
//! RocksDB. A row is a key-value pair of a state machine. `Host<M>`, from the crate `machine`,
//! applies log entries to the state machine `M`.
//!
//! ```text
//!  RaftGroup::propose ─> proposer ─> Raft ─┬─> log (one fsync for all shards)
//!                                      ├─> followers (pipelined)
//!                                      └─> apply loop ─> Host<M> ─> rows ─> replies
//! ```
//! Invariants: a reply is sent only after a majority has fsynced the entry. Each entry is applied
//! once. A linearizable read waits for its read index.

mod clock;
mod cluster;
mod cluster_clock;
mod cluster_id;
mod cluster_level;
mod codec;
mod data_dir;
mod disk_health;
mod disk_monitor;
mod errors;
#[cfg(test)]
mod hostile_tests;
mod identity;
pub mod limits;
mod log;
mod memory_only;
mod net;
mod node;
mod raft_runtime;
mod raft_types;
mod restore;
mod rng;
mod scrub;
mod shard;
#[cfg(feature = "simulation")]
pub mod simulation;
mod state;
mod store_id;
mod ticker;
mod timers;
mod volume;

pub use cluster::{AcceptedTime, ClocksDisagree, EmptyShard, InvalidZone, Replicas, parse_zone};
pub use cluster_clock::{ClusterClock, WallClock, system_wall_clock, system_wall_nanos};
pub use cluster_level::UnsupportedLevel;
pub use data_dir::{read_file, replace_file};
pub use disk_health::DiskHealth;
pub use errors::StartError;
pub use identity::check_format_version;
pub use log::{Fsync, FsyncDurations};
pub use net::{
    ConnectionClass, ForwardedCallHandler, GrpcTransport, LinkFault, NodeTls, PeerTraffic,
    ReplicationService, Transport, TransportError, VectoredMessage, wire,
};
pub use node::{FsyncSummary, Fsyncs, RaftNode, RaftNodeConfig};
pub use restore::{FilePieces, RestoreHooks, ShardBackup, open_backup_rows, verify_backup_files};
pub use scrub::{ScrubSchedule, ScrubStats};
pub use shard::{
    Applied, Commit, CongestionVerdict, ErrorClass, ExportPart, ExportStream, Leader,
    LeaderMessage, LeaderRequest, MemberChange, MemberError, MemberStatus, NoResponse,
    OutboxStreamStatus, PendingReply, ProposeError, RaftGroup, ReadError, ReplicaHealth, Retries,
    Role, ShardError, ShardStatus, TimerSource, Urgency, View,
};
pub use state::{ChangeListener, InvalidRowStoreMemory, RowStoreMemory};
pub use timers::RaftTimers;
pub use volume::{Volume, VolumeSpace};
