//! An idle cluster: how often its nodes wake up, and which nodes lead.

use std::time::{Duration, Instant};

use tercet_machine::ShardId;
use tercet_replica::StartError;
use tokio::time::sleep;

use crate::loopback::{LoopbackCluster, wait_for, write};

const SHARDS: u32 = 6;
/// Heartbeats cause about a third of this many wakeups. The limit would be exceeded if each shard
/// had a task that polls every 20 ms.
const MAX_WAKEUPS_PER_S: u128 = 75;
const WINDOW: Duration = Duration::from_secs(1);
/// An election or the start can disturb a measurement, so it is repeated up to this many times.
const MAX_WINDOWS: usize = 20;

/// Returns `Some` if each shard is led by its preferred leader, which is node (shard id mod 3) + 1.
fn is_balanced(cluster: &LoopbackCluster) -> Option<()> {
    let leads = |id: &ShardId| cluster.shard(u64::from(id.0 % 3 + 1), *id).is_leader();
    cluster.shards.iter().all(leads).then_some(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_nodes_wake_up_only_for_heartbeats() {
    let cluster = LoopbackCluster::start(SHARDS).await;
    for id in &cluster.shards {
        cluster.propose(*id, &write(1, 0)).await.expect("the proposal is applied");
    }
    let wakeups = || cluster.nodes.keys().map(|node| cluster.wakeups(*node)).sum::<u64>();
    let mut rates = Vec::new();
    while rates.last().is_none_or(|rate| *rate > MAX_WAKEUPS_PER_S) {
        assert!(rates.len() < MAX_WINDOWS, "wakeups of a node in a second: {rates:?}");
        let (before, started) = (wakeups(), Instant::now());
        sleep(WINDOW).await;
        rates.push(u128::from(wakeups() - before) * 1000 / 3 / started.elapsed().as_millis());
    }
    eprintln!("wakeups of a node in a second: {rates:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_out_again_after_a_restart_and_an_undrain() {
    let mut cluster = LoopbackCluster::start(3).await;
    for id in &cluster.shards {
        cluster.leader(*id).await;
    }
    // On a loaded machine another node can win a first election.
    cluster.nodes.values().for_each(|node| node.replica.reclaim_leadership());
    wait_for("each node leads one shard", || is_balanced(&cluster)).await;

    cluster.stop(2).await;
    cluster.leader(ShardId(1)).await;
    cluster.restart_when_free(2).await;
    cluster.nodes[&2].replica.reclaim_leadership();
    let leads = |node, id| cluster.shard(node, ShardId(id)).is_leader();
    wait_for("node 2 leads its shard again", || leads(2, 1).then_some(())).await;

    let replica = &cluster.nodes[&3].replica;
    replica.drain(true).await.expect("drained");
    wait_for("another node leads shard 2", || (leads(1, 2) || leads(2, 2)).then_some(())).await;

    // A transfer without a target skips drained voters.
    cluster.nodes[&1].replica.drain(true).await.expect("drained");
    wait_for("node 2 leads shard 1", || leads(2, 1).then_some(())).await;
    let transferred = cluster.nodes[&2].replica.transfer_leader(ShardId(1), None).await;
    assert!(
        transferred.as_ref().is_err_and(|error| error.to_string().contains("drained")),
        "{transferred:?}"
    );

    replica.drain(false).await.expect("undrained");
    wait_for("node 3 leads its shard again", || leads(3, 2).then_some(())).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_tell_whether_it_is_drained_does_not_start() {
    let mut cluster = LoopbackCluster::start(1).await;
    cluster.stop(3).await;
    let marker = cluster.data_dir(3).join("DRAINED");
    std::os::unix::fs::symlink(&marker, &marker).expect("a link to itself is made");

    let started = cluster.try_restart_when_free(3).await;
    assert!(matches!(started, Err(StartError::DataDir(_))), "{started:?}");
    cluster.stop_all().await;
}
