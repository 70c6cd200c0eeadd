//! `redpacket-app recover`: inspects the data of a stopped node, and makes it a cluster of its own.
//!
//! This is the last resort after a majority of the nodes has lost its data. The node may lack the
//! latest writes, so its groups stay read-only until a full audit has passed.

use std::io::Write as _;
use std::path::PathBuf;

use clap::Parser;
use futures::future::LocalBoxFuture;
use ledger::LedgerMachine;
use machine::{FeatureLevel, GroupId};
use packets::PacketsMachine;
use replica::{Inspection, Recovery, StartError};

use crate::limits::PACKET_GROUPS_BASE;

/// Make one surviving node a cluster of its own, after a majority was lost for good. Without --yes
/// this only prints what it would do.
#[derive(Clone, Debug, Parser)]
#[command(name = "redpacket-app recover", version)]
pub struct Recover {
    /// Data directory of the node. The node must be stopped.
    #[arg(long)]
    pub data: PathBuf,
    /// Recover. Data that only the lost nodes had is given up.
    #[arg(long)]
    pub yes: bool,
}

impl Recover {
    /// Parses the command line. Returns `None` if the first argument is not `recover`.
    #[must_use]
    pub fn from_args() -> Option<Self> {
        let is_recover = std::env::args_os().nth(1).is_some_and(|argument| argument == "recover");
        is_recover.then(|| Self::parse_from(std::env::args_os().skip(1)))
    }
}

/// Exit code for a failure.
const FAILED: u8 = 3;

/// Inspects or recovers, and prints the result. Returns the exit code: 0 if recovery is possible or
/// done, 1 if there is nothing to recover or this node cannot be recovered, 3 on failure. A failure
/// before the recovery begins changes nothing.
///
/// The future is boxed, so that its code is not compiled again in the calling crate.
pub fn recover(command: &Recover) -> LocalBoxFuture<'_, u8> {
    Box::pin(run(command))
}

async fn run(command: &Recover) -> u8 {
    let (code, text) = match execute(command).await {
        Ok((is_ok, text)) => (u8::from(!is_ok), text),
        Err(error) => (FAILED, error.to_string()),
    };
    // Ignore write errors: the output may be a closed pipe.
    let _ = if code == 0 {
        writeln!(std::io::stdout(), "{text}")
    } else {
        writeln!(std::io::stderr(), "{text}")
    };
    code
}

/// Returns whether recovery is possible or done, and the text to print.
async fn execute(command: &Recover) -> Result<(bool, String), StartError> {
    let inspection = Inspection::read(&command.data, FeatureLevel::LATEST)?;
    // Only a queue server has a group with this id.
    if inspection.groups.iter().any(|stored| stored.group == GroupId::DIRECTORY) {
        return Err(StartError::Recover("this is not the data of a payment server".to_owned()));
    }
    if !command.yes {
        return Ok(match inspection.refusal() {
            Some(refusal) => (false, format!("{inspection}\nnothing to recover: {refusal}")),
            None => (
                true,
                format!(
                    "{inspection}\nnothing was changed; run with --yes to make this node a cluster"
                ),
            ),
        });
    }
    let mut recovery = Recovery::begin(&command.data, FeatureLevel::LATEST)?;
    for id in recovery.groups() {
        // Each group is read-only until an audit passes. Packet groups hold no money, but they are
        // read-only too, because every claim leads to a credit in the ledger.
        let is_read_only = true;
        if id.0 > PACKET_GROUPS_BASE {
            recovery.recover::<PacketsMachine>(id, is_read_only).await?;
        } else {
            recovery.recover::<LedgerMachine>(id, is_read_only).await?;
        }
    }
    let recovered = recovery.end()?;
    let next_step = "all groups are read-only until a full audit passes: start the node, then run `tercet recover unlock`";
    Ok((true, format!("{inspection}\n{recovered}\n{next_step}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn recovery_fails_in_a_folder_without_data() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        for yes in [false, true] {
            assert_eq!(recover(&Recover { data: folder.path().to_owned(), yes }).await, FAILED);
        }
    }
}
