//! The loss of a majority, and an operator who takes the steps of `tercet recover`.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_admin::placement::{DIRECTORY, Placement, REPLICAS, ReplicaMove, ShardMembers};
use tercet_admin::recovery::find_losses;
use tercet_proto::admin::v1::{GiveUpNodesRequest, RecoverShardRequest};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::operator::{change_members, outcome};
use super::server::node_id;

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
