//! The tally of a phase, which is one measured part of a benchmark, and its result.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::process::ResourceCosts;
use crate::tally::{Outcome, Tally};

/// Collects the measurements of one phase. All tasks of the phase share it.
#[derive(Debug)]
pub struct Recorder {
    state: Mutex<RecorderState>,
}

#[derive(Debug)]
struct RecorderState {
    tally: Tally,
    started: Instant,
    last_operation: Instant,
}

/// The result of a phase: one line of JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    /// The name of the phase.
    pub phase: String,
    /// Seconds from the start of the phase to its last operation.
    pub secs: f64,
    /// Messages, transfers or calls that succeeded.
    pub operations: u64,
    /// Operations per second.
    pub per_s: f64,
    /// Messages per second that an open loop offered to a queue with consumers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_per_s: Option<u64>,
    /// Median latency, or 0 if none was recorded. Units: microseconds.
    pub p50_us: u64,
    /// 99th percentile.
    pub p99_us: u64,
    /// 99.9th percentile.
    pub p999_us: u64,
    /// Calls that failed.
    pub errors: u64,
    /// The last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// What the operations cost.
    #[serde(flatten)]
    pub costs: ResourceCosts,
}

impl Default for Recorder {
    fn default() -> Self {
        let now = Instant::now();
        let state = RecorderState { tally: Tally::default(), started: now, last_operation: now };
        Self { state: Mutex::new(state) }
    }
}

impl Recorder {
    /// Discards what was recorded during the warm-up.
    pub fn restart(&self) {
        drop(self.take());
    }

    /// Returns everything that was recorded so far, and starts anew.
    #[must_use]
    pub fn take(&self) -> Self {
        let taken = Self::default();
        std::mem::swap(&mut *self.state.lock(), &mut *taken.state.lock());
        taken
    }

    /// The calls so far.
    pub fn tally(&self) -> Tally {
        self.state.lock().tally.clone()
    }

    /// Records `operations` that succeeded in one call, with that call's latency.
    pub fn record(&self, latency: Duration, operations: u64) {
        self.record_latency(latency, operations);
        self.count(operations);
    }

    /// Records the latency of `operations` that are counted elsewhere.
    pub fn record_latency(&self, latency: Duration, operations: u64) {
        self.state.lock().tally.latencies.record(latency, operations);
    }

    /// Counts operations without a latency.
    pub fn count(&self, operations: u64) {
        let mut state = self.state.lock();
        if operations > 0 {
            state.tally.answered += operations;
            state.last_operation = Instant::now();
        }
    }

    /// Ends the phase now instead of at its last operation, so that the rate includes a wait.
    pub fn extend_to_now(&self) {
        self.state.lock().last_operation = Instant::now();
    }

    /// Records a failed call.
    pub fn fail(&self, error: &impl ToString) {
        self.state.lock().tally.count(Outcome::Failed(error.to_string()), None);
    }

    /// Operations so far.
    pub fn operations(&self) -> u64 {
        self.state.lock().tally.answered
    }

    /// Time since the last operation, or since the start.
    pub fn idle(&self) -> Duration {
        self.state.lock().last_operation.elapsed()
    }

    /// The result so far.
    pub fn result(&self, phase: &str) -> PhaseResult {
        let state = self.state.lock();
        let tally = &state.tally;
        let secs = (state.last_operation - state.started).as_secs_f64();
        PhaseResult {
            phase: phase.to_owned(),
            secs,
            operations: tally.answered,
            per_s: tally.answered as f64 / secs.max(f64::MIN_POSITIVE),
            offered_per_s: None,
            p50_us: tally.latencies.us(50.0).unwrap_or(0),
            p99_us: tally.latencies.us(99.0).unwrap_or(0),
            p999_us: tally.latencies.us(99.9).unwrap_or(0),
            errors: tally.errors(),
            last_error: tally.last_error.clone(),
            costs: ResourceCosts::default(),
        }
    }
}

impl PhaseResult {
    /// The result of something that has no operations, such as a restart.
    #[must_use]
    pub fn event(name: &str) -> Self {
        Recorder::default().result(name)
    }

    /// The result as one line of JSON, with `labels` as additional fields.
    #[must_use]
    pub fn json(&self, labels: &[(&str, Value)]) -> String {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let mut line: serde_json::Map<String, Value> = labels.collect();
        if let Ok(Value::Object(fields)) = serde_json::to_value(self) {
            line.extend(fields);
        }
        Value::Object(line).to_string()
    }

    /// One line for a terminal.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { phase, operations, per_s, secs, p50_us, p99_us, p999_us, .. } = self;
        let mut text = format!("{phase:<22} {per_s:>9.0}/s  {operations} in {secs:.1} s");
        // Writing to a string cannot fail.
        if *p50_us > 0 {
            let ms = |us: &u64| *us as f64 / 1000.0;
            let (p50, p99, p999) = (ms(p50_us), ms(p99_us), ms(p999_us));
            let _ = write!(text, "; p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms");
        }
        text += &self.costs.text();
        if let Some(error) = &self.last_error {
            let _ = write!(text, "; {} errors, the last: {error}", self.errors);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn percentiles_are_those_of_the_recorded_latencies() {
        let recorder = Recorder::default();
        recorder.record(Duration::from_secs(9), 7);
        recorder.restart();
        for us in 1..=1000 {
            recorder.record(Duration::from_micros(us), 1);
        }
        recorder.fail(&"late");
        let result = recorder.result("send");
        assert_eq!((result.operations, result.errors), (1000, 1));
        for (us, expected) in [(result.p50_us, 500), (result.p99_us, 990), (result.p999_us, 999)] {
            assert!(us.abs_diff(expected) <= expected / 200, "{result:?}");
        }
        assert!(result.text().ends_with("; 1 errors, the last: late"), "{}", result.text());
    }

    #[test]
    fn batch_counts_each_operation_and_a_long_latency_is_not_lost() {
        let recorder = Recorder::default();
        recorder.record(Duration::from_secs(86_400), 128);
        let result = recorder.result("send");
        assert!(result.operations == 128 && result.p50_us > 119_000_000, "{result:?}");
    }

    #[test]
    fn result_is_one_line_of_json_without_absent_figures() {
        let line = Recorder::default().result("send").json(&[("system", json!("rabbit"))]);
        let json: Value = serde_json::from_str(&line).expect("it is JSON");
        assert_eq!((&json["system"], &json["phase"]), (&json!("rabbit"), &json!("send")));
        assert!(json.get("last_error").is_none() && json.get("resident_mib").is_none(), "{line}");
    }
}
