//! Finds the node that an operator means: by its host, its address, or its number.

use tercet_admin::hosts::host_of;

use crate::cluster_dir::{ClusterFile, NodeEntry};
use crate::error::Error;

/// The name of the node among `nodes` that `given` means. If two nodes have the same address
/// because a disk was replaced, the older one is chosen. An unknown name is returned unchanged,
/// because the caller can give a better error. Fails if `given` matches several addresses.
pub(super) fn resolve_among(nodes: &[NodeEntry], given: &str) -> Result<String, Error> {
    let mut matching = nodes.iter().filter(|node| is_meant(node, given));
    let Some(first) = matching.next() else { return Ok(given.to_owned()) };

    match matching.find(|other| other.grpc != first.grpc) {
        Some(other) => Err(Error::InvalidArgument(format!(
            "{given} has several nodes; name one by its address, such as {} or {}",
            first.grpc, other.grpc
        ))),
        None => Ok(first.node.clone()),
    }
}

/// As [`resolve_among`], for each name.
pub(super) fn resolve_all(nodes: &[NodeEntry], given: &[String]) -> Result<Vec<String>, Error> {
    given.iter().map(|given| resolve_among(nodes, given)).collect()
}

/// As [`resolve_among`], for both servers. A host alone never stands for a payment node. Otherwise
/// a repeated `node remove HOST` would remove the payment node of that host, after its queue node.
pub(super) fn resolve(cluster: &ClusterFile, given: &str) -> Result<String, Error> {
    let is_of_app = cluster.app.iter().any(|node| node.grpc == given);
    resolve_among(if is_of_app { &cluster.app } else { &cluster.queue }, given)
}

/// Whether `given` is the name, the address or the host of `node`.
pub(super) fn is_meant(node: &NodeEntry, given: &str) -> bool {
    [node.node.as_str(), &node.grpc, host_of(&node.grpc)]
        .iter()
        .any(|name| name.eq_ignore_ascii_case(given))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node((node, grpc): (&str, &str)) -> NodeEntry {
        NodeEntry { node: node.to_owned(), grpc: grpc.to_owned(), ..NodeEntry::default() }
    }

    #[test]
    fn a_node_is_found_by_its_host_unless_that_is_unclear() {
        let cluster = ClusterFile {
            queue: [("1", "ant:1"), ("2", "bee:1"), ("3", "bee:2"), ("4", "ant:1")]
                .map(node)
                .into(),
            app: [("a1", "ant:9"), ("a2", "cat:9")].map(node).into(),
            ..ClusterFile::default()
        };
        for (given, expected) in [
            ("ant", Some("1")),
            ("4", Some("4")),
            ("ant:9", Some("a1")),
            ("cat", Some("cat")),
            ("bee:2", Some("3")),
            ("bee", None),
        ] {
            assert_eq!(resolve(&cluster, given).ok().as_deref(), expected, "{given}");
        }
    }
}
