//! Free loopback ports for servers that another process starts, such as those of a local cluster.
//!
//! They lie below the ephemeral port range. While a server is down, its clients keep connecting to
//! it. If its port were in that range, the kernel could give it to one of those connections as its
//! source port, and the server could not start again.
//!
//! Until the server listens, its port would look free to a second search. So each port is reserved
//! by leaving a closed connection on it, which the kernel keeps in the state `TIME_WAIT` for a
//! minute, or half of one on macOS. A server binds with `SO_REUSEADDR`, and ignores that
//! connection. The search does not.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::{fs, io};

use rand::RngExt as _;
use socket2::{Domain, Socket, Type};

use crate::limits::{
    DEFAULT_FIRST_EPHEMERAL_PORT, MIN_LOCAL_PORT, MIN_PORTS_TO_CHOOSE_FROM, RESERVATION_BACKLOG,
};

/// Finds `count` free ports on 127.0.0.1, and reserves them for the time that a server needs to
/// start. Calls in other processes skip them too. A server must bind them with `SO_REUSEADDR`, as
/// nearly all do.
///
/// Fails with [`io::ErrorKind::AddrInUse`] if too few are free, and with the system's error if it
/// cannot connect on loopback.
pub fn reserve_ports(count: usize) -> io::Result<Vec<u16>> {
    let end = first_ephemeral_port();
    let first = rand::rng().random_range(MIN_LOCAL_PORT..end);
    let candidates = (first..end).chain(MIN_LOCAL_PORT..first);

    let ports = reserve_among(candidates, count)?;
    if ports.len() < count {
        let reason =
            format!("fewer than {count} ports are free between {MIN_LOCAL_PORT} and {end}");
        return Err(io::Error::new(io::ErrorKind::AddrInUse, reason));
    }
    Ok(ports)
}

/// Reserves the first `count` candidates that are free.
fn reserve_among(candidates: impl Iterator<Item = u16>, count: usize) -> io::Result<Vec<u16>> {
    let mut ports = Vec::new();
    for port in candidates {
        if ports.len() == count {
            break;
        }

        match reserve(port) {
            Ok(()) => ports.push(port),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ports)
}

/// Fails with [`io::ErrorKind::AddrInUse`] if the port is in use or reserved.
fn reserve(port: u16) -> io::Result<()> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    listener.bind(&address.into())?;

    // Linux lets a server ignore the connection only if that has the option too.
    listener.set_reuse_address(true)?;
    listener.listen(RESERVATION_BACKLOG)?;

    // The side that closes first enters `TIME_WAIT`, and that must be the listener's. A client of a
    // former server may have connected before this one.
    let client = TcpStream::connect(address)?;
    let client_address = client.local_addr()?;
    loop {
        let (_connection, peer) = listener.accept()?;
        if peer.as_socket() == Some(client_address) {
            return Ok(());
        }
    }
}

fn first_ephemeral_port() -> u16 {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    match range.split_whitespace().next().map(str::parse) {
        Some(Ok(first)) if first >= MIN_LOCAL_PORT + MIN_PORTS_TO_CHOOSE_FROM => first,
        _ => DEFAULT_FIRST_EPHEMERAL_PORT,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_second_search_skips_ports_on_which_nothing_listens_yet() {
        let first = reserve_ports(15).expect("15 ports are free");
        let second = reserve_among(first.iter().copied(), 15).expect("loopback works");
        assert_eq!(second, [0_u16; 0]);
    }

    #[test]
    fn a_server_can_listen_on_a_reserved_port_without_ending_the_reservation() {
        let port = reserve_ports(1).expect("a port is free")[0];

        for _ in 0..2 {
            drop(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the server starts"));
            assert!(reserve(port).is_err());
        }
    }
}
