//! `tercet-bench bystander`: what the worst of one team does to another.
//!
//! ```text
//!  hogs:       alone ─> backoff ─> daily rates ─> midnight ─> schedules ─> filters ─> ...
//!  bystander:  sends through SQS, with a delay and a visibility timeout of 1 s, in each shard
//! ```

mod hogs;
mod watcher;

use std::path::PathBuf;
use std::sync::Arc;

use clap::{ValueEnum as _, value_parser};
use serde_json::json;
use tercet_cli::cluster_dir::ClusterDir;
use tercet_cli::error::Error;
use tercet_cli::local::{LocalClusterOptions, ServerFlags};
use tercet_cli::output::{self, Output};

use self::hogs::{Hog, Hogs};
use self::watcher::{Observations, Watcher};
use crate::goal::Goal;
use crate::temporary_cluster::TemporaryCluster;

/// The shards of the cluster. The bystander has a queue in each.
const SHARDS: u32 = 2;
/// A timer of 1 s must end within this time.
const MAX_TIMER_MS: u64 = 1_500;
const MAX_SEND_P99_MS: u64 = 100;

/// Let one team do its worst, and measure the sends and the timers of another.
///
/// The cluster is made for this. Exits with 0 only if the other team's calls succeed, the 99th
/// percentile of its sends is below 100 ms, and its timers of 1 s end within 1.5 s.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench bystander
  tercet-bench bystander --hogs midnight,filters -o json")]
pub(crate) struct BystanderBenchmark {
    /// What the first team does, in this order [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    hogs: Vec<Hog>,
    /// Messages that become due at once. A quarter as many go into backoff, or have a daily rate.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(512..=100_000_000))]
    messages: u64,
    /// Seconds for which a lasting load runs.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    secs: u64,
    /// The host of the subscribers that never answer. Give a name whose name server is down.
    #[arg(long, default_value = "127.0.0.1")]
    subscriber_host: String,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    flags: ServerFlags,
    /// Output format; json prints one line for each hog.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

impl BystanderBenchmark {
    /// Prints a goal for each hog. Returns whether all are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let options = LocalClusterOptions {
            queue_shards: Some(SHARDS),
            flags: self.flags.clone(),
            ..LocalClusterOptions::default()
        };
        let cluster = TemporaryCluster { parent: self.dir.clone(), options, volume_mib: None };
        let measure = async |directory: &ClusterDir| self.measure(directory).await;
        Box::pin(cluster.run(measure, |is_ok| *is_ok)).await
    }

    async fn measure(&self, directory: &ClusterDir) -> Result<bool, Error> {
        let cluster = directory.cluster()?;
        let hogs = Hogs::connect(self, &cluster).await?;
        let watcher = Arc::new(Watcher::prepare(&cluster, hogs.client()).await?);
        let mut is_ok = true;
        for hog in if self.hogs.is_empty() { Hog::value_variants() } else { &self.hogs } {
            let watch = Arc::clone(&watcher).start()?;
            let work = Box::pin(hogs.run(*hog)).await;
            let seen = watch.finish().await?;
            let work = work?;
            let name = hog.to_possible_value().unwrap_or_default();
            let goal = goal(name.get_name(), &work, &seen);
            is_ok &= goal.is_met;
            output::out(&match self.output {
                Output::Json => json!({"goal": goal, "bystander": seen}).to_string(),
                _ => goal.text(),
            });
        }
        Ok(is_ok)
    }
}

/// `work` says whether the hog itself was served as it should be.
fn goal(name: &str, work: &Goal, seen: &Observations) -> Goal {
    let Observations { sends, longest_timer_ms } = seen;
    let p99_ms = sends.p99_us / 1_000;
    let is_met = work.is_met
        && sends.errors == 0
        && p99_ms < MAX_SEND_P99_MS
        && *longest_timer_ms <= MAX_TIMER_MS;
    let errors = sends.last_error.as_ref().map(|it| format!(", {} errors: {it}", sends.errors));
    let detail = format!(
        "{}; bystander: p99 of sends {p99_ms} ms (goal {MAX_SEND_P99_MS}), longest timer \
         {longest_timer_ms} ms (goal {MAX_TIMER_MS}){}",
        work.detail,
        errors.unwrap_or_default()
    );
    Goal::new(name, is_met, detail)
}

#[cfg(test)]
mod tests {
    use tercet_load::recorder::PhaseResult;

    use super::*;

    #[test]
    fn a_slow_send_an_error_or_a_late_timer_misses_the_goal() {
        let work = Goal::new("", true, String::new());
        for (p99_us, errors, longest_timer_ms, is_met) in [
            (99_000, 0, 1_500, true),
            (100_000, 0, 1_000, false),
            (1_000, 1, 1_000, false),
            (1_000, 0, 1_501, false),
        ] {
            let sends = PhaseResult { p99_us, errors, ..PhaseResult::event("sends") };
            let seen = Observations { sends, longest_timer_ms };
            assert_eq!(goal("hog", &work, &seen).is_met, is_met);
        }
    }
}
