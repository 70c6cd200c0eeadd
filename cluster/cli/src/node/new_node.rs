//! The node that `tercet node add` or `replace` brings into the cluster. In a local cluster
//! (processes on this machine), this command starts the node. In any other cluster, the operator
//! has started it and gives its address.

use tokio::time::{Instant, sleep};

use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::limits::{RESTART_TIMEOUT, STATUS_POLL_INTERVAL};
use crate::output::{note, remember_host};
use crate::target::CommonOptions;
use crate::{admin, connection, local};

/// Options that name the new node.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct NewNode {
    /// Host of the running, empty node, with its gRPC port if that differs from the others'.
    #[arg(long, value_name = "HOST[:PORT]")]
    address: Option<String>,
    /// It is a node of the payment server.
    #[arg(long)]
    app: bool,
}

impl NewNode {
    pub(super) const fn kind(&self) -> NodeKind {
        if self.app { NodeKind::App } else { NodeKind::Queue }
    }

    /// Whether this command starts the node.
    pub(super) const fn is_local(&self) -> bool {
        self.address.is_none()
    }

    /// Starts the node if the cluster is local, in the zone of its `predecessor`. Returns all nodes
    /// of the cluster including the new one, and the entry of the new one.
    pub(super) async fn start(
        &self,
        options: &CommonOptions,
        kind: NodeKind,
        predecessor: Option<&str>,
    ) -> Result<(ClusterFile, NodeEntry), Error> {
        if self.app && kind != NodeKind::App {
            let reason =
                "that is a queue node; name a payment node with its port, as in queue2:7401";
            return Err(Error::InvalidArgument(reason.to_owned()));
        }

        if let Some(address) = &self.address {
            let cluster = options.cluster.nodes().await?;
            let address = with_port(address, cluster.of(kind));
            return with_node(cluster, kind, &ask_for_name(&address, kind).await?, &address);
        }

        let directory = options.cluster.local().map_err(|error| match error {
            Error::NotLocal => Error::Other("name the new node with --address HOST".to_owned()),
            other => other,
        })?;
        let entry = local::start_new_node(&directory, kind, predecessor).await?;
        note(&format!("node {} started (pid {}, {})", entry.node, entry.pid, entry.grpc));
        Ok((directory.cluster()?, entry))
    }
}

fn with_port(address: &str, others: &[NodeEntry]) -> String {
    match others.first().and_then(|other| other.grpc.rsplit_once(':')) {
        Some((_, port)) if !address.contains(':') => format!("{address}:{port}"),
        _ => address.to_owned(),
    }
}

/// Asks the node at `address` for its name. It retries, because the node may still be starting.
async fn ask_for_name(address: &str, kind: NodeKind) -> Result<String, Error> {
    if kind == NodeKind::App {
        connection::mark_as_app(address);
    }

    let until = Instant::now() + RESTART_TIMEOUT;
    let node = loop {
        match admin::status(address).await {
            Ok(status) => break status.node,
            Err(reason) if Instant::now() > until => {
                return Err(Error::Other(format!(
                    "no new node answers at {address}: {reason}; start it first"
                )));
            }
            Err(_) => sleep(STATUS_POLL_INTERVAL).await,
        }
    };

    remember_host(&node, address);
    if NodeEntry::kind_of(&node) != kind {
        return Err(Error::Other(format!(
            "node {node} is no {kind} node; a payment node needs --app"
        )));
    }
    Ok(node)
}

/// Adds a running node to the list of nodes. It may be listed already under the same address, if an
/// interrupted command is repeated.
fn with_node(
    mut cluster: ClusterFile,
    kind: NodeKind,
    name: &str,
    address: &str,
) -> Result<(ClusterFile, NodeEntry), Error> {
    let entry =
        NodeEntry { node: name.to_owned(), grpc: address.to_owned(), ..NodeEntry::default() };
    let nodes = cluster.of_mut(kind);
    if nodes.is_empty() {
        let reason =
            format!("no {kind} node is known that node {name} can join; name one with --server");
        return Err(Error::Other(reason));
    }

    match nodes.iter().find(|node| node.node == name) {
        Some(known) if known.grpc != address => {
            let reason =
                format!("the name {name} belongs to the node at {}; use a new one", known.grpc);
            return Err(Error::Other(reason));
        }
        Some(_) => {}
        None => nodes.push(entry.clone()),
    }
    Ok((cluster, entry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_dir::tests::sample;

    #[test]
    fn a_node_joins_nodes_of_its_kind_under_a_new_name() {
        let cluster = || ClusterFile { app: Vec::new(), ..sample() };
        for (name, address, is_accepted) in
            [("2", "h:1", true), ("a2", "h:1", false), ("1", "h:1", false)]
        {
            let joined = with_node(cluster(), NodeEntry::kind_of(name), name, address);
            assert_eq!(joined.is_ok(), is_accepted, "{name}: {joined:?}");
        }
    }
}
