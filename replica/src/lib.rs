//! Makes any pure machine a service of three copies: Raft, its log, its rows, its protocol.
//!
//! Why: queues, ledgers and packets are decided in pure crates that know nothing of replication; this crate replicates
//! them and knows nothing of queues or money. openraft and RocksDB are named here and nowhere else.
//!
//! Must never: answer yes before a majority has fsynced, apply an entry twice, or serve a read before its barrier.
//!
//! ```text
//!  doors ─> Group::propose ─> road ─> Raft ─┬─> log (one fsync for all groups)
//!                                           ├─> peers (pipelined)
//!                                           └─> driver ─> Host<M> ─> rows (one batch) ─> answers
//! ```

mod blocking;
mod clock;
mod cluster_epoch;
mod codec;
mod data_dir;
mod errors;
mod faces;
mod group;
#[cfg(test)]
mod hostile_tests;
mod identity;
pub mod limits;
mod log;
mod net;
mod process;
mod raft_runtime;
mod raft_types;
mod recover;
mod restore;
mod rng;
mod rounds;
mod scrub;
pub mod simulation;
mod state;
mod timers;

pub use clock::{WallClock, system_wall_clock, system_wall_nanos};
pub use errors::StartError;
pub use group::{
    AdmissionController, Applied, CopyPart, Copying, Group, GroupStatus, Leader, MemberChange,
    MemberError, ProposeError, ReadError, Receipt, Role, View, Waiting,
};
pub use log::{Fsync, FsyncDurations};
pub use net::{
    ForwardedCallHandler, GrpcTransport, Lane, NodeTls, Parcel, ReplicationService, Transport,
    TransportError, wire,
};
pub use process::{Fsyncs, RaftNode, RaftNodeConfig};
pub use recover::{GroupInspection, Inspection, Recovered, Recovery};
pub use restore::{GroupBackup, PutFiles, RestoreHooks};
pub use scrub::{ScrubSchedule, ScrubStats};
pub use state::{ChangeListener, RowStoreMemory};
pub use timers::RaftTimers;
