//! The tests that run seeds of the app.

use std::time::Duration;

use super::run::{AppStats, in_simulated_time, random_faults, run_seed};
use crate::seeds::{Counts, check_seeds};

/// Time after healing within which all outstanding work must finish.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(60);
const TIME_BUDGET: Duration = Duration::from_secs(12);

fn run(seed: u64) -> Result<AppStats, String> {
    in_simulated_time(seed, run_seed(seed, LIVENESS_TIMEOUT, random_faults))
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 3..5 {
        assert_eq!(run(seed), run(seed));
    }
}

#[test]
fn random_seeds() {
    check_seeds("--app", TIME_BUDGET, |seed| {
        let AppStats { postings, packets, claims, unknown_outcomes, faults, .. } = run(seed)?;
        let delivered = packets + claims;
        Ok(Counts { confirmed: postings, delivered, unknown: unknown_outcomes, faults })
    });
}
