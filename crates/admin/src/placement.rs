//! Plans which nodes hold the replicas of the shards that store queues. The *load* of a node
//! is the number of shards in which it votes.
//!
//! ```text
//!  status of the nodes ─> Placement ─┬─ rebalance ─> moves that give all nodes an equal load
//!                                    └─ evacuate ──> moves that take all replicas off one node
//! ```
//!
//! Both the command line and the automatic replacement of nodes use it. A plan depends only on the
//! current members, so an interrupted operation is resumed by planning again.
//!
//! Invariant: a move adds the new replica before it removes the old one.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use crate::health::NodeState;
use tercet_proto::admin::v1::{Role, ShardKind, ShardStatus};

/// The default number of replicas of a shard.
pub const REPLICAS: usize = 3;

/// Adds a replica to a shard, removes one, or does both in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMove {
    /// The shard.
    pub shard: u32,
    /// The node that gets a replica.
    pub add: Option<String>,
    /// The node that loses its replica.
    pub remove: Option<String>,
}

/// One request to the leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange<'a> {
    /// Add this node as a learner.
    Add(&'a str),
    /// Make this learner a voter, once it has caught up.
    Promote(&'a str),
    /// Transfer the leadership, because the leader is to be removed.
    TransferLeader,
    /// Remove this node.
    Remove(&'a str),
}

impl ReplicaMove {
    /// The next change for a shard with these members, or `None` if the move is complete.
    #[must_use]
    pub fn next_change(&self, members: &ShardMembers) -> Option<MembershipChange<'_>> {
        match (self.add.as_deref(), self.remove.as_deref()) {
            (Some(node), _) if !members.contains(node) => Some(MembershipChange::Add(node)),
            (Some(node), _) if !members.voters.contains(node) => {
                Some(MembershipChange::Promote(node))
            }
            (_, Some(node)) if members.leader == node => Some(MembershipChange::TransferLeader),
            (_, Some(node)) if members.contains(node) => Some(MembershipChange::Remove(node)),
            _ => None,
        }
    }
}

/// The members of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardMembers {
    /// The leader.
    pub leader: String,
    /// The voters.
    pub voters: BTreeSet<String>,
    /// The learners. An interrupted move may leave one behind.
    pub learners: BTreeSet<String>,
}

impl ShardMembers {
    /// The members according to the status of the shard's leader.
    #[must_use]
    pub fn from_status(leader: &ShardStatus) -> Self {
        let nodes = |is_voter| {
            let members = leader.members.iter().filter(|member| member.is_voter == is_voter);
            members.map(|member| member.node.clone()).collect()
        };
        Self { leader: leader.leader.clone(), voters: nodes(true), learners: nodes(false) }
    }

    fn contains(&self, node: &str) -> bool {
        self.voters.contains(node) || self.learners.contains(node)
    }

    /// The number of replicas that the shard should have: its number of voters, rounded down to an
    /// odd number, and at least [`REPLICAS`]. It is odd because four voters, for example, tolerate
    /// no more failures than three.
    fn target_replicas(&self) -> usize {
        let voters = self.voters.len();
        let odd = if voters.is_multiple_of(2) { voters.saturating_sub(1) } else { voters };
        odd.max(REPLICAS)
    }
}

/// The members of all queue shards that have a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement(pub BTreeMap<u32, ShardMembers>);

impl Placement {
    /// The placement according to the status of the nodes.
    #[must_use]
    pub fn from_nodes(nodes: &[NodeState]) -> Self {
        let mut leaders: BTreeMap<u32, &ShardStatus> = BTreeMap::new();
        let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        for shard in statuses.flat_map(|status| &status.shards) {
            // If two replicas report that they lead, the one with the earlier term is out of date.
            let is_latest = leaders.get(&shard.shard).is_none_or(|other| other.term < shard.term);
            if shard.kind() == ShardKind::Queue && shard.role() == Role::Leader && is_latest {
                leaders.insert(shard.shard, shard);
            }
        }
        let members = |(shard, leader)| (shard, ShardMembers::from_status(leader));
        Self(leaders.into_iter().map(members).collect())
    }

    /// The nodes that vote in at least one shard. All others are standby nodes.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<String> {
        self.0.values().flat_map(|members| members.voters.iter().cloned()).collect()
    }

    /// The number of shards in which a node votes.
    fn load(&self, node: &str) -> usize {
        self.0.values().filter(|members| members.voters.contains(node)).count()
    }

    /// Chooses one of `nodes` for a new replica. A learner of the shard comes first, because that
    /// completes an interrupted move. Otherwise the node with the lowest load is chosen.
    fn node_to_add(&self, members: &ShardMembers, nodes: &BTreeSet<String>) -> Option<String> {
        let non_voters = nodes.iter().filter(|node| !members.voters.contains(*node));
        non_voters.min_by_key(|node| (!members.learners.contains(*node), self.load(node))).cloned()
    }

    /// The voter among `nodes` with the highest load. If several have that load, a follower is
    /// preferred.
    fn node_to_remove(&self, members: &ShardMembers, nodes: &BTreeSet<String>) -> Option<String> {
        let voters = members.voters.intersection(nodes);
        voters
            .max_by_key(|node| (self.load(node), **node != members.leader, Reverse(*node)))
            .cloned()
    }

    /// Appends a move to the plan, and updates this placement as if the move were complete.
    fn add_to_plan(&mut self, plan: &mut Vec<ReplicaMove>, replica_move: ReplicaMove) {
        if let Some(members) = self.0.get_mut(&replica_move.shard) {
            if let Some(node) = &replica_move.remove {
                members.voters.remove(node);
                members.learners.remove(node);
            }
            if let Some(node) = &replica_move.add {
                members.learners.remove(node);
                members.voters.insert(node.clone());
            }
        }
        plan.push(replica_move);
    }

    /// The moves that balance the replicas over `nodes` and give each shard `replicas` replicas. If
    /// `replicas` is `None`, each shard keeps its number of voters, rounded down to an odd number
    /// and at least [`REPLICAS`]. Voters on nodes outside `nodes` are not moved.
    #[must_use]
    pub fn rebalance(
        mut self,
        nodes: &BTreeSet<String>,
        replicas: Option<usize>,
    ) -> Vec<ReplicaMove> {
        let mut plan = Vec::new();
        let target = |members: &ShardMembers| replicas.unwrap_or_else(|| members.target_replicas());
        let targets: Vec<(u32, usize)> =
            self.0.iter().map(|(shard, members)| (*shard, target(members))).collect();
        for (shard, target) in targets {
            // This ends, because each move brings the number of voters closer to the target.
            while let Some(members) = self.0.get(&shard) {
                let (add, remove) = match members.voters.len().cmp(&target) {
                    Ordering::Less => (self.node_to_add(members, nodes), None),
                    Ordering::Greater => (None, self.node_to_remove(members, nodes)),
                    Ordering::Equal => (None, None),
                };
                if add.is_none() && remove.is_none() {
                    break;
                }
                self.add_to_plan(&mut plan, ReplicaMove { shard, add, remove });
            }
        }
        while let Some(replica_move) = self.balancing_move(nodes) {
            self.add_to_plan(&mut plan, replica_move);
        }
        // The remaining learners are left over from moves that are no longer needed.
        for (shard, members) in self.0 {
            let remove = |node| ReplicaMove { shard, add: None, remove: Some(node) };
            plan.extend(members.learners.into_iter().map(remove));
        }
        plan
    }

    /// A move to the least loaded node from a node with at least two more replicas, or `None` if
    /// the loads are balanced. The source votes in more shards than the target, so there is always
    /// a shard in which the source votes and the target does not.
    fn balancing_move(&self, nodes: &BTreeSet<String>) -> Option<ReplicaMove> {
        let to = nodes.iter().min_by_key(|node| (self.load(node), *node))?;
        let candidates = self
            .0
            .iter()
            .filter(|(_, members)| !members.voters.contains(to))
            .flat_map(|(shard, members)| {
                members.voters.iter().map(move |from| (*shard, members, from))
            })
            .filter(|(_, _, from)| nodes.contains(*from) && self.load(from) >= self.load(to) + 2);
        // Takes a replica from the most loaded node. A follower is preferred, because a change of
        // leader pauses the shard. After that, a shard that has a learner on `to` is preferred.
        let cost = |(shard, members, from): &(u32, &ShardMembers, &String)| {
            let is_leader = members.leader == **from;
            (Reverse(self.load(from)), is_leader, !members.learners.contains(to), *shard)
        };
        let (shard, _, from) = candidates.min_by_key(cost)?;
        Some(ReplicaMove { shard, add: Some(to.clone()), remove: Some(from.clone()) })
    }

    /// The moves that take all replicas from `node` to the least loaded of `nodes`. If no node can
    /// take a replica, the move only removes it, and the shard's leader may refuse that.
    #[must_use]
    pub fn evacuate(mut self, node: &str, nodes: &BTreeSet<String>) -> Vec<ReplicaMove> {
        let mut plan = Vec::new();
        let targets: BTreeSet<String> =
            nodes.iter().filter(|other| *other != node).cloned().collect();
        let shards = self.0.iter().filter(|(_, members)| members.contains(node));
        let shards: Vec<u32> = shards.map(|(shard, _)| *shard).collect();
        for shard in shards {
            let Some(members) = self.0.get(&shard) else { continue };
            let remaining = members.voters.iter().filter(|voter| *voter != node).count();
            let is_under_replicated = remaining < members.target_replicas();
            let add = if is_under_replicated { self.node_to_add(members, &targets) } else { None };
            self.add_to_plan(&mut plan, ReplicaMove { shard, add, remove: Some(node.to_owned()) });
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Parses one text for each shard, numbered from 1. The form is `voters|learners`, and the
    /// first voter is the leader.
    fn placement(shards: &[&str]) -> Placement {
        let members = |text: &&str| {
            let (voters, learners) = text.split_once('|').unwrap_or((text, ""));
            let leader = voters.split_whitespace().next().unwrap_or_default().to_owned();
            ShardMembers { leader, voters: names(voters), learners: names(learners) }
        };
        Placement((1..).zip(shards.iter().map(members)).collect())
    }

    fn describe(moves: &[ReplicaMove]) -> String {
        let describe_move = |ReplicaMove { shard, add, remove }: &ReplicaMove| {
            let with_sign = |prefix, node: &Option<String>| {
                node.as_ref().map(|node| format!(" {prefix}{node}"))
            };
            format!(
                "{shard}:{}{}",
                with_sign('+', add).unwrap_or_default(),
                with_sign('-', remove).unwrap_or_default()
            )
        };
        moves.iter().map(describe_move).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn rebalancing_gives_all_nodes_an_equal_load() {
        let table: [(&[&str], &str, Option<usize>, &str); 12] = [
            // Columns: the shards, the nodes, the wanted number of replicas, the expected moves.
            // First a fourth node joins, then a fifth.
            (&["1 2 3", "2 1 3"], "1 2 3 4", None, "1: +4 -2"),
            (&["1 3 4", "2 1 3"], "1 2 3 4 5", None, "1: +5 -3"),
            (&["1 3 4", "2 3 5"], "1 2 3 4 5", None, ""),
            // One shard of three: the fourth node stays a standby.
            (&["1 2 3"], "1 2 3 4", None, ""),
            (&["1 2 3", "1 2 3", "1 2 3"], "1 2 3 4", None, "1: +4 -2, 2: +4 -3"),
            // The number of replicas is kept unless another one is given.
            (&["1 2 3 4 5"], "1 2 3 4 5", None, ""),
            (&["1 2 3 4 5"], "1 2 3 4 5", Some(3), "1: -2, 1: -3"),
            (&["1 2 3"], "1 2 3 4 5", Some(5), "1: +4, 1: +5"),
            (&["1 2 3"], "1 2 3", Some(5), ""),
            // Interrupted after the promotion, and before it.
            (&["1 2 3 4", "2 1 3"], "1 2 3 4", None, "1: -2"),
            (&["1 2 3|4", "2 1 3"], "1 2 3 4", None, "1: +4 -2"),
            // A leftover learner.
            (&["1 2 3|4"], "1 2 3 4", None, "1: -4"),
        ];
        for (shards, nodes, replicas, expected) in table {
            let moves = placement(shards).rebalance(&names(nodes), replicas);
            assert_eq!(describe(&moves), expected, "{shards:?} on {nodes}");
        }
    }

    #[test]
    fn an_interrupted_move_is_resumed() {
        let replica_move =
            ReplicaMove { shard: 1, add: Some("4".to_owned()), remove: Some("1".to_owned()) };
        let table = [
            ("1 2 3", Some(MembershipChange::Add("4"))),
            ("1 2 3|4", Some(MembershipChange::Promote("4"))),
            ("1 2 3 4", Some(MembershipChange::TransferLeader)),
            ("2 1 3 4", Some(MembershipChange::Remove("1"))),
            ("2 3 4", None),
        ];
        for (members, expected) in table {
            assert_eq!(
                replica_move.next_change(&placement(&[members]).0[&1]),
                expected,
                "{members}"
            );
        }
        let remove = ReplicaMove { shard: 1, add: None, remove: Some("3".to_owned()) };
        assert_eq!(
            remove.next_change(&placement(&["1 2|3"]).0[&1]),
            Some(MembershipChange::Remove("3"))
        );
    }

    #[test]
    fn evacuation_moves_replicas_to_the_least_loaded_nodes() {
        let table: [(&[&str], &str, &str, &str); 7] = [
            (&["1 2 3", "2 1 3"], "3", "1 2 4", "1: +4 -3, 2: +4 -3"),
            (&["1 2 3", "3 4 5"], "3", "1 2 4 5 6", "1: +6 -3, 2: +1 -3"),
            (&["1 2 3"], "4", "1 2 3", ""),
            // No node can take the replica, so it is only removed. The leader will refuse that.
            (&["1 2 3"], "3", "1 2", "1: -3"),
            // Interrupted after the promotion, and before it.
            (&["1 2 3 4"], "3", "1 2 4 5", "1: -3"),
            (&["1 2 3|4"], "3", "1 2 4 5", "1: +4 -3"),
            (&["1 2 3 4 5"], "3", "1 2 4 5", "1: -3"),
        ];
        for (shards, node, nodes, expected) in table {
            let moves = placement(shards).evacuate(node, &names(nodes));
            assert_eq!(describe(&moves), expected, "{node} leaves {shards:?}");
        }
    }

    #[test]
    fn rebalancing_ends_balanced_and_never_lowers_the_number_of_replicas() {
        let nodes = names("1 2 3 4 5 6 7");
        for shift in 0..7_usize {
            let members: Vec<&str> =
                nodes.iter().map(String::as_str).cycle().skip(shift).take(4).collect();
            let shards = [
                members[..3].join(" "),
                members[1..4].join(" "),
                members[..3].join(" "),
                members[..3].join(" "),
            ];
            let mut after = placement(&shards.iter().map(String::as_str).collect::<Vec<_>>());
            for replica_move in after.clone().rebalance(&nodes, None) {
                let replicas = after.0[&replica_move.shard].voters.len();
                after.add_to_plan(&mut Vec::new(), replica_move.clone());
                assert!(after.0[&replica_move.shard].voters.len() >= replicas, "{replica_move:?}");
            }
            let loads: BTreeSet<usize> = nodes.iter().map(|node| after.load(node)).collect();
            assert!(loads.last() <= loads.first().map(|least| least + 1).as_ref(), "{after:?}");
        }
    }
}
