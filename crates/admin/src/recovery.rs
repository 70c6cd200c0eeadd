//! Decides which shards have lost their majority with some nodes, and which replica continues each.

use std::collections::BTreeSet;

use tercet_proto::admin::v1::{Role, ShardStatus, StatusReply};

use crate::health::{NodeState, known_shards};

/// What becomes of a shard that has lost its majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardLoss {
    /// The shard.
    pub shard: u32,
    /// The replica with the most recent log, or `None` if no usable one is left.
    pub survivor: Option<Survivor>,
}

/// The replica from which a shard continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// Its node.
    pub node: String,
    /// The last entry of its log. Later ones are lost.
    pub last_index: u64,
    /// The time of its last applied entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The shards that cannot elect a leader without the `lost` nodes, the directory first. `statuses`
/// must be those of all other nodes of one kind of server.
#[must_use]
pub fn find_losses(statuses: &[&StatusReply], lost: &BTreeSet<String>) -> Vec<ShardLoss> {
    let shards = known_shards(statuses.iter().copied());
    shards.into_iter().filter_map(|shard| find_loss(shard, statuses, lost)).collect()
}

/// Returns `None` if the shard still has a majority.
fn find_loss(shard: u32, statuses: &[&StatusReply], lost: &BTreeSet<String>) -> Option<ShardLoss> {
    let replicas = statuses.iter().flat_map(|status| {
        let replicas = status.shards.iter().filter(move |replica| replica.shard == shard);
        replicas.map(|replica| (&status.node, replica))
    });
    let best = replicas
        .filter(|(_, replica)| is_usable(replica))
        .max_by_key(|(_, replica)| (replica.last_term, replica.last_index, replica.applied_index));
    let Some((node, replica)) = best else { return Some(ShardLoss { shard, survivor: None }) };

    // The best replica may have missed the removal of a voter, which has deleted its replica since.
    let without_replica = statuses.iter().filter(|status| !has_replica(status, shard));
    let gone: BTreeSet<&String> = without_replica.map(|status| &status.node).chain(lost).collect();
    if keeps_majority(replica, &gone) {
        return None;
    }

    let survivor =
        Survivor { node: node.clone(), last_index: replica.last_index, time_ms: replica.time_ms };
    Some(ShardLoss { shard, survivor: Some(survivor) })
}

/// Whether a shard could continue from this replica.
fn is_usable(replica: &ShardStatus) -> bool {
    replica.last_index > 0 && replica.role() != Role::Stopped && !replica.damaged
}

/// The shards that have no majority while some nodes are down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingMajority {
    /// These shards, the directory first.
    pub shards: Vec<u32>,
    /// The command that shows how they would be recovered.
    pub command: String,
}

impl MissingMajority {
    /// Looks at all nodes of one kind of server. Returns `None` if no shard needs the nodes that
    /// are down.
    #[must_use]
    pub fn find<E>(nodes: &[NodeState<E>]) -> Option<Self> {
        let statuses: Vec<_> =
            nodes.iter().filter_map(|(_, status)| status.as_ref().ok()).collect();
        let down = nodes.iter().filter(|(_, status)| status.is_err());
        let down: Vec<String> = down.map(|(node, _)| (*node).to_owned()).collect();
        if down.is_empty() {
            return None;
        }

        // A replica that was down may still list a member that has left the cluster since.
        let members =
            statuses.iter().flat_map(|status| &status.shards).flat_map(|replica| &replica.members);
        let unknown = members.filter(|member| nodes.iter().all(|(node, _)| *node != member.node));
        let absent = unknown.map(|member| &member.node).chain(&down).cloned().collect();

        let mut losses = find_losses(&statuses, &absent);
        // If all its replicas are empty or stopped, a shard is new, or has another problem.
        losses.retain(|loss| {
            loss.survivor.is_some()
                || !statuses.iter().any(|status| has_replica(status, loss.shard))
        });
        if losses.is_empty() {
            return None;
        }

        Some(Self {
            shards: losses.iter().map(|loss| loss.shard).collect(),
            command: format!("tercet recover --lost {} --dry-run", down.join(",")),
        })
    }
}

fn has_replica(status: &StatusReply, shard: u32) -> bool {
    status.shards.iter().any(|replica| replica.shard == shard)
}

fn keeps_majority(replica: &ShardStatus, gone: &BTreeSet<&String>) -> bool {
    let voters = replica.members.iter().filter(|member| member.is_voter);
    let remaining = voters.clone().filter(|voter| !gone.contains(&voter.node)).count();
    remaining > voters.count() / 2
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::Member;

    use super::*;

    /// A node with a replica of shard 1, whose voters are 1 to 5. It knows of shard 2.
    fn node(name: &str, last_term: u64, last_index: u64) -> StatusReply {
        let voter =
            |node: u32| Member { node: node.to_string(), is_voter: true, ..Member::default() };
        let replica = ShardStatus {
            shard: 1,
            last_term,
            last_index,
            members: (1..=5).map(voter).collect(),
            ..ShardStatus::default()
        };
        let (node, shards) = (name.to_owned(), vec![replica]);
        StatusReply { node, shards, remote_shards: vec![2], ..StatusReply::default() }
    }

    #[test]
    fn a_voter_that_has_deleted_its_replica_does_not_count() {
        let (survivor, voter) = (node("5", 8, 80), node("3", 8, 70));
        let lost = ["1", "2"].map(str::to_owned).into();
        let removed = StatusReply { shards: Vec::new(), ..node("4", 0, 0) };
        for (fourth, expected) in [(node("4", 8, 70), 2), (removed, 1)] {
            assert_eq!(find_losses(&[&voter, &fourth, &survivor], &lost)[0].shard, expected);
        }
    }

    #[test]
    fn a_voter_that_has_left_the_cluster_is_missing_but_not_called_lost() {
        let down = Err("timeout".to_owned());
        let [fourth, fifth] = ["4", "5"].map(|name| Ok(node(name, 8, 80)));
        let nodes = [("1", &down), ("2", &down), ("4", &fourth), ("5", &fifth)];
        let missing = MissingMajority::find(&nodes).expect("two of five voters are left");
        assert_eq!(missing.shards, [1, 2]);
        assert_eq!(missing.command, "tercet recover --lost 1,2 --dry-run");
    }

    #[test]
    fn a_damaged_replica_is_no_survivor() {
        let mut damaged = node("4", 8, 90);
        damaged.shards[0].damaged = true;
        let lost = ["1", "2", "3"].map(str::to_owned).into();

        let loss = find_losses(&[&damaged, &node("5", 8, 80)], &lost).remove(0);
        assert_eq!(loss.survivor.map(|it| it.node).as_deref(), Some("5"));
    }

    #[test]
    fn the_latest_term_wins_over_the_longest_log() {
        let (longer, later) = (node("4", 7, 90), node("5", 8, 80));
        let losses = |lost: &[&str]| {
            let lost = lost.iter().map(|node| (*node).to_owned()).collect();
            let losses = find_losses(&[&longer, &later], &lost).into_iter();
            losses.map(|it| (it.shard, it.survivor.map(|it| it.node))).collect::<Vec<_>>()
        };
        assert_eq!(losses(&["1", "2", "3"]), [(1, Some("5".to_owned())), (2, None)]);
        assert_eq!(losses(&["1", "2"]), [(2, None)]);
    }
}
