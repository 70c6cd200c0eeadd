//! `tercet-bench queue`: throughput and latency of a queue.

use std::time::Duration;

use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_client::{Client, QueueAttributes};
use tercet_load::queue::{QueueLoad, QueueLoadShape};
use tercet_load::tercet_queue::TercetQueue;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tokio::time::sleep;

use crate::settings::LoadSettings;

/// The longest delay of the messages of `--delayed`.
const MAX_DELAY: Duration = Duration::from_secs(365 * 24 * 3600);
/// The consumers of a phase end after this time without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Send messages, receive them, then do both at the same time.
///
/// With a backlog: fill the queue, send to it, receive everything.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench queue --producers 4 --window 64 --secs 10
  tercet-bench queue --rate 2000               latency at a fixed rate
  tercet-bench queue --backlog 1000000         cost of a deep queue")]
pub(crate) struct QueueBenchmark {
    #[command(flatten)]
    load: LoadSettings,
    /// Clients that receive; 0 = as many as producers.
    #[arg(long, default_value_t = 0)]
    consumers: u16,
    /// Bytes of a message.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(32..=1_048_576))]
    size: u32,
    /// Messages that are in the queue before anything is measured.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=50_000_000))]
    backlog: Option<u64>,
    /// Give the messages of the backlog random delays of up to a year, and measure only the
    /// filling.
    #[arg(long, requires = "backlog")]
    delayed: bool,
}

impl QueueBenchmark {
    /// Creates a queue, measures, and deletes the queue. Returns `false` if no operation succeeded
    /// in one of the phases.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        if self.load.batch() > MAX_MESSAGES_PER_CALL {
            let text = format!("a call has at most {MAX_MESSAGES_PER_CALL} messages");
            return Err(Error::Other(text));
        }
        let cluster = ClusterDir::open(&self.load.dir)?.cluster()?;
        let (client, queue) = create_queue(&cluster, "bench").await?;
        let result = tokio::select! {
            result = Box::pin(self.measure(&cluster, &queue)) => result,
            interrupted = interruption() => Err(interrupted),
        };
        // The queue is deleted even after an interrupt. Only another interrupt cancels that.
        tokio::select! {
            deleted = client.delete_queue(&queue) => deleted.map_err(Error::call("delete queue"))?,
            interrupted = interruption() => return Err(interrupted),
        }
        result
    }

    async fn measure(&self, cluster: &ClusterFile, queue: &str) -> Result<bool, Error> {
        let producers = self.load.shape();
        let consumers = if self.consumers == 0 { producers.clients } else { self.consumers.into() };
        let size = usize::try_from(self.size).unwrap_or(usize::MAX);
        let shape = QueueLoadShape {
            producers,
            consumers,
            batch: self.load.batch(),
            size,
            waits_for_consumers: true,
        };
        let delay = if self.delayed { MAX_DELAY } else { Duration::ZERO };
        let clients = connect(cluster, queue, producers.clients.max(consumers), delay)?;
        let servers = cluster.of(NodeKind::Queue).iter().map(|node| node.pid).collect();
        let load = QueueLoad::new(clients, shape, servers);
        if let Some(backlog) = self.backlog {
            let has_filled = self.load.print(&load.fill(backlog).await);
            if self.delayed {
                return Ok(has_filled);
            }
        }
        // The `async` block delays the start of the timer until it is first polled, which is after
        // the warm-up.
        let timer = || async { sleep(self.load.duration()).await };
        let has_sent = self.load.print(&load.send("send", timer()).await);
        let has_received = self.load.print(&load.drain("receive").await);
        if self.backlog.is_some() {
            return Ok(has_sent && has_received);
        }
        let (end_to_end, _) = load.end_to_end(timer(), IDLE_TIMEOUT).await;
        Ok(self.load.print(&end_to_end) && has_sent && has_received)
    }
}

/// Creates a queue with a new name that begins with `prefix`.
pub(crate) async fn create_queue(
    cluster: &ClusterFile,
    prefix: &str,
) -> Result<(Client, String), Error> {
    let config = connection::client_config(cluster.addresses(NodeKind::Queue));
    let client = Client::new(config).map_err(Error::call("queue"))?;
    let queue = format!("{prefix}-{:08x}", rand::random::<u32>());
    let created = client.create_queue(&queue, QueueAttributes::default());
    created.await.map_err(Error::call("create queue"))?;
    Ok((client, queue))
}

/// Clients of a queue, each with its own connections.
pub(crate) fn connect(
    cluster: &ClusterFile,
    queue: &str,
    count: usize,
    max_delay: Duration,
) -> Result<Vec<TercetQueue>, Error> {
    let connect = |_| {
        let config = connection::client_config(cluster.addresses(NodeKind::Queue));
        let client = TercetQueue::new(config, queue).map_err(Error::call("queue"))?;
        Ok(client.with_delays(max_delay))
    };
    (0..count).map(connect).collect()
}
