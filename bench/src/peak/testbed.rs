//! A temporary cluster with a workload, for `overload` and `growth`. It caps the nodes' processor
//! time, finds their capacity, and reads their counters.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::value_parser;
use futures::future::try_join_all;
use tercet_cli::cluster_dir::{ClusterDir, NodeEntry, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::{LocalClusterOptions, ServerFlags};
use tercet_cli::{connection, output};
use tercet_load::http;

use super::cpu_cap::{CpuCaps, MIN_CORES};
use super::messages::Messages;
use super::period::Period;
use super::phones::{PhoneSettings, Phones};
use super::report::{Report, ReportSettings, whole};
use super::workload::{SDK_CONNECTIONS, Workload, offer};
use crate::goal::Goal;
use crate::limits::{CALL_TIMEOUT, raise_open_file_limit};
use crate::temporary_cluster::TemporaryCluster;

/// A rate is within the capacity if this share of it is answered, and the median of the main kind
/// of request is at most `MAX_MEDIAN_MS`.
const MIN_ANSWERED_SHARE: f64 = 0.95;
const MAX_MEDIAN_MS: f64 = 1000.0;
/// The search for the capacity doubles the rate at first. Each rate that is too high halves the
/// step, until the step is below this factor.
const MIN_STEP_FACTOR: f64 = 1.04;
/// The search gives up below this rate. Units: requests per second.
const MIN_CAPACITY: f64 = 10.0;
/// After a rate that was too high, the nodes get at most this many seconds to recover.
const MAX_RECOVERY_SECS: u32 = 20;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum System {
    /// The queue server, through SQS: sends, receives and deletes of single messages of 1 KiB.
    Queue,
    /// The payment server, with people who send and open packets. Its queue nodes are not capped.
    App,
}

impl System {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::App => "app",
        }
    }

    const fn node_kind(self) -> NodeKind {
        match self {
            Self::Queue => NodeKind::Queue,
            Self::App => NodeKind::App,
        }
    }
}

/// The settings that `overload` and `growth` share.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TestbedSettings {
    #[arg(value_enum)]
    pub(super) system: System,
    /// Processor time of each node: at least 0.1, or 0 for no cap. Caps need root. Units: cores.
    #[arg(long, default_value_t = MIN_CORES, value_parser = parse_cores)]
    pub(super) cores: f64,
    /// How long each load lasts. Units: seconds [default: 4 for the queue, 15 for the app].
    #[arg(long, value_parser = value_parser!(u32).range(2..=600))]
    secs: Option<u32>,
    /// The connections of all clients of the queue together. A request that finds none free is not
    /// sent.
    #[arg(long, default_value_t = SDK_CONNECTIONS, value_parser = value_parser!(u32).range(1..=16_000))]
    connections: u32,
    /// Users of the app for each node. No more people can come.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(1..))]
    users_per_node: u16,
    /// Sets of the app [default: one for each node].
    #[arg(long, value_parser = value_parser!(u8).range(1..))]
    sets: Option<u8>,
    /// The nodes' --timer-scale. A capped node is slow, which must not start an election.
    #[arg(long, default_value_t = 5, value_name = "FACTOR")]
    timer_scale: u64,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    phones: PhoneSettings,
    #[command(flatten)]
    flags: ServerFlags,
    #[command(flatten)]
    report: ReportSettings,
}

fn parse_cores(text: &str) -> Result<f64, String> {
    let cores =
        text.parse().ok().filter(|cores| *cores == 0.0 || (MIN_CORES..=1024.0).contains(cores));
    cores.ok_or_else(|| format!("expected 0, or a number from {MIN_CORES} to 1024"))
}

/// The size of one measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct TestbedSize {
    pub(super) nodes: u8,
    /// The app has as many users as this number of nodes would have.
    pub(super) nodes_for_users: u8,
    pub(super) is_capped: bool,
}

impl TestbedSettings {
    pub(super) fn report(&self, command: &str) -> Result<Report, Error> {
        Report::new(&self.report, format!("{command}-{}", self.system.name()))
    }

    /// How long each load lasts. People take their time, so they need longer to show a trend.
    pub(super) fn secs(&self) -> u32 {
        self.secs.unwrap_or(if self.system == System::App { 15 } else { 4 })
    }

    /// Describes the cap, for titles.
    pub(super) fn cap_text(&self) -> String {
        if self.cores > 0.0 { format!("{} cores each", self.cores) } else { "no cap".to_owned() }
    }

    /// The cluster with `nodes` nodes of the measured system, and as many shards or sets.
    fn cluster_options(&self, nodes: u8) -> LocalClusterOptions {
        let mut flags = self.flags.clone();
        for flags in [&mut flags.queue_flags, &mut flags.app_flags] {
            flags.push(format!("--timer-scale={}", self.timer_scale));
        }
        let options = LocalClusterOptions::default();
        match self.system {
            System::Queue => {
                flags.app_flags.clone_from(&self.flags.app_flags);
                let queue_shards = Some(nodes.into());
                LocalClusterOptions { nodes: Some(nodes.into()), queue_shards, flags, ..options }
            }
            System::App => {
                let app_nodes = Some(nodes.into());
                let sets = Some(self.sets.unwrap_or(nodes).into());
                LocalClusterOptions { app: true, app_nodes, sets, flags, ..options }
            }
        }
    }

    /// Runs `measure` on a new cluster, and then accounts for every fen or message. Only `measure`
    /// runs under the caps.
    pub(super) async fn run<T>(
        &self,
        size: TestbedSize,
        measure: impl AsyncFnOnce(&Testbed) -> Result<T, Error>,
    ) -> Result<(T, Goal), Error> {
        raise_open_file_limit();
        let (nodes, is_capped) = (usize::from(size.nodes), size.is_capped && self.cores > 0.0);
        let mut caps = is_capped.then(|| CpuCaps::create(nodes, self.cores)).transpose()?;
        let options = self.cluster_options(size.nodes);
        let temporary = TemporaryCluster { parent: self.dir.clone(), options, volume_mib: None };
        let measure = async move |directory: &ClusterDir| {
            let cluster = directory.cluster()?;
            let users = u32::from(size.nodes_for_users) * u32::from(self.users_per_node);
            let workload: Arc<dyn Workload> = match self.system {
                System::Queue => Messages::start(&cluster, nodes).await?,
                System::App => Phones::start(&cluster, users as usize, self.phones).await?,
            };
            let measured = cluster.of(self.system.node_kind()).to_vec();
            if let Some(caps) = &mut caps {
                caps.apply(measured.iter().map(|node| node.pid))?;
            }
            let testbed = Testbed {
                directory: directory.clone(),
                workload,
                nodes: measured,
                secs: self.secs(),
                connections: self.connections,
                max_load: if self.system == System::App { users } else { u32::MAX },
            };
            let result = measure(&testbed).await?;
            drop(caps);
            let accounting = testbed.workload.check(&cluster).await;
            Ok((result, accounting.unwrap_or_else(|error| Goal::failed_accounting(&error))))
        };
        Box::pin(temporary.run(measure, |(_, accounting)| accounting.is_met)).await
    }
}

/// A running cluster with its workload.
pub(super) struct Testbed {
    directory: ClusterDir,
    pub(super) workload: Arc<dyn Workload>,
    /// The nodes of the measured system.
    nodes: Vec<NodeEntry>,
    pub(super) secs: u32,
    connections: u32,
    /// The app has no more users.
    max_load: u32,
}

impl Testbed {
    /// As [`offer`].
    pub(super) async fn offer(&self, rates: Vec<u32>) -> Result<Vec<Period>, Error> {
        if let Some(people) = rates.iter().find(|load| **load > self.max_load) {
            return Err(Error::InvalidArgument(format!(
                "the run needs {people} people, and there are {} users; raise --users-per-node, or lower --cores",
                self.max_load
            )));
        }
        offer(Arc::clone(&self.workload), &self.directory, rates, self.connections).await
    }

    /// Offers one rate for `secs` seconds.
    pub(super) async fn offer_steadily(&self, rate: f64, secs: u32) -> Result<Vec<Period>, Error> {
        self.offer((0..secs).map(|_| whole(rate)).collect()).await
    }

    /// The measurements at the highest rate that the queue's nodes keep up with. The search begins
    /// at `start` requests per second.
    pub(super) async fn find_capacity(&self, start: f64) -> Result<Period, Error> {
        let kinds = Messages::KINDS;
        let keeps_up = |period: &Period, rate: f64| {
            period.goodput() >= MIN_ANSWERED_SHARE * rate
                && period.latency_ms(kinds.main, 50.0) <= Some(MAX_MEDIAN_MS)
        };
        let try_rate = async |rate: f64| {
            // In the first second the requests in flight are still building up.
            let period = Period::sum(&self.offer_steadily(rate, self.secs).await?[1..]);
            let error = period.total().last_error.map(|error| format!("; {error}"));
            output::note(&format!(
                "{rate:>7.0} offered, {:>7.0} answered; median {} {:.0} ms; {:.2} cores{}",
                period.goodput(),
                kinds.main_name,
                period.latency_ms(kinds.main, 50.0).unwrap_or(f64::NAN),
                period.server_cores(),
                error.unwrap_or_default()
            ));
            if keeps_up(&period, rate) {
                return Ok(Some(period));
            }
            for _ in 0..MAX_RECOVERY_SECS {
                let calm = Period::sum(&self.offer_steadily(rate / 8.0, 1).await?);
                if calm.answered_share() >= MIN_ANSWERED_SHARE && keeps_up(&calm, rate / 10.0) {
                    break;
                }
            }
            Ok(None)
        };
        search_capacity(start, try_rate).await
    }

    /// Reads the metrics of the measured nodes.
    pub(super) async fn counters(&self) -> Result<ClusterCounters, Error> {
        let pages = try_join_all(self.nodes.iter().map(|node| metrics_page(node, CALL_TIMEOUT)));
        let mut counters = ClusterCounters::default();
        pages.await?.iter().for_each(|page| counters.add_node(page));
        Ok(counters)
    }
}

/// Returns the result of the highest rate for which `try_rate` has one. A rate that has failed is
/// tried again on the way up, so one stall of the machine does not decide the result.
async fn search_capacity<T>(
    start: f64,
    try_rate: impl AsyncFn(f64) -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let (mut rate, mut factor) = (start, 2.0_f64);
    let mut best = loop {
        match try_rate(rate).await? {
            Some(result) => break result,
            None if rate >= 2.0 * MIN_CAPACITY => (rate, factor) = (rate / 2.0, 2.0_f64.sqrt()),
            None => {
                return Err(Error::Other(format!(
                    "the nodes do not answer {rate:.0} requests a second"
                )));
            }
        }
    };
    while factor >= MIN_STEP_FACTOR {
        match try_rate(rate * factor).await? {
            Some(result) => (best, rate) = (result, rate * factor),
            None => factor = factor.sqrt(),
        }
    }
    Ok(best)
}

async fn metrics_page(node: &NodeEntry, limit: Duration) -> Result<String, Error> {
    let response = http::get(&connection::connector(), &node.http, "/metrics", limit).await;
    match response.map_err(Error::call("read the metrics"))? {
        response if response.status == 200 => Ok(String::from_utf8_lossy(&response.body).into()),
        response => Err(Error::call("read the metrics")(format!("status {}", response.status))),
    }
}

/// What the metrics of all nodes say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterCounters {
    /// Calls between nodes, and their bytes.
    pub(super) calls: u64,
    pub(super) bytes: u64,
    /// The most shards that one node leads.
    pub(super) most_leaders: u64,
    /// The term of each shard.
    terms: BTreeMap<String, u64>,
}

impl ClusterCounters {
    fn add_node(&mut self, page: &str) {
        let mut leaders = 0;
        for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            let Ok(value) = value.parse::<u64>() else { continue };
            let series = series.trim_start_matches("tercet_").trim_start_matches("app_");
            match series.split_once('{').unwrap_or((series, "")) {
                ("peer_calls_total", _) => self.calls += value,
                ("peer_bytes_total", _) => self.bytes += value,
                ("shard_leader", _) => leaders += value,
                ("shard_term", shard) => {
                    let term = self.terms.entry(shard.to_owned()).or_default();
                    *term = value.max(*term);
                }
                _ => {}
            }
        }
        self.most_leaders = self.most_leaders.max(leaders);
    }

    /// Elections in all shards since `before`.
    pub(super) fn elections_since(&self, before: &Self) -> u64 {
        self.terms.values().sum::<u64>().saturating_sub(before.terms.values().sum())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn capacity_is_found_from_below_and_above_and_despite_a_stall() {
        for (start, stalled_step) in [(100.0, 0), (100.0, 2), (9000.0, 0), (1200.0, 1)] {
            let steps = Cell::new(0);
            let try_rate = async |rate: f64| {
                steps.set(steps.get() + 1);
                Ok((rate <= 1234.0 && steps.get() != stalled_step).then_some(rate))
            };
            let capacity = search_capacity(start, try_rate).await.expect("a capacity");
            assert!(capacity > 1234.0 / 1.05 && steps.get() < 20, "{capacity} from {start}");
        }
        assert!(search_capacity::<()>(100.0, async |_| Ok(None)).await.is_err());
    }

    #[test]
    fn counters_of_all_nodes_are_added() {
        let mut counters = ClusterCounters::default();
        for prefix in ["tercet_", "tercet_app_"] {
            counters.add_node(&format!(
                "# HELP {prefix}peer_calls_total 9\n{prefix}peer_calls_total 2\n\
                 {prefix}peer_bytes_total 30\n{prefix}shard_leader{{shard=\"1\"}} 1\n\
                 {prefix}shard_term{{shard=\"1\"}} 4\n"
            ));
        }
        assert_eq!((counters.calls, counters.bytes, counters.most_leaders), (4, 60, 1));
        assert_eq!(counters.elections_since(&ClusterCounters::default()), 4);
    }
}
