//! The outcomes and latencies of calls.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::http::{HttpError, HttpResponse};

/// Longer latencies count as two minutes.
const MAX_LATENCY: Duration = Duration::from_secs(120);
/// A latency is kept to within half a percent. A histogram then takes at most 22 KiB, so a run can
/// keep several for each second.
const SIGNIFICANT_DIGITS: u8 = 2;

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server has done the work. "The packet is empty" is an answer too.
    Answered,
    /// The server refused it for now, and said that it was not applied.
    NotApplied,
    /// The server does not know the outcome, or the connection broke.
    Unknown(String),
    /// No response arrived in time.
    TimedOut,
    /// It could not be sent, or the server rejected it for good.
    Failed(String),
}

impl Outcome {
    /// The outcome that the status of a response implies.
    #[must_use]
    pub fn of(response: &Result<HttpResponse, HttpError>) -> Self {
        match response {
            Ok(HttpResponse { status: 200, .. }) => Self::Answered,
            Ok(HttpResponse { status: 429 | 503, .. }) => Self::NotApplied,
            Ok(HttpResponse { status, body }) => {
                let text = format!("{status} {}", String::from_utf8_lossy(body));
                match status {
                    500.. => Self::Unknown(text),
                    // SQS throttles with a client error.
                    _ if text.contains("Throttl") => Self::NotApplied,
                    _ => Self::Failed(text),
                }
            }
            Err(HttpError::TimedOut) => Self::TimedOut,
            Err(error @ HttpError::Broken(_)) => Self::Unknown(error.to_string()),
            Err(error @ HttpError::NotSent(_)) => Self::Failed(error.to_string()),
        }
    }

    /// Whether the call may or may not have been applied.
    #[must_use]
    pub const fn is_uncertain(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::TimedOut)
    }
}

/// A histogram of durations.
#[derive(Clone, Debug)]
pub struct Latencies {
    us: Histogram<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { us: Histogram::new(SIGNIFICANT_DIGITS).expect("the precision is valid") }
    }
}

impl Latencies {
    /// Adds `count` equal durations.
    pub fn record(&mut self, latency: Duration, count: u64) {
        let us = u64::try_from(latency.min(MAX_LATENCY).as_micros()).unwrap_or(u64::MAX);
        self.us.record_n(us.max(1), count).expect("the histogram grows as needed");
    }

    /// Adds the durations of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.us.add(&other.us).expect("the histogram grows as needed");
    }

    /// A percentile in microseconds. Returns `None` if there are no durations.
    #[must_use]
    pub fn us(&self, percentile: f64) -> Option<u64> {
        let upper_bound = self.us.value_at_percentile(percentile);
        (!self.us.is_empty()).then(|| self.us.median_equivalent(upper_bound))
    }

    /// As [`Self::us`], in milliseconds.
    #[must_use]
    pub fn ms(&self, percentile: f64) -> Option<f64> {
        self.us(percentile).map(|us| us as f64 / 1000.0)
    }
}

/// What became of some calls.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Operations that were answered. A call with a batch has several.
    pub answered: u64,
    /// Calls that ended with [`Outcome::NotApplied`].
    pub not_applied: u64,
    /// Calls that ended with [`Outcome::Unknown`].
    pub unknown: u64,
    /// Calls that ended with [`Outcome::TimedOut`].
    pub timed_out: u64,
    /// Calls that ended with [`Outcome::Failed`].
    pub failed: u64,
    /// The text of the last call that failed or has an unknown outcome.
    pub last_error: Option<String>,
    /// Of the calls that the server admitted, including those that timed out.
    pub latencies: Latencies,
    /// Of the calls that were not applied.
    pub refusals: Latencies,
}

impl Tally {
    /// Counts a call with one operation. Without `latency`, only its outcome counts.
    pub fn count(&mut self, outcome: Outcome, latency: Option<Duration>) {
        match (&outcome, latency) {
            (Outcome::Failed(_), _) | (_, None) => {}
            (Outcome::NotApplied, Some(latency)) => self.refusals.record(latency, 1),
            (_, Some(latency)) => self.latencies.record(latency, 1),
        }
        match outcome {
            Outcome::Answered => self.answered += 1,
            Outcome::NotApplied => self.not_applied += 1,
            Outcome::TimedOut => self.timed_out += 1,
            Outcome::Unknown(text) => {
                self.unknown += 1;
                self.last_error = Some(text);
            }
            Outcome::Failed(text) => {
                self.failed += 1;
                self.last_error = Some(text);
            }
        }
    }

    /// Adds the calls of a later tally.
    pub fn add(&mut self, later: &Self) {
        self.answered += later.answered;
        self.not_applied += later.not_applied;
        self.unknown += later.unknown;
        self.timed_out += later.timed_out;
        self.failed += later.failed;
        if later.last_error.is_some() {
            self.last_error.clone_from(&later.last_error);
        }
        self.latencies.add(&later.latencies);
        self.refusals.add(&later.refusals);
    }

    /// Calls with neither an answer nor a refusal that says "not applied".
    #[must_use]
    pub const fn errors(&self) -> u64 {
        self.unknown + self.timed_out + self.failed
    }

    /// All calls, if each has one operation.
    #[must_use]
    pub const fn calls(&self) -> u64 {
        self.answered + self.not_applied + self.errors()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_that_says_so_is_not_applied() {
        let text = str::to_owned;
        for (status, body, expected) in [
            (200, "", Outcome::Answered),
            (429, "", Outcome::NotApplied),
            (503, "", Outcome::NotApplied),
            (400, "RequestThrottled", Outcome::NotApplied),
            (504, "late", Outcome::Unknown(text("504 late"))),
            (401, "token", Outcome::Failed(text("401 token"))),
        ] {
            assert_eq!(Outcome::of(&Ok(HttpResponse { status, body: body.into() })), expected);
        }
    }

    #[test]
    fn timeouts_count_as_latency_and_refusals_do_not() {
        let mut tally = Tally::default();
        for (outcome, calls, ms) in [
            (Outcome::Answered, 49, 10),
            (Outcome::NotApplied, 50, 1),
            (Outcome::TimedOut, 1, 5000),
        ] {
            for _ in 0..calls {
                tally.count(outcome.clone(), Some(Duration::from_millis(ms)));
            }
        }
        let mut sum = Tally::default();
        assert_eq!(sum.latencies.ms(50.0), None);
        sum.add(&tally);
        sum.add(&tally);
        for (ms, expected) in [
            (sum.latencies.ms(50.0), 10.0),
            (sum.latencies.ms(99.0), 5000.0),
            (sum.refusals.ms(99.0), 1.0),
        ] {
            assert!(ms.is_some_and(|ms| (ms / expected - 1.0).abs() < 0.005), "{ms:?}");
        }
        assert_eq!((sum.calls(), sum.not_applied, sum.errors()), (200, 100, 2));
    }
}
