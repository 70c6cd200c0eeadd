//! Restricts the addresses of subscribers, against server-side request forgery (SSRF).
//!
//! A subscriber chooses where this server connects. Without a filter that could be the operator's
//! private network, the metadata service of a cloud, or a node of this cluster.
//!
//! The filter checks resolved addresses, never names, and the connection uses exactly the address
//! that was checked. This prevents DNS rebinding.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::RwLock;

use super::destinations::Destinations;
use crate::config::PushAllow;

/// Decides to which addresses this node may push.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressFilter {
    /// Whether loopback addresses are allowed (127.0.0.0/8, ::1).
    loopback: bool,
    /// Whether private networks are allowed (10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16,
    /// 100.64.0.0/10, fc00::/7).
    private: bool,
    /// The addresses of the cluster's nodes. Never allowed.
    nodes: Arc<RwLock<BTreeSet<SocketAddr>>>,
    /// What the subscriber's quotas list. If they have a list, nothing else is allowed.
    destinations: Destinations,
}

/// The class of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressClass {
    Public,
    Loopback,
    Private,
    /// A metadata service, link-local, multicast, reserved, or not a host address. Never allowed.
    Special,
}

impl AddressFilter {
    /// Allows public addresses, and the given classes.
    pub(crate) fn new(allowed: &[PushAllow]) -> Self {
        Self {
            loopback: allowed.contains(&PushAllow::Loopback),
            private: allowed.contains(&PushAllow::Private),
            ..Self::default()
        }
    }

    /// The filter for a topic with these destinations.
    pub(super) fn restricted_to(&self, destinations: Destinations) -> Self {
        Self { private: self.private || destinations.may_be_private, destinations, ..self.clone() }
    }

    /// Whether a connection to `host` at `address` is allowed.
    pub(super) fn allows_host(&self, host: &str, address: SocketAddr) -> bool {
        self.allows(address) && self.destinations.allow(host, Some(address.ip()))
    }

    /// Rejects these addresses and, unless they are loopback addresses, all other ports of their
    /// hosts.
    pub(super) fn set_nodes(&self, nodes: BTreeSet<SocketAddr>) {
        *self.nodes.write() = nodes;
    }

    fn is_node(&self, address: SocketAddr) -> bool {
        let nodes = self.nodes.read();
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        if nodes.contains(&address) {
            return true;
        }

        !address.ip().is_loopback() && nodes.iter().any(|node| node.ip() == address.ip())
    }

    /// Whether the class of `address` is allowed.
    pub(super) fn allows(&self, address: SocketAddr) -> bool {
        if self.is_node(address) {
            return false;
        }

        match classify(address.ip()) {
            AddressClass::Public => true,
            AddressClass::Loopback => self.loopback,
            AddressClass::Private => self.private,
            AddressClass::Special => false,
        }
    }
}

fn classify(address: IpAddr) -> AddressClass {
    match address {
        IpAddr::V4(address) => classify_v4(address),
        IpAddr::V6(address) => match embedded_v4(address) {
            Some(embedded) => classify_v4(embedded),
            None => classify_v6(address),
        },
    }
}

fn classify_v4(address: Ipv4Addr) -> AddressClass {
    let [a, b, c, d] = address.octets();
    match (a, b, c) {
        // Metadata services that are not link-local: Azure's and Alibaba's.
        (168, 63, 129) if d == 16 => AddressClass::Special,
        (100, 100, 100) if d == 200 => AddressClass::Special,
        (127, ..) => AddressClass::Loopback,
        (10, ..) | (172, 16..=31, _) | (192, 168, _) | (100, 64..=127, _) => AddressClass::Private,
        // The special-purpose ranges of RFC 6890: "this network", link-local (the metadata services
        // of most clouds), protocol assignments, documentation, benchmarks, multicast and reserved.
        (0 | 224.., ..)
        | (169, 254, _)
        | (192, 0, 0 | 2)
        | (198, 18 | 19, _)
        | (198, 51, 100)
        | (203, 0, 113) => AddressClass::Special,
        _ => AddressClass::Public,
    }
}

fn classify_v6(address: Ipv6Addr) -> AddressClass {
    match address.segments() {
        [0, 0, 0, 0, 0, 0, 0, 1] => AddressClass::Loopback,
        // AWS's metadata, DNS and time services (fd00:ec2::/32), and Google's metadata service.
        [0xfd00, 0x0ec2, ..] | [0xfd20, 0x00ce, 0, 0, 0, 0, 0, 0x0254] => AddressClass::Special,
        [0xfc00..=0xfdff, ..] => AddressClass::Private,
        // Global unicast is 2000::/3; its ranges for Teredo tunnels and for documentation are
        // excluded.
        [0x2001, 0 | 0x0db8, ..] => AddressClass::Special,
        [0x2000..=0x3fff, ..] => AddressClass::Public,
        _ => AddressClass::Special,
    }
}

/// The IPv4 address that is embedded in an IPv4-mapped, NAT64 (64:ff9b::/96) or 6to4 address.
fn embedded_v4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    match address.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x0064, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => Some(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::AddressFilter;
    use crate::config::PushAllow;

    #[test]
    fn addresses_are_allowed_by_their_class() {
        // Columns: the address; allowed by default, with `loopback`, with `private`.
        let rows = [
            ("93.184.216.34", true, true, true),
            ("2606:2800:220:1::1", true, true, true),
            ("127.0.0.1", false, true, false),
            ("127.9.9.9", false, true, false),
            ("::1", false, true, false),
            ("::ffff:127.0.0.1", false, true, false),
            ("64:ff9b::7f00:1", false, true, false),
            ("2002:7f00:1::", false, true, false),
            ("10.1.2.3", false, false, true),
            ("172.16.0.1", false, false, true),
            ("172.31.255.255", false, false, true),
            ("172.32.0.1", true, true, true),
            ("192.168.1.1", false, false, true),
            ("100.64.0.1", false, false, true),
            ("fd00::1", false, false, true),
            ("::ffff:10.0.0.1", false, false, true),
            ("169.254.169.254", false, false, false),
            ("0.0.0.0", false, false, false),
            ("::", false, false, false),
            ("fe80::1", false, false, false),
            ("ff02::1", false, false, false),
            ("224.0.0.1", false, false, false),
            ("255.255.255.255", false, false, false),
            ("198.18.0.1", false, false, false),
            ("2001:db8::1", false, false, false),
            ("168.63.129.16", false, false, false),
            ("168.63.129.17", true, true, true),
            ("100.100.100.200", false, false, false),
            ("fd00:ec2::254", false, false, false),
            ("fd20:ce::254", false, false, false),
        ];
        for (address, default, loopback, private) in rows {
            let address = SocketAddr::new(address.parse().expect("an address"), 80);
            let allows = |allowed: &[PushAllow]| AddressFilter::new(allowed).allows(address);
            let actual =
                (allows(&[]), allows(&[PushAllow::Loopback]), allows(&[PushAllow::Private]));
            assert_eq!(actual, (default, loopback, private), "{address}");
        }
    }

    #[test]
    fn nodes_of_the_cluster_are_never_allowed() {
        let filter = AddressFilter::new(&[PushAllow::Loopback, PushAllow::Private]);
        let address = |text: &str| text.parse().expect("an address");
        filter.set_nodes(["127.0.0.1:7101", "10.0.0.1:7101", "8.8.8.8:7101"].map(address).into());
        let table = [
            ("127.0.0.1:7101", false),
            ("127.0.0.1:8080", true),
            ("10.0.0.1:7201", false),
            ("[::ffff:10.0.0.1]:7201", false),
            ("10.0.0.2:7101", true),
            ("8.8.8.8:443", false),
        ];
        for (endpoint, is_allowed) in table {
            assert_eq!(filter.allows(address(endpoint)), is_allowed, "{endpoint}");
        }
    }
}
