//! `redpacket-app degrade`: turns features of the payment server (the "app") off, to protect the
//! rest of it under overload. Opening red packets and paying cannot be turned off.
//!
//! Each app node checks and stores its own settings, so the command calls all of them.

use clap::Subcommand;
use futures::future::join_all;
use redpacket_proto::admin::v1::DegradeRequest;
use redpacket_proto::admin::v1::degradation_client::DegradationClient;
use tercet_cli::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::limits::DEGRADE_TIMEOUT;
use tercet_cli::output::Record;
use tercet_cli::target::CommonOptions;
use tercet_proto::Message as _;
use tercet_proto::limits::MAX_DEGRADE_REQUEST_BYTES;
use tokio::time::timeout;
use tonic::Code;

/// Commands of `redpacket-app degrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum DegradeCommand {
    /// Change settings on all app nodes. If a node fails, the others keep the change.
    #[command(after_help = "Examples:
  redpacket-app degrade set lists=off grabs=500
  redpacket-app degrade set credits=queued --server 10.0.0.1:7401")]
    Set {
        /// lists=on|off, grabs=all|NUMBER (per second and node) or credits=direct|queued.
        #[arg(required = true, value_name = "SETTING")]
        settings: Vec<String>,
        /// Change only this app node.
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
    },
    /// Show the settings of each app node.
    #[command(after_help = "Example: redpacket-app degrade status")]
    Status,
}

/// Runs a command, and prints a row for each node. Fails afterwards if the call to any node failed.
pub(crate) async fn run(options: &CommonOptions, command: DegradeCommand) -> Result<bool, Error> {
    let (settings, only_node) = match command {
        DegradeCommand::Set { settings, node } => (settings, node),
        DegradeCommand::Status => (Vec::new(), None),
    };
    let request = DegradeRequest { settings };
    // A node rejects a larger request before it decodes it, with an error that has no outcome.
    let bytes = request.encoded_len();
    if bytes > MAX_DEGRADE_REQUEST_BYTES {
        return Err(Error::InvalidArgument(format!(
            "the settings take {bytes} bytes, but the limit is {MAX_DEGRADE_REQUEST_BYTES} bytes; \
             see the valid settings with: redpacket-app degrade set --help"
        )));
    }

    let nodes = select_nodes(&options.cluster.nodes().await?, only_node)?;
    let replies = join_all(nodes.iter().map(|entry| degrade(&entry.grpc, request.clone()))).await;

    let is_accepted = replies.iter().any(Result::is_ok);
    let mut records = Vec::new();
    let mut failed = Vec::new();
    for (entry, reply) in nodes.iter().zip(replies) {
        // An invalid setting is reported only once, unless a node of another release has taken it.
        if !is_accepted && let Err(Error::InvalidArgument(text)) = reply {
            return Err(Error::InvalidArgument(text));
        }

        let error = reply.as_ref().err().map(ToString::to_string);
        if error.is_some() {
            failed.push(entry.node.as_str());
        }
        let record = Record::default().with("node", entry.node.as_str());
        records.push(record.with("degraded", reply.ok()).with("error", error));
    }

    options.output.list(&records);
    if failed.is_empty() {
        return Ok(true);
    }
    Err(Error::Other(format!("the command failed on {}; it is safe to repeat", failed.join(", "))))
}

/// All app nodes, or the one with the name `only_node`.
fn select_nodes(cluster: &ClusterFile, only_node: Option<String>) -> Result<Vec<NodeEntry>, Error> {
    let nodes = cluster.of(NodeKind::App);
    if nodes.is_empty() {
        return Err(Error::NoApp);
    }
    let Some(node) = only_node else { return Ok(nodes.to_vec()) };

    match nodes.iter().find(|entry| entry.node == node) {
        Some(entry) => Ok(vec![entry.clone()]),
        None => {
            let known: Vec<&str> = nodes.iter().map(|entry| entry.node.as_str()).collect();
            Err(Error::NodeNotFound { node, known: known.join(", ") })
        }
    }
}

/// Changes settings of one node, and returns those that differ from their defaults.
async fn degrade(address: &str, request: DegradeRequest) -> Result<Vec<String>, Error> {
    let call = async {
        let mut client = DegradationClient::new(connection::connected(address).await?);
        let reply = client.degrade(request).await;
        reply.map_err(|status| {
            let text = status.message().to_owned();
            match status.code() {
                Code::InvalidArgument => Error::InvalidArgument(text),
                _ => Error::call(address)(text),
            }
        })
    };

    let Ok(reply) = timeout(DEGRADE_TIMEOUT, Box::pin(call)).await else {
        let seconds = DEGRADE_TIMEOUT.as_secs();
        return Err(Error::Other(format!("{address}: no response within {seconds} s")));
    };
    Ok(reply?.into_inner().settings)
}
