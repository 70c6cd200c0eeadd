//! Laws of a node that starts: a leader that remembers more than its disk holds is heard first, and nobody else is waited for.

use std::time::Duration;

use futures::future::join_all;
use machine::RequestId;
use replica::StartError;
use replica::simulation::SimulatedCluster;
use tokio::time::{Instant, sleep};

use crate::loopback::write;
use crate::register::Register;

type Simulated = SimulatedCluster<Register>;

const CALL: Duration = Duration::from_secs(5);
/// A start that waits for nobody takes less.
const SOON: Duration = Duration::from_millis(500);

/// Three nodes that have served; who leads, and a follower of whom the leader has heard all.
async fn served() -> (Simulated, u64, u64) {
    let cluster = Simulated::start(5, 3).await.expect("the nodes start");
    for number in 1..=10 {
        cluster.propose(1, RequestId::NONE, &write(1, number), CALL).await.expect("applied");
    }
    let leader = cluster.leader().expect("somebody leads");
    let follower = leader % 3 + 1;
    let until = Instant::now() + CALL;
    loop {
        let status = cluster.group(leader).expect("it runs").status();
        if status.members.contains(&(follower, Simulated::address(follower), Some(status.last))) {
            return (cluster, leader, follower);
        }
        assert!(Instant::now() < until, "the follower has all: {status:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn end(cluster: Simulated) {
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_silent_for_a_moment_is_heard_before_a_node_begins_on_older_files() {
    let (cluster, leader, follower) = served().await;
    cluster.kill(follower).await;
    cluster.forget(follower, 5);
    cluster.weather().cut(leader, follower);
    cluster.weather().cut(follower, leader);
    let healed = async {
        sleep(Duration::from_secs(1)).await;
        cluster.weather().heal();
    };
    let (started, ()) = tokio::join!(cluster.restart(follower), healed);
    assert!(matches!(started, Err(StartError::LostEntries { .. })), "{started:?}");
    end(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn nobody_is_waited_for_who_remembers_nothing() {
    let (cluster, leader, follower) = served().await;
    let started = async |what: &str, nodes: &[u64]| {
        let since = Instant::now();
        for started in join_all(nodes.iter().map(|node| cluster.restart(*node))).await {
            started.expect("it starts on its data");
        }
        assert!(since.elapsed() < SOON, "{what}: {:?}", since.elapsed());
    };
    let third = 6 - leader - follower;
    cluster.lose(third).await;
    cluster.kill(follower).await;
    started("a host is silent, and another node leads", &[follower]).await;
    cluster.kill(leader).await;
    cluster.kill(follower).await;
    started("all at the same time", &[1, 2, 3]).await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    started("alone, where nobody listens", &[follower]).await;
    end(cluster).await;
}
