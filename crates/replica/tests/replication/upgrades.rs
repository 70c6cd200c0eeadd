//! Rolling upgrades. A feature level is a version of the stored and transmitted formats. In these
//! tests the old release supports level 1, and the new release level 2.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tercet_machine::{FeatureLevel, RequestId, ShardId};
use tercet_replica::{MemberChange, ProposeError, StartError};
use tokio::task::JoinHandle;

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};
use crate::register::{Command, Register, decode_number, write_count_key};

const SHARD: ShardId = ShardId(1);
const OLD: FeatureLevel = FeatureLevel(1);
const NEW: FeatureLevel = FeatureLevel(2);
const WRITERS: u32 = 4;

/// Writers that ignore errors and record their acknowledged writes.
struct BackgroundWriters {
    is_stopping: Arc<AtomicBool>,
    writers: Vec<JoinHandle<(u32, Vec<u64>)>>,
}

impl BackgroundWriters {
    /// Starts writers that propose through `node`.
    fn start(cluster: &LoopbackCluster, node: u64, first_client: u32) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let writers = (first_client..first_client + WRITERS).map(|client| {
            let (shard, is_stopping) =
                (cluster.shard(node, SHARD).clone(), Arc::clone(&is_stopping));
            tokio::spawn(async move {
                let (mut number, mut acknowledged) = (0, Vec::new());
                while !is_stopping.load(Ordering::Relaxed) {
                    number += 1;
                    let command = write(client, number);
                    let timeout = std::time::Duration::from_secs(10);
                    if shard.propose_via_leader(RequestId::NONE, &command, timeout).await.is_ok() {
                        acknowledged.push(number);
                    }
                }
                (client, acknowledged)
            })
        });
        let writers = writers.collect();
        Self { is_stopping, writers }
    }

    /// Returns the client id of each writer, and the numbers of its acknowledged writes.
    async fn stop(self) -> Vec<(u32, Vec<u64>)> {
        self.is_stopping.store(true, Ordering::Relaxed);
        let mut histories = Vec::new();
        for writer in self.writers {
            histories.push(writer.await.expect("the writer does not panic"));
        }
        histories
    }
}

async fn start(level: FeatureLevel) -> LoopbackCluster {
    let cluster = LoopbackCluster::start_at_level(2, level).await;
    // A node without any entry looks like one that lost its disk, and could not restart.
    for shard in &cluster.shards {
        cluster.leader(*shard).await;
        cluster.propose(*shard, &write(0, 0)).await.expect("the proposal is applied");
        cluster.converge(*shard).await;
    }
    cluster
}

fn is_refused_for_its_level<T: std::fmt::Debug>(proposed: &Result<T, ProposeError>) -> bool {
    matches!(proposed, Err(ProposeError::NotApplied(text)) if text.contains("feature level 2"))
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_under_load_loses_nothing_and_raises_the_feature_level() {
    let mut cluster = start(OLD).await;
    let mut histories = Vec::new();
    for (round, node) in (0..).zip(1..=3) {
        // The load goes through a node that keeps running in this round.
        let load = BackgroundWriters::start(&cluster, node % 3 + 1, round * WRITERS);
        cluster
            .restart_at_level(node, NEW)
            .await
            .expect("the newer release starts on the older one's data");
        if node == 1 {
            cluster.restart_at_level(node, OLD).await.expect("a downgrade is still possible");
            cluster.restart_at_level(node, NEW).await.expect("the node is upgraded again");
        }
        let leader = cluster.leader(SHARD).await;
        if node < 3 {
            let newer =
                cluster.shard(leader, SHARD).propose(RequestId::NONE, &Command::Newer).await;
            assert!(is_refused_for_its_level(&newer), "a member has the old release: {newer:?}");
            assert_eq!(cluster.shard(leader, SHARD).status().feature_level, OLD.0);
        }
        histories.append(&mut load.stop().await);
    }
    for node in cluster.nodes.values() {
        wait_for("the feature level is upgraded", || {
            (node.shards[&SHARD].status().feature_level == NEW.0).then_some(())
        })
        .await;
    }
    cluster.propose(SHARD, &Command::Newer).await.expect("all members support the command");
    cluster.converge(SHARD).await;
    let acknowledged: usize = histories.iter().map(|(_, numbers)| numbers.len()).sum();
    eprintln!("{acknowledged} writes were acknowledged while nodes were replaced");
    assert!(acknowledged > 100, "too few writes under load: {acknowledged}");
    let leader = cluster.leader(SHARD).await;
    // A scan, because an ordinary read is refused so many rows that are not in memory.
    let read = cluster.shard(leader, SHARD).scan(|rows, _| {
        let apply_count = |client, number| {
            decode_number(
                rows.get(&write_count_key(client, number)).expect("the row is readable").as_ref(),
            )
        };
        histories
            .iter()
            .flat_map(|(client, numbers)| {
                numbers.iter().map(|number| apply_count(*client, *number))
            })
            .collect()
    });
    let apply_counts: Vec<u64> = read.expect("the leader reads");
    assert!(
        apply_counts.iter().all(|count| *count == 1),
        "each acknowledged write is applied once"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_release_rejects_newer_data_with_the_reason() {
    let mut cluster = start(NEW).await;
    for node in cluster.nodes.values() {
        wait_for("the feature level is upgraded", || {
            (node.shards[&SHARD].status().feature_level == NEW.0).then_some(())
        })
        .await;
    }
    let refused =
        cluster.restart_at_level(3, OLD).await.expect_err("a feature level never decreases");
    assert!(
        matches!(refused, StartError::NewerFeatureLevel { found: 2, supported: 1 }),
        "{refused:?}"
    );
    assert!(refused.to_string().contains("start the newer release again"), "{refused}");
    // The level is also stored in the rows, so editing the identity file does not help.
    let identity =
        format!("format-version {}\nfeature-level 1\nnode 3", tercet_machine::FORMAT_VERSION);
    tercet_replica::replace_file(&cluster.data_dir(3).join("IDENTITY"), &identity)
        .expect("the identity file is written");
    cluster.restart_at_level(3, NEW).await.expect("the newer release starts");
    let flushed = cluster.nodes[&3].replica.flush(SHARD, 0).await;
    flushed.expect("the rows are flushed");
    cluster.stop(3).await;
    tercet_replica::replace_file(&cluster.data_dir(3).join("IDENTITY"), &identity)
        .expect("the identity file is written");
    let refused =
        cluster.restart_at_level(3, OLD).await.expect_err("the rows are of the newer release");
    assert!(
        matches!(refused, StartError::NewerFeatureLevel { found: 2, supported: 1 }),
        "{refused:?}"
    );
    cluster.restart_at_level(3, NEW).await.expect("the newer release starts");
    let leader = cluster.leader(SHARD).await;

    // A node of the older release cannot join the shard.
    let older = start(OLD).await;
    let address = older.address(1);
    let add = MemberChange::Add { node: 9, address };
    let added = cluster.nodes[&leader].replica.change_member(SHARD, add).await;
    assert!(
        added.as_ref().is_err_and(|error| error.to_string().contains("older release")),
        "{added:?}"
    );
    older.stop_all().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_of_a_newer_release_halts_the_shard_until_the_upgrade() {
    let mut cluster = start(OLD).await;
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD).clone();
    let before =
        shard.propose(RequestId::NONE, &write(1, 1)).await.expect("the proposal is applied");
    let newer = shard.propose(RequestId::NONE, &Command::Ungated).await;
    assert!(
        matches!(newer, Err(ProposeError::Unknown(_))),
        "a newer release can still apply it: {newer:?}"
    );
    for node in cluster.nodes.values() {
        let halted =
            wait_for("the replica is halted", || node.shards[&SHARD].status().halted).await;
        assert!(halted.contains("needs feature level 2, this build supports up to 1"), "{halted}");
        assert_eq!(
            node.shards[&SHARD].status().applied,
            before.commit.index,
            "all replicas halt at the same entry"
        );
    }
    let refused = shard.propose(RequestId::NONE, &write(1, 2)).await;
    assert!(matches!(refused, Err(ProposeError::NotApplied(_))), "{refused:?}");
    assert!(shard.read(|_| ()).await.is_err(), "a halted shard serves no stale reads");
    drop(shard);
    cluster.propose(ShardId(2), &write(1, 1)).await.expect("the other shard serves");
    for node in 1..=3 {
        cluster.restart_at_level(node, NEW).await.expect("the newer release starts");
    }
    let after = cluster.propose(SHARD, &write(1, 2)).await.expect("the shard resumes");
    assert_eq!(
        after.reply.total,
        before.reply.total + 2,
        "the entry that halted the shard is applied once"
    );
    cluster.converge(SHARD).await;
    assert!(cluster.nodes.values().all(|node| node.shards[&SHARD].status().halted.is_none()));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halted_shard_does_not_prevent_a_restart() {
    let mut cluster = start(OLD).await;
    let leader = cluster.leader(SHARD).await;
    let newer = cluster.shard(leader, SHARD).propose(RequestId::NONE, &Command::Ungated).await;
    assert!(matches!(newer, Err(ProposeError::Unknown(_))), "{newer:?}");
    for node in cluster.nodes.values() {
        wait_for("the replica is halted", || node.shards[&SHARD].status().halted).await;
    }
    // Twice, because the next leader appends and commits entries after the halting one.
    for _ in 0..2 {
        let leader = cluster.leader(SHARD).await;
        let started = tokio::time::timeout(DEADLINE, cluster.restart_at_level(leader, OLD)).await;
        started.expect("the start does not wait for a halted shard").expect("the node restarts");
    }
    for node in cluster.nodes.values() {
        let halted =
            wait_for("the replica is halted again", || node.shards[&SHARD].status().halted).await;
        assert!(halted.contains("needs feature level 2, this build supports up to 1"), "{halted}");
    }
    cluster.propose(ShardId(2), &write(1, 1)).await.expect("the other shard serves");
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_shards_wait_for_the_last_node_and_then_take_new_commands_at_once() {
    let mut cluster = LoopbackCluster::start_with_directory(6, 2).await;
    // One of the two shards has no replica on node 6.
    let shards = [ShardId(1), ShardId(2)];
    for node in 1..=5 {
        cluster.restart_at_level(node, NEW).await.expect("the newer release starts");
    }
    let entry_node = Arc::clone(&cluster.nodes[&1].replica);
    for shard in shards {
        let command = write(1, 1);
        let written = entry_node.propose_in::<Register>(shard, RequestId::NONE, &command, DEADLINE);
        written.await.expect("the shard serves");
    }
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(cluster.nodes.values().all(|node| node.replica.feature_level() == OLD));

    cluster.restart_at_level(6, NEW).await.expect("the newer release starts");
    wait_for("the level rises", || (entry_node.feature_level() == NEW).then_some(())).await;
    for shard in shards {
        let newer =
            entry_node.propose_in::<Register>(shard, RequestId::NONE, &Command::Newer, DEADLINE);
        newer.await.expect("the command is applied, at its level");
    }
    drop(entry_node);
    cluster.stop_all().await;
}
