//! Replaces a node automatically when it has been down for too long.
//!
//! ```text
//!  leader of the directory ─ checks all nodes ─> down for too long, and a majority is up?
//!      ─> plan of moves ─> one change per shard and poll: add, promote, remove
//! ```
//!
//! The directory is the shard that all nodes are members of. The next change depends only on
//! the current members. The task can therefore stop at any time, and a deposed leader that still
//! runs it does no harm. Standby nodes, which have no queue shard, are chosen first, because they
//! have the lowest load. A replaced node that returns becomes a standby; no replica moves back.
//!
//! Invariant: nothing is replaced while half or more of the nodes are down, because then the cause
//! is more likely a network partition. No replacement gives a zone a majority of a shard, so the
//! replicas of a zone that is down wait for it, unless a fourth zone can take them.

use std::collections::{BTreeMap, BTreeSet};

use tercet_admin::placement::{MembershipChange, Placement, ReplicaMove, ShardMembers};
use tercet_machine::ShardId;
use tercet_replica::MemberChange;
use tokio::time::{Duration, Instant, sleep};

use crate::node::DownNode;
use crate::service::{self, ClusterPlacement, QueueService};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval is shortened so that a node misses this many polls before it is replaced.
const MIN_POLLS: u32 = 4;
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The gRPC addresses of the nodes, by id.
type Addresses = BTreeMap<u64, String>;

/// Runs on every node, and acts while the node leads the directory. `replace_after` is how long a
/// node may be down. With `None`, no node is ever replaced.
pub(crate) async fn run(service: QueueService, replace_after: Option<Duration>) {
    let Some(replace_after) = replace_after else { return };
    let node = service.node();
    let mut last_response: BTreeMap<u64, Instant> = BTreeMap::new();

    loop {
        sleep(POLL_INTERVAL.min(replace_after / MIN_POLLS)).await;
        let Some(directory) = node.directory().filter(|directory| directory.is_active_leader())
        else {
            // A new leader measures the downtimes from its own first poll.
            last_response.clear();
            node.set_replacement_status(Vec::new());
            continue;
        };

        let nodes: Addresses = directory.members().into_iter().collect();
        let alive = directory.alive_members();
        // The responses are needed only if a node does not answer the directory's heartbeats.
        let responses = if nodes.keys().all(|id| alive.contains(id)) {
            ClusterPlacement::default()
        } else {
            service::cluster_placement(&service, POLL_TIMEOUT).await
        };
        let downtimes = update_downtimes(&mut last_response, &nodes, |id| {
            alive.contains(id) || responses.responding.contains(id)
        });

        let candidates = nodes_to_replace(&downtimes, nodes.len(), Duration::ZERO);
        let replaceable = downtimes
            .iter()
            .filter(|(node, _)| candidates.contains(node) && is_replaceable(**node, &responses))
            .map(|(&node, &downtime)| DownNode { node, downtime, replace_after });
        node.set_replacement_status(replaceable.collect());

        for failed in nodes_to_replace(&downtimes, nodes.len(), replace_after) {
            // One node at a time, because two plans could choose the same standby.
            if advance_replacement(&service, failed, &nodes, &responses).await {
                break;
            }
        }
    }
}

/// Notes the time for each node that `is_up`, and returns for how long each other node has been
/// down.
fn update_downtimes(
    last_response: &mut BTreeMap<u64, Instant>,
    nodes: &Addresses,
    is_up: impl Fn(&u64) -> bool,
) -> BTreeMap<u64, Duration> {
    let now = Instant::now();
    last_response.retain(|id, _| nodes.contains_key(id));

    let mut downtimes = BTreeMap::new();
    for id in nodes.keys() {
        let last_response_at = last_response.entry(*id).or_insert(now);
        if is_up(id) {
            *last_response_at = now;
        } else {
            downtimes.insert(*id, now.duration_since(*last_response_at));
        }
    }
    downtimes
}

fn nodes_to_replace(
    downtimes: &BTreeMap<u64, Duration>,
    node_count: usize,
    replace_after: Duration,
) -> Vec<u64> {
    let is_majority_up = downtimes.len() * 2 < node_count;
    if !is_majority_up {
        return Vec::new();
    }

    let overdue = downtimes.iter().filter(|(_, downtime)| **downtime >= replace_after);
    overdue.map(|(node, _)| *node).collect()
}

/// Plans how to move the failed node's replicas to nodes that are up.
fn plan_moves(placement: &Placement, failed: &str, live: &BTreeSet<String>) -> Vec<ReplicaMove> {
    let mut moves = placement.evacuate(failed, live);
    moves.retain(|next| next.add.is_none() || !placement.breaks_zones(next));
    moves
}

/// Whether another node can take a replica of this one.
fn is_replaceable(failed: u64, responses: &ClusterPlacement) -> bool {
    plan_replacement(failed, responses).moves.iter().any(|next| next.add.is_some())
}

/// How a node is replaced.
struct Replacement {
    moves: Vec<ReplicaMove>,
    /// The present members of the shards.
    shards: BTreeMap<u32, ShardMembers>,
}

fn plan_replacement(failed: u64, responses: &ClusterPlacement) -> Replacement {
    let failed_name = failed.to_string();
    let live_nodes = responses.responding.iter().map(u64::to_string).collect();

    // The failed node stays a learner of the directory, so that it can return as a standby.
    let mut directory = responses.directory.clone();
    directory.shards.retain(|_, members| members.voters.contains(&failed_name));

    let mut replacement = Replacement { moves: Vec::new(), shards: BTreeMap::new() };
    for placement in [directory, responses.queues.clone()] {
        replacement.moves.extend(plan_moves(&placement, &failed_name, &live_nodes));
        replacement.shards.extend(placement.shards);
    }
    replacement
}

/// Makes the next change in each shard of the failed node. Returns false if none is possible.
async fn advance_replacement(
    service: &QueueService,
    failed: u64,
    nodes: &Addresses,
    responses: &ClusterPlacement,
) -> bool {
    let failed_name = failed.to_string();
    let Replacement { moves, shards } = plan_replacement(failed, responses);

    let mut is_in_progress = false;
    for replica_move in moves {
        let shard = replica_move.shard;
        let Some(members) = shards.get(&shard) else { continue };

        // A shard normally has an odd number of voters, so an even number means that the successor
        // was already promoted. The failed node is not removed from the voters until it has a
        // successor.
        let has_successor = replica_move.add.is_some() || members.voters.len().is_multiple_of(2);
        if !has_successor && members.voters.contains(&failed_name) {
            continue;
        }

        let Some(change) = replica_move.next_change(members) else { continue };
        let Some(change) = to_member_change(shard, change, nodes) else { continue };

        is_in_progress = true;
        match service::change_member(service, ShardId(shard), change.clone()).await {
            Ok(()) => tracing::warn!(failed, shard, ?change, "replacing a node that is down"),
            // For example, a learner that has not caught up yet is promoted at a later poll.
            Err(error) => {
                tracing::info!(failed, shard, ?change, %error, "replacement will be retried");
            }
        }
    }
    is_in_progress
}

fn to_member_change(
    shard: u32,
    change: MembershipChange<'_>,
    nodes: &Addresses,
) -> Option<MemberChange> {
    match change {
        MembershipChange::Add(node) => {
            let node = node.parse().ok()?;
            Some(MemberChange::Add { node, address: nodes.get(&node)?.clone() })
        }
        MembershipChange::Promote(node) => Some(MemberChange::Promote { node: node.parse().ok()? }),
        MembershipChange::Remove(node) if shard == ShardId::DIRECTORY.0 => {
            Some(MemberChange::Demote { node: node.parse().ok()? })
        }
        MembershipChange::Remove(node) => Some(MemberChange::Remove { node: node.parse().ok()? }),
        // A node that is down leads no shard.
        MembershipChange::TransferLeader => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The downtimes of nodes in seconds, the number of nodes, and the nodes to replace.
    type Row = (&'static [(u64, u64)], usize, &'static [u64]);

    #[test]
    fn no_replacement_is_announced_without_a_further_node() {
        let voters = ["1", "2", "3"].map(str::to_owned).into();
        let members = ShardMembers { leader: "1".to_owned(), voters, learners: BTreeSet::new() };
        let mut responses = ClusterPlacement { responding: [1, 2].into(), ..Default::default() };
        responses.queues.shards.insert(1, members);
        assert!(!is_replaceable(3, &responses));
        responses.responding.insert(4);
        assert!(is_replaceable(3, &responses));
    }

    #[test]
    fn a_node_is_replaced_after_the_limit_if_a_majority_is_up() {
        let table: [Row; 7] = [
            (&[], 4, &[]),
            (&[(2, 599)], 4, &[]),
            (&[(2, 600)], 4, &[2]),
            (&[(2, 700), (3, 900)], 5, &[2, 3]),
            (&[(2, 700), (3, 1)], 5, &[2]),
            // Half of the nodes are down.
            (&[(2, 700), (3, 1)], 4, &[]),
            (&[(2, 700)], 2, &[]),
        ];
        for (downtimes, nodes, expected) in table {
            let downtimes = downtimes
                .iter()
                .map(|(node, seconds)| (*node, Duration::from_secs(*seconds)))
                .collect();
            assert_eq!(
                nodes_to_replace(&downtimes, nodes, Duration::from_secs(600)),
                expected,
                "{downtimes:?} of {nodes}"
            );
        }
    }
}
