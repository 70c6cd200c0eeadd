//! The authenticated peer of a connection. It may send messages only in its own name.
//!
//! All nodes have certificates of the same authority, so a valid certificate alone would allow one
//! node to pose as another. Therefore the node id that a request names as its sender is compared
//! with the node id in the certificate.

use super::message::Request;
use crate::shard::ShardError;

/// The peer of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerIdentity {
    /// The cluster runs without certificates.
    Anonymous,
    /// The node id in the peer's certificate.
    Node(u64),
}

impl PeerIdentity {
    /// The node id; 0 for an anonymous peer.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Anonymous => 0,
            Self::Node(node) => node,
        }
    }

    /// Whether the peer can be `node`.
    pub(crate) fn may_be(self, node: u64) -> bool {
        self == Self::Anonymous || self == Self::Node(node)
    }

    /// Fails if the request claims to come from another node.
    pub(crate) fn authorize(self, request: &Request) -> Result<(), ShardError> {
        let (Self::Node(node), Some(claimed)) = (self, claimed_sender(request)) else {
            return Ok(());
        };
        if node == claimed {
            return Ok(());
        }

        tracing::warn!(node, claimed, "refused a message in the name of another node");
        Err(ShardError::WrongSender { node, claimed })
    }
}

/// The sender that a request names.
fn claimed_sender(request: &Request) -> Option<u64> {
    match request {
        Request::Vote(vote) | Request::PreVote(vote) => Some(vote.vote.leader_id.node_id),
        Request::TransferLeader(transfer) => Some(transfer.from_leader().leader_id.node_id),
        Request::Append(append) => Some(append.vote.leader_id.node_id),
        Request::SnapshotInstall { vote, .. } => Some(vote.leader_id.node_id),
        Request::Hello { node }
        | Request::Health { node, .. }
        | Request::FetchSnapshot { node }
        | Request::ClaimLeadership { node } => Some(*node),
        // These requests name no sender. Commands come from clients, the shard itself checks the
        // sender of a snapshot transfer, any member may report a time, and the remaining requests
        // change nothing.
        Request::Propose { .. }
        | Request::ReadIndex
        | Request::VerifyCopy
        | Request::Clock(_)
        | Request::MembershipInfo
        | Request::ForwardedCall { .. }
        | Request::Body { .. }
        | Request::Entry { .. }
        | Request::SnapshotOffer { .. }
        | Request::SnapshotChunk { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};

    use super::*;
    use crate::raft_types::{SnapshotMeta, Vote};

    #[test]
    fn node_sends_only_in_its_own_name() {
        let vote = Vote { leader_id: LeaderId { term: 7, node_id: 2 }, committed: true };
        let append = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let table = [
            Request::Vote(VoteRequest::new(vote, None)),
            Request::PreVote(VoteRequest::new(vote, None)),
            Request::TransferLeader(TransferLeaderRequest::new(vote, 3, None)),
            Request::Append(append),
            Request::SnapshotInstall { id: 1, vote, meta: SnapshotMeta::default() },
            Request::Hello { node: 2 },
            Request::Health {
                node: 2,
                disk: crate::DiskHealth::Slow,
                leader: crate::net::LeaderHealth::Working,
            },
            Request::FetchSnapshot { node: 2 },
            Request::ClaimLeadership { node: 2 },
        ];
        for request in table {
            assert!(PeerIdentity::Node(2).authorize(&request).is_ok(), "{request:?}");
            assert!(PeerIdentity::Anonymous.authorize(&request).is_ok(), "{request:?}");
            assert!(PeerIdentity::Node(3).authorize(&request).is_err(), "{request:?}");
        }
        assert!(PeerIdentity::Node(3).authorize(&Request::ReadIndex).is_ok());
    }
}
