//! A replica with a hanging, slow or nearly full disk steps down, unless the others share its
//! fault.

use std::time::Duration;

use tercet_machine::RequestId;
use tercet_replica::simulation::SimulatedCluster;
use tercet_replica::{RaftGroup, RaftTimers};
use tokio::time::{Instant, sleep};

use crate::loopback::write;
use crate::register::Register;

type Cluster = SimulatedCluster<Register>;
type InjectFault = fn(&Cluster, u64);

const HANDOVER_TIME: Duration = Duration::from_secs(5);
const FAULTS: [(&str, InjectFault); 4] = [
    ("hanging", Cluster::hang_disk),
    ("slow", |cluster, node| cluster.network().slow_disk(node, Duration::from_millis(500))),
    ("very slow", |cluster, node| cluster.network().slow_disk(node, Duration::from_millis(1800))),
    ("nearly full", Cluster::fill_disk),
];

/// A cluster that has committed a write, and its leader.
async fn start(seed: u64) -> (Cluster, u64) {
    let cluster = Cluster::start(seed, 3).await.expect("the cluster starts");
    assert!(commits(&cluster, 1).await);
    // The seed also moves the fault within the interval of the probes.
    sleep(Duration::from_millis(1000 + seed * 230)).await;
    let leader = cluster.leader().expect("a leader is elected");
    (cluster, leader)
}

fn shard(cluster: &Cluster, node: u64) -> RaftGroup<Register> {
    cluster.shard(node).expect("the node runs")
}

async fn commits(cluster: &Cluster, through: u64) -> bool {
    cluster.propose(through, RequestId::NONE, &write(1, 1), HANDOVER_TIME).await.is_ok()
}

/// The nodes that leave their calls to one with a healthier disk.
fn not_ready(cluster: &Cluster) -> Vec<u64> {
    let is_not_ready = |node: &u64| shard(cluster, *node).status().health.has_healthier_peer;
    cluster.running().into_iter().filter(is_not_ready).collect()
}

fn unable_to_serve(cluster: &Cluster) -> Vec<u64> {
    let cannot_serve = |node: &u64| !shard(cluster, *node).status().health.can_serve;
    cluster.running().into_iter().filter(cannot_serve).collect()
}

fn repair(cluster: &Cluster, node: u64) {
    cluster.repair_disk(node);
    cluster.network().slow_disk(node, Duration::ZERO);
}

async fn stop(cluster: &Cluster) {
    for node in 1..=3 {
        cluster.kill(node).await;
    }
}

#[cfg(feature = "slow")]
#[tokio::test(start_paused = true)]
async fn sick_leader_hands_over_and_does_not_lead_again_until_it_recovers() {
    for (what, inject_fault) in FAULTS {
        for seed in 0..6 {
            let (cluster, sick) = start(seed).await;
            let until = Instant::now() + HANDOVER_TIME;
            inject_fault(&cluster, sick);
            let is_idle = seed % 2 == 0;
            while Instant::now() < until {
                if !is_idle {
                    let pause = Duration::from_millis(50);
                    let _ = cluster.propose(sick, RequestId::NONE, &write(2, 2), pause).await;
                }
                sleep(Duration::from_millis(50)).await;
            }
            let leader = cluster.leader().expect("a leader is elected");
            assert_ne!(leader, sick, "{what} {seed}");
            assert_eq!(not_ready(&cluster), [sick], "{what} {seed}");
            assert!(shard(&cluster, leader).check_disk_space().is_ok(), "{what} {seed}");
            assert!(commits(&cluster, sick).await, "{what} {seed}: a call through the sick node");

            for _ in 0..4 {
                let leader = cluster.leader().expect("a leader is elected");
                cluster.transfer_leader(leader).await.expect("the transfer begins");
                sleep(Duration::from_millis(200)).await;
                assert!(cluster.leader().is_some_and(|next| next != sick), "{what} {seed}");
            }

            repair(&cluster, sick);
            sleep(Duration::from_secs(20)).await;
            assert_eq!(not_ready(&cluster), [0; 0], "{what} {seed}");
            let leader = cluster.leader().expect("a leader is elected");
            cluster.kill(leader).await;
            assert!(commits(&cluster, sick).await, "{what} {seed}: after the repair");
            stop(&cluster).await;
        }
    }
}

#[cfg(feature = "slow")]
#[tokio::test(start_paused = true)]
async fn leader_stays_and_all_nodes_are_ready_if_all_disks_have_the_same_fault() {
    for (what, inject_fault) in FAULTS {
        for seed in 0..3 {
            let (cluster, leader) = start(seed).await;
            let term = shard(&cluster, leader).status().term;
            (1..=3).for_each(|node| inject_fault(&cluster, node));
            for _ in 0..60 {
                let pause = Duration::from_millis(250);
                if seed > 0 {
                    let _ = cluster.propose(leader, RequestId::NONE, &write(2, 2), pause).await;
                }
                sleep(pause).await;
                assert_eq!(not_ready(&cluster), [0; 0], "{what} {seed}");
            }
            let status = shard(&cluster, leader).status();
            assert_eq!(status.health.lacks_space, what == "nearly full", "{what} {seed}");
            assert_eq!((status.leader, status.term), (Some(leader), term), "{what} {seed}");
            if what == "nearly full" {
                assert!(commits(&cluster, leader).await, "{what} {seed}");
            }
            stop(&cluster).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_data_needs_a_majority_with_room() {
    let (cluster, leader) = start(1).await;
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let has_room = async || {
        sleep(HANDOVER_TIME).await;
        assert!(commits(&cluster, leader).await, "other commands go on");
        shard(&cluster, leader).check_disk_space().is_ok()
    };
    cluster.fill_disk(first);
    assert!(has_room().await, "one follower is full");
    cluster.fill_disk(second);
    assert!(!has_room().await, "both followers are full");
    cluster.repair_disk(second);
    assert!(has_room().await, "one follower has room again");
    cluster.kill(second).await;
    assert!(!has_room().await, "one follower is full, and the other is down");
    stop(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn sick_node_leads_if_no_other_can() {
    let (cluster, sick) = start(2).await;
    cluster.fill_disk(sick);
    sleep(HANDOVER_TIME).await;
    let leader = cluster.leader().expect("a leader is elected");
    let behind = 6 - sick - leader;
    cluster.network().block(leader, behind);
    assert!(commits(&cluster, leader).await);
    cluster.kill(leader).await;
    assert!(commits(&cluster, behind).await, "only the sick node has the last entry");
    stop(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn sick_node_leads_if_the_healthy_ones_cannot_elect_a_leader() {
    let (cluster, sick) = start(2).await;
    cluster.fill_disk(sick);
    sleep(HANDOVER_TIME).await;
    let leader = cluster.leader().expect("a leader is elected");
    let behind = 6 - sick - leader;
    cluster.network().block(leader, behind);
    cluster.network().block(behind, leader);
    assert!(commits(&cluster, leader).await);
    // The sick node and the old leader have the last entry, and the old leader may not campaign.
    cluster.kill(leader).await;
    cluster.restart(leader).await.expect("the node starts");
    cluster.drain(leader);
    sleep(HANDOVER_TIME * 2).await;
    assert_eq!(cluster.leader(), Some(behind), "the sick node has led until this one caught up");
    stop(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_stay_ready_if_only_one_disk_has_room() {
    let (cluster, _) = start(1).await;
    (1..=2).for_each(|node| cluster.fill_disk(node));
    sleep(HANDOVER_TIME).await;
    assert_eq!(not_ready(&cluster), [0; 0]);
    stop(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn neither_an_isolated_node_nor_the_last_survivor_can_serve() {
    let (cluster, leader) = start(3).await;
    for isolated in [leader, leader % 3 + 1] {
        for other in (1..=3).filter(|other| *other != isolated) {
            cluster.network().block(isolated, other);
            cluster.network().block(other, isolated);
        }
        sleep(HANDOVER_TIME).await;
        assert_eq!(unable_to_serve(&cluster), [isolated]);
        cluster.network().heal();
        sleep(HANDOVER_TIME).await;
    }
    cluster.kill(1).await;
    cluster.kill(2).await;
    sleep(HANDOVER_TIME).await;
    assert!(shard(&cluster, 3).status().health.is_cut_off);
    assert_eq!(unable_to_serve(&cluster), [3]);
    stop(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn scaled_timers_elect_a_leader_on_slow_disks_and_may_differ_between_nodes() {
    let (cluster, _) = start(4).await;
    for node in 1..=3 {
        cluster.kill(node).await;
        cluster.set_timers(node, RaftTimers::scaled(5));
        cluster.restart(node).await.expect("the node starts");
        sleep(2 * HANDOVER_TIME).await;
        let leader = cluster.leader().expect("a leader is elected");
        let term = shard(&cluster, leader).status().term;
        sleep(2 * HANDOVER_TIME).await;
        assert_eq!((shard(&cluster, node).status().term, not_ready(&cluster)), (term, vec![]));
    }
    (1..=3).for_each(|node| cluster.network().slow_disk(node, Duration::from_millis(500)));
    let leader = cluster.leader().expect("a leader is elected");
    cluster.kill_host(leader).await;
    sleep(3 * HANDOVER_TIME).await;
    assert!(commits(&cluster, leader % 3 + 1).await);
    stop(&cluster).await;
}
