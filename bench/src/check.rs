//! `tercet-bench check`: loads that run while the scripts in `cluster/chaos` inject faults.
//!
//! `check messages` verifies that no message is lost, duplicated (stored or consumed twice) or
//! delivered again after its acknowledgement. `check payments` verifies that every payment is
//! booked exactly once.

use std::time::{Duration, Instant};

use clap::Subcommand;
use redpacket_demo::outage::{TestAccount, longest_outage};
use redpacket_demo::users::SmallLoad;
use serde_json::json;
use tercet_cli::cluster_dir::{ClusterDir, DirOption, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interrupts;
use tercet_cli::output::{self, Output, Progress};
use tercet_load::engine::LoadShape;
use tercet_load::messages::MessageSummary;
use tercet_load::queue::{QueueLoad, QueueLoadShape};
use tercet_load::tercet_queue::{DEFAULT_LEASE_S, TercetQueue};
use tokio::signal::unix::Signal;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::queue_benchmark::{connect, create_queue};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The subcommands of `tercet-bench check`.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  tercet-bench check messages --secs 60     exit 0 only if every message is accounted for
  tercet-bench check payments --secs 60     exit 0 only if every payment arrived exactly once
  cluster/chaos/kill --times 10             a fault to run at the same time")]
pub(crate) enum Check {
    /// Send and receive messages, then account for each: lost, duplicated, delivered after its ack.
    Messages(MessageCheck),
    /// Let simulated users send and open red packets, then check every account and run the audit.
    Payments(PaymentCheck),
}

/// Sends and receives messages, and accounts for each.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MessageCheck {
    #[command(flatten)]
    dir: DirOption,
    /// Duration of the load; SIGINT ends it earlier. Units: seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Continue, even after SIGINT, until the queue has confirmed this number of messages.
    #[arg(long, default_value_t = 0)]
    messages: u64,
    /// Messages per second of all producers; 0 = as many as possible.
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// Number of clients that send, and also of clients that receive.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Messages per call.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=128))]
    batch: u16,
    /// Bytes of a message.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(32..))]
    size: u16,
    /// Lease of a delivered message. A delivery that a fault interrupts is repeated after this
    /// time. Units: seconds.
    #[arg(long, default_value_t = DEFAULT_LEASE_S)]
    #[arg(value_parser = clap::value_parser!(u64).range(4..=120))]
    lease_secs: u64,
    /// After the load, fail if the queue is not empty and delivers nothing for this long. Units:
    /// seconds.
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    drain_secs: u64,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// Lets simulated users pay each other, and accounts for each payment.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PaymentCheck {
    #[command(flatten)]
    dir: DirOption,
    /// Duration of the load; SIGINT ends it earlier. Units: seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Seed of the random choices. Ids and timing differ between two runs all the same.
    #[arg(long)]
    seed: Option<u64>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

impl Check {
    /// Runs the load. Returns whether every message or payment is correct.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        match self {
            Self::Messages(check) => check.run().await,
            Self::Payments(check) => check.run().await,
        }
    }
}

impl MessageCheck {
    async fn run(&self) -> Result<bool, Error> {
        // Time in which the queue cannot be created counts as an outage.
        let (mut interrupts, start) = (interrupts()?, Instant::now());
        let cluster = ClusterDir::open(&self.dir)?.cluster()?;
        let (client, queue) = create_queue(&cluster, "check").await?;
        let (clients, batch) = (usize::from(self.clients), usize::from(self.batch));
        // `--rate` counts messages, but `LoadShape::rate` counts calls.
        let rate = self.rate.div_ceil(u64::from(self.batch));
        let shape = QueueLoadShape {
            producers: LoadShape { clients, window: 1, rate },
            consumers: clients,
            batch,
            size: self.size.into(),
            // After a consumer has failed, its messages are delivered again only when their leases
            // expire.
            waits_for_consumers: false,
        };
        let servers = cluster.of(NodeKind::Queue).iter().map(|node| node.pid).collect();
        let connections = connect(&cluster, &queue, clients, Duration::ZERO)?;
        let lease = Duration::from_secs(self.lease_secs);
        let connections = connections.into_iter().map(|client| client.with_lease(lease)).collect();
        let load = QueueLoad::new(connections, shape, servers);
        load.messages().lock().restart_gap(start);

        let (mut longest_gap, mut is_aborted) = (Duration::ZERO, false);
        let until = async {
            is_aborted = self.wait_for_end(&load, &mut interrupts).await.is_err();
            longest_gap = load.messages().lock().longest_gap();
        };
        let max_idle = Duration::from_secs(self.drain_secs);
        let (_, is_drained) = Box::pin(load.end_to_end(until, max_idle)).await;
        if is_aborted {
            return Err(Error::Interrupted);
        }
        let counts = load.messages().lock().counts(longest_gap, is_drained);
        output::out(&if self.output == Output::Json {
            serde_json::to_string(&counts).unwrap_or_default()
        } else {
            describe(&counts)
        });
        if counts.is_correct() {
            // After a failed check, the queue is kept as evidence.
            client.delete_queue(&queue).await.map_err(Error::call("delete queue"))?;
        }
        Ok(counts.is_correct())
    }

    /// Waits until the load has run long enough and enough messages are confirmed. The first SIGINT
    /// counts as the end of `--secs`; the second one returns `Error::Interrupted`.
    async fn wait_for_end(
        &self,
        load: &QueueLoad<TercetQueue>,
        interrupts: &mut Signal,
    ) -> Result<(), Error> {
        let (start, mut progress, mut is_time_up) = (Instant::now(), Progress::default(), false);
        let duration = Duration::from_secs(self.secs);
        loop {
            let confirmed = load.messages().lock().confirmed();
            progress.show(&format!("{} s: {confirmed} confirmed", start.elapsed().as_secs()));
            is_time_up |= start.elapsed() >= duration;
            if is_time_up && confirmed >= self.messages {
                return Ok(());
            }
            let remaining = duration.saturating_sub(start.elapsed());
            let pause =
                if is_time_up { PROGRESS_INTERVAL } else { PROGRESS_INTERVAL.min(remaining) };
            tokio::select! {
                () = sleep(pause) => {}
                _ = interrupts.recv() => {
                    if std::mem::replace(&mut is_time_up, true) {
                        return Err(Error::Interrupted);
                    }
                }
            }
        }
    }
}

fn describe(counts: &MessageSummary) -> String {
    let MessageSummary { sent, confirmed, unknown, consumed, redelivered, .. } = counts;
    let MessageSummary {
        lost, duplicated, delivered_after_ack, longest_gap_ms, is_drained, ..
    } = counts;
    let summary = if counts.is_correct() { "every message is accounted for" } else { "ERROR" };
    let note = if *is_drained { "" } else { "; the queue is not empty" };
    format!(
        "{summary}{note}\n  sent {sent}, confirmed {confirmed}, no reply {unknown}\n  \
         consumed {consumed}, redelivered {redelivered}\n  \
         lost {lost}, duplicated {duplicated}, delivered after ack {delivered_after_ack}\n  \
         longest time without a confirmed send: {longest_gap_ms} ms"
    )
}

impl PaymentCheck {
    async fn run(&self) -> Result<bool, Error> {
        let (mut interrupts, stop) = (interrupts()?, Notify::new());
        let cluster = ClusterDir::open(&self.dir)?.cluster()?;
        let account = TestAccount::open(&cluster).await?;
        let load = async {
            let load = SmallLoad::start(&cluster, self.seed.unwrap_or_else(rand::random)).await?;
            let end = timeout(Duration::from_secs(self.secs), stop.notified());
            let (_, outage) = longest_outage(async || account.write().await, end).await;
            Ok::<_, Error>((load.finish(&cluster).await?, outage))
        };
        let interrupted_twice = async {
            interrupts.recv().await;
            stop.notify_one();
            interrupts.recv().await;
        };
        let (result, outage) = tokio::select! {
            load_result = Box::pin(load) => load_result?,
            () = interrupted_twice => return Err(Error::Interrupted),
        };
        let outage_ms = outage.as_millis();
        if self.output == Output::Json {
            let mut json = result.json();
            json["longest_gap_ms"] = json!(outage_ms);
            output::out(&json.to_string());
        } else {
            let (sent, queued, arrived) =
                (result.sent_text(), result.queued_text(), result.arrived_text());
            output::out(&format!("{sent}\n{queued}\n{arrived}"));
            output::out(&format!("Longest time without a write to the ledger: {outage_ms} ms"));
        }
        Ok(result.errors().is_empty())
    }
}
