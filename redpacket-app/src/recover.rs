//! `redpacket-app server recover`: inspects the data of a stopped node, and makes it a cluster of its own.
//!
//! This is the last resort after a majority of the nodes has lost its data. The node may lack the
//! latest writes, so its shards stay read-only until an audit has passed.

use std::path::PathBuf;

use clap::Parser;
use futures::future::LocalBoxFuture;
use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use redpacket_packets::directory::DirectoryMachine;
use tercet_machine::ShardId;
use tercet_replica::{RecoverCommand, Recovery, StartError};

use crate::sets::SHARDS_PER_SET;
use crate::sets::hosting::is_packet_shard;

/// Make one surviving node a cluster of its own, after a majority was lost for good. Without --yes
/// this only prints what it would do.
#[derive(Clone, Debug, Parser)]
#[command(name = "redpacket-app server recover", version)]
pub struct Recover {
    /// Data directory of the node. The node must be stopped.
    #[arg(long)]
    pub data: PathBuf,
    /// Recover. Data that only the lost nodes had is given up.
    #[arg(long)]
    pub yes: bool,
}

/// Runs the subcommand, and returns the exit code of [`RecoverCommand::run`].
pub fn recover(options: &Recover) -> LocalBoxFuture<'_, u8> {
    let next_step = Some(
        "all shards are read-only until an audit passes: start the node, then run \
         `redpacket-app unlock`",
    );
    let command = RecoverCommand { shards_per_unit: SHARDS_PER_SET, recover_shard, next_step };
    command.run(&options.data, options.yes)
}

fn recover_shard(
    recovery: &mut Recovery,
    id: ShardId,
) -> LocalBoxFuture<'_, Result<(), StartError>> {
    // Each set is read-only until an audit passes. Packet shards hold no money, but they are
    // read-only too, because every claim leads to a credit in the ledger.
    let is_read_only = true;
    if id == ShardId::DIRECTORY {
        Box::pin(recovery.recover::<DirectoryMachine>(id, false))
    } else if is_packet_shard(id) {
        Box::pin(recovery.recover::<PacketsMachine>(id, is_read_only))
    } else {
        Box::pin(recovery.recover::<LedgerMachine>(id, is_read_only))
    }
}
