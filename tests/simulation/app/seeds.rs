//! The tests that run random seeds of whole payment nodes.

use std::time::Duration;

use super::plan::Plan;
use super::run::run_plan;
use crate::harness::nemesis::inject_faults;
use crate::harness::seeds::{assert_repeatable, check_first_seeds, check_seeds};
use crate::harness::world::Report;

const TIME_BUDGET: Duration = Duration::from_secs(20);

pub(super) fn run_seed(seed: u64) -> Report {
    run_plan(Plan::random(seed), || (), inject_faults)
}

#[cfg(feature = "slow")]
#[test]
fn a_seed_repeats_exactly() {
    assert_repeatable(run_seed);
}

#[test]
fn small_runs() {
    check_first_seeds(|seed| run_plan(Plan::small(seed), || (), inject_faults));
}

#[cfg(feature = "slow")]
#[test]
fn random_seeds() {
    check_seeds("--app", TIME_BUDGET, run_seed);
}
