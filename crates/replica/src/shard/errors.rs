//! The errors of a shard. The error of a proposal says whether the command may have been applied.

use std::io;

use openraft::errors::{Fatal, RaftError};
use tercet_machine::{DecodeError, FORMAT_VERSION, SessionRefusal, ShardId, StoreFailure};
use tokio::task::JoinError;

use super::membership::MemberError;
use crate::cluster_id::ClusterIdError;
use crate::net::TransportError;
use crate::raft_types::Config;

/// The leader of a shard, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The node.
    pub node: u64,
    /// Its address, for peers and clients.
    pub address: String,
}

/// Why a proposal has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The client session, which deduplicates requests, refuses this request id. The command was
    /// not applied now, and a retry will not help.
    #[error("{0}")]
    Refused(SessionRefusal),
    /// The command was not applied, because this node is not the leader.
    #[error("this node does not lead the shard{}", leader_text(.leader.as_ref()))]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<Leader>,
    },
    /// Not applied for another reason, such as too many waiting commands or a stopping replica.
    #[error("not applied: {0}")]
    NotApplied(String),
    /// It may have been applied, or may be later. Retry with the same request id.
    #[error("unknown: {0}")]
    Unknown(String),
}

/// Why a read failed. Reads change nothing, so they can always be retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node is not the leader, or cannot confirm that it still is. For a read that any member
    /// may serve, the leader has not answered, or this replica has not caught up with it.
    #[error("this node is not in step with a working leader of the shard")]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<Leader>,
    },
    /// The shard is halted at an entry that it cannot apply, or the replica is stopping.
    #[error("the shard cannot be read: {0}")]
    Stopped(String),
}

/// Why an operator's call, a peer's request or the shard's own maintenance failed.
#[derive(Debug, thiserror::Error)]
pub enum ShardError {
    /// The sender uses a feature level that this node does not support.
    #[error(transparent)]
    UnsupportedLevel(#[from] crate::UnsupportedLevel),
    /// Only the leader can do this.
    #[error("this node does not lead the shard")]
    NotLeader,
    /// No leader is known.
    #[error("the shard has no leader")]
    NoLeader,
    /// The leadership cannot be confirmed.
    #[error("no majority answered in time")]
    NoMajority,
    /// Nobody can take over the leadership.
    #[error("the shard has no other voter that answers and is not drained")]
    NoSuccessor,
    /// This node refuses the leadership.
    #[error("this node is drained, or its disk is sick")]
    MayNotLead,
    /// This node has no replica.
    #[error("this node is not a member")]
    NonMember,
    /// The replica has been shut down.
    #[error("the replica is stopping")]
    Stopping,
    /// A write pause could not begin.
    #[error("the entries in flight did not finish in time")]
    Busy,
    /// A flush did not finish.
    #[error("the rows could not be flushed in time")]
    FlushTimeout,
    /// Rows in memory cannot be exported.
    #[error("the rows are in memory")]
    NotOnDisk,
    /// Nobody reads the export.
    #[error("the receiver of the export is gone")]
    ReceiverGone,
    /// This node has no such shard.
    #[error("shard {} is not open on this node", .0.0)]
    NotOpen(ShardId),
    /// The replica cannot apply an entry, for this reason.
    #[error("{0}")]
    Halted(String),
    /// The node is not a member.
    #[error("node {0} is not a member of the shard")]
    NotMember(u64),
    /// The node cannot lead.
    #[error("node {0} is not a voter of the shard")]
    NotVoter(u64),
    /// The node has a worse disk than this one.
    #[error("the disk of node {0} hangs, is slow or is nearly full")]
    SickDisk(u64),
    /// These nodes have no room for new data.
    #[error("the disk is nearly full on node {}; free or add space", list(.0))]
    DiskFull(Vec<u64>),
    /// A snapshot does not fit.
    #[error(
        "the disk has no room for the snapshot, which needs {} MiB more; add space, or consume the backlog",
        .lacking_bytes.div_ceil(1 << 20)
    )]
    NoRoom {
        /// How much more would have to be free.
        lacking_bytes: u64,
    },
    /// A snapshot transfer cannot go on, for this reason.
    #[error("{0}")]
    Snapshot(&'static str),
    /// A file of a snapshot lacks bytes.
    #[error("snapshot file {0} is not complete")]
    IncompleteFile(String),
    /// An export is not at the index that it must have.
    #[error("the shard is at index {actual}, not at {expected}")]
    WrongIndex {
        /// The index of the rows.
        actual: u64,
        /// The index that was asked for.
        expected: u64,
    },
    /// A peer speaks in the name of another node.
    #[error("the certificate is for node {node}, but the message is from node {claimed}")]
    WrongSender {
        /// The node of the certificate.
        node: u64,
        /// The node that the message names.
        claimed: u64,
    },
    /// A peer has a valid certificate, but was removed from the cluster or never added.
    #[error("node {0} is not a member of this cluster")]
    UnknownPeer(u64),
    /// A peer runs a build with this other [`FORMAT_VERSION`].
    #[error(
        "a node with format version {0} has called one with version {FORMAT_VERSION}; they cannot \
         be in one cluster: run the same build on all nodes"
    )]
    OtherFormatVersion(u8),
    /// A peer has another data directory than before.
    #[error("node identity mismatch: a data directory was replaced")]
    StoreMismatch,
    /// A peer sent a request that is not valid here, or a request got no answer.
    #[error("{0}")]
    Protocol(&'static str),
    /// Another node or shard has refused, with this text.
    #[error("{0}")]
    Refused(String),
    /// Raft has stopped, or refused a call.
    #[error("{0}")]
    Raft(String),
    /// The peer has another cluster id.
    #[error(transparent)]
    Epoch(#[from] ClusterIdError),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The rows cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreFailure),
    /// A message is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The shard cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A proposal failed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A member is in the wrong state.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// A peer cannot be reached.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// A task has panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl From<Fatal<Config>> for ShardError {
    fn from(error: Fatal<Config>) -> Self {
        Self::Raft(error.to_string())
    }
}

impl From<RaftError<Config>> for ShardError {
    fn from(error: RaftError<Config>) -> Self {
        Self::Raft(error.to_string())
    }
}

fn list(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

fn leader_text(leader: Option<&Leader>) -> String {
    match leader {
        Some(leader) => format!("; node {} does", leader.node),
        None => "; no leader is known".to_owned(),
    }
}
