//! The rejoin check at startup: a node must not start with fewer entries than it has acknowledged.
//! Only a leader has that information, so the check waits for no other node.

use std::time::Duration;

use futures::future::join_all;
use tercet_machine::RequestId;
use tercet_replica::StartError;
use tercet_replica::simulation::SimulatedCluster;
use tercet_wait::Wait;
use tokio::time::{Instant, sleep};

use crate::loopback::write;
use crate::register::Register;

type Cluster = SimulatedCluster<Register>;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper bound of a start that waits for no timeout.
const MAX_FAST_START: Duration = Duration::from_millis(500);

/// Returns a cluster, its leader, and a follower that has acknowledged the whole log.
async fn start_with_writes() -> (Cluster, u64, u64) {
    let cluster = Cluster::start(5, 3).await.expect("the cluster starts");
    for number in 1..=10 {
        cluster
            .propose(1, RequestId::NONE, &write(1, number), CALL_TIMEOUT)
            .await
            .expect("the proposal is applied");
    }
    let leader = cluster.leader().expect("a leader is elected");
    let follower = leader % 3 + 1;
    let wait = Wait::up_to(CALL_TIMEOUT).every(Duration::from_millis(5));
    loop {
        let status = cluster.shard(leader).expect("the node is running").status();
        let caught_up = tercet_replica::MemberStatus {
            node: follower,
            address: Cluster::address(follower),
            matched: Some(status.last),
        };
        if status.members.contains(&caught_up) {
            return (cluster, leader, follower);
        }
        wait.sleep(format!("the follower does not catch up: {status:?}")).await;
    }
}

async fn stop_all(cluster: Cluster) {
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_lost_entries_is_rejected_though_the_leader_is_briefly_unreachable() {
    let (cluster, leader, follower) = start_with_writes().await;
    cluster.kill(follower).await;
    cluster.lose_synced_entries(follower, 5);
    cluster.network().block(leader, follower);
    cluster.network().block(follower, leader);
    let heal_later = async {
        sleep(Duration::from_secs(1)).await;
        cluster.network().heal();
    };
    let (started, ()) = tokio::join!(cluster.restart(follower), heal_later);
    assert!(matches!(started, Err(StartError::LostEntries { .. })), "{started:?}");
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn startup_waits_only_for_a_leader() {
    let (cluster, leader, follower) = start_with_writes().await;
    let assert_fast_start = async |what: &str, nodes: &[u64]| {
        let started = Instant::now();
        for result in join_all(nodes.iter().map(|node| cluster.restart(*node))).await {
            result.expect("the node restarts");
        }
        assert!(started.elapsed() < MAX_FAST_START, "{what}: {:?}", started.elapsed());
    };
    let third = (1..=3).find(|node| *node != leader && *node != follower).expect("a third node");
    cluster.kill_host(third).await;
    cluster.kill(follower).await;
    assert_fast_start("one host is down, another node leads", &[follower]).await;
    cluster.kill(leader).await;
    cluster.kill(follower).await;
    assert_fast_start("all nodes start together", &[1, 2, 3]).await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    assert_fast_start("all other nodes are stopped", &[follower]).await;
    stop_all(cluster).await;
}
