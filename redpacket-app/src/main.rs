//! `redpacket-app`: the payment server, and the operator's commands for it.

use std::ffi::OsString;
use std::process::ExitCode;

use redpacket_app::Config;
use rustix::fs::Mode;
use tokio::signal::unix::{SignalKind, signal};

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word == "server") {
        return run_server(std::env::args_os().skip(2).collect());
    }

    let server = tercet_config::command::<Config>().display_order(0);
    let matches = redpacket_cli::command_line().subcommand(server).get_matches();
    redpacket_cli::run(&matches).unwrap_or_else(|error| error.exit())
}

/// Runs a node until SIGTERM or Ctrl-C.
#[tokio::main]
async fn run_server(arguments: Vec<OsString>) -> ExitCode {
    // New files contain secrets and accounts: only their owner may read them.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);

    let config = tercet_config::parse::<Config>("redpacket-app server", arguments);
    let config = config.unwrap_or_else(|error| error.exit());
    if config.check {
        return tercet_config::report_check(config.validate());
    }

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
