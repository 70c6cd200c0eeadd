//! A node with a damaged file and without peers deletes nothing. So a repair of that file brings
//! all its data back. If the file belongs to its rows, it starts and waits; otherwise it refuses to
//! start.

use std::fs;
use std::path::{Path, PathBuf};

use tercet_machine::ShardId;

use crate::loopback::{DEADLINE, LoopbackCluster, write};

const SHARD: ShardId = ShardId(1);
const NODE: u64 = 3;
const WRITES: u64 = 20;

#[derive(Clone, Copy, Debug)]
enum Damage {
    /// Flips the lowest bit of the first digit, or of the last byte if there is no digit.
    FlippedBit,
    Emptied,
    Halved,
    Deleted,
}

impl Damage {
    fn inflict(self, path: &Path, intact: &[u8]) {
        let mut bytes = intact.to_vec();
        match self {
            Self::FlippedBit => {
                bytes[intact.iter().position(u8::is_ascii_digit).unwrap_or(intact.len() - 1)] ^= 1;
            }
            Self::Emptied => bytes.clear(),
            Self::Halved => bytes.truncate(intact.len() / 2),
            Self::Deleted => return fs::remove_file(path).expect("the file is deleted"),
        }
        fs::write(path, bytes).expect("the file is written");
    }
}

/// The files in `dir` and below whose names contain `part`, sorted.
fn find_files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).expect("the directory is readable") {
        let item = item.expect("the entry is readable");
        if item.path().is_dir() {
            found.extend(find_files(&item.path(), part));
        } else if item.file_name().to_string_lossy().contains(part) {
            found.push(item.path());
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_damaged_file_does_not_serve_and_deletes_nothing() {
    use Damage::{Deleted, Emptied, FlippedBit, Halved};
    let mut cluster = LoopbackCluster::start(1).await;
    // After the first round the rows are the only copy of its writes on this node.
    for round in 0..2 {
        for number in 0..WRITES / 2 {
            cluster.propose(SHARD, &write(round, number)).await.expect("the write is applied");
        }
        cluster.converge(SHARD).await;
        if round == 0 {
            cluster.nodes[&NODE].replica.flush(SHARD, 0).await.expect("the log is purged");
        }
    }
    // Without peers, only the node itself can find the damage.
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    cluster.wait_until_unlocked(NODE).await;
    let dir = cluster.data_dir(NODE);
    let tables = find_files(&dir.join("shard-1/rows-0"), ".sst");
    assert!(!tables.is_empty());
    let manifest = find_files(&dir.join("shard-1/rows-0"), "MANIFEST").remove(0);
    let table: [(PathBuf, &[Damage]); 6] = [
        (dir.join("shard-1/CURRENT"), &[FlippedBit, Emptied, Halved, Deleted]),
        (dir.join("shard-1/rows-0/CURRENT"), &[FlippedBit, Emptied, Deleted]),
        (manifest, &[Emptied, Halved, Deleted]),
        (dir.join("log.synced"), &[FlippedBit, Emptied, Halved, Deleted]),
        (dir.join("IDENTITY"), &[FlippedBit, Emptied, Halved, Deleted]),
        (dir.join("STORE_IDS"), &[FlippedBit, Emptied, Halved]),
    ];
    for (path, damages) in table {
        for damage in damages {
            let intact = fs::read(&path).expect("the file exists");
            damage.inflict(&path, &intact);
            let case = format!("{damage:?} {}", path.display());
            let error = if path.starts_with(dir.join("shard-1")) {
                cluster.restart_when_free(NODE).await;
                let halted = cluster.shard(NODE, SHARD).status().halted.expect(&case);
                cluster.stop(NODE).await;
                cluster.wait_until_unlocked(NODE).await;
                halted
            } else {
                cluster.try_restart_when_free(NODE).await.expect_err(&case).to_string()
            };
            assert!(error.contains("damaged"), "{case}: {error}");
            assert_eq!(find_files(&dir.join("shard-1/rows-0"), ".sst"), tables, "{case}");
            fs::write(&path, intact).expect("the file is repaired");
        }
    }
    for node in [NODE, 1, 2] {
        cluster.restart_when_free(node).await;
    }
    let total = cluster.shard(NODE, SHARD).read_via_leader(DEADLINE, |view| view.machine.total());
    assert_eq!(total.await, Ok(WRITES));
    cluster.stop_all().await;
}
