//! What the faults leave of a cluster: which nodes must be able to serve which shards.

use std::collections::{BTreeMap, BTreeSet};

use tercet_proto::admin::v1::StatusReply;

use super::nemesis::Faults;
use super::plan::ClusterPlan;
use super::server::node_id;

type Nodes = BTreeSet<u64>;

pub(crate) struct Connectivity {
    faults: Faults,
    healthy: Vec<u64>,
    /// The healthy nodes that all others know.
    relays: Vec<u64>,
    /// For each shard, the sets of voters that its replicas know. They differ during a change.
    voters: BTreeMap<u32, BTreeSet<Nodes>>,
}

impl Connectivity {
    pub(crate) fn new<'s>(
        plan: &ClusterPlan,
        faults: Faults,
        statuses: impl Iterator<Item = &'s StatusReply>,
    ) -> Self {
        let mut voters: BTreeMap<u32, BTreeSet<Nodes>> = BTreeMap::new();
        for replica in statuses.flat_map(|status| &status.shards) {
            let members = replica.members.iter().filter(|member| member.is_voter);
            let nodes: Nodes = members.map(|member| node_id(&member.node)).collect();
            if !nodes.is_empty() {
                voters.entry(replica.shard).or_default().insert(nodes);
            }
        }
        let healthy: Vec<u64> = plan.node_ids().filter(|node| faults.is_healthy(*node)).collect();
        let relays =
            healthy.iter().copied().filter(|it| Some(*it) != plan.joining_node()).collect();
        Self { faults, healthy, relays, voters }
    }

    fn is_linked_to_all(&self, node: u64, others: &Nodes) -> bool {
        others.iter().all(|other| *other == node || self.faults.are_linked(node, *other))
    }

    /// The majorities of a shard whose voters are healthy, and all linked to each other.
    fn connected_majorities(&self, shard: u32) -> Vec<Nodes> {
        let Some(voter_sets) = self.voters.get(&shard) else { return Vec::new() };
        let subsets = (0..1_u32 << self.healthy.len()).map(|bits| {
            let nodes = self.healthy.iter().enumerate();
            nodes.filter(|(bit, _)| (bits >> bit) & 1 == 1).map(|(_, node)| *node).collect()
        });
        let is_connected_majority = |nodes: &Nodes| {
            voter_sets.iter().all(|voters| 2 * voters.intersection(nodes).count() > voters.len())
                && nodes.iter().all(|node| self.is_linked_to_all(*node, nodes))
        };
        subsets.filter(is_connected_majority).collect()
    }

    /// Whether a healthy node reaches a connected majority of a shard, directly or through one
    /// other node.
    pub(crate) fn reaches(&self, node: u64, shard: u32) -> bool {
        let majorities = self.connected_majorities(shard);
        let relays = self.relays.iter().chain([&node]);
        let mut relays = relays.filter(|relay| self.faults.are_linked(node, **relay));
        self.healthy.contains(&node)
            && relays.any(|relay| majorities.iter().any(|it| self.is_linked_to_all(*relay, it)))
    }

    /// Whether both shards have a connected majority, and whoever leads one reaches the other.
    pub(crate) fn are_joined(&self, first: u32, second: u32) -> bool {
        [(first, second), (second, first)].into_iter().all(|(shard, other)| {
            let mut voters = self.voters.get(&shard).into_iter().flatten().flatten();
            !self.connected_majorities(shard).is_empty()
                && voters.all(|voter| !self.reaches(*voter, shard) || self.reaches(*voter, other))
        })
    }
}
