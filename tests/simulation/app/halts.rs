//! A replica that halts, because `apply` panics.

use std::time::Duration;

use redpacket_ledger::LedgerMachine;
use redpacket_packets::{SetId, UserId};
use tercet_machine::intercept;
use tercet_proto::admin::v1::DrainRequest;
use tokio::time::sleep;

use super::packet_workload::{phone_client, register};
use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::http_client::check_ready_at;
use crate::harness::node::Stop;
use crate::harness::panics::{PANICKING_NODES, Panics};
use crate::harness::server::Server;

/// The node reads its own replicas, and passes the calls of a set on only if one is damaged.
#[test]
fn a_node_whose_only_ledger_has_panicked_is_not_ready() {
    let halt_node = async |cluster: &Cluster| {
        // Every 5 s a snapshot repairs the replica for a moment. The checks fall between two.
        PANICKING_NODES.set(&[3]);
        sleep(Duration::from_secs(7)).await;
        for path in ["/readyz", "/readyz?set=0"] {
            let readiness = check_ready_at(Server::App.http_address(3), path).await;
            if readiness.is_ok() {
                cluster.world.report(format!("false readiness: {path} succeeds"));
            }
        }

        let reason = cluster.check_ready(3).await.err().unwrap_or_default();
        if !reason.contains("has halted") {
            cluster.world.report(format!("a false reason for being unready: {reason}"));
        }

        PANICKING_NODES.set(&[]);
        cluster.wait_until_healthy().await.expect("a snapshot repairs the replica");
    };

    run_with_one_set(halt_node);
}

/// Other nodes send the calls of a set to the leader of its packet shard.
#[test]
fn a_node_whose_ledger_has_panicked_hands_over_the_packet_shard() {
    let packet_shard = SetId(0).packet_shard().0;
    let halt_leader = async move |cluster: &Cluster| {
        let (halted, _) = cluster.status().await.leader(packet_shard).expect("a leader");
        PANICKING_NODES.set(vec![halted].leak());
        sleep(Duration::from_secs(10)).await;

        let leader = cluster.status().await.leader(packet_shard).map(|(node, _)| node);
        if leader.is_none_or(|leader| leader == halted) {
            cluster.world.report(format!("node {halted} has halted, and {leader:?} leads"));
        }

        PANICKING_NODES.set(&[]);
        cluster.wait_until_healthy().await.expect("a snapshot repairs the replica");
    };

    run_with_one_set(halt_leader);
}

/// No node is a better leader then, and each change would interrupt the chats and the opens.
#[test]
fn the_packet_shard_keeps_its_leader_while_all_ledgers_are_halted() {
    let halt_all = async |cluster: &Cluster| {
        PANICKING_NODES.set(&[1, 2, 3]);
        sleep(Duration::from_secs(5)).await;

        check_packet_shard_keeps_leader(cluster, Duration::from_secs(10)).await;

        PANICKING_NODES.set(&[]);
        cluster.nodes().iter().for_each(|node| node.stop(Stop::Kill));
        cluster.wait_until_healthy().await.expect("the nodes start without the bug");
    };

    run_with_one_set(halt_all);
}

/// As in an upgrade: only the drained node can apply the ledger's entries.
#[test]
fn a_drained_node_serves_a_set_whose_ledger_has_halted_on_all_others() {
    let halt_others = async move |cluster: &Cluster| {
        cluster.call(3, &DrainRequest { drained: true }).await.expect("a drain");
        sleep(Duration::from_secs(2)).await;

        PANICKING_NODES.set(&[1, 2]);
        let leads_both_shards = async || {
            let status = cluster.status().await;
            let (ledger_leader, _) = status.leader(SetId(0).ledger_shard().0)?;
            let (packet_leader, _) = status.leader(SetId(0).packet_shard().0)?;
            (ledger_leader == 3 && packet_leader == 3).then_some(())
        };
        if cluster.world.wait_for(leads_both_shards).await.is_none() {
            cluster.world.report("the only working node does not lead the set".to_owned());
        }

        check_packet_shard_keeps_leader(cluster, Duration::from_secs(3)).await;
        // This opens a wallet in the ledger, and a login in the packet shard.
        if let Err(error) = register(&phone_client([3]), UserId(0x77_0000)).await {
            cluster.world.report(format!("the only working node does not serve: {error}"));
        }

        PANICKING_NODES.set(&[]);
        cluster.call(3, &DrainRequest { drained: false }).await.expect("the end of the drain");
        cluster.nodes().iter().for_each(|node| node.stop(Stop::Kill));
        cluster.wait_until_healthy().await.expect("the nodes start without the bug");
    };

    run_with_one_set(halt_others);
}

/// Reports a violation unless the packet shard has a leader, and keeps it for `duration`.
async fn check_packet_shard_keeps_leader(cluster: &Cluster, duration: Duration) {
    let packet_shard = SetId(0).packet_shard().0;

    let before = cluster.status().await.leader(packet_shard).map(|(_, shard)| shard.term);
    sleep(duration).await;
    let after = cluster.status().await.leader(packet_shard).map(|(_, shard)| shard.term);
    if before.is_none() || before != after {
        cluster.world.report(format!("the term has changed from {before:?} to {after:?}"));
    }
}

fn run_with_one_set(nemesis: impl AsyncFnOnce(&Cluster) + Send + 'static) {
    let mut plan = Plan::quiet(1);
    plan.app.units = 1;
    let bug = Panics { server: Server::App, every: 1 };
    let report = run_plan(plan, || intercept::<LedgerMachine>(bug), nemesis);
    assert!(report.violations.is_empty(), "{report}");
}
