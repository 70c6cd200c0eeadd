//! `tercet-bench overload`: shows whether servers shed what they cannot handle. This is the run of
//! the queue; [`super::new_year`] has that of the app.
//!
//! ```text
//!                                      ┌─ 5x ──┐
//!                        ┌─ 2x ─┬─ 3x ─┘       │
//!  find the    ┌── 1x ───┘                     │
//!  capacity  before                            recovery (2 s), after (2 s), later
//! ```

use serde_json::json;
use tercet_cli::error::Error;
use tercet_cli::output;
use tercet_load::plot::{self, Chart};
use tercet_load::tally::Tally;

use super::messages::Messages;
use super::new_year;
use super::period::{Period, RequestKinds};
use super::report::Phase;
use super::testbed::{System, Testbed, TestbedSettings, TestbedSize};
use crate::goal::Goal;

const NODES: u8 = 3;
/// The search for the capacity begins at this rate. Units: requests per second.
const FIRST_RATE: f64 = 400.0;
/// The load before and after the peak, as a multiple of the capacity.
const LOW_LOAD: f64 = 0.3;
/// The steps up to the peak. The peak lasts twice as long as the others.
const STEPS: [f64; 4] = [0.6, 1.0, 2.0, 3.0];
const PEAK_LOAD: f64 = 5.0;
/// The latency is as before this long after the peak. It is measured for as long again.
const RECOVERY_SECS: u32 = 2;

/// The goals at the peak.
const MIN_GOODPUT_SHARE: f64 = 0.8;
const MAX_ADMITTED_P99_MS: f64 = 1000.0;
/// The queue may hold a refusal for four seconds.
const MAX_HELD_REFUSAL_MS: f64 = 4_500.0;
/// With later starts, the run measures the load generator.
const MAX_LATENESS_P99_MS: f64 = 50.0;
/// The goals after the peak. The median may rise by a factor, and by a period of the cap.
const MIN_ANSWERED_SHARE: f64 = 0.99;
const MEDIAN_FACTOR: f64 = 1.5;
const MEDIAN_SLACK_MS: f64 = 10.0;

/// Cap the processor time of three nodes, and offer them up to five times their capacity.
///
/// For the app, exits with 0 only if five times the people still get 80 % of the best rate of
/// shares, and see each amount within a second.
///
/// For the queue, exits with 0 only if, at the peak, 80 % of the capacity is answered, admitted
/// requests take less than a second, and each other one is refused in time with "not applied"; and
/// if the latency is as before two seconds later.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench overload app --cores 0.25 --results .
  tercet-bench overload queue --cores 0.2 -o wide")]
pub(crate) struct Overload {
    #[command(flatten)]
    testbed: TestbedSettings,
    /// Take this as the capacity instead of measuring it. Units: requests per second, or people.
    #[arg(long, value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    capacity: Option<u32>,
}

impl Overload {
    /// Prints the results. Returns whether all goals are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let size = TestbedSize { nodes: NODES, nodes_for_users: NODES, is_capped: true };
        if self.testbed.system == System::App {
            return new_year::run(&self.testbed, size, self.capacity).await;
        }

        let mut report = self.testbed.report("overload")?;
        let measure = async |testbed: &Testbed| {
            let capacity = match self.capacity {
                Some(capacity) => capacity.into(),
                None => testbed.find_capacity(FIRST_RATE).await?.goodput().round(),
            };
            output::note(&format!("The capacity is {capacity} requests a second"));
            let phases = phases(capacity, testbed.secs);
            testbed.offer_steadily(LOW_LOAD * capacity, RECOVERY_SECS).await?;
            let before = testbed.counters().await?;
            let seconds = testbed.offer(Phase::rates(&phases)).await?;
            let periods = report.phases(&phases, &seconds, &*testbed.workload);
            // Nodes that have collapsed may not serve their metrics.
            let elections = testbed.counters().await.map(|after| after.elections_since(&before));
            Ok((capacity, periods, elections.ok()))
        };
        let ((capacity, periods, elections), accounting) = self.testbed.run(size, measure).await?;
        let kinds = Messages::KINDS;
        let summary = json!({"capacity_per_s": capacity, "elections": elections});
        report.text(&format!("Capacity: {capacity} a second; elections: {}", summary["elections"]));
        let (rising, falling) = periods.split_at(STEPS.len() + 2);
        let mut goals = goals(capacity, [&rising[0], &rising[STEPS.len() + 1], &falling[1]], kinds);
        goals.push(accounting);
        report.finish(&goals, summary, Some(self.plot(capacity, rising, kinds)))
    }

    fn plot(&self, capacity: f64, periods: &[Period], kinds: RequestKinds) -> String {
        let line = |name: &str, value: &dyn Fn(&Period) -> Option<f64>| {
            (name.to_owned(), periods.iter().map(value).collect())
        };
        let goodput = vec![
            line("answered", &|period| Some(period.goodput())),
            line("ideal", &|period| Some(period.offered().min(capacity))),
        ];
        let latency = vec![
            line(&format!("admitted {}", kinds.main_name), &|period| {
                period.latency_ms(kinds.main, 99.0)
            }),
            line("refusal", &|period| period.total().refusals.ms(99.0)),
        ];
        let charts = [
            Chart { title: "requests a second".to_owned(), is_logarithmic: false, lines: goodput },
            Chart { title: "p99, ms".to_owned(), is_logarithmic: true, lines: latency },
        ];
        let (system, cap) = (self.testbed.system.name(), self.testbed.cap_text());
        let title = format!("The {system} under overload: {NODES} nodes, {cap}");
        let offered: Vec<f64> = periods.iter().map(Period::offered).collect();
        plot::svg(&title, "requests offered a second", &offered, &charts)
    }
}

fn phases(capacity: f64, secs: u32) -> Vec<Phase> {
    let low = |name, secs| Phase::steady(name, LOW_LOAD * capacity, secs);
    let step = |load: f64, secs| Phase::steady(&format!("{load}x"), load * capacity, secs);
    let mut phases = vec![low("before", secs)];
    phases.extend(STEPS.map(|load| step(load, secs)));
    phases.push(step(PEAK_LOAD, 2 * secs));
    phases.extend([
        low("recovery", RECOVERY_SECS),
        low("after", RECOVERY_SECS),
        low("later", 2 * secs),
    ]);
    phases
}

fn goals(capacity: f64, [before, peak, after]: [&Period; 3], kinds: RequestKinds) -> Vec<Goal> {
    let (name, share) = (kinds.main_name, peak.goodput() / capacity);
    let median = |period: &Period| period.latency_ms(kinds.main, 50.0);
    let median_limit = median(before).unwrap_or(0.0) * MEDIAN_FACTOR + MEDIAN_SLACK_MS;
    let total = peak.total();
    let Tally { unknown, timed_out, failed, .. } = total;
    let sent = total.calls();
    vec![
        Goal::new(
            "goodput at the peak",
            share >= MIN_GOODPUT_SHARE,
            format!(
                "{:.0} % of the capacity; at least {:.0}",
                100.0 * share,
                100.0 * MIN_GOODPUT_SHARE
            ),
        ),
        Goal::at_most(
            &format!("p99 of an admitted {name}"),
            peak.latency_ms(kinds.main, 99.0),
            MAX_ADMITTED_P99_MS,
            "ms",
        ),
        Goal::at_most(
            "p99 of a refusal",
            total.refusals.ms(99.0).or(Some(0.0)),
            MAX_HELD_REFUSAL_MS,
            "ms",
        ),
        Goal::new(
            "refusals say not applied",
            total.errors() == 0,
            format!(
                "of {sent} requests {unknown} are unknown, {timed_out} timed out, {failed} failed"
            ),
        ),
        Goal::at_most(&format!("median {name} after the peak"), median(after), median_limit, "ms"),
        Goal::new(
            "answers after the peak",
            after.answered_share() >= MIN_ANSWERED_SHARE,
            format!(
                "{:.2} %; at least {:.0}",
                100.0 * after.answered_share(),
                100.0 * MIN_ANSWERED_SHARE
            ),
        ),
        Goal::at_most(
            "p99 of the load generator's delay",
            peak.lateness.ms(99.0),
            MAX_LATENESS_P99_MS,
            "ms",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tercet_load::tally::Outcome;

    use super::*;

    /// A second with `answers` answers that take `ms`, and 400 requests with another outcome.
    fn period(answers: u64, ms: u64, others: Option<(Outcome, u64)>) -> Period {
        let mut period = Period { secs: 1, answers: [answers, 0, 0], ..Period::default() };
        period.lateness.record(Duration::ZERO, 1);
        for _ in 0..answers {
            period.requests[0].count(Outcome::Answered, Some(Duration::from_millis(ms)));
        }
        for (outcome, ms) in others.into_iter().cycle().take(400) {
            period.requests[1].count(outcome, Some(Duration::from_millis(ms)));
        }
        period
    }

    #[test]
    fn each_kind_of_collapse_misses_its_goal() {
        let refused = |ms| Some((Outcome::NotApplied, ms));
        let calm = || period(30, 10, None);
        for (peak, after, missed) in [
            (period(90, 200, refused(5)), calm(), ""),
            (period(70, 200, refused(5)), calm(), "goodput at the peak"),
            (period(90, 2000, refused(5)), calm(), "p99 of an admitted send"),
            (period(90, 200, refused(4_600)), calm(), "p99 of a refusal"),
            (period(90, 200, Some((Outcome::TimedOut, 5))), calm(), "refusals say not applied"),
            (period(90, 200, refused(5)), period(30, 50, None), "median send after the peak"),
            (period(90, 200, refused(5)), period(30, 10, refused(5)), "answers after the peak"),
        ] {
            let goals = goals(100.0, [&calm(), &peak, &after], Messages::KINDS);
            let names = goals.into_iter().filter(|goal| !goal.is_met).map(|goal| goal.name);
            assert_eq!(names.collect::<String>(), missed);
        }
    }
}
