//! Compares Tercet with RabbitMQ's quorum queues and NATS JetStream: the same load from the same
//! program, one system after the other.
//!
//! ```text
//!  for each repeat, point and system:  start three servers ──> phases (tercet-bench) ──> stop them
//!                                                                 └──> JSON lines, then medians
//! ```
//!
//! A point is one test case: a load or a fault. The systems take turns at each point, so that
//! results that are compared were measured within minutes of each other. This limits the effect of
//! other programs on the machine.

mod connection;
mod nats;
mod points;
mod processes;
mod rabbit;
mod servers;
mod table;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Parser;
use serde_json::json;
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_bench::recorder::PhaseResult;

use crate::points::Point;
use crate::servers::{Servers, System};
use crate::table::medians;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures Tercet, RabbitMQ and NATS with the same load.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "peers",
    max_term_width = 100,
    after_help = "Examples:
  cluster/peers/run                                                   all systems at all points
  cluster/peers/run --systems tercet,nats-always --points 1024 --secs 3 --repeats 1"
)]
struct Args {
    /// Directory of the results and of the servers' data, which is deleted after each point.
    #[arg(long)]
    dir: PathBuf,
    /// The NATS server.
    #[arg(long, default_value = "nats-server")]
    nats: PathBuf,
    /// Directory of RabbitMQ's scripts, and of `epmd`.
    #[arg(long, default_value = "/usr/lib/rabbitmq/bin")]
    rabbit: PathBuf,
    /// Systems to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// Points (test cases) to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    points: Vec<Point>,
    /// Duration of each phase. Units: seconds.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    /// How often each point is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    repeats: u32,
    /// Bytes of a message.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(16..=1_048_576))]
    size: u32,
    /// Messages of the backlog. Each takes up to nine times its size on the disk.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..=50_000_000))]
    backlog: u64,
}

/// A result with its system and point.
struct Measurement {
    system: System,
    point: Point,
    result: PhaseResult,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Args::parse();
    match Box::pin(run(&arguments)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Args) -> Result<(), Error> {
    let dir = &arguments.dir;
    fs::create_dir_all(dir).map_err(Error::on(dir))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let path = dir.join(format!("results-{now}.jsonl"));
    let mut file = File::create_new(&path).map_err(Error::on(&path))?;
    let mut measurements = Vec::new();
    let systems = all_if_empty(&arguments.systems, &System::ALL);
    let points = all_if_empty(&arguments.points, &Point::ALL);
    for repeat in 1..=arguments.repeats {
        for point in points {
            for system in systems {
                eprintln!("==> {repeat} of {}: {point:?}, {system:?}", arguments.repeats);
                let mut servers = Servers::new(*system, arguments);
                let mut report = |result: PhaseResult| {
                    eprintln!("    {}", result.text());
                    let labels = [
                        ("system", json!(system.name())),
                        ("point", json!(point.name())),
                        ("repeat", json!(repeat)),
                    ];
                    // A write error is ignored. Its likely cause is a full disk, which also stops
                    // the servers.
                    let _ = writeln!(file, "{}", result.json(&labels));
                    measurements.push(Measurement { system: *system, point: *point, result });
                };
                let result = tokio::select! {
                    result = Box::pin(points::measure(*point, &mut servers, arguments, &mut report)) => result,
                    interrupted = interruption() => Err(interrupted),
                };
                servers.stop().await;
                match result {
                    Ok(()) => servers.remove_data()?,
                    Err(Error::Interrupted) => return Err(Error::Interrupted),
                    // The other systems are still measured.
                    Err(error) => eprintln!("    failed: {error}"),
                }
            }
        }
    }
    let text = medians(systems, &measurements);
    std::io::stdout().write_all(text.as_bytes()).map_err(Error::on(&path))?;
    eprintln!("results: {}", path.display());
    Ok(())
}

fn all_if_empty<'a, T>(chosen: &'a [T], all: &'a [T]) -> &'a [T] {
    if chosen.is_empty() { all } else { chosen }
}
