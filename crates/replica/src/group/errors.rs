//! Errors of proposals and reads. Each shows whether the command may have been applied.

use tercet_machine::SessionRefusal;

/// The leader of a group, as one node sees it.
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
    #[error("this node does not lead the group{}", leader_text(.leader.as_ref()))]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<Leader>,
    },
    /// Not applied: the leader's admission controller rejected it.
    #[error("the leader is overloaded")]
    Overloaded {
        /// The admission controller's load hint.
        load_hint: u64,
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
    /// This node is not the leader, or cannot confirm that it still is.
    #[error("this node does not lead the group{}", leader_text(.leader.as_ref()))]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<Leader>,
    },
    /// The group is halted at an entry that it cannot apply, or the replica is stopping.
    #[error("the group cannot be read: {0}")]
    Stopped(String),
}

fn leader_text(leader: Option<&Leader>) -> String {
    leader.map_or_else(
        || "; no leader is known".to_owned(),
        |leader| format!("; node {} does", leader.node),
    )
}
