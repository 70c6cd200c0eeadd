//! The names in certificates. A node is identified by its service and number, a client by a name.
//!
//! ```text
//!  2.queue.node.tercet      node 2 of the queue server
//!  2.app.node.tercet        node 2 of the payment server
//!  shop.client.tercet       a client
//!  operator.client.tercet   a client that may also administer the payment server
//! ```
//!
//! They have the form of DNS names, which every TLS library can verify, but are never resolved.
//! Unlike addresses, they stay valid when a node moves.

use std::fmt::{self, Display, Formatter};

/// The last label of all names. It is not a top-level domain of the public DNS.
const ZONE: &str = "tercet";
const NODE: &str = "node";
const CLIENT: &str = "client";

/// The name in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertName {
    /// A server node.
    Node {
        /// The program that the node runs: `queue` or `app`.
        service: String,
        /// The node's number, from 1.
        number: u64,
    },
    /// A client.
    Client(String),
}

impl CertName {
    /// Node `number` of `service`.
    #[must_use]
    pub fn node(service: &str, number: u64) -> Self {
        Self::Node { service: service.to_owned(), number }
    }

    /// The name of the operator's client certificate.
    pub const OPERATOR: &'static str = "operator";

    /// Whether it names an operator: the client `operator` or `operator-NAME`.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        matches!(self, Self::Client(name) if name.split('-').next() == Some(Self::OPERATOR))
    }

    /// The DNS name.
    #[must_use]
    pub fn dns(&self) -> String {
        match self {
            Self::Node { service, number } => format!("{number}.{service}.{NODE}.{ZONE}"),
            Self::Client(name) => format!("{name}.{CLIENT}.{ZONE}"),
        }
    }

    /// Parses a DNS name. Returns `None` if it is not a name of this cluster.
    #[must_use]
    pub fn parse(dns: &str) -> Option<Self> {
        let labels: Vec<&str> = dns.split('.').collect();
        let name = match labels[..] {
            [number, service, NODE, ZONE] => Self::node(service, number.parse().ok()?),
            [name, CLIENT, ZONE] => Self::Client(name.to_owned()),
            _ => return None,
        };

        // Rejects other spellings, such as 02 for 2.
        if !name.is_valid() || name.dns() != dns {
            return None;
        }
        Some(name)
    }

    /// Whether the name is a valid DNS name.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::Node { service, number } => is_label(service) && *number > 0,
            Self::Client(name) => is_label(name),
        }
    }
}

/// Whether `text` can be one label of a DNS name, in lower case.
fn is_label(text: &str) -> bool {
    let has_valid_bytes =
        text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    (1..=63).contains(&text.len()) && has_valid_bytes && !text.starts_with('-')
}

impl Display for CertName {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { service, number } => write!(f, "{service} node {number}"),
            Self::Client(name) => write!(f, "client {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_cluster_are_parsed() {
        for name in [
            CertName::node("queue", 2),
            CertName::node("app", u64::MAX),
            CertName::Client("ops".to_owned()),
        ] {
            assert_eq!(CertName::parse(&name.dns()), Some(name));
        }
        for text in [
            "",
            "tercet",
            "02.queue.node.tercet",
            "0.queue.node.tercet",
            "-1.queue.node.tercet",
            "x.queue.node.tercet",
            "1.queue.node.tercet.example",
            "1.node.tercet",
            "*.queue.node.tercet",
            "*.client.tercet",
            ".client.tercet",
            "a.b.client.tercet",
            "A.client.tercet",
        ] {
            assert_eq!(CertName::parse(text), None, "{text:?}");
        }
    }
}
