//! The entry points of `tercet server` and `tercet dev`. Each runs until its process ends.

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use crate::config::Config;
use crate::dev::{self, DevInit, DevOptions};
use crate::serve;

/// The exit code with which `tercet` reports a failure.
const DEV_FAILURE_EXIT_CODE: i32 = 3;

/// Runs `tercet server` with the arguments after these two words.
#[tokio::main]
pub async fn run_server(arguments: Vec<OsString>) -> ExitCode {
    let config = tercet_config::parse::<Config>("tercet server", arguments);
    let config = config.unwrap_or_else(|error| error.exit());
    if config.check {
        return tercet_config::report_check(config.validate());
    }

    if let Err(error) = config.telemetry.start("tercet", config.node) {
        tracing::error!(%error, "the node cannot start");
        return ExitCode::FAILURE;
    }

    let Err(error) = serve::run(config).await else { return ExitCode::SUCCESS };
    tracing::error!(%error, "the node has stopped");
    // Exits at once: dropping the runtime would wait for tasks that may wait for a disk.
    std::process::exit(error.exit_code().into())
}

/// Runs `tercet dev`. Its HTTP address serves once `init` has succeeded.
#[tokio::main]
pub async fn run_dev(options: DevOptions, init: DevInit) -> ExitCode {
    tercet_telemetry::start_quiet_log();

    let Err(error) = Box::pin(dev::run(options, init)).await else { std::process::exit(0) };
    let _ = writeln!(std::io::stderr(), "error: {error}");
    std::process::exit(DEV_FAILURE_EXIT_CODE)
}
