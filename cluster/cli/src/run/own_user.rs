//! The Runtime API has no credentials, and any user of a machine can connect to a loopback port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use axum::serve::Listener;
use tokio::net::{TcpListener, TcpStream};

use crate::output::note;

/// Linux lists the sockets of all users there. Java reaches an IPv4 address through a socket of
/// IPv6.
const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table is read in pieces, so a line can be missed while other sockets close.
const LOOKUPS: usize = 3;
const ESTABLISHED: &str = "01";

/// On Linux, it accepts only the processes of this user.
pub(super) struct OwnUserListener(pub(super) TcpListener);

impl Listener for OwnUserListener {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let (stream, peer) = Listener::accept(&mut self.0).await;
            if !cfg!(target_os = "linux") {
                return (stream, peer);
            }

            match (0..LOOKUPS).find_map(|_| user_of(peer, stream.local_addr().ok()?)) {
                Some(user) if user == rustix::process::geteuid().as_raw() => return (stream, peer),
                Some(user) => note(&format!(
                    "refused a connection of the user {user}; the handler must run as the same user as this command"
                )),
                None => note("refused a connection that /proc/net/tcp does not list"),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// The user whose socket is connected from `peer` to `own`.
fn user_of(peer: SocketAddr, own: SocketAddr) -> Option<u32> {
    if peer.ip() != Ipv4Addr::LOCALHOST {
        return None;
    }
    let loopback = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let [from, to] = [peer, own].map(|address| format!("{loopback:08X}:{:04X}", address.port()));

    for table in SOCKET_TABLES.iter().filter_map(|path| std::fs::read_to_string(path).ok()) {
        for line in table.lines() {
            if let [_, local, remote, ESTABLISHED, _, _, _, user, ..] =
                line.split_whitespace().collect::<Vec<_>>()[..]
                && local.ends_with(&from)
                && remote.ends_with(&to)
            {
                return user.parse().ok();
            }
        }
    }
    None
}
