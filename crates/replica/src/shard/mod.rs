//! One Raft group: proposals, reads, status, and the background tasks of a replica.
//!
//! ```text
//!  propose ─> proposer (batches commands) ─> Raft ─> apply loop ─> reply
//!  read    ─> read index ─> state machine and rows under one lock
//! ```
//! A node that is not a member finds the leader through the members, and forwards proposals to it.

mod admission;
mod errors;
mod export;
mod fast_failover;
mod feature_level;
mod forward;
mod halt;
mod handle;
mod health;
mod heartbeat;
mod leader_balance;
mod leadership;
mod maintenance;
mod membership;
mod non_member;
mod open;
mod outbox_relay;
mod peer_queries;
mod proposer;
mod rejoin_check;
mod repair;
mod retention;
mod rpc_handler;
mod status;
mod write_pause;

pub use admission::AdmissionController;
pub use errors::{Leader, ProposeError, ReadError, ShardError};
pub(crate) use export::hash_rows;
pub use export::{ExportPart, ExportStream};
pub use handle::{Applied, Commit, PendingReply, RaftGroup, View};
pub use health::ReplicaHealth;
pub use membership::{MemberChange, MemberError};
pub(crate) use open::ShardSetup;
pub(crate) use outbox_relay::OutboxSink;
pub use outbox_relay::OutboxStreamStatus;
pub(crate) use status::ShardControl;
pub use status::{Role, ShardStatus};
