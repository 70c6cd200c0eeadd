//! A follower catches up from the log or from a snapshot, and damaged bodies (the payloads of
//! messages) are repaired from peers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{BodyRef, RequestId, ShardId, StoreFailure};
use tercet_replica::simulation::SimulatedCluster;
use tercet_replica::{Role, StartError, Volume};
use tercet_wait::Wait;

use crate::loopback::{DEADLINE, LoopbackCluster, body, wait_for, write};
use crate::register::{Command, Register};

const SHARD: ShardId = ShardId(1);

async fn write_many(cluster: &LoopbackCluster, numbers: std::ops::Range<u64>) {
    for number in numbers {
        cluster.apply_once(SHARD, &write(5, number)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_catches_up_from_the_log() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_many(&cluster, 0..20).await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    write_many(&cluster, 20..60).await;
    cluster.restart(lagging).await.expect("the node restarts");
    cluster.converge(SHARD).await;
    assert_eq!(cluster.shard(lagging, SHARD).status().purged, 0, "no snapshot was needed");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_behind_the_purged_log_gets_a_snapshot() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_many(&cluster, 0..20).await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    write_many(&cluster, 20..60).await;
    for node in cluster.nodes.values() {
        node.replica.flush(SHARD, 5).await.expect("rows are flushed");
        wait_for("the log is purged", || (node.shards[&SHARD].status().purged > 40).then_some(()))
            .await;
    }
    cluster.restart(lagging).await.expect("the node restarts");
    cluster.converge(SHARD).await;
    wait_for("a snapshot is installed", || {
        (cluster.shard(lagging, SHARD).status().purged > 40).then_some(())
    })
    .await;
    write_many(&cluster, 60..70).await;
    cluster.converge(SHARD).await;
    // The installed snapshot survives a restart.
    cluster.stop(lagging).await;
    cluster.restart(lagging).await.expect("the node starts on the installed rows");
    write_many(&cluster, 70..75).await;
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}

async fn write_bodies(cluster: &LoopbackCluster, numbers: std::ops::RangeInclusive<u64>) {
    for number in numbers {
        let command = Command::Write { client: 5, number, body: body(number) };
        assert_eq!(cluster.apply_once(SHARD, &command).await, number);
    }
}

fn check_bodies(cluster: &LoopbackCluster, node: u64, numbers: std::ops::RangeInclusive<u64>) {
    let shard = cluster.shard(node, SHARD);
    for number in numbers {
        let stored = shard
            .read_stale(|view| view.rows.body(BodyRef(number)))
            .expect("the replica is readable");
        assert_eq!(stored, Ok(Some(body(number))), "body {number} on node {node}");
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_without_room_deletes_the_partial_snapshot_and_takes_a_later_one() {
    const GIB: u64 = 1 << 30;
    let mut cluster = LoopbackCluster::start(1).await;
    write_bodies(&cluster, 1..=20).await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    write_bodies(&cluster, 21..=60).await;
    for node in cluster.nodes.values() {
        node.replica.flush(SHARD, 10).await.expect("rows are flushed");
        wait_for("the log is purged", || (node.shards[&SHARD].status().purged > 40).then_some(()))
            .await;
    }
    let rows_dir = cluster.data_dir(lagging).join("shard-1");
    let is_receiving = move || {
        let mut items = std::fs::read_dir(&rows_dir).expect("the rows").flatten();
        items.any(|item| item.file_name().to_string_lossy().starts_with("incoming"))
    };
    // Other files fill the volume as soon as the transfer has begun.
    let (is_enlarged, full_readings) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let (enlarged, readings, receiving) =
        (Arc::clone(&is_enlarged), Arc::clone(&full_readings), is_receiving.clone());
    let volume = Volume::from_fn(move || {
        let is_filled = readings.load(Ordering::Relaxed) > 0 || receiving();
        if enlarged.load(Ordering::Relaxed) || !is_filled {
            return (GIB, GIB);
        }
        readings.fetch_add(1, Ordering::Relaxed);
        (0, GIB)
    });
    cluster.volumes.insert(lagging, volume);
    cluster.restart(lagging).await.expect("the node restarts");
    let is_refusing = || full_readings.load(Ordering::Relaxed) > 10 && !is_receiving();
    wait_for("the transfer has failed", || is_refusing().then_some(())).await;
    write_bodies(&cluster, 61..=70).await;
    assert_eq!(cluster.shard(lagging, SHARD).status().purged, 0, "nothing is installed");
    is_enlarged.store(true, Ordering::Relaxed);
    cluster.converge(SHARD).await;
    check_bodies(&cluster, lagging, 1..=70);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_survive_purges_snapshots_and_restarts() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_bodies(&cluster, 1..=20).await;
    let lagging = cluster.follower(SHARD).await;
    cluster.stop(lagging).await;
    write_bodies(&cluster, 21..=60).await;
    for (node, running) in &cluster.nodes {
        running.replica.flush(SHARD, 10).await.expect("rows are flushed");
        wait_for("the log is purged", || {
            (running.shards[&SHARD].status().purged > 40).then_some(())
        })
        .await;
        check_bodies(&cluster, *node, 1..=60);
    }
    write_bodies(&cluster, 61..=70).await;
    cluster.restart(lagging).await.expect("the node restarts");
    cluster.converge(SHARD).await;
    wait_for("a snapshot is installed", || {
        (cluster.shard(lagging, SHARD).status().purged > 40).then_some(())
    })
    .await;
    check_bodies(&cluster, lagging, 1..=70);
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await.expect("the node restarts");
    }
    write_bodies(&cluster, 71..=75).await;
    cluster.converge(SHARD).await;
    for node in 1..=3 {
        check_bodies(&cluster, node, 1..=75);
    }
    cluster.stop_all().await;
}

/// Flips a bit of body `number` on the disk of `node`, and restarts the node.
async fn corrupt_body(cluster: &mut LoopbackCluster, node: u64, number: u64) {
    // The first restart closes the log segment. Later starts do not read the records of a closed
    // segment, so they do not notice the damage.
    cluster.stop(node).await;
    cluster.wait_until_unlocked(node).await;
    cluster.restart(node).await.expect("the node restarts");
    cluster.stop(node).await;
    cluster.wait_until_unlocked(node).await;
    let path = cluster.data_dir(node).join("log/segment-00000000000000000001");
    let mut bytes = std::fs::read(&path).expect("the segment exists");
    let offset = bytes
        .windows(100)
        .position(|window| window == &body(number)[..100])
        .expect("the segment contains the body");
    bytes[offset + 50] ^= 1;
    std::fs::write(&path, bytes).expect("the segment is written");
    cluster.restart(node).await.expect("the start does not notice the damage");
}

fn read_body_3(cluster: &LoopbackCluster, node: u64) -> Result<Option<Bytes>, StoreFailure> {
    cluster
        .shard(node, SHARD)
        .read_stale(|view| view.rows.body(BodyRef(3)))
        .expect("the replica is readable")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_body_is_quarantined_until_a_peer_repairs_it() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_bodies(&cluster, 1..=20).await;
    let node = cluster.follower(SHARD).await;
    cluster.nodes[&node].replica.flush(SHARD, 1000).await.expect("rows are flushed");
    corrupt_body(&mut cluster, node, 3).await;
    let others: Vec<u64> = cluster.nodes.keys().copied().filter(|other| *other != node).collect();
    for other in &others {
        cluster.stop(*other).await;
    }
    check_bodies(&cluster, node, 9..=9);
    let read = read_body_3(&cluster, node);
    assert!(
        read.as_ref().is_err_and(|failure| failure.message.contains("checksum")),
        "a damaged body is never returned: {read:?}"
    );
    let status = cluster.shard(node, SHARD).status();
    let repairing = status.repairing.expect("the status reports the damage");
    assert!(
        repairing.contains("1 bodies are damaged") && repairing.contains("checksum"),
        "{repairing}"
    );
    assert_eq!(status.halted, None, "the shard serves meanwhile");
    for other in &others {
        cluster.restart(*other).await.expect("the node restarts");
    }
    wait_for("a peer repairs the body", || read_body_3(&cluster, node).is_ok().then_some(())).await;
    check_bodies(&cluster, node, 1..=20);
    assert_eq!(cluster.shard(node, SHARD).status().repairing, None);
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_damaged_on_all_nodes_stops_a_replica() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_bodies(&cluster, 1..=20).await;
    for node in 1..=3 {
        cluster.nodes[&node].replica.flush(SHARD, 1000).await.expect("rows are flushed");
        corrupt_body(&mut cluster, node, 3).await;
    }
    let node = cluster.follower(SHARD).await;
    let shard = cluster.shard(node, SHARD);
    let read = read_body_3(&cluster, node);
    assert!(read.as_ref().is_err_and(|failure| failure.message.contains("checksum")), "{read:?}");
    let repairing = wait_for("the status reports the damage", || shard.status().repairing).await;
    assert!(repairing.contains("checksum"), "{repairing}");
    // Only one replica is sure to stop. The other two then get no answer from it, and keep waiting
    // because it might have the body.
    let shards: Vec<_> = (1..=3).map(|node| cluster.shard(node, SHARD)).collect();
    let stopped =
        || shards.iter().map(|shard| shard.status()).find(|status| status.role == Role::Stopped);
    let stopped = wait_for("a replica stops", stopped).await;
    assert!(
        stopped.halted.as_ref().is_some_and(|halted| halted.contains("checksum")),
        "{stopped:?}"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_logs_and_flushed_rows_survive_a_restart_of_all() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_many(&cluster, 0..40).await;
    for node in cluster.nodes.values() {
        node.replica.flush(SHARD, 0).await.expect("rows are flushed");
    }
    write_many(&cluster, 40..50).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await.expect("the node restarts");
    }
    write_many(&cluster, 50..60).await;
    let leader = cluster.leader(SHARD).await;
    let total = cluster.shard(leader, SHARD).read(|view| view.machine.total()).await;
    assert_eq!(total, Ok(60));
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_its_data_cannot_rejoin_under_its_id() {
    let mut cluster = LoopbackCluster::start(1).await;
    write_many(&cluster, 0..10).await;
    let lost = cluster.follower(SHARD).await;
    cluster.stop(lost).await;
    cluster.wait_until_unlocked(lost).await;
    std::fs::remove_dir_all(cluster.data_dir(lost)).expect("the data directory is removed");
    match cluster.restart(lost).await {
        Err(StartError::LostEntries { shard, last: 0, .. }) => assert_eq!(shard, SHARD),
        Err(other) => panic!("refused for another reason: {other}"),
        Ok(()) => {
            panic!("an empty node started under the id of a member with acknowledged entries")
        }
    }
    write_many(&cluster, 10..20).await;
    cluster.stop_all().await;
}

/// The last index that `node` has acknowledged to the current leader.
fn matched_index(cluster: &SimulatedCluster<Register>, node: u64) -> Option<u64> {
    let members = cluster.shard(cluster.leader()?)?.status().members;
    members.into_iter().find(|member| member.node == node)?.matched
}

#[tokio::test(start_paused = true)]
async fn acknowledged_snapshot_survives_an_immediate_crash() {
    let cluster = SimulatedCluster::<Register>::start(5, 3).await.expect("the cluster starts");
    let leader = cluster.leader().expect("a leader is elected");
    let lagging = leader % 3 + 1;
    for number in 0..20 {
        if number == 1 {
            cluster.kill(lagging).await;
        }
        cluster
            .propose(leader, RequestId::NONE, &write(5, number), DEADLINE)
            .await
            .expect("the proposal is applied");
    }
    cluster.flush(leader, 0).await.expect("the rows are flushed");
    let purged = || cluster.shard(leader).map_or(0, |shard| shard.status().purged);
    let wait = Wait::up_to(DEADLINE).every(Duration::from_millis(10));
    while purged() < 20 {
        wait.sleep("the log is not purged").await;
    }
    // With slow disks, an acknowledgement that is wrongly sent before the fsync would arrive while
    // the snapshot is not durable yet.
    cluster.network().set_fsync_latency(100_000..100_001);
    cluster.restart(lagging).await.expect("the node restarts");
    while matched_index(&cluster, lagging) < Some(purged()) {
        wait.every(Duration::from_millis(1)).sleep("the snapshot is not acknowledged").await;
    }
    cluster.kill(lagging).await;
    cluster.restart(lagging).await.expect("the node has all that it acknowledged");
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}
