//! The operator's commands of `tercet`. `tercet-bench` and the commands of the payment server use
//! its connections, local clusters and output too. The modules, by the commands that they
//! implement:
//!
//! ```text
//!  args ──> queue, topic, schedule           queues, topics, subscriptions, schedules
//!      ├──> message                          single messages: find, show, delete, retry, move
//!      ├──> run                              Lambda handlers as consumers
//!      ├──> definitions                      apply, export
//!      ├──> status, settings, node           health and problems, settings, nodes, shards
//!      ├──> bundle                           installation: cluster init, cluster bundle, install
//!      ├──> backup, release, check           operation
//!      ├──> key, cert, quota                 access
//!      ├──> kubernetes                       the admin pod of the Helm chart
//!      └──> dev                              test server, local clusters (local, cluster_dir)
//!  target       selects the cluster ──> safeguard, connection
//!  output       tables, JSON, progress, questions
//! ```

pub mod admin;
mod args;
mod backup;
mod bundle;
pub mod cert;
mod check;
pub mod cluster_dir;
pub mod connection;
mod context;
mod definitions;
mod dev;
pub mod error;
mod files;
mod flow;
mod help;
mod http_client;
pub mod interrupt;
mod key;
mod kubernetes;
mod leak;
pub mod limits;
pub mod local;
mod losses;
mod message;
mod names;
pub mod node;
pub mod output;
mod problems;
mod queue;
mod quota;
mod release;
mod role;
mod run;
mod safeguard;
mod schedule;
mod settings;
mod status;
mod support_bundle;
pub mod target;
mod time;
mod topic;
pub mod units;
mod warnings;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use rustix::fs::Mode;

use crate::args::Args;
use crate::connection::CredentialFiles;
pub use crate::definitions::{DefinitionChecks, init_dev_server};
use crate::error::Error;
pub use crate::help::faults_of_help;
pub use crate::safeguard::Effect;

/// The exit code for an invalid command line, the same as clap's.
const USAGE_EXIT_CODE: u8 = 2;
/// The exit code for an error. Code 1 is a negative result.
const ERROR_EXIT_CODE: u8 = 3;

/// Runs a command of [`command_line`]. `shard_reader` and `checks` come from the server, which has
/// the state machine.
///
/// Fails only if `matches` is not of that command line. The errors of a command are printed, and
/// become its exit code.
pub fn run(
    matches: &clap::ArgMatches,
    shard_reader: &'static dyn tercet_backup::ShardReader,
    checks: DefinitionChecks,
) -> Result<ExitCode, clap::Error> {
    let args = Args::from_arg_matches(matches)?;
    let credentials = args.options.cluster.credentials.clone();
    let command = args::run(args.options, args.command, shard_reader, checks);
    Ok(run_command(credentials, Effect::of(matches), command))
}

/// Makes new files readable by their owner only. They contain keys, messages and accounts.
pub fn restrict_file_modes() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// The operator's commands.
pub fn command_line() -> clap::Command {
    names::accept_urls_and_arns(Args::command())
}

/// Runs a command to its end. The exit code is 0 for `true`, 1 for `false`, 2 for an invalid
/// argument and 3 for any other error. Errors are printed.
pub fn run_command(
    credentials: CredentialFiles,
    effect: Effect,
    command: impl Future<Output = Result<bool, Error>>,
) -> ExitCode {
    restrict_file_modes();
    connection::set_credentials(credentials);
    safeguard::set_effect(effect);

    let filter = tracing_subscriber::EnvFilter::try_from_default_env();
    tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| "error".into()))
        .with_writer(std::io::stderr)
        .init();

    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|source| Error::Io { what: "runtime".to_owned(), source })
        .and_then(|runtime| runtime.block_on(command))
        .and_then(|is_positive| output::check_written().map(|()| is_positive));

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
