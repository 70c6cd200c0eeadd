//! `tercet recover`: disaster recovery. After a majority of the nodes is lost for good, no
//! shard can elect a leader. This command turns one surviving node into a cluster of its own.
//!
//! ```text
//!  recover run       runs the server's own `recover` on the data of the stopped node
//!  recover unlock    the restarted payment server is read-only until this audit passes
//! ```
//!
//! The surviving node needs a replica of every shard. In a large cluster there may be no such node.
//! Then the recovery is refused, and the cluster must be restored from a backup.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use tokio::process::Command;

use crate::cluster_dir::NodeKind;
use crate::error::Error;
use crate::local;
use crate::output::{Confirmation, Output, Record, note};
use crate::target::CommonOptions;

/// The subdirectory of shard 0. Only the data directory of a queue node has it.
const SHARD_0_SUBDIRECTORY: &str = "shard-0";

/// Commands of `tercet recover`.
#[derive(Debug, Subcommand)]
pub(crate) enum RecoverCommand {
    /// Turn a stopped node into a cluster of its own. Shows what is lost, and changes nothing
    /// without a confirmation.
    #[command(after_help = "Examples:
  tercet recover run --data /var/lib/tercet/queue
  tercet recover run 3 --dir /var/tmp/test")]
    Run {
        /// Name of a node of the local cluster. The other nodes of its kind are removed.
        #[arg(required_unless_present = "data", conflicts_with = "data")]
        node: Option<String>,
        /// Data directory of a stopped node on this machine.
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: RecoverCommand) -> Result<bool, Error> {
    match command {
        RecoverCommand::Run { data: Some(data), confirmation, .. } => {
            let kind = if data.join(SHARD_0_SUBDIRECTORY).exists() {
                NodeKind::Queue
            } else {
                NodeKind::App
            };
            let outcome = recover(options.output, kind, &data, confirmation).await?;
            Ok(outcome != Outcome::Impossible)
        }
        RecoverCommand::Run { node, confirmation, .. } => {
            recover_local(options, &node.unwrap_or_default(), confirmation).await
        }
    }
}

/// Result of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The node is a cluster of its own.
    Recovered,
    /// Nothing was changed, because it was not confirmed.
    DryRun,
    /// The node has nothing to recover, or cannot continue alone.
    Impossible,
}

/// Recovers a node of a local cluster, and removes the lost nodes from its list. Their data stays.
async fn recover_local(
    options: &CommonOptions,
    node: &str,
    confirmation: Confirmation,
) -> Result<bool, Error> {
    let directory = options.cluster.local()?;
    let _lock = directory.lock()?;
    let mut cluster = directory.cluster()?;
    let kind = cluster.find(node)?.0;
    let running = local::running_nodes(&directory, &cluster, kind);
    let is_dry_run = !confirmation.yes && !Confirmation::is_possible();
    if !is_dry_run && let Some(other) = running.iter().find(|other| *other != node) {
        let advice = "recover only after the other nodes are lost for good";
        return Err(Error::Other(format!("node {other} is running; {advice}")));
    }
    let outcome = recover(options.output, kind, &directory.data(node), confirmation).await?;
    if outcome == Outcome::Recovered {
        cluster.of_mut(kind).retain(|entry| entry.node == node);
        directory.write(&cluster)?;
    }
    Ok(outcome != Outcome::Impossible)
}

/// Recovers a node if that is confirmed, and prints the result.
async fn recover(
    output: Output,
    kind: NodeKind,
    data: &Path,
    confirmation: Confirmation,
) -> Result<Outcome, Error> {
    let (mut outcome, mut report) = run_server_recovery(kind, data, confirmation.yes).await?;
    if outcome == Outcome::DryRun && Confirmation::is_possible() {
        note(&report);
        confirmation.confirm("Recover this node? All other nodes of its kind are lost.")?;
        (outcome, report) = run_server_recovery(kind, data, true).await?;
    }
    let record = Record::default()
        .with("ok", outcome != Outcome::Impossible)
        .with("recovered", outcome == Outcome::Recovered)
        .with("report", report.as_str());
    output.result(&report, &record);
    if outcome == Outcome::DryRun {
        note("confirm it with --yes");
    }
    Ok(outcome)
}

/// Runs the `recover` command of the server's binary, because only the server can read its data.
/// Unless `is_confirmed`, that command only shows what would be lost. Returns the outcome and the
/// server's report.
async fn run_server_recovery(
    kind: NodeKind,
    data: &Path,
    is_confirmed: bool,
) -> Result<(Outcome, String), Error> {
    let binary = local::binary(kind)?;
    let mut command = Command::new(&binary);
    command.args(["server", "recover", "--data"]).arg(data).args(is_confirmed.then_some("--yes"));
    let output = command.output().await.map_err(Error::on(&binary))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    match output.status.code() {
        Some(0) if is_confirmed => Ok((Outcome::Recovered, text(&output.stdout))),
        Some(0) => Ok((Outcome::DryRun, text(&output.stdout))),
        Some(1) => Ok((Outcome::Impossible, text(&output.stderr))),
        _ => Err(Error::Other(text(&output.stderr))),
    }
}
