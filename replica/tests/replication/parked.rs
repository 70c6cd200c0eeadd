//! Parked groups: a panic while an entry is applied halts one group, or one replica, and nothing else.

use machine::{GroupId, RequestId};
use replica::{MemberError, ProposeError};

use crate::loopback::{Loopback, wait_for, write};
use crate::register::Command;

const GROUP: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);
const ALL: u32 = 0b1110;

async fn start() -> Loopback {
    let cluster = Loopback::start(2).await;
    for group in [GROUP, OTHER] {
        cluster.propose(group, &write(1, 1)).await.expect("applied");
        cluster.converge(group).await;
    }
    cluster
}

async fn skip(cluster: &Loopback, index: u64) -> Result<(), MemberError> {
    let leader = cluster.leader(GROUP).await;
    cluster.nodes[&leader].replica.skip_entry(GROUP, index).await
}

fn is_refused(skipped: &Result<(), MemberError>, reason: &str) -> bool {
    matches!(skipped, Err(MemberError::NotSkipped { .. }))
        && skipped.as_ref().is_err_and(|error| error.to_string().contains(reason))
}

/// Waits until every running node reports that the group is parked at one entry, which is returned.
async fn halted_at(cluster: &Loopback) -> u64 {
    let mut indexes = Vec::new();
    for node in cluster.nodes.values() {
        let status = || Some(node.groups[&GROUP].status()).filter(|status| status.halted.is_some());
        let status = wait_for("the group is parked", status).await;
        let (reason, index) = (status.halted.unwrap_or_default(), status.applied + 1);
        assert!(reason.contains(&format!("entry {index} ")), "{reason}");
        assert!(reason.contains("a planted assertion"), "{reason}");
        indexes.push(index);
    }
    assert!(indexes.windows(2).all(|pair| pair[0] == pair[1]), "{indexes:?}");
    indexes[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_apply_halts_its_group_alone_until_an_operator_skips_the_entry() {
    let mut cluster = start().await;
    let before = cluster.nodes[&1].replica.state_hash(GROUP);
    let leader = cluster.leader(GROUP).await;
    let group = cluster.group(leader, GROUP).clone();
    let (panics, behind) = (Command::Panics { nodes: ALL }, write(1, 2));
    let proposed = tokio::join!(
        group.propose(RequestId::NONE, &panics),
        group.propose(RequestId::NONE, &behind)
    );
    assert!(matches!(proposed.0, Err(ProposeError::Unknown(_))), "{proposed:?}");
    drop(group);
    let index = halted_at(&cluster).await;
    cluster.propose(OTHER, &write(1, 2)).await.expect("the other group serves");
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
    cluster.stop(follower).await;
    let unanswered = cluster.nodes[&leader].replica.skip_entry(GROUP, index).await;
    assert!(is_refused(&unanswered, "does not answer"), "{unanswered:?}");
    cluster.restart_when_free(follower).await;
    assert_eq!(halted_at(&cluster).await, index, "a restart changes nothing");
    cluster.propose(OTHER, &write(1, 3)).await.expect("the other group serves");

    skip(&cluster, index).await.expect("no replica has applied the entry");
    cluster.propose(GROUP, &write(1, 3)).await.expect("the group serves");
    cluster.converge(GROUP).await;
    skip(&cluster, index).await.expect("the command may be repeated");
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
async fn a_replica_that_panics_alone_continues_from_the_rows_of_the_leader() {
    let cluster = start().await;
    for number in 2..4 {
        let (leader, follower) = (cluster.leader(GROUP).await, cluster.follower(GROUP).await);
        // A leader hands its lead over first.
        let hit = if number == 2 { follower } else { leader };
        let panics = Command::Panics { nodes: 1 << hit };
        // The outcome is unknown if the leader was hit.
        let _ = cluster.group(leader, GROUP).propose(RequestId::NONE, &panics).await;
        let parked = || cluster.group(hit, GROUP).status().halted;
        wait_for("the replica is parked", parked).await;
        let led_by_other = || {
            let leader = cluster.group(hit, GROUP).leader()?.node;
            (leader != hit && cluster.group(leader, GROUP).is_leader()).then_some(())
        };
        wait_for("another replica leads", led_by_other).await;
        cluster.propose(GROUP, &write(1, number)).await.expect("the group serves");
        let is_back = || cluster.group(hit, GROUP).status().halted.is_none().then_some(());
        wait_for("the replica has the leader's rows", is_back).await;
        cluster.propose(GROUP, &write(2, number)).await.expect("the group serves");
        cluster.converge(GROUP).await;
    }
    cluster.stop_all().await;
}
