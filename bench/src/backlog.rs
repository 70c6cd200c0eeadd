//! `tercet-bench backlog`: what a very deep queue costs, and what it does to a second queue in the
//! same shard.
//!
//! ```text
//!  backlog:       (empty) ─> fill ─> back up ─> copy to a new node ─> restart ─> drain
//!  second queue:  sends and receives at a fixed rate in each phase
//! ```

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use clap::{ValueEnum, value_parser};
use futures::FutureExt as _;
use rand::Rng as _;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::json;
use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::{self, LocalClusterOptions, NodeSelector, ServerFlags};
use tercet_cli::output::{self, Output};
use tercet_cli::{connection, units};
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_load::engine::LoadShape;
use tercet_load::messages::MessageSummary;
use tercet_load::process::ProcessUsage;
use tercet_load::queue::{DeliveryRecorder, HEADER_BYTES, QueueClient, QueueLoad, QueueLoadShape};
use tercet_load::recorder::PhaseResult;
use tercet_load::sqs::is_ready;
use tercet_load::tercet_queue::TercetQueue;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until};

use crate::faults::Fault;
use crate::goal::Goal;
use crate::limits::FIRST_SHARD;
use crate::queue_benchmark::connect;
use crate::temporary_cluster::{NodeUsage, TemporaryCluster, allocated_bytes};

/// Clients of the backlog, and the sends in flight of each.
const CLIENTS: usize = 2;
const WINDOW: usize = 4;
/// With mixed sizes, a call has this many messages, of which the first is large.
const MIXED_BATCH: usize = 32;
const MAX_BODY_BYTES: usize = 1_000_000;
/// The length of the first phase, which measures the second queue alone.
const BASELINE: Duration = Duration::from_secs(2);
/// The lease of the second queue. A phase ends only when its interrupted deliveries are repeated.
const SECOND_LEASE: Duration = Duration::from_secs(10);
/// A queue that accepts or delivers nothing for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time until a restarted node is ready.
const START_TIMEOUT: Duration = Duration::from_secs(1800);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Fill a queue, back it up, copy it to a new node, restart each node, and drain it.
///
/// A second queue in the same shard keeps working meanwhile. The cluster is made for this. Exits
/// with 0 only if every message of both queues comes out once, and no node needs too much memory.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench backlog
  tercet-bench backlog --groups fifo                  a message group for each message
  tercet-bench backlog --mixed --messages 460000      3 GB
  tercet-bench backlog --delay 20m -o json")]
pub(crate) struct BacklogBenchmark {
    /// Messages of the backlog, rounded up to whole calls.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    messages: u64,
    /// Bytes of a message. They are random, so that compression gains nothing.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(32..=4096))]
    size: u16,
    /// Make one message in 32 larger, by a factor of 2, 4, 8 or more, up to 1 MB.
    #[arg(long)]
    mixed: bool,
    /// Give each message a message group of its own, in a queue of this kind.
    #[arg(long, value_enum)]
    groups: Option<GroupedQueue>,
    /// Delay each message by this time, and at random by up to a tenth more.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    delay: Option<Duration>,
    /// Messages per second of the second queue.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..))]
    rate: u64,
    /// The most resident memory that a node may have.
    #[arg(long, default_value_t = 1024)]
    max_memory_mib: u64,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    flags: ServerFlags,
    /// Output format; json prints one line for each phase, and one with the goals.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// What the message group of SQS means in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum GroupedQueue {
    /// A group keeps its order. Each message also has a deduplication id.
    Fifo,
    /// The same with a single group for all messages, for comparison.
    OneFifo,
    /// A group is a tenant, and tenants are served in turn.
    Fair,
}

/// The measurements of one phase.
#[derive(Clone, Debug, Serialize)]
struct BacklogPhase {
    phase: &'static str,
    secs: f64,
    /// The most resident memory of any node.
    peak_memory_mib: u64,
    /// The most by which the data of a node exceeded its size at the start. A new node is left out.
    disk_growth_mib: u64,
    /// The data of the largest node at the end.
    disk_mib: u64,
    /// From send to delivery.
    second_queue: PhaseResult,
}

/// A client of the backlog. It differs from [`TercetQueue`] in the messages that it sends.
#[derive(Debug)]
struct BacklogClient {
    consumer: TercetQueue,
    client: Client,
    settings: BacklogBenchmark,
}

/// The cluster and the second queue, which all phases share.
struct BacklogRun<'a> {
    settings: &'a BacklogBenchmark,
    directory: &'a ClusterDir,
    second: QueueLoad<TercetQueue>,
    is_second_drained: bool,
    phases: Vec<BacklogPhase>,
}

impl BacklogBenchmark {
    /// Prints the phases and the goals. Returns whether all goals are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let (queue_shards, flags) = (Some(1), self.flags.clone());
        let options = LocalClusterOptions { queue_shards, flags, ..LocalClusterOptions::default() };
        let cluster = TemporaryCluster { parent: self.dir.clone(), options, volume_mib: None };
        let measure = async |directory: &ClusterDir| self.measure(directory).await;
        Box::pin(cluster.run(measure, |is_ok| *is_ok)).await
    }

    fn queue_name(&self) -> &'static str {
        if matches!(self.groups, Some(GroupedQueue::Fifo | GroupedQueue::OneFifo)) {
            "backlog.fifo"
        } else {
            "backlog"
        }
    }

    /// Creates both queues, and returns their loads.
    async fn prepare(
        &self,
        directory: &ClusterDir,
    ) -> Result<(QueueLoad<BacklogClient>, QueueLoad<TercetQueue>), Error> {
        let cluster = directory.cluster()?;
        let config = connection::client_config(cluster.addresses(NodeKind::Queue));
        let client = Client::new(config).map_err(Error::call("queue"))?;
        for queue in [self.queue_name(), "second"] {
            let created = client.create_queue(queue, QueueAttributes::default()).await;
            created.map_err(Error::call("create queue"))?;
        }
        let shape = |producers: LoadShape, batch| QueueLoadShape {
            producers,
            consumers: producers.clients,
            batch,
            size: self.size.into(),
            waits_for_consumers: false,
        };
        let consumers = connect(&cluster, self.queue_name(), CLIENTS, Duration::ZERO)?.into_iter();
        let clients = consumers.map(|consumer| BacklogClient {
            consumer,
            client: client.clone(),
            settings: self.clone(),
        });
        let producers = LoadShape { clients: CLIENTS, window: WINDOW, rate: 0 };
        let batch = if self.mixed { MIXED_BATCH } else { MAX_MESSAGES_PER_CALL };
        let backlog = QueueLoad::new(clients.collect(), shape(producers, batch), Vec::new());
        let clients = connect(&cluster, "second", 1, Duration::ZERO)?.into_iter();
        let clients = clients.map(|client| client.with_lease(SECOND_LEASE)).collect();
        let producers = LoadShape { clients: 1, window: 1, rate: self.rate };
        Ok((backlog, QueueLoad::new(clients, shape(producers, 1), Vec::new())))
    }

    async fn measure(&self, directory: &ClusterDir) -> Result<bool, Error> {
        let (backlog, second) = self.prepare(directory).await?;
        let mut run = BacklogRun {
            settings: self,
            directory,
            second,
            is_second_drained: true,
            phases: Vec::new(),
        };
        // The block starts the timer only after the warm-up.
        run.phase("empty", async { sleep(BASELINE).await }.map(Ok)).await?;
        let fill = backlog
            .fill_to(self.messages, STALL_TIMEOUT)
            .map(|result| result.map_err(Error::call("fill")));
        run.phase("fill", fill).await?;
        let all_due = self.delay.map(|delay| Instant::now() + delay + delay / 10);

        let backup = directory.path().join("backup");
        let path = backup.to_string_lossy();
        run.phase("back up", operate(directory, &["backup", "create", &path])).await?;
        operate(directory, &["backup", "verify", &path]).await?;
        let backup_mib = allocated_bytes(&backup) >> 20;
        std::fs::remove_dir_all(&backup).map_err(Error::on(&backup))?;

        let new_node = run.phase("copy to a new node", replace_a_follower(directory)).await?;
        run.phase("restart each node", restart_each_node(directory)).await?;
        if let Some(all_due) = all_due {
            run.phase("wait for the delays", sleep_until(all_due).map(Ok)).await?;
        }
        // The messages are read from the copy.
        operate(
            directory,
            &["shard", "transfer-leader", &FIRST_SHARD.to_string(), "--to", &new_node],
        )
        .await?;
        let is_drained =
            run.phase("drain", backlog.drain_until_idle(STALL_TIMEOUT).map(Ok)).await?;

        let backlog = backlog.messages().lock().counts(Duration::ZERO, is_drained);
        let second = run.second.messages().lock().counts(Duration::ZERO, run.is_second_drained);
        let goals = goals(&backlog, &second, &run.phases, self.max_memory_mib);
        let is_ok = goals.iter().all(|goal| goal.is_met);
        if self.output == Output::Json {
            let messages = backlog.confirmed;
            let summary = json!({"ok": is_ok, "messages": messages, "backup_mib": backup_mib, "goals": goals});
            output::out(&summary.to_string());
        } else {
            output::out(&format!("The backup has {backup_mib} MiB."));
            goals.iter().for_each(|goal| output::out(&goal.text()));
        }
        Ok(is_ok)
    }
}

impl BacklogRun<'_> {
    /// Runs `work` while the second queue is in use, and prints the measurements.
    async fn phase<T>(
        &mut self,
        phase: &'static str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let before = NodeUsage::of_all(self.directory).await?;
        before.iter().for_each(|node| ProcessUsage::reset_peak(node.pid));
        let (mut peak_memory_mib, mut disk_growth_mib, mut disk_mib) = (0, 0, 0);
        let mut sample = async || {
            let now = NodeUsage::of_all(self.directory).await?;
            for node in &now {
                let memory_mib = node.process.map_or(0, |process| process.peak_resident_mib());
                let start = before.iter().find(|earlier| earlier.node == node.node);
                let growth_mib =
                    start.map_or(0, |start| node.disk_mib.saturating_sub(start.disk_mib));
                peak_memory_mib = memory_mib.max(peak_memory_mib);
                disk_growth_mib = growth_mib.max(disk_growth_mib);
            }
            disk_mib = now.iter().map(|node| node.disk_mib).max().unwrap_or(0);
            Ok::<_, Error>(())
        };
        let (mut result, mut secs) = (Err(Error::Interrupted), 0.0);
        let measured = Box::pin(async {
            let start = Instant::now();
            let sample_all = async {
                loop {
                    if let Err(error) = sample().await {
                        return error;
                    }
                    sleep(SAMPLE_INTERVAL).await;
                }
            };
            result = tokio::select! {
                result = work => result,
                error = sample_all => Err(error),
            };
            secs = start.elapsed().as_secs_f64();
        });
        let (second_queue, is_drained) =
            Box::pin(self.second.end_to_end(measured, STALL_TIMEOUT)).await;
        sample().await?;
        self.is_second_drained &= is_drained;
        let phase =
            BacklogPhase { phase, secs, peak_memory_mib, disk_growth_mib, disk_mib, second_queue };
        output::out(&if self.settings.output == Output::Json {
            json!(phase).to_string()
        } else {
            phase.text()
        });
        self.phases.push(phase);
        result
    }
}

impl BacklogPhase {
    fn text(&self) -> String {
        let Self { phase, secs, peak_memory_mib, disk_growth_mib, disk_mib, second_queue } = self;
        let [p50, p99] = [second_queue.p50_us, second_queue.p99_us].map(|us| us as f64 / 1000.0);
        format!(
            "{phase:<20}{secs:>7.1} s; memory {peak_memory_mib} MiB; disk +{disk_growth_mib} MiB, \
             then {disk_mib} MiB; second queue: p50 {p50:.1} ms, p99 {p99:.1} ms, {} errors",
            second_queue.errors
        )
    }
}

fn goals(
    backlog: &MessageSummary,
    second: &MessageSummary,
    phases: &[BacklogPhase],
    max_memory_mib: u64,
) -> [Goal; 3] {
    let accounting = |name, counts: &MessageSummary, is_working: bool| {
        let MessageSummary { confirmed, unknown, lost, duplicated, delivered_after_ack, .. } =
            counts;
        let detail = format!(
            "{confirmed} confirmed, {unknown} not; lost {lost}, duplicated {duplicated}, delivered \
             after ack {delivered_after_ack}{}",
            if counts.is_drained { "" } else { "; the queue is not empty" }
        );
        Goal::new(name, counts.is_correct() && is_working, detail)
    };
    let peak_mib = phases.iter().map(|phase| phase.peak_memory_mib).max().unwrap_or(0);
    [
        accounting("backlog", backlog, true),
        accounting("second queue", second, second.unknown == 0),
        Goal::new(
            "memory",
            peak_mib <= max_memory_mib,
            format!("{peak_mib} MiB; at most {max_memory_mib}"),
        ),
    ]
}

impl QueueClient for BacklogClient {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let messages =
            bodies.iter().enumerate().map(|(index, body)| self.message(body, index == 0)).collect();
        let reply = self.client.send(self.settings.queue_name(), messages).await;
        reply.map(|reply| reply.ids).map_err(|error| error.to_string())
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        self.consumer.consume(deliveries).await
    }

    async fn is_empty(&self) -> bool {
        self.consumer.is_empty().await
    }
}

impl BacklogClient {
    fn message(&self, body: &[u8], is_first_of_call: bool) -> NewMessage {
        let mut body = body.to_vec();
        if self.settings.mixed && is_first_of_call {
            let doublings = (MAX_BODY_BYTES / body.len()).ilog2() + 1;
            body.resize(MAX_BODY_BYTES.min(body.len() << rand::random_range(1..=doublings)), 0);
        }
        rand::rng().fill_bytes(&mut body[HEADER_BYTES..]);
        let delay = self.settings.delay.map(|delay| delay.mul_f64(rand::random_range(1.0..1.1)));
        let delay_ms = delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let message = NewMessage { body: body.into(), delay_ms, ..NewMessage::default() };
        // The ids come in no order, like UUIDs.
        let id = || format!("{:032x}", rand::random::<u128>());
        match self.settings.groups {
            None => message,
            Some(GroupedQueue::Fifo) => NewMessage { group: id(), dedup_id: id(), ..message },
            Some(GroupedQueue::OneFifo) => {
                NewMessage { group: "one".to_owned(), dedup_id: id(), ..message }
            }
            Some(GroupedQueue::Fair) => NewMessage { tenant: id(), ..message },
        }
    }
}

/// Runs the operators' command, which must be in the same directory as this program.
async fn operate(directory: &ClusterDir, arguments: &[&str]) -> Result<(), Error> {
    operate_with(directory, arguments, &[]).await.map(drop)
}

/// The same with further variables in the environment. Returns the standard output.
pub(crate) async fn operate_with(
    directory: &ClusterDir,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<Vec<u8>, Error> {
    let this_program = std::env::current_exe().map_err(Error::call("path of this program"))?;
    let program = this_program.with_file_name("tercet");
    let mut command = Command::new(&program);
    command.args(arguments).arg("--dir").arg(directory.path()).envs(variables.iter().copied());
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(Error::on(&program))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Err(Error::call(&format!("tercet {}", arguments.join(" ")))(text.trim()))
}

/// Returns the name of the new node.
async fn replace_a_follower(directory: &ClusterDir) -> Result<String, Error> {
    let leader = local::wait_for_leader(directory, &NodeSelector::Leader).await?;
    let follower = if leader == "1" { "2" } else { "1" };
    operate(directory, &["node", "replace", follower, "--yes"]).await?;
    Ok(directory.cluster()?.queue.pop().unwrap_or_default().node)
}

/// Stops each node with SIGTERM, and starts it again before the next one stops.
async fn restart_each_node(directory: &ClusterDir) -> Result<(), Error> {
    for entry in directory.cluster()?.queue {
        operate(directory, &["node", "check-stop", &entry.node, "--wait", "30m"]).await?;
        let deadline = Instant::now() + START_TIMEOUT;
        match Fault::Restart.hold(directory, &entry.node, Duration::ZERO).await {
            // A deep queue may need more time than the start allows.
            Err(error @ Error::NotReady { .. }) => {
                while !is_ready(&entry.http).await {
                    let is_running =
                        local::kill_node(directory, &entry.node, Signal::CONT).await.is_ok();
                    if !is_running || Instant::now() > deadline {
                        return Err(error);
                    }
                    sleep(SAMPLE_INTERVAL).await;
                }
            }
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_load::messages::MessageLog;

    use super::*;

    #[test]
    fn a_loss_a_failed_send_or_too_much_memory_misses_its_goal() {
        let good = MessageLog::default().counts(Duration::ZERO, true);
        let phase = |peak_memory_mib| BacklogPhase {
            phase: "fill",
            secs: 1.0,
            peak_memory_mib,
            disk_growth_mib: 0,
            disk_mib: 0,
            second_queue: PhaseResult::event("second"),
        };
        for (backlog, second, memory_mib, expected) in [
            (good.clone(), good.clone(), 1024, [true, true, true]),
            (MessageSummary { lost: 1, ..good.clone() }, good.clone(), 9, [false, true, true]),
            (good.clone(), MessageSummary { unknown: 1, ..good.clone() }, 9, [true, false, true]),
            (good.clone(), good.clone(), 1025, [true, true, false]),
        ] {
            let goals = goals(&backlog, &second, &[phase(memory_mib), phase(1)], 1024);
            assert_eq!(goals.map(|goal| goal.is_met), expected);
        }
    }
}
