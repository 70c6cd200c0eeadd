//! Compares Tercet with Kafka, RocketMQ, RabbitMQ and NATS, and `tercet dev` with other
//! test servers of SQS: the same load from the same program, one system after the other.
//!
//! ```text
//!  for each repeat, system and point:  start its servers ────> phases (tercet-load)  ──> stop them
//!                                                                 └──> JSON lines ──> table, goals, plot
//! ```
//!
//! A point is one test case: a load or a fault. The systems take turns in each repeat, which limits
//! the effect of other programs on the machine.

mod connection;
mod driver;
mod error;
mod fan_out;
mod goals;
mod kafka;
mod nats;
mod plot;
mod points;
mod processes;
mod rabbit;
mod results;
mod rocketmq;
mod servers;
mod table;
mod tercet;
mod test_servers;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Parser, ValueEnum};
use tercet_load::recorder::PhaseResult;

use crate::error::{Error, interruption};
use crate::points::Point;
use crate::results::{Measurement, Results};
use crate::servers::{Servers, System};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The largest body of SQS.
const MAX_BODY_BYTES: u32 = 1_048_576;

/// Measures Tercet, Kafka, RocketMQ, RabbitMQ, NATS and test servers of SQS with the same load.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "peers",
    max_term_width = 100,
    after_help = "Examples:
  bench/peers/run                                                   all systems at all points
  bench/peers/run --systems tercet,nats-always --points 1024 --secs 3 --repeats 1
  bench/peers/run --report A.jsonl B.jsonl --plot latency.svg       saved results"
)]
struct Args {
    /// Directory of the results and of the servers' data, which is deleted after each point.
    #[arg(long)]
    dir: PathBuf,
    /// Directory of the program `tercet`.
    #[arg(long, default_value = "target/release")]
    binaries: PathBuf,
    /// The NATS server.
    #[arg(long, default_value = "nats-server")]
    nats: PathBuf,
    /// Directory of RabbitMQ's scripts, and of `epmd`.
    #[arg(long, default_value = "/usr/lib/rabbitmq/bin")]
    rabbit: PathBuf,
    /// Directory with a folder for each installed test server, such as `moto`.
    #[arg(long, default_value = "./test-servers")]
    test_servers: PathBuf,
    /// Directory with the folders `kafka` and `rocketmq`, which have the jars and the compiled
    /// drivers.
    #[arg(long, default_value = "./jars")]
    jars: PathBuf,
    /// Systems to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// Points (test cases) to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    points: Vec<Point>,
    /// Duration of each phase. Units: seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    /// Duration of the load that a system on Java gets before it is measured. Units: seconds.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=3600))]
    warm_up_secs: u64,
    /// How often each point is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    repeats: u32,
    /// Bytes of a message, except at the point `1mb`.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(32..=i64::from(MAX_BODY_BYTES)))]
    size: u32,
    /// Messages of the backlog. Each takes up to nine times its size on the disk.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..=50_000_000))]
    backlog: u64,
    /// Offered rates of the point `sweep`, in ascending order. Units: messages per second.
    #[arg(long, value_delimiter = ',', default_value = "1000,2000,4000,8000,16000,32000")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rates: Vec<u64>,
    /// Duration of the point `long`, which has a result for each tenth. Units: seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    long_secs: u64,
    /// Offered rate of the point `long`; 0 = 1,024 in flight. Units: messages per second.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=1_000_000))]
    long_rate: u64,
    /// Measure nothing, and report the results in these files.
    #[arg(long, num_args = 1.., value_name = "FILE", conflicts_with_all = ["systems", "points"])]
    report: Vec<PathBuf>,
    /// File for the plot of the point `sweep` [default: beside the results].
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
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
    let mut files = arguments.report.clone();
    if files.is_empty() {
        files.push(measure_all(arguments).await?);
    }
    let results = Results::read(&files)?;
    let text = [table::markdown(&results), table::failures(&results), goals::verdicts(&results)]
        .join("\n");
    std::io::stdout().write_all(text.as_bytes()).map_err(Error::on(Path::new("stdout")))?;
    if let Some(image) = plot::svg(&results) {
        let path = arguments.plot.clone().unwrap_or_else(|| files[0].with_extension("svg"));
        fs::write(&path, image).map_err(Error::on(&path))?;
        eprintln!("plot: {}", path.display());
    }
    Ok(())
}

/// Measures each system at each point. Returns the file of the results.
async fn measure_all(arguments: &Args) -> Result<PathBuf, Error> {
    if !arguments.rates.is_sorted() {
        return Err(Error::Other("--rates must be in ascending order".to_owned()));
    }
    let dir = &arguments.dir;
    fs::create_dir_all(dir).map_err(Error::on(dir))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let path = dir.join(format!("results-{now}.jsonl"));
    let mut file = File::create_new(&path).map_err(Error::on(&path))?;

    for repeat in 1..=arguments.repeats {
        for &system in all_if_empty(&arguments.systems) {
            measure_system(system, repeat, arguments, &mut file).await?;
        }
    }

    eprintln!("results: {}", path.display());
    Ok(path)
}

/// Measures a system once at each point. A point that fails is reported, and the run goes on.
async fn measure_system(
    system: System,
    repeat: u32,
    arguments: &Args,
    file: &mut File,
) -> Result<(), Error> {
    let points = all_if_empty(&arguments.points).iter().copied();
    let mut points = points.filter(|point| point.applies_to(system)).peekable();
    let mut warm_servers = None;

    while let Some(point) = points.next() {
        eprintln!("==> {repeat} of {}: {}, {}", arguments.repeats, name(&point), name(&system));
        let label = format!("{}-{repeat}", name(&point));
        let mut servers =
            warm_servers.take().unwrap_or_else(|| Servers::new(system, &label, arguments));
        let mut report = |result: PhaseResult| {
            eprintln!("    {}", result.text());
            // A write error is ignored. Its likely cause is a full disk, which also stops the
            // servers.
            let _ = writeln!(file, "{}", Measurement { system, point, result }.json(repeat));
        };

        let result = tokio::select! {
            result = Box::pin(points::measure(point, &mut servers, arguments, &mut report)) => result,
            interrupted = interruption() => Err(interrupted),
        };
        if result.is_ok() && points.peek().is_some_and(|next| point.shares_servers(*next, system)) {
            warm_servers = Some(servers);
            continue;
        }

        servers.stop().await;
        match result {
            Ok(()) => servers.remove_data()?,
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            Err(error) => {
                let last_error = Some(error.to_string());
                report(PhaseResult { errors: 1, last_error, ..PhaseResult::event("failed") });
            }
        }
    }
    Ok(())
}

fn all_if_empty<T: ValueEnum>(chosen: &[T]) -> &[T] {
    if chosen.is_empty() { T::value_variants() } else { chosen }
}

/// The name of a system or a point, in results and on the command line.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
