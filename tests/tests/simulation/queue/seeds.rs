//! The tests that run seeds of whole queue nodes.

use std::time::Duration;

use tercet_runtime::simulation::LinkEffect;

use super::admin::ClusterStatus;
use super::nemesis::{Fault, Faults, Links, inject_faults};
use super::plan::{Feature, Plan};
use super::run::{Report, Run, run_plan};
use crate::seeds::{check_seeds, env_number};

const TIME_BUDGET: Duration = Duration::from_secs(45);

fn run_seed(seed: u64) -> Report {
    run_plan(Plan::random(seed), || (), inject_faults)
}

#[test]
fn a_seed_repeats_exactly() {
    let seed = env_number("TERCET_FROM").unwrap_or(1);
    let [first, second] = [seed, seed].map(run_seed);
    assert_eq!(first.fingerprint, second.fingerprint, "{first}\n\n{second}");
}

#[test]
fn random_seeds() {
    check_seeds("--queue", TIME_BUDGET, |seed| {
        let report = run_seed(seed);
        if report.violations.is_empty() { Ok(report.counts) } else { Err(report.to_string()) }
    });
}

#[test]
fn a_leader_that_reaches_its_followers_and_is_not_reached_is_replaced() {
    for effect in [LinkEffect::Drop, LinkEffect::Reject] {
        let block_port = async move |run: &Run| {
            let (leader, _) = ClusterStatus::read(&run.plan).await.leader(1).expect("a leader");
            let followers = run.plan.node_ids().filter(|node| *node != leader).collect();
            let mut faults = Faults::default();
            faults.inject(run, Fault::Links(Links::blocked_port(followers, leader, effect)));
            faults.apply(run);
            faults
        };
        let plan = Plan { zone_latency: Duration::ZERO, ..Plan::quiet(1, Feature::Fifo) };
        let report = run_plan(plan, || (), block_port);
        assert!(report.violations.is_empty(), "{report}");
    }
}
