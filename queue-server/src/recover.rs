//! `tercet server recover`: checks the data of a stopped node, and turns it into a cluster of its
//! own.

use std::path::PathBuf;

use clap::Parser;
use futures::future::LocalBoxFuture;
use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{RecoverCommand, Recovery, StartError};

/// Turn one surviving node into a cluster of its own, after a majority was lost for good. Without
/// --yes it only checks the data.
#[derive(Clone, Debug, Parser)]
#[command(name = "tercet server recover", version)]
pub(crate) struct Recover {
    /// Folder of the node's data. The node must be stopped.
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// Recover. Writes that only the lost nodes had are lost.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Runs the subcommand, and returns the exit code of [`RecoverCommand::run`].
pub(crate) fn recover(options: &Recover) -> LocalBoxFuture<'_, u8> {
    let command = RecoverCommand { shards_per_unit: 1, recover_shard, next_step: None };
    command.run(&options.data, options.yes)
}

fn recover_shard(
    recovery: &mut Recovery,
    id: ShardId,
) -> LocalBoxFuture<'_, Result<(), StartError>> {
    let is_read_only = false;
    match id {
        ShardId::DIRECTORY => Box::pin(recovery.recover::<DirectoryMachine>(id, is_read_only)),
        _ => Box::pin(recovery.recover::<QueueMachine>(id, is_read_only)),
    }
}
