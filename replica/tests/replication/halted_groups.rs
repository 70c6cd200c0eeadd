//! A panic while an entry is applied halts one group, or one replica, and nothing else. A halted
//! replica applies no further entries until the entry is skipped or it gets a snapshot.

use machine::{GroupId, RequestId};
use replica::{MemberError, ProposeError};

use crate::loopback::{DEADLINE, LoopbackCluster, wait_for, write};
use crate::register::Command;

const GROUP: GroupId = GroupId(1);
const OTHER_GROUP: GroupId = GroupId(2);
/// Nodes 1 to 3, as the bit set of `Command::Panics`.
const ALL_NODES: u32 = 0b1110;

async fn start() -> LoopbackCluster {
    let cluster = LoopbackCluster::start(2).await;
    for group in [GROUP, OTHER_GROUP] {
        cluster.propose(group, &write(1, 1)).await.expect("the proposal is applied");
        cluster.converge(group).await;
    }
    cluster
}

async fn skip(cluster: &LoopbackCluster, index: u64) -> Result<(), MemberError> {
    let leader = cluster.leader(GROUP).await;
    cluster.nodes[&leader].replica.skip_entry(GROUP, index, false).await
}

fn is_refused(skipped: &Result<(), MemberError>, reason: &str) -> bool {
    matches!(skipped, Err(MemberError::NotSkipped { .. }))
        && skipped.as_ref().is_err_and(|error| error.to_string().contains(reason))
}

/// Waits until the group is halted on every running node, and returns the entry's index.
async fn halted_at(cluster: &LoopbackCluster) -> u64 {
    let mut indexes = Vec::new();
    for node in cluster.nodes.values() {
        let status = || Some(node.groups[&GROUP].status()).filter(|status| status.halted.is_some());
        let status = wait_for("the group is halted", status).await;
        let (reason, index) = (status.halted.unwrap_or_default(), status.applied + 1);
        assert!(reason.contains(&format!("entry {index} ")), "{reason}");
        assert!(reason.contains("a planted assertion"), "{reason}");
        indexes.push(index);
    }
    assert!(indexes.windows(2).all(|pair| pair[0] == pair[1]), "{indexes:?}");
    indexes[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_apply_halts_only_its_group_until_the_entry_is_skipped() {
    let mut cluster = start().await;
    let before = cluster.nodes[&1].replica.state_hash(GROUP);
    let leader = cluster.leader(GROUP).await;
    let group = cluster.group(leader, GROUP).clone();
    let (panics, following) = (Command::Panics { nodes: ALL_NODES }, write(1, 2));
    let proposed = tokio::join!(
        group.propose(RequestId::NONE, &panics),
        group.propose(RequestId::NONE, &following)
    );
    assert!(matches!(proposed.0, Err(ProposeError::Unknown(_))), "{proposed:?}");
    drop(group);
    let index = halted_at(&cluster).await;
    cluster.propose(OTHER_GROUP, &write(1, 2)).await.expect("the other group serves");
    for node in 1..=3 {
        assert_eq!(
            cluster.nodes[&node].replica.state_hash(GROUP),
            before,
            "the rows of node {node}"
        );
    }

    assert!(is_refused(&skip(&cluster, index + 1).await, "is halted at entry"));
    let leader = cluster.leader(GROUP).await;
    let follower = cluster.follower(GROUP).await;
    let forwarded = cluster
        .group(follower, GROUP)
        .propose_via_leader(RequestId::NONE, &following, DEADLINE)
        .await;
    assert!(
        matches!(&forwarded, Err(ProposeError::NotApplied(text)) if text.starts_with("entry")),
        "a follower returns the leader's reason: {forwarded:?}"
    );
    cluster.stop(follower).await;
    let unanswered = cluster.nodes[&leader].replica.skip_entry(GROUP, index, false).await;
    assert!(is_refused(&unanswered, "does not answer"), "{unanswered:?}");
    cluster.restart_when_free(follower).await;
    assert_eq!(halted_at(&cluster).await, index, "a restart changes nothing");
    cluster.propose(OTHER_GROUP, &write(1, 3)).await.expect("the other group serves");

    skip(&cluster, index).await.expect("no replica has applied the entry");
    cluster.propose(GROUP, &write(1, 3)).await.expect("the group serves");
    cluster.converge(GROUP).await;
    skip(&cluster, index).await.expect("the skip is idempotent");
    for node in cluster.nodes.values() {
        let is_purged = || (node.groups[&GROUP].status().purged >= index).then_some(());
        wait_for("no replica can apply the entry later", is_purged).await;
    }
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.restart_when_free(node).await;
    }
    cluster.propose(GROUP, &write(1, 4)).await.expect("the group serves");
    cluster.converge(GROUP).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_panicking_replica_resumes_from_a_snapshot() {
    let cluster = start().await;
    for number in 2..4 {
        let (leader, follower) = (cluster.leader(GROUP).await, cluster.follower(GROUP).await);
        // In the second round the leader panics, and has to transfer leadership first.
        let victim = if number == 2 { follower } else { leader };
        let panics = Command::Panics { nodes: 1 << victim };
        // The outcome is unknown if the leader panics.
        let _ = cluster.group(leader, GROUP).propose(RequestId::NONE, &panics).await;
        let halted = || cluster.group(victim, GROUP).status().halted;
        wait_for("the replica is halted", halted).await;
        let has_new_leader = || {
            let leader = cluster.group(victim, GROUP).leader()?.node;
            (leader != victim && cluster.group(leader, GROUP).is_leader()).then_some(())
        };
        wait_for("another replica leads", has_new_leader).await;
        cluster.propose(GROUP, &write(1, number)).await.expect("the group serves");
        let has_resumed = || cluster.group(victim, GROUP).status().halted.is_none().then_some(());
        wait_for("the replica has installed a snapshot", has_resumed).await;
        cluster.propose(GROUP, &write(2, number)).await.expect("the group serves");
        cluster.converge(GROUP).await;
    }
    cluster.stop_all().await;
}
