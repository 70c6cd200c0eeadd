//! The tests that run seeds of whole payment nodes.

use std::time::Duration;

use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, inject_faults};
use crate::harness::seeds::{assert_repeatable, check_seeds};
use crate::harness::server::node_id;
use crate::harness::world::Report;

const TIME_BUDGET: Duration = Duration::from_secs(20);

fn run_seed(seed: u64) -> Report {
    run_plan(Plan::random(seed), || (), inject_faults)
}

#[test]
fn a_seed_repeats_exactly() {
    assert_repeatable(run_seed);
}

#[test]
fn random_seeds() {
    check_seeds("--app", TIME_BUDGET, run_seed);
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
