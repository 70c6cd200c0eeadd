//! A panic while an entry is applied halts one shard, or one replica, and nothing else. A halted
//! replica applies no further entries until it gets a snapshot or a fixed release.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tercet_machine::{RequestId, RowSource, ShardId, StoreFailure, TimestampMs};
use tercet_replica::{ProposeError, ReadError, TimerSource};
use tercet_wait::Wait;

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};
use crate::register::{Command, Register};

const SHARD: ShardId = ShardId(1);
const OTHER_SHARD: ShardId = ShardId(2);
/// Nodes 1 to 3, as the bit set of `Command::Panics`.
const ALL_NODES: u32 = 0b1110;

async fn start() -> LoopbackCluster {
    let cluster = LoopbackCluster::start(2).await;
    for shard in [SHARD, OTHER_SHARD] {
        cluster.propose(shard, &write(1, 1)).await.expect("the proposal is applied");
        cluster.converge(shard).await;
    }
    cluster
}

/// Waits until the shard is halted on every running node, and returns the entry's index.
async fn halted_at(cluster: &LoopbackCluster) -> u64 {
    let mut indexes = Vec::new();
    for node in cluster.nodes.values() {
        let status = || Some(node.shards[&SHARD].status()).filter(|status| status.halted.is_some());
        let status = wait_for("the shard is halted", status).await;
        let (reason, index) = (status.halted.unwrap_or_default(), status.applied + 1);
        assert!(reason.contains(&format!("entry {index} ")), "{reason}");
        assert!(reason.contains("a planted assertion"), "{reason}");
        indexes.push(index);
    }
    assert!(indexes.windows(2).all(|pair| pair[0] == pair[1]), "{indexes:?}");
    indexes[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_or_large_command_that_does_not_decode_is_not_proposed() {
    let cluster = start().await;
    let leader = cluster.leader(SHARD).await;
    let follower = leader % 3 + 1;

    for (node, bytes) in [(follower, 1), (leader, 2 << 20)] {
        let command = Command::Unreadable { bytes };
        let shard = cluster.shard(node, SHARD);
        let proposed = shard.propose_via_leader(RequestId::NONE, &command, DEADLINE).await;
        assert!(matches!(proposed, Err(ProposeError::NotApplied(_))), "{proposed:?}");
    }
    cluster.propose(SHARD, &write(1, 2)).await.expect("the shard serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_apply_halts_only_its_shard() {
    let mut cluster = start().await;
    let before = cluster.nodes[&1].replica.state_hash(SHARD).expect("the rows are hashed");
    let leader = cluster.leader(SHARD).await;
    let shard = cluster.shard(leader, SHARD).clone();
    let (panics, following) = (Command::Panics { nodes: ALL_NODES }, write(1, 2));
    let proposed = tokio::join!(
        shard.propose(RequestId::NONE, &panics),
        shard.propose(RequestId::NONE, &following)
    );
    assert!(matches!(proposed.0, Err(ProposeError::Unknown(_))), "{proposed:?}");
    drop(shard);
    let index = halted_at(&cluster).await;
    cluster.propose(OTHER_SHARD, &write(1, 2)).await.expect("the other shard serves");
    for node in 1..=3 {
        assert_eq!(
            cluster.nodes[&node].replica.state_hash(SHARD).expect("the rows are hashed"),
            before,
            "the rows of node {node}"
        );
    }

    let follower = cluster.follower(SHARD).await;
    let forwarded = cluster
        .shard(follower, SHARD)
        .propose_via_leader(RequestId::NONE, &following, DEADLINE)
        .await;
    assert!(
        matches!(&forwarded, Err(ProposeError::NotApplied(text)) if text.starts_with("entry")),
        "a follower returns the leader's reason: {forwarded:?}"
    );
    cluster.stop(follower).await;
    cluster.restart_when_free(follower).await;
    assert_eq!(halted_at(&cluster).await, index, "a restart changes nothing");
    cluster.propose(OTHER_SHARD, &write(1, 3)).await.expect("the other shard serves");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_on_a_halted_follower_names_the_halt() {
    let cluster = start().await;
    let panics = Command::Panics { nodes: ALL_NODES };
    cluster.propose(SHARD, &panics).await.expect_err("the leader halts");
    halted_at(&cluster).await;

    let follower = cluster.follower(SHARD).await;
    let read = cluster.shard(follower, SHARD).read_via_leader(DEADLINE, |_| ()).await;
    assert!(
        matches!(&read, Err(ReadError::Stopped(text)) if text.contains("a planted assertion")),
        "{read:?}"
    );
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_panicking_replica_resumes_from_a_snapshot() {
    let cluster = start().await;
    for number in 2..4 {
        let (leader, follower) = (cluster.leader(SHARD).await, cluster.follower(SHARD).await);
        // In the second round the leader panics, and has to transfer leadership first.
        let victim = if number == 2 { follower } else { leader };
        let panics = Command::Panics { nodes: 1 << victim };
        // The outcome is unknown if the leader panics.
        let _ = cluster.shard(leader, SHARD).propose(RequestId::NONE, &panics).await;
        let halted = || cluster.shard(victim, SHARD).status().halted;
        wait_for("the replica is halted", halted).await;
        let has_new_leader = || {
            let leader = cluster.shard(victim, SHARD).leader()?.node;
            (leader != victim && cluster.shard(leader, SHARD).is_leader()).then_some(())
        };
        wait_for("another replica leads", has_new_leader).await;
        cluster.propose(SHARD, &write(1, number)).await.expect("the shard serves");
        let has_resumed = || cluster.shard(victim, SHARD).status().halted.is_none().then_some(());
        wait_for("the replica has installed a snapshot", has_resumed).await;
        cluster.propose(SHARD, &write(2, number)).await.expect("the shard serves");
        cluster.converge(SHARD).await;
    }
    cluster.stop_all().await;
}

/// Counts its calls, and panics in the first.
struct PanicsOnce(Arc<AtomicU32>);

impl TimerSource<Register> for PanicsOnce {
    fn next_command(
        &self,
        _: &Register,
        _: &dyn RowSource,
        _: TimestampMs,
    ) -> Result<Option<Command>, StoreFailure> {
        let earlier_calls = self.0.fetch_add(1, Ordering::SeqCst);
        assert!(earlier_calls > 0, "a planted assertion");
        Ok(None)
    }

    fn confirm(&self) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_run_again_after_a_panic() {
    let cluster = start().await;
    let mut calls = Vec::new();
    for node in cluster.nodes.values() {
        let count = Arc::new(AtomicU32::new(0));
        node.shards[&SHARD].set_timer_source(Box::new(PanicsOnce(Arc::clone(&count))));
        calls.push(count);
    }

    // A leader looks for expired timers after each write.
    let wait = Wait::up_to(DEADLINE);
    while calls.iter().all(|count| count.load(Ordering::SeqCst) < 2) {
        cluster.apply_once(SHARD, &write(1, 2)).await;
        wait.sleep("no leader looks for expired timers after its panic").await;
    }
    cluster.stop_all().await;
}
