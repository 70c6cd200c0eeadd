//! Chooses ports for the nodes of a local cluster.
//!
//! Unless a base port is given, they lie below the ephemeral port range. While a node is down, its
//! clients keep connecting to it. If the node's port were in that range, the kernel could give it
//! to one of those connections as its source port, and the node could not start again.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use rand::Rng as _;

use crate::error::Error;
use crate::limits::{MAX_PORT, MIN_PORT};

/// Finds `count` free ports. If `base` is given, they are the consecutive ports from `base` on, and
/// it is an error if one of them is in use.
pub(super) fn find(base: Option<u16>, count: usize) -> Result<Vec<u16>, Error> {
    match base {
        Some(base) => consecutive_ports(base, count),
        None => random_free_ports(count, lowest_ephemeral_port()),
    }
}

fn consecutive_ports(base: u16, count: usize) -> Result<Vec<u16>, Error> {
    let ports: Vec<u16> = (base..=u16::MAX).take(count).collect();
    if ports.len() < count {
        return Err(Error::Other(format!("{count} ports from {base} on exceed 65535")));
    }

    match ports.iter().find(|port| !is_free(**port)) {
        Some(port) => {
            Err(Error::Other(format!("port {port} is in use; choose another --base-port")))
        }
        None => Ok(ports),
    }
}

/// Finds `count` free ports below `limit`. The search starts at a random port, so that concurrent
/// commands seldom choose the same ones.
fn random_free_ports(count: usize, limit: u16) -> Result<Vec<u16>, Error> {
    let range = MIN_PORT..limit.max(MIN_PORT + 1);
    let first = rand::rng().random_range(range.clone());
    let candidates = (first..range.end).chain(range.start..first);

    let ports: Vec<u16> = candidates.filter(|port| is_free(*port)).take(count).collect();
    if ports.len() < count {
        let reason = format!("fewer than {count} ports are free between {MIN_PORT} and {limit}");
        return Err(Error::Other(reason));
    }
    Ok(ports)
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

fn lowest_ephemeral_port() -> u16 {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok();
    let lowest = range.as_deref().and_then(|range| range.split_whitespace().next()?.parse().ok());
    // The range is ignored if it would leave too few ports below it.
    lowest.filter(|lowest| *lowest > MIN_PORT + 1000).unwrap_or(MAX_PORT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn free_ports_are_different() {
        let ports = find(None, 15).expect("15 ports are free");
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 15);
        assert!(ports.iter().all(|port| *port >= MIN_PORT));
    }

    #[test]
    fn the_error_names_the_port_that_is_in_use() {
        assert!(consecutive_ports(u16::MAX, 2).is_err());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let error = consecutive_ports(port, 1).expect_err("the port is in use");
        assert!(error.to_string().contains(&port.to_string()));
    }
}
