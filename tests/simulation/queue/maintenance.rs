//! Where maintenance meets a fault: restarts, drains and transfers beside a node that lags, and a
//! dead shard beside a healthy one.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tercet_proto::admin::v1::{AddShardRequest, DrainRequest, TransferLeaderRequest};
use tercet_proto::queue::v1::{ListQueuesRequest, ListTopicsRequest};
use tercet_replica::simulation::DiskFault;
use tokio::time::{sleep, timeout};

use super::plan::{Feature, Plan};
use super::run::run_plan;
use super::sdk::Sdk;
use crate::harness::cluster::Cluster;
use crate::harness::liveness::RECOVERY_TIME;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::node::Stop;
use crate::harness::plan::ClusterPlan;
use crate::harness::server::{Server, node_id};
use crate::harness::world::{Summary, pause, run_world};

pub(super) const QUEUE: &str = "orders";
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Runs a scenario with some seeds. The cluster has the queue [`QUEUE`], in shard 1.
pub(super) fn run(
    nodes: u64,
    shards: u32,
    scenario: impl AsyncFn(&Cluster) + Copy + Send + 'static,
) {
    for seed in 1..=2 {
        let report = run_world(seed, String::new(), async move |world| {
            let plan =
                ClusterPlan { nodes, ..ClusterPlan::quiet(Server::Queue, shards, Duration::ZERO) };
            let cluster = Cluster::start(&world, plan);
            cluster.wait_until_healthy().await.expect("the cluster starts");
            create(QUEUE).await;

            scenario(&cluster).await;
            Summary::default()
        });
        assert!(report.violations.is_empty(), "{report}");
    }
}

async fn create(queue: &str) {
    Sdk::of_node(1).sqs("CreateQueue", queue, json!({})).await.result.expect("a queue");
    sleep(SECOND).await;
}

pub(super) async fn send(node: u64, queue: &str, bytes: usize) -> Result<String, String> {
    Sdk::of_node(node)
        .sqs("SendMessage", queue, json!({"MessageBody": "x".repeat(bytes)}))
        .await
        .result
}

/// The voters of a shard, with its leader first.
pub(super) async fn voters(cluster: &Cluster, shard: u32) -> [u64; 3] {
    let status = cluster.status().await;
    let (leader, replica) = status.leader(shard).expect("a leader");
    let voters = replica.members.iter().filter(|member| member.is_voter);
    let mut voters: Vec<u64> = voters.map(|member| node_id(&member.node)).collect();
    voters.sort_by_key(|node| *node != leader);
    voters.try_into().expect("three voters")
}

/// Restarts a follower behind a link on which it needs long to catch up. Returns the leader, and
/// that node.
async fn restart_far_behind(cluster: &Cluster) -> (u64, u64) {
    restart_after_sends(cluster, &[20_000; 100]).await
}

/// As [`restart_far_behind`], for a follower that misses messages of these sizes in bytes.
async fn restart_after_sends(cluster: &Cluster, sizes: &[usize]) -> (u64, u64) {
    let [leader, other, lagging] = voters(cluster, 1).await;
    cluster.inject(Fault::Down { nodes: vec![lagging], stop: Stop::Kill });
    for bytes in sizes {
        send(leader, QUEUE, *bytes).await.expect("a majority runs");
    }

    sleep(3 * SECOND).await;
    cluster.heal_all();
    cluster.inject(Fault::Links(Links::throttled(vec![leader, other], vec![lagging])));
    (leader, lagging)
}

#[test]
fn a_restarted_node_is_ready_only_when_it_has_caught_up() {
    run(3, 1, async |cluster| {
        let (_, lagging) = restart_far_behind(cluster).await;
        let committed = cluster.status().await.leader(1).expect("a leader").1.committed_index;

        // The missing entries need at least 20 s on this link.
        for second in 0..19 {
            assert!(cluster.check_ready(lagging).await.is_err(), "ready after {second} s");
            sleep(SECOND).await;
        }

        let ready = cluster.world.wait_for(async || cluster.check_ready(lagging).await.ok());
        ready.await.expect("the node becomes ready");

        let status = cluster.status().await;
        let (_, replica) =
            status.replicas(1).find(|(node, _)| *node == lagging).expect("a replica");
        assert!(
            replica.applied_index >= committed,
            "ready with {} of {committed}",
            replica.applied_index
        );
    });
}

#[test]
fn a_node_catches_up_although_one_entry_takes_ten_seconds_on_its_link() {
    run(3, 1, async |cluster| {
        let (_, lagging) = restart_after_sends(cluster, &[1_000_000, 100, 1_000_000]).await;

        sleep(40 * SECOND).await;
        cluster.check_ready(lagging).await.expect("it has had twice the time");
    });
}

#[test]
fn a_snapshot_with_large_bodies_passes_a_slow_link() {
    let report = run_world(1, String::new(), async |world| {
        keep_logs_short();
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO));
        cluster.wait_until_healthy().await.expect("the cluster starts");
        create(QUEUE).await;

        let sizes = [&[1_000_000; 2][..], &[100; 300]].concat();
        let (_, lagging) = restart_after_sends(&cluster, &sizes).await;
        let snapshot = cluster.status().await.leader(1).expect("a leader").1.snapshot_index;
        assert!(snapshot > 100, "the leader's snapshot ends at entry {snapshot}");

        sleep(60 * SECOND).await;
        cluster.check_ready(lagging).await.expect("it has had three times the time");
        Summary::default()
    });
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn the_leader_purges_its_log_although_the_disk_of_a_follower_hangs() {
    let hang = async |cluster: &Cluster| {
        let [leader, _, follower] = voters(cluster, 1).await;
        create(QUEUE).await;
        cluster.inject(Fault::Disk { node: follower, fault: DiskFault::Hanging });

        for _ in 0..300 {
            send(leader, QUEUE, 1).await.expect("a majority runs");
        }
    };

    let report = run_plan(Plan::quiet(1, Feature::Fifo), keep_logs_short, hang);
    assert!(report.violations.is_empty(), "{report}");
}

/// Each of the two followers is sent one snapshot after the other, so that one transfer is always open.
#[test]
fn the_leader_purges_its_log_although_the_disks_of_two_followers_hang() {
    let hang = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        create(QUEUE).await;

        for node in cluster.plan.node_ids().filter(|node| *node != leader).take(2) {
            cluster.inject(Fault::Disk { node, fault: DiskFault::Hanging });
            for _ in 0..400 {
                send(leader, QUEUE, 1).await.expect("a majority runs");
                sleep(SECOND / 20).await;
            }
        }
    };

    let mut plan = Plan::quiet(1, Feature::Fifo);
    plan.cluster.nodes = 5;
    plan.cluster.replicas = 5;
    let report = run_plan(plan, keep_logs_short, hang);
    assert!(report.violations.is_empty(), "{report}");
}

/// Shrinks a set of limits that includes the length of the log.
fn keep_logs_short() {
    for seed in 0..64 {
        tercet_machine::shrink_limits(seed);
        if tercet_machine::shrinkable("LOG_ENTRIES_KEPT", false, true) {
            return;
        }
    }
}

#[test]
fn a_transfer_to_a_node_that_lags_is_refused() {
    run(3, 1, async |cluster| {
        let (leader, lagging) = restart_far_behind(cluster).await;
        sleep(3 * SECOND).await;

        let transfer = TransferLeaderRequest { shard: 1, to: lagging.to_string() };
        cluster.call(leader, &transfer).await.expect_err("the node lags");
        timeout(SECOND / 4, send(leader, QUEUE, 1)).await.expect("no pause").expect("a send");
    });
}

#[test]
fn a_drained_node_leads_until_another_one_can() {
    run(3, 1, async |cluster| {
        let [leader, drained, shorter] = voters(cluster, 1).await;
        cluster.call(drained, &DrainRequest { drained: true }).await.expect("a drain");
        cluster.inject(Fault::Down { nodes: vec![shorter], stop: Stop::Kill });
        send(leader, QUEUE, 1).await.expect("a majority runs");

        cluster.heal_all();
        cluster.inject(Fault::Down { nodes: vec![leader], stop: Stop::PowerFailure });
        sleep(4 * RECOVERY_TIME).await;

        send(shorter, QUEUE, 1).await.expect("two nodes serve");
        assert_eq!(voters(cluster, 1).await[0], shorter);
    });
}

#[test]
fn a_new_shard_starts_although_its_first_leader_dies_in_its_election() {
    run(3, 1, async |cluster| {
        // The votes are stored only after the candidate has died.
        for node in [1, 2] {
            cluster.inject(Fault::Disk { node, fault: DiskFault::Slow(SECOND / 5) });
        }
        let nodes = ["3", "1", "2"].map(str::to_owned).into();
        cluster.call(1, &AddShardRequest { shard: 2, nodes }).await.expect("a new shard");
        while cluster.status().await.replicas(2).all(|(_, replica)| replica.term == 0) {
            sleep(SECOND / 100).await;
        }
        sleep(SECOND / 20).await;

        cluster.heal_all();
        cluster.inject(Fault::Down { nodes: vec![3], stop: Stop::PowerFailure });
        sleep(20 * SECOND).await;
        assert!(cluster.status().await.leader(2).is_some(), "two nodes elect no leader");

        cluster.heal_all();
        cluster.wait_until_healthy().await.expect("the first leader joins");
    });
}

/// Stops two voters of shard 1, and leaves the other shards a majority. Returns the nodes that
/// still run.
async fn kill_first_shard(cluster: &Cluster) -> Vec<u64> {
    create("healthy").await;
    let of_other = voters(cluster, 2).await;
    let mut dead = voters(cluster, 1).await;
    dead.sort_by_key(|node| of_other.contains(node));
    let dead = &dead[..2];

    cluster.inject(Fault::Down { nodes: dead.to_vec(), stop: Stop::PowerFailure });
    sleep(RECOVERY_TIME).await;
    cluster.members().into_iter().filter(|node| !dead.contains(node)).collect()
}

/// The node asks the directory's leader for a read index. If the leader sent heartbeats to confirm
/// that, the node would take it for a working one, and wait for ever to catch up with it.
#[test]
fn a_restarted_node_becomes_ready_although_the_directory_has_lost_its_majority() {
    run(7, 1, async |cluster| {
        let status = cluster.status().await;
        let (leader, directory) = status.leader(0).expect("a leader");
        let members = directory.members.iter().filter(|member| member.is_voter);
        let mut dead: Vec<u64> = members.map(|member| node_id(&member.node)).collect();
        let learner = cluster.plan.node_ids().find(|node| !dead.contains(node)).expect("a learner");

        let of_queue = voters(cluster, 1).await;
        dead.retain(|node| *node != leader);
        dead.sort_by_key(|node| of_queue.contains(node));
        dead.truncate(3);

        cluster.inject(Fault::Down { nodes: vec![learner], stop: Stop::Kill });
        cluster.heal_all();
        cluster.inject(Fault::Down { nodes: dead, stop: Stop::PowerFailure });
        sleep(3 * RECOVERY_TIME).await;

        send(learner, QUEUE, 1).await.expect("the shard of the queue has a majority");
        cluster.check_ready(learner).await.expect("the node serves");
    });
}

#[test]
fn every_node_lists_the_names_of_a_dead_shard() {
    run(5, 2, async |cluster| {
        for node in kill_first_shard(cluster).await {
            let list = cluster.call(node, &ListQueuesRequest::default()).await.expect("the queues");
            assert_eq!(list.queues.len(), 2);
            cluster.call(node, &ListTopicsRequest::default()).await.expect("the topics");
        }
    });
}

#[test]
fn calls_that_wait_for_a_dead_shard_throttle_no_other() {
    run(5, 2, async |cluster| {
        for node in kill_first_shard(cluster).await {
            let waiting = join_all((0..120).map(async |_| {
                loop {
                    pause(1..200).await;
                    send(node, QUEUE, 1).await.expect_err("the shard is dead");
                }
            }));
            let bystander = async {
                sleep(2 * SECOND).await;
                for _ in 0..20 {
                    send(node, "healthy", 1).await.expect("the other shard serves");
                    pause(50..200).await;
                }
            };
            tokio::select! {
                _ = waiting => {}
                () = bystander => {}
            }
        }
    });
}

#[test]
fn a_call_at_a_leader_with_a_hanging_disk_ends_in_time() {
    run(3, 1, async |cluster| {
        let [leader, ..] = voters(cluster, 1).await;
        cluster.inject(Fault::Disk { node: leader, fault: DiskFault::Hanging });

        let calls = (0..40).map(async |number| {
            sleep(SECOND * number / 10).await;
            drop(timeout(6 * SECOND, send(leader, QUEUE, 1)).await.expect("an answer"));
        });
        join_all(calls).await;
    });
}
