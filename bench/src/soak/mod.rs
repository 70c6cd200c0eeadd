//! `tercet-bench soak`: a long, steady load on a cluster of its own, while faults strike. It shows
//! that nothing is lost, and that nothing wears out.
//!
//! ```text
//!  capacity ─> idle load ─> workload: messages or payments ─> accounting ─> idle load ─> goals
//!                           faults, samples                                              plot
//! ```

mod goals;
mod messages;
mod payments;
mod plot;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{ValueEnum as _, value_parser};
use futures::future::BoxFuture;
use rustix::process::geteuid;
use serde::Serialize;
use serde_json::Value;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::{LocalClusterOptions, ServerFlags};
use tercet_cli::output;
use tercet_load::engine::{Caller, Load, Rate};
use tercet_load::recorder::Recorder;
use tercet_load::tally::Tally;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::goals::{IDLE_CORES, IdleLoad, SoakHistory, SoakSample, StepSample, WorkloadTerms};
use self::messages::MessageWorkload;
use self::payments::PaymentWorkload;
use crate::faults::{Fault, FaultRecord, start_stopped_nodes, strike};
use crate::goal::Goal;
use crate::limits::raise_open_file_limit;
use crate::temporary_cluster::{NodeUsage, TemporaryCluster, own_cpu_ms};

/// Samples of a run: one in ten seconds of an hour.
const SAMPLES: u32 = 360;
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A line of progress is printed for one in this many samples.
const SAMPLES_PER_NOTE: usize = 6;
/// Operations in flight. Further ones wait in the client, which counts as latency.
const MAX_IN_FLIGHT: usize = 512;
/// Operations in flight while the capacity is measured.
const CAPACITY_IN_FLIGHT: usize = 256;
/// Capacity and idle load are measured for this long. Shorter runs use less.
const MAX_MEASUREMENT: Duration = Duration::from_secs(30);

/// Run a steady load for an hour while faults strike, on a cluster of its own.
///
/// Exits with 0 only if every message or payment is accounted for, and processor time, latency,
/// memory, disk and idle load have not risen.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench soak                                  SQS at half of the capacity; needs root
  tercet-bench soak --payments --users 300 --rate 10
  tercet-bench soak --secs 600 --rate 500 --faults kill,restart,pause")]
pub(crate) struct Soak {
    /// Send and open red packets instead of SQS messages. This needs --rate, because senders
    /// without a limit outrun the people who open.
    #[arg(long, requires = "rate")]
    payments: bool,
    /// Duration of the load. Units: seconds.
    #[arg(long, default_value_t = 3600, value_parser = value_parser!(u64).range(5..=604_800))]
    secs: u64,
    /// Messages, or red packets, per second [default: half of the measured capacity].
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The faults that strike in turn; without a value, none [default: all].
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..)]
    faults: Option<Vec<Fault>>,
    /// Time from one fault to the next. A fault lasts a sixth of it. Units: seconds.
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(2..=86_400))]
    fault_every_secs: u64,
    /// Size of each node's file system, if a disk fault is chosen.
    #[arg(long, default_value_t = 8192, value_parser = value_parser!(u64).range(256..=1 << 24))]
    volume_mib: u64,
    /// Bytes of a message.
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u16).range(128..))]
    #[arg(conflicts_with = "payments")]
    size: u16,
    /// Long polls of all queues together.
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u16).range(1..=8192))]
    #[arg(conflicts_with = "payments")]
    consumers: u16,
    /// Visibility timeout of messages, and the longest delay. With --payments, the lifetime of the
    /// few packets that do not live for a day. Units: seconds.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(3..=60))]
    timeout_secs: u64,
    /// People with a phone.
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u16).range(1..))]
    #[arg(requires = "payments")]
    users: u16,
    /// Directory for the results: soak-messages.json and .svg, or soak-payments.json and .svg.
    #[arg(long, default_value = ".", value_name = "DIR")]
    results: PathBuf,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    flags: ServerFlags,
}

/// A load that accounts for everything it does. Each call is one operation.
trait Workload: Caller {
    fn terms(&self) -> WorkloadTerms;

    /// Starts the tasks that run beside the operations, such as consumers. `pace` is absent while
    /// the capacity is measured.
    fn start(self: Arc<Self>, pace: Option<Pace>) -> JoinSet<()>;

    /// The recorders of [`WorkloadTerms::steps`].
    fn steps(&self) -> &[Recorder; 2];

    /// Messages that wait in queues.
    fn backlog(&self) -> Option<u64> {
        None
    }

    /// Accounts for everything after the last operation. Returns the goal and its figures.
    fn check<'a>(&'a self, cluster: &'a ClusterFile)
    -> BoxFuture<'a, Result<(Goal, Value), Error>>;
}

/// The operations per second of a run, and its length.
#[derive(Clone, Copy, Debug)]
struct Pace {
    rate: f64,
    duration: Duration,
}

/// The content of the JSON file.
#[derive(Debug, Serialize)]
struct SoakReport {
    ok: bool,
    goals: Vec<Goal>,
    /// Operations per second in a closed loop, if that was measured.
    capacity: Option<f64>,
    accounting: Value,
    #[serde(flatten)]
    history: SoakHistory,
}

impl Soak {
    /// Prints the goals and writes the results. Returns whether all goals are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let needs_volumes = self.faults().iter().any(|fault| fault.needs_volume());
        if needs_volumes && !geteuid().is_root() {
            return Err(Error::InvalidArgument(
                "disk faults need root, to mount a file system for each node; run as root, or \
                 choose the other faults with: --faults kill,restart,pause"
                    .to_owned(),
            ));
        }
        fs::create_dir_all(&self.results).map_err(Error::on(&self.results))?;
        raise_open_file_limit();
        let (app, flags) = (self.payments, self.flags.clone());
        let cluster = TemporaryCluster {
            parent: self.dir.clone(),
            options: LocalClusterOptions { app, flags, ..LocalClusterOptions::default() },
            volume_mib: needs_volumes.then_some(self.volume_mib),
        };
        Box::pin(self.run_on(&cluster)).await
    }

    /// Creates the queues or users.
    async fn prepare(&self, directory: &ClusterDir) -> Result<Arc<dyn Workload>, Error> {
        let cluster = directory.cluster()?;
        Ok(if self.payments {
            Arc::new(PaymentWorkload::prepare(self, &cluster).await?)
        } else {
            Arc::new(MessageWorkload::prepare(self, &cluster).await?)
        })
    }

    fn faults(&self) -> &[Fault] {
        self.faults.as_deref().unwrap_or(Fault::value_variants())
    }

    const fn duration(&self) -> Duration {
        Duration::from_secs(self.secs)
    }

    /// The length of a measurement of capacity or idle load.
    fn measurement(&self) -> Duration {
        (self.duration() / 20).clamp(MIN_SAMPLE_INTERVAL, MAX_MEASUREMENT)
    }

    /// The length of a fault, and of the recovery after it.
    fn fault_times(&self) -> (Duration, Duration) {
        let interval = Duration::from_secs(self.fault_every_secs);
        (interval / 6, interval / 4)
    }

    async fn run_on(&self, cluster: &TemporaryCluster) -> Result<bool, Error> {
        let (capacity, rate) = match self.rate {
            Some(rate) => (None, f64::from(rate)),
            // The run gets a new cluster, so that it starts without history.
            None => {
                let measure = async |directory: &ClusterDir| self.capacity(directory).await;
                let capacity = cluster.run(measure, |_| true).await?;
                (Some(capacity.round()), (capacity / 2.0).round())
            }
        };
        let soak = async |directory: &ClusterDir| {
            let (history, goal, accounting) = self.soak(directory, rate).await?;
            let goals: Vec<Goal> = std::iter::once(goal).chain(history.goals()).collect();
            let ok = goals.iter().all(|goal| goal.is_met);
            self.publish(&SoakReport { ok, goals, capacity, accounting, history })
        };
        cluster.run(soak, |is_ok| *is_ok).await
    }

    /// Operations per second in a closed loop.
    async fn capacity(&self, directory: &ClusterDir) -> Result<f64, Error> {
        let workload = self.prepare(directory).await?;
        let _tasks = Arc::clone(&workload).start(None);
        let load = Load::Closed { in_flight: CAPACITY_IN_FLIGHT, calls: None };
        let _load = load.start(workload.clone());
        sleep(self.measurement()).await;
        workload.steps().iter().for_each(Recorder::restart);
        sleep(self.measurement()).await;
        let steps: u64 = workload.steps().iter().map(Recorder::operations).sum();
        let terms = workload.terms();
        let capacity = steps as f64 / terms.steps_per_operation / self.measurement().as_secs_f64();
        output::note(&format!("The capacity is {capacity:.0} {}s a second", terms.operation));
        if capacity < 2.0 {
            return Err(Error::Other("the cluster handles no load".to_owned()));
        }
        Ok(capacity)
    }

    /// Returns the measurements, and the goal and the figures of the accounting.
    async fn soak(
        &self,
        directory: &ClusterDir,
        rate: f64,
    ) -> Result<(SoakHistory, Goal, Value), Error> {
        let workload = self.prepare(directory).await?;
        sleep(self.measurement() / 3).await;
        let before_cores = idle_cores(directory, self.measurement()).await?;

        let (start, duration) = (Instant::now(), self.duration());
        let tasks = Arc::clone(&workload).start(Some(Pace { rate, duration }));
        let load = Load::Open {
            rate: Rate::Steady(rate),
            max_in_flight: MAX_IN_FLIGHT,
            tick: Duration::ZERO,
        };
        let load = load.start(workload.clone());
        let samples = async {
            let samples = self.take_samples(&*workload, directory, start).await?;
            load.stop().await;
            Ok(samples)
        };
        let (samples, faults) = tokio::try_join!(samples, self.inject_faults(directory, start))?;

        output::note("The load has ended. Accounting for everything");
        let mut node_errors = start_stopped_nodes(directory, None).await?;
        let checked = workload.check(&directory.cluster()?).await;
        let (goal, accounting) =
            checked.unwrap_or_else(|error| (Goal::failed_accounting(&error), Value::Null));
        let terms = workload.terms();
        drop((tasks, workload));
        let idle = self.wait_until_idle(directory, before_cores).await?;
        node_errors.extend(start_stopped_nodes(directory, None).await?);
        let (secs, recovery_s) = (duration.as_secs_f64(), self.fault_times().1.as_secs_f64());
        let history = SoakHistory {
            workload: terms,
            secs,
            rate,
            recovery_s,
            idle,
            node_errors,
            faults,
            samples,
        };
        Ok((history, goal, accounting))
    }

    async fn inject_faults(
        &self,
        directory: &ClusterDir,
        start: Instant,
    ) -> Result<Vec<FaultRecord>, Error> {
        let (interval, (length, recovery)) =
            (Duration::from_secs(self.fault_every_secs), self.fault_times());
        let (mut records, mut due) = (Vec::new(), start);
        for (turn, fault) in self.faults().iter().cycle().enumerate() {
            due = Instant::now().max(due + interval);
            if due + length + recovery > start + self.duration() {
                break;
            }
            sleep_until(due).await;
            // Payments depend on the queue too, which gets every fourth fault.
            let kind = if self.payments && turn % 4 != 3 { NodeKind::App } else { NodeKind::Queue };
            // The second term gives each kind of fault another leader in each round.
            let target = (kind, turn + turn / self.faults().len());
            let record = strike(*fault, directory, target, length, start).await?;
            let FaultRecord { node, start_s, end_s, errors, .. } = &record;
            let errors: String = errors.iter().flat_map(|error| ["; ", error]).collect();
            output::note(&format!(
                "{end_s:>5.0} s  {} of node {node} since {start_s:.0} s{errors}",
                fault.name()
            ));
            records.push(record);
        }
        Ok(records)
    }

    async fn take_samples(
        &self,
        workload: &dyn Workload,
        directory: &ClusterDir,
        start: Instant,
    ) -> Result<Vec<SoakSample>, Error> {
        let interval = MIN_SAMPLE_INTERVAL.max(self.duration() / SAMPLES);
        let mut before = (NodeUsage::of_all(directory).await?, own_cpu_ms());
        let (mut samples, mut due) = (Vec::<SoakSample>::new(), start);
        while due + interval / 2 < start + self.duration() {
            due = (due + interval).max(Instant::now() + interval / 2);
            sleep_until(due).await;
            let now = (NodeUsage::of_all(directory).await?, own_cpu_ms());
            let tallies = workload.steps().each_ref().map(|recorder| recorder.take().tally());
            let memory = |node: &NodeUsage| Some((node.node.clone(), node.process?.resident_mib()));
            let sample = SoakSample {
                start_s: samples.last().map_or(0.0, |previous| previous.end_s),
                end_s: start.elapsed().as_millis() as f64 / 1000.0,
                steps: tallies.each_ref().map(step_sample),
                failed_calls: tallies.iter().map(Tally::errors).sum(),
                last_error: tallies.iter().find_map(|tally| tally.last_error.clone()),
                backlog: workload.backlog(),
                server_cpu_ms: NodeUsage::cpu_ms_between(&before.0, &now.0),
                client_cpu_ms: now.1 - before.1,
                memory_mib: now.0.iter().filter_map(memory).collect(),
                disk_mib: now.0.iter().map(|node| (node.node.clone(), node.disk_mib)).collect(),
            };
            if samples.len() % SAMPLES_PER_NOTE == SAMPLES_PER_NOTE - 1 {
                output::note(&progress_text(&sample, workload.terms()));
            }
            samples.push(sample);
            before = now;
        }
        Ok(samples)
    }

    /// Measures the idle load until it is as before. The nodes get an eighth of the run's length
    /// for it, because the keys of the last five minutes have yet to expire.
    async fn wait_until_idle(
        &self,
        directory: &ClusterDir,
        before_cores: f64,
    ) -> Result<IdleLoad, Error> {
        let start = Instant::now();
        loop {
            let waited = start.elapsed();
            let after_cores = idle_cores(directory, self.measurement()).await?;
            if after_cores <= IDLE_CORES.limit(before_cores) || waited >= self.duration() / 8 {
                return Ok(IdleLoad { before_cores, after_cores, waited_s: waited.as_secs_f64() });
            }
        }
    }

    /// Prints the faults and the goals, and writes the files. Returns whether all goals are met.
    fn publish(&self, report: &SoakReport) -> Result<bool, Error> {
        let history = &report.history;
        for record in &history.faults {
            let samples =
                || history.samples.iter().filter(|sample| history.touches(record, sample));
            let slowest_ms = samples().map(|sample| sample.steps[0].slowest_ms).fold(0.0, f64::max);
            let failed: u64 = samples().map(|sample| sample.failed_calls).sum();
            let FaultRecord { fault, node, led_shards, start_s, .. } = record;
            output::out(&format!(
                "{start_s:>5.0} s  {} of node {node}, leader of {led_shards:?}: slowest {} \
                 {slowest_ms:.0} ms, {failed} calls failed",
                fault.name(),
                history.workload.steps[0],
            ));
        }
        report.goals.iter().for_each(|goal| output::out(&goal.text()));
        let json = serde_json::to_string(report).map_err(Error::call("encode the results"))?;
        for (extension, content) in [("json", json + "\n"), ("svg", plot::svg(history))] {
            let path = self.results.join(format!("soak-{}.{extension}", history.workload.name));
            fs::write(&path, content).map_err(Error::on(&path))?;
            output::note(&format!("Written: {}", path.display()));
        }
        Ok(report.ok)
    }
}

/// The mean load of all nodes together during `length`.
async fn idle_cores(directory: &ClusterDir, length: Duration) -> Result<f64, Error> {
    let (before, start) = (NodeUsage::of_all(directory).await?, Instant::now());
    sleep(length).await;
    let cpu_ms = NodeUsage::cpu_ms_between(&before, &NodeUsage::of_all(directory).await?);
    Ok(cpu_ms as f64 / 1000.0 / start.elapsed().as_secs_f64())
}

fn step_sample(tally: &Tally) -> StepSample {
    StepSample {
        count: tally.answered,
        p50_ms: tally.latencies.ms(50.0).unwrap_or(0.0),
        p99_ms: tally.latencies.ms(99.0).unwrap_or(0.0),
        slowest_ms: tally.latencies.ms(100.0).unwrap_or(0.0),
    }
}

fn progress_text(sample: &SoakSample, terms: WorkloadTerms) -> String {
    let SoakSample { start_s, end_s, failed_calls, .. } = sample;
    let step = |(step, name): (&StepSample, &str)| {
        // Taps are timed, but not counted.
        if step.count == 0 && step.p50_ms > 0.0 {
            return format!("{name} p50 {:.1} ms; ", step.p50_ms);
        }
        format!(
            "{name} {:.0}/s, p50 {:.1} ms; ",
            step.count as f64 / (end_s - start_s),
            step.p50_ms
        )
    };
    let steps: String = sample.steps.iter().zip(terms.steps).map(step).collect();
    let cores = sample.server_cpu_ms as f64 / 1000.0 / (end_s - start_s);
    let [memory, disk] =
        [&sample.memory_mib, &sample.disk_mib].map(|mib| mib.values().max().unwrap_or(&0));
    format!(
        "{end_s:>5.0} s  {steps}{failed_calls} failed; {cores:.2} cores, {memory} MiB, disk {disk} MiB"
    )
}
