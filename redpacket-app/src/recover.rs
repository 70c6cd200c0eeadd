//! `redpacket-app recover`: inspects the data of a stopped node, and makes it a cluster of its own.
//!
//! This is the last resort after a majority of the nodes has lost its data. The node may lack the
//! latest writes, so its groups stay read-only until an audit has passed.

use std::path::PathBuf;

use clap::Parser;
use futures::future::LocalBoxFuture;
use ledger::LedgerMachine;
use machine::GroupId;
use packets::PacketsMachine;
use replica::{RecoverCommand, Recovery, StartError};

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

/// Runs the subcommand, and returns the exit code of [`RecoverCommand::run`].
pub fn recover(options: &Recover) -> LocalBoxFuture<'_, u8> {
    let next_step = Some(
        "all groups are read-only until an audit passes: start the node, then run \
         `tercet recover unlock`",
    );
    let command = RecoverCommand { has_directory_group: false, recover_group, next_step };
    command.run(&options.data, options.yes)
}

fn recover_group(
    recovery: &mut Recovery,
    id: GroupId,
) -> LocalBoxFuture<'_, Result<(), StartError>> {
    // Each group is read-only until an audit passes. Packet groups hold no money, but they are
    // read-only too, because every claim leads to a credit in the ledger.
    let is_read_only = true;
    if id.0 > PACKET_GROUPS_BASE {
        Box::pin(recovery.recover::<PacketsMachine>(id, is_read_only))
    } else {
        Box::pin(recovery.recover::<LedgerMachine>(id, is_read_only))
    }
}
