//! A halted shard continues with a release that can apply the entry, and loses nothing. The tests
//! run in simulated time, so that a node fails at an exact moment.

use std::sync::Arc;
use std::time::Duration;

use tercet_machine::{RequestId, ShardId};
use tercet_replica::simulation::{ClusterSpec, OutboxNetwork, SimulatedCluster};
use tokio::time::{sleep, timeout};

use crate::loopback::write;
use crate::register::{APPLIES_LEFT, Command, Register};
use crate::replacement::{change_members, steps};

type Cluster = SimulatedCluster<Register>;

/// Long enough for an election and for a halted replica to get a snapshot.
const SETTLE_TIME: Duration = Duration::from_secs(12);

/// Starts three members and a spare node. Returns the cluster and its leader.
pub(crate) async fn start() -> (Cluster, u64) {
    let outbox_network = Arc::new(OutboxNetwork::new(1));
    let spec = ClusterSpec { shard: ShardId(1), seed: 1, members: 3, spares: 1, outbox_network };
    let cluster = Cluster::start_with(spec).await.expect("the cluster starts");
    let leader = settle(&cluster).await;
    (cluster, leader)
}

/// Waits until nothing changes any more, and returns the leader.
pub(crate) async fn settle(cluster: &Cluster) -> u64 {
    sleep(SETTLE_TIME).await;
    cluster.leader().expect("a leader is elected")
}

/// Proposes on the leader. If the command is acknowledged, returns the number of commands that the
/// shard has applied.
pub(crate) async fn propose(cluster: &Cluster, command: &Command) -> Option<u64> {
    let leader = cluster.shard(cluster.leader()?)?;
    Some(leader.propose(RequestId::NONE, command).await.ok()?.reply.total)
}

async fn restart(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        cluster.kill(*node).await;
    }
    for node in nodes {
        cluster.restart(*node).await.expect("the node starts");
    }
}

/// Starts a cluster in which all members are halted at the same entry. Returns it and its leader.
pub(crate) async fn start_halted() -> (Cluster, u64) {
    let (cluster, _) = start().await;
    APPLIES_LEFT.set(0);
    assert_eq!(propose(&cluster, &Command::PanicsAfterLimit).await, None);
    let leader = settle(&cluster).await;
    (cluster, leader)
}

#[tokio::test(start_paused = true)]
async fn acknowledged_entry_that_panics_after_a_restart_is_kept() {
    let (cluster, _) = start().await;
    APPLIES_LEFT.set(3);
    assert_eq!(propose(&cluster, &Command::PanicsAfterLimit).await, Some(1));
    settle(&cluster).await;
    restart(&cluster, &[1, 2, 3]).await;
    settle(&cluster).await;
    assert_eq!(propose(&cluster, &write(1, 1)).await, None, "the shard is halted");

    APPLIES_LEFT.set(3);
    restart(&cluster, &[1, 2, 3]).await;
    settle(&cluster).await;
    assert_eq!(propose(&cluster, &write(1, 1)).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn first_node_with_a_fixed_release_takes_over() {
    let (cluster, leader) = start_halted().await;
    let fixed = leader % 3 + 1;
    APPLIES_LEFT.set(1);
    restart(&cluster, &[fixed]).await;
    let acknowledged = timeout(SETTLE_TIME, async {
        while propose(&cluster, &write(1, 1)).await.is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    });
    acknowledged.await.expect("the node with the fixed release takes over");
}

#[tokio::test(start_paused = true)]
async fn only_member_that_has_applied_the_entry_is_not_removed() {
    let (cluster, leader) = start_halted().await;
    let fixed = leader % 3 + 1;
    let [add, promote, remove] = steps(fixed);
    cluster.restart(4).await.expect("the spare node starts");
    change_members(&cluster, add).await;
    change_members(&cluster, promote).await;
    // Node 4 must fail to apply the entry before the count is raised.
    settle(&cluster).await;
    APPLIES_LEFT.set(1);
    restart(&cluster, &[fixed]).await;
    sleep(Duration::from_millis(500)).await;
    let refusal = cluster.change_member(remove.clone()).await.expect_err("the member is needed");
    assert!(refusal.to_string().contains(&format!("node {fixed} has applied entry")), "{refusal}");

    // The leader sends one snapshot at a time.
    for _ in 0..3 {
        assert_eq!(settle(&cluster).await, fixed);
    }
    cluster.transfer_leader(fixed).await.expect("another node leads");
    change_members(&cluster, remove).await;
    assert_eq!(propose(&cluster, &write(1, 1)).await, Some(2));
}
