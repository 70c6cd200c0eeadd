//! The command line: all commands, and the functions that run them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};

use crate::account::{self, AccountCommand};
use crate::audit::{self, AuditArgs};
use crate::backup::{self, BackupCommand};
use crate::cert::{self, CertCommand};
use crate::check::{self, CheckCommand};
use crate::context::{self, ContextCommand};
use crate::degrade::{self, DegradeCommand};
use crate::dev::{self, DevArgs};
use crate::error::Error;
use crate::key::{self, KeyCommand};
use crate::ledger::{self, LedgerCommand};
use crate::node::{self, GroupCommand, NodeCommand};
use crate::output::out;
use crate::queue::{self, QueueCommand};
use crate::recover::{self, RecoverCommand};
use crate::status;
use crate::support_bundle;
use crate::target::CommonOptions;
use crate::top::{self, TopOptions};
use crate::topic::{self, SubscriptionCommand, TopicCommand};
use crate::units;

const EXAMPLES_AND_EXIT_CODES: &str = "Examples:
  tercet dev                                             run a server for tests on this machine
  tercet dev up                                          start three replicated nodes instead
  tercet queue create orders
  tercet queue send orders 'first order'
  tercet queue receive orders --ack
  tercet cluster status --server 10.0.0.1:7101           any other cluster, by one of its nodes

Exit codes:
  0  success
  1  success with a negative result: not healthy, not safe, nothing received
  2  invalid command line
  3  failure; the reason is on standard error";

/// Operates Tercet clusters: queues, topics, accounts, nodes, backups.
#[derive(Debug, Parser)]
#[command(name = "tercet", version, after_help = EXAMPLES_AND_EXIT_CODES, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) options: CommonOptions,
    #[command(subcommand)]
    pub(crate) command: TercetCommand,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub(crate) enum TercetCommand {
    /// Queues and their messages.
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Topics.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Subscriptions of topics.
    #[command(subcommand)]
    Subscription(SubscriptionCommand),
    /// Single messages.
    #[command(subcommand)]
    Message(MessageCommand),
    /// Health and state of the whole cluster.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Nodes: add, remove, replace, drain.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Raft groups and their leaders.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Key pairs of programs, and their permissions.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Certificates of nodes and clients.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Backups of the whole cluster.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Recovery after the loss of a majority.
    #[command(subcommand)]
    Recover(RecoverCommand),
    /// Accounts of the ledger.
    #[command(subcommand)]
    Account(AccountCommand),
    /// Audit of the ledger, and credits in suspense.
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// Check the ledger's invariants. Exits with 1 if one is broken.
    #[command(after_help = "Example: tercet audit --server 10.0.0.1:7401")]
    Audit(AuditArgs),
    /// Consistency checks.
    #[command(subcommand)]
    Check(CheckCommand),
    /// Turn features of the app off under overload.
    #[command(subcommand)]
    Degrade(DegradeCommand),
    /// Saved names for clusters.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Run a server for tests: one process with SQS on port 9324, until Ctrl-C. Its subcommands run
    /// a replicated cluster on this machine.
    Dev(DevArgs),
    /// Collect diagnostics into one file, without keys or messages.
    #[command(after_help = "Example: tercet support-bundle problem.json")]
    SupportBundle {
        /// The file.
        #[arg(default_value = "tercet-support.json")]
        file: PathBuf,
    },
    /// Print the completion script of a shell.
    #[command(after_help = "Example: tercet completion bash")]
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// Commands of `tercet message`.
#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Show where a message is and what happened to it. Exits with 1 if nothing is known.
    #[command(after_help = "Example: tercet message trace orders 7")]
    Trace {
        /// Name of the queue.
        queue: String,
        /// Id of the message.
        id: u64,
    },
}

/// Commands of `tercet cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health, the nodes, the groups and the queues. Exits with 1 if the cluster is not
    /// healthy.
    #[command(after_help = "Examples:
  tercet cluster status --server 10.0.0.1:7101 --watch
  tercet cluster status -o json")]
    Status {
        /// Update the page every two seconds, with rates.
        #[arg(long)]
        watch: bool,
    },
    /// Show the health and its reasons. Exits with 1 if the cluster is not healthy.
    #[command(after_help = "Example: tercet cluster health --wait 2m")]
    Health {
        /// Time to wait until the cluster is healthy.
        #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = units::duration)]
        wait: Duration,
    },
    /// Watch nodes and queues.
    #[command(after_help = "Examples:
  tercet cluster top --sort in --filter orders
  tercet cluster top --once")]
    Top(TopOptions),
}

/// Runs a command. Returns `false` if it ran but had a negative result, such as "not healthy". That
/// becomes exit code 1.
pub(crate) async fn run(options: CommonOptions, command: TercetCommand) -> Result<bool, Error> {
    let options = &options;
    match command {
        TercetCommand::Queue(command) => Box::pin(queue::run(options, command)).await,
        TercetCommand::Topic(command) => Box::pin(topic::run(options, command)).await,
        TercetCommand::Subscription(command) => topic::run_subscription(options, command).await,
        TercetCommand::Message(MessageCommand::Trace { queue, id }) => {
            queue::trace(&options.cluster.queue_client().await?, options.output, &queue, id).await
        }
        TercetCommand::Cluster(ClusterCommand::Status { watch }) => {
            status::status(options, watch).await
        }
        TercetCommand::Cluster(ClusterCommand::Health { wait }) => {
            status::health(options, wait).await
        }
        TercetCommand::Cluster(ClusterCommand::Top(top)) => top::top(options, top).await,
        TercetCommand::Node(command) => Box::pin(node::run(options, command)).await,
        TercetCommand::Group(command) => Box::pin(node::run_group(options, command)).await,
        TercetCommand::Key(command) => key::run(options, command).await,
        TercetCommand::Cert(command) => cert::run(options, command).await,
        TercetCommand::Backup(command) => Box::pin(backup::run(options, command)).await,
        TercetCommand::Recover(command) => recover::run(options, command).await,
        TercetCommand::Account(command) => account::run(options, command).await,
        TercetCommand::Ledger(command) => ledger::run(options, command).await,
        TercetCommand::Audit(args) => audit::run(options, args).await,
        TercetCommand::Check(command) => check::run(options, command).await,
        TercetCommand::Degrade(command) => degrade::run(options, command).await,
        TercetCommand::Context(command) => context::run(options, command),
        TercetCommand::Dev(args) => dev::run(options, args).await,
        TercetCommand::SupportBundle { file } => support_bundle::run(options, &file).await,
        TercetCommand::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "tercet", &mut script);
            out(&String::from_utf8_lossy(&script));
            Ok(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(std::iter::once("tercet").chain(line.split_whitespace()))
    }

    /// Command lines that scripts use.
    const SCRIPT_COMMAND_LINES: &str = "
        queue create orders --partitions 3 --lease 20s --retention 24h --rewind 10m --trace --dir D
        queue create orders --dead-letter-queue dead --dead-letter-after 3 --max-messages 9 --wait 5s
        queue list or -o json
        queue describe orders --server H:1 --server H:2
        queue update orders --no-trace --dedup-window 0s
        queue delete orders --yes
        queue send orders a b --delay 10s --group g --priority 9 --header a=b
        queue send orders a --dedup-id d
        queue send orders --lines --file F
        queue receive orders -n 10 --wait 20s --lease 1m --ack --raw
        queue ack orders 7 8
        queue tail orders -f --since -1h
        queue peek orders --state leased -n 5
        queue purge orders -y
        queue rewind orders --to 2026-01-01T00:00:00Z
        queue rewind orders --to -1h
        queue redrive start dead --to orders --from paid --max 5 --rate 10 --dry-run
        queue redrive status dead
        queue redrive cancel dead
        queue scale orders --partitions 3
        queue migrate start orders --to 2 --wait
        queue migrate status orders
        queue migrate cancel orders
        topic create t --routing --max-message-bytes 2048 --retention 10m --no-trace
        topic list
        topic describe t
        topic update t --retention 10m
        topic delete t --yes
        topic publish t a --tag x --tag y --routing-key k
        subscription create t s --queue q --filter a --filter b --dead-letter-queue d
        subscription create t s --url http://h/inbox
        subscription list t
        subscription describe t s
        subscription update t s --filter a
        subscription delete t s --yes
        subscription rotate-secret t s
        message trace orders 7
        cluster status --watch --context prod
        cluster health
        cluster top --interval 5s --sort in --filter orders --once
        node list -o wide
        node add --standby
        node add --name a4 --address H:1
        node add --app
        node promote 4
        node remove 4 --yes
        node replace 3 --name 6 --address H:1 --yes
        node drain 2
        node undrain 2
        node check-stop 2 --wait 60s --key K --certs C
        group list
        group transfer-leader 1 --to 2
        group rebalance --replicas 5
        key create --grant orders*=send,receive --grant *=manage
        key init F
        key list
        key rotate AKIDx --overlap 1m
        key grant AKIDx --grant q=send
        key revoke AKIDx --yes
        cert init F --valid-for 100d
        cert issue F --ca A --node 2 --host H --host 10.0.0.2
        cert issue F --ca A --client ops --valid-for 30d
        cert renew F G --ca A --within 60d
        cert renew
        cert status --within 60d
        cert describe F
        backup create G --since F
        backup verify F
        backup restore F
        recover run 3 --yes
        recover run --data F
        recover unlock
        account describe 0000000000000000000000000000000a
        account statement 0000000000000000000000000000000a -n 5 --since -1h --until -1m --oldest-first
        account freeze 0000000000000000000000000000000a
        account unfreeze 0000000000000000000000000000000a
        account set-limit 0000000000000000000000000000000a 12.34
        account close 0000000000000000000000000000000a --yes
        ledger audit
        ledger suspense list
        ledger suspense retry 1 77 --account 0000000000000000000000000000000a
        audit --full -o json
        check replicas
        degrade set lists=off grabs=500 credits=queued --node a1
        degrade status
        context set prod --server H:1
        context list
        context use prod
        context delete prod
        dev
        dev --queue a --queue b.fifo --keys --host 0.0.0.0 --port 0 --data D -o json
        dev up --nodes 5 --base-port 7000 --app --queue-groups 3 --tls --keys
        dev kill leader --signal 19
        dev start a1
        dev down
        support-bundle F
        completion bash";

    #[test]
    fn command_lines_of_scripts_are_understood() {
        Args::command().debug_assert();
        for line in SCRIPT_COMMAND_LINES.lines().filter(|line| !line.trim().is_empty()) {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn contradictions_and_missing_values_are_refused() {
        for line in [
            "dev up --nodes 0",
            "dev kill",
            "dev kill 1 --signal 99",
            "dev --queue q up",
            "node add --name 4",
            "queue create q --retention 86400",
            "queue create q --dead-letter-queue d",
            "queue create q --trace --no-trace",
            "queue create q --dedup-per-group --no-dedup-per-group",
            "queue create q --group-batches --no-group-batches",
            "queue send q body --lines",
            "queue send q --lines --dedup-id d",
            "queue rewind q --to 0",
            "account describe 7",
            "account set-limit 0000000000000000000000000000000a 1.234",
            "subscription create t s",
            "subscription create t s --queue q --url u",
            "subscription update t s",
            "cert issue F --ca A",
            "cert issue F --ca A --node 2 --client ops",
            "cert issue F --ca A --client ops --valid-for 10000d",
            "degrade set",
            "recover run",
            "recover run 3 --data F",
            "group rebalance --replicas 4",
        ] {
            assert!(parse(line).is_err(), "{line:?}");
        }
    }

    fn check_help(command: &Command, path: &str) {
        for command in command.get_subcommands() {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no description");
            if command.has_subcommands() {
                check_help(command, &path);
                continue;
            }
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines = help.lines().filter_map(|line| line.split_once("tercet "));
            let examples: Vec<&str> = lines.map(|(_, example)| example).collect();
            assert!(!examples.is_empty(), "{path} has no example");
            for example in examples {
                assert!(format!("tercet {example}").starts_with(&path), "{path}: {example}");
                // Removes what the shell would handle: redirections and quotes. The space in the
                // JSON body of one example goes too, because `parse` splits at every space.
                let example = example.split_once(" > ").map_or(example, |(command, _)| command);
                if let Err(error) = parse(&example.replace('\'', "").replace(": 7}", ":7}")) {
                    panic!("{example}: {error}");
                }
            }
        }
    }

    #[test]
    fn every_command_has_a_description_and_valid_examples() {
        check_help(&Args::command(), "tercet");
    }
}
