//! Decides whether the fault of a congested link lies at this node, so that its clients should use
//! other nodes. Either end of the link may be at fault, or all nodes may be overloaded.
//!
//! Invariant: if the voters answer in time, a node leaves the load balancer only while a less
//! congested voter has a healthy replica that serves.

use tercet_machine::ShardId;

use super::status::{Role, ShardStatus};
use crate::disk_health::DiskHealth;
use crate::net::PeerHealth;

/// How this node compares with the voters of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CongestionVerdict {
    #[default]
    NoWorse,
    /// It may be worse, but the last answers have shown no voter that can take its clients.
    Irreplaceable,
    /// It is worse if the silent voters are better. Congestion can delay their answers.
    PresumablyWorse,
    /// A majority has shown that it is better, and no later answer has contradicted that.
    Worse,
}

impl CongestionVerdict {
    /// Silence alone does not take out a leader that serves calls, or a congestion of all links
    /// would leave no node ready.
    pub(super) fn is_worse(self, status: &ShardStatus) -> bool {
        let serves_calls = status.role == Role::Leader && status.shard != ShardId::DIRECTORY;
        match self {
            Self::NoWorse | Self::Irreplaceable => false,
            Self::PresumablyWorse => !serves_calls,
            Self::Worse => true,
        }
    }
}

/// What one exchange of health with the voters has found.
pub(super) struct CongestionComparison<'a> {
    /// This node, the health of its disk, and the number of its congested links.
    pub node: u64,
    pub disk: DiskHealth,
    pub congested_link_count: usize,
    pub other_voters: usize,
    pub majority: usize,
    /// The voters that have answered.
    pub peers: &'a [(u64, PeerHealth)],
}

impl CongestionComparison<'_> {
    pub(super) fn verdict(&self, last: CongestionVerdict) -> CongestionVerdict {
        let peers = self.peers.iter().map(|(_, peer)| peer);
        let better: Vec<_> = peers.filter(|peer| self.is_better(peer)).collect();
        let silent = self.other_voters - self.peers.len();
        if self.congested_link_count == 0 || better.len() + silent < self.majority {
            return CongestionVerdict::NoWorse;
        }

        let has_substitute = if self.peers.is_empty() {
            last != CongestionVerdict::Irreplaceable
        } else {
            // A voter with a sicker disk is not ready itself.
            better.iter().any(|peer| peer.is_serving && peer.disk <= self.disk)
        };
        if !has_substitute {
            return CongestionVerdict::Irreplaceable;
        }

        if better.len() >= self.majority || last == CongestionVerdict::Worse {
            CongestionVerdict::Worse
        } else {
            CongestionVerdict::PresumablyWorse
        }
    }

    /// Fewer congested links are not enough: a node that leads more shards also uses fewer links.
    fn is_better(&self, peer: &PeerHealth) -> bool {
        peer.congested_links.len() < self.congested_link_count
            && peer.congested_links.iter().all(|node| *node == self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::CongestionVerdict::{Irreplaceable, NoWorse, PresumablyWorse, Worse};
    use super::*;

    fn fit(congested_links: &[u64]) -> PeerHealth {
        PeerHealth {
            disk: DiskHealth::Healthy,
            declines_leadership: false,
            is_halted: false,
            term: 1,
            leader: None,
            cannot_reach_leader: false,
            congested_links: congested_links.to_vec(),
            is_serving: true,
        }
    }

    fn unfit() -> PeerHealth {
        PeerHealth { is_serving: false, ..fit(&[]) }
    }

    fn sick() -> PeerHealth {
        PeerHealth { disk: DiskHealth::Slow, ..fit(&[]) }
    }

    #[test]
    fn a_node_is_worse_only_if_the_fault_is_its_own_and_another_can_take_its_clients() {
        // The congested links of node 1, the answers of nodes 2 and 3, the last and new verdict.
        let table = [
            ("no congestion", 0, vec![], Worse, NoWorse),
            ("a narrow follower", 1, vec![fit(&[]), fit(&[])], NoWorse, Worse),
            ("a narrow leader", 2, vec![fit(&[1]), fit(&[1])], NoWorse, Worse),
            ("one narrow link", 1, vec![fit(&[1]), fit(&[])], NoWorse, NoWorse),
            ("two overloaded leaders", 2, vec![fit(&[3]), fit(&[2])], NoWorse, NoWorse),
            ("one substitute", 1, vec![unfit(), fit(&[])], NoWorse, Worse),
            ("no substitute", 1, vec![unfit(), sick()], Worse, Irreplaceable),
            ("no known substitute", 1, vec![unfit()], Worse, Irreplaceable),
            ("silence without a substitute", 1, vec![], Irreplaceable, Irreplaceable),
            ("silence", 1, vec![], NoWorse, PresumablyWorse),
            ("lasting silence", 1, vec![fit(&[])], PresumablyWorse, PresumablyWorse),
            ("silence after answers", 1, vec![], Worse, Worse),
        ];
        for (case, congested_link_count, answers, last, expected) in table {
            let peers: Vec<_> = (2..).zip(answers).collect();
            let comparison = CongestionComparison {
                node: 1,
                disk: DiskHealth::Healthy,
                congested_link_count,
                other_voters: 2,
                majority: 2,
                peers: &peers,
            };
            assert_eq!(comparison.verdict(last), expected, "{case}");
        }
    }

    #[test]
    fn a_follower_that_was_left_out_for_silence_returns_as_a_leader() {
        for (role, is_worse) in [(Role::Follower, true), (Role::Leader, false)] {
            let status = ShardStatus { shard: ShardId(1), role, ..ShardStatus::default() };
            assert_eq!(PresumablyWorse.is_worse(&status), is_worse, "{role:?}");
        }
    }
}
