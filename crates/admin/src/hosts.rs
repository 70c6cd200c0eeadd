//! The hosts of the nodes. A node has a number, which a replacement changes. People know it by its
//! host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tercet_proto::admin::v1::StatusReply;

/// The host in `HOST:PORT`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The hosts by the names of their nodes. Nodes on loopback have none, because it would not tell
/// them apart.
#[derive(Clone, Debug, Default)]
pub struct NodeHosts(BTreeMap<String, String>);

impl NodeHosts {
    /// Knows no node.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// The hosts of all members that these nodes know.
    pub(crate) fn of<'a>(statuses: impl Iterator<Item = &'a StatusReply>) -> Self {
        let mut hosts = Self::new();
        for member in statuses.flat_map(|status| &status.shards).flat_map(|shard| &shard.members) {
            hosts.insert(&member.node, &member.grpc);
        }
        hosts
    }

    /// Adds the node at `HOST:PORT`.
    pub fn insert(&mut self, node: &str, address: &str) {
        let host = host_of(address);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = matches!(host, "" | "localhost") || ip.is_ok_and(|ip| ip.is_loopback());
        if !is_local {
            self.0.insert(node.to_owned(), host.to_owned());
        }
    }

    /// Whether all nodes run on one machine, as in a test.
    pub(crate) fn are_local(&self) -> bool {
        self.0.is_empty()
    }

    /// The host of a node, or else its name.
    #[must_use]
    pub fn name<'a>(&'a self, node: &'a str) -> &'a str {
        self.0.get(node).map_or(node, String::as_str)
    }

    /// Turns each "node 2" in a text into "node 2 (queue2)".
    #[must_use]
    pub fn add_to(&self, text: &str) -> String {
        let mut parts = text.split("node ");
        let mut named = parts.next().unwrap_or_default().to_owned();

        for part in parts {
            let is_word = named.is_empty() || named.ends_with(char::is_whitespace);
            let end = part
                .find(|character: char| !character.is_ascii_alphanumeric())
                .unwrap_or(part.len());
            let (node, rest) = part.split_at(end);
            named += &match self.0.get(node) {
                Some(host) if is_word && !rest.starts_with(" (") => {
                    format!("node {node} ({host}){rest}")
                }
                _ => format!("node {part}"),
            };
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_its_host_once_and_a_command_stays_as_it_is() {
        let mut hosts = NodeHosts::new();
        hosts.insert("1", "127.0.0.1:7101");
        hosts.insert("2", "queue2:7101");
        hosts.insert("a2", "pay2:7401");

        for (text, expected) in [
            ("node 2 cannot reach node a2; x", "node 2 (queue2) cannot reach node a2 (pay2); x"),
            ("node 2 (queue2): full", "node 2 (queue2): full"),
            ("node 1, node 23", "node 1, node 23"),
            ("tercet node undrain 2 --node 2", "tercet node undrain 2 --node 2"),
        ] {
            assert_eq!(hosts.add_to(text), expected);
        }
    }
}
