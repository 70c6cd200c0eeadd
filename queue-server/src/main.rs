//! `queue-server`: one node of the queue.

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;
use queue_server::config::Config;
use queue_server::{DevOptions, Recover};
use rustix::fs::Mode;
use telemetry::LogFormat;

/// The exit code with which `tercet` reports a failure.
const DEV_FAILURE_EXIT_CODE: i32 = 3;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> ExitCode {
    // The files hold secrets and messages, so only their owner may read them.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    if let Some(command) = Recover::from_args() {
        telemetry::start_log(LogFormat::Text);
        return queue_server::recover(&command).await.into();
    }
    if let Some(options) = DevOptions::from_args() {
        telemetry::start_log(LogFormat::Text);
        // This process was started as `tercet dev`, so it uses the error format and the exit codes
        // of `tercet`.
        let Err(error) = queue_server::run_dev(options).await else { std::process::exit(0) };
        let _ = writeln!(std::io::stderr(), "error: {error}");
        std::process::exit(DEV_FAILURE_EXIT_CODE)
    }
    let config = Config::parse();
    if let Err(error) = config.telemetry.start("queue-server", config.node) {
        tracing::error!(%error, "the node cannot start");
        return ExitCode::FAILURE;
    }
    match queue_server::run(config).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the node has stopped");
            // Exits at once: dropping the runtime would wait for tasks that may wait for a disk.
            std::process::exit(error.exit_code().into())
        }
    }
}
