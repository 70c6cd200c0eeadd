//! The tests that run seeds of whole queue nodes.

use std::time::Duration;

use tercet_runtime::simulation::LinkEffect;

use super::plan::{Feature, Plan};
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links, inject_faults};
use crate::harness::seeds::{assert_repeatable, check_seeds};
use crate::harness::world::Report;

const TIME_BUDGET: Duration = Duration::from_secs(40);

fn run_seed(seed: u64) -> Report {
    run_plan(Plan::random(seed), || (), inject_faults)
}

#[test]
fn a_seed_repeats_exactly() {
    assert_repeatable(run_seed);
}

#[test]
fn random_seeds() {
    check_seeds("--queue", TIME_BUDGET, run_seed);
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
