//! The entry point of `redpacket-app`. It runs a node until SIGTERM or Ctrl-C, or runs the
//! subcommand `recover`.

use std::process::ExitCode;

use clap::Parser as _;
use redpacket_app::{Config, Recover};
use rustix::fs::Mode;
use telemetry::LogFormat;
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> ExitCode {
    // New files contain secrets and accounts: only their owner may read them.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    if let Some(command) = Recover::from_args() {
        telemetry::start_log(LogFormat::Text);
        return redpacket_app::recover(&command).await.into();
    }
    let config = Config::parse();
    if let Err(error) = config.telemetry.start("redpacket-app", config.node) {
        tracing::error!(%error, "the node cannot start");
        return ExitCode::FAILURE;
    }
    match redpacket_app::run(config, Box::pin(stop_signal())).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the node has stopped");
            // Exit instead of returning: the runtime would wait for tasks that may wait for a
            // failed disk.
            std::process::exit(error.exit_code().into())
        }
    }
}

/// Waits for SIGTERM or Ctrl-C.
async fn stop_signal() {
    let terminated = async {
        match signal(SignalKind::terminate()) {
            Ok(mut terminate) => {
                terminate.recv().await;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot handle SIGTERM");
                std::future::pending::<()>().await;
            }
        }
    };
    tokio::select! {
        () = terminated => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}
