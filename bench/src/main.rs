//! `tercet-bench`: load, faults and checks for Tercet clusters.
//!
//! ```text
//!  queue, ledger   throughput, latency and cost of messages and transfers
//!  overload        capped nodes get up to five times their capacity
//!  growth          capacity and costs by the number of nodes
//!  fan-out         what it costs a node to tell 10,000 phones of a packet
//!  check           accounts for every message or payment while other programs break the cluster
//!  soak            an hour of SQS messages or payments with faults; nothing may wear out
//!  billion         a billion messages through three nodes, with kills and deep backlogs
//!  backlog         a very deep queue is backed up, copied, restarted and drained
//!  backups         what scheduled backups cost a deep queue, and what the loss of all disks does
//!  topics          the traffic of a publish to 100 queues, and the pushes to a distant subscriber
//!  bystander       one team does its worst; the sends and timers of another are measured
//!  fault, volume   the fault injector, for the scripts in cluster/chaos
//! ```

mod backlog;
mod backups;
mod billion;
mod bystander;
mod check;
mod fan_out;
mod faults;
mod goal;
mod ledger;
mod limits;
mod peak;
mod queue_benchmark;
mod settings;
mod soak;
mod temporary_cluster;
mod topics;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tercet_cli::connection::CredentialFiles;
use tercet_cli::error::Error;

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Generates load on a Tercet cluster, measures it, and checks the results while parts fail.
#[derive(Debug, Parser)]
#[command(
    name = "tercet-bench",
    version,
    max_term_width = 100,
    after_help = "Exit codes:
  0  done, and every check passed
  1  done, but a check failed: a message or a payment is wrong, or a goal was missed
  2  invalid command line
  3  the command could not run; stderr has the reason"
)]
struct Args {
    #[command(flatten)]
    credentials: CredentialFiles,
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Send messages, receive them, then do both at the same time.
    Queue(queue_benchmark::QueueBenchmark),
    /// Transfer money between accounts, then to a single account.
    Ledger(ledger::LedgerBenchmark),
    /// Cap the processor time of three nodes, and offer them up to five times their capacity.
    Overload(peak::Overload),
    /// Measure the capacity of clusters of several sizes, and what an operation costs in them.
    Growth(peak::Growth),
    /// Connect many phones to one node, and measure how fast they learn of a packet.
    FanOut(fan_out::FanOut),
    /// Check every message or payment while other programs break the cluster; see cluster/chaos.
    #[command(subcommand)]
    Check(check::Check),
    /// Run a steady load for an hour while faults strike; check that nothing is lost or wears out.
    Soak(soak::Soak),
    /// Send, receive and acknowledge a billion messages, while nodes are killed and backlogs come
    /// and go.
    Billion(billion::Billion),
    /// Fill a queue, back it up, copy it to a new node, restart each node, and drain it.
    Backlog(backlog::BacklogBenchmark),
    /// Back a deep queue up every minute under load, destroy all disks, and restore it.
    Backups(backups::BackupBenchmark),
    /// Measure the traffic of a publish to 100 queues, and the pushes to a distant subscriber.
    Topics(topics::TopicsBenchmark),
    /// Let one team do its worst, and measure the sends and the timers of another.
    Bystander(bystander::BystanderBenchmark),
    /// Inject a fault into nodes of a local cluster, and heal it when stdin is closed.
    Fault(faults::FaultCommand),
    /// Manage the file system of its own that a node needs for disk faults. Needs root.
    Volume(faults::VolumeCommand),
}

fn main() -> ExitCode {
    let Args { credentials, command } = Args::parse();
    tercet_cli::run_command(credentials, tercet_cli::Effect::Changes, command.run())
}

impl BenchCommand {
    async fn run(self) -> Result<bool, Error> {
        match self {
            Self::Queue(benchmark) => Box::pin(benchmark.run()).await,
            Self::Ledger(benchmark) => Box::pin(benchmark.run()).await,
            Self::Overload(overload) => Box::pin(overload.run()).await,
            Self::Growth(growth) => Box::pin(growth.run()).await,
            Self::FanOut(benchmark) => Box::pin(benchmark.run()).await,
            Self::Check(check) => Box::pin(check.run()).await,
            Self::Soak(soak) => Box::pin(soak.run()).await,
            Self::Billion(run) => Box::pin(run.run()).await,
            Self::Backlog(benchmark) => Box::pin(benchmark.run()).await,
            Self::Backups(benchmark) => Box::pin(benchmark.run()).await,
            Self::Topics(benchmark) => Box::pin(benchmark.run()).await,
            Self::Bystander(benchmark) => Box::pin(benchmark.run()).await,
            Self::Fault(fault) => Box::pin(fault.run()).await,
            Self::Volume(volume) => volume.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn valid_command_lines_are_parsed_and_contradictions_are_rejected() {
        Args::command().debug_assert();
        for (line, is_valid) in [
            (
                "queue --dir D --producers 4 --window 64 --batch 1 --size 1024 --secs 5 -o json",
                true,
            ),
            ("queue --dir D --rate 2000", true),
            ("queue --dir D --backlog 1000000 --delayed", true),
            ("queue --dir D --delayed", false),
            ("ledger --dir D --accounts 1000 --batch 500 --random-ids", true),
            ("ledger --dir D --across -o json", true),
            ("ledger --dir D --batch 8000 --transfers 10000000", true),
            ("ledger --dir D --transfers 1000000 --across", false),
            ("overload app --cores 0.2 --capacity 1000 -o json", true),
            ("overload queue --cores 0.05", false),
            ("growth queue --nodes 6,12 --cost-nodes --cores 0", true),
            ("growth", false),
            ("check messages --dir D --secs 20 --messages 1000000 --rate 5000", true),
            ("check messages --lease-secs 10", true),
            ("check messages --lease-secs 0", false),
            ("check payments --dir D --secs 20 --seed 7 -o json", true),
            ("soak --secs 600 --rate 500 --faults kill,pause --queue-flag=--linger-ms=2", true),
            ("soak --faults --results D", true),
            ("soak --faults fire", false),
            ("soak --payments --rate 5 --users 100 --app-flag --linger-ms=2", true),
            ("soak --payments --rate 5 --size 200", false),
            ("soak --payments", false),
            ("backlog --messages 1000 --groups fifo --delay 20m -o json", true),
            ("bystander --hogs midnight,filters --messages 10000 -o json", true),
            ("fault hanging-disk 1 a2 --dir D", true),
            ("fault kill", false),
            ("volume create 1 --mib 512 --dir D", true),
            ("", false),
        ] {
            let words = std::iter::once("tercet-bench").chain(line.split_whitespace());
            let parsed = Args::try_parse_from(words);
            assert_eq!(parsed.is_ok(), is_valid, "{line}: {:?}", parsed.err());
        }
    }
}
