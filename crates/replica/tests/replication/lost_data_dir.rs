//! A node loses its data directory while all nodes are down, so no leader has a record of its
//! acknowledgements.
//!
//! Node 1 loses its data, node 2 is up to date, node 3 lacks the last writes. If node 1 were
//! accepted, nodes 1 and 3 would form a majority without those writes.

use std::fs;
use std::path::{Path, PathBuf};

use tercet_machine::ShardId;
use tercet_replica::StartError;
use tokio::time::timeout;

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};

const SHARD: ShardId = ShardId(1);
const LOST: u64 = 1;
const UP_TO_DATE: u64 = 2;
const LAGGING: u64 = 3;
const WRITES: u64 = 20;

/// What node 1 has in place of its lost data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplacementDir {
    Empty,
    Stale,
}

/// The lines of a node's file `STORE_IDS`. Each has the id and the start counter of a data
/// directory, and the node's own comes first.
fn store_ids(cluster: &LoopbackCluster, node: u64) -> Vec<String> {
    let text =
        fs::read_to_string(cluster.data_dir(node).join("STORE_IDS")).expect("the file exists");
    text.lines().map(str::to_owned).collect()
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the directory is created");
    for item in fs::read_dir(from).expect("the directory is readable") {
        let path = item.expect("the entry is readable").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_dir(&path, &to);
        } else {
            fs::copy(&path, &to).expect("a file is copied");
        }
    }
}

/// The node must fail at its start, or shortly afterwards if no peer responded in time.
async fn assert_rejected(
    cluster: &mut LoopbackCluster,
    node: u64,
    started: Result<(), StartError>,
) {
    match started {
        Err(StartError::DataDirReplaced { .. } | StartError::LostEntries { .. }) => {}
        Err(other) => panic!("refused for another reason: {other}"),
        Ok(()) => {
            let failure = timeout(DEADLINE, cluster.nodes[&node].replica.failed()).await;
            let reason = failure.expect("the node runs despite its lost data");
            assert!(reason.contains("the data directory was replaced"), "{reason}");
            cluster.stop(node).await;
        }
    }
}

/// Copies node 1's data directory and restarts the node. Waits until all nodes have stored its
/// increased start counter, which makes the copy stale.
async fn make_stale_copy(cluster: &mut LoopbackCluster) -> PathBuf {
    let directory = cluster.data_dir(LOST);
    let stale = directory.with_extension("older");
    cluster.stop(LOST).await;
    copy_dir(&directory, &stale);
    let before = store_ids(cluster, LOST).remove(0);
    cluster.restart(LOST).await.expect("the node restarts");
    wait_for("all nodes have stored the new start counter", || {
        let own = store_ids(cluster, LOST).remove(0);
        let is_known = cluster.nodes.keys().all(|node| store_ids(cluster, *node).contains(&own));
        (own != before && is_known).then_some(())
    })
    .await;
    stale
}

/// Restarts node 1 with an empty or a stale data directory, concurrently with `others`.
async fn check_rejected_after_data_loss(replacement: ReplacementDir, others: &[u64]) {
    let mut cluster = LoopbackCluster::start(1).await;
    cluster.leader(SHARD).await;
    let (directory, stale) = (cluster.data_dir(LOST), make_stale_copy(&mut cluster).await);

    cluster.stop(LAGGING).await;
    for number in 0..WRITES {
        cluster.propose(SHARD, &write(5, number)).await.expect("two nodes are a majority");
    }
    cluster.stop(LOST).await;
    cluster.wait_until_unlocked(LOST).await;
    cluster.stop(UP_TO_DATE).await;
    fs::remove_dir_all(&directory).expect("the data directory is removed");
    if replacement == ReplacementDir::Stale {
        fs::rename(&stale, &directory).expect("the older copy is moved into place");
    }

    let together: Vec<u64> = [LOST].into_iter().chain(others.iter().copied()).collect();
    let mut started = cluster.restart_together(&together).await;
    assert_rejected(&mut cluster, LOST, started.remove(0)).await;
    for other in started {
        other.expect("the node restarts");
    }
    if !others.contains(&UP_TO_DATE) {
        cluster.restart(UP_TO_DATE).await.expect("the node restarts");
    }
    let leader = cluster.leader(SHARD).await;
    let total = cluster.shard(leader, SHARD).read(|view| view.machine.total()).await;
    assert_eq!(total, Ok(WRITES), "all acknowledged writes exist");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_data_dir_is_rejected_when_all_nodes_start_together() {
    check_rejected_after_data_loss(ReplacementDir::Empty, &[UP_TO_DATE, LAGGING]).await;
    check_rejected_after_data_loss(ReplacementDir::Empty, &[LAGGING]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_data_dir_is_rejected_when_all_nodes_start_together() {
    check_rejected_after_data_loss(ReplacementDir::Stale, &[UP_TO_DATE, LAGGING]).await;
    check_rejected_after_data_loss(ReplacementDir::Stale, &[LAGGING]).await;
}
