//! A failed write or fsync stops the node, and is never retried. A single slow disk does not delay
//! replies.

use std::time::Duration;

use tercet_machine::RequestId;
use tercet_replica::simulation::SimulatedCluster;
use tercet_wait::{Wait, lazy};
use tokio::time::Instant;

use crate::loopback::write;
use crate::register::Register;

type Cluster = SimulatedCluster<Register>;
type InjectFault = fn(&Cluster, u64);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

async fn wait_for_failure(cluster: &Cluster, node: u64) -> String {
    let wait = Wait::up_to(CALL_TIMEOUT).every(Duration::from_millis(1));
    loop {
        if let Some(reason) = cluster.failure(node) {
            return reason;
        }
        wait.sleep(format!("node {node} reports no failure")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_fsync_or_commit_stops_only_that_node() {
    // The case, the fault, whether it hits the leader, and the expected error text.
    let table: [(&str, InjectFault, bool, &str); 5] = [
        ("fsync of the leader", Cluster::fail_log_writes, true, "fsync failed"),
        ("fsync of a follower", Cluster::fail_log_writes, false, "fsync failed"),
        ("rows of the leader", Cluster::fail_row_writes, true, "write failed"),
        ("rows of a follower", Cluster::fail_row_writes, false, "write failed"),
        ("panic of a follower's Raft", Cluster::panic_on_next_write, false, "raft stopped"),
    ];
    for (what, inject_fault, is_leader, expected) in table {
        let cluster = Cluster::start(11, 3).await.expect("the cluster starts");
        cluster
            .propose(1, RequestId::NONE, &write(1, 1), CALL_TIMEOUT)
            .await
            .expect("the proposal is applied");
        let leader = cluster.leader().expect("a leader is elected");
        let victim = if is_leader { leader } else { leader % 3 + 1 };
        assert_eq!(cluster.failure(victim), None, "{what}");
        inject_fault(&cluster, victim);
        // The failed node never acknowledges the write, so it succeeds only with a healthy leader.
        let result = cluster.propose(leader, RequestId::NONE, &write(1, 2), CALL_TIMEOUT).await;
        assert_eq!(result.is_ok(), !is_leader, "{what}: {result:?}");
        let reason = wait_for_failure(&cluster, victim).await;
        assert!(reason.contains(expected) && reason.starts_with("shard 1"), "{what}: {reason}");
        // A real process exits after such a failure.
        cluster.kill(victim).await;
        let other = (1..=3).find(|node| *node != victim).expect("two are left");
        cluster
            .propose(other, RequestId::NONE, &write(1, 3), CALL_TIMEOUT)
            .await
            .expect("the other two nodes serve");
        for node in 1..=3 {
            let failed = cluster.failure(node).is_some();
            assert_eq!(failed, node == victim, "{what}: node {node}");
            cluster.kill(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_slow_disk_replies_once_both_followers_have_synced() {
    const SLOW_FSYNC: Duration = Duration::from_millis(400);
    let cluster = Cluster::start(12, 3).await.expect("the cluster starts");
    let leader = cluster.leader().expect("a leader is elected");
    cluster
        .propose(leader, RequestId::NONE, &write(1, 1), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied");
    cluster.network().slow_disk(leader, SLOW_FSYNC);
    let started = Instant::now();
    for number in 2..20 {
        cluster
            .propose(leader, RequestId::NONE, &write(1, number), CALL_TIMEOUT)
            .await
            .expect("the proposal is applied");
    }
    assert!(started.elapsed() < SLOW_FSYNC, "18 commands took {:?}", started.elapsed());
    // Flush while the leader's log is behind its rows, then crash.
    cluster.flush(leader, 0).await.expect("rows are flushed");
    cluster.kill(leader).await;
    cluster.restart(leader).await.expect("the flushed rows are not ahead of the log");
    let other = leader % 3 + 1;
    cluster
        .propose(other, RequestId::NONE, &write(1, 20), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied");
    let wait = Wait::up_to(CALL_TIMEOUT).every(Duration::from_millis(10));
    while cluster.state_hashes().windows(2).any(|pair| pair[0] != pair[1]) {
        wait.sleep(lazy(|| format!("the replicas differ: {:?}", cluster.state_hashes()))).await;
    }
    for node in 1..=3 {
        cluster.kill(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn replica_stops_if_the_leader_lacks_its_committed_entries() {
    const LOST_WRITES: u64 = 10;
    // With few new writes the leader's log is shorter than the intact one, with many it is longer.
    for new_writes in [1, 3 * LOST_WRITES] {
        let cluster = Cluster::start(13, 3).await.expect("the cluster starts");
        let intact = cluster.leader().expect("a leader is elected");
        let (damaged, lagging) = (intact % 3 + 1, (intact + 1) % 3 + 1);
        let write_through = async |node: u64, count: u64| {
            for number in 0..count {
                let command = write(1, number);
                let proposed = cluster.propose(node, RequestId::NONE, &command, CALL_TIMEOUT);
                proposed.await.expect("the proposal is applied");
            }
        };
        write_through(intact, 3).await;
        cluster.kill(lagging).await;
        write_through(intact, LOST_WRITES).await;
        cluster.kill(intact).await;
        cluster.kill(damaged).await;
        cluster.lose_synced_entries(damaged, usize::try_from(LOST_WRITES).expect("small"));
        cluster.restart(damaged).await.expect("the loss goes unnoticed");
        cluster.restart(lagging).await.expect("the node restarts");
        write_through(damaged, new_writes).await;

        cluster.restart(intact).await.expect("the node restarts");
        tokio::time::sleep(CALL_TIMEOUT).await;
        let status = cluster.shard(intact).expect("the process runs").status();
        let reason = status.halted.unwrap_or_default();
        assert!(reason.contains("acknowledged writes are missing"), "{reason}");
        assert_eq!(status.role, tercet_replica::Role::Stopped);
        write_through(damaged, 1).await;
        for node in 1..=3 {
            cluster.kill(node).await;
        }
    }
}
