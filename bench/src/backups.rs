//! `tercet-bench backups`: what scheduled backups cost a deep queue, and what the loss of all disks
//! does.
//!
//! ```text
//!  fill ─> sends without backups ─> sends with backups ─> destroy all disks ─> restore
//! ```
//! The nodes are restarted before both phases of sends, so that their caches are alike.

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use rustix::process::Signal;
use serde_json::{Value, json};
use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::{self, LocalClusterOptions, ServerFlags};
use tercet_cli::output::{self, Output};
use tercet_cli::{connection, units};
use tercet_client::{Client, NewMessage, QueueAttributes, Receive};
use tercet_load::engine::LoadShape;
use tercet_load::queue::{QueueLoad, QueueLoadShape};
use tercet_load::recorder::PhaseResult;
use tercet_load::tercet_queue::TercetQueue;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tokio::time::{Instant, sleep, sleep_until};

use crate::backlog::operate_with;
use crate::goal::Goal;
use crate::queue_benchmark::connect;
use crate::temporary_cluster::TemporaryCluster;

const QUEUE: &str = "backlog";
/// The clients of the queue, and the calls in flight of each while it is filled.
const CLIENTS: usize = 2;
const WINDOW: usize = 4;
/// A queue that accepts nothing for this long is given up, and so is a backup that does not come.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The goals: how much the p99 of a send may rise, and the longest loss and outage.
const MAX_P99_PERCENT: u64 = 150;
const MAX_LOST_SECS: u64 = 90;
const MAX_RESTORE_TIME: Duration = Duration::from_secs(60);

/// Back a deep queue up every minute under load, destroy all disks, and restore it.
///
/// The cluster is made for this. Exits with 0 only if backups raise the p99 of a send by at most a
/// half, at most 90 s of writes are lost, and the new cluster serves within 60 s.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench backups
  tercet-bench backups --target s3://backups/bench     the AWS_ variables configure the bucket")]
pub(crate) struct BackupBenchmark {
    /// Messages of the backlog, rounded up to whole calls.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    messages: u64,
    /// Bytes of a message.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(32..=4096))]
    size: u16,
    /// Further messages per second, each in its own call.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Seconds from one backup to the next.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=3600))]
    interval_secs: u64,
    /// Length of each of the two phases of sends.
    #[arg(long, default_value = "3m", value_name = "DURATION", value_parser = units::duration)]
    phase: Duration,
    /// A target without backups; the new ones stay there [default: a directory beside the nodes].
    #[arg(long)]
    target: Option<String>,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    flags: ServerFlags,
    /// Output format; json prints one line.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

impl BackupBenchmark {
    /// Prints the measurements and the goals. Returns whether all goals are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let options = LocalClusterOptions {
            queue_shards: Some(1),
            flags: self.flags.clone(),
            ..LocalClusterOptions::default()
        };
        let cluster = TemporaryCluster { parent: self.dir.clone(), options, volume_mib: None };
        let measure = async |directory: &ClusterDir| self.measure(directory).await;
        Box::pin(cluster.run(measure, |is_ok| *is_ok)).await
    }

    fn load(
        &self,
        directory: &ClusterDir,
        rate: u64,
        batch: usize,
    ) -> Result<QueueLoad<TercetQueue>, Error> {
        let clients = connect(&directory.cluster()?, QUEUE, CLIENTS, Duration::ZERO)?;
        let producers = LoadShape { clients: CLIENTS, window: WINDOW, rate };
        let shape = QueueLoadShape {
            producers,
            consumers: 0,
            batch,
            size: self.size.into(),
            waits_for_consumers: false,
        };
        Ok(QueueLoad::new(clients, shape, Vec::new()))
    }

    async fn measure(&self, directory: &ClusterDir) -> Result<bool, Error> {
        let beside = || directory.path().join("backups").display().to_string();
        let target = self.target.clone().unwrap_or_else(beside);
        client(directory)?
            .create_queue(QUEUE, QueueAttributes::default())
            .await
            .map_err(Error::call("create queue"))?;
        let fill = self.load(directory, 0, MAX_MESSAGES_PER_CALL)?;
        fill.fill_to(self.messages, STALL_TIMEOUT).await.map_err(Error::call("fill"))?;

        restart(directory, &[]).await?;
        let until = async { sleep(self.phase).await };
        let without = self.load(directory, self.rate, 1)?.send("without backups", until).await;

        let interval = format!("{}s", self.interval_secs);
        restart(
            directory,
            &[("TERCET_BACKUP_TARGET", &target), ("TERCET_BACKUP_INTERVAL", &interval)],
        )
        .await?;
        wait_for_backup(directory).await?;
        let mut ended = Ok(());
        let until = async { ended = self.wait_for_worst_moment(directory).await };
        let with = self.load(directory, self.rate, 1)?.send("with backups", until).await;
        ended?;

        let stored = message_count(&client(directory)?).await?;
        destroy_all_disks(directory).await?;
        let began = Instant::now();
        let restored = restore(directory, &target).await?;
        let restore_time = began.elapsed();
        let list = operate_with(directory, &["backup", "list", &target], &[]).await?;
        Ok(self.report(
            [&without, &with],
            stored.saturating_sub(restored),
            restore_time,
            &String::from_utf8_lossy(&list),
        ))
    }

    /// Returns after the phase, when the next backup is due. A disaster then loses the most.
    async fn wait_for_worst_moment(&self, directory: &ClusterDir) -> Result<(), Error> {
        sleep(self.phase).await;
        let age = wait_for_backup(directory).await?;
        sleep_until(
            Instant::now()
                + Duration::from_secs(self.interval_secs).saturating_sub(age + POLL_INTERVAL),
        )
        .await;
        Ok(())
    }

    fn report(
        &self,
        phases: [&PhaseResult; 2],
        lost: u64,
        restore_time: Duration,
        backups: &str,
    ) -> bool {
        let [without, with] = phases;
        let lost_secs = lost.div_ceil(self.rate);
        let goals = [
            Goal::new(
                "p99 of a send",
                with.errors == 0 && with.p99_us * 100 <= without.p99_us * MAX_P99_PERCENT,
                format!(
                    "{} us without backups, {} us with them; {} errors",
                    without.p99_us, with.p99_us, with.errors
                ),
            ),
            Goal::new(
                "lost writes",
                lost_secs <= MAX_LOST_SECS,
                format!("{lost} messages, or {lost_secs} s"),
            ),
            Goal::new(
                "restore",
                restore_time <= MAX_RESTORE_TIME,
                format!("the new cluster served after {:.1} s", restore_time.as_secs_f64()),
            ),
        ];
        let is_ok = goals.iter().all(|goal| goal.is_met);
        if self.output == Output::Json {
            let restore_secs = restore_time.as_secs_f64();
            output::out(&json!({"ok": is_ok, "phases": phases, "lost_secs": lost_secs, "restore_secs": restore_secs, "goals": goals}).to_string());
        } else {
            output::out(&[without.text(), with.text(), backups.to_owned()].join("\n"));
            goals.iter().for_each(|goal| output::out(&goal.text()));
        }
        is_ok
    }
}

fn client(directory: &ClusterDir) -> Result<Client, Error> {
    let config = connection::client_config(directory.cluster()?.addresses(NodeKind::Queue));
    Client::new(config).map_err(Error::call("queue"))
}

async fn message_count(client: &Client) -> Result<u64, Error> {
    let queue = client.get_queue(QUEUE).await.map_err(Error::call("count the messages"))?;
    Ok(queue.counters.unwrap_or_default().visible)
}

async fn restart(directory: &ClusterDir, variables: &[(&str, &str)]) -> Result<(), Error> {
    local::stop_all(directory).await?;
    operate_with(directory, &["dev", "up"], variables).await?;
    operate_with(directory, &["cluster", "status", "--wait", "5m"], &[]).await.map(drop)
}

/// Waits until there is a backup, and returns its age.
async fn wait_for_backup(directory: &ClusterDir) -> Result<Duration, Error> {
    let deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let health =
            operate_with(directory, &["cluster", "status", "--wait", "1m", "-o", "json"], &[])
                .await?;
        let health: Value = serde_json::from_slice(&health).unwrap_or_default();
        let backup = &health["backup"];
        if backup["number"].as_u64() > Some(0) {
            return Ok(Duration::from_millis(backup["age_ms"].as_u64().unwrap_or(0)));
        } else if backup["error"] != "" || Instant::now() > deadline {
            return Err(Error::Other(format!("the cluster takes no backup: {backup}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn destroy_all_disks(directory: &ClusterDir) -> Result<(), Error> {
    let nodes = directory.cluster()?.queue;
    for entry in &nodes {
        local::kill_node(directory, &entry.node, Signal::KILL).await?;
    }
    local::stop_all(directory).await?;
    nodes
        .iter()
        .map(|entry| directory.data(&entry.node))
        .try_for_each(|data| std::fs::remove_dir_all(&data).map_err(Error::on(&data)))
}

/// Returns the number of restored messages, once the new cluster has accepted one and delivered
/// one.
async fn restore(directory: &ClusterDir, target: &str) -> Result<u64, Error> {
    let list =
        operate_with(directory, &["backup", "list", target, "--last=1", "-o", "json"], &[]).await?;
    let list: Value = serde_json::from_slice(&list).unwrap_or_default();
    let backup = list[0]["backup"].as_str().unwrap_or_default();
    operate_with(directory, &["dev", "up"], &[("TERCET_RESTORE", backup)]).await?;
    let client = client(directory)?;
    let restored = message_count(&client).await?;
    let message = NewMessage { body: "after the restore".into(), ..NewMessage::default() };
    client.send(QUEUE, vec![message]).await.map_err(Error::call("send"))?;
    let received =
        client.receive(QUEUE, Receive::default()).await.map_err(Error::call("receive"))?;
    if received.is_empty() {
        return Err(Error::Other("the restored queue delivers nothing".to_owned()));
    }
    Ok(restored)
}
