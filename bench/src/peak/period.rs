//! The outcomes, latencies and costs of the requests of one or more seconds.

use std::collections::BTreeMap;

use redpacket_demo::users::CrowdFigures;
use tercet_cli::output::Record;
use tercet_load::tally::{Latencies, Tally};

/// Kinds of requests in a workload.
const KINDS: usize = 3;

/// The kinds of requests of a workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestKinds {
    /// For each kind, the names of its fields: answers per second, median latency and p99.
    pub(super) fields: [[&'static str; 3]; KINDS],
    /// The index and the name of the kind that goals are about.
    pub(super) main: usize,
    pub(super) main_name: &'static str,
}

/// One or more seconds of a run.
#[derive(Clone, Debug, Default)]
pub(super) struct Period {
    pub(super) secs: u32,
    /// The requests of each kind that were *scheduled* in these seconds. None is repeated.
    pub(super) requests: [Tally; KINDS],
    /// The scheduled requests for which the clients had no connection free.
    pub(super) not_sent: u64,
    /// Answers of each kind that *arrived* in these seconds. So a backlog that is worked off later
    /// does not count as goodput.
    pub(super) answers: [u64; KINDS],
    /// How late the load generator began each request.
    pub(super) lateness: Latencies,
    /// The people who were present, and what they did. Their `answers` are shares that reached a
    /// wallet.
    pub(super) people: u32,
    pub(super) crowd: CrowdFigures,
    /// The most credits that were in the queue at the end of one of these seconds.
    pub(super) queued_credits: Option<u64>,
    /// Processor time of each node, and of the load generator.
    pub(super) node_cpu_ms: BTreeMap<String, u64>,
    pub(super) load_cpu_ms: u64,
}

impl Period {
    /// Adds up consecutive periods.
    pub(super) fn sum(parts: &[Self]) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.secs += part.secs;
            sum.not_sent += part.not_sent;
            sum.people = sum.people.max(part.people);
            sum.crowd.add(&part.crowd);
            sum.queued_credits = sum.queued_credits.max(part.queued_credits);
            sum.load_cpu_ms += part.load_cpu_ms;
            sum.lateness.add(&part.lateness);
            for kind in 0..KINDS {
                sum.answers[kind] += part.answers[kind];
                sum.requests[kind].add(&part.requests[kind]);
            }
            for (node, ms) in &part.node_cpu_ms {
                *sum.node_cpu_ms.entry(node.clone()).or_default() += ms;
            }
        }
        sum
    }

    /// The requests of all kinds.
    pub(super) fn total(&self) -> Tally {
        let mut total = Tally::default();
        self.requests.iter().for_each(|tally| total.add(tally));
        total
    }

    /// A percentile of the latency of the admitted requests of one kind.
    pub(super) fn latency_ms(&self, kind: usize, percentile: f64) -> Option<f64> {
        self.requests[kind].latencies.ms(percentile)
    }

    /// Requests per second.
    pub(super) fn offered(&self) -> f64 {
        self.per_s(self.not_sent + self.total().calls())
    }

    pub(super) fn per_s(&self, count: u64) -> f64 {
        count as f64 / f64::from(self.secs)
    }

    /// Answers per second.
    pub(super) fn goodput(&self) -> f64 {
        self.per_s(self.answers.iter().sum())
    }

    /// The share of the offered requests that were answered, however late.
    pub(super) fn answered_share(&self) -> f64 {
        let total = self.total();
        let unanswered = self.not_sent + total.not_applied + total.errors();
        1.0 - unanswered as f64 / (self.not_sent + total.calls()).max(1) as f64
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
        let total = self.total();
        let mut row = row
            .figure("offered_per_s", self.offered(), 0, "")
            .figure("answered_per_s", self.goodput(), 0, "")
            .figure("not_applied_per_s", self.per_s(total.not_applied), 0, "")
            .figure("not_sent_per_s", self.per_s(self.not_sent), 0, "")
            .with("unknown", total.unknown)
            .with("timed_out", total.timed_out)
            .with("failed", total.failed);
        for (kind, [per_s, p50, p99]) in kinds.fields.into_iter().enumerate() {
            let hide = |row: Record| if kind == kinds.main { row } else { row.wide() };
            row = hide(row.figure(per_s, self.per_s(self.answers[kind]), 0, ""));
            row = hide(row.figure(p50, self.latency_ms(kind, 50.0), 1, " ms"));
            row = hide(row.figure(p99, self.latency_ms(kind, 99.0), 1, " ms"));
        }
        let load_cores = self.per_s(self.load_cpu_ms) / 1000.0;
        row.figure("refusal_p50_ms", total.refusals.ms(50.0), 1, " ms")
            .wide()
            .figure("refusal_p99_ms", total.refusals.ms(99.0), 1, " ms")
            .figure("server_cpu_us", self.server_cores() * 1e6 / self.goodput(), 0, " µs")
            .figure("load_cpu_us", load_cores * 1e6 / self.offered(), 0, " µs")
            .figure("server_cores", self.server_cores(), 2, "")
            .figure("load_cores", load_cores, 2, "")
            .wide()
            .figure("start_late_p99_ms", self.lateness.ms(99.0), 1, " ms")
            .wide()
            .with("last_error", total.last_error)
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
