//! The subcommand `recover` of both servers: checks the data of a stopped node, and turns it into a
//! cluster of its own (see [`crate::recover`]).
//!
//! Invariant: without `--yes` nothing is changed.

use std::io::Write as _;
use std::path::Path;

use futures::future::LocalBoxFuture;
use tercet_machine::{FeatureLevel, ShardId};

use crate::errors::StartError;
use crate::recover::{Inspection, Recovery};

/// Exit code: there is nothing to recover, or this node cannot be recovered.
const EXIT_NOT_RECOVERABLE: u8 = 1;
/// Exit code: the data could not be read, or the recovery failed.
const EXIT_FAILED: u8 = 3;

/// Calls [`Recovery::recover`] with the state machine of a shard.
pub type RecoverShard = fn(&mut Recovery, ShardId) -> LocalBoxFuture<'_, Result<(), StartError>>;

/// The subcommand `recover` of one kind of server.
#[derive(Clone, Copy, Debug)]
pub struct RecoverCommand {
    /// See [`crate::RaftNodeConfig::shards_per_unit`]. It identifies the data of another kind of
    /// server.
    pub shards_per_unit: u32,
    /// Recovers one shard.
    pub recover_shard: RecoverShard,
    /// A line for the operator, printed after a recovery.
    pub next_step: Option<&'static str>,
}

impl RecoverCommand {
    /// Checks the data, recovers it if `is_confirmed`, and prints the result. Returns the exit
    /// code: 0 if a recovery is possible or has succeeded; 1 if the check alone finds nothing to
    /// recover, or that this node cannot be recovered; 3 on a failure, which leaves the data
    /// unchanged unless the recovery had already begun.
    ///
    /// The future is boxed, so that its code is not compiled again in the calling crate.
    pub fn run(self, data_dir: &Path, is_confirmed: bool) -> LocalBoxFuture<'_, u8> {
        Box::pin(async move {
            let result = self.check_or_recover(data_dir, is_confirmed).await;
            let (code, text) = result.unwrap_or_else(|error| (EXIT_FAILED, error.to_string()));
            // A failure to print cannot be reported.
            let _ = if code == 0 {
                writeln!(std::io::stdout(), "{text}")
            } else {
                writeln!(std::io::stderr(), "{text}")
            };
            code
        })
    }

    /// Returns the exit code and the text to print.
    async fn check_or_recover(
        self,
        data_dir: &Path,
        is_confirmed: bool,
    ) -> Result<(u8, String), StartError> {
        let inspection = Inspection::read(data_dir, FeatureLevel::LATEST)?;
        if ![0, self.shards_per_unit].contains(&inspection.topology.shards_per_unit) {
            return Err(StartError::Recover(format!(
                "{} is not a data directory of this kind of server; check --data",
                data_dir.display()
            )));
        }
        if !is_confirmed {
            let advice = "--yes makes this node a cluster of its own";
            return Ok(match inspection.refusal() {
                Some(refusal) => {
                    (EXIT_NOT_RECOVERABLE, format!("{inspection}\nnothing to recover: {refusal}"))
                }
                None => (0, format!("{inspection}\nnothing was changed; {advice}")),
            });
        }
        let mut recovery = Recovery::begin(data_dir, FeatureLevel::LATEST)?;
        for id in recovery.shards() {
            (self.recover_shard)(&mut recovery, id).await?;
        }
        let mut lines = vec![inspection.to_string(), recovery.end()?.to_string()];
        lines.extend(self.next_step.map(str::to_owned));
        Ok((0, lines.join("\n")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_folder_without_data_fails() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let command = RecoverCommand {
            shards_per_unit: 1,
            recover_shard: |_, _| panic!("the folder has no shard"),
            next_step: None,
        };
        for is_confirmed in [false, true] {
            assert_eq!(command.run(folder.path(), is_confirmed).await, EXIT_FAILED);
        }
    }
}
