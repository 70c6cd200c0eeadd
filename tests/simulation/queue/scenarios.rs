//! Runs of whole queue nodes with a chosen plan and chosen faults, which random seeds seldom reach.

use std::time::Duration;

use serde_json::json;
use tercet_machine::ShardId;
use tercet_replica::simulation::DiskFault;
use tercet_runtime::simulation::LinkEffect;
use tokio::time::sleep;

use super::bystander::Hog;
use super::plan::{Feature, Plan};
use super::run::run_plan;
use super::sdk::Sdk;
use super::seeds::run_seed;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{DAY_MS, Fault, Links, inject_faults};
use crate::harness::node::Stop;
use crate::harness::plan::{Change, ClusterPlan};
use crate::harness::seeds::assert_holds;
use crate::harness::server::Server;
use crate::harness::world::{Summary, pause, run_world};

#[test]
fn a_bystander_does_not_notice_any_hog() {
    for seed in 1..=2 {
        let mut plan = Plan { shrinks_limits: true, ..Plan::quiet(seed, Feature::DeadLetters) };
        plan.hogs = Hog::ALL.to_vec();
        plan.cluster.zones = 3;
        plan.cluster.zone_latency = Duration::from_millis(15);
        let report = run_plan(plan, || (), async |_: &Cluster| ());
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn nodes_that_miss_rotations_start_with_only_the_new_cluster_key() {
    let mut plan = Plan::quiet(1, Feature::KeyRotations);
    plan.features.extend([Feature::DeadLetters, Feature::Schedules, Feature::Revocations]);
    let miss_rotations = async |cluster: &Cluster| {
        sleep(Duration::from_secs(7)).await;
        for node in 1..=3 {
            cluster.inject(Fault::Down { nodes: vec![node], stop: Stop::PowerFailure });
            sleep(Duration::from_secs(8)).await;
            cluster.heal_all();
        }
    };
    let report = run_plan(plan, || (), miss_rotations);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_leader_that_reaches_its_followers_and_is_not_reached_is_replaced() {
    for effect in [LinkEffect::Drop, LinkEffect::Reject] {
        let block_port = async move |cluster: &Cluster| {
            let (leader, _) = cluster.status().await.leader(1).expect("a leader");
            let followers = cluster.plan.node_ids().filter(|node| *node != leader).collect();
            cluster.inject(Fault::Links(Links::blocked_port(followers, leader, effect)));
        };
        let report = run_plan(Plan::quiet(1, Feature::Fifo), || (), block_port);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn leaders_are_not_replaced_for_ever_while_all_links_drop_large_packets() {
    let report = run_seed(5);
    assert!(report.violations.is_empty(), "{report}");
}

/// The only node that can win never heard the last leader, whose refusal always arrives first.
#[test]
fn the_refusal_of_a_leader_that_cannot_commit_does_not_prevent_an_election() {
    let report = run_seed(14_346_608_627_513_094_195);
    assert!(report.violations.is_empty(), "{report}");
}

/// A forwarded declaration is delayed by a broken link until the schedule has been deleted.
#[test]
fn a_declaration_that_arrives_late_was_not_reported_as_done() {
    let report = run_seed(14_346_608_627_513_094_207);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_leader_that_loses_many_packets_is_replaced() {
    let lose_packets = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        let followers = cluster.plan.node_ids().filter(|node| *node != leader).collect();
        cluster.inject(Fault::Links(Links::lossy(followers, vec![leader])));
        // Loss shows only over several probes.
        sleep(Duration::from_secs(10)).await;
    };
    for seed in 1..=2 {
        let report = run_plan(Plan::quiet(seed, Feature::Fifo), || (), lose_packets);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn calls_fail_quickly_and_no_node_is_ready_while_the_disks_of_a_majority_hang() {
    let mut plan = Plan::quiet(1, Feature::Fifo);
    plan.cluster.nodes = 4;
    let hang = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        for node in [leader, leader % 3 + 1] {
            cluster.inject(Fault::Disk { node, fault: DiskFault::Hanging });
        }
    };
    let report = run_plan(plan, || (), hang);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_node_without_replicas_does_not_stay_ready_on_old_lookups() {
    let mut plan = Plan::quiet(1, Feature::Fifo);
    plan.cluster.nodes = 4;
    plan.cluster.units = 10;
    plan.cluster.changes = vec![Change::NodeAddition];
    let lose_majority = async |cluster: &Cluster| {
        while cluster.members().len() < 4 {
            sleep(Duration::from_millis(500)).await;
        }
        cluster.inject(Fault::Down { nodes: vec![1, 2], stop: Stop::Kill });
        sleep(Duration::from_secs(6)).await;
        assert!(cluster.check_ready(4).await.is_err(), "node 4 is ready");
    };
    let report = run_plan(plan, || (), lose_majority);
    assert!(report.violations.is_empty(), "{report}");
}

/// The simulation has no TLS, so the distance makes up for the round trips of its handshakes.
#[test]
fn a_relay_is_found_between_continents() {
    let mut plan = Plan::quiet(1, Feature::Fifo);
    (plan.cluster.zones, plan.cluster.zone_latency) = (3, Duration::from_millis(150));
    let cut_link = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        cluster.inject(Fault::Links(Links::cut(vec![leader], vec![leader % 3 + 1])));
    };
    let report = run_plan(plan, || (), cut_link);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_leader_whose_relay_is_too_far_for_a_lease_is_replaced() {
    let mut plan = Plan::quiet(1, Feature::Fifo);
    (plan.cluster.nodes, plan.cluster.replicas) = (5, 5);
    (plan.cluster.zones, plan.cluster.zone_latency) = (5, Duration::from_millis(100));
    let leave_one_link = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        let followers: Vec<u64> = cluster.plan.node_ids().filter(|node| *node != leader).collect();
        cluster.inject(Fault::Down { nodes: vec![followers[1]], stop: Stop::Kill });
        cluster.inject(Fault::Links(Links::cut(vec![leader], followers[2..].to_vec())));
    };
    let report = run_plan(plan, || (), leave_one_link);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_damaged_first_entry_is_purged() {
    let mut plan = Plan::quiet(1, Feature::Fifo);
    plan.cluster.nodes = 4;
    plan.cluster.changes = vec![Change::NodeAddition];
    // After a restart the leader reads its log from the disk, for the new node.
    let damage_entry_0 = async |cluster: &Cluster| {
        cluster.inject(Fault::Down { nodes: vec![1, 2, 3], stop: Stop::Kill });
        cluster.heal_all();
        sleep(Duration::from_millis(300)).await;
        for node in [1, 2] {
            cluster.inject(Fault::Disk { node, fault: DiskFault::Corrupt(u64::MAX) });
        }
        sleep(Duration::from_secs(5)).await;
    };
    let report = run_plan(plan, || (), damage_entry_0);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn two_nodes_that_start_with_different_times_both_serve() {
    for offset_ms in [-1_200_000, 1_200_000] {
        let start_two = async move |cluster: &Cluster| {
            cluster.inject(Fault::Down { nodes: vec![1, 2, 3], stop: Stop::Kill });
            cluster.heal_all();
            cluster.inject(Fault::Down { nodes: vec![3], stop: Stop::Kill });
            cluster.inject(Fault::Clocks { nodes: vec![1], offset_ms });
            // Without a majority of right clocks, the time lags by the restart; see
            // docs/concepts/guarantees.md.
            cluster.possible_time_lag.set(Duration::from_secs(1));
        };
        let report = run_plan(Plan::quiet(1, Feature::Fifo), || (), start_two);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn a_follower_whose_disk_is_rolled_back_does_not_start() {
    let roll_back = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        let follower = cluster.node(leader % 3 + 1);
        follower.disk.back_up();
        sleep(Duration::from_secs(3)).await;
        cluster.inject(Fault::Down { nodes: vec![follower.id], stop: Stop::Kill });
        follower.disk.swap_with_backup();
        cluster.heal_all();
        sleep(Duration::from_secs(3)).await;
        follower.stop(Stop::Kill);
        follower.disk.swap_with_backup();
    };
    let report = run_plan(Plan::quiet(1, Feature::Fifo), || (), roll_back);
    let is_refusal = |it: &String| it.starts_with("exit") && it.contains("acknowledged");
    assert!(!report.violations.is_empty() && report.violations.iter().all(is_refusal), "{report}");
}

#[test]
fn timers_do_not_wait_for_those_of_another_team() {
    assert_holds(1, |seed| run_plan(Plan::with_hog(seed, Hog::Midnight), || (), inject_faults));
}

#[test]
fn a_schedule_does_not_wait_for_those_of_another_team() {
    assert_holds(1, |seed| run_plan(Plan::with_hog(seed, Hog::Schedules), || (), inject_faults));
}

#[test]
fn health_reports_a_limit_and_bodies_are_stored_encrypted() {
    assert_holds(1, |seed| {
        let plan = Plan { shrinks_limits: true, ..Plan::quiet(seed, Feature::Hoarding) };
        run_plan(plan, || (), inject_faults)
    });
}

#[test]
fn a_paused_subscription_delivers_nothing() {
    assert_holds(1, |seed| run_plan(Plan::quiet(seed, Feature::Revocations), || (), inject_faults));
}

#[test]
fn each_notification_has_its_own_signature() {
    assert_holds(1, |seed| run_plan(Plan::quiet(seed, Feature::Topics), || (), inject_faults));
}

#[test]
fn each_batched_call_gets_its_own_reply() {
    assert_holds(1, |seed| {
        let plan = Plan { has_crowd: true, ..Plan::quiet(seed, Feature::DeadLetters) };
        run_plan(plan, || (), inject_faults)
    });
}

/// The fault comes after some seconds of work, and stays.
fn assert_holds_with(fault: &Fault) {
    assert_holds(1, |seed| {
        let fault = fault.clone();
        let nemesis = async move |cluster: &Cluster| {
            sleep(Duration::from_secs(3)).await;
            cluster.inject(fault);
        };
        run_plan(Plan::quiet(seed, Feature::Hoarding), || (), nemesis)
    });
}

#[test]
fn a_broken_link_is_relayed() {
    assert_holds_with(&Fault::Links(Links::cut(vec![1], vec![2])));
}

#[test]
fn a_revoked_key_is_refused() {
    assert_holds_with(&Fault::Paused { node: 3 });
}

#[test]
fn a_bad_time_server_expires_nothing() {
    assert_holds_with(&Fault::Clocks { nodes: vec![1, 2, 3], offset_ms: 30 * DAY_MS });
}

#[test]
fn a_late_start_expires_nothing() {
    assert_holds_with(&Fault::LateStart { offset_ms: 30 * DAY_MS });
}

#[test]
fn a_replica_is_promoted_only_when_it_has_everything() {
    assert_holds(1, |seed| {
        let mut plan = Plan { shrinks_limits: true, ..Plan::quiet(seed, Feature::LargeMessages) };
        plan.cluster.nodes = 4;
        plan.cluster.changes = vec![Change::ReplicaMoves];
        let throttle = async |cluster: &Cluster| {
            cluster.inject(Fault::Links(Links::throttled(vec![1, 2, 3], vec![4])));
            sleep(Duration::from_secs(10)).await;
        };
        run_plan(plan, || (), throttle)
    });
}

#[test]
fn no_shard_is_upgraded_before_the_cluster() {
    assert_holds(1, |seed| {
        let mut plan = Plan::quiet(seed, Feature::Fifo);
        plan.cluster.nodes = 6;
        plan.cluster.units = 2;
        plan.cluster.changes = vec![Change::Upgrade];
        plan.cluster.fault_phase = Duration::from_secs(2);
        run_plan(plan, || (), inject_faults)
    });
}

#[test]
fn transactions_outlast_faults_and_migrations() {
    assert_holds(3, |seed| {
        let features = vec![Feature::Transactions, Feature::Migrations];
        run_plan(Plan { features, hogs: Vec::new(), ..Plan::random(seed) }, || (), inject_faults)
    });
}

#[test]
fn a_node_with_a_damaged_directory_is_not_ready_while_the_others_serve() {
    let damage_leader = async |cluster: &Cluster| {
        sleep(Duration::from_secs(2)).await;
        let (node, _) = cluster.status().await.leader(0).expect("a leader");
        cluster.inject(Fault::Disk { node, fault: DiskFault::DamagedRows(ShardId::DIRECTORY) });
    };

    let report = run_plan(Plan::quiet(1, Feature::Fifo), || (), damage_leader);
    assert!(report.violations.is_empty(), "{report}");
}

/// The node leads the shard of a topic, and a publish reads the leader's directory.
#[test]
fn a_node_with_a_damaged_directory_hands_its_shards_over() {
    let report = run_seed(8_673_024_001_964_186_624);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_node_reclaims_its_shards_when_its_directory_is_repaired() {
    assert_holds(1, |seed| {
        run_world(seed, String::new(), async move |world| {
            let cluster =
                Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO));
            cluster.wait_until_healthy().await.expect("the cluster starts");
            // By then the preferred leader leads, and has ended the claim that follows its start.
            sleep(Duration::from_secs(10)).await;
            let (node, _) = cluster.status().await.leader(1).expect("a leader");

            cluster.inject(Fault::Disk { node, fault: DiskFault::DamagedRows(ShardId::DIRECTORY) });
            sleep(Duration::from_secs(10)).await;
            let (successor, _) = cluster.status().await.leader(1).expect("a leader");
            assert_ne!(successor, node, "the node keeps its shard");

            cluster.heal_all();
            cluster.wait_until_healthy().await.expect("the directory is repaired");
            let leads_again = async || {
                let (leader, _) = cluster.status().await.leader(1)?;
                (leader == node).then_some(())
            };
            world.wait_for(leads_again).await.expect("the node leads its shard again");
            Summary::default()
        })
    });
}

#[test]
fn a_leader_with_damaged_rows_passes_its_calls_on_until_it_is_repaired() {
    for (units, shard) in [(1, 1), (2, 1), (2, 2)] {
        let damage_leader = async move |cluster: &Cluster| {
            sleep(Duration::from_secs(2)).await;
            let (node, _) = cluster.status().await.leader(shard).expect("a leader");
            cluster.inject(Fault::Disk { node, fault: DiskFault::DamagedRows(ShardId(shard)) });
        };
        let mut plan = Plan::quiet(1, Feature::Fifo);
        plan.cluster.units = units;
        let report = run_plan(plan, || (), damage_leader);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn calls_without_retries_outlast_a_leader_that_hangs() {
    assert_holds(6, |seed| {
        run_world(seed, String::new(), async move |world| {
            let cluster =
                Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO));
            cluster.wait_until_healthy().await.expect("the cluster starts");
            let (leader, _) = cluster.status().await.leader(1).expect("a leader");
            let consumer = Sdk::of_node((leader + seed % 2) % 3 + 1).without_retries();
            let producer = Sdk::of_node((leader + 1 - seed % 2) % 3 + 1).without_retries();
            consumer.sqs("CreateQueue", "q", json!({})).await.result.expect("a queue");

            let receive = consumer.sqs("ReceiveMessage", "q", json!({"WaitTimeSeconds": 20}));
            let send = async {
                pause(0..400).await;
                cluster.inject(Fault::Paused { node: leader });
                producer.sqs("SendMessage", "q", json!({"MessageBody": "x"})).await
            };
            let (received, sent) = tokio::join!(receive, send);

            sent.result.expect("the send succeeds");
            assert_eq!(received.json()["Messages"][0]["Body"], "x");
            Summary::default()
        })
    });
}

/// The large packets of node 3 are dropped. It still gets all entries, and answers heartbeats.
#[test]
fn a_drained_leader_does_not_hand_over_to_a_node_with_a_broken_link() {
    let report = run_seed(8_673_024_001_964_186_475);
    assert!(report.violations.is_empty(), "{report}");
}
