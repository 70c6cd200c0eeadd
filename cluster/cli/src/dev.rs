//! The subcommands of `tercet dev`. They control a running test server, or manage a replicated
//! cluster of several processes on this machine, see [`crate::local`].

use std::time::Duration;

use axum::http::{Method, StatusCode, Uri};
use bytes::Bytes;
use clap::Subcommand;
use rustix::process::Signal;
use serde_json::Value;

use crate::cert;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::files::is_present;
use crate::http_client::{HttpTarget, parse_url};
use crate::key;
use crate::local::{self, LocalClusterOptions, NodeSelector};
use crate::output::{self, Output, Record};
use crate::status::ClusterView;
use crate::target::CommonOptions;
use crate::units;

const DEFAULT_TEST_SERVER: &str = "http://127.0.0.1:9324";

/// Where a test server listens.
#[derive(Debug, clap::Args)]
pub(crate) struct TestServer {
    /// The test server's address for SQS [default: AWS_ENDPOINT_URL_SQS, AWS_ENDPOINT_URL, or
    /// http://127.0.0.1:9324].
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    endpoint_url: Option<Uri>,
}

/// Commands for the test server, and for a local cluster of several processes.
#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Move the clock of a running `tercet dev` ahead. Returns when everything has happened that
    /// became due on the way.
    #[command(after_help = "Example: tercet dev advance 3d")]
    Advance {
        /// How far, such as 90s or 3d.
        #[arg(value_name = "DURATION", value_parser = units::duration)]
        by: Duration,
        #[command(flatten)]
        server: TestServer,
    },
    /// Empty a running `tercet dev`, set its clock back, and create the queues of --queue and
    /// --init again.
    #[command(after_help = "Example: tercet dev reset")]
    Reset(TestServer),
    /// Start a replicated cluster in the background: a new one, or the stopped one in the
    /// directory. Returns when all nodes are ready, and prints an endpoint for SQS that survives
    /// the loss of any of them.
    #[command(after_help = "Examples:
  tercet dev up --sqs-port 9324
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
    /// Start a stopped node with its data and addresses. Returns when it is ready. Exits with 1
    /// if it finds no leader because no majority of the nodes runs.
    #[command(after_help = "Example: tercet dev start 2")]
    Start {
        /// Name of the node.
        node: String,
    },
    /// Stop all nodes, and the demo's shop. The data stays.
    #[command(after_help = "Example: tercet dev down")]
    Down,
    /// Serve the endpoint for SQS. `dev up` starts this in the background.
    #[command(hide = true, after_help = "Example: tercet dev balance")]
    Balance,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: DevCommand) -> Result<bool, Error> {
    if !options.cluster.server.is_empty() || options.cluster.context.is_some() {
        let reason = match command {
            DevCommand::Advance { .. } | DevCommand::Reset(_) => {
                "name the test server with --endpoint-url, not --server or --context"
            }
            _ => "`tercet dev` is for a local cluster; use --dir, not --server or --context",
        };
        return Err(Error::InvalidArgument(reason.to_owned()));
    }

    let path = options.cluster.directory();
    let output = options.output;
    match command {
        DevCommand::Advance { by, server } => {
            let route = format!("clock/advance?by={}s{}ms", by.as_secs(), by.subsec_millis());
            server.control(&route, output).await?;
        }
        DevCommand::Reset(server) => server.control("reset", output).await?,
        DevCommand::Up { layout, tls, keys } => {
            let directory = ClusterDir::create(&path)?;
            check_can_start(&directory, &layout, keys)?;
            if tls {
                cert::init_local(&directory)?;
            }
            if keys {
                key::create_operator_key(&directory.operator_key())?;
                key::create_cluster_key(&directory.cluster_key())?;
            }

            let cluster = local::up(&directory, &layout).await?;

            output.list(&node_records(&directory, &cluster));
            if output != Output::Json {
                print_endpoints(&directory, &cluster);
            }
            let view = ClusterView::fetch(&cluster).await;
            view.problems_of_time(NodeKind::Queue).for_each(|line| output::note(&line));
        }
        DevCommand::Kill { target, signal } => {
            let node = local::kill(&ClusterDir::open(&path)?, &target, signal).await?;
            let text = format!("signal {} sent to node {node}", signal.as_raw());
            output.result(&text, &Record::default().with("node", node));
        }
        DevCommand::Start { node } => return start(output, &ClusterDir::open(&path)?, &node).await,
        DevCommand::Balance => local::serve_balancer(&ClusterDir::open(&path)?).await?,
        DevCommand::Down => {
            let stopped = local::stop_all(&ClusterDir::open(&path)?).await?;
            let text = format!("{stopped} nodes stopped");
            output.result(&text, &Record::default().with("stopped", stopped));
        }
    }
    Ok(true)
}

/// Runs `tercet dev start`. Returns `false` if the node runs, but too few others do.
async fn start(output: Output, directory: &ClusterDir, node: &str) -> Result<bool, Error> {
    let record = Record::default().with("node", node);
    tokio::select! {
        started = local::start(directory, node) => {
            let pid = started?.pid;
            let text = format!("node {node} is ready (pid {pid})");
            output.result(&text, &record.with("pid", pid).with("ready", true));
            Ok(true)
        }
        pid = local::wait_until_in_minority(directory, node) => {
            let pid = pid?;
            let text = format!(
                "node {node} runs (pid {pid}), but is not ready, because no majority of the nodes \
                 runs; start another one, or see: tercet recover --help"
            );
            output.result(&text, &record.with("pid", pid).with("ready", false));
            Ok(false)
        }
    }
}

impl TestServer {
    /// The server that an AWS SDK in this environment calls.
    fn url(&self) -> String {
        let variables = ["AWS_ENDPOINT_URL_SQS", "AWS_ENDPOINT_URL"];
        let from_variables = variables.iter().filter_map(|name| std::env::var(name).ok());
        let mut urls = self.endpoint_url.iter().map(Uri::to_string).chain(from_variables);
        urls.find(|url| !url.is_empty()).unwrap_or_else(|| DEFAULT_TEST_SERVER.to_owned())
    }

    /// Posts to one of the server's routes for tests, and prints its time.
    async fn control(&self, route: &str, output: Output) -> Result<(), Error> {
        let server = self.url();
        let server = server.trim_end_matches('/');
        output::note(&format!("test server: {server}"));

        let url = parse_url(&format!("{server}/_tercet/{route}")).map_err(Error::call(server))?;
        let target = HttpTarget::new(url, Vec::new(), &[]).map_err(Error::from_cause)?;
        let response = target.send(Method::POST, Bytes::new()).await.map_err(|reason| {
            Error::Other(format!("{server} does not answer: {reason}; start it with: tercet dev"))
        })?;

        let status = response.status();
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        match (answer["now"].as_str(), answer["error"].as_str()) {
            (Some(now), _) if status == StatusCode::OK => {
                output.result(&format!("the time is {now}"), &Record::default().with("now", now));
                Ok(())
            }
            (_, Some(reason)) => Err(Error::Other(reason.to_owned())),
            _ => {
                Err(Error::Other(format!("{server} is no `tercet dev`: it has answered {status}")))
            }
        }
    }
}

fn print_endpoints(directory: &ClusterDir, cluster: &ClusterFile) {
    let Some(url) = sqs_endpoint(directory, cluster) else { return };

    output::out(&format!("\nSQS and SNS, at any node that is up: {url}"));
    if let Some(address) = grpc_endpoint(cluster) {
        output::out(&format!("gRPC, at any node that is up: {address}"));
    }
    if !directory.operator_key().exists() {
        output::out("Sign with the key pair AKIDlocal and its secret local, in any region.");
    }

    let is_open = cluster.queue_flags.iter().any(|flag| flag.starts_with("--tls-open"));
    if directory.authority().exists() && !is_open {
        output::out(&format!(
            "SQS, SNS and the console need a client certificate, such as that in {}.\n\
             To use key pairs instead, start a new cluster with --keys --queue-flag=--tls-open=http.",
            directory.operator_certs().display()
        ));
    }
}

/// The checks that precede the creation of keys and certificates. Every later command would use
/// those files, even if this one fails.
fn check_can_start(
    directory: &ClusterDir,
    layout: &LocalClusterOptions,
    wants_keys: bool,
) -> Result<(), Error> {
    let Some(cluster) = directory.read()? else { return Ok(()) };
    local::check_is_stopped(directory, &cluster)?;
    local::check_layout(&cluster, layout)?;

    // A new cluster key would not open the messages that are stored.
    if wants_keys && !is_present(&directory.cluster_key())? {
        return Err(local::cannot_change("keys"));
    }
    Ok(())
}

fn scheme(directory: &ClusterDir) -> &'static str {
    if directory.authority().exists() { "https" } else { "http" }
}

fn sqs_endpoint(directory: &ClusterDir, cluster: &ClusterFile) -> Option<String> {
    cluster.sqs_port.map(|port| format!("{}://127.0.0.1:{port}", scheme(directory)))
}

fn grpc_endpoint(cluster: &ClusterFile) -> Option<String> {
    cluster.grpc_port.map(|port| format!("127.0.0.1:{port}"))
}

fn node_records(directory: &ClusterDir, cluster: &ClusterFile) -> Vec<Record> {
    cluster.nodes().map(|(kind, entry)| node_record(directory, cluster, kind, entry)).collect()
}

fn node_record(
    directory: &ClusterDir,
    cluster: &ClusterFile,
    kind: NodeKind,
    entry: &NodeEntry,
) -> Record {
    let page = match kind {
        NodeKind::Queue => format!("{}/console", entry.http),
        // The app's links use this name, because browsers allow no passkeys on an IP address.
        NodeKind::App => format!("{}/", entry.http.replace("127.0.0.1", "localhost")),
    };
    let is_queue = kind == NodeKind::Queue;

    Record::default()
        .with("node", entry.node.as_str())
        .with("pid", entry.pid)
        .with("grpc", entry.grpc.as_str())
        .with("page", format!("{}://{page}", scheme(directory)))
        .with("tcp", entry.tcp.clone())
        .wide()
        .with("sqs", if is_queue { sqs_endpoint(directory, cluster) } else { None })
        .wide()
        .with("grpc_endpoint", if is_queue { grpc_endpoint(cluster) } else { None })
        .wide()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_dir::tests::sample;

    #[test]
    fn the_page_of_the_app_has_the_host_of_its_links() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let directory = ClusterDir::create(folder.path()).expect("the directory");
        assert_eq!(node_records(&directory, &sample())[1].text("page"), "http://localhost:201/");
    }
}
