//! The outage when one node is lost for good, and another is killed during its replacement.
//!
//! The replacement adds a learner, promotes it, and removes the lost node. The second node is
//! killed before or after each of these steps. That can take the majority away, so the outage is
//! the killed node's downtime plus the time to elect a leader. Simulated time makes the measurement
//! exact.

use std::sync::Arc;
use std::time::Duration;

use tercet_machine::{RequestId, ShardId};
use tercet_replica::MemberChange;
use tercet_replica::simulation::{ClusterSpec, OutboxNetwork, SimulatedCluster};
use tercet_wait::Wait;
use tokio::time::{Instant, sleep};

use crate::loopback::write;
use crate::register::Register;

type Cluster = SimulatedCluster<Register>;

const SPARE: u64 = 4;
/// Time until a killed node is restarted.
const DOWNTIME: Duration = Duration::from_millis(500);
/// Allowed outage after the restart: a leader lease, an election, and a margin.
const MAX_RECOVERY: Duration = Duration::from_millis(1_500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Follower,
    NewMember,
}

pub(crate) async fn change_members(cluster: &Cluster, change: MemberChange) {
    let wait = Wait::up_to(CHANGE_TIMEOUT);
    while let Err(error) = cluster.change_member(change.clone()).await {
        wait.sleep(format!("{change:?}: {error}")).await;
    }
}

/// The steps of replacing `lost`.
pub(crate) fn steps(lost: u64) -> [MemberChange; 3] {
    let address = Cluster::address(SPARE);
    [
        MemberChange::Add { node: SPARE, address },
        MemberChange::Promote { node: SPARE },
        MemberChange::Remove { node: lost },
    ]
}

/// Proposes through the running nodes in turn until one succeeds.
async fn write_until_applied(cluster: &Cluster, number: u64) {
    let mut attempt = 0;
    loop {
        let running = cluster.running();
        let node = running[attempt % running.len()];
        attempt += 1;
        if cluster.propose(node, RequestId::NONE, &write(1, number), CALL_TIMEOUT).await.is_ok() {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Loses a node, runs the first `steps_done` steps of its replacement, and kills `victim`. Returns
/// how long no write succeeded, or `None` if no node has the victim's role.
async fn measure_outage(
    seed: u64,
    steps_done: usize,
    victim: Victim,
    is_leader_lost: bool,
) -> Option<Duration> {
    let outbox_network = Arc::new(OutboxNetwork::new(seed));
    let spec = ClusterSpec { shard: ShardId(1), seed, members: 3, spares: 1, outbox_network };
    let cluster = Cluster::start_with(spec).await.expect("the cluster starts");
    write_until_applied(&cluster, 0).await;
    let leader = cluster.leader().expect("a leader is elected");
    let lost = if is_leader_lost { leader } else { leader % 3 + 1 };
    cluster.kill_host(lost).await;
    write_until_applied(&cluster, 1).await;
    cluster.restart(SPARE).await.expect("an empty node starts");
    let steps = steps(lost);
    for step in &steps[..steps_done] {
        change_members(&cluster, step.clone()).await;
    }
    let leader = cluster.leader().expect("a leader is elected");
    let followers: Vec<u64> =
        cluster.running().into_iter().filter(|node| *node != leader && *node != SPARE).collect();
    let victim = match victim {
        Victim::Leader => leader,
        Victim::Follower => *followers.first()?,
        Victim::NewMember => SPARE,
    };
    let started = Instant::now();
    cluster.kill(victim).await;
    let restart = async {
        sleep(DOWNTIME).await;
        cluster.restart(victim).await.expect("the node restarts");
    };
    let ((), outage) = tokio::join!(restart, async {
        write_until_applied(&cluster, 2).await;
        started.elapsed()
    });
    // The replacement must still complete.
    for step in &steps[steps_done..] {
        change_members(&cluster, step.clone()).await;
    }
    write_until_applied(&cluster, 3).await;
    for node in cluster.running() {
        cluster.kill(node).await;
    }
    Some(outage)
}

#[cfg(feature = "slow")]
#[tokio::test(start_paused = true)]
async fn kill_during_a_replacement_costs_the_downtime_and_one_election() {
    for steps_done in 0..=3 {
        for victim in [Victim::Leader, Victim::Follower, Victim::NewMember] {
            for (seed, is_leader_lost) in [(1, false), (2, true), (3, false), (4, true)] {
                let Some(outage) = measure_outage(seed, steps_done, victim, is_leader_lost).await
                else {
                    continue;
                };
                let what = format!(
                    "{victim:?} killed after {steps_done} steps, leader lost: {is_leader_lost}"
                );
                eprintln!("{what}: {} ms", outage.as_millis());
                assert!(outage < DOWNTIME + MAX_RECOVERY, "{what}: {outage:?}");
            }
        }
    }
}
