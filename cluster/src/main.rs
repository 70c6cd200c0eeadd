//! `tercet`: the queue's server, its test server, and the operator's commands in one program.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _, Subcommand};
use tercet_cli::DefinitionChecks;
use tercet_cli::output::{Output, note, out};
use tercet_queue_server::{Config, DevOptions, check_queue, check_topic};

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Lets `tercet apply` check a file as the server would.
const DEFINITION_CHECKS: DefinitionChecks = DefinitionChecks {
    queue: |queue, schedules| Ok(check_queue(queue, schedules)?),
    topic: |topic, subscriptions| Ok(check_topic(topic, subscriptions)?),
};

// The commands that describe the command line itself.
#[derive(Subcommand)]
enum HelpCommand {
    /// Print the completion script of a shell.
    #[command(after_help = "Example: tercet completion bash")]
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages.
    #[command(hide = true, after_help = "Example: tercet man /usr/local/share/man/man1")]
    Man {
        /// The directory.
        directory: PathBuf,
    },
}

fn command_line() -> Command {
    let command = tercet_cli::command_line().mut_subcommand("dev", |dev| {
        let dev = dev.subcommand_required(false).arg_required_else_help(false);
        DevOptions::augment_args(dev).args_conflicts_with_subcommands(true)
    });
    let server = tercet_config::command::<Config>().display_order(0);
    HelpCommand::augment_subcommands(command.subcommand(server))
}

fn main() -> ExitCode {
    tercet_cli::restrict_file_modes();
    if std::env::args_os().nth(1).is_some_and(|word| word == "server") {
        return tercet_queue_server::run_server(std::env::args_os().skip(2).collect());
    }
    run().unwrap_or_else(|error| error.exit())
}

fn run() -> Result<ExitCode, clap::Error> {
    let matches = command_line().get_matches();
    match matches.subcommand() {
        Some(("server", _)) => Err(usage_error("`server` must be the first argument")),
        Some(("dev", dev)) if dev.subcommand().is_none() => run_test_server(dev),
        Some((name, _)) if HelpCommand::has_subcommand(name) => {
            Ok(write_help(HelpCommand::from_arg_matches(&matches)?))
        }
        _ => tercet_cli::run(&matches, &tercet_queue_server::StoredShards, DEFINITION_CHECKS),
    }
}

fn usage_error(text: &str) -> clap::Error {
    command_line().error(ErrorKind::ArgumentConflict, text)
}

/// Runs `tercet dev` without a subcommand.
fn run_test_server(dev: &ArgMatches) -> Result<ExitCode, clap::Error> {
    if dev.contains_id("dir") {
        return Err(usage_error(
            "--dir is for `tercet dev up`; keep the test server's data with --data DIR",
        ));
    }
    if dev.contains_id("server") || dev.contains_id("context") {
        return Err(usage_error("`tercet dev` starts a server; --server and --context name one"));
    }

    let mut options = DevOptions::from_arg_matches(dev)?;
    options.json = dev.get_one("output") == Some(&Output::Json);
    let file = options.init.clone();
    let init = Box::new(move |address| Box::pin(init_dev(file.clone(), address)) as _);
    Ok(tercet_queue_server::run_dev(options, init))
}

/// Applies the file of `tercet dev --init`, if there is one.
async fn init_dev(file: Option<PathBuf>, address: String) -> Result<(), Box<dyn Error>> {
    let Some(file) = file else { return Ok(()) };
    Ok(tercet_cli::init_dev_server(&file, address).await?)
}

fn write_help(command: HelpCommand) -> ExitCode {
    match command {
        HelpCommand::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command_line(), "tercet", &mut script);
            out(&String::from_utf8_lossy(&script));
        }
        HelpCommand::Man { directory } => {
            if let Err(error) = clap_mangen::generate_to(command_line(), &directory) {
                note(&format!("error: {}: {error}", directory.display()));
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests;
