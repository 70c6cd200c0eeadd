//! Decides whether a node may stop or be drained, and which leaders of shards should move. A
//! drained node leads only while no other can. The functions only read the statuses of the nodes
//! and make no calls.
//!
//! Invariant: a node may stop only if every shard keeps a majority of voters that are up and have
//! the committed entries.

use std::collections::{BTreeMap, BTreeSet};

use tercet_admin::health::is_behind;
use tercet_proto::admin::v1::{DiskHealth, Role, ShardStatus, StatusReply};

use crate::admin::{NodeView, known_shards, placement, responding};

/// The leader of a shard, and its view of the shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShardLeader<'a> {
    node: &'a str,
    pub(super) status: &'a ShardStatus,
}

/// A planned move of a shard's leadership from one node to another.
#[derive(Debug)]
pub(super) struct LeaderTransfer {
    pub(super) shard: u32,
    pub(super) from: String,
    pub(super) to: String,
}

/// A node's replica of a shard.
pub(super) fn replica(status: &StatusReply, shard: u32) -> Option<&ShardStatus> {
    status.shards.iter().find(|replica| replica.shard == shard)
}

/// Every known shard with its leader.
pub(super) fn shards(views: &[NodeView]) -> BTreeMap<u32, Option<ShardLeader<'_>>> {
    let mut shards: BTreeMap<u32, Option<ShardLeader<'_>>> = BTreeMap::new();
    for (node, status) in responding(views) {
        for replica in &status.shards {
            let leader = shards.entry(replica.shard).or_default();
            // If two nodes claim to lead, the one with the later term counts.
            let is_newer = leader.is_none_or(|leader| leader.status.term < replica.term);
            if replica.role() == Role::Leader && is_newer {
                *leader = Some(ShardLeader { node, status: replica });
            }
        }
    }
    shards
}

/// The voters of a shard that are up and have its committed entries.
fn caught_up_voters<'a>(views: &'a [NodeView], leader: &ShardLeader<'_>) -> BTreeSet<&'a str> {
    let voters = voters(leader.status);
    let caught_up = responding(views).filter(|(node, status)| {
        voters.contains(node) && is_caught_up(node, status, leader.status)
    });
    caught_up.map(|(node, _)| node).collect()
}

/// Whether a node has a working replica of the leader's shard, with the committed entries.
fn is_caught_up(node: &str, status: &StatusReply, leader: &ShardStatus) -> bool {
    let Some(replica) = replica(status, leader.shard) else { return false };
    matches!(replica.role(), Role::Leader | Role::Follower)
        && replica.halted.is_empty()
        && replica.repairing.is_empty()
        && !replica.cut_off
        && !is_behind(node, replica, leader)
}

fn drained_nodes(views: &[NodeView]) -> BTreeSet<&str> {
    responding(views).filter(|(_, status)| status.drained).map(|(node, _)| node).collect()
}

/// The health of a node's disk, if the node has responded. A greater value is worse.
fn disk_health(views: &[NodeView], node: &str) -> Option<DiskHealth> {
    responding(views).find(|(name, _)| *name == node).map(|(_, status)| status.disk_health())
}

/// The voters of a shard that are caught up and not drained.
fn possible_leaders<'a>(views: &'a [NodeView], leader: &ShardLeader<'_>) -> BTreeSet<&'a str> {
    &caught_up_voters(views, leader) - &drained_nodes(views)
}

fn voters(status: &ShardStatus) -> BTreeSet<&str> {
    let voters = status.members.iter().filter(|member| member.is_voter);
    voters.map(|member| member.node.as_str()).collect()
}

/// Reasons why a node must not stop now.
pub(super) fn stop_blockers(views: &[NodeView], node: &str) -> Vec<String> {
    let shards = shards(views);
    let mut reasons = Vec::new();
    if shards.is_empty() {
        reasons.push("no node responds".to_owned());
    }

    for (shard, leader) in shards {
        let Some(leader) = leader else {
            reasons.push(format!("shard {shard} has no leader"));
            continue;
        };
        let voters = voters(leader.status);
        if !voters.contains(node) {
            continue;
        }

        let remaining =
            caught_up_voters(views, &leader).into_iter().filter(|other| *other != node).count();
        if remaining <= voters.len() / 2 {
            let total = voters.len();
            reasons.push(format!(
                "shard {shard}: only {remaining} of {total} voters would be up and caught up"
            ));
        }
    }
    reasons
}

/// Whether a node is the only voter of a shard. Then no wait makes it safe to stop.
pub(super) fn is_only_voter(views: &[NodeView], node: &str) -> bool {
    let mut leaders = shards(views).into_values().flatten();
    leaders.any(|leader| voters(leader.status) == BTreeSet::from([node]))
}

/// Reasons why a node must not be drained now: the other nodes must be able to lead its shards,
/// also when one of them fails.
pub(super) fn drain_blockers(views: &[NodeView], node: &str) -> Vec<String> {
    let mut reasons = Vec::new();
    for (shard, leader) in shards(views) {
        let Some(leader) = leader else {
            reasons.push(format!("shard {shard} has no leader"));
            continue;
        };

        let remaining =
            possible_leaders(views, &leader).into_iter().filter(|other| *other != node).count();
        let voters = voters(leader.status).len();
        if remaining <= voters / 2 && voters > 1 {
            reasons.push(format!("shard {shard}: only {remaining} voters would be able to lead"));
        }
    }
    reasons
}

/// Why the leadership of a shard cannot move to `node`. If `node` is `None`, it only checks that
/// the shard exists. Returns `None` if the statuses show no obstacle.
pub(super) fn transfer_blocker(
    views: &[NodeView],
    shard: u32,
    node: Option<&str>,
) -> Option<String> {
    if responding(views).next().is_some() && !known_shards(views).contains(&shard) {
        return Some(format!("shard {shard} not found"));
    }

    let node = node?;
    let Some((_, status)) = responding(views).find(|(name, _)| *name == node) else {
        return Some(format!("node {node} is not up"));
    };
    if status.drained {
        return Some(format!("node {node} is drained; undo with: tercet node undrain {node}"));
    }

    let leader = shards(views).remove(&shard).flatten()?;
    if !voters(leader.status).contains(node) {
        return Some(format!("node {node} is not a voter of shard {shard}"));
    }
    None
}

/// Who leads a shard, and who could.
struct Leadership<'a> {
    leader: &'a str,
    candidates: BTreeSet<&'a str>,
}

/// The transfers that even out the number of shards that the nodes lead. Only voters that are
/// caught up and not drained get a leadership.
pub(super) fn leader_transfers(views: &[NodeView]) -> Vec<LeaderTransfer> {
    let shards_per_unit = placement(views).shards_per_unit();

    // Only the first shard of each unit is balanced.
    let mut first_shards = BTreeMap::new();
    let mut other_shards = BTreeMap::new();
    for (shard, leader) in shards(views) {
        let Some(leader) = leader else { continue };
        // A leader refuses to hand over to a node with a worse disk.
        let own_disk = disk_health(views, leader.node);
        let mut candidates = possible_leaders(views, &leader);
        candidates.retain(|node| disk_health(views, node) <= own_disk);

        let leadership = Leadership { leader: leader.node, candidates };
        if first_of_unit(shard, shards_per_unit) == shard {
            first_shards.insert(shard, leadership);
        } else {
            other_shards.insert(shard, leadership);
        }
    }
    let mut transfers = even_out(&mut first_shards, &drained_nodes(views));

    // The other shards of a unit get the leader of its first.
    for (shard, Leadership { leader, candidates }) in other_shards {
        let Some(first) = first_shards.get(&first_of_unit(shard, shards_per_unit)) else {
            continue;
        };
        if first.leader != leader && candidates.contains(first.leader) {
            transfers.push(LeaderTransfer {
                shard,
                from: leader.to_owned(),
                to: first.leader.to_owned(),
            });
        }
    }
    transfers
}

/// Units begin at shard 1. The directory, shard 0, stands alone.
const fn first_of_unit(shard: u32, shards_per_unit: u32) -> u32 {
    shard - shard.saturating_sub(1) % shards_per_unit
}

/// Plans transfers until none improves the balance, and records the new leaders in `shards`.
fn even_out(
    shards: &mut BTreeMap<u32, Leadership<'_>>,
    drained: &BTreeSet<&str>,
) -> Vec<LeaderTransfer> {
    let mut transfers = Vec::new();

    // Each transfer makes the counts more even, so the loop ends long before this bound.
    for _ in 0..shards.len() * shards.len() {
        let Some((shard, to)) = best_transfer(shards, drained) else { break };
        if let Some(leadership) = shards.get_mut(&shard) {
            let from = std::mem::replace(&mut leadership.leader, to);
            transfers.push(LeaderTransfer { shard, from: from.to_owned(), to: to.to_owned() });
        }
    }
    transfers
}

/// The shard whose leader should move next, and its new leader.
fn best_transfer<'a>(
    shards: &BTreeMap<u32, Leadership<'a>>,
    drained: &BTreeSet<&str>,
) -> Option<(u32, &'a str)> {
    let mut shards_led: BTreeMap<&str, usize> = BTreeMap::new();
    for leadership in shards.values() {
        *shards_led.entry(leadership.leader).or_default() += 1;
    }
    let count = |node: &str| shards_led.get(node).copied().unwrap_or(0);

    let mut improvements = Vec::new();
    for (&shard, Leadership { leader, candidates }) in shards {
        let Some(to) = candidates.iter().copied().min_by_key(|node| count(node)) else { continue };
        if drained.contains(leader) || count(to) + 1 < count(leader) {
            improvements.push((shard, to));
        }
    }

    // Taking from the node with the most leaderships keeps the number of transfers low.
    improvements.into_iter().max_by_key(|(shard, _)| {
        let from = shards[shard].leader;
        (drained.contains(from), count(from))
    })
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::Member;

    use super::*;

    /// Nodes with shards 0, 1, … that are led by `leaders`; the nodes in `behind` lack entries.
    fn views(nodes: &[&str], leaders: &[&str], behind: &[&str], drained: &[&str]) -> Vec<NodeView> {
        let member =
            |node: &&str| Member { node: (*node).to_owned(), is_voter: true, ..Member::default() };
        let members: Vec<Member> = nodes.iter().map(member).collect();
        let shard = |node: &str, shard: usize, leader: &str| ShardStatus {
            shard: u32::try_from(shard).expect("few shards"),
            role: if node == leader { Role::Leader } else { Role::Follower }.into(),
            term: 1,
            committed_index: 1000,
            behind: behind.contains(&node),
            leader: leader.to_owned(),
            members: if node == leader { members.clone() } else { Vec::new() },
            ..ShardStatus::default()
        };
        let view = |node: &&str| {
            let shards = leaders.iter().enumerate();
            let shards = shards.map(|(number, leader)| shard(node, number, leader)).collect();
            let (name, drained) = ((*node).to_owned(), drained.contains(node));
            let status = StatusReply { node: name, shards, drained, ..StatusReply::default() };
            NodeView { node: (*node).to_owned(), reply: Ok(status) }
        };
        nodes.iter().map(view).collect()
    }

    fn with_node_down(mut views: Vec<NodeView>, dead: &str) -> Vec<NodeView> {
        let view = views.iter_mut().find(|view| view.node == dead).expect("a known node");
        *view = crate::admin::tests::down(dead);
        views
    }

    #[test]
    fn a_node_may_stop_if_a_majority_of_caught_up_voters_remains() {
        let three = || views(&["1", "2", "3"], &["1", "2"], &[], &[]);
        assert!(stop_blockers(&three(), "1").is_empty());
        assert_eq!(stop_blockers(&with_node_down(three(), "3"), "2").len(), 2);
        assert!(stop_blockers(&with_node_down(three(), "3"), "3").is_empty(), "it is down already");
        let reason = ["shard 0: only 1 of 3 voters would be up and caught up"];
        let lagging = views(&["1", "2", "3"], &["1"], &["3"], &[]);
        assert_eq!(stop_blockers(&lagging, "2"), reason);
        assert!(stop_blockers(&lagging, "3").is_empty());
        let mut damaged = three();
        if let Ok(status) = &mut damaged[2].reply {
            status.shards[0].repairing = "a body".to_owned();
        }
        assert_eq!(stop_blockers(&damaged, "2"), reason);
        assert_eq!(stop_blockers(&with_node_down(three(), "1"), "9")[0], "shard 0 has no leader");
        assert_eq!(stop_blockers(&[], "1"), ["no node responds"]);
        let five = views(&["1", "2", "3", "4", "5"], &["1"], &[], &[]);
        assert!(stop_blockers(&with_node_down(five, "5"), "4").is_empty());
    }

    #[test]
    fn the_only_voter_of_a_shard_never_becomes_safe_to_stop() {
        let one = views(&["1"], &["1", "1"], &[], &[]);
        assert!(is_only_voter(&one, "1") && !stop_blockers(&one, "1").is_empty());
        assert!(!is_only_voter(&one, "2"));
        let three = views(&["1", "2", "3"], &["1"], &[], &[]);
        assert!(
            !is_only_voter(&with_node_down(with_node_down(three, "2"), "3"), "1"),
            "the others may return"
        );
        assert!(!is_only_voter(&[], "1"));
    }

    #[test]
    fn a_minority_may_be_drained() {
        let three = views(&["1", "2", "3"], &["1"], &[], &[]);
        assert!(drain_blockers(&three, "1").is_empty());
        let one_drained = views(&["1", "2", "3"], &["1"], &[], &["2"]);
        assert_eq!(drain_blockers(&one_drained, "3").len(), 1);
        assert!(drain_blockers(&one_drained, "2").is_empty(), "it is drained already");
    }

    #[test]
    fn a_leader_must_be_up_and_vote_and_not_be_drained() {
        let mut views = with_node_down(views(&["1", "2", "3", "4"], &["1"], &[], &["3"]), "4");
        let check = |views: &[NodeView], shard, node, reason: &str| {
            let blocker = transfer_blocker(views, shard, node).unwrap_or_default();
            assert_eq!(blocker, reason, "{shard} {node:?}");
        };
        check(&views, 0, None, "");
        check(&views, 0, Some("2"), "");
        check(&views, 7, None, "shard 7 not found");
        check(&views, 0, Some("3"), "node 3 is drained; undo with: tercet node undrain 3");
        check(&views, 0, Some("4"), "node 4 is not up");
        check(&views, 0, Some("9"), "node 9 is not up");
        if let Ok(leader) = &mut views[0].reply {
            leader.shards[0].members.truncate(1);
        }
        check(&views, 0, Some("2"), "node 2 is not a voter of shard 0");
        check(&[], 0, None, "");
    }

    #[test]
    fn leaders_are_spread_over_the_nodes_that_may_lead() {
        let check = |leaders: &[&str], drained: &[&str], expected: usize| {
            let views = views(&["1", "2", "3"], leaders, &[], drained);
            let transfers = leader_transfers(&views);
            assert_eq!(transfers.len(), expected, "{leaders:?} {drained:?}: {transfers:?}");
            assert!(transfers.iter().all(|transfer| !drained.contains(&transfer.to.as_str())));
        };
        check(&["1", "2", "3"], &[], 0);
        check(&["1", "1", "1"], &[], 2);
        check(&["1", "1"], &[], 1);
        check(&["1", "1", "2", "2", "2", "2"], &[], 2);
        check(&["1", "2", "2"], &["1"], 1);
        check(&["1"], &["1"], 1);
    }
}
