//! The reverse proxies that a server trusts (`--proxy`), and the client addresses that they report.
//!
//! | proxy | reports its client in |
//! |---|---|
//! | passes TCP on | a header of the PROXY protocol, version 1 or 2, before the first byte |
//! | speaks HTTP | `X-Forwarded-For`: the last address that is not a trusted proxy itself |
//!
//! `X-Forwarded-For` is read from the right, because each proxy appends the address that it has
//! seen. Entries further left may be forged by the client.

use std::io::{Error, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use ipnet::IpNet;
use ppp::{HeaderResult, PartialResult as _, v1, v2};
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use crate::limits::{MAX_PROXY_HEADER_BYTES, PROXY_HEADER_PAUSE, PROXY_HEADER_TIMEOUT};
use crate::socket::Socket;

/// A network in CIDR notation, such as `10.0.0.0/8`. A single address is a network too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyNetwork(IpNet);

/// A text is not a network.
#[derive(Debug, thiserror::Error)]
#[error("expected an address or a network, such as 10.0.0.0/8 or fd00::/8")]
pub struct NetworkSyntaxError;

impl ProxyNetwork {
    fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for ProxyNetwork {
    type Err = NetworkSyntaxError;

    fn from_str(text: &str) -> Result<Self, NetworkSyntaxError> {
        if let Ok(network) = text.parse::<IpNet>() {
            return Ok(Self(network));
        }
        let address = text.parse::<IpAddr>().map_err(|_| NetworkSyntaxError)?;
        Ok(Self(address.into()))
    }
}

/// The trusted proxies of a server.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Arc<[ProxyNetwork]>);

impl TrustedProxies {
    /// Trusts the peers in these networks.
    #[must_use]
    pub fn new(networks: &[ProxyNetwork]) -> Self {
        Self(networks.into())
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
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

    /// Consumes the header of the PROXY protocol, if a trusted proxy begins the connection with
    /// one.
    pub(crate) async fn read_header(&self, socket: &mut Socket) -> Result<(), Error> {
        if !socket.peer_address().is_some_and(|peer| self.contains(peer.ip())) {
            return Ok(());
        }
        timeout(PROXY_HEADER_TIMEOUT, read_header(socket)).await?
    }
}

async fn read_header(socket: &mut Socket) -> Result<(), Error> {
    let mut buffer = vec![0; MAX_PROXY_HEADER_BYTES];
    let (length, client) = loop {
        // Only peek: without a header, the bytes belong to the protocol of the listener.
        let length = socket.peek(&mut buffer).await?;
        let bytes = &buffer[..length];
        let may_be_header =
            may_begin_with(bytes, b"PROXY ") || may_begin_with(bytes, v2::PROTOCOL_PREFIX);
        if length == 0 || !may_be_header {
            return Ok(());
        }

        match HeaderResult::parse(bytes) {
            HeaderResult::V1(Ok(header)) => break (header.header.len(), client_of_v1(&header)),
            HeaderResult::V2(Ok(header)) => break (header.len(), client_of_v2(&header)),
            // A line that is cut off within an address fails as an invalid one does.
            failed if failed.is_incomplete() || !bytes.contains(&b'\n') => {
                sleep(PROXY_HEADER_PAUSE).await;
            }
            _ => return Err(Error::new(ErrorKind::InvalidData, "invalid PROXY header")),
        }
    };

    socket.read_exact(&mut buffer[..length]).await?;
    if let Some(client) = client {
        socket.set_client(client);
    }
    Ok(())
}

/// Whether `bytes` begin with `prefix`, or can still do so when more of them arrive.
fn may_begin_with(bytes: &[u8], prefix: &[u8]) -> bool {
    bytes.starts_with(prefix) || prefix.starts_with(bytes)
}

fn client_of_v1(header: &v1::Header<'_>) -> Option<SocketAddr> {
    match header.addresses {
        v1::Addresses::Tcp4(ends) => Some((ends.source_address, ends.source_port).into()),
        v1::Addresses::Tcp6(ends) => Some((ends.source_address, ends.source_port).into()),
        v1::Addresses::Unknown => None,
    }
}

/// The proxy's own connections, such as health checks, have the command `Local`.
fn client_of_v2(header: &v2::Header<'_>) -> Option<SocketAddr> {
    if header.command == v2::Command::Local {
        return None;
    }
    match header.addresses {
        v2::Addresses::IPv4(ends) => Some((ends.source_address, ends.source_port).into()),
        v2::Addresses::IPv6(ends) => Some((ends.source_address, ends.source_port).into()),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    }
}

/// Parses one entry of the header, which is an address with or without a port. Returns `None` for
/// anything else, such as "unknown".
fn parse_hop(hop: &str) -> Option<IpAddr> {
    if let Ok(address) = hop.parse::<IpAddr>() {
        return Some(address);
    }
    if let Ok(socket) = hop.parse::<SocketAddr>() {
        return Some(socket.ip());
    }
    // An IPv6 address may have brackets even without a port.
    hop.trim_start_matches('[').trim_end_matches(']').parse().ok()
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
            assert!(error.to_string().contains("10.0.0.0/8"), "{error}");
        }
    }

    #[tokio::test]
    async fn only_a_trusted_proxy_names_its_client() {
        let line = &b"PROXY TCP4 192.0.2.7 10.0.0.1 4711 80\r\n"[..];
        let binary = |command: u8| {
            let ends = [192, 0, 2, 8, 10, 0, 0, 1, 0x12, 0x67, 0, 80];
            [v2::PROTOCOL_PREFIX, &[command, 0x11, 0, 12], &ends].concat()
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        for (trusted, header, client, is_consumed) in [
            ("127.0.0.1", line, "192.0.2.7", true),
            ("127.0.0.1", &binary(0x21), "192.0.2.8", true),
            ("127.0.0.1", &binary(0x20), "127.0.0.1", true),
            ("127.0.0.1", b"PROXY UNKNOWN\r\n", "127.0.0.1", true),
            ("127.0.0.1", b"PRI * HTTP/2.0\r\n", "127.0.0.1", false),
            ("10.0.0.1", line, "127.0.0.1", false),
        ] {
            let address = listener.local_addr().expect("an address");
            let mut stream = tokio::net::TcpStream::connect(address).await.expect("connect");
            let mut socket = Socket::from(listener.accept().await.expect("accept").0);
            let sent = [header, b"POST"].concat();
            let send_slowly = async {
                for part in sent.chunks(3) {
                    tokio::io::AsyncWriteExt::write_all(&mut stream, part).await.expect("write");
                    sleep(PROXY_HEADER_PAUSE).await;
                }
                drop(stream);
            };
            let proxies = TrustedProxies([trusted.parse().expect("a network")].into());
            tokio::join!(proxies.read_header(&mut socket), send_slowly).0.expect("a valid start");
            assert_eq!(socket.peer_address().map(|peer| peer.ip()), Some(ip(client)));
            let mut rest = Vec::new();
            socket.read_to_end(&mut rest).await.expect("read");
            assert_eq!(rest, if is_consumed { b"POST" } else { &sent[..] });
        }
    }

    #[test]
    fn client_cannot_forge_its_address() {
        let proxies = TrustedProxies(["10.0.0.0/8".parse().expect("a network")].into());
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
