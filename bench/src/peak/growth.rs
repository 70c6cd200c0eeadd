//! `tercet-bench growth`: shows whether more machines serve more requests.
//!
//! The *capacity* is measured with equally capped nodes, and with users in proportion to the nodes.
//! The *cost* of an operation is measured without caps, with the same users and the same low rate
//! at each size. An operation is a share or a message, with its part of all other requests.

use std::time::Instant;

use clap::value_parser;
use serde_json::json;
use tercet_cli::error::Error;
use tercet_cli::limits::MAX_NODES;
use tercet_cli::output::{self, Record};
use tercet_load::plot::{self, Chart};

use super::new_year::{Evening, FIRST_PEOPLE};
use super::period::{Figure as _, Period};
use super::report::Report;
use super::testbed::{System, Testbed, TestbedSettings, TestbedSize};
use crate::goal::Goal;

/// The first search for the capacity begins at this rate. Units: requests per second.
const FIRST_RATE: f64 = 400.0;
/// The largest cluster reaches this share of linear growth over the next smaller one. So twice the
/// nodes serve 1.7 times as much.
const MIN_LINEAR_SHARE: f64 = 0.85;
/// The costs of the largest cluster are at most this multiple of those of the next smaller one.
const MAX_COST_FACTOR: f64 = 1.5;
/// Costs count only if this share of the requests is answered.
const MIN_ANSWERED_SHARE: f64 = 0.99;

/// Measure the capacity of clusters of several sizes, and what an operation costs in them.
///
/// Exits with 0 only if the capacity grows by 85 % of the growth in nodes, and processor time,
/// bytes and calls between nodes per operation grow at most 1.5 times. Each goal compares the last
/// two sizes.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench growth app --results .
  tercet-bench growth queue --nodes 6,12 --cost-nodes       only the capacity
  tercet-bench growth app --nodes --cost-nodes 6,12,30      only the costs; needs no root")]
pub(crate) struct Growth {
    #[command(flatten)]
    testbed: TestbedSettings,
    /// The sizes at which the capacity is measured; without a value, none.
    #[arg(long, value_delimiter = ',', num_args = 0.., default_values_t = [3, 6, 12])]
    #[arg(value_parser = value_parser!(u8).range(1..))]
    nodes: Vec<u8>,
    /// The sizes at which the costs are measured; without a value, none.
    #[arg(long, value_delimiter = ',', num_args = 0.., default_values_t = [12, 30])]
    #[arg(value_parser = value_parser!(u8).range(1..))]
    cost_nodes: Vec<u8>,
    /// The load while the costs are measured [default: 900 requests per second, or 200 people].
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: Option<u32>,
}

/// What all nodes together use in a second.
#[derive(Clone, Copy, Debug)]
struct UsageRates {
    cores: f64,
    bytes: f64,
    calls: f64,
}

/// The usage of a cluster without requests, and at the fixed rate.
#[derive(Clone, Debug)]
struct Costs {
    nodes: u8,
    idle: UsageRates,
    loaded: UsageRates,
    operations_per_s: f64,
    period: Period,
}

impl Growth {
    /// Prints the results. Returns whether all goals are met. A size that cannot be measured is a
    /// missed goal, so that the other results are not lost.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        if let Some(nodes) =
            self.nodes.iter().chain(&self.cost_nodes).find(|nodes| u64::from(**nodes) > MAX_NODES)
        {
            let text = format!("a local cluster has at most {MAX_NODES} nodes, not {nodes}");
            return Err(Error::InvalidArgument(text));
        }
        let (mut report, mut goals) = (self.testbed.report("growth")?, Vec::new());
        let capacities = self.measure_capacities(&mut report, &mut goals).await?;
        let costs = self.measure_costs(&mut report, &mut goals).await?;
        if let [.., smaller, larger] = capacities[..] {
            goals.push(capacity_goal(smaller, larger));
        }
        if let [.., smaller, larger] = &costs[..] {
            goals.extend(cost_goals(smaller, larger));
        }
        report.finish(&goals, json!({}), self.plot(&capacities))
    }

    /// Returns the nodes and the capacity of each size.
    async fn measure_capacities(
        &self,
        report: &mut Report,
        goals: &mut Vec<Goal>,
    ) -> Result<Vec<(u8, f64)>, Error> {
        let (mut capacities, mut rows) = (Vec::<(u8, f64)>::new(), Vec::new());
        for &nodes in &self.nodes {
            output::note(&format!("The capacity of {nodes} nodes, {}", self.testbed.cap_text()));
            let start = capacities.last().map_or(FIRST_RATE, |(_, capacity)| *capacity);
            let measure = async |testbed: &Testbed| {
                let before = testbed.counters().await?;
                let period = match self.testbed.system {
                    System::Queue => testbed.find_capacity(start).await?,
                    System::App => Evening::default().find_capacity(testbed, FIRST_PEOPLE).await?.0,
                };
                let after = testbed.counters().await?;
                let row = testbed
                    .workload
                    .describe(&period, Record::default().with("nodes", nodes))
                    .figure("busiest_node_cores", period.busiest_node_cores(), 3, "")
                    .with("most_leaders", after.most_leaders)
                    .with("elections", after.elections_since(&before));
                Ok((period.goodput(), row))
            };
            let size = TestbedSize { nodes, nodes_for_users: nodes, is_capped: true };
            if let Some((capacity, row)) =
                keep(nodes, self.testbed.run(size, measure).await, goals)?
            {
                capacities.push((nodes, capacity));
                rows.push(row);
            }
        }
        report.table("capacity", &rows);
        Ok(capacities)
    }

    async fn measure_costs(
        &self,
        report: &mut Report,
        goals: &mut Vec<Goal>,
    ) -> Result<Vec<Costs>, Error> {
        let secs = self.testbed.secs();
        let load = self.rate.unwrap_or(if self.testbed.system == System::App { 200 } else { 900 });

        let mut all_costs = Vec::new();
        for &nodes in &self.cost_nodes {
            output::note(&format!("The costs with {nodes} nodes"));
            let measure = async |testbed: &Testbed| {
                // The work that the set-up has left behind ends first.
                testbed.offer_steadily(0.0, secs / 2).await?;
                let (idle, _) = usage(testbed, 0.0, secs).await?;
                testbed.offer_steadily(load.into(), secs / 2).await?;
                let (loaded, period) = usage(testbed, load.into(), 3 * secs).await?;
                let operations_per_s = period.per_s(period.answers[0]);
                Ok(Costs { nodes, idle, loaded, operations_per_s, period })
            };
            let size = TestbedSize { nodes, nodes_for_users: self.cost_nodes[0], is_capped: false };
            all_costs.extend(keep(nodes, self.testbed.run(size, measure).await, goals)?);
        }
        report.table("costs", &all_costs.iter().map(Costs::row).collect::<Vec<_>>());
        Ok(all_costs)
    }

    fn plot(&self, capacities: &[(u8, f64)]) -> Option<String> {
        let (first_nodes, first_capacity) = *capacities.first()?;
        let nodes: Vec<f64> = capacities.iter().map(|(nodes, _)| f64::from(*nodes)).collect();
        let linear =
            nodes.iter().map(|nodes| Some(first_capacity * nodes / f64::from(first_nodes)));
        let lines = vec![
            ("measured".to_owned(), capacities.iter().map(|(_, rate)| Some(*rate)).collect()),
            ("linear".to_owned(), linear.collect()),
        ];
        let unit = if self.testbed.system == System::App { "shares" } else { "requests" };
        let chart = Chart { title: format!("{unit} a second"), is_logarithmic: false, lines };
        let title = format!(
            "Capacity of the {}: nodes with {}",
            self.testbed.system.name(),
            self.testbed.cap_text()
        );
        Some(plot::svg(&title, "nodes", &nodes, &[chart]))
    }
}

/// Returns the result of one size, and adds its accounting or its error to the goals.
fn keep<T>(
    nodes: u8,
    result: Result<(T, Goal), Error>,
    goals: &mut Vec<Goal>,
) -> Result<Option<T>, Error> {
    match result {
        Ok((result, accounting)) => {
            goals.push(Goal { name: format!("accounting with {nodes} nodes"), ..accounting });
            Ok(Some(result))
        }
        Err(Error::Interrupted) => Err(Error::Interrupted),
        Err(error) => {
            output::note(&format!("error: {error}"));
            goals.push(Goal::new(&format!("{nodes} nodes run"), false, error.to_string()));
            Ok(None)
        }
    }
}

/// Offers a rate, and measures what the nodes use meanwhile.
async fn usage(testbed: &Testbed, rate: f64, secs: u32) -> Result<(UsageRates, Period), Error> {
    let (start, before) = (Instant::now(), testbed.counters().await?);
    let period = Period::sum(&testbed.offer_steadily(rate, secs).await?);
    let (elapsed_s, after) = (start.elapsed().as_secs_f64(), testbed.counters().await?);
    let per_s = |after: u64, before: u64| after.saturating_sub(before) as f64 / elapsed_s;
    let (bytes, calls) = (per_s(after.bytes, before.bytes), per_s(after.calls, before.calls));
    Ok((UsageRates { cores: period.server_cores(), bytes, calls }, period))
}

impl Costs {
    /// Microseconds of processor time, bytes and calls per operation, beyond `base`.
    fn per_operation(&self, base: UsageRates) -> [f64; 3] {
        let UsageRates { cores, bytes, calls } = self.loaded;
        [(cores - base.cores) * 1e6, bytes - base.bytes, calls - base.calls]
            .map(|per_s| per_s / self.operations_per_s)
    }

    fn calls_per_request(&self) -> f64 {
        (self.loaded.calls - self.idle.calls) / self.period.offered()
    }

    fn idle_calls_per_node(&self) -> f64 {
        self.idle.calls / f64::from(self.nodes)
    }

    fn row(&self) -> Record {
        let [cpu_us, bytes, calls] = self.per_operation(self.idle);
        let gross = self.per_operation(UsageRates { cores: 0.0, bytes: 0.0, calls: 0.0 });
        Record::default()
            .with("nodes", self.nodes)
            .figure("requests_per_s", self.period.offered(), 0, "")
            .figure("operations_per_s", self.operations_per_s, 1, "")
            .figure("cpu_us", cpu_us, 0, " µs")
            .figure("bytes", bytes, 0, "")
            .figure("calls", calls, 1, "")
            .figure("calls_per_request", self.calls_per_request(), 2, "")
            .figure("cpu_with_idle_us", gross[0], 0, " µs")
            .figure("bytes_with_idle", gross[1], 0, "")
            .figure("calls_with_idle", gross[2], 1, "")
            .figure("busiest_node_cores", self.period.busiest_node_cores(), 3, "")
            .figure("idle_cores", self.idle.cores, 3, "")
            .figure("idle_bytes_per_s", self.idle.bytes, 0, "")
            .figure("idle_calls_per_s", self.idle.calls, 0, "")
    }
}

fn capacity_goal((nodes, capacity): (u8, f64), (more_nodes, new_capacity): (u8, f64)) -> Goal {
    let (factor, least) =
        (new_capacity / capacity, MIN_LINEAR_SHARE * f64::from(more_nodes) / f64::from(nodes));
    let detail =
        format!("{more_nodes} nodes serve {factor:.2} times what {nodes} do; at least {least:.2}");
    Goal::new("capacity", factor >= least, detail)
}

/// The idle usage is subtracted, because it belongs to the nodes and not to the low rate. It has a
/// goal of its own.
fn cost_goals(smaller: &Costs, larger: &Costs) -> Vec<Goal> {
    let goal = |name: &str, before: f64, after: f64| {
        let detail = format!(
            "{before:.1} with {} nodes, {after:.1} with {}: {:.2} times; at most {MAX_COST_FACTOR}",
            smaller.nodes,
            larger.nodes,
            after / before
        );
        Goal::new(name, before.is_finite() && after <= MAX_COST_FACTOR * before, detail)
    };
    let [before, after] = [smaller, larger].map(|costs| costs.per_operation(costs.idle));
    let share = smaller.period.answered_share().min(larger.period.answered_share());
    let error = larger.period.total().last_error.or(smaller.period.total().last_error);
    let error = error.map(|error| format!("; {error}")).unwrap_or_default();
    vec![
        goal("µs of processor time per operation", before[0], after[0]),
        goal("bytes between nodes per operation", before[1], after[1]),
        goal("calls between nodes per operation", before[2], after[2]),
        goal(
            "idle calls per node and second",
            smaller.idle_calls_per_node(),
            larger.idle_calls_per_node(),
        ),
        Goal::new(
            "answers at the fixed rate",
            share >= MIN_ANSWERED_SHARE,
            format!("{:.1} %{error}", 100.0 * share),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twice_the_nodes_must_serve_most_of_twice_the_requests() {
        assert!(capacity_goal((6, 1000.0), (12, 1710.0)).is_met);
        assert!(!capacity_goal((6, 1000.0), (12, 1690.0)).is_met);
    }

    #[test]
    fn calls_that_grow_with_the_nodes_miss_their_goal() {
        let costs = |nodes: u8, idle_calls: f64, calls: f64| Costs {
            nodes,
            idle: UsageRates { cores: 0.1, bytes: 10.0, calls: idle_calls },
            loaded: UsageRates { cores: 0.5, bytes: 900.0, calls: idle_calls + calls },
            operations_per_s: 30.0,
            period: Period::default(),
        };
        for (larger, missed) in [
            (costs(30, 300.0, 140.0), ""),
            (costs(30, 300.0, 250.0), "calls between nodes per operation"),
            (costs(30, 750.0, 100.0), "idle calls per node and second"),
        ] {
            let goals = cost_goals(&costs(12, 120.0, 100.0), &larger);
            let names = goals.into_iter().filter(|goal| !goal.is_met).map(|goal| goal.name);
            assert_eq!(names.collect::<String>(), missed);
        }
    }
}
