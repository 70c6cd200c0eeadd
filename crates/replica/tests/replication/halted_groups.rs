//! A panic while an entry is applied halts one group, or one replica, and nothing else. A halted
//! replica applies no further entries until it gets a snapshot or a fixed release.

use tercet_machine::{GroupId, RequestId};
use tercet_replica::ProposeError;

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
async fn panic_in_apply_halts_only_its_group() {
    let mut cluster = start().await;
    let before = cluster.nodes[&1].replica.state_hash(GROUP).expect("the rows are hashed");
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
            cluster.nodes[&node].replica.state_hash(GROUP).expect("the rows are hashed"),
            before,
            "the rows of node {node}"
        );
    }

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
    cluster.restart_when_free(follower).await;
    assert_eq!(halted_at(&cluster).await, index, "a restart changes nothing");
    cluster.propose(OTHER_GROUP, &write(1, 3)).await.expect("the other group serves");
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
