//! Determines the client's address for requests that come through reverse proxies.
//!
//! For a connection from a trusted proxy (`--proxy`), the client is the last address in
//! `X-Forwarded-For` that is not a trusted proxy itself. For other connections the client is the
//! peer address, and the header is ignored.
//!
//! The header is read from the right, because each proxy appends the address that it has seen.
//! Entries further left may be forged by the client.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// A network in CIDR notation, such as `10.0.0.0/8`. A single address is a network too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyNetwork {
    /// First address as a number; IPv4 is mapped into IPv6.
    base: u128,
    /// Prefix length of the IPv6 form, from 0 to 128.
    prefix: u32,
}

/// Bits that precede an IPv4 address when it is mapped into IPv6.
const IPV4_MAPPED_PREFIX_BITS: u32 = 96;

fn to_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().into(),
        IpAddr::V6(address) => address.into(),
    }
}

impl ProxyNetwork {
    fn contains(self, address: IpAddr) -> bool {
        let host_bits = 128_u32.saturating_sub(self.prefix);
        let network = |number: u128| number.checked_shr(host_bits).unwrap_or(0);
        network(to_bits(address)) == network(self.base)
    }
}

impl FromStr for ProxyNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let invalid = || format!("{text:?} is not a network: write it as 10.0.0.0/8 or fd00::/8");
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let offset = if address.is_ipv4() { IPV4_MAPPED_PREFIX_BITS } else { 0 };
        let bits =
            bits.map_or(Ok(128 - offset), |bits| bits.parse::<u32>().map_err(|_| invalid()))?;
        let prefix =
            offset.checked_add(bits).filter(|prefix| *prefix <= 128).ok_or_else(invalid)?;
        Ok(Self { base: to_bits(address), prefix })
    }
}

/// The trusted proxies of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedProxies(pub(crate) Vec<ProxyNetwork>);

impl TrustedProxies {
    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }

    /// The client address for a connection from `peer`. `forwarded` has the values of the
    /// `X-Forwarded-For` headers, in order.
    pub(crate) fn client_address<'a>(
        &self,
        peer: IpAddr,
        forwarded: impl DoubleEndedIterator<Item = &'a str>,
    ) -> IpAddr {
        let mut client = peer;
        for hop in forwarded.rev().flat_map(|value| value.rsplit(',')) {
            if !self.contains(client) {
                break;
            }
            let Some(address) = parse_hop(hop.trim()) else { break };
            client = address;
        }
        client
    }
}

/// Parses one entry of the header, which is an address with or without a port. Returns `None` for
/// anything else, such as "unknown".
fn parse_hop(hop: &str) -> Option<IpAddr> {
    let socket = || hop.parse::<SocketAddr>().map(|address| address.ip());
    let bracketed = || hop.trim_start_matches('[').trim_end_matches(']').parse();
    hop.parse().or_else(|_| socket()).or_else(|_| bracketed()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn network_contains_its_addresses_only() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.1.2.3/8", "10.9.9.9", "11.0.0.1"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("192.0.2.7", "::ffff:192.0.2.7", "::192.0.2.7"),
            ("fd00::/8", "fd12::1", "fe00::1"),
            ("2001:db8::1", "2001:db8::1", "2001:db8::2"),
        ] {
            let parsed: ProxyNetwork = network.parse().expect("a network");
            assert!(parsed.contains(ip(inside)) && !parsed.contains(ip(outside)), "{network}");
        }
        for whole_internet in ["0.0.0.0/0", "::/0"] {
            assert!(
                whole_internet.parse::<ProxyNetwork>().expect("a network").contains(ip("8.8.8.8"))
            );
        }
        for wrong in [
            "",
            "10.0.0.0/33",
            "fd00::/129",
            "10.0.0/8",
            "proxy",
            "10.0.0.0/",
            "10.0.0.0/-1",
            "10.0.0.0/4294967295",
        ] {
            let error = wrong.parse::<ProxyNetwork>().expect_err("it is not a network");
            assert!(error.contains("10.0.0.0/8"), "{error}");
        }
    }

    #[test]
    fn client_cannot_forge_its_address() {
        let proxies = TrustedProxies(vec!["10.0.0.0/8".parse().expect("a network")]);
        // Each row has the address of the peer, its `X-Forwarded-For` headers, and the expected
        // address of the client.
        for (name, peer, headers, expected) in [
            ("no proxy", "192.0.2.1", &["198.51.100.9"][..], "192.0.2.1"),
            ("a proxy", "10.0.0.1", &["198.51.100.9"], "198.51.100.9"),
            ("a proxy without the header", "10.0.0.1", &[], "10.0.0.1"),
            ("a forged entry", "10.0.0.1", &["203.0.113.5, 198.51.100.9"], "198.51.100.9"),
            ("a forged header", "10.0.0.1", &["203.0.113.5", "198.51.100.9"], "198.51.100.9"),
            ("two proxies", "10.0.0.1", &["203.0.113.5, 198.51.100.9, 10.0.0.2"], "198.51.100.9"),
            ("an entry that is not an address", "10.0.0.1", &["198.51.100.9, unknown"], "10.0.0.1"),
            ("with a port", "10.0.0.1", &["198.51.100.9:4711"], "198.51.100.9"),
            ("IPv6 with a port", "10.0.0.1", &["[2001:db8::1]:4711"], "2001:db8::1"),
            ("IPv6 in brackets", "10.0.0.1", &["[2001:db8::1]"], "2001:db8::1"),
            ("a proxy seen over IPv6", "::ffff:10.0.0.1", &["198.51.100.9"], "198.51.100.9"),
        ] {
            let address = proxies.client_address(ip(peer), headers.iter().copied());
            assert_eq!(address, ip(expected), "{name}");
        }
    }
}
