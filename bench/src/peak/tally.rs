//! The outcomes, latencies and costs of the requests of one or more seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_bench::http::{HttpError, HttpResponse};
use tercet_cli::output::Record;

/// Kinds of requests in a workload.
const KINDS: usize = 3;

/// How a request ended. No request is repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The server has done the work. "The packet is empty" is an answer too.
    Answered,
    /// The server refused it, and said that it was not applied.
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
    pub(super) fn of(response: &Result<HttpResponse, HttpError>) -> Self {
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

    /// Whether the request may or may not have been applied.
    pub(super) const fn is_uncertain(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::TimedOut)
    }
}

/// The kinds of requests of a workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestKinds {
    /// For each kind, the names of its fields: answers per second, median latency and p99.
    pub(super) fields: [[&'static str; 3]; KINDS],
    /// The index and the name of the kind that goals are about.
    pub(super) main: usize,
    pub(super) main_name: &'static str,
}

/// Durations in microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Latencies {
    us: Vec<u32>,
}

impl Latencies {
    pub(super) fn add(&mut self, latency: Duration) {
        self.us.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }

    /// A quantile in milliseconds. Returns `None` if there are no durations.
    pub(super) fn ms(&self, percent: usize) -> Option<f64> {
        let rank = (self.us.len() * percent).div_ceil(100).checked_sub(1)?;
        Some(f64::from(*self.us.clone().select_nth_unstable(rank).1) / 1000.0)
    }
}

/// What happened to the requests that were scheduled in some seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub(super) secs: u32,
    pub(super) offered: u64,
    /// Answers of each kind that *arrived* in these seconds. So a backlog that is worked off later
    /// does not count as goodput.
    pub(super) answers: [u64; KINDS],
    pub(super) not_applied: u64,
    pub(super) unknown: u64,
    pub(super) timed_out: u64,
    pub(super) failed: u64,
    pub(super) last_error: Option<String>,
    /// Of the requests of each kind that were not refused, including those that timed out.
    pub(super) admitted: [Latencies; KINDS],
    pub(super) refusals: Latencies,
    /// How late the load generator began each request.
    pub(super) lateness: Latencies,
    /// Events that arrived on the phones' streams.
    pub(super) events: u64,
    /// Processor time of each node, and of the load generator.
    pub(super) node_cpu_ms: BTreeMap<String, u64>,
    pub(super) load_cpu_ms: u64,
}

impl Tally {
    /// Counts a request that was scheduled in these seconds.
    pub(super) fn count(&mut self, kind: usize, outcome: Outcome, latency: Duration) {
        self.offered += 1;
        match outcome {
            Outcome::NotApplied => self.refusals.add(latency),
            Outcome::Failed(_) => {}
            _ => self.admitted[kind].add(latency),
        }
        match outcome {
            Outcome::Answered => {}
            Outcome::NotApplied => self.not_applied += 1,
            Outcome::TimedOut => self.timed_out += 1,
            Outcome::Unknown(text) => {
                (self.unknown, self.last_error) = (self.unknown + 1, Some(text));
            }
            Outcome::Failed(text) => (self.failed, self.last_error) = (self.failed + 1, Some(text)),
        }
    }

    /// Adds up tallies.
    pub(super) fn sum(parts: &[Self]) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.secs += part.secs;
            sum.offered += part.offered;
            sum.not_applied += part.not_applied;
            sum.unknown += part.unknown;
            sum.timed_out += part.timed_out;
            sum.failed += part.failed;
            sum.events += part.events;
            sum.load_cpu_ms += part.load_cpu_ms;
            sum.last_error = part.last_error.clone().or(sum.last_error);
            sum.refusals.us.extend(&part.refusals.us);
            sum.lateness.us.extend(&part.lateness.us);
            for kind in 0..KINDS {
                sum.answers[kind] += part.answers[kind];
                sum.admitted[kind].us.extend(&part.admitted[kind].us);
            }
            for (node, ms) in &part.node_cpu_ms {
                *sum.node_cpu_ms.entry(node.clone()).or_default() += ms;
            }
        }
        sum
    }

    pub(super) fn per_s(&self, count: u64) -> f64 {
        count as f64 / f64::from(self.secs)
    }

    /// Answers per second.
    pub(super) fn goodput(&self) -> f64 {
        self.per_s(self.answers.iter().sum())
    }

    /// Requests with neither an answer nor a refusal that says "not applied".
    pub(super) const fn errors(&self) -> u64 {
        self.unknown + self.timed_out + self.failed
    }

    /// The share of the offered requests that were answered, however late.
    pub(super) fn answered_share(&self) -> f64 {
        1.0 - (self.not_applied + self.errors()) as f64 / self.offered.max(1) as f64
    }

    /// The mean load of all nodes together.
    pub(super) fn server_cores(&self) -> f64 {
        self.per_s(self.node_cpu_ms.values().sum()) / 1000.0
    }

    pub(super) fn busiest_node_cores(&self) -> f64 {
        self.per_s(self.node_cpu_ms.values().copied().max().unwrap_or(0)) / 1000.0
    }

    /// Appends the figures to a row. The servers' processor time is per answer, and the load
    /// generator's is per request.
    pub(super) fn describe(&self, row: Record, kinds: RequestKinds) -> Record {
        let mut row = row
            .figure("offered_per_s", self.per_s(self.offered), 0, "")
            .figure("answered_per_s", self.goodput(), 0, "")
            .figure("not_applied_per_s", self.per_s(self.not_applied), 0, "")
            .with("unknown", self.unknown)
            .with("timed_out", self.timed_out)
            .with("failed", self.failed);
        for (kind, [per_s, p50, p99]) in kinds.fields.into_iter().enumerate() {
            let hide = |row: Record| if kind == kinds.main { row } else { row.wide() };
            row = hide(row.figure(per_s, self.per_s(self.answers[kind]), 0, ""));
            row = hide(row.figure(p50, self.admitted[kind].ms(50), 1, " ms"));
            row = hide(row.figure(p99, self.admitted[kind].ms(99), 1, " ms"));
        }
        let load_cores = self.per_s(self.load_cpu_ms) / 1000.0;
        row.figure("refusal_p50_ms", self.refusals.ms(50), 1, " ms")
            .wide()
            .figure("refusal_p99_ms", self.refusals.ms(99), 1, " ms")
            .figure("events_per_s", self.per_s(self.events), 0, "")
            .wide()
            .figure("server_cpu_us", self.server_cores() * 1e6 / self.goodput(), 0, " µs")
            .figure("load_cpu_us", load_cores * 1e6 / self.per_s(self.offered), 0, " µs")
            .figure("server_cores", self.server_cores(), 2, "")
            .figure("load_cores", load_cores, 2, "")
            .wide()
            .figure("start_late_p99_ms", self.lateness.ms(99), 1, " ms")
            .wide()
            .with("last_error", self.last_error.clone())
            .wide()
    }
}

/// Adds a measured number to a row.
pub(super) trait Figure {
    /// Tables show `digits` decimal places and the unit. A value that is not finite is absent.
    fn figure(
        self,
        name: &'static str,
        value: impl Into<Option<f64>>,
        digits: usize,
        unit: &str,
    ) -> Self;
}

impl Figure for Record {
    fn figure(
        self,
        name: &'static str,
        value: impl Into<Option<f64>>,
        digits: usize,
        unit: &str,
    ) -> Self {
        let value = value.into().filter(|value| value.is_finite());
        let text = value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}{unit}"));
        self.with_text(name, value.map(|value| (value * 1e4).round() / 1e4), text)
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
        let mut tally = Tally { secs: 1, ..Tally::default() };
        let ms = Duration::from_millis;
        (0..49).for_each(|_| tally.count(0, Outcome::Answered, ms(10)));
        (0..50).for_each(|_| tally.count(0, Outcome::NotApplied, ms(1)));
        tally.count(0, Outcome::TimedOut, ms(5000));
        let sum = Tally::sum(&[tally.clone(), tally]);
        assert_eq!([50, 99].map(|percent| sum.admitted[0].ms(percent)), [Some(10.0), Some(5000.0)]);
        assert_eq!((sum.refusals.ms(99), sum.admitted[1].ms(50)), (Some(1.0), None));
        assert_eq!((sum.secs, sum.offered, sum.not_applied, sum.errors()), (2, 200, 100, 2));
    }
}
