//! One Raft group: proposals, reads, status, and the background tasks of a replica.
//!
//! ```text
//!  propose ─> proposer (batches commands) ─> Raft ─> apply loop ─> reply
//!  read    ─> read index ─> state machine and rows under one lock
//! ```
//! A node that is not a member has no replica, and reaches the leader through `cluster`.

mod append_window;
mod congestion_verdict;
mod discard;
mod errors;
mod export;
mod fast_failover;
mod feature_level;
mod forward;
mod halt;
mod handle;
mod health;
mod heartbeat;
mod lag;
mod leader_balance;
mod leader_log;
mod leader_request;
mod leadership;
mod maintenance;
mod membership;
mod open;
mod outbox_relay;
mod peer_queries;
mod proposer;
mod recovery;
mod rejoin_check;
mod removal;
mod repair;
mod restart;
mod retention;
mod role_watch;
mod rpc_handler;
mod status;
mod urgency;
mod write_pause;

pub use congestion_verdict::CongestionVerdict;
pub use errors::{Leader, ProposeError, ReadError, ShardError};
pub use export::{ExportPart, ExportStream};
pub(crate) use forward::{EncodedProposal, ProposalTarget, propose_at_leader};
pub(crate) use handle::decode_reply;
pub use handle::{Applied, Commit, PendingReply, RaftGroup, TimerSource, View};
pub use health::ReplicaHealth;
pub(crate) use leader_balance::nth_voter;
pub use leader_request::{ErrorClass, LeaderMessage, LeaderRequest, NoResponse, Retries};
pub(crate) use leader_request::{LeaderSource, ask_leader};
pub use membership::{MemberChange, MemberError};
pub(crate) use open::ShardSetup;
pub use outbox_relay::OutboxStreamStatus;
pub(crate) use outbox_relay::{DELIVER_TIMEOUT, OutboxSink};
pub(crate) use peer_queries::{
    PeerReplica, exchange_clocks, hello_members, membership_of, replica_at,
};
pub(crate) use proposer::ProposalResult;
pub(crate) use recovery::RecoveryPlan;
pub(crate) use status::ShardControl;
pub use status::{MemberStatus, Role, ShardStatus};
pub use urgency::Urgency;
