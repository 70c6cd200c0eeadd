//! Moves replicas of shards between nodes. [`tercet_admin::placement`] plans the
//! moves, and this module carries them out.
//!
//! ```text
//!  statuses ─> placement ─> moves ─> add ─ catch up ─ promote ─ (transfer the leader) ─ remove
//! ```
//!
//! The directory, the shard that maps names to shards, is handled separately. Every node
//! replicates it, but at most five vote.
//!
//! Invariant: a replica is removed only after its replacement has become a voter.

use std::collections::BTreeSet;

use tercet_admin::placement::{
    DIRECTORY, MembershipChange, Placement, REPLICAS, ReplicaMove, ShardMembers,
};
use tokio::time::{Instant, sleep};

use super::members::{Members, ShardChange};
use crate::admin::{NodeView, known_shards, placement, responding};
use crate::cluster_dir::NodeEntry;
use crate::error::Error;
use crate::limits::{CHANGE_TIMEOUT, STATUS_POLL_INTERVAL};
use crate::output::{Progress, note};

/// Waits until every shard has a leader. Returns the statuses of the nodes and the placement.
/// Fails if a shard stays without a leader for `CHANGE_TIMEOUT`.
pub(super) async fn wait_for_placement(
    members: &Members<'_>,
) -> Result<(Vec<NodeView>, Placement), Error> {
    let until = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let views = members.statuses().await;
        let placement = placement(&views);
        let reason = match leaderless_shard(&views, &placement) {
            Some(shard) => format!("shard {shard} has no leader"),
            None if placement.shards.is_empty() => "no node responds".to_owned(),
            None => return Ok((views, placement)),
        };

        if Instant::now() > until {
            return Err(Error::Other(reason));
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }
}

/// A shard without a leader.
fn leaderless_shard(views: &[NodeView], placement: &Placement) -> Option<u32> {
    let mut shards = known_shards(views).into_iter();
    shards.find(|shard| *shard != DIRECTORY && !placement.shards.contains_key(shard))
}

pub(super) fn responding_nodes(views: &[NodeView]) -> BTreeSet<String> {
    views.iter().filter(|view| view.reply.is_ok()).map(|view| view.node.clone()).collect()
}

/// Whether a recovery has given up `node`.
pub(super) fn is_given_up(views: &[NodeView], node: &str) -> bool {
    responding(views).flat_map(|(_, status)| &status.given_up_nodes).any(|lost| lost == node)
}

/// Applies the moves in order. After an error, repeating the command resumes them.
pub(super) async fn apply_moves(
    members: &Members<'_>,
    moves: &[ReplicaMove],
    progress: &mut Progress,
) -> Result<(), Error> {
    for (index, replica_move) in moves.iter().enumerate() {
        let shard = replica_move.shard;
        while let Some(change) = replica_move.next_change(&members.shard_members(shard).await?) {
            match change {
                MembershipChange::Add(node) => {
                    let grpc = members.address(node)?;
                    members.change(shard, ShardChange::Add { node, grpc }).await?;
                }
                MembershipChange::Promote(node) => {
                    members.wait_for_catch_up(shard, node, progress).await?;
                    members.change(shard, ShardChange::Promote { node }).await?;
                }
                MembershipChange::TransferLeader => {
                    members.transfer_leader(shard, None).await?;
                }
                MembershipChange::Remove(node) => {
                    let keep_as_learner = false;
                    members.change(shard, ShardChange::Remove { node, keep_as_learner }).await?;
                }
            }
        }

        progress.note(&format!(
            "{} ({} of {})",
            describe_move(replica_move),
            index + 1,
            moves.len()
        ));
    }
    Ok(())
}

fn describe_move(replica_move: &ReplicaMove) -> String {
    let mut text = format!("shard {}", replica_move.shard);
    if let Some(node) = &replica_move.add {
        text += &format!(", added node {node}");
    }
    if let Some(node) = &replica_move.remove {
        text += &format!(", removed node {node}");
    }
    text
}

/// Adds a node to the directory shard as a learner. Promotes it if that shard has fewer than
/// `REPLICAS` voters.
pub(super) async fn join_directory(
    members: &Members<'_>,
    entry: &NodeEntry,
    progress: &mut Progress,
) -> Result<(), Error> {
    let node = entry.node.as_str();
    if is_given_up(&members.statuses().await, node) {
        return Err(Error::Other(format!("node {node} was given up as lost; use a new number")));
    }

    members.change(DIRECTORY, ShardChange::Add { node, grpc: &entry.grpc }).await?;
    members.wait_for_catch_up(DIRECTORY, node, progress).await?;
    if members.shard_members(DIRECTORY).await?.voters.len() < REPLICAS {
        members.change(DIRECTORY, ShardChange::Promote { node }).await?;
    }
    Ok(())
}

/// Removes a node from the directory. If a voter must replace it, `successor` or any node that is
/// up is promoted first.
pub(super) async fn leave_directory(
    members: &Members<'_>,
    node: &str,
    successor: Option<&str>,
) -> Result<(), Error> {
    let directory = directory(members).await?;
    let candidates = match successor {
        Some(successor) => [successor.to_owned()].into(),
        None => responding_nodes(&members.statuses().await),
    };
    let moves = directory.evacuate(node, &candidates);
    apply_moves(members, &moves, &mut Progress::default()).await
}

/// The placement of the directory. Fails if it has no leader for a long time.
async fn directory(members: &Members<'_>) -> Result<Placement, Error> {
    let current = members.shard_members(DIRECTORY).await?;
    let views = members.statuses().await;
    let mut directory = Placement::of_directory(responding(&views).map(|(_, status)| status));
    directory.shards.insert(DIRECTORY, current);
    Ok(directory)
}

/// The members of the directory that respond.
pub(super) async fn live_nodes(members: &Members<'_>) -> Result<BTreeSet<String>, Error> {
    let ShardMembers { voters, learners, .. } = members.shard_members(DIRECTORY).await?;
    let mut nodes = responding_nodes(&members.statuses().await);
    nodes.retain(|node| voters.contains(node) || learners.contains(node));
    Ok(nodes)
}

/// Changes the voters of the directory, so that no zone has a majority of them.
pub(super) async fn spread_directory(members: &Members<'_>) -> Result<(), Error> {
    let moves = directory(members).await?.spread_voters(&live_nodes(members).await?);
    change_directory_voters(members, moves).await?;
    spread_directory_over_sets(members).await
}

/// Changes the voters of the payment server's directory, so that users can sign up while the
/// machines of one set are down.
pub(super) async fn spread_directory_over_sets(members: &Members<'_>) -> Result<(), Error> {
    let sets = placement(&members.statuses().await);
    if sets.shards_per_unit() == 1 {
        return Ok(());
    }

    let moves = directory(members).await?.spread_over_units(&sets, &live_nodes(members).await?);
    change_directory_voters(members, moves).await
}

async fn change_directory_voters(
    members: &Members<'_>,
    moves: Vec<ReplicaMove>,
) -> Result<(), Error> {
    for ReplicaMove { shard, add, remove } in moves {
        if let Some(node) = &add {
            members.change(shard, ShardChange::Promote { node }).await?;
        }
        if let Some(node) = &remove {
            if members.shard_members(shard).await?.leader == *node {
                members.transfer_leader(shard, None).await?;
            }
            members.change(shard, ShardChange::Remove { node, keep_as_learner: true }).await?;
        }
    }
    Ok(())
}

/// The rule that no change of the nodes gives a zone a majority of a shard's voters.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ZoneRule {
    /// Go on although one zone would get a majority of a shard, which then stops when that zone
    /// fails.
    #[arg(long)]
    force: bool,
}

impl ZoneRule {
    /// Fails if `moves` break the rule, unless that is forced.
    pub(super) fn check(self, placement: &Placement, moves: &[ReplicaMove]) -> Result<(), Error> {
        if self.force {
            return Ok(());
        }
        let Some((shard, zone)) = placement.zone_broken_by(moves) else { return Ok(()) };

        Err(Error::Other(format!(
            "zone {zone} would hold a majority of shard {shard}, so no replica was moved; use a node \
             of another zone, or repeat the command with --force"
        )))
    }
}

/// Prints a warning for each shard that would not survive the loss of a zone.
pub(super) async fn warn_of_zones(members: &Members<'_>) {
    let views = members.statuses().await;
    let directory = Placement::of_directory(responding(&views).map(|(_, status)| status));
    for warning in [directory.zone_warnings(), placement(&views).zone_warnings()].concat() {
        note(&format!("warning: {warning}"));
    }
}

/// Plans the move of every replica on `node` to `successor`.
pub(super) fn replacement_moves(
    placement: &Placement,
    node: &str,
    successor: &str,
) -> Vec<ReplicaMove> {
    let mut moves = Vec::new();
    for (&shard, members) in &placement.shards {
        let is_voter = members.voters.contains(node);
        if !is_voter && !members.learners.contains(node) {
            continue;
        }

        // A learner that an interrupted move left behind needs no successor.
        let needs_voter = is_voter || members.voters.len() < REPLICAS;
        let add = if needs_voter && !members.voters.contains(successor) {
            Some(successor.to_owned())
        } else {
            None
        };
        moves.push(ReplicaMove { shard, add, remove: Some(node.to_owned()) });
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_a_learner_adds_no_fourth_voter() {
        let members = ShardMembers {
            leader: "1".to_owned(),
            voters: ["1", "2", "3"].map(str::to_owned).into(),
            learners: ["4".to_owned()].into(),
        };
        let mut placement = Placement::default();
        placement.shards.insert(1, members);
        for (node, expected) in [("3", Some("5")), ("4", None)] {
            let moves = replacement_moves(&placement, node, "5");
            assert_eq!(moves[0].add.as_deref(), expected, "{node}");
        }
    }
}
