//! The machine time never runs faster than true time, so no lease or delay ends early.

use std::time::Duration;

use tercet_machine::RequestId;
use tercet_replica::simulation::SimulatedCluster;
use tokio::time::sleep;

use crate::loopback::{DEADLINE, write};
use crate::register::Register;

type Cluster = SimulatedCluster<Register>;

const HOUR_MS: i64 = 3_600_000;
/// Covers the time from the timestamp of an entry to its reply.
const MAX_ERROR_MS: u64 = 50;

#[derive(Clone, Copy, Debug)]
enum Event {
    RestartAll { down_ms: u64 },
    RestartLeader,
    JumpLeaderClock { by_ms: i64 },
    JumpFollowerClock { by_ms: i64 },
}

async fn inject(cluster: &Cluster, event: Event) {
    let leader = cluster.leader().expect("a leader is elected");
    let (nodes, down_ms) = match event {
        Event::JumpLeaderClock { by_ms } => return cluster.jump_clock(leader, by_ms),
        Event::JumpFollowerClock { by_ms } => return cluster.jump_clock(leader % 3 + 1, by_ms),
        Event::RestartAll { down_ms } => (1..=3, down_ms),
        Event::RestartLeader => (leader..=leader, 0),
    };
    for node in nodes.clone() {
        cluster.kill(node).await;
    }
    sleep(Duration::from_millis(down_ms)).await;
    futures::future::try_join_all(nodes.map(|node| cluster.restart(node))).await.expect("started");
}

/// Commits an entry, and returns its timestamp minus the true time.
async fn error_ms(cluster: &Cluster) -> i64 {
    let applied = cluster.propose(1, RequestId::NONE, &write(1, 1), DEADLINE).await;
    let stamp = applied.expect("the proposal is applied").reply.stamp;
    stamp.0.cast_signed() - cluster.true_time_ms().cast_signed()
}

#[tokio::test(start_paused = true)]
async fn timestamps_follow_the_clocks_of_the_majority() {
    use Event::{JumpFollowerClock, JumpLeaderClock, RestartAll, RestartLeader};
    let table: [&[Event]; 6] = [
        &[RestartAll { down_ms: 2_000 }, RestartAll { down_ms: 2_000 }],
        &[RestartLeader, RestartLeader],
        &[JumpLeaderClock { by_ms: HOUR_MS }, RestartLeader],
        &[JumpLeaderClock { by_ms: -HOUR_MS }, RestartLeader],
        &[JumpLeaderClock { by_ms: 3_000 }, RestartLeader],
        &[JumpFollowerClock { by_ms: -HOUR_MS }, RestartLeader, RestartLeader, RestartLeader],
    ];
    for (seed, events) in (1..).zip(table) {
        let cluster = Cluster::start(seed, 3).await.expect("the cluster starts");
        for event in events {
            inject(&cluster, *event).await;
            for pause_s in [0, 20] {
                sleep(Duration::from_secs(pause_s)).await;
                let error_ms = error_ms(&cluster).await;
                assert!(
                    error_ms.unsigned_abs() <= MAX_ERROR_MS,
                    "{events:?}: {error_ms} ms off, {pause_s} s after {event:?}"
                );
            }
        }
        for node in 1..=3 {
            cluster.kill(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clocks_of_all_nodes_are_followed_only_in_small_steps() {
    let cluster = Cluster::start(7, 3).await.expect("the cluster starts");
    // The jump, the time to wait, and the expected difference from true time.
    let steps = [(30_000, 3, 30_000), (-2_000, 30, 28_000), (HOUR_MS, 3, 28_000)];
    for (by_ms, pause_s, expected_ms) in steps {
        error_ms(&cluster).await;
        (1..=3).for_each(|node| cluster.jump_clock(node, by_ms));
        sleep(Duration::from_secs(pause_s)).await;
        let error_ms = error_ms(&cluster).await;
        assert!(error_ms.abs_diff(expected_ms) <= MAX_ERROR_MS, "{error_ms} after {by_ms}");
    }
    for node in 1..=3 {
        cluster.kill(node).await;
    }
}
