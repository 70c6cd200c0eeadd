//! A replica with a flipped bit in its row store gets a copy from another one, without a person.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::{BodyRef, ShardId};
use tercet_replica::{
    ProposeError, ScrubSchedule, StartError, Volume, read_file, verify_backup_files,
};
use tercet_wait::Wait;

use crate::export::collect_parts;
use crate::loopback::{DEADLINE, LoopbackCluster, body, wait_for, write};
use crate::register::Command;
use crate::scrub::wait_for_full_pass;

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
    has_bodies_up_to(cluster, node, BODIES)
}

fn has_bodies_up_to(cluster: &LoopbackCluster, node: u64, last: u64) -> bool {
    (1..=last).all(|number| {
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

/// A repaired replica takes its leadership back, which can leave the outcome of a proposal unknown.
async fn propose_until_known(cluster: &LoopbackCluster, command: &Command) {
    let wait = Wait::up_to(DEADLINE);
    while let Err(error) = cluster.propose(SHARD, command).await {
        assert!(matches!(error, ProposeError::Unknown(_)), "{error}");
        wait.check(error);
    }
}

async fn write_and_converge(cluster: &LoopbackCluster) {
    cluster.leader(SHARD).await;
    propose_until_known(cluster, &write(6, 1)).await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_cannot_be_opened_are_not_taken_for_damaged() {
    let mut cluster = start().await;
    cluster.stop(3).await;
    cluster.wait_until_unlocked(3).await;
    let rows = database(&cluster, 3);

    // Unlike a missing permission, a link to itself also stops root.
    let current = cluster.data_dir(3).join("shard-1/CURRENT");
    let saved = cluster.data_dir(3).join("saved");
    fs::rename(&current, &saved).expect("moved");
    std::os::unix::fs::symlink(&current, &current).expect("linked");
    let error = cluster.try_restart_when_free(3).await.expect_err("the rows cannot be opened");
    assert!(matches!(error, StartError::DataDir(_)), "{error}");

    fs::rename(&saved, &current).expect("moved back");
    cluster.restart_when_free(3).await;
    assert_eq!(database(&cluster, 3), rows);
    wait_for("the replica serves", || has_all_bodies(&cluster, 3).then_some(())).await;
    cluster.stop_all().await;
}

/// Whether a node exports its copy for a backup. What it exports must be intact.
async fn exports_backup(cluster: &LoopbackCluster, node: u64) -> bool {
    let export = cluster.nodes[&node].replica.export(SHARD, None, Vec::new());
    let Ok(mut parts) = collect_parts(export.expect("the node has the shard")).await else {
        return false;
    };
    parts.retain(|part| !part.file.is_empty());

    let pieces = futures::stream::iter(parts).map(|part| Ok((part.file, part.data)));
    let scratch = tempfile::tempdir().expect("a temporary directory");
    verify_backup_files(pieces.boxed(), scratch.path().to_owned()).await.expect("a good backup");
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_finds_all_replicas_damaged_leaves_one_serving() {
    one_serves_after_damage_to_each(BLOB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_to_all_manifests_leaves_one_replica_serving() {
    one_serves_after_damage_to_each("MANIFEST").await;
}

async fn one_serves_after_damage_to_each(kind: &str) {
    let cluster = start().await;
    for node in 1..=3 {
        flip_bits(&cluster, node, kind, 52);
    }
    for node in 1..=3 {
        assert!(!exports_backup(&cluster, node).await);
    }

    // The replicas have time to ask each other.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let damage = wait_for("a damaged replica leads", || {
        let mut shards = (1..=3).map(|node| cluster.shard(node, SHARD));
        shards.find(|shard| shard.is_active_leader())?.status().repairing
    })
    .await;
    assert!(damage.contains("no intact replica"), "{damage}");
    propose_until_known(&cluster, &write(6, 1)).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_a_damaged_body_in_its_log_gives_no_hash_before_its_repair() {
    let cluster = LoopbackCluster::start(1).await;
    propose_until_known(&cluster, &Command::Write { client: 5, number: 1, body: body(1) }).await;
    cluster.converge(SHARD).await;
    let node = cluster.follower(SHARD).await;
    crate::scrub::flip_bit(&cluster, node, &body(1));

    let replica = &cluster.nodes[&node].replica;
    let hash = || collect_parts(replica.export_hash(SHARD, None).expect("the node has the shard"));
    hash().await.expect_err("a body is damaged");
    write_and_converge(&cluster).await;
    let status = || cluster.shard(node, SHARD).status();
    wait_for("the body is repaired", || status().repairing.is_none().then_some(())).await;
    hash().await.expect("all is intact");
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

/// A volume that has no room for a snapshot while one of these exists.
fn volume_filled_by(paths: [PathBuf; 2]) -> Volume {
    const GIB: u64 = 1 << 30;
    Volume::from_fn(move || {
        (if paths.iter().any(|path| path.exists()) { GIB / 8 } else { GIB }, GIB)
    })
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_discarded_for_room_only_when_the_two_other_copies_are_verified() {
    let mut cluster = start().await;
    cluster.stop(3).await;
    cluster.stop(2).await;
    cluster.wait_until_unlocked(2).await;
    let damaged = flip_bits(&cluster, 2, BLOB, 52);
    fs::write(damaged.join("much"), vec![0; 1 << 20]).expect("written");
    let other_file = cluster.data_dir(2).join("other");
    fs::write(&other_file, "").expect("written");
    cluster.volumes.insert(2, volume_filled_by([damaged.clone(), other_file.clone()]));

    cluster.restart_when_free(2).await;
    assert!(!has_all_bodies(&cluster, 2));
    let error =
        wait_for("a snapshot is refused", || cluster.shard(2, SHARD).status().snapshot_error).await;
    assert!(error.contains("no room"), "{error}");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(damaged.exists(), "only one other copy can be verified");

    // Nobody knows of this damage before that copy is verified.
    let also_damaged = flip_bits(&cluster, 3, BLOB, 52);
    cluster.restart_when_free(3).await;
    wait_for("node 3 is repaired first", || {
        assert!(damaged.exists() || !also_damaged.exists());
        (!also_damaged.exists()).then_some(())
    })
    .await;
    wait_for("the rows are discarded", || (!damaged.exists()).then_some(())).await;

    // Without its rows it starts, votes and stores entries.
    cluster.kill(2);
    cluster.stop(3).await;
    cluster.restart_when_free(2).await;
    wait_for("node 1 leads", || cluster.shard(1, SHARD).is_active_leader().then_some(())).await;
    propose_until_known(&cluster, &write(7, 1)).await;
    assert!(!has_all_bodies(&cluster, 2));

    fs::remove_file(other_file).expect("removed");
    wait_for_repair(&cluster, 2, damaged).await;
    write_and_converge(&cluster).await;
    cluster.stop_all().await;
}

/// Flips one bit in the written part of a file of the log or the rows. Returns `None` if the chosen
/// file is empty or has vanished.
fn flip_random_bit(cluster: &LoopbackCluster, node: u64, rng: &mut StdRng) -> Option<()> {
    let dir =
        if rng.random() { cluster.data_dir(node).join("log") } else { database(cluster, node) };
    let mut paths: Vec<_> = fs::read_dir(dir).ok()?.flatten().map(|item| item.path()).collect();
    paths.sort();
    let path = paths.choose(rng)?;

    let file = fs::File::options().read(true).write(true).open(path).ok()?;
    let mut bytes = Vec::new();
    (&file).take(1 << 20).read_to_end(&mut bytes).ok()?;
    let offset = rng.random_range(0..=bytes.iter().rposition(|byte| *byte != 0)?);
    eprintln!("flipping a bit at {offset} of {}", path.display());
    file.write_all_at(&[bytes[offset] ^ (1 << rng.random_range(0..8))], offset as u64).ok()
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

    let rounds: u64 =
        std::env::var("TERCET_FLIPS").map_or(8, |text| text.parse().expect("a number"));
    let mut rng = StdRng::seed_from_u64(0);
    for number in BODIES + 1..=BODIES + rounds {
        let command = Command::Write { client: 5, number, body: body(number) };
        // After a restart the leader may change, which leaves the outcome unknown.
        while let Err(error) = cluster.propose(SHARD, &command).await {
            assert!(matches!(error, ProposeError::Unknown(_)), "{error}");
            let total = cluster
                .shard(1, SHARD)
                .read_via_leader(DEADLINE, |view| view.machine.total())
                .await;
            if total.expect("there is a leader") == number {
                break;
            }
        }
        cluster.converge(SHARD).await;

        let node = rng.random_range(1..=3);
        wait_for("a bit is flipped", || flip_random_bit(&cluster, node, &mut rng)).await;
        if !exports_backup(&cluster, node).await {
            eprintln!("node {node} has refused a backup");
        }
        wait_for_full_pass(&cluster, node).await;
        wait_for("the damage is repaired", || {
            let status = cluster.shard(node, SHARD).status();
            (status.halted.is_none() && status.repairing.is_none()).then_some(())
        })
        .await;

        // After a restart no cache hides what the scrub has missed.
        cluster.stop(node).await;
        cluster.restart_when_free(node).await;
        wait_for("all bodies are there", || {
            let total = cluster.shard(node, SHARD).read_stale(|view| view.machine.total());
            (total.ok()? == number && has_bodies_up_to(&cluster, node, number)).then_some(())
        })
        .await;
    }
    cluster.stop_all().await;
}
