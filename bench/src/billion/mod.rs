//! `tercet-bench billion`: a billion messages through three nodes, in rounds that begin and end
//! with an empty queue.
//!
//! ```text
//!  a round:   send and receive ─> only send ─> send and receive ─> only receive
//!  backlog:   none                grows        stays or shrinks    drains
//! ```
//!
//! Each round accounts for its own messages, which bounds the memory. An interrupted round does not
//! count, and is repeated.

mod history;

use std::convert::Infallible;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use redpacket_demo::clean_up;
use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::local::{self, LocalClusterOptions, ServerFlags};
use tercet_cli::{connection, output, units};
use tercet_client::{Client, QueueAttributes};
use tercet_load::engine::LoadShape;
use tercet_load::queue::{QueueLoad, QueueLoadShape};
use tercet_load::tercet_queue::TercetQueue;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::history::{History, Round, Sample};
use crate::faults::{Fault, FaultRecord, start_stopped_nodes, strike};
use crate::queue_benchmark::connect;
use crate::temporary_cluster::NodeUsage;

const QUEUE: &str = "credits";
const SHAPE: QueueLoadShape = QueueLoadShape {
    producers: LoadShape { clients: 4, window: 16, rate: 0 },
    consumers: 32,
    batch: MAX_MESSAGES_PER_CALL,
    // The size of a red packet's credit.
    size: 200,
    waits_for_consumers: true,
};
/// A round has this many times the messages of its backlog.
const BACKLOGS_PER_ROUND: u64 = 5;
/// Messages that a killed leader has not delivered come again after this time.
const LEASE: Duration = Duration::from_secs(20);
const DOWNTIME: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The messages that have not come after this time without a delivery are lost.
const MAX_IDLE: Duration = Duration::from_secs(90);
/// A run in which nothing moves for this long has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// Send, receive and acknowledge a billion messages, while nodes are killed and backlogs come and
/// go.
///
/// It takes hours. After an interruption, the same command continues on the same data. Exits with 0
/// only if no message is lost or doubled, and if CPU, memory and disk are as level at the end as at
/// the start.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench billion --dir billion
  tercet-bench billion --dir trial --messages 15000000 --backlog 1000000 --kill-every 30s")]
pub(crate) struct Billion {
    /// Directory for the cluster, billion.json and billion.svg. It is kept.
    #[arg(long)]
    dir: PathBuf,
    /// Messages of 200 bytes, rounded up to whole rounds. A round takes at least three seconds.
    #[arg(long, default_value_t = 1_000_000_000, value_parser = value_parser!(u64).range(1..))]
    messages: u64,
    /// Messages to which the backlog grows in each round. A round has five times as many.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..=50_000_000))]
    backlog: u64,
    /// Time from one kill to the next.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::duration)]
    kill_every: Duration,
    #[command(flatten)]
    flags: ServerFlags,
}

impl Billion {
    /// Prints the progress and the goals. Returns whether all goals are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let directory = ClusterDir::create(self.dir.join("cluster"))?;
        let lock = File::open(&self.dir).map_err(Error::on(&self.dir))?;
        lock.try_lock()
            .map_err(Error::call("lock the directory, which another run may be using"))?;
        let mut history = History::load(&self.dir, self.backlog)?;

        // A run that was killed has left its nodes behind.
        let is_temporary = false;
        clean_up(&directory, is_temporary).await;
        let result = tokio::select! {
            interrupted = interruption() => Err(interrupted),
            result = Box::pin(self.continue_run(&directory, &mut history)) => result,
        };
        clean_up(&directory, is_temporary).await;

        output::out(&history.title());
        if let Err(error) = result {
            output::note("The next run continues from there, and repeats the unfinished round.");
            return Err(error);
        }

        if !history.is_long_enough() {
            output::note(
                "CPU, memory and disk are judged only from 3 rounds and 15 million messages.",
            );
        }
        let goals = history.goals();
        goals.iter().for_each(|goal| output::out(&goal.text()));
        Ok(goals.iter().all(|goal| goal.is_met))
    }

    async fn continue_run(
        &self,
        directory: &ClusterDir,
        history: &mut History,
    ) -> Result<(), Error> {
        // The data of a failed run is evidence, and is not touched again.
        if history.is_over(self.messages) {
            return Ok(());
        }

        let flags = self.flags.clone();
        let options =
            LocalClusterOptions { queue_shards: Some(1), flags, ..LocalClusterOptions::default() };
        let cluster = local::up(directory, &options).await?;
        prepare_empty_queue(cluster.addresses(NodeKind::Queue))
            .await
            .map_err(Error::call("prepare the queue"))?;

        let kills = Mutex::default();
        tokio::select! {
            result = self.run_rounds(directory, history, &kills) => result,
            Err(error) = self.kill_nodes(directory, &kills) => Err(error),
        }
    }

    async fn kill_nodes(
        &self,
        directory: &ClusterDir,
        kills: &Mutex<Vec<FaultRecord>>,
    ) -> Result<Infallible, Error> {
        let mut last_kill = Instant::now();
        loop {
            sleep(self.kill_every.saturating_sub(last_kill.elapsed())).await;
            last_kill = Instant::now();

            // The lock keeps the end of a round from taking this node for crashed.
            let mut kills = kills.lock().await;
            let kill =
                strike(Fault::Kill, directory, (NodeKind::Queue, 0), DOWNTIME, last_kill).await?;
            output::note(&format!("Killed node {}.", kill.node));
            kill.errors.iter().for_each(|error| output::note(&format!("error: {error}")));
            kills.push(kill);
        }
    }

    async fn run_rounds(
        &self,
        directory: &ClusterDir,
        history: &mut History,
        kills: &Mutex<Vec<FaultRecord>>,
    ) -> Result<(), Error> {
        while !history.is_over(self.messages) {
            let clients =
                connect(&directory.cluster()?, QUEUE, SHAPE.producers.clients, Duration::ZERO)?;
            let clients = clients.into_iter().map(|client| client.with_lease(LEASE));
            let load = QueueLoad::new(clients.collect(), SHAPE, Vec::new());

            let round = self.watch_round(directory, &load, history.messages()).await?;

            let mut kills = kills.lock().await;
            let crashes = start_stopped_nodes(directory, None).await?;
            history.add(round, std::mem::take(&mut kills), crashes);
            history.save(&self.dir)?;
        }
        Ok(())
    }

    /// Runs a round after `earlier` messages, samples it, and shows its progress.
    async fn watch_round(
        &self,
        directory: &ClusterDir,
        load: &QueueLoad<TercetQueue>,
        earlier: u64,
    ) -> Result<Round, Error> {
        let mut phases = Box::pin(self.run_phases(load));
        let mut samples = Vec::new();
        let mut before = Reading::take(directory, load).await?;
        let mut last_progress = before.time;

        loop {
            let end = timeout(SAMPLE_INTERVAL, &mut phases).await;
            let now = Reading::take(directory, load).await?;
            let sample = now.since(&before);
            output::note(&format!(
                "{} of {}: {}",
                earlier + now.acknowledged,
                self.messages,
                sample.text()
            ));
            samples.push(sample);

            if sample.sent + sample.acknowledged > 0 {
                last_progress = now.time;
            }

            // A failure ends the round at once, so that no interruption can hide it.
            let longest_gap = load.messages().lock().longest_closed_gap();
            let messages = load.messages().lock().counts(longest_gap, end == Ok(true));
            let has_failed = messages.duplicated + messages.delivered_after_ack > 0
                || last_progress.elapsed() > STALL_TIMEOUT;
            if end.is_ok() || has_failed {
                return Ok(Round { messages, samples });
            }
            before = now;
        }
    }

    /// Returns `false` if the queue has stalled.
    async fn run_phases(&self, load: &QueueLoad<TercetQueue>) -> bool {
        let total = BACKLOGS_PER_ROUND * self.backlog;
        let (_, is_drained) =
            load.end_to_end(until_confirmed(load, total - 2 * self.backlog), MAX_IDLE).await;
        if !is_drained {
            return false;
        }

        load.messages().lock().skip_gap();
        if let Err(error) = load.fill_to(self.backlog, MAX_IDLE).await {
            output::note(&format!("error: the queue has stopped taking sends {error}"));
            return false;
        }

        let (_, is_drained) = load.end_to_end(until_confirmed(load, total), MAX_IDLE).await;
        is_drained
    }
}

/// Creates the queue, or drops what an interrupted round has left in it.
async fn prepare_empty_queue(addresses: Vec<String>) -> Result<(), tercet_client::Error> {
    let client = Client::new(connection::client_config(addresses))?;
    if client.get_queue(QUEUE).await.is_ok() {
        client.purge_queue(QUEUE).await?;
    } else {
        client.create_queue(QUEUE, QueueAttributes::default()).await?;
    }
    Ok(())
}

async fn until_confirmed(load: &QueueLoad<TercetQueue>, count: u64) {
    while load.messages().lock().confirmed() < count {
        sleep(POLL_INTERVAL).await;
    }
}

/// The counters of a round and of the nodes at one moment.
struct Reading {
    time: Instant,
    sent: u64,
    acknowledged: u64,
    nodes: Vec<NodeUsage>,
}

impl Reading {
    async fn take(directory: &ClusterDir, load: &QueueLoad<TercetQueue>) -> Result<Self, Error> {
        let nodes = NodeUsage::of_all(directory).await?;
        let messages = load.messages().lock();
        let sent = messages.confirmed();
        Ok(Self { time: Instant::now(), sent, acknowledged: sent - messages.outstanding(), nodes })
    }

    fn since(&self, before: &Self) -> Sample {
        let memory = self.nodes.iter().filter_map(|node| Some(node.process?.resident_mib()));
        Sample {
            secs: (self.time - before.time).as_secs_f64(),
            sent: self.sent - before.sent,
            acknowledged: self.acknowledged - before.acknowledged,
            backlog: self.sent - self.acknowledged,
            cpu_ms: NodeUsage::cpu_ms_between(&before.nodes, &self.nodes),
            memory_mib: memory.max().unwrap_or(0),
            disk_mib: self.nodes.iter().map(|node| node.disk_mib).max().unwrap_or(0),
        }
    }
}
