//! Runs of whole payment nodes with a chosen plan and chosen faults, which random seeds seldom
//! reach.

use std::sync::mpsc;
use std::time::Duration;

use redpacket_packets::SetId;
use tercet_admin::placement::MembershipChange;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::{PauseWritesRequest, TransferLeaderRequest};
use tercet_replica::simulation::DiskFault;
use tokio::time::sleep;

use super::plan::Plan;
use super::run::run_plan;
use super::seeds::run_seed;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::operator::change_members;
use crate::harness::seeds::assert_holds;
use crate::harness::server::node_id;

/// A partition has just made the link between the followers unstable, when their leader's port is
/// blocked.
#[test]
fn a_leader_that_is_not_reached_is_replaced_right_after_another_fault() {
    let report = run_seed(6259);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn the_other_sets_are_ready_and_serve_when_the_machines_of_one_fall_silent() {
    let unplug_set = async |cluster: &Cluster| {
        let status = cluster.status().await;
        let (_, leader) = status.leader(1).expect("a leader");
        let nodes = leader.members.iter().map(|member| node_id(&member.node)).collect();
        cluster.inject(Fault::Unplugged { nodes });
    };
    let mut plan = Plan::quiet(1);
    plan.app.nodes = 7;
    let report = run_plan(plan, || (), unplug_set);
    assert!(report.violations.is_empty(), "{report}");
}

/// The node that has no replica of a shard, in a cluster of four.
async fn outsider(cluster: &Cluster, shard: u32) -> u64 {
    let status = cluster.status().await;
    let members: Vec<u64> = status.replicas(shard).map(|(node, _)| node).collect();
    cluster.plan.node_ids().find(|node| !members.contains(node)).expect("a fourth node")
}

fn plan_with_four_nodes(seed: u64) -> Plan {
    let mut plan = Plan::quiet(seed);
    plan.app.nodes = 4;
    plan
}

#[test]
fn a_node_with_half_a_set_is_not_made_its_leader() {
    let move_half_a_set = async |cluster: &Cluster| {
        let name = cluster.plan.server.name(outsider(cluster, 1).await);
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        for change in [MembershipChange::Add(&name), MembershipChange::Promote(&name)] {
            change_members(cluster, leader, 1, change).await.expect("a change without faults");
        }
        for _ in 0..5 {
            sleep(Duration::from_millis(500)).await;
            let (leader, _) = cluster.status().await.leader(1).expect("a leader");
            let request = TransferLeaderRequest { shard: 1, to: String::new() };
            let reply = cluster.call(leader, &request).await.expect("a transfer without faults");
            assert_ne!(reply.leader, name);
        }
    };
    let report = run_plan(plan_with_four_nodes(1), || (), move_half_a_set);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn calls_fail_quickly_while_a_majority_restarts_again_and_again() {
    let fail_two_logs = async |cluster: &Cluster| {
        for node in [1, 3] {
            cluster.inject(Fault::Disk { node, fault: DiskFault::FailingLog });
        }
    };
    for seed in 1..=3 {
        let report = run_plan(plan_with_four_nodes(seed), || (), fail_two_logs);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn a_broken_link_is_relayed() {
    let cut_link = async |cluster: &Cluster| {
        let (leader, _) = cluster.status().await.leader(1).expect("a leader");
        cluster.inject(Fault::Links(Links::cut(vec![leader], vec![leader % 3 + 1])));
    };
    assert_holds(1, |seed| run_plan(Plan::quiet(seed), || (), cut_link));
}

#[test]
fn a_node_that_is_cut_off_serves_no_stale_read() {
    let cut_off = async |cluster: &Cluster| {
        cluster.inject(Fault::Links(Links::cut(vec![3], vec![1, 2])));
        sleep(Duration::from_secs(3)).await;
        cluster.heal_all();
    };
    assert_holds(1, |seed| run_plan(Plan::quiet(seed), || (), cut_off));
}

/// With some seeds the node gets its entries after all, and is unready because its own calls do not
/// reach the leaders. So seeds are tried until one leaves it behind.
#[test]
fn a_node_that_gets_heartbeats_but_no_entries_is_not_ready() {
    assert!((1..=8).any(|seed| why_unready_without_large_packets(seed).contains("behind")));
}

fn why_unready_without_large_packets(seed: u64) -> String {
    let (sender, readiness) = mpsc::channel();
    let drop_large_packets = async move |cluster: &Cluster| {
        // The entries that the node misses meanwhile no longer fit into a small packet.
        cluster.inject(Fault::Links(Links::cut(vec![3], vec![1, 2])));
        sleep(Duration::from_secs(3)).await;
        cluster.heal_all();
        cluster.inject(Fault::Links(Links::without_large_packets(vec![3], vec![1, 2])));

        sleep(Duration::from_secs(10)).await;
        sender.send(cluster.check_ready(3).await).expect("the test waits for it");
    };

    let report = run_plan(Plan::quiet(seed), || (), drop_large_packets);
    assert!(report.violations.is_empty(), "{report}");
    readiness.recv().expect("it was checked").expect_err("the node is not ready")
}

#[test]
fn no_share_is_said_to_have_arrived_while_its_ledger_stalls() {
    let stall_ledger = async |cluster: &Cluster| {
        let shard = SetId(1).ledger_shard().0;
        let (leader, _) = cluster.status().await.leader(shard).expect("a leader");
        let pause = PauseWritesRequest { shard, timeout_ms: 3_000 };
        cluster.call(leader, &pause).await.expect("a pause without faults");
        sleep(Duration::from_secs(4)).await;
    };
    assert_holds(1, |seed| run_plan(Plan::quiet(seed), || (), stall_ledger));
}

/// The sets have different nodes, so each remembers the leader of the other.
#[test]
fn money_of_another_set_reaches_the_successor_of_a_damaged_leader() {
    let damage_leader = async |cluster: &Cluster| {
        sleep(Duration::from_secs(3)).await;
        let shard = SetId(1).ledger_shard();
        let (node, _) = cluster.status().await.leader(shard.0).expect("a leader");
        cluster.inject(Fault::Disk { node, fault: DiskFault::DamagedRows(shard) });
    };
    let mut plan = Plan::quiet(1);
    plan.app.nodes = 6;
    let report = run_plan(plan, || (), damage_leader);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_leader_with_damaged_rows_passes_its_calls_on_until_it_is_repaired() {
    for (units, shard) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let damage_leader = async move |cluster: &Cluster| {
            sleep(Duration::from_secs(2)).await;
            let (node, _) = cluster.status().await.leader(shard).expect("a leader");
            cluster.inject(Fault::Disk { node, fault: DiskFault::DamagedRows(ShardId(shard)) });
        };
        let mut plan = Plan::quiet(1);
        plan.app.units = units;
        let report = run_plan(plan, || (), damage_leader);
        assert!(report.violations.is_empty(), "{report}");
    }
}
