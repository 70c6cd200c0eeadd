//! The choice of routes: a link that hangs is bypassed soon, and one that is only slow is kept.

use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};

use super::maintenance::{QUEUE, SECOND, run, send, voters};
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::server::node_id;
use crate::harness::system_calls::now;
use crate::harness::world::pause;

/// How long a node may need to replace a route that hangs. Waiting until its probe has failed would
/// take longer.
const MAX_BYPASS_TIME: Duration = Duration::from_millis(1_800);

/// No relay is better than such a link. Each change of a route would end the calls in flight.
#[test]
fn routes_settle_although_all_links_of_a_leader_are_slow() {
    run(7, 1, async |cluster| {
        let [leader, ..] = voters(cluster, 1).await;
        let others = Vec::from_iter(cluster.plan.node_ids().filter(|node| *node != leader));
        cluster.inject(Fault::Links(Links::throttled(others.clone(), vec![leader])));

        // This fills the links for a while, so that they are probed.
        join_all(others.iter().map(|node| send(*node, QUEUE, 50_000))).await;

        for round in 0..25 {
            let sends = join_all(others.iter().map(|node| send(*node, QUEUE, 2_000))).await;
            sleep(SECOND).await;
            if round < 10 {
                continue;
            }

            assert!(sends.iter().all(Result::is_ok), "in round {round}: {sends:?}");
            for status in cluster.status().await.responding() {
                assert_eq!(status.link_faults, [], "in round {round}");
            }
        }
    });
}

/// Repeats a send until it succeeds without a delay. Returns how long that has taken.
async fn time_until_served(node: u64, bytes: usize) -> Duration {
    let began = now();
    while !matches!(timeout(SECOND / 10, send(node, QUEUE, bytes)).await, Ok(Ok(_))) {
        assert!(now() - began < 10 * SECOND, "node {node} does not serve");
        sleep(SECOND / 100).await;
    }
    now() - began
}

/// A node that leads no shard, and must forward each send.
async fn forwarding_node(cluster: &Cluster) -> u64 {
    let (directory_leader, _) = cluster.status().await.leader(0).expect("a leader");
    let voters = voters(cluster, 1).await;
    let mut others = cluster.plan.node_ids().filter(|node| !voters.contains(node));
    others.find(|node| *node != directory_leader).expect("five nodes")
}

/// The node through which `node` reaches `peer`, if any.
async fn relay_between(cluster: &Cluster, node: u64, peer: u64) -> Option<u64> {
    let status = cluster.status().await;
    let status = status.responding().find(|it| node_id(&it.node) == node).expect("it runs");
    let fault = status.link_faults.iter().find(|fault| node_id(&fault.node) == peer)?;
    if fault.relay.is_empty() { None } else { Some(node_id(&fault.relay)) }
}

#[test]
fn an_overloaded_link_is_tried_again_less_and_less_often() {
    run(5, 1, async |cluster| {
        let [leader, ..] = voters(cluster, 1).await;
        let node = forwarding_node(cluster).await;
        time_until_served(node, 5_000).await;
        cluster.inject(Fault::Links(Links::throttled(vec![node], vec![leader])));

        // Together they send six times as much as the link carries.
        let end = now() + 60 * SECOND;
        let clients = (0..3).map(async |_| {
            while now() < end {
                send(node, QUEUE, 100_000).await.expect("a relay carries it");
                sleep(SECOND / 2).await;
            }
        });
        let watch = async {
            let mut is_relayed = Vec::new();
            while now() < end {
                is_relayed.push(relay_between(cluster, node, leader).await.is_some());
                sleep(SECOND).await;
            }
            is_relayed
        };
        let (_, is_relayed) = join(join_all(clients), watch).await;

        let returns = is_relayed.windows(2).filter(|pair| *pair == [true, false]).count();
        assert!((1..=4).contains(&returns), "it has become direct {returns} times");

        cluster.heal_all();
        cluster.wait_until_healthy().await.expect("the link becomes direct again");
    });
}

#[test]
fn a_link_that_drops_large_packets_is_bypassed_quickly() {
    run(5, 1, async |cluster| {
        let [leader, ..] = voters(cluster, 1).await;
        let node = forwarding_node(cluster).await;
        time_until_served(node, 5_000).await;
        pause(1_000..2_000).await;

        cluster.inject(Fault::Links(Links::without_large_packets(vec![node], vec![leader])));
        let stall = time_until_served(node, 5_000).await;
        assert!(stall < MAX_BYPASS_TIME, "sends have stalled for {stall:?}");
    });
}

#[test]
fn a_relay_that_hangs_is_replaced_quickly() {
    run(5, 1, async |cluster| {
        let [leader, ..] = voters(cluster, 1).await;
        let (directory_leader, _) = cluster.status().await.leader(0).expect("a leader");
        let node = forwarding_node(cluster).await;
        // The relay is then no leader, so its fault causes no election.
        cluster.inject(Fault::Links(Links::cut(vec![node], vec![leader, directory_leader])));

        for _ in 0..3 {
            time_until_served(node, 1).await;
            pause(900..1_100).await;
        }
        let relay = relay_between(cluster, node, leader).await.expect("the link is relayed");

        cluster.inject(Fault::Paused { node: relay });
        let stall = time_until_served(node, 1).await;
        assert!(stall < MAX_BYPASS_TIME, "sends have stalled for {stall:?}");
    });
}
