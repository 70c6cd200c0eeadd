//! `tercet`, the operators' command. It is a library so that `tercet-bench` can use its
//! connections, local clusters and output. The modules, by the commands that they implement:
//!
//! ```text
//!  args ──> queue, topic                     queues, topics, subscriptions, messages
//!      ├──> status, top, node                health, nodes, groups
//!      ├──> ledger, account, audit           money
//!      ├──> backup, recover, check, degrade  operation
//!      ├──> key, cert                        access
//!      └──> dev                              test server, local clusters (local, cluster_dir)
//!  target       selects the cluster ──> connection
//!  output       tables, JSON, progress, questions
//! ```

mod account;
pub mod admin;
pub mod app;
mod args;
pub mod audit;
mod backup;
mod cert;
mod check;
pub mod cluster_dir;
pub mod connection;
mod context;
mod degrade;
mod dev;
pub mod error;
pub mod interrupt;
mod key;
mod ledger;
pub mod limits;
pub mod local;
mod node;
pub mod output;
mod queue;
mod recover;
mod status;
mod support_bundle;
mod target;
mod top;
mod topic;
pub mod units;
mod warnings;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use rustix::fs::Mode;

use crate::args::Args;
use crate::connection::CredentialFiles;
use crate::error::Error;

/// The exit code for an invalid command line, the same as clap's.
const USAGE_EXIT_CODE: u8 = 2;
/// The exit code for an error. Code 1 is a negative result.
const ERROR_EXIT_CODE: u8 = 3;

/// Runs the operators' command with the arguments of this process.
pub fn main() -> ExitCode {
    let args = Args::parse();
    let credentials = args.options.cluster.credentials.clone();
    run_command(credentials, args::run(args.options, args.command))
}

/// The definition of the command line, for manual pages.
pub fn command_line() -> clap::Command {
    Args::command()
}

/// Runs a command to its end. The exit code is 0 for `true`, 1 for `false`, 2 for an invalid
/// argument and 3 for any other error. Errors are printed.
pub fn run_command(
    credentials: CredentialFiles,
    command: impl Future<Output = Result<bool, Error>>,
) -> ExitCode {
    // Keys, backups and the data of local clusters are readable by their owner only.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    connection::set_credentials(credentials);
    let filter = tracing_subscriber::EnvFilter::try_from_default_env();
    tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| "error".into()))
        .with_writer(std::io::stderr)
        .init();
    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| Error::Io { what: "runtime".to_owned(), source })
        .and_then(|runtime| runtime.block_on(command));
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            output::note(&format!("error: {error}"));
            let is_usage_error = matches!(error, Error::InvalidArgument(_));
            ExitCode::from(if is_usage_error { USAGE_EXIT_CODE } else { ERROR_EXIT_CODE })
        }
    }
}
