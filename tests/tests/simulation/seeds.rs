//! The tests that run the simulations of the queue and of the payment app, with fixed and with
//! random seeds. A seed determines a whole run. The tests with random seeds print a JSON summary,
//! which the script `cluster/chaos/table` reads.

use std::ops::AddAssign;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;

use crate::run::{LIVENESS_TIMEOUT, QueueStats, in_simulated_time, run_seed};
use crate::{app, nemesis};

/// Seeds that every build runs: the first two, and those that found a bug.
const QUEUE_REGRESSION_SEEDS: [(&str, u64); 6] = [
    ("first", 1),
    ("second", 2),
    ("disk rollback with a new leader", 224),
    ("disk rollback with a new leader", 578),
    ("disk rollback with a new leader", 672),
    ("disk rollback with a new leader", 989),
];
const APP_REGRESSION_SEEDS: [(&str, u64); 2] = [("first", 1), ("second", 2)];
/// The number of random seeds if `TERCET_SEEDS` is not set.
const DEFAULT_SEED_COUNT: u64 = 300;
/// No further seed starts after this much real time, unless `TERCET_SEEDS` is set.
const QUEUE_TIME_BUDGET: Duration = Duration::from_secs(20);
const APP_TIME_BUDGET: Duration = Duration::from_secs(12);

pub(crate) fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| {
        text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
    })
}

fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

fn check_queue(name: &str, seed: u64) -> Result<QueueStats, String> {
    let result = in_simulated_time(seed, run_seed(seed, LIVENESS_TIMEOUT, nemesis::random_faults));
    result.map_err(|violations| {
        format!(
            "seed {seed} ({name}); repeat it: \
             tercet-bench simulate --queue --seeds 1 --from {seed}\n{violations}"
        )
    })
}

fn check_app(name: &str, seed: u64) -> Result<app::run::AppStats, String> {
    let result = in_simulated_time(
        seed,
        app::run::run_seed(seed, LIVENESS_TIMEOUT, app::run::random_faults),
    );
    let command = format!("tercet-bench simulate --app --seeds 1 --from {seed}");
    result.map_err(|violations| format!("seed {seed} ({name}); repeat it: {command}\n{violations}"))
}

#[derive(Default)]
struct SeedResults<T> {
    first_seed: u64,
    runs: u64,
    stats: T,
    violations: Vec<String>,
}

/// Runs consecutive seeds in parallel. `time_budget` applies only without `TERCET_SEEDS`.
fn check_random_seeds<T: Default + AddAssign + Send>(
    time_budget: Duration,
    check: impl Fn(&str, u64) -> Result<T, String> + Sync,
) -> SeedResults<T> {
    let (first_seed, requested_count) =
        (env_number("TERCET_FROM").unwrap_or_else(rand::random), env_number("TERCET_SEEDS"));
    let (count, jobs) = (
        requested_count.unwrap_or(DEFAULT_SEED_COUNT),
        env_number("TERCET_JOBS").unwrap_or_else(cores),
    );
    let (started, next_offset) = (Instant::now(), AtomicU64::new(0));
    let results = Mutex::new(SeedResults { first_seed, ..SeedResults::default() });
    let work = || {
        while requested_count.is_some() || started.elapsed() < time_budget {
            let offset = next_offset.fetch_add(1, Ordering::Relaxed);
            if offset >= count {
                return;
            }
            let result = check("random", first_seed.wrapping_add(offset));
            let mut results = results.lock();
            results.runs += 1;
            match result {
                Ok(stats) => results.stats += stats,
                Err(violations) => {
                    eprintln!("{violations}");
                    results.violations.push(violations);
                }
            }
            if results.runs.is_multiple_of(500) {
                eprintln!(
                    "{} runs, {} failed, {:?}",
                    results.runs,
                    results.violations.len(),
                    started.elapsed()
                );
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    eprintln!("first seed {first_seed}, took {:?}", started.elapsed());
    results.into_inner()
}

#[test]
fn queue_regression_seeds() {
    for (name, seed) in QUEUE_REGRESSION_SEEDS {
        if let Err(violations) = check_queue(name, seed) {
            panic!("{violations}");
        }
    }
}

#[test]
fn app_regression_seeds() {
    for (name, seed) in APP_REGRESSION_SEEDS {
        if let Err(violations) = check_app(name, seed) {
            panic!("{violations}");
        }
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in 3..5 {
        assert_eq!(check_queue("repeated", seed), check_queue("repeated", seed));
        assert_eq!(check_app("repeated", seed), check_app("repeated", seed));
    }
}

#[test]
fn queue_random_seeds() {
    let SeedResults { first_seed, runs, stats, violations } =
        check_random_seeds(QUEUE_TIME_BUDGET, check_queue);
    let QueueStats { sent, delivered, dead_letters, unknown_outcomes, faults, .. } = stats;
    eprintln!(
        "{runs} runs: {sent} acknowledged messages, {delivered} deliveries, \
         {dead_letters} dead letters, {unknown_outcomes} unknown outcomes, {} runs failed",
        violations.len()
    );
    let summary = json!({
        "from": first_seed, "runs": runs, "broken": violations.len(), "faults": faults,
        "confirmed": sent, "delivered": delivered, "unknown": unknown_outcomes,
    });
    eprintln!("{summary}");
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(sent > 0 && dead_letters > 0, "the workload sent nothing or caused no dead letter");
}

#[test]
fn app_random_seeds() {
    let SeedResults { first_seed, runs, stats, violations } =
        check_random_seeds(APP_TIME_BUDGET, check_app);
    let app::run::AppStats { postings, packets, claims, unknown_outcomes, faults, .. } = stats;
    eprintln!(
        "{runs} runs of the app: {postings} postings, {packets} packets, {claims} shares, \
         {unknown_outcomes} unknown outcomes, {} runs failed",
        violations.len()
    );
    let summary = json!({
        "from": first_seed, "runs": runs, "broken": violations.len(), "faults": faults,
        "confirmed": postings, "delivered": packets + claims, "unknown": unknown_outcomes,
    });
    eprintln!("{summary}");
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    assert!(postings > 0 && claims > 0, "the workload booked nothing or claimed no share");
}
