//! `tercet-bench overload app`: New Year's Eve, with five times the people that the nodes can
//! serve.
//!
//! ```text
//!                                  ┌─ onset ─┬─ peak ─────────┐
//!                      ┌─ a line ──┘                          │
//!  ── more and more ───┘  has formed                          └─ recovery ─ after
//! ```
//!
//! The *best rate* is the highest number of shares per second on the way up. The *capacity* is the
//! number of people who would want that rate if nobody had to wait.

use std::sync::Arc;

use redpacket_demo::users::CreditWait;
use serde_json::json;
use tercet_cli::error::Error;
use tercet_cli::output;
use tercet_load::plot::{self, Chart};

use super::period::Period;
use super::phones::latency_ms;
use super::report::Phase;
use super::testbed::{Testbed, TestbedSettings, TestbedSize};
use crate::goal::Goal;

/// The first crowd, and how each next one grows.
pub(super) const FIRST_PEOPLE: f64 = 100.0;
const GROWTH: f64 = 1.5;
/// A line has formed if more than this share of the senders have to wait.
const MAX_DELAYED_SHARE: f64 = 0.5;
/// The rate still grows if a step exceeds the best one so far by this factor.
const MIN_RATE_GROWTH: f64 = 1.1;
/// The people in the peak and after it, as multiples of the capacity.
const PEAK_LOAD: f64 = 5.0;
const LOW_LOAD: f64 = 0.3;

/// The goals.
const MIN_SHARE_OF_BEST_RATE: f64 = 0.8;
const MAX_TAP_P99_MS: f64 = 1000.0;
const MAX_START_S: f64 = 5.0;
const MAX_WAIT_TO_TAP_S: f64 = 10.0;
const MAX_CREDIT_WAIT_S: f64 = 30.0;
const MAX_WAIT_AFTERWARDS_S: f64 = 1.0;

/// The crowds of one run.
#[derive(Default)]
pub(super) struct Evening {
    phases: Vec<Phase>,
    seconds: Vec<Period>,
}

impl Evening {
    async fn add(
        &mut self,
        testbed: &Testbed,
        name: &str,
        people: f64,
        secs: u32,
    ) -> Result<Period, Error> {
        output::note(&format!("{name}: {people:.0} people for {secs} s"));
        let phase = Phase::steady(name, people, secs);
        let seconds = testbed.offer(phase.rates.clone()).await?;

        let period = Period::sum(&seconds);
        self.phases.push(phase);
        self.seconds.extend(seconds);
        Ok(period)
    }

    /// Measures a crowd once it has arrived.
    async fn step(&mut self, testbed: &Testbed, people: f64) -> Result<Period, Error> {
        self.add(testbed, "arrival", people, testbed.secs.div_ceil(3)).await?;
        self.add(testbed, "step", people, testbed.secs).await
    }

    /// Lets more and more people come, until the rate stops growing. Returns the step with the best
    /// rate, and the capacity. A line alone proves nothing, because one slow second can start it.
    pub(super) async fn find_capacity(
        &mut self,
        testbed: &Testbed,
        mut people: f64,
    ) -> Result<(Period, f64), Error> {
        let mut best = Period { secs: 1, ..Period::default() };
        let mut calm_steps = Vec::new();
        loop {
            let step = self.step(testbed, people).await?;
            let has_grown = step.goodput() > MIN_RATE_GROWTH * best.goodput();
            if step.goodput() > best.goodput() {
                best = step.clone();
            }

            let senders = &step.crowd.senders;
            if (senders.delayed as f64) < MAX_DELAYED_SHARE * senders.latencies.len() as f64 {
                calm_steps.push(step);
            } else if !has_grown {
                break;
            }
            people *= GROWTH;
        }

        let calm_people: u32 = calm_steps.iter().map(|step| step.people).sum();
        let calm_shares: f64 = calm_steps.iter().map(Period::goodput).sum();
        let capacity = if calm_shares > 0.0 {
            best.goodput() / calm_shares * f64::from(calm_people)
        } else {
            people
        };
        Ok((best, capacity.round()))
    }

    fn line(&self, name: &str, value: fn(&Period) -> Option<f64>) -> (String, Vec<Option<f64>>) {
        (name.to_owned(), self.seconds.iter().map(value).collect())
    }

    fn plot(&self, title: &str) -> String {
        let charts = [
            ("people", vec![self.line("present", |it| Some(it.people.into()))]),
            (
                "shares",
                vec![
                    self.line("reach a wallet, a second", |it| Some(it.goodput())),
                    self.line("wait in the queue", |it| Some(it.queued_credits? as f64)),
                ],
            ),
            (
                "from the tap to the amount, ms",
                vec![
                    self.line("p50", |it| latency_ms(&it.crowd.tappers, 50.0)),
                    self.line("p99", |it| latency_ms(&it.crowd.tappers, 99.0)),
                ],
            ),
            (
                "longest wait in line, s",
                vec![
                    self.line("to tap", |it| Some(it.crowd.tappers.longest_wait.as_secs_f64())),
                    self.line("to send", |it| Some(it.crowd.senders.longest_wait.as_secs_f64())),
                ],
            ),
        ];

        let charts = charts.map(|(title, lines)| Chart {
            title: title.to_owned(),
            is_logarithmic: false,
            lines,
        });
        let seconds: Vec<f64> = (0..self.seconds.len()).map(|second| second as f64).collect();
        plot::svg(title, "seconds", &seconds, &charts)
    }
}

/// What the goals are about.
#[derive(Clone)]
struct Outcome {
    best_rate: f64,
    /// With its onset.
    peak: Period,
    after: Period,
}

/// Prints the results. Returns whether all goals are met.
pub(super) async fn run(
    settings: &TestbedSettings,
    size: TestbedSize,
    capacity: Option<u32>,
) -> Result<bool, Error> {
    let mut report = settings.report("overload")?;
    let mut evening = Evening::default();
    let secs = settings.secs();

    let measured = settings.run(size, async |testbed: &Testbed| {
        let (best, capacity) = match capacity.map(f64::from) {
            Some(people) => (evening.step(testbed, people).await?, people),
            None => evening.find_capacity(testbed, FIRST_PEOPLE).await?,
        };

        let onset = evening.add(testbed, "onset", PEAK_LOAD * capacity, secs).await?;
        let peak = evening.add(testbed, "peak", PEAK_LOAD * capacity, 3 * secs).await?;
        evening.add(testbed, "recovery", LOW_LOAD * capacity, secs).await?;
        let after = evening.add(testbed, "after", LOW_LOAD * capacity, secs.div_ceil(3)).await?;

        let outcome =
            Outcome { best_rate: best.goodput(), peak: Period::sum(&[onset, peak]), after };
        Ok((capacity, outcome, Arc::clone(&testbed.workload)))
    });
    let ((capacity, outcome, workload), accounting) = measured.await?;

    report.phases(&evening.phases, &evening.seconds, &*workload);
    report.text(&format!(
        "Capacity: {capacity} people, who get {:.0} shares a second",
        outcome.best_rate
    ));
    let mut goals = goals(&outcome, &workload.credit_waits());
    goals.push(accounting);

    let summary = json!({"capacity_people": capacity, "best_shares_per_s": outcome.best_rate});
    let title = format!(
        "Five times the people that {} nodes can serve, {}",
        size.nodes,
        settings.cap_text()
    );
    report.finish(&goals, summary, Some(evening.plot(&title)))
}

fn goals(Outcome { best_rate, peak, after }: &Outcome, credits: &[CreditWait]) -> Vec<Goal> {
    let crowd = &peak.crowd;
    let share = peak.goodput() / best_rate;
    let rate = format!(
        "{:.0} a second, {share:.2} of the best rate; at least {MIN_SHARE_OF_BEST_RATE}",
        peak.goodput()
    );
    let slowest_credit_ms = credits.iter().map(|credit| credit.wait_ms).max().unwrap_or(0);
    let wait_afterwards = after.crowd.senders.longest_wait.max(after.crowd.tappers.longest_wait);

    vec![
        Goal::new("shares in the peak", share.is_finite() && share >= MIN_SHARE_OF_BEST_RATE, rate),
        Goal::at_most(
            "p99 from the tap to the amount",
            latency_ms(&crowd.tappers, 99.0),
            MAX_TAP_P99_MS,
            "ms",
        ),
        Goal::at_most(
            "longest wait for the chat",
            crowd.longest_start.as_secs_f64(),
            MAX_START_S,
            "s",
        ),
        Goal::at_most(
            "longest wait to tap",
            crowd.tappers.longest_wait.as_secs_f64(),
            MAX_WAIT_TO_TAP_S,
            "s",
        ),
        Goal::at_most("slowest credit", slowest_credit_ms as f64 / 1000.0, MAX_CREDIT_WAIT_S, "s"),
        Goal::new(
            "requests",
            crowd.failures == 0,
            format!("{} of {} failed", crowd.failures, crowd.requests),
        ),
        Goal::at_most(
            "longest wait after the peak",
            wait_afterwards.as_secs_f64(),
            MAX_WAIT_AFTERWARDS_S,
            "s",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[test]
    fn each_kind_of_collapse_misses_its_goal() {
        type Collapse = fn(&mut Outcome);
        let table: [(Collapse, &str); 6] = [
            (|_| {}, ""),
            (|it| it.peak.answers[0] = 70, "shares in the peak"),
            (|it| it.peak.crowd.tappers.latencies.push(LONG), "p99 from the tap to the amount"),
            (|it| it.peak.crowd.longest_start = LONG, "longest wait for the chat"),
            (|it| it.peak.crowd.tappers.longest_wait = LONG, "longest wait to tap"),
            (|it| it.after.crowd.senders.longest_wait = LONG, "longest wait after the peak"),
        ];

        for (collapse, expected) in table {
            let mut peak = Period { secs: 1, answers: [90, 0, 0], ..Period::default() };
            peak.crowd.tappers.latencies.push(Duration::from_millis(200));
            let mut outcome = Outcome { best_rate: 100.0, peak, after: Period::default() };
            collapse(&mut outcome);

            let missed = goals(&outcome, &[]).into_iter().filter(|goal| !goal.is_met);
            assert_eq!(missed.map(|goal| goal.name).collect::<String>(), expected);
        }
    }
}
