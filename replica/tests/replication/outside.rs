//! Laws of a node that is no member of a group: it serves through the leader, lets go of what it held, and may join again.

use std::time::Duration;

use machine::{GroupId, RequestId};
use replica::{MemberChange, MemberError, ReadError};
use tokio::time::{Instant, sleep, timeout};

use crate::loopback::{DEADLINE, Loopback, wait_for, write};

const GROUP: GroupId = GroupId(1);
const SPARE: u64 = 4;

/// Asks whoever leads, until it is done.
async fn change(cluster: &Loopback, change: MemberChange) {
    let until = Instant::now() + DEADLINE;
    loop {
        let leader = cluster.nodes.values().find(|node| node.groups[&GROUP].is_leader());
        let error = match leader {
            Some(node) => match node.replica.change_member(GROUP, change.clone()).await {
                Ok(()) => return,
                Err(error @ MemberError::IsLeader { .. }) => {
                    node.replica.transfer_leader(GROUP, None).await.expect("others vote");
                    error
                }
                Err(error) => error,
            },
            None => MemberError::NotLeader,
        };
        assert!(Instant::now() < until, "{change:?}: {error}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// A node serves though it holds nothing: what it proposes is applied, and whoever would read is told who leads.
async fn serves_from_outside(cluster: &Loopback, node: u64, number: u64) {
    let group = cluster.group(node, GROUP);
    wait_for("it hears who leads", || {
        (group.is_non_member() && group.leader().is_some()).then_some(())
    })
    .await;
    group
        .propose_via_leader(RequestId::NONE, &write(1, number), DEADLINE)
        .await
        .expect("the leader applies it");
    for read in [
        group.read_via_leader(DEADLINE, |_| ()).await,
        group.read_stale(|_| ()),
        group.read(|_| ()).await,
    ] {
        assert!(matches!(read, Err(ReadError::NotLeader { leader: Some(_) })), "{read:?}");
    }
    let status = cluster.nodes[&node].replica.status().remove(0);
    assert!(status.is_non_member && status.members.is_empty(), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_no_member_serves_through_the_leader_and_may_come_and_go() {
    let mut cluster = Loopback::start(1).await;
    cluster.propose(GROUP, &write(1, 1)).await.expect("applied");
    cluster.start_spare(SPARE).await;
    serves_from_outside(&cluster, SPARE, 2).await;

    // It takes the place of a member.
    let left = cluster.follower(GROUP).await;
    change(&cluster, MemberChange::Add { node: SPARE, address: cluster.address(SPARE) }).await;
    change(&cluster, MemberChange::Promote { node: SPARE }).await;
    change(&cluster, MemberChange::Remove { node: left }).await;
    let former = cluster.group(left, GROUP).clone();
    timeout(DEADLINE, former.wait_removed()).await.expect("who was removed hears of it");
    let renewed = cluster.nodes[&left].replica.reopen_group(&former).await.expect("it lets go");
    timeout(DEADLINE, former.wait_closed()).await.expect("the old replica has ended");
    drop(former);
    cluster.nodes.get_mut(&left).expect("it runs").groups.insert(GROUP, renewed);
    serves_from_outside(&cluster, left, 3).await;

    // And back, from the first entry on, on the same disk.
    change(&cluster, MemberChange::Add { node: left, address: cluster.address(left) }).await;
    change(&cluster, MemberChange::Promote { node: left }).await;
    cluster.propose(GROUP, &write(1, 4)).await.expect("applied");
    cluster.converge(GROUP).await;
    cluster.stop(left).await;
    cluster.restart_when_free(left).await;
    cluster.propose(GROUP, &write(1, 5)).await.expect("applied");
    cluster.converge(GROUP).await;
    cluster.stop_all().await;
}
