//! `tercet dev`: servers on this machine, for development and tests. Without a subcommand, it
//! replaces itself with a single queue server process. The subcommands manage a replicated cluster
//! of several processes in the background (see [`crate::local`]).

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use clap::Subcommand;
use rustix::process::Signal;

use crate::cert;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use crate::error::Error;
use crate::key;
use crate::limits::{DEV_GRPC_PORT, DEV_HTTP_PORT, DEV_TCP_PORT};
use crate::local::{self, LocalClusterOptions, NodeSelector};
use crate::output::{Output, Record};
use crate::target::CommonOptions;

/// Options of `tercet dev`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  tercet dev --queue orders --queue jobs.fifo
  tercet dev --host 0.0.0.0 --data /var/tmp/queues
  tercet dev --port 0 -o json")]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    command: Option<DevCommand>,
    /// Create this queue at the start. A name that ends in .fifo makes a FIFO queue. Repeatable.
    #[arg(long = "queue", env = "TERCET_DEV_QUEUES", value_name = "NAME", value_delimiter = ',')]
    queues: Vec<String>,
    /// Keep the data in this directory. By default it is held in memory and deleted at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Check keys and signatures. The key pair AKIDlocal / local has all permissions, and `tercet
    /// key create` makes others. By default any key and signature is accepted.
    #[arg(long)]
    keys: bool,
    /// Address to listen on. With 0.0.0.0 every machine that can reach this one has full access.
    #[arg(long, env = "TERCET_DEV_HOST", value_name = "IP", default_value = "127.0.0.1")]
    host: IpAddr,
    /// Port for HTTP: SQS, SNS, CMQ, the console and metrics. 0 chooses free ports for all
    /// protocols.
    #[arg(long, default_value_t = DEV_HTTP_PORT)]
    port: u16,
    /// Port for gRPC, which `tercet` itself uses [default: 7101].
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Port for CMQ's TCP protocol [default: 7301].
    #[arg(long, value_name = "PORT")]
    tcp_port: Option<u16>,
    /// Host name by which clients of gRPC and of CMQ's TCP protocol reach the server. SQS clients
    /// can use any name [default: the address of --host, or 127.0.0.1].
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
}

impl DevArgs {
    /// Replaces this process with the test server. Returns only if that fails.
    fn exec_server(self, options: &CommonOptions) -> Result<bool, Error> {
        if options.cluster.dir.is_some() {
            let text = "--dir is for `tercet dev up`; keep the test server's data with --data DIR";
            return Err(Error::Other(text.to_owned()));
        }
        // With `--port 0`, the other ports are chosen freely too, unless they are given.
        let port = |given: Option<u16>, default_port| {
            given.unwrap_or(if self.port == 0 { 0 } else { default_port })
        };
        let default_advertise =
            if self.host.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.host };
        let binary = local::binary(NodeKind::Queue)?;
        let mut server = Command::new(&binary);
        server.args([
            "dev".to_owned(),
            format!("--host={}", self.host),
            format!(
                "--advertise={}",
                self.advertise.clone().unwrap_or_else(|| default_advertise.to_string())
            ),
            format!("--port={}", self.port),
            format!("--grpc-port={}", port(self.grpc_port, DEV_GRPC_PORT)),
            format!("--tcp-port={}", port(self.tcp_port, DEV_TCP_PORT)),
        ]);
        server.args(self.queues.iter().map(|queue| format!("--queue={queue}")));
        server.args(self.keys.then_some("--keys"));
        server.args((options.output == Output::Json).then_some("--json"));
        if std::env::var_os("RUST_LOG").is_none() {
            server.env("RUST_LOG", "warn,openraft=error");
        }
        if let Some(data) = &self.data {
            server.arg("--data").arg(data);
        }
        Err(Error::on(&binary)(server.exec()))
    }
}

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
        /// Require key pairs, and create one for the operator.
        #[arg(long)]
        keys: bool,
    },
    /// Send a signal to a node, SIGKILL by default.
    #[command(after_help = "Examples:
  tercet dev kill leader
  tercet dev kill 2 --signal STOP")]
    Kill {
        /// Name of a node, or `leader` or `ledger-leader` for the leader of the first group of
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
pub(crate) async fn run(options: &CommonOptions, mut args: DevArgs) -> Result<bool, Error> {
    let Some(command) = args.command.take() else { return args.exec_server(options) };
    let (path, output) = (options.cluster.directory(), options.output);
    match command {
        DevCommand::Up { layout, tls, keys } => {
            let directory = ClusterDir::create(&path)?;
            if tls {
                cert::init_local(&directory)?;
            }
            if keys {
                key::create_operator_key(&directory.operator_key())?;
            }
            let cluster = local::up(&directory, &layout).await?;
            output.list(&node_records(&directory, &cluster));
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
