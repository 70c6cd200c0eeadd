//! Decides whether the fault of a congested link lies at this node, so that its clients should use
//! other nodes. Either end of the link may be at fault, or all nodes may be overloaded.
//!
//! A group of other nodes is *sound* if they have no congested links between them. This node is at
//! fault if its link to a member of a sound majority is congested. The exception is a single link
//! that both of its ends report.
//!
//! Invariant: if the nodes answer in time, a node leaves the load balancer only while a sound one
//! is ready.

use std::collections::BTreeSet;

use crate::disk_health::DiskHealth;
use crate::net::PeerHealth;

/// So many sound nodes must answer for a firm verdict. The others may be dead.
const MIN_WITNESSES: usize = 2;

/// How this node's links compare with those of the other nodes. Its *substitutes* are the sound
/// nodes that can take its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CongestionVerdict {
    /// No link is congested, or nothing shows that the fault is this node's.
    #[default]
    NoWorse,
    /// It may be worse, but the last answers have shown no substitute.
    Irreplaceable,
    /// It is worse if the silent nodes are sound. Congestion can delay their answers.
    PresumablyWorse {
        /// The node ids of its substitutes. There is at least one.
        substitutes: BTreeSet<u64>,
    },
    /// Sound nodes have shown that the fault is its own, and no later answer has contradicted that.
    Worse {
        /// The node ids of its substitutes. There is at least one.
        substitutes: BTreeSet<u64>,
    },
}

/// What one exchange of health with the other nodes has found.
pub(super) struct CongestionComparison<'a> {
    /// This node, the health of its disk, and the nodes to which its links are congested.
    pub node: u64,
    pub disk: DiskHealth,
    pub congested_links: &'a [u64],
    /// Those of them to which no route works.
    pub broken_links: &'a [u64],
    /// All other nodes of the cluster.
    pub others: &'a [u64],
    /// Those that have answered.
    pub answers: &'a [(u64, PeerHealth)],
}

impl CongestionComparison<'_> {
    pub(super) fn verdict(&self, last: &CongestionVerdict) -> CongestionVerdict {
        let groups = self.congested_links.iter().map(|peer| self.sound_group_with(*peer));
        let sound: BTreeSet<u64> =
            groups.filter(|group| self.is_at_fault(group)).flatten().collect();
        if sound.is_empty() {
            return CongestionVerdict::NoWorse;
        }

        let witnesses = sound.iter().filter(|node| self.answer_of(**node).is_some()).count();
        let substitutes: BTreeSet<u64> =
            sound.into_iter().filter(|node| self.is_substitute(*node, last)).collect();
        if substitutes.is_empty() {
            CongestionVerdict::Irreplaceable
        } else if witnesses >= MIN_WITNESSES || matches!(last, CongestionVerdict::Worse { .. }) {
            CongestionVerdict::Worse { substitutes }
        } else {
            CongestionVerdict::PresumablyWorse { substitutes }
        }
    }

    /// Whether the sound `node` can take this node's clients.
    fn is_substitute(&self, node: u64, last: &CongestionVerdict) -> bool {
        if let Some(peer) = self.answer_of(node) {
            // A node with a sicker disk is about to fail its readiness.
            return peer.is_ready && peer.disk <= self.disk;
        }

        let is_delayed = self.congested_links.contains(&node) && !self.broken_links.contains(&node);
        if !is_delayed && !self.answers.is_empty() {
            return false;
        }

        // The congestion explains the silence, so the last verdict has the latest news.
        match last {
            CongestionVerdict::NoWorse => true,
            CongestionVerdict::Irreplaceable => false,
            CongestionVerdict::PresumablyWorse { substitutes }
            | CongestionVerdict::Worse { substitutes } => substitutes.contains(&node),
        }
    }

    /// A large sound group with `peer` in it: an independent set, which is chosen greedily. It is
    /// empty if `peer` has left the cluster.
    fn sound_group_with(&self, peer: u64) -> Vec<u64> {
        if !self.others.contains(&peer) {
            return Vec::new();
        }

        let mut candidates = self.others.to_vec();
        candidates.retain(|node| *node != peer);
        candidates.sort_by_cached_key(|node| {
            self.others.iter().filter(|other| self.is_congested(*node, **other)).count()
        });

        let mut group = vec![peer];
        for node in candidates {
            if !group.iter().any(|member| self.is_congested(node, *member)) {
                group.push(node);
            }
        }
        group
    }

    /// `sound` has a member to which this node's link is congested.
    fn is_at_fault(&self, sound: &[u64]) -> bool {
        let node_count = self.others.len() + 1;
        if sound.len() <= node_count / 2 {
            return false;
        }

        // A single link that both of its ends report says nothing about either.
        let affected: Vec<_> =
            sound.iter().filter(|node| self.is_congested(self.node, **node)).collect();
        match affected[..] {
            [only] => !self.reports_of(*only).contains(&self.node),
            _ => true,
        }
    }

    /// Whether either end reports the link between two nodes as congested.
    fn is_congested(&self, one: u64, other: u64) -> bool {
        self.reports_of(one).contains(&other) || self.reports_of(other).contains(&one)
    }

    /// The nodes to which `node` reports congested links. A silent node reports none.
    fn reports_of(&self, node: u64) -> &[u64] {
        if node == self.node {
            return self.congested_links;
        }
        self.answer_of(node).map_or(&[], |peer| &peer.congested_links)
    }

    fn answer_of(&self, node: u64) -> Option<&PeerHealth> {
        let (_, peer) = self.answers.iter().find(|(other, _)| *other == node)?;
        Some(peer)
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
            is_ready: true,
        }
    }

    fn unready() -> PeerHealth {
        PeerHealth { is_ready: false, ..fit(&[]) }
    }

    fn sick() -> PeerHealth {
        PeerHealth { disk: DiskHealth::Slow, ..fit(&[]) }
    }

    fn worse(substitutes: &[u64]) -> CongestionVerdict {
        Worse { substitutes: substitutes.iter().copied().collect() }
    }

    fn presumably_worse(substitutes: &[u64]) -> CongestionVerdict {
        PresumablyWorse { substitutes: substitutes.iter().copied().collect() }
    }

    /// The nodes that find themselves worse if all answer. `reports` has the congested links of
    /// each node, beginning with node 1.
    fn worse_nodes(reports: &[&[u64]]) -> Vec<u64> {
        let all: Vec<_> = (1..).zip(reports.iter().map(|links| fit(links))).collect();

        let mut worse = Vec::new();
        for (node, own) in &all {
            let answers: Vec<_> = all.iter().filter(|(other, _)| other != node).cloned().collect();
            let others: Vec<_> = answers.iter().map(|(other, _)| *other).collect();
            let comparison = CongestionComparison {
                node: *node,
                disk: own.disk,
                congested_links: &own.congested_links,
                broken_links: &[],
                others: &others,
                answers: &answers,
            };
            if matches!(comparison.verdict(&NoWorse), Worse { .. }) {
                worse.push(*node);
            }
        }
        worse
    }

    #[test]
    fn a_node_is_worse_only_if_the_fault_is_its_own() {
        type Reports = &'static [&'static [u64]];
        let table: [(&str, Reports, &[u64]); 13] = [
            ("no congestion", &[&[], &[], &[]], &[]),
            ("a narrow follower", &[&[2], &[], &[]], &[1]),
            ("a narrow leader", &[&[2, 3], &[1], &[1]], &[1]),
            ("a narrow one of two leaders", &[&[2], &[1], &[1]], &[1]),
            ("one narrow link", &[&[2], &[1], &[]], &[]),
            ("an overloaded leader", &[&[], &[1], &[1]], &[]),
            ("two overloaded leaders", &[&[2, 3], &[3], &[2]], &[]),
            ("an overloaded leader of five", &[&[], &[1], &[1], &[1], &[1]], &[]),
            ("two overloaded leaders of five", &[&[2], &[1], &[1, 2], &[1, 2], &[1, 2]], &[]),
            ("two narrow followers", &[&[3], &[3], &[], &[], &[]], &[1, 2]),
            ("a narrow zone", &[&[4], &[4], &[4], &[], &[], &[], &[], &[], &[]], &[1, 2, 3]),
            ("two narrow leaders", &[&[2, 3], &[1, 3], &[1, 2], &[1, 2], &[1, 2]], &[1, 2]),
            ("a narrow leader and follower", &[&[3], &[1, 3], &[1], &[1], &[1]], &[1, 2]),
        ];
        for (case, reports, expected) in table {
            assert_eq!(worse_nodes(reports), expected, "{case}");
        }
    }

    #[test]
    fn at_most_one_of_four_nodes_is_worse_whatever_they_report() {
        let nodes: [usize; 4] = [1, 2, 3, 4];
        let mut links: Vec<_> = nodes.iter().flat_map(|from| nodes.map(|to| (*from, to))).collect();
        links.retain(|(from, to)| from != to);

        for choice in 0..1_u32 << links.len() {
            let mut reports = vec![Vec::new(); nodes.len()];
            for (bit, (from, to)) in links.iter().enumerate() {
                if (choice >> bit) & 1 == 1 {
                    reports[from - 1].push(*to as u64);
                }
            }

            let reports: Vec<_> = reports.iter().map(Vec::as_slice).collect();
            assert!(worse_nodes(&reports).len() <= 1, "{reports:?}");
        }
    }

    #[test]
    fn a_dead_member_does_not_weaken_the_verdict() {
        let comparison = CongestionComparison {
            node: 1,
            disk: DiskHealth::Healthy,
            congested_links: &[2, 3],
            broken_links: &[],
            others: &[2, 3, 4],
            answers: &[(2, fit(&[1])), (3, fit(&[1]))],
        };
        assert_eq!(comparison.verdict(&NoWorse), worse(&[2, 3]));
    }

    #[test]
    fn a_silent_node_stays_a_substitute_while_the_congestion_explains_its_silence() {
        type Nodes = &'static [u64];
        // The broken links, and the last and the new substitutes. Only nodes 4 and 5 answer.
        let table: [(&str, Nodes, Nodes, Nodes); 3] = [
            ("late answers", &[], &[2, 3, 4], &[2, 3, 4]),
            ("node 3 was not ready", &[], &[2, 4], &[2, 4]),
            ("node 2 is gone", &[2], &[2, 3, 4], &[3, 4]),
        ];
        for (case, broken_links, last, expected) in table {
            let comparison = CongestionComparison {
                node: 1,
                disk: DiskHealth::Healthy,
                congested_links: &[2, 3],
                broken_links,
                others: &[2, 3, 4, 5],
                answers: &[(4, fit(&[])), (5, unready())],
            };
            assert_eq!(comparison.verdict(&worse(last)), worse(expected), "{case}");
        }
    }

    #[test]
    fn the_substitute_may_be_in_any_sound_group() {
        // Nodes 2 and 3 are in different groups, and only node 3 is ready.
        let comparison = CongestionComparison {
            node: 1,
            disk: DiskHealth::Healthy,
            congested_links: &[2, 3],
            broken_links: &[],
            others: &[2, 3, 4, 5],
            answers: &[(2, unready()), (3, fit(&[2])), (4, unready()), (5, unready())],
        };
        assert_eq!(comparison.verdict(&NoWorse), worse(&[3]));
    }

    #[test]
    fn a_node_is_worse_only_while_another_can_take_its_clients() {
        // The answers of nodes 2 and 3, and the last and the new verdict of node 1.
        let table = [
            ("one substitute", vec![unready(), fit(&[])], NoWorse, worse(&[3])),
            ("no substitute", vec![unready(), sick()], worse(&[3]), Irreplaceable),
            ("no known substitute", vec![unready()], worse(&[3]), Irreplaceable),
            ("silence without a substitute", vec![], Irreplaceable, Irreplaceable),
            ("silence", vec![], NoWorse, presumably_worse(&[2, 3])),
            ("one answer", vec![fit(&[])], presumably_worse(&[2, 3]), presumably_worse(&[2])),
            ("silence after answers", vec![], worse(&[3]), worse(&[3])),
        ];
        for (case, answers, last, expected) in table {
            let answers: Vec<_> = (2..).zip(answers).collect();
            let comparison = CongestionComparison {
                node: 1,
                disk: DiskHealth::Healthy,
                congested_links: &[2],
                broken_links: &[],
                others: &[2, 3],
                answers: &answers,
            };
            assert_eq!(comparison.verdict(&last), expected, "{case}");
        }
    }
}
