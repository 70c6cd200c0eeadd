//! A replica with a flipped bit in its row store gets a copy from another one, without a person.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tercet_machine::{BodyRef, ShardId};
use tercet_replica::{ScrubSchedule, read_file};

use crate::loopback::{LoopbackCluster, body, wait_for, write};
use crate::register::Command;

const SHARD: ShardId = ShardId(1);
const BODIES: u64 = 20;
const BLOB: &str = ".blob";

/// Three nodes that have all bodies in their row stores.
async fn start() -> LoopbackCluster {
    let cluster = LoopbackCluster::start(1).await;
    for number in 1..=BODIES {
        let command = Command::Write { client: 5, number, body: body(number) };
        cluster.propose(SHARD, &command).await.expect("the proposal is applied");
    }

    cluster.converge(SHARD).await;
    for node in cluster.nodes.values() {
        node.replica.flush(SHARD, 0).await.expect("the log is purged");
    }
    cluster
}

fn database(cluster: &LoopbackCluster, node: u64) -> PathBuf {
    let dir = cluster.data_dir(node).join("shard-1");
    dir.join(read_file(&dir.join("CURRENT")).expect("intact").expect("there are rows"))
}

/// Flips a bit in each file of a kind, at this share of its length. Returns the damaged database.
fn flip_bits(cluster: &LoopbackCluster, node: u64, kind: &str, percent: usize) -> PathBuf {
    let database = database(cluster, node);
    for item in fs::read_dir(&database).expect("the rows").flatten() {
        // A compaction may delete the file meanwhile.
        if item.file_name().to_string_lossy().contains(kind)
            && let Ok(file) = fs::File::options().write(true).open(item.path())
            && let Ok(bytes) = fs::read(item.path())
            && !bytes.is_empty()
        {
            let offset = bytes.len() * percent / 100;
            file.write_all_at(&[bytes[offset] ^ 1], offset as u64).expect("written");
        }
    }
    database
}

/// Whether a node can read all bodies. It must never return a wrong one.
fn has_all_bodies(cluster: &LoopbackCluster, node: u64) -> bool {
    (1..=BODIES).all(|number| {
        let read = cluster.shard(node, SHARD).read_stale(|view| view.rows.body(BodyRef(number)));
        let Ok(Ok(stored)) = read else { return false };
        assert_eq!(stored, Some(body(number)), "body {number} on node {node}");
        true
    })
}

async fn wait_for_repair(cluster: &LoopbackCluster, node: u64, damaged: PathBuf) {
    wait_for("the rows are replaced", || (!damaged.exists()).then_some(())).await;
    wait_for("the replica serves", || has_all_bodies(cluster, node).then_some(())).await;
}

async fn write_and_converge(cluster: &LoopbackCluster) {
    cluster.leader(SHARD).await;
    cluster.propose(SHARD, &write(6, 1)).await.expect("the proposal is applied");
    cluster.converge(SHARD).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_damaged_replicas_are_repaired_from_the_third() {
    let cluster = start().await;
    let nodes = [cluster.leader(SHARD).await, cluster.follower(SHARD).await];
    let damaged = nodes.map(|node| flip_bits(&cluster, node, BLOB, 52));

    // The leader finds its own damage only when it is asked for a copy.
    assert!(!has_all_bodies(&cluster, nodes[1]));
    for (node, damaged) in nodes.into_iter().zip(damaged) {
        wait_for_repair(&cluster, node, damaged).await;
    }

    write_and_converge(&cluster).await;
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_starts_damaged_votes_and_survives_a_crash_during_its_repair() {
    let mut cluster = start().await;
    cluster.stop(3).await;

    for kind in [".sst", "MANIFEST"] {
        cluster.stop(2).await;
        cluster.wait_until_unlocked(2).await;
        let damaged = flip_bits(&cluster, 2, kind, 1);
        cluster.restart_when_free(2).await;
        assert!(!has_all_bodies(&cluster, 2), "{kind}");

        let dir = cluster.data_dir(2).join("shard-1");
        wait_for("the repair has begun", || {
            let mut items = fs::read_dir(&dir).ok()?.flatten();
            let is_receiving =
                items.any(|it| it.file_name().to_string_lossy().starts_with("incoming"));
            (is_receiving || !damaged.exists()).then_some(())
        })
        .await;
        cluster.kill(2);
        cluster.restart_when_free(2).await;

        wait_for_repair(&cluster, 2, damaged).await;
        write_and_converge(&cluster).await;
    }
    cluster.stop_all().await;
}

/// `TERCET_FLIPS` sets the number of rounds.
#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_leads_to_a_repair_wherever_a_bit_flips() {
    let mut cluster = start().await;
    cluster.scrub = ScrubSchedule {
        initial_delay: Duration::ZERO,
        every: Duration::from_millis(300),
        bytes_per_s: 1 << 30,
    };
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.restart_when_free(node).await;
    }

    let rounds = std::env::var("TERCET_FLIPS").map_or(8, |text| text.parse().expect("a number"));
    let mut rng = StdRng::seed_from_u64(0);
    for _ in 0..rounds {
        let node = rng.random_range(1..=3);
        let kind = [".sst", BLOB, "MANIFEST"].choose(&mut rng).expect("there are kinds");
        let damaged = flip_bits(&cluster, node, kind, rng.random_range(0..100));

        wait_for_repair(&cluster, node, damaged).await;
        write_and_converge(&cluster).await;
    }
    cluster.stop_all().await;
}
