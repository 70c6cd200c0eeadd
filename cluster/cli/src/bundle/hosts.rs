//! Which host runs what: the file `hosts.toml`, which only the commands change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::format::{APP, QUEUE, Server};
use crate::error::Error;
use crate::limits::MIN_HOSTS;

/// The longest name that DNS allows.
const MAX_HOST_BYTES: usize = 253;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Hosts {
    /// The name of the operator's context.
    pub(super) name: String,
    pub(super) queue: Tier,
    pub(super) app: Option<Tier>,
}

/// The hosts of one of the two servers.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Tier {
    /// The name under which clients reach the server.
    pub(super) endpoint: String,
    pub(super) load_balancers: Vec<String>,
    /// The highest number that a node has ever had. A number is never used again.
    last_node: u64,
    pub(super) nodes: Vec<Node>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) number: u64,
    pub(super) host: String,
    pub(super) zone: Option<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a host name or an IPv4 address, without a user or a port")]
pub(super) struct InvalidHost;

/// Parses the name or the IPv4 address of a host.
pub(super) fn parse_host(text: &str) -> Result<String, InvalidHost> {
    if text.len() > MAX_HOST_BYTES || !text.split('.').all(is_dns_label) {
        return Err(InvalidHost);
    }
    Ok(text.to_ascii_lowercase())
}

fn is_dns_label(label: &str) -> bool {
    label.starts_with(|first: char| first.is_ascii_alphanumeric())
        && label.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
}

impl Hosts {
    pub(super) fn tiers(&self) -> impl Iterator<Item = (&'static Server, &Tier)> {
        std::iter::once((&QUEUE, &self.queue)).chain(self.app.iter().map(|tier| (&APP, tier)))
    }

    /// The addresses of all nodes of both servers.
    pub(super) fn grpc_addresses(&self) -> Vec<String> {
        self.tiers().flat_map(|(server, tier)| tier.grpc_addresses(server)).collect()
    }

    /// Fails if a server has too few nodes, or a host would be a load balancer twice.
    pub(super) fn check(&self) -> Result<(), Error> {
        let mut balancers = BTreeSet::new();
        for (server, tier) in self.tiers() {
            if tier.nodes.len() < MIN_HOSTS {
                let reason = format!(
                    "fewer than {MIN_HOSTS} {} nodes would be left; name new hosts with --add",
                    server.kind
                );
                return Err(Error::InvalidArgument(reason));
            }

            if let Some(host) = tier.load_balancers.iter().find(|host| !balancers.insert(*host)) {
                let reason =
                    format!("{host} can be only one load balancer, because each uses port 443");
                return Err(Error::InvalidArgument(reason));
            }
        }
        Ok(())
    }
}

impl Tier {
    /// A tier without nodes.
    pub(super) fn new(endpoint: String, load_balancers: Vec<String>) -> Self {
        Self { endpoint, load_balancers, ..Self::default() }
    }

    /// Gives each host a node with a new number, and returns these nodes. `zones` has one zone for
    /// each host, or none if the other nodes have none.
    pub(super) fn add(&mut self, hosts: &[String], zones: &[String]) -> Result<Vec<Node>, Error> {
        let needs_zones = !zones.is_empty() || self.nodes.iter().any(|node| node.zone.is_some());
        if needs_zones && (zones.len() != hosts.len() || zones.iter().any(String::is_empty)) {
            let reason = "--zones must name one zone for each new host, in the same order";
            return Err(Error::InvalidArgument(reason.to_owned()));
        }

        let first = self.nodes.len();
        for (index, host) in hosts.iter().enumerate() {
            if let Some(node) = self.nodes.iter().find(|node| node.host == *host) {
                return Err(Error::InvalidArgument(format!(
                    "{host} already runs node {}. To give it a new node after the loss of its disk, run: \
                     tercet cluster bundle DIR --remove {host} --add {host}",
                    node.number
                )));
            }

            self.last_node += 1;
            let zone = zones.get(index).cloned();
            self.nodes.push(Node { number: self.last_node, host: host.clone(), zone });
        }
        Ok(self.nodes.iter().skip(first).cloned().collect())
    }

    /// Removes the nodes of these hosts, and returns them.
    pub(super) fn remove(&mut self, hosts: &[String]) -> Result<Vec<Node>, Error> {
        let mut removed = Vec::new();
        for host in hosts {
            let Some(index) = self.nodes.iter().position(|node| node.host == *host) else {
                let known: Vec<&str> = self.nodes.iter().map(|node| node.host.as_str()).collect();
                let reason = format!("{host} runs no node; the hosts are: {}", known.join(", "));
                return Err(Error::InvalidArgument(reason));
            };
            removed.push(self.nodes.remove(index));
        }
        Ok(removed)
    }

    pub(super) fn grpc_addresses(&self, server: &Server) -> Vec<String> {
        self.nodes.iter().map(|node| server.grpc_address(&node.host)).collect()
    }
}
