//! A node whose links cannot carry its clients' calls leaves the load balancer, unless the others
//! are no better.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::json;
use tercet_replica::simulation::DiskFault;
use tokio::time::sleep;

use super::balancer::Balancer;
use super::history::{Call, Outcome};
use super::maintenance::{QUEUE, SECOND, run, send, voters};
use super::queues::{parameter, subscribe_with};
use super::sdk::{Sdk, queue_arn, topic_arn};
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::node::Stop;
use crate::harness::system_calls::now;

/// Together they send nine times as much as a throttled link carries.
const CLIENTS: usize = 9;
const BODY_BYTES: usize = 50_000;
const SEND_PAUSE: Duration = Duration::from_millis(500);
/// The default of most SDKs.
const MAX_ATTEMPTS: u32 = 3;

/// Sends through a load balancer while `scenario` runs. Returns its result, and the sends that have
/// ended.
async fn with_load<T>(cluster: &Cluster, scenario: impl Future<Output = T>) -> (T, Vec<Call>) {
    let balancer = Balancer::new(&cluster.plan);
    let sends = RefCell::new(Vec::new());
    let clients = (0..CLIENTS).map(async |_| {
        let sdk = Sdk::new(&balancer, MAX_ATTEMPTS);
        loop {
            sleep(SEND_PAUSE).await;
            let parameters = json!({"MessageBody": "x".repeat(BODY_BYTES)});
            let reply = sdk.sqs("SendMessage", QUEUE, parameters).await;
            sends.borrow_mut().push(reply.call);
        }
    });

    let result = tokio::select! {
        _ = join(balancer.check_nodes(), join_all(clients)) => unreachable!("neither ends"),
        result = scenario => result,
    };
    (result, sends.take())
}

async fn unready_nodes(cluster: &Cluster) -> Vec<u64> {
    let mut nodes = Vec::new();
    for node in cluster.plan.node_ids() {
        if cluster.check_ready(node).await.is_err() {
            nodes.push(node);
        }
    }
    nodes
}

async fn assert_no_congestion(cluster: &Cluster) {
    for status in cluster.status().await.responding() {
        assert_eq!(status.congested_links, [""; 0], "on node {}", status.node);
    }
}

fn throttle_all_links(cluster: &Cluster, node: u64) {
    let others = cluster.plan.node_ids().filter(|other| *other != node).collect();
    cluster.inject(Fault::Links(Links::throttled(vec![node], others)));
}

/// Throttles the links of `node`. Returns the time in which the load balancer has left it out.
async fn congest(cluster: &Cluster, node: u64) -> Range<Duration> {
    sleep(2 * SECOND).await;
    throttle_all_links(cluster, node);

    let began = now();
    while cluster.check_ready(node).await.is_ok() {
        assert!(now() - began < 15 * SECOND, "node {node} stays ready");
        sleep(SECOND / 2).await;
    }
    let reasons = cluster.status().await.health().reason_lines().join("\n");
    assert!(reasons.contains(&format!("node {node} has a congested link")), "{reasons}");

    // The load balancer needs two checks.
    sleep(3 * SECOND).await;
    let left_at = now();
    sleep(15 * SECOND).await;
    assert_eq!(unready_nodes(cluster).await, [node]);
    left_at..now()
}

async fn check_that_clients_avoid(cluster: &Cluster, node: u64) {
    let (period, mut sends) = with_load(cluster, congest(cluster, node)).await;

    sends.retain(|send| period.contains(&send.began));
    assert!(sends.len() > 20 * CLIENTS, "only {} sends", sends.len());
    for send in sends {
        assert!(send.outcome == Outcome::Applied && send.ended - send.began < SECOND, "{send:?}");
    }

    cluster.heal_all();
    cluster.wait_until_healthy().await.expect("the congestion is forgotten");
    assert_eq!(unready_nodes(cluster).await, [0; 0]);
}

#[test]
fn clients_avoid_a_follower_with_congested_links() {
    // With three shards, it leads an idle one.
    for shards in [1, 3] {
        run(3, shards, async |cluster| {
            let [_, follower, _] = voters(cluster, 1).await;
            check_that_clients_avoid(cluster, follower).await;
        });
    }
}

#[test]
fn clients_avoid_a_node_with_congested_links_that_only_forwards() {
    run(5, 1, async |cluster| {
        let voters = voters(cluster, 1).await;
        let node = cluster.plan.node_ids().rfind(|node| !voters.contains(node));
        check_that_clients_avoid(cluster, node.expect("five nodes")).await;
    });
}

#[test]
fn clients_avoid_two_nodes_with_congested_links() {
    // The queue's shard keeps a majority with good links. The other shards are idle.
    run(5, 3, async |cluster| {
        let voters = voters(cluster, 1).await;
        let forwarding = cluster.plan.node_ids().find(|node| !voters.contains(node));
        let mut narrow = [voters[1], forwarding.expect("five nodes")];
        narrow.sort_unstable();
        for node in narrow {
            throttle_all_links(cluster, node);
        }

        let (unready, _) = with_load(cluster, async {
            sleep(25 * SECOND).await;
            unready_nodes(cluster).await
        })
        .await;
        assert_eq!(unready, narrow);
    });
}

#[test]
fn a_node_stays_ready_although_its_outbox_fills_the_link_to_a_narrow_peer() {
    run(5, 2, async |cluster| {
        // The queue is in shard 1, so the topic gets shard 2.
        let receivers @ [narrow, ..] = voters(cluster, 1).await;
        let sender = voters(cluster, 2).await[0];
        assert!(!receivers.contains(&sender), "the outbox would share its link with Raft");
        let sdk = Sdk::of_node(sender);
        sdk.sns("CreateTopic", &[parameter("Name", "news")]).await.result.expect("a topic");
        subscribe_with(&sdk, "news", queue_arn(QUEUE), &[]).await.expect("a subscription");

        // Its own packets pass, so it keeps its shard.
        let others = cluster.plan.node_ids().filter(|node| *node != narrow).collect();
        cluster.inject(Fault::Links(Links::throttled(others, vec![narrow]).in_one_direction()));

        let publication = [
            parameter("TopicArn", topic_arn("news")),
            parameter("Message", "x".repeat(4 * BODY_BYTES)),
        ];
        for second in 0..15 {
            sdk.sns("Publish", &publication).await.result.expect("a majority has good links");
            sleep(SECOND).await;
            assert_eq!(cluster.check_ready(sender).await, Ok(()), "after {second} s");
        }
        assert_no_congestion(cluster).await;
    });
}

#[test]
fn congestion_on_all_links_never_takes_out_all_nodes() {
    run(3, 3, async |cluster| {
        throttle_all_links(cluster, 1);
        cluster.inject(Fault::Links(Links::throttled(vec![2], vec![3])));

        let watch = async {
            for _ in 0..30 {
                sleep(SECOND).await;
                let checks = join_all(cluster.plan.node_ids().map(|it| cluster.check_ready(it)));
                let mut reasons: Vec<_> =
                    checks.await.into_iter().filter_map(Result::err).collect();
                reasons.retain(|reason| reason.contains("congested"));
                assert!(reasons.len() < 3, "{reasons:?}");
            }
        };
        with_load(cluster, watch).await;

        let status = cluster.status().await;
        let congested = status.responding().filter(|node| !node.congested_links.is_empty());
        assert!(congested.count() >= 2, "the load has not congested the links");
    });
}

#[test]
fn a_congested_node_stays_ready_while_the_others_are_out_for_their_disks() {
    run(3, 1, async |cluster| {
        let [leader, sick_follower, follower] = voters(cluster, 1).await;
        for node in [leader, sick_follower] {
            cluster.inject(Fault::Disk { node, fault: DiskFault::Slow(9 * SECOND / 10) });
        }
        throttle_all_links(cluster, follower);

        let watch = async {
            sleep(20 * SECOND).await;
            let mut most_unready = 0;
            for _ in 0..60 {
                let reason = cluster.check_ready(follower).await.err().unwrap_or_default();
                assert!(!reason.contains("congested"), "{reason}");
                most_unready = most_unready.max(unready_nodes(cluster).await.len());
                sleep(SECOND / 3).await;
            }
            // The leader stays ready while its link is too full to hear of a healthier disk.
            assert!((1..=2).contains(&most_unready), "{most_unready} nodes were not ready");
        };
        with_load(cluster, watch).await;

        let status = cluster.status().await;
        let is_congested = status.responding().any(|node| !node.congested_links.is_empty());
        assert!(is_congested, "the load has not congested the link");
    });
}

#[test]
fn a_congested_node_returns_when_the_last_ready_one_begins_to_stop() {
    run(3, 1, async |cluster| {
        let [leader, sick_follower, follower] = voters(cluster, 1).await;
        throttle_all_links(cluster, follower);
        with_load(cluster, sleep(10 * SECOND)).await;
        let fault = DiskFault::Slow(9 * SECOND / 10);
        cluster.inject(Fault::Disk { node: sick_follower, fault });
        let both_are_out = cluster
            .world
            .wait_for(async || (unready_nodes(cluster).await.len() == 2).then_some(()));
        both_are_out.await.expect("only the leader is ready");

        // It serves for another three seconds.
        cluster.inject(Fault::Down { nodes: vec![leader], stop: Stop::Terminate });
        sleep(SECOND).await;
        assert_eq!(cluster.check_ready(follower).await, Ok(()));
    });
}

#[test]
fn the_congestion_of_a_link_ends_when_the_peer_is_gone() {
    run(3, 1, async |cluster| {
        let [leader, follower, _] = voters(cluster, 1).await;
        throttle_all_links(cluster, follower);
        with_load(cluster, sleep(10 * SECOND)).await;
        assert_eq!(unready_nodes(cluster).await, [follower]);

        cluster.heal_all();
        cluster.inject(Fault::Down { nodes: vec![leader], stop: Stop::Kill });
        sleep(10 * SECOND).await;
        assert_eq!(unready_nodes(cluster).await, [leader]);
        assert_no_congestion(cluster).await;
    });
}

#[test]
fn a_short_burst_is_not_taken_for_congestion() {
    run(3, 1, async |cluster| {
        let [_, follower, _] = voters(cluster, 1).await;
        throttle_all_links(cluster, follower);

        // The link needs two seconds for these.
        let sends = join_all((0..20).map(|_| send(follower, QUEUE, 10_000))).await;
        assert!(sends.iter().all(Result::is_ok), "{sends:?}");
        sleep(SECOND).await;
        assert_no_congestion(cluster).await;
    });
}

#[test]
fn a_leader_that_hangs_once_is_not_taken_for_congestion() {
    for pause in [SECOND, 3 * SECOND, 10 * SECOND] {
        run(3, 1, async move |cluster| {
            let [leader, ..] = voters(cluster, 1).await;
            let hang = async {
                sleep(2 * SECOND).await;
                cluster.inject(Fault::Paused { node: leader });
                sleep(pause).await;
                cluster.heal_all();
                sleep(5 * SECOND).await;
            };
            with_load(cluster, hang).await;
            assert_no_congestion(cluster).await;
        });
    }
}
