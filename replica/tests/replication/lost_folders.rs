//! Laws of a node whose folder is lost while no leader is left that remembers what it acknowledged: all of them start at once.
//!
//! ```text
//!  1, whose folder is lost     2, which has all     3, which lacks the last writes      1 and 3 would be a majority without these
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use machine::GroupId;
use replica::StartError;
use tokio::time::timeout;

use crate::loopback::{DEADLINE, Loopback, wait_for, write};
use crate::recovery::recover;

const GROUP: GroupId = GroupId(1);
const LOST: u64 = 1;
const WHOLE: u64 = 2;
const LAGGING: u64 = 3;
const WRITES: u64 = 20;

/// The faces that a node has on its disk, its own first.
fn faces(cluster: &Loopback, node: u64) -> Vec<String> {
    let text = fs::read_to_string(cluster.folder_of(node).join("STORE_IDS")).expect("its faces");
    text.lines().map(str::to_owned).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder is made");
    for item in fs::read_dir(from).expect("a folder") {
        let path = item.expect("an item").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(&path, &to).expect("a file is copied");
        }
    }
}

/// At its start; or a moment later, where nobody answered in time who could have said so.
async fn is_refused(cluster: &mut Loopback, node: u64, started: Result<(), StartError>) {
    match started {
        Err(StartError::DataDirReplaced { .. } | StartError::LostEntries { .. }) => {}
        Err(other) => panic!("refused for another reason: {other}"),
        Ok(()) => {
            let ends = timeout(DEADLINE, cluster.nodes[&node].replica.failed()).await;
            let reason = ends.expect("a node without its data takes part");
            assert!(reason.contains("the data directory was replaced"), "{reason}");
            cluster.stop(node).await;
        }
    }
}

/// A copy of node 1's folder, which all know as it is since then.
async fn older_copy(cluster: &mut Loopback) -> PathBuf {
    let folder = cluster.folder_of(LOST);
    let older = folder.with_extension("older");
    cluster.stop(LOST).await;
    copy(&folder, &older);
    let before = faces(cluster, LOST).remove(0);
    cluster.restart(LOST).await.expect("it starts on its data");
    wait_for("all know the folder as it is since then", || {
        let own = faces(cluster, LOST).remove(0);
        let is_known = cluster.nodes.keys().all(|node| faces(cluster, *node).contains(&own));
        (own != before && is_known).then_some(())
    })
    .await;
    older
}

/// Node 1 comes back blank, or on an older copy of its folder, together with these.
async fn check(is_blank: bool, others: &[u64]) {
    let mut cluster = Loopback::start(1).await;
    cluster.leader(GROUP).await;
    let (folder, older) = (cluster.folder_of(LOST), older_copy(&mut cluster).await);

    cluster.stop(LAGGING).await;
    for number in 0..WRITES {
        cluster.propose(GROUP, &write(5, number)).await.expect("two of three acknowledge it");
    }
    cluster.stop(LOST).await;
    cluster.stop(WHOLE).await;
    fs::remove_dir_all(&folder).expect("the folder is lost");
    if !is_blank {
        fs::rename(&older, &folder).expect("an older copy is put there");
    }

    let together: Vec<u64> = [LOST].into_iter().chain(others.iter().copied()).collect();
    let mut started = cluster.restart_together(&together).await;
    is_refused(&mut cluster, LOST, started.remove(0)).await;
    for other in started {
        other.expect("it starts on its data");
    }
    if !others.contains(&WHOLE) {
        cluster.restart(WHOLE).await.expect("it starts on its data");
    }
    let leader = cluster.leader(GROUP).await;
    let total = cluster.group(leader, GROUP).read(|view| view.machine.total()).await;
    assert_eq!(total, Ok(WRITES), "what was acknowledged is there");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_folder_is_refused_when_all_nodes_start_at_once() {
    check(true, &[WHOLE, LAGGING]).await;
    check(true, &[LAGGING]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_is_refused_when_all_nodes_start_at_once() {
    check(false, &[WHOLE, LAGGING]).await;
    check(false, &[LAGGING]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_that_was_recovered_goes_on_beside_those_who_know_it_as_newer() {
    let mut cluster = Loopback::start(1).await;
    cluster.propose(GROUP, &write(5, 0)).await.expect("applied");
    cluster.converge(GROUP).await;
    let (folder, older) = (cluster.folder_of(LOST), older_copy(&mut cluster).await);
    cluster.stop(LOST).await;
    fs::remove_dir_all(&folder).expect("the folder is lost");
    fs::rename(&older, &folder).expect("an older copy is put there");
    recover(&folder).await;
    cluster.restart(LOST).await.expect("who was left behind has no say in it");
    wait_for("it leads", || cluster.group(LOST, GROUP).is_leader().then_some(())).await;
    cluster.stop_all().await;
}
