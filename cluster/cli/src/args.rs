//! The command line: all commands, and the functions that run them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::backup::{self, BackupArgs};
use crate::bundle::{self, AddPaymentsOptions, BundleOptions, InitOptions, InstallOptions};
use crate::cert::{self, CertCommand};
use crate::check::{self, CheckCommand};
use crate::context::{self, ContextCommand};
use crate::definitions::{self, ApplyOptions, DefinitionChecks};
use crate::dev::{self, DevCommand};
use crate::error::Error;
use crate::flow::{self, FlowCommand};
use crate::key::{self, KeyCommand};
use crate::kubernetes::{self, KubernetesOptions};
use crate::message::{self, MessageCommand};
use crate::node::{self, NodeCommand, ShardCommand};
use crate::queue::{self, QueueCommand};
use crate::quota::{self, QuotaCommand};
use crate::release;
use crate::role::{self, RoleCommand};
use crate::run::{self, RunOptions};
use crate::schedule::{self, ScheduleCommand};
use crate::settings;
use crate::status;
use crate::support_bundle;
use crate::target::CommonOptions;
use crate::time;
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

/// A replicated message queue: its server, and the commands that operate it.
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
    /// Queues and their messages: create, send, receive, watch the traffic, pause, redrive.
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Messages: find one by its id, search, delete, retry or move them, also all of a tenant.
    #[command(subcommand)]
    Message(MessageCommand),
    /// Schedules, which send messages at the times of cron expressions: create, run now, pause.
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// Run an AWS Lambda handler on the messages of a queue, or post them to an HTTP service.
    #[command(override_usage = "tercet run [OPTIONS] <QUEUE> -- <COMMAND>...
       tercet run [OPTIONS] <QUEUE> --url <URL>")]
    #[command(after_help = "Examples:
  tercet run orders -- python -m awslambdaric app.handler
  tercet run orders --concurrency 4 --batch-size 100 --batch-window 2s -- npx aws-lambda-ric app.handler
  tercet run orders --url http://localhost:8080/events")]
    Run(RunOptions),
    /// Topics.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Subscriptions of topics.
    #[command(subcommand)]
    Subscription(SubscriptionCommand),
    /// Create and change queues, schedules, topics and subscriptions until they are as a file
    /// defines them.
    #[command(after_help = "Examples:
  tercet apply -f queues.toml --dry-run
  tercet apply -f queues.toml --prune")]
    Apply(ApplyOptions),
    /// Print the definitions of all queues, schedules, topics and subscriptions, as `apply` reads
    /// them.
    #[command(after_help = "Example: tercet export")]
    Export,
    /// Set up a cluster, and see its health, its problems and its settings.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Install this host's bundle from `tercet cluster init`, and start its services. Run it as
    /// root.
    ///
    /// Run it again to install changed settings or renewed certificates. It shows and checks what
    /// changes. A running node is restarted only if its settings or keys have changed, and only
    /// when every shard keeps a majority without it.
    #[command(after_help = "Examples:
  tercet install queue1.bundle
  tercet install queue1.bundle --dry-run
  tercet install queue1.bundle --restore s3://backups/tercet@42

To leave no copy of the bundle's keys on the host, pass it through SSH:
  cat prod/bundles/queue1.bundle | ssh root@queue1 tercet install -")]
    Install(InstallOptions),
    /// Nodes: add, remove, replace, drain.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Shards and their leaders.
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Key pairs of programs, and their permissions.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Roles: short-lived credentials for pods and people.
    #[command(subcommand)]
    Role(RoleCommand),
    /// Subscriptions, dead-letter policies, schedules and redrives, and who has made them.
    #[command(subcommand)]
    Flow(FlowCommand),
    /// Limits for the queues and topics that match a pattern.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Certificates of the nodes.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Back up the whole cluster, to S3 or to a directory.
    Backup(BackupArgs),
    /// Give up lost nodes, and recover the shards that have lost their majority with them. The
    /// other shards serve meanwhile.
    #[command(after_help = "Examples:
  tercet recover --lost 2,3 --dry-run
  tercet recover --lost a1,a2")]
    Recover(node::RecoverOptions),
    /// Consistency checks.
    #[command(subcommand)]
    Check(CheckCommand),
    /// Saved names for clusters.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Run a server for tests: one process with SQS on port 9324, until Ctrl-C. Its subcommands
    /// move its clock, empty it, or run a replicated cluster on this machine.
    #[command(
        subcommand,
        after_help = "Examples:
  tercet dev --queue orders --queue jobs.fifo
  tercet dev --init queues.toml
  tercet dev --chaos 1
  tercet dev --host 0.0.0.0 --data /var/tmp/queues
  tercet dev --port 0 -o json"
    )]
    Dev(DevCommand),
    /// Run the admin pod of the Helm chart. It creates keys, renews certificates, and applies the
    /// chart's nodes and roles.
    #[command(
        hide = true,
        after_help = "Example: tercet kubernetes plan.json --state /run/tercet --service-account /run/kubernetes"
    )]
    Kubernetes(KubernetesOptions),
    /// Collect diagnostics into one file, without keys or messages.
    #[command(after_help = "Example: tercet support-bundle problem.json")]
    SupportBundle {
        /// The file.
        #[arg(default_value = "tercet-support.json")]
        file: PathBuf,
    },
}

/// Commands of `tercet cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Write all that a new, secure cluster needs: one bundle for each host, the configuration of
    /// Prometheus, and your context. Nothing is started; `tercet install` does that on each host.
    #[command(after_help = "Examples:
  tercet cluster init --hosts queue1,queue2,queue3 --out prod
  tercet cluster init --hosts a,b,c --zones rack1,rack2,rack3 --load-balancer lb1,lb2 --endpoint sqs.example.com --out prod")]
    Init(InitOptions),
    /// Write the bundles of a cluster again, with its current settings and new certificates. Use it
    /// to add, replace or remove a node, to change a setting, and to renew the certificates.
    #[command(after_help = "Examples:
  tercet cluster bundle prod
  tercet cluster bundle prod --add queue4
  tercet cluster bundle prod --remove queue2 --add queue5")]
    Bundle(BundleOptions),
    /// Add the payment server to the bundles of a running cluster.
    #[command(
        after_help = "Example: tercet cluster add-payments prod --hosts a,b,c --load-balancer pay-lb --site pay.example.com --certificate pay.pem"
    )]
    AddPayments(AddPaymentsOptions),
    /// Show how the cluster is: its health, its problems with their next steps, the nodes, the
    /// shards and the fullest queues. Exits with 1 if the nodes are not healthy, or a problem is
    /// critical.
    #[command(after_help = "Examples:
  tercet cluster status
  tercet cluster status -o wide
  tercet cluster status --wait 2m
  tercet cluster status --server 10.0.0.1:7101 --watch")]
    Status {
        /// Update the page every two seconds, with rates.
        #[arg(long)]
        watch: bool,
        /// Wait until the nodes are healthy, as between two restarts. Only they decide the exit
        /// code then.
        #[arg(long, value_name = "DURATION", value_parser = units::duration, conflicts_with = "watch")]
        wait: Option<Duration>,
    },
    /// Show the settings with which the nodes are running.
    #[command(after_help = "Example: tercet cluster settings")]
    Settings,
    /// Make the time of the nodes' system clocks the cluster's time, even if it is earlier. Check
    /// the clocks first: messages that are too old by them expire at once.
    #[command(after_help = "Example: tercet cluster accept-time")]
    AcceptTime {
        /// Accept the time of the app's nodes instead. They can never set it back.
        #[arg(long)]
        app: bool,
        /// Accept the time although this machine has another one.
        #[arg(long)]
        force: bool,
    },
    /// End the hold of a cluster that was restored from a backup. It first shows what will expire,
    /// and what will be sent.
    #[command(after_help = "Example: tercet cluster release --dry-run")]
    Release {
        /// Only show that.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        confirmation: crate::output::Confirmation,
    },
}

/// Runs a command. Returns `false` if it ran but had a negative result, such as "not healthy". That
/// becomes exit code 1.
pub(crate) async fn run(
    options: CommonOptions,
    command: TercetCommand,
    shard_reader: &'static dyn tercet_backup::ShardReader,
    checks: DefinitionChecks,
) -> Result<bool, Error> {
    let options = &options;
    match command {
        TercetCommand::Queue(command) => Box::pin(queue::run(options, command)).await,
        TercetCommand::Run(run) => Box::pin(run::run(options, run)).await,
        TercetCommand::Topic(command) => Box::pin(topic::run(options, command)).await,
        TercetCommand::Subscription(command) => topic::run_subscription(options, command).await,
        TercetCommand::Apply(apply) => Box::pin(definitions::apply(options, apply, checks)).await,
        TercetCommand::Export => Box::pin(definitions::export(options)).await,
        TercetCommand::Message(command) => Box::pin(message::run(options, command)).await,
        TercetCommand::Schedule(command) => Box::pin(schedule::run(options, command)).await,
        TercetCommand::Cluster(ClusterCommand::Init(init)) => bundle::init(options, init),
        TercetCommand::Cluster(ClusterCommand::Bundle(change)) => bundle::update(options, &change),
        TercetCommand::Cluster(ClusterCommand::AddPayments(payments)) => {
            Box::pin(bundle::add_payments(options, payments)).await
        }
        TercetCommand::Install(install) => Box::pin(bundle::install(options, install)).await,
        TercetCommand::Cluster(ClusterCommand::Status { watch: true, .. }) => {
            status::watch(options).await
        }
        TercetCommand::Cluster(ClusterCommand::Status { wait, .. }) => {
            status::show(options, wait).await
        }
        TercetCommand::Cluster(ClusterCommand::Settings) => settings::show(options).await,
        TercetCommand::Cluster(ClusterCommand::AcceptTime { app, force }) => {
            time::accept_time(options, app, force).await
        }
        TercetCommand::Cluster(ClusterCommand::Release { dry_run, confirmation }) => {
            release::activate(options, dry_run, confirmation).await
        }
        TercetCommand::Node(command) => Box::pin(node::run(options, command)).await,
        TercetCommand::Shard(command) => Box::pin(node::run_shard(options, command)).await,
        TercetCommand::Key(command) => key::run(options, command).await,
        TercetCommand::Role(command) => role::run(options, command).await,
        TercetCommand::Flow(command) => flow::run(options, command).await,
        TercetCommand::Quota(command) => quota::run(options, command).await,
        TercetCommand::Cert(command) => cert::run(options, command).await,
        TercetCommand::Backup(command) => {
            Box::pin(backup::run(options, command, shard_reader)).await
        }
        TercetCommand::Recover(command) => Box::pin(node::recover(options, command)).await,
        TercetCommand::Check(command) => check::run(options, command).await,
        TercetCommand::Context(command) => context::run(options, command),
        TercetCommand::Dev(command) => dev::run(options, command).await,
        TercetCommand::Kubernetes(pod) => Box::pin(kubernetes::run(options, pod)).await,
        TercetCommand::SupportBundle { file } => support_bundle::run(options, &file).await,
    }
}
