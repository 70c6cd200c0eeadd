//! Runs many seeds, and prints a summary in JSON, which the script `cluster/chaos/table` reads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;

use super::world::Report;

/// The seeds of each simulation in the quick tests.
const QUICK_SEEDS: u64 = 2;
/// How often a long run says how far it is.
const RUNS_PER_PROGRESS_LINE: u64 = 100;

/// What one run has done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) confirmed: u64,
    pub(crate) delivered: u64,
    /// Calls that ended without a known outcome.
    pub(crate) unknown: u64,
    /// Faults injected.
    pub(crate) faults: u64,
}

#[derive(Default)]
struct Totals {
    runs: u64,
    counts: Counts,
    failed_seeds: Vec<u64>,
}

impl Totals {
    fn add(&mut self, counts: Counts) {
        self.counts.confirmed += counts.confirmed;
        self.counts.delivered += counts.delivered;
        self.counts.unknown += counts.unknown;
        self.counts.faults += counts.faults;
    }
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

/// Runs a scenario with the seeds from 1 to `count`, or only with `TERCET_FROM`. None may have a
/// violation.
pub(crate) fn assert_holds(count: u64, run: impl Fn(u64) -> Report) {
    let seeds = env_number("TERCET_FROM").map_or(1..=count, |seed| seed..=seed);
    for seed in seeds {
        let report = run(seed);
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
    }
}

/// Runs seeds until one has a violation that begins with each of the `expected` texts.
pub(crate) fn assert_reported(expected: &[&str], run: impl Fn(u64) -> Report) {
    let mut reports = Vec::new();
    // A single seed may not trigger a bug.
    for report in (1..=5).map(run) {
        if expected.iter().all(|text| report.violations.iter().any(|it| it.starts_with(text))) {
            return;
        }
        reports.push(report.to_string());
    }
    panic!("no run reports {expected:?}:\n{}", reports.join("\n\n"));
}

/// Runs the seed `TERCET_FROM`, or the first one, twice.
pub(crate) fn assert_repeatable(run: impl Fn(u64) -> Report) {
    let seed = env_number("TERCET_FROM").unwrap_or(1);
    let [first, second] = [seed, seed].map(run);
    assert_eq!(first.fingerprint, second.fingerprint, "{first}\n\n{second}");
}

/// Runs the first few seeds of the quick tests. None may have a violation.
pub(crate) fn check_first_seeds(run: impl Fn(u64) -> Report) {
    for seed in 1..=QUICK_SEEDS {
        let report = run(seed);
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
        assert!(report.counts.delivered > 0, "the workload of seed {seed} has done nothing");
    }
}

/// Runs consecutive seeds, and panics if one fails. Without `TERCET_SEEDS` or `TERCET_SECS`, they
/// begin with 1, so that a test run does not depend on luck. None then starts after `time_budget`.
/// `subject` is the flag of `tests/simulate`.
pub(crate) fn check_seeds(
    subject: &str,
    time_budget: Duration,
    run: impl Fn(u64) -> Report + Sync,
) {
    let count = env_number("TERCET_SEEDS");
    let secs = env_number("TERCET_SECS");
    let time_budget = secs.map_or(time_budget, Duration::from_secs);
    let first_seed =
        env_number("TERCET_FROM").unwrap_or_else(|| count.or(secs).map_or(1, |_| rand::random()));
    let started = Instant::now();
    let next_offset = AtomicU64::new(0);
    let totals = Mutex::new(Totals::default());
    let work = || {
        loop {
            let offset = next_offset.fetch_add(1, Ordering::Relaxed);
            if count.map_or(started.elapsed() > time_budget, |count| offset >= count) {
                return;
            }
            let seed = first_seed.wrapping_add(offset);
            let report = run(seed);
            let mut totals = totals.lock();
            totals.runs += 1;
            totals.add(report.counts);
            if !report.violations.is_empty() {
                let command = format!("tests/simulate {subject} --seeds 1 --from {seed}");
                eprintln!("seed {seed} has failed; repeat it: {command}\n{report}\n");
                totals.failed_seeds.push(seed);
            }
            if totals.runs.is_multiple_of(RUNS_PER_PROGRESS_LINE) {
                let failed = totals.failed_seeds.len();
                eprintln!("{} runs, {failed} failed, {:.0?}", totals.runs, started.elapsed());
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..env_number("TERCET_JOBS").unwrap_or(1) {
            scope.spawn(work);
        }
    });
    let Totals { runs, counts, failed_seeds } = totals.into_inner();
    let Counts { confirmed, delivered, unknown, faults } = counts;
    let summary = json!({
        "from": first_seed, "runs": runs, "broken": failed_seeds.len(), "faults": faults,
        "confirmed": confirmed, "delivered": delivered, "unknown": unknown,
    });
    eprintln!("{summary}");
    assert!(failed_seeds.is_empty(), "these seeds have failed: {failed_seeds:?}");
    assert!(count.is_some() || delivered > 0, "the workload has done nothing");
}
