//! Adds, moves and lists units. A unit is a queue shard, or the shards of a set of the payment
//! server. Units are numbered from 0.

use std::collections::BTreeSet;

use tercet_admin::placement::{Placement, REPLICAS};

use super::members::{Members, ShardChange};
use super::placement::{
    apply_moves, live_nodes, responding_nodes, spread_directory_over_sets, wait_for_placement,
    warn_of_zones,
};
use crate::admin::{known_shards, placement};
use crate::cluster_dir::{ClusterFile, NodeKind};
use crate::error::Error;
use crate::output::Progress;

/// A unit that was added.
#[derive(Clone, Debug)]
pub struct NewUnit {
    /// Its number.
    pub number: u32,
    /// Its members, the preferred leader first.
    pub nodes: Vec<String>,
}

/// Adds a unit on `nodes`, or on the nodes with the fewest replicas if that is empty. Returns when
/// its shards have leaders. Fails with `InvalidArgument` if `nodes` are not valid members. After
/// any other error the unit may exist; the error says so.
pub async fn add_unit(
    cluster: &ClusterFile,
    kind: NodeKind,
    nodes: &[String],
) -> Result<NewUnit, Error> {
    let members = Members::of_kind(cluster, kind);
    let mut nodes = super::names::resolve_all(cluster.of(kind), nodes)?;
    let (_, placement) = wait_for_placement(&members).await?;
    let live = live_nodes(&members).await?;
    if nodes.is_empty() {
        nodes = placement.new_unit(&live);
    } else {
        check_nodes(&placement, &nodes, &live)?;
    }

    let first = placement.shards.keys().next_back().map_or(1, |last| last + 1);
    members.change(first, ShardChange::Create { nodes: &nodes }).await?;
    // A repetition of the command would add another unit.
    let done = format!("shard {first} was added");
    for shard in first..first + placement.shards_per_unit() {
        members.shard_members(shard).await.map_err(Error::after(&done))?;
    }
    spread_directory_over_sets(&members).await.map_err(Error::after(&done))?;
    warn_of_zones(&members).await;
    Ok(NewUnit { number: placement.unit_of(first), nodes })
}

/// Moves all shards of a unit to `nodes`. The first of them becomes their leader. Fails if the unit
/// is unknown, if `nodes` are no valid members, or if one of them goes down.
pub async fn move_unit(
    cluster: &ClusterFile,
    kind: NodeKind,
    unit: u32,
    nodes: &[String],
) -> Result<(), Error> {
    let members = Members::of_kind(cluster, kind);
    let nodes = &super::names::resolve_all(cluster.of(kind), nodes)?[..];

    let views = members.statuses().await;
    let mut placement = placement(&views);
    let mut shards = known_shards(&views);
    shards.retain(|shard| *shard > 0 && placement.unit_of(*shard) == unit);
    if shards.is_empty() {
        let list = if kind == NodeKind::App { "redpacket-app set" } else { "tercet shard" };
        return Err(Error::Other(format!("no node reports it; see: {list} list")));
    }

    for shard in &shards {
        placement.shards.insert(*shard, members.shard_members(*shard).await?);
    }
    let voters = check_nodes(&placement, nodes, &live_nodes(&members).await?)?;

    let moves = placement.move_unit(unit, &voters);
    let moved = async {
        apply_moves(&members, &moves, &mut Progress::default()).await?;
        for shard in shards {
            members.transfer_leader(shard, nodes.first().map(String::as_str)).await?;
        }
        Ok::<_, Error>(())
    };
    let moved = moved.await;

    // If a new member has gone down, a step may have failed for that reason, or the unit may lack a
    // replica.
    let responding = responding_nodes(&members.statuses().await);
    if let Some(node) = voters.difference(&responding).next() {
        let step = moved.err().map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(Error::Other(format!(
            "node {node} went down during the move{step}; start it and repeat the command, or \
             name another node"
        )));
    }
    moved?;

    spread_directory_over_sets(&members).await?;
    warn_of_zones(&members).await;
    Ok(())
}

/// The members of all shards but the directory. A shard without a leader has none. Fails if no node
/// responds.
pub async fn list_units(cluster: &ClusterFile, kind: NodeKind) -> Result<Placement, Error> {
    let views = Members::of_kind(cluster, kind).statuses().await;
    let mut placement = placement(&views);
    let shards = known_shards(&views);
    if shards.is_empty() {
        return Err(Error::Other(format!("no {kind} node responds")));
    }

    for shard in shards.into_iter().filter(|shard| *shard > 0) {
        placement.shards.entry(shard).or_default();
    }
    Ok(placement)
}

/// Checks the members that an operator has chosen. A zone may get a majority of them only if the
/// `live` nodes leave no other choice.
fn check_nodes(
    placement: &Placement,
    nodes: &[String],
    live: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let voters: BTreeSet<String> = nodes.iter().cloned().collect();
    if let Some(node) = voters.difference(live).next() {
        return Err(Error::InvalidArgument(format!("node {node} is down, or not in the cluster")));
    }
    if voters.len() < nodes.len() || ![REPLICAS.min(live.len()), 5].contains(&nodes.len()) {
        return Err(Error::InvalidArgument("name 3 or 5 different nodes".to_owned()));
    }

    if let Some(zone) = placement.majority_zone(&voters) {
        let best_choice = placement.new_unit(live).into_iter().collect();
        if placement.majority_zone(&best_choice).is_none() {
            let reason = format!(
                "zone {zone} would hold a majority of the replicas; name nodes of three zones"
            );
            return Err(Error::InvalidArgument(reason));
        }
    }
    Ok(voters)
}
