//! A node that is not a member of a shard forwards proposals, holds no data, and can join.

use std::time::Duration;

use tercet_machine::{RequestId, ShardId};
use tercet_replica::{MemberChange, MemberError, ReadError};
use tokio::time::{Instant, sleep, timeout};

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};

const SHARD: ShardId = ShardId(1);
const SPARE: u64 = 4;

/// Retries the change on the current leader until it succeeds.
async fn change_members(cluster: &LoopbackCluster, change: MemberChange) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let leader = cluster.nodes.values().find(|node| node.shards[&SHARD].is_leader());
        let error = match leader {
            Some(node) => match node.replica.change_member(SHARD, change.clone()).await {
                Ok(()) => return,
                Err(error @ MemberError::IsLeader { .. }) => {
                    node.replica
                        .transfer_leader(SHARD, None)
                        .await
                        .expect("leadership is transferred");
                    error
                }
                Err(error) => error,
            },
            None => MemberError::NotLeader,
        };
        assert!(Instant::now() < deadline, "{change:?}: {error}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Asserts that `node` forwards proposals to the leader, and refuses reads with the leader's
/// address.
async fn assert_serves_as_non_member(cluster: &LoopbackCluster, node: u64, number: u64) {
    let shard = cluster.shard(node, SHARD);
    wait_for("the node has found the leader", || {
        (shard.is_non_member() && shard.leader().is_some()).then_some(())
    })
    .await;
    shard
        .propose_via_leader(RequestId::NONE, &write(1, number), DEADLINE)
        .await
        .expect("the leader applies it");
    for read in [
        shard.read_via_leader(DEADLINE, |_| ()).await,
        shard.read_stale(|_| ()),
        shard.read(|_| ()).await,
    ] {
        assert!(matches!(read, Err(ReadError::NotLeader { leader: Some(_) })), "{read:?}");
    }
    let status = cluster.nodes[&node].replica.status().remove(0);
    assert!(status.is_non_member && status.members.is_empty(), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_member_forwards_to_the_leader_and_can_join_leave_and_rejoin() {
    let mut cluster = LoopbackCluster::start(1).await;
    cluster.propose(SHARD, &write(1, 1)).await.expect("the proposal is applied");
    cluster.start_spare(SPARE).await;
    assert_serves_as_non_member(&cluster, SPARE, 2).await;

    // The spare node replaces a member.
    let removed = cluster.follower(SHARD).await;
    change_members(&cluster, MemberChange::Add { node: SPARE, address: cluster.address(SPARE) })
        .await;
    change_members(&cluster, MemberChange::Promote { node: SPARE }).await;
    change_members(&cluster, MemberChange::Remove { node: removed }).await;
    let old_replica = cluster.shard(removed, SHARD).clone();
    timeout(DEADLINE, old_replica.wait_removed()).await.expect("the node notices its removal");
    let reopened = cluster.nodes[&removed]
        .replica
        .reopen_shard(&old_replica)
        .await
        .expect("the shard reopens");
    timeout(DEADLINE, old_replica.wait_closed()).await.expect("the old replica stops");
    drop(old_replica);
    cluster.nodes.get_mut(&removed).expect("the node is running").shards.insert(SHARD, reopened);
    assert_serves_as_non_member(&cluster, removed, 3).await;

    // The removed node rejoins with the same disk and replicates from the first entry.
    change_members(
        &cluster,
        MemberChange::Add { node: removed, address: cluster.address(removed) },
    )
    .await;
    change_members(&cluster, MemberChange::Promote { node: removed }).await;
    cluster.propose(SHARD, &write(1, 4)).await.expect("the proposal is applied");
    cluster.converge(SHARD).await;
    cluster.stop(removed).await;
    cluster.restart_when_free(removed).await;
    cluster.propose(SHARD, &write(1, 5)).await.expect("the proposal is applied");
    cluster.converge(SHARD).await;
    cluster.stop_all().await;
}
