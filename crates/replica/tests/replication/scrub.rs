//! The scrub, a background check of all stored data, finds damage that no client has read. Peers
//! then supply the intact bytes.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{BodyRef, ShardId, StoreFailure};
use tercet_replica::ScrubSchedule;

use crate::loopback::{LoopbackCluster, body, wait_for, write};
use crate::register::Command;

const SHARD: ShardId = ShardId(1);

/// Three nodes that scrub continuously. Bodies `1..=20` are in closed segments and in no cache.
async fn start_scrubbing_cluster() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::start(1).await;
    for number in 1..=20 {
        let command = Command::Write { client: 5, number, body: body(number) };
        cluster.propose(SHARD, &command).await.expect("the proposal is applied");
    }
    cluster.converge(SHARD).await;
    cluster.scrub = ScrubSchedule {
        initial_delay: Duration::ZERO,
        every: Duration::from_millis(50),
        bytes_per_s: 1 << 30,
    };
    for node in 1..=3 {
        cluster.nodes[&node].replica.flush(SHARD, 1000).await.expect("rows are flushed");
        cluster.stop(node).await;
        cluster.restart(node).await.expect("the node restarts");
    }
    cluster.leader(SHARD).await;
    cluster
}

/// Waits until a scrub pass that started after this call has ended.
pub(crate) async fn wait_for_full_pass(cluster: &LoopbackCluster, node: u64) {
    let replica = &cluster.nodes[&node].replica;
    for _ in 0..2 {
        let before = replica.scrub_stats();
        wait_for("a scrub pass ends", || {
            (replica.scrub_stats().passed_ms > before.passed_ms).then_some(())
        })
        .await;
    }
}

/// Flips one bit of the first occurrence of `bytes` in a running node's first segment.
pub(crate) fn flip_bit(cluster: &LoopbackCluster, node: u64, bytes: &[u8]) {
    let path = cluster.data_dir(node).join("log/segment-00000000000000000001");
    let segment = std::fs::read(&path).expect("the segment exists");
    let offset = segment
        .windows(bytes.len())
        .position(|window| window == bytes)
        .expect("the segment contains the bytes")
        + 50;
    let file = std::fs::File::options().write(true).open(&path).expect("the segment exists");
    file.write_all_at(&[segment[offset] ^ 1], offset as u64).expect("the segment is written");
}

fn read_body(
    cluster: &LoopbackCluster,
    node: u64,
    number: u64,
) -> Result<Option<Bytes>, StoreFailure> {
    cluster
        .shard(node, SHARD)
        .read_stale(|view| view.rows.body(BodyRef(number)))
        .expect("the replica is readable")
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_finds_and_repairs_an_unread_body() {
    let mut cluster = start_scrubbing_cluster().await;
    let node = cluster.follower(SHARD).await;
    wait_for_full_pass(&cluster, node).await;
    let stats = cluster.nodes[&node].replica.scrub_stats();
    assert!(stats.damaged == 0 && stats.bytes > 20 * 1000, "{stats:?}");
    flip_bit(&cluster, node, &body(3));
    let replica = &cluster.nodes[&node].replica;
    wait_for("the scrub finds the damage", || (replica.scrub_stats().damaged > 0).then_some(()))
        .await;
    let is_purged = || cluster.shard(node, SHARD).status().purged >= 3;
    wait_for("the damaged entry is purged", || is_purged().then_some(())).await;
    wait_for("nothing is damaged", || {
        cluster.shard(node, SHARD).status().repairing.is_none().then_some(())
    })
    .await;
    wait_for_full_pass(&cluster, node).await;
    let damaged = cluster.nodes[&node].replica.scrub_stats().damaged;
    wait_for_full_pass(&cluster, node).await;
    assert_eq!(
        cluster.nodes[&node].replica.scrub_stats().damaged,
        damaged,
        "the purged entry is not reported again"
    );
    // Without peers, the bodies can only come from the local disk.
    for other in (1..=3).filter(|other| *other != node) {
        cluster.stop(other).await;
    }
    for number in 1..=20 {
        assert_eq!(read_body(&cluster, node, number), Ok(Some(body(number))), "body {number}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_damaged_entry_sends_a_snapshot() {
    let mut cluster = start_scrubbing_cluster().await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    for number in 100..120 {
        cluster.propose(SHARD, &write(5, number)).await.expect("the proposal is applied");
    }
    let leader = cluster.leader(SHARD).await;
    flip_bit(&cluster, leader, &body(20));
    let status = || cluster.shard(leader, SHARD).status();
    wait_for("the damaged entry is purged", || (status().purged >= 20).then_some(())).await;
    wait_for("nothing is damaged", || status().repairing.is_none().then_some(())).await;
    cluster.restart(lagging).await.expect("the node restarts");
    cluster.converge(SHARD).await;
    for node in 1..=3 {
        assert_eq!(read_body(&cluster, node, 20), Ok(Some(body(20))), "on node {node}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_entry_that_a_follower_needs_is_fetched_from_the_third_member() {
    let mut cluster = LoopbackCluster::start(1).await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    for number in 1..=20 {
        let command = Command::Write { client: 5, number, body: body(number) };
        cluster.propose(SHARD, &command).await.expect("the proposal is applied");
    }
    // The restart empties the caches.
    for node in (1..=3).filter(|node| *node != lagging) {
        cluster.stop(node).await;
        cluster.restart(node).await.expect("the node restarts");
    }
    let leader = cluster.leader(SHARD).await;
    flip_bit(&cluster, leader, &body(3));
    flip_bit(&cluster, leader, &body(4));
    cluster.restart(lagging).await.expect("the node restarts");
    cluster.converge(SHARD).await;
    assert_eq!(cluster.leader(SHARD).await, leader, "the damage does not stop the leader");
    let is_purged = || cluster.shard(leader, SHARD).status().purged >= 4;
    wait_for("the damaged entry is purged", || is_purged().then_some(())).await;
    for node in 1..=3 {
        let repaired = || read_body(&cluster, node, 3).ok().flatten();
        assert_eq!(wait_for("the body is repaired", repaired).await, body(3), "on node {node}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_scrub_does_not_delay_a_stop() {
    let mut cluster = start_scrubbing_cluster().await;
    let node = cluster.follower(SHARD).await;
    cluster.stop(node).await;
    // At this rate the scrub sleeps for hours after its first step.
    cluster.scrub =
        ScrubSchedule { initial_delay: Duration::ZERO, bytes_per_s: 2, ..cluster.scrub };
    cluster.restart(node).await.expect("the node restarts");
    let replica = &cluster.nodes[&node].replica;
    wait_for("the scrub has started", || (replica.scrub_stats().bytes > 0).then_some(())).await;
    tokio::time::timeout(Duration::from_secs(5), cluster.stop(node))
        .await
        .expect("the node stops promptly");
    cluster.restart(node).await.expect("the data directory is unlocked");
    cluster.stop_all().await;
}
