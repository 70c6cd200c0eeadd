//! The loss of disks, and an operator who takes the steps of `tercet recover` or
//! `tercet node replace`.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tercet_admin::placement::{DIRECTORY, Placement, REPLICAS, ReplicaMove, ShardMembers};
use tercet_admin::recovery::find_losses;
use tercet_proto::admin::v1::{GiveUpNodesRequest, RecoverShardRequest, RemoveMemberRequest};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::nemesis::Fault;
use super::node::Stop;
use super::operator::{add_node, change_members, outcome};
use super::server::{SUCCESSOR, node_id};

const STEP_INTERVAL: Duration = Duration::from_millis(200);
const MAX_STEPS: usize = 200;

/// Gives up nodes that are down, recovers the shards that have lost their majority, and gives them
/// new replicas. Returns these shards.
pub(crate) async fn recover(cluster: &Cluster, lost: &[u64]) -> Result<BTreeSet<u32>, String> {
    cluster.lost.borrow_mut().extend(lost);
    let names: BTreeSet<String> = lost.iter().map(|it| cluster.plan.server.name(*it)).collect();
    let nodes = Vec::from_iter(names.clone());
    for node in cluster.members() {
        let given_up = cluster.call(node, &GiveUpNodesRequest { nodes: nodes.clone() }).await;
        given_up.map_err(|status| format!("node {node} gives up no node: {status}"))?;
    }
    let status = cluster.status().await;
    let mut recovered = BTreeSet::new();
    for loss in find_losses(&status.responding().collect::<Vec<_>>(), &names) {
        let (shard, abandon) = (loss.shard, loss.survivor.is_none());
        let node = loss.survivor.map_or_else(|| cluster.random_member(), |it| node_id(&it.node));
        let request = RecoverShardRequest { shard, lost: nodes.clone(), abandon };
        let result = cluster.call(node, &request).await;
        cluster.world.log(format!("recover shard {shard} at node {node}: {}", outcome(&result)));
        result.map_err(|status| format!("shard {shard} is not recovered: {status}"))?;
        recovered.insert(shard);
    }
    regrow(cluster, &names).await?;
    Ok(recovered)
}

/// Gives the host of node 1 an empty disk, on which its successor starts.
pub(crate) fn lose_disk(cluster: &Cluster) {
    cluster.inject(Fault::Down { nodes: vec![1], stop: Stop::PowerFailure });
    cluster.lost.borrow_mut().insert(1);
}

/// Asks the leader of a shard to remove a node as lost. Returns `None` if that fails.
pub(crate) async fn remove_lost(cluster: &Cluster, shard: u32, node: u64) -> Option<()> {
    let (leader, _) = cluster.status().await.leader(shard)?;
    let node = cluster.plan.server.name(node);
    let request = RemoveMemberRequest { shard, node, lost: true, ..Default::default() };
    let result = cluster.call(leader, &request).await;
    cluster.world.log(format!("{request:?}: {}", outcome(&result)));
    result.ok().map(drop)
}

/// Replaces node 1 by its successor, which can join only when their address is free in all shards.
pub(crate) async fn replace_in_place(cluster: &Rc<Cluster>) -> Result<(), String> {
    for shard in cluster.plan.shards().rev() {
        let removed = cluster.world.wait_for(async || remove_lost(cluster, shard, 1).await).await;
        removed.ok_or_else(|| format!("progress: shard {shard} keeps the lost node"))?;
    }
    let join = async || {
        add_node(Rc::clone(cluster), SUCCESSOR).await;
        Some(())
    };
    cluster.world.wait_for(join).await.ok_or("progress: the successor does not join")?;
    regrow(cluster, &BTreeSet::new()).await
}

async fn regrow(cluster: &Cluster, lost: &BTreeSet<String>) -> Result<(), String> {
    let server = cluster.plan.server;
    let nodes: BTreeSet<String> = cluster.members().into_iter().map(|it| server.name(it)).collect();
    let (directory, shards) = placements(cluster).await?;
    make_moves(cluster, [directory.spread_voters(&nodes), shards.regrow(&nodes)].concat()).await?;
    for node in lost.iter().filter(|_| nodes.len() >= REPLICAS) {
        let (directory, shards) = placements(cluster).await?;
        let moves = [shards.evacuate(node, &nodes), directory.evacuate(node, &nodes)];
        make_moves(cluster, moves.concat()).await?;
    }
    Ok(())
}

/// The placement of the directory and that of the other shards, once all have leaders.
async fn placements(cluster: &Cluster) -> Result<(Placement, Placement), String> {
    let read = async || {
        let status = cluster.status().await;
        let has_leaders = cluster.plan.shards().all(|shard| status.leader(shard).is_some());
        let directory = Placement::of_directory(status.responding());
        has_leaders.then(|| (directory, Placement::from_statuses(status.responding())))
    };
    cluster.world.wait_for(read).await.ok_or_else(|| "a shard has no leader".to_owned())
}

async fn make_moves(cluster: &Cluster, moves: Vec<ReplicaMove>) -> Result<(), String> {
    // A voter of the directory that only makes room for another zone would have to stay a learner.
    let is_spreading = |it: &ReplicaMove| {
        let is_lost = |node: &String| cluster.lost.borrow().contains(&node_id(node));
        it.shard == DIRECTORY && it.remove.as_ref().is_some_and(|node| !is_lost(node))
    };
    'moves: for replica_move in moves.into_iter().filter(|it| !is_spreading(it)) {
        let mut last_result = Ok(());
        for _ in 0..MAX_STEPS {
            let status = cluster.status().await;
            if let Some((node, leader)) = status.leader(replica_move.shard) {
                let members = ShardMembers::from_status(leader);
                let Some(change) = replica_move.next_change(&members) else { continue 'moves };
                last_result = change_members(cluster, node, replica_move.shard, change).await;
            }
            sleep(STEP_INTERVAL).await;
        }
        return Err(format!("{replica_move:?} does not end: {}", outcome(&last_result)));
    }
    Ok(())
}
