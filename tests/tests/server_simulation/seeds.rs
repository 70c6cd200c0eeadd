//! Runs seeds. `TERCET_FROM=1 TERCET_SEEDS=1000 TERCET_JOBS=2` selects them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::nemesis::inject_faults;
use crate::plan::Plan;
use crate::run::{Report, run_plan};

/// No further seed starts after this much real time, unless `TERCET_SEEDS` is set.
const TIME_BUDGET: Duration = Duration::from_secs(45);

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

fn run_seed(seed: u64) -> Report {
    run_plan(Plan::random(seed), || (), inject_faults)
}

#[test]
fn a_seed_repeats_exactly() {
    let seed = env_number("TERCET_FROM").unwrap_or_else(rand::random);
    let [first, second] = [seed, seed].map(run_seed);
    assert_eq!(first.fingerprint, second.fingerprint, "{first}\n\n{second}");
}

#[test]
fn random_seeds() {
    let first_seed = env_number("TERCET_FROM").unwrap_or_else(rand::random);
    let count = env_number("TERCET_SEEDS");
    let started = Instant::now();
    let next_offset = AtomicU64::new(0);
    let failed = AtomicU64::new(0);
    let work = || {
        loop {
            let offset = next_offset.fetch_add(1, Ordering::Relaxed);
            if count.map_or(started.elapsed() > TIME_BUDGET, |count| offset >= count) {
                return;
            }
            let began = Instant::now();
            let report = run_seed(first_seed.wrapping_add(offset));
            let Report { plan, acknowledged, unknown, deliveries, simulated, .. } = &report;
            let mut summary = format!(
                "seed {}: {acknowledged} acknowledged, {unknown} unknown, {deliveries} deliveries; \
                 {simulated:.0?} in {:.1?}",
                plan.seed,
                began.elapsed()
            );
            if !report.violations.is_empty() {
                failed.fetch_add(1, Ordering::Relaxed);
                summary.push_str(&format!("\n{report}\n"));
            }
            eprintln!("{summary}");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..env_number("TERCET_JOBS").unwrap_or(1) {
            scope.spawn(work);
        }
    });
    assert_eq!(failed.into_inner(), 0, "repeat a seed with TERCET_FROM=SEED TERCET_SEEDS=1");
}
