//! Plans which nodes get the replicas of the shards, for both servers. The *load* of a node is the
//! number of units in which it votes. A unit is a queue shard, or the shards of a set.
//!
//! ```text
//!  status of the nodes ─> Placement ─┬─ rebalance ─> moves that give all nodes an equal load
//!                                    ├─ evacuate ──> moves that take all replicas off one node
//!                                    └─ new_unit ──> the first members of a new unit
//! ```
//!
//! Both the command line and the automatic replacement of nodes use it. A plan depends only on the
//! current members, so an interrupted operation is resumed by planning again. Where that is
//! possible, a plan gives no zone a majority of a shard's voters.
//!
//! Invariant: a move adds the new replica before it removes the old one.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::placement::{Candidate, count_in_zone, majority_zone, place_unit};
use tercet_proto::admin::v1::{Role, ShardStatus, StatusReply};

use crate::finding::Finding;

/// The default number of replicas of a shard.
pub const REPLICAS: usize = 3;
/// The number of the directory's shard.
pub const DIRECTORY: u32 = 0;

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
        let mut members = Self { leader: leader.leader.clone(), ..Self::default() };
        for member in &leader.members {
            if member.is_voter {
                members.voters.insert(member.node.clone());
            } else {
                members.learners.insert(member.node.clone());
            }
        }
        members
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

/// The members of the shards that have a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// By the number of the shard.
    pub shards: BTreeMap<u32, ShardMembers>,
    zones: BTreeMap<String, String>,
    shards_per_unit: u32,
}

impl Placement {
    /// All shards but the directory, according to the status of the nodes of one kind of server.
    #[must_use]
    pub fn from_statuses<'a>(statuses: impl IntoIterator<Item = &'a StatusReply>) -> Self {
        Self::of(statuses, |shard| shard != DIRECTORY)
    }

    /// The directory alone.
    #[must_use]
    pub fn of_directory<'a>(statuses: impl IntoIterator<Item = &'a StatusReply>) -> Self {
        Self::of(statuses, |shard| shard == DIRECTORY)
    }

    fn of<'a>(
        statuses: impl IntoIterator<Item = &'a StatusReply>,
        is_wanted: fn(u32) -> bool,
    ) -> Self {
        let mut placement = Self::default();
        let mut leaders: BTreeMap<u32, &ShardStatus> = BTreeMap::new();
        for status in statuses {
            placement.shards_per_unit = placement.shards_per_unit.max(status.shards_per_unit);
            // A node knows its own zone before the directory does.
            placement.zones.insert(status.node.clone(), status.zone.clone());

            for shard in status.shards.iter().filter(|shard| shard.role() == Role::Leader) {
                // If two replicas report that they lead, the one with the earlier term is out of
                // date.
                if leaders.get(&shard.shard).is_none_or(|other| other.term < shard.term) {
                    leaders.insert(shard.shard, shard);
                }
            }
        }

        for member in leaders.values().flat_map(|leader| &leader.members) {
            placement.zones.entry(member.node.clone()).or_insert_with(|| member.zone.clone());
        }

        for (shard, leader) in leaders {
            if is_wanted(shard) {
                placement.shards.insert(shard, ShardMembers::from_status(leader));
            }
        }
        placement
    }

    /// How many consecutive shards have the same members.
    #[must_use]
    pub fn shards_per_unit(&self) -> u32 {
        self.shards_per_unit.max(1)
    }

    /// The number of a shard's unit, from 0.
    #[must_use]
    pub fn unit_of(&self, shard: u32) -> u32 {
        shard.saturating_sub(1) / self.shards_per_unit()
    }

    /// The zone of a node. It is empty if the node has none.
    #[must_use]
    pub fn zone(&self, node: &str) -> &str {
        self.zones.get(node).map_or("", String::as_str)
    }

    /// The zone that contains a majority of these voters.
    #[must_use]
    pub fn majority_zone(&self, voters: &BTreeSet<String>) -> Option<String> {
        let zones: Vec<&str> = voters.iter().map(|node| self.zone(node)).collect();
        majority_zone(&zones).map(str::to_owned)
    }

    /// For each shard that would not survive the loss of a zone, a warning that begins with
    /// "shard".
    #[must_use]
    pub fn zone_warnings(&self) -> Vec<Finding> {
        let mut warnings = Vec::new();
        for (shard, members) in &self.shards {
            if let Some(zone) = self.majority_zone(&members.voters) {
                warnings.push(Finding::new(
                    format!("shard {shard}: zone {zone} holds a majority of its voters"),
                    "with nodes in three zones, run: tercet shard rebalance",
                ));
            }
        }
        warnings
    }

    /// The units whose shards all have leaders, although none of `nodes` votes in all of them.
    #[must_use]
    pub fn unserved_units(&self, nodes: &BTreeSet<&str>) -> Vec<u32> {
        let mut units: BTreeMap<u32, Vec<&ShardMembers>> = BTreeMap::new();
        for (shard, members) in &self.shards {
            units.entry(self.unit_of(*shard)).or_default().push(members);
        }

        units.retain(|_, shards| {
            let is_served = nodes
                .iter()
                .any(|node| shards.iter().all(|members| members.voters.contains(*node)));
            shards.len() > 1 && !is_served
        });
        units.into_keys().collect()
    }

    /// Whether a move gives a zone a majority of a shard in which none has one.
    #[must_use]
    pub fn breaks_zones(&self, replica_move: &ReplicaMove) -> bool {
        let ReplicaMove { shard, add, remove } = replica_move;
        let Some(members) = self.shards.get(shard) else { return false };
        self.crowding(members, None, None) == 0
            && self.crowding(members, add.as_deref(), remove.as_deref()) > 0
    }

    /// The first shard that `plan` leaves with a majority in one zone although it had none, and
    /// that zone.
    #[must_use]
    pub fn zone_broken_by(&self, plan: &[ReplicaMove]) -> Option<(u32, String)> {
        let mut after = self.clone();
        for replica_move in plan {
            after.add_to_plan(&mut Vec::new(), replica_move.clone());
        }

        after.shards.iter().find_map(|(shard, members)| {
            let is_broken = self.crowding(self.shards.get(shard)?, None, None) == 0
                && after.crowding(members, None, None) > 0;
            if !is_broken {
                return None;
            }
            Some((*shard, after.majority_zone(&members.voters)?))
        })
    }

    /// How many voters too many the fullest zone of a shard would have after adding `add` and
    /// removing `remove`. A zone may hold a minority of the voters.
    fn crowding(&self, members: &ShardMembers, add: Option<&str>, remove: Option<&str>) -> usize {
        let voters = members.voters.iter().map(String::as_str).filter(|node| Some(*node) != remove);
        let zones: Vec<&str> = voters.chain(add).map(|node| self.zone(node)).collect();
        let fullest = zones.iter().map(|zone| count_in_zone(&zones, zone)).max().unwrap_or(0);
        fullest.saturating_sub((zones.len() / 2).max(1))
    }

    /// The nodes that vote in at least one shard. All others are standby nodes.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<String> {
        self.shards.values().flat_map(|members| members.voters.iter().cloned()).collect()
    }

    /// The number of shards in which a node votes.
    fn load(&self, node: &str) -> usize {
        self.shards.values().filter(|members| members.voters.contains(node)).count()
    }

    /// Chooses one of `nodes` for a new replica, in place of `leaving`. Among those in the best
    /// zones, a learner of the shard comes first, because that completes an interrupted move.
    /// Otherwise the node with the lowest load is chosen.
    fn node_to_add(
        &self,
        members: &ShardMembers,
        nodes: &BTreeSet<String>,
        leaving: Option<&str>,
    ) -> Option<String> {
        let best = nodes.difference(&members.voters).min_by_key(|node| {
            let crowding = self.crowding(members, Some(node), leaving);
            (crowding, !members.learners.contains(*node), self.load(node))
        });
        best.cloned()
    }

    /// A voter among `nodes` in the fullest zone, with the highest load. If several have that load,
    /// a follower is preferred.
    fn node_to_remove(&self, members: &ShardMembers, nodes: &BTreeSet<String>) -> Option<String> {
        let zones: Vec<&str> = members.voters.iter().map(|node| self.zone(node)).collect();
        let best = members.voters.intersection(nodes).min_by_key(|node| {
            let in_zone = count_in_zone(&zones, self.zone(node)).max(1);
            (Reverse((in_zone, self.load(node))), **node == members.leader)
        });
        best.cloned()
    }

    /// Appends a move to the plan, and updates this placement as if the move were complete.
    fn add_to_plan(&mut self, plan: &mut Vec<ReplicaMove>, replica_move: ReplicaMove) {
        if let Some(members) = self.shards.get_mut(&replica_move.shard) {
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

    /// This placement with only the first shard of each unit.
    fn first_shards(&self) -> Self {
        let mut first = self.clone();
        let mut units = BTreeSet::new();
        first.shards.retain(|shard, _| units.insert(self.unit_of(*shard)));
        first
    }

    /// Plans for the first shard of each unit. The other shards that `follows` selects then get the
    /// same voters.
    fn plan_units(
        &self,
        follows: impl Fn(&ShardMembers) -> bool,
        plan_first: impl FnOnce(&mut Self, &mut Vec<ReplicaMove>),
    ) -> Vec<ReplicaMove> {
        let mut first = self.first_shards();
        let mut plan = Vec::new();
        plan_first(&mut first, &mut plan);

        for (shard, members) in self.shards.iter().filter(|(_, members)| follows(members)) {
            if let Some((_, target)) = first.shards.range(..=*shard).next_back()
                && !first.shards.contains_key(shard)
            {
                plan.extend(moves_to(*shard, members, &target.voters));
            }
        }
        self.interleave(plan)
    }

    /// Orders the moves of a unit so that its shards take turns. A node serves a unit only if it
    /// votes in all its shards, so if one shard were moved completely first, no node might serve
    /// it.
    fn interleave(&self, plan: Vec<ReplicaMove>) -> Vec<ReplicaMove> {
        let mut later_moves: BTreeMap<u32, usize> = BTreeMap::new();
        let mut ordered = BTreeMap::new();
        for replica_move in plan.into_iter().rev() {
            let shard = replica_move.shard;
            let later = later_moves.entry(shard).or_default();
            // A shard that an interruption has left behind has more moves, and so comes first.
            ordered.insert((self.unit_of(shard), Reverse(*later), shard), replica_move);
            *later += 1;
        }
        ordered.into_values().collect()
    }

    /// The members of a new unit among `nodes`, its preferred leader first. It gets as many
    /// replicas as the first shard has.
    #[must_use]
    pub fn new_unit(&self, nodes: &BTreeSet<String>) -> Vec<String> {
        let first = self.first_shards();
        let mut candidates: Vec<_> = nodes
            .iter()
            .map(|node| Candidate {
                node: node.clone(),
                zone: self.zone(node).to_owned(),
                replicas: first.load(node),
                leaders: first.shards.values().filter(|members| members.leader == *node).count(),
            })
            .collect();

        let replicas = self.shards.values().next().map_or(REPLICAS, ShardMembers::target_replicas);
        place_unit(&mut candidates, replicas)
    }

    /// The moves that give all shards of a unit these voters.
    #[must_use]
    pub fn move_unit(&self, unit: u32, voters: &BTreeSet<String>) -> Vec<ReplicaMove> {
        let shards = self.shards.iter().filter(|(shard, _)| self.unit_of(**shard) == unit);
        let moves = shards.flat_map(|(shard, members)| moves_to(*shard, members, voters));
        self.interleave(moves.collect())
    }

    /// The moves that balance the replicas over `nodes` and their zones, and give each shard
    /// `replicas` replicas. If `replicas` is `None`, each shard keeps its number of voters, rounded
    /// down to an odd number and at least [`REPLICAS`]. Voters on nodes outside `nodes` are not
    /// moved.
    #[must_use]
    pub fn rebalance(&self, nodes: &BTreeSet<String>, replicas: Option<usize>) -> Vec<ReplicaMove> {
        self.plan_units(
            |_| true,
            |first, plan| {
                for shard in first.shards.keys().copied().collect::<Vec<_>>() {
                    first.resize(shard, nodes, replicas, plan);
                }

                while let Some(next) =
                    first.zone_move(nodes).or_else(|| first.balancing_move(nodes))
                {
                    first.add_to_plan(plan, next);
                }

                // The remaining learners are left over from moves that are no longer needed.
                for (shard, members) in &first.shards {
                    plan.extend(moves_to(*shard, members, &members.voters));
                }
            },
        )
    }

    /// The moves that give each shard with fewer than [`REPLICAS`] voters more of them, among
    /// `nodes`.
    #[must_use]
    pub fn regrow(&self, nodes: &BTreeSet<String>) -> Vec<ReplicaMove> {
        self.plan_units(
            |members| members.voters.len() < REPLICAS,
            |first, plan| {
                for (shard, members) in first.shards.clone() {
                    if members.voters.len() < REPLICAS {
                        first.resize(shard, nodes, Some(REPLICAS), plan);
                    }
                }
            },
        )
    }

    /// As [`Self::rebalance`] for the directory. Its voters change only for the sake of the zones,
    /// and a voter that a move removes must stay a learner.
    #[must_use]
    pub fn spread_voters(mut self, nodes: &BTreeSet<String>) -> Vec<ReplicaMove> {
        let mut plan = Vec::new();
        self.resize(DIRECTORY, nodes, None, &mut plan);
        while let Some(next) = self.zone_move(nodes) {
            self.add_to_plan(&mut plan, next);
        }

        // Three voters need fewer nodes outside the largest zone than five.
        let mut smaller = self.clone();
        let mut smaller_plan = plan.clone();
        smaller.resize(DIRECTORY, nodes, Some(REPLICAS), &mut smaller_plan);
        let is_better = smaller.zone_warnings().len() < self.zone_warnings().len();
        if is_better { smaller_plan } else { plan }
    }

    /// Changes the voters of the directory, so that it outlives the machines of any one of `units`.
    /// The plan is empty if that is the case, or cannot be reached with `nodes` and their zones.
    #[must_use]
    pub fn spread_over_units(mut self, units: &Self, nodes: &BTreeSet<String>) -> Vec<ReplicaMove> {
        let mut plan = Vec::new();
        // This ends, because each move lowers the excess.
        while let Some(members) = self.shards.get(&DIRECTORY)
            && units.excess_of(&members.voters) > 0
        {
            let Some(next) = self.unit_move(members, units, nodes) else { return Vec::new() };
            self.add_to_plan(&mut plan, next);
        }
        plan
    }

    /// For each shard, counts by how many nodes its overlap with `voters` exceeds a minority of
    /// `voters`. Returns the sum.
    fn excess_of(&self, voters: &BTreeSet<String>) -> usize {
        let minority = voters.len().saturating_sub(1) / 2;
        let shared =
            self.shards.values().map(|members| members.voters.intersection(voters).count());
        shared.map(|count| count.saturating_sub(minority)).sum()
    }

    /// A move that takes a voter of the directory out of a unit with too many.
    fn unit_move(
        &self,
        members: &ShardMembers,
        units: &Self,
        nodes: &BTreeSet<String>,
    ) -> Option<ReplicaMove> {
        let excess = units.excess_of(&members.voters);
        let crowding = self.crowding(members, None, None);

        for remove in members.voters.intersection(nodes) {
            for add in nodes.difference(&members.voters) {
                let mut voters = members.voters.clone();
                voters.remove(remove);
                voters.insert(add.clone());

                let keeps_zones = self.crowding(members, Some(add), Some(remove)) <= crowding;
                if keeps_zones && units.excess_of(&voters) < excess {
                    return Some(ReplicaMove {
                        shard: DIRECTORY,
                        add: Some(add.clone()),
                        remove: Some(remove.clone()),
                    });
                }
            }
        }
        None
    }

    /// Plans the moves that give a shard `replicas` voters, or else its target number, as far as
    /// `nodes` allow.
    fn resize(
        &mut self,
        shard: u32,
        nodes: &BTreeSet<String>,
        replicas: Option<usize>,
        plan: &mut Vec<ReplicaMove>,
    ) {
        let Some(members) = self.shards.get(&shard) else { return };
        let target = replicas.unwrap_or(members.target_replicas());

        // This ends, because each move brings the number of voters closer to the target.
        while let Some(members) = self.shards.get(&shard) {
            let (add, remove) = match members.voters.len().cmp(&target) {
                Ordering::Less => (self.node_to_add(members, nodes, None), None),
                Ordering::Greater => (None, self.node_to_remove(members, nodes)),
                Ordering::Equal => (None, None),
            };
            if add.is_none() && remove.is_none() {
                return;
            }
            self.add_to_plan(plan, ReplicaMove { shard, add, remove });
        }
    }

    /// A move that takes a voter out of a zone with too many.
    fn zone_move(&self, nodes: &BTreeSet<String>) -> Option<ReplicaMove> {
        self.shards.iter().find_map(|(shard, members)| {
            let before = self.crowding(members, None, None);
            if before == 0 {
                return None;
            }

            let remove = self.node_to_remove(members, nodes)?;
            let add = self.node_to_add(members, nodes, Some(&remove))?;
            if self.crowding(members, Some(&add), Some(&remove)) >= before {
                return None;
            }
            Some(ReplicaMove { shard: *shard, add: Some(add), remove: Some(remove) })
        })
    }

    /// A move to a node from one with at least two more replicas, which crowds no zone. The least
    /// loaded node comes first. Returns `None` if the loads are as even as the zones allow.
    fn balancing_move(&self, nodes: &BTreeSet<String>) -> Option<ReplicaMove> {
        let loads: BTreeMap<&String, usize> =
            nodes.iter().map(|node| (node, self.load(node))).collect();
        let mut targets: Vec<_> = loads.iter().collect();
        targets.sort_by_key(|(_, load)| **load);

        targets.into_iter().find_map(|(to, load)| self.balancing_move_to(to, *load, &loads))
    }

    /// The best such move to the node `to`, which has the load `to_load`.
    fn balancing_move_to(
        &self,
        to: &str,
        to_load: usize,
        loads: &BTreeMap<&String, usize>,
    ) -> Option<ReplicaMove> {
        let mut candidates = Vec::new();
        for (shard, members) in &self.shards {
            if members.voters.contains(to) {
                continue;
            }

            let crowding = self.crowding(members, None, None);
            for from in &members.voters {
                let Some(&from_load) = loads.get(from) else { continue };
                if from_load < to_load + 2
                    || self.crowding(members, Some(to), Some(from)) > crowding
                {
                    continue;
                }

                // The most loaded node comes first. Then a follower is preferred, because a change
                // of leader pauses the shard, and then a shard that has a learner on `to`.
                let is_leader = members.leader == *from;
                let cost = (Reverse(from_load), is_leader, !members.learners.contains(to));
                candidates.push((cost, *shard, from));
            }
        }

        let (_, shard, from) = candidates.into_iter().min()?;
        Some(ReplicaMove { shard, add: Some(to.to_owned()), remove: Some(from.clone()) })
    }

    /// The moves that take all replicas from `node` to the least loaded of `nodes`. If no node can
    /// take a replica, the move only removes it, and the shard's leader may refuse that.
    #[must_use]
    pub fn evacuate(&self, node: &str, nodes: &BTreeSet<String>) -> Vec<ReplicaMove> {
        let targets: BTreeSet<String> =
            nodes.iter().filter(|other| *other != node).cloned().collect();
        self.plan_units(
            |members| members.contains(node),
            |first, plan| {
                for (shard, members) in first.shards.clone() {
                    if !members.contains(node) {
                        continue;
                    }

                    let remaining = members.voters.iter().filter(|voter| *voter != node).count();
                    let add = if remaining < members.target_replicas() {
                        first.node_to_add(&members, &targets, Some(node))
                    } else {
                        None
                    };
                    first.add_to_plan(
                        plan,
                        ReplicaMove { shard, add, remove: Some(node.to_owned()) },
                    );
                }
            },
        )
    }
}

/// The moves after which a shard has these `voters`, and no learner.
fn moves_to(shard: u32, members: &ShardMembers, voters: &BTreeSet<String>) -> Vec<ReplicaMove> {
    let mut added = voters.difference(&members.voters).cloned();
    let mut removed =
        members.voters.difference(voters).chain(members.learners.difference(voters)).cloned();
    // An interrupted move may have left a voter too many. It is removed before the next one is
    // added.
    let surplus = members.voters.len().saturating_sub(voters.len());

    let mut moves = Vec::new();
    loop {
        let add = if moves.len() < surplus { None } else { added.next() };
        let remove = removed.next();
        if add.is_none() && remove.is_none() {
            return moves;
        }
        moves.push(ReplicaMove { shard, add, remove });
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
        Placement {
            shards: (1..).zip(shards.iter().map(members)).collect(),
            ..Placement::default()
        }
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

    /// A placement in which the first letter of a node's name is its zone.
    fn zoned(shards: &[&str], nodes: &str) -> Placement {
        let zones = names(nodes).into_iter().map(|node| (node.clone(), node[..1].to_owned()));
        Placement { zones: zones.collect(), ..placement(shards) }
    }

    #[test]
    fn no_plan_gives_a_zone_a_majority_if_that_can_be_avoided() {
        let table: [(&[&str], &str, Option<usize>, &str); 6] = [
            (&["a1 b1 c1", "b1 a1 c1"], "a1 a2 b1 c1", None, "2: +a2 -a1"),
            (&["a1 a2 b1"], "a1 a2 b1 c1", None, "1: +c1 -a2"),
            (&["a1 a2 a3"], "a1 a2 a3 b1 c1", None, "1: +b1 -a2, 1: +c1 -a3"),
            (&["a1 a2 b1"], "a1 a2 b1 b2", None, ""),
            (&["a1 b1 c1"], "a1 a2 a3 b1 b2 c1", Some(5), "1: +a2, 1: +b2"),
            (&["a1 a2 b1 b2 c1"], "a1 a2 b1 b2 c1", Some(3), "1: -a2, 1: -b1"),
        ];
        for (shards, nodes, replicas, expected) in table {
            let moves = zoned(shards, nodes).rebalance(&names(nodes), replicas);
            assert_eq!(describe(&moves), expected, "{shards:?} on {nodes}");
        }
        for (nodes, expected, breaks) in
            [("a1 a2 b1 c1 c2", "1: +c2 -c1", false), ("a1 a2 b1 c1", "1: +a2 -c1", true)]
        {
            let placement = zoned(&["a1 b1 c1"], nodes);
            let moves = placement.evacuate("c1", &names(nodes));
            assert_eq!(
                (describe(&moves), placement.breaks_zones(&moves[0])),
                (expected.into(), breaks)
            );
        }
        let nodes = "a1 a2 a3 b1 c1";
        let mut directory = zoned(&[nodes], nodes);
        assert_eq!(directory.zone_warnings().len(), 1);
        directory.shards =
            directory.shards.into_values().map(|members| (DIRECTORY, members)).collect();
        assert_eq!(describe(&directory.spread_voters(&names(nodes))), "0: -a2, 0: -a3");
    }

    #[test]
    fn the_directory_leaves_the_machines_of_the_first_set_once_there_are_three_sets() {
        let sets = ["a1 b1 c1", "a2 b2 c2", "a3 b3 c3"];
        for (count, expected) in [(1, ""), (2, ""), (3, "0: +a2 -a1, 0: +b3 -b1")] {
            let nodes = sets[..count].join(" ");
            let mut directory = zoned(&sets[..1], &nodes);
            directory.shards = directory.shards.into_values().map(|it| (DIRECTORY, it)).collect();

            let plan = directory.spread_over_units(&zoned(&sets[..count], &nodes), &names(&nodes));
            assert_eq!(describe(&plan), expected);
        }
    }

    #[test]
    fn a_plan_breaks_the_zones_only_if_it_creates_a_majority() {
        for (voters, nodes, is_broken) in [
            ("a1 b1", "a1 b1 c1", false),
            ("a1 b1", "a1 a2 b1", true),
            ("a1 a2", "a1 a2 b1", false),
        ] {
            let placement = zoned(&[voters], nodes);
            let broken = placement.zone_broken_by(&placement.rebalance(&names(nodes), None));
            assert_eq!(broken, is_broken.then(|| (1, "a".to_owned())), "{voters} to {nodes}");
        }
    }

    #[test]
    fn the_shards_of_a_unit_move_together() {
        let units = |shards| Placement { shards_per_unit: 2, ..placement(shards) };
        let (even, nodes) = (units(&["1 2 3", "1 2 3", "2 1 3", "2 1 3"]), names("1 2 3 4"));
        assert_eq!(describe(&even.rebalance(&nodes, None)), "1: +4 -2, 2: +4 -2");
        assert_eq!(describe(&even.evacuate("3", &nodes)), "1: +4 -3, 2: +4 -3, 3: +4 -3, 4: +4 -3");
        assert_eq!(
            describe(&even.move_unit(1, &names("1 4 5"))),
            "3: +4 -2, 4: +4 -2, 3: +5 -3, 4: +5 -3"
        );
        assert_eq!(even.new_unit(&names("1 2 3 4 5 6")), ["4", "5", "6"]);
        let interrupted = units(&["1 3 4", "1 2 3|4", "2 1 3", "2 1 3"]);
        assert_eq!(describe(&interrupted.rebalance(&nodes, None)), "2: +4 -2");
        assert_eq!(
            describe(&interrupted.move_unit(0, &names("1 4 5"))),
            "2: +4 -2, 1: +5 -3, 2: +5 -3"
        );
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
                replica_move.next_change(&placement(&[members]).shards[&1]),
                expected,
                "{members}"
            );
        }
        let remove = ReplicaMove { shard: 1, add: None, remove: Some("3".to_owned()) };
        assert_eq!(
            remove.next_change(&placement(&["1 2|3"]).shards[&1]),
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
            for replica_move in after.rebalance(&nodes, None) {
                let replicas = after.shards[&replica_move.shard].voters.len();
                after.add_to_plan(&mut Vec::new(), replica_move.clone());
                assert!(
                    after.shards[&replica_move.shard].voters.len() >= replicas,
                    "{replica_move:?}"
                );
            }
            let loads: BTreeSet<usize> = nodes.iter().map(|node| after.load(node)).collect();
            assert!(loads.last() <= loads.first().map(|least| least + 1).as_ref(), "{after:?}");
        }
    }
}
