//! The subcommands of `tercet dev`. They manage a replicated cluster of several processes on this
//! machine, see [`crate::local`].

use clap::Subcommand;
use rustix::process::Signal;

use crate::cert;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use crate::error::Error;
use crate::key;
use crate::local::{self, LocalClusterOptions, NodeSelector};
use crate::output::{self, Record};
use crate::status::ClusterView;
use crate::target::CommonOptions;

/// Commands for a local cluster of several processes.
#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start a replicated cluster in the background: a new one, or the stopped one in the
    /// directory. Returns when all nodes are ready.
    #[command(after_help = "Examples:
  tercet dev up --app
  tercet dev up --dir /var/tmp/secure --tls --keys")]
    Up {
        #[command(flatten)]
        layout: LocalClusterOptions,
        /// Use TLS with a new certificate authority, and require client certificates.
        #[arg(long)]
        tls: bool,
        /// Require key pairs, and create the operator's key pair and the cluster key.
        #[arg(long)]
        keys: bool,
    },
    /// Send a signal to a node, SIGKILL by default.
    #[command(after_help = "Examples:
  tercet dev kill leader
  tercet dev kill 2 --signal STOP")]
    Kill {
        /// Name of a node, or `leader` or `ledger-leader` for the leader of the first shard of
        /// queues or accounts.
        target: NodeSelector,
        /// Name or number of the signal.
        #[arg(long, default_value = "KILL", value_parser = local::parse_signal)]
        signal: Signal,
    },
    /// Start a stopped node with its data and addresses. Returns when it is ready.
    #[command(after_help = "Example: tercet dev start 2")]
    Start {
        /// Name of the node.
        node: String,
    },
    /// Stop all nodes, and the demo's shop. The data stays.
    #[command(after_help = "Example: tercet dev down")]
    Down,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: DevCommand) -> Result<bool, Error> {
    if !options.cluster.server.is_empty() || options.cluster.context.is_some() {
        let reason = "`tercet dev` is for a local cluster; use --dir, not --server or --context";
        return Err(Error::InvalidArgument(reason.to_owned()));
    }
    let (path, output) = (options.cluster.directory(), options.output);
    match command {
        DevCommand::Up { layout, tls, keys } => {
            let directory = ClusterDir::create(&path)?;
            if tls {
                cert::init_local(&directory)?;
            }
            if keys {
                key::create_operator_key(&directory.operator_key())?;
                key::create_cluster_key(&directory.cluster_key())?;
            }
            let cluster = local::up(&directory, &layout).await?;
            output.list(&node_records(&directory, &cluster));
            ClusterView::fetch(&cluster).await.problems_of_time(false).for_each(output::note);
        }
        DevCommand::Kill { target, signal } => {
            let node = local::kill(&ClusterDir::open(&path)?, &target, signal).await?;
            let text = format!("signal {} sent to node {node}", signal.as_raw());
            output.result(&text, &Record::default().with("node", node));
        }
        DevCommand::Start { node } => {
            let entry = local::start(&ClusterDir::open(&path)?, &node).await?;
            let text = format!("node {node} is ready (pid {})", entry.pid);
            output.result(&text, &Record::default().with("node", node).with("pid", entry.pid));
        }
        DevCommand::Down => {
            let stopped = local::stop_all(&ClusterDir::open(&path)?).await?;
            let text = format!("{stopped} nodes stopped");
            output.result(&text, &Record::default().with("stopped", stopped));
        }
    }
    Ok(true)
}

fn node_records(directory: &ClusterDir, cluster: &ClusterFile) -> Vec<Record> {
    let scheme = if directory.authority().exists() { "https" } else { "http" };
    let record = |(kind, entry): (NodeKind, &crate::cluster_dir::NodeEntry)| {
        let page = if kind == NodeKind::Queue { "/console" } else { "/" };
        Record::default()
            .with("node", entry.node.as_str())
            .with("pid", entry.pid)
            .with("grpc", entry.grpc.as_str())
            .with("page", format!("{scheme}://{}{page}", entry.http))
            .with("tcp", entry.tcp.clone())
    };
    cluster.nodes().map(record).collect()
}
