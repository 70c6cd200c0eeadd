//! The operator's commands of `redpacket-app`. Those for nodes and backups are in `tercet`, and
//! serve both programs.

mod account;
pub mod app;
pub mod audit;
mod degrade;
mod ledger;
mod money;
mod set;
#[cfg(test)]
mod tests;
mod unlock;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use tercet_cli::target::CommonOptions;

use crate::account::AccountCommand;
use crate::audit::AuditArgs;
use crate::degrade::DegradeCommand;
use crate::ledger::LedgerCommand;
use crate::set::SetCommand;
use crate::unlock::UnlockArgs;

/// The payment system for red packets: its server, and the commands that operate it.
#[derive(Debug, Parser)]
#[command(name = "redpacket-app", version, max_term_width = 100, arg_required_else_help = true)]
struct Args {
    #[command(flatten)]
    options: CommonOptions,
    #[command(subcommand)]
    command: AppCommand,
}

#[derive(Debug, Subcommand)]
enum AppCommand {
    /// Accounts of the ledger.
    #[command(subcommand)]
    Account(AccountCommand),
    /// Audit of the ledger, and credits in suspense.
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// Check the ledger's invariants. Exits with 1 if one is broken.
    #[command(after_help = "Example: redpacket-app audit --server 10.0.0.1:7401")]
    Audit(AuditArgs),
    /// Sets: a ledger shard and a packet shard on the same nodes.
    #[command(subcommand)]
    Set(SetCommand),
    /// Turn features of the app off under overload.
    #[command(subcommand)]
    Degrade(DegradeCommand),
    /// Make recovered sets writable, or list what they have lost. Exits with 1 if one stays
    /// read-only.
    #[command(after_help = "Example: redpacket-app unlock --book")]
    Unlock(UnlockArgs),
}

/// The operator's commands.
#[must_use]
pub fn command_line() -> clap::Command {
    Args::command()
}

/// Runs a command of [`command_line`]. Fails only if `matches` is not of that command line.
pub fn run(matches: &clap::ArgMatches) -> Result<ExitCode, clap::Error> {
    let Args { options, command } = Args::from_arg_matches(matches)?;
    let credentials = options.cluster.credentials.clone();

    Ok(tercet_cli::run_command(credentials, tercet_cli::Effect::of(matches), async {
        match command {
            AppCommand::Account(command) => account::run(&options, command).await,
            AppCommand::Ledger(command) => ledger::run(&options, command).await,
            AppCommand::Audit(args) => audit::run(&options, args).await,
            AppCommand::Degrade(command) => degrade::run(&options, command).await,
            AppCommand::Set(command) => set::run(&options, command).await,
            AppCommand::Unlock(args) => unlock::run(&options, args).await,
        }
    }))
}
