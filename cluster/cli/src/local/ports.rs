//! Chooses ports for the nodes of a local cluster.

use std::net::{Ipv4Addr, TcpListener};

use crate::error::Error;

/// Finds `count` free ports. If `base` is given, they are the consecutive ports from `base` on, and
/// it is an error if one of them is in use.
pub(super) fn find(base: Option<u16>, count: usize) -> Result<Vec<u16>, Error> {
    match base {
        Some(base) => consecutive_ports(base, count),
        None => tercet_net::reserve_ports(count)
            .map_err(|source| Error::Io { what: "choosing ports on 127.0.0.1".to_owned(), source }),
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

/// A port that is only reserved counts as free, because the caller may have reserved it.
fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_port_that_is_in_use() {
        assert!(consecutive_ports(u16::MAX, 2).is_err());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let error = consecutive_ports(port, 1).expect_err("the port is in use");
        assert!(error.to_string().contains(&port.to_string()));
    }
}
