//! Decides which shards have lost their majority with some nodes, and which replica continues each.

use std::collections::BTreeSet;

use tercet_proto::admin::v1::{Role, ShardStatus, StatusReply};

use crate::health::known_shards;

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

/// The shards that cannot elect a leader without the `lost` nodes, the directory first. `statuses` must be those
/// of all other nodes of one kind of server.
#[must_use]
pub fn find_losses(statuses: &[&StatusReply], lost: &BTreeSet<String>) -> Vec<ShardLoss> {
    let loss_of = |shard: u32| {
        let replicas = statuses.iter().flat_map(|status| {
            let replicas = status.shards.iter().filter(move |replica| replica.shard == shard);
            replicas.map(|replica| (&status.node, replica))
        });
        let usable = replicas.filter(|(_, it)| it.last_index > 0 && it.role() != Role::Stopped);
        let best = usable.max_by_key(|(_, it)| (it.last_term, it.last_index, it.applied_index));
        if best.is_some_and(|(_, replica)| keeps_majority(replica, lost)) {
            return None;
        }
        let survivor = best.map(|(node, replica)| Survivor {
            node: node.clone(),
            last_index: replica.last_index,
            time_ms: replica.time_ms,
        });
        Some(ShardLoss { shard, survivor })
    };
    known_shards(statuses.iter().copied()).into_iter().filter_map(loss_of).collect()
}

fn keeps_majority(replica: &ShardStatus, lost: &BTreeSet<String>) -> bool {
    let voters = replica.members.iter().filter(|member| member.is_voter);
    voters.clone().filter(|voter| !lost.contains(&voter.node)).count() > voters.count() / 2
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
