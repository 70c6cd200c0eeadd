//! `queue-server recover`: checks the data of a stopped node, and turns it into a cluster of its
//! own.
//!
//! Invariant: without `--yes` nothing is changed.

use std::io::Write as _;
use std::path::PathBuf;

use clap::Parser;
use futures::future::LocalBoxFuture;
use machine::{FeatureLevel, GroupId};
use queue_core::{DirectoryMachine, QueueMachine};
use replica::{Inspection, Recovery, StartError};

/// Turn one surviving node into a cluster of its own, after a majority was lost for good. Without
/// --yes it only checks the data.
#[derive(Clone, Debug, Parser)]
#[command(name = "queue-server recover", version)]
pub struct Recover {
    /// Folder of the node's data. The node must be stopped.
    #[arg(long)]
    pub data: PathBuf,
    /// Recover. Writes that only the lost nodes had are lost.
    #[arg(long)]
    pub yes: bool,
}

impl Recover {
    /// Parses the command line if its first argument is `recover`.
    #[must_use]
    pub fn from_args() -> Option<Self> {
        let is_recover = std::env::args_os().nth(1).is_some_and(|word| word == "recover");
        is_recover.then(|| Self::parse_from(std::env::args_os().skip(1)))
    }
}

/// Exit code: the data could not be read, or the recovery failed.
const EXIT_FAILED: u8 = 3;
/// Exit code: there is nothing to recover, or this node cannot be recovered.
const EXIT_NOT_RECOVERABLE: u8 = 1;

/// Checks the data or recovers it, and prints the result. Returns an exit code, as `tercet` does: 0
/// if recovery is possible or has succeeded; 1 if there is nothing to recover, or this node cannot
/// be recovered; 3 on a failure, which leaves the data unchanged unless the recovery had already
/// begun.
///
/// Boxed for the same reason as [`crate::run`].
pub fn recover(command: &Recover) -> LocalBoxFuture<'_, u8> {
    Box::pin(run_and_print(command))
}

async fn run_and_print(command: &Recover) -> u8 {
    let (code, text) = match check_or_recover(command).await {
        Ok(code_and_text) => code_and_text,
        Err(error) => (EXIT_FAILED, error.to_string()),
    };
    // A failure to print cannot be reported.
    let _ = if code == 0 {
        writeln!(std::io::stdout(), "{text}")
    } else {
        writeln!(std::io::stderr(), "{text}")
    };
    code
}

/// Returns the exit code and the text to print.
async fn check_or_recover(command: &Recover) -> Result<(u8, String), StartError> {
    let inspection = Inspection::read(&command.data, FeatureLevel::LATEST)?;
    if !inspection.groups.iter().any(|inspected| inspected.group == GroupId::DIRECTORY) {
        return Err(StartError::Recover(format!(
            "{} is not the data folder of a queue node; check --data",
            command.data.display()
        )));
    }
    if !command.yes {
        return Ok(match inspection.refusal() {
            Some(refusal) => {
                (EXIT_NOT_RECOVERABLE, format!("{inspection}\nnothing to recover: {refusal}"))
            }
            None => (
                0,
                format!(
                    "{inspection}\nnothing was changed; --yes makes this node a cluster of its own"
                ),
            ),
        });
    }
    let mut recovery = Recovery::begin(&command.data, FeatureLevel::LATEST)?;
    let is_read_only = false;
    for id in recovery.groups() {
        match id {
            GroupId::DIRECTORY => recovery.recover::<DirectoryMachine>(id, is_read_only).await?,
            id => recovery.recover::<QueueMachine>(id, is_read_only).await?,
        }
    }
    let recovered = recovery.end()?;
    Ok((0, format!("{inspection}\n{recovered}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_folder_without_data_fails() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        for yes in [false, true] {
            assert_eq!(
                recover(&Recover { data: folder.path().to_owned(), yes }).await,
                EXIT_FAILED
            );
        }
    }
}
