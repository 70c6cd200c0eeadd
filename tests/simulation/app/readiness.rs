//! `/readyz?set=N` leaves a node out only for the sake of another node of that set. A load balancer
//! that routes by set has no use for the others.

use std::time::Duration;

use futures::future::join_all;
use redpacket_packets::{SetId, UserId};
use tercet_replica::simulation::DiskFault;
use tokio::time::sleep;

use super::packet_workload::{phone_client, register};
use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::http_client::check_ready_at;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::server::Server;

const SECOND: Duration = Duration::from_secs(1);
const SLOW_DISK: DiskFault = DiskFault::Slow(Duration::from_millis(900));
/// Together they send much more than a throttled link carries.
const PHONES: usize = 9;
const NAME_BYTES: usize = 50_000;

/// The nodes for which `/readyz?set=0` succeeds.
async fn ready_for_set(cluster: &Cluster) -> Vec<u64> {
    let mut nodes = Vec::new();
    for node in cluster.plan.node_ids() {
        if check_ready_at(Server::App.http_address(node), "/readyz?set=0").await.is_ok() {
            nodes.push(node);
        }
    }
    nodes
}

/// Throttles the links of a node of set 0, and fills them with requests for set 1. It never ends.
async fn congest(cluster: &Cluster, node: u64) {
    let client = phone_client([node]);
    let session = register(&client, UserId(SetId(1).id(0x77_0000))).await.expect("a user");
    let others = cluster.plan.node_ids().filter(|other| *other != node).collect();
    cluster.inject(Fault::Links(Links::throttled(vec![node], others)));

    let chat = SetId(1).id(0x77_0100).to_be_bytes();
    let name = "x".repeat(NAME_BYTES);
    let phones = (0..PHONES).map(async |_| {
        loop {
            // The name is too long, but only a node of set 1 finds that out.
            let _ = client.create_chat(&session, chat, &name).await;
            sleep(SECOND / 2).await;
        }
    });
    join_all(phones).await;
}

/// Runs a scenario on six nodes. It gets the three that serve set 0.
fn run_with_two_sets(scenario: impl AsyncFnOnce(&Cluster, [u64; 3]) + Send + 'static) {
    let mut plan = Plan::quiet(1);
    plan.app.nodes = 6;
    let nemesis = async |cluster: &Cluster| {
        let nodes = ready_for_set(cluster).await;
        scenario(cluster, nodes.try_into().expect("three nodes serve the set")).await;

        cluster.heal_all();
        cluster.wait_until_healthy().await.expect("the faults are forgotten");
    };

    let report = run_plan(plan, || (), nemesis);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_set_keeps_its_nodes_if_all_of_their_disks_are_slow() {
    run_with_two_sets(async |cluster, nodes @ [first, second, third]| {
        cluster.inject(Fault::Disk { node: first, fault: SLOW_DISK });
        sleep(10 * SECOND).await;
        assert_eq!(ready_for_set(cluster).await, [second, third]);

        for node in [second, third] {
            cluster.inject(Fault::Disk { node, fault: SLOW_DISK });
        }
        sleep(15 * SECOND).await;
        assert_eq!(ready_for_set(cluster).await, nodes);

        // A load balancer that takes any node has better ones.
        let reason = cluster.check_ready(first).await.err().unwrap_or_default();
        assert!(reason.contains("disk"), "{reason}");
    });
}

#[test]
fn a_set_keeps_its_congested_node_if_the_others_have_slow_disks() {
    run_with_two_sets(async |cluster, [first, second, narrow]| {
        let watch = async {
            sleep(25 * SECOND).await;
            assert_eq!(ready_for_set(cluster).await, [first, second]);

            for node in [first, second] {
                cluster.inject(Fault::Disk { node, fault: SLOW_DISK });
            }
            sleep(15 * SECOND).await;
            assert!(ready_for_set(cluster).await.contains(&narrow));

            // A load balancer that takes any node has better ones.
            let reason = cluster.check_ready(narrow).await.err().unwrap_or_default();
            assert!(reason.contains("congested"), "{reason}");
        };

        tokio::select! {
            biased;
            () = watch => {}
            () = congest(cluster, narrow) => unreachable!("it never ends"),
        }
    });
}
