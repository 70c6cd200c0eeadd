//! Limits the connections of a listener, in total and for each IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::budget::{BudgetPermit, SharedBudget, client_key};
use crate::limits::ACCEPT_PAUSE;

/// Limits of a listener.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Open connections. Further ones wait in the system's accept queue.
    pub max_connections: usize,
    /// Open connections of one IP address. Further ones are closed at once.
    pub max_per_address: usize,
    /// Whether `max_per_address` also applies to loopback connections. Otherwise they are
    /// unlimited, since a local proxy may forward many clients.
    pub is_loopback_counted: bool,
    /// File descriptors that connections must leave free, because a node stops if it cannot open
    /// the next file of its Raft log.
    pub reserved_descriptors: usize,
    /// This listener's share of the remaining descriptors, as numerator and denominator.
    pub share: (usize, usize),
}

/// Limits the connections of one listener.
#[derive(Debug)]
pub struct ConnectionLimiter {
    name: &'static str,
    permits: Arc<Semaphore>,
    /// Counts the connections of each address. The total is limited by `permits`.
    per_ip: SharedBudget,
    is_loopback_counted: bool,
    connections: Arc<Mutex<Connections>>,
    /// Whether the oldest unauthenticated connection is closed when a new one finds no room.
    evicts: bool,
}

/// Permission for one connection; returned on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    id: u64,
    connections: Arc<Mutex<Connections>>,
    /// Whether a caller has authenticated on the connection.
    pub(crate) is_authenticated: Arc<AtomicBool>,
    /// This channel closes when the connection is evicted to make room for a new one.
    pub(crate) evicted: oneshot::Receiver<()>,
}

/// Open connections, oldest first.
#[derive(Debug, Default)]
struct Connections {
    last_id: u64,
    open: BTreeMap<u64, OpenConnection>,
}

#[derive(Debug)]
struct OpenConnection {
    client: IpAddr,
    is_authenticated: Arc<AtomicBool>,
    _permit: OwnedSemaphorePermit,
    _ip_permit: BudgetPermit,
    /// Dropping this sender makes the next read of the connection fail.
    _evict: oneshot::Sender<()>,
}

impl Connections {
    /// Closes the oldest unauthenticated connection; with `address`, the oldest from that address.
    /// Its permit is free at once. Returns false if there is none.
    fn evict(&mut self, address: Option<IpAddr>) -> bool {
        let is_evictable = |open: &OpenConnection| {
            !open.is_authenticated.load(Ordering::Relaxed)
                && address.is_none_or(|address| open.client == client_key(address))
        };
        let oldest = self.open.iter().find(|(_, open)| is_evictable(open)).map(|(id, _)| *id);
        oldest.is_some_and(|id| self.open.remove(&id).is_some())
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.lock().open.remove(&self.id);
    }
}

impl ConnectionLimiter {
    /// `name` is the listener's name in logs.
    #[must_use]
    pub fn new(name: &'static str, limits: &ConnectionLimits) -> Self {
        let permits = Arc::new(Semaphore::new(max_connections(limits, raise_open_file_limit())));
        let per_ip = SharedBudget::new(usize::MAX, limits.max_per_address);
        let (is_loopback_counted, connections) = (limits.is_loopback_counted, Arc::default());
        Self { name, permits, per_ip, is_loopback_counted, connections, evicts: false }
    }

    /// Lets new connections replace the oldest unauthenticated ones when the limit is reached.
    #[must_use]
    pub fn with_eviction(self) -> Self {
        Self { evicts: true, ..self }
    }

    /// Accepts the next connection. Returns `None` if the server is shutting down.
    pub async fn next(&self, listener: &TcpListener) -> Option<(TcpStream, ConnectionPermit)> {
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, listener = self.name, "accepting a connection failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(ip_permit) = self.acquire_ip_permit(peer.ip()) else { continue };
            let permit = match Arc::clone(&self.permits).try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => {
                    // If no connection can be evicted, the new one waits for a permit.
                    let _ = self.evict(None);
                    Arc::clone(&self.permits).acquire_owned().await.ok()?
                }
            };
            // The error is ignored: if the socket is broken, the first read reports it.
            let _ = stream.set_nodelay(true);
            return Some((stream, self.register(peer.ip(), permit, ip_permit)));
        }
    }

    fn evict(&self, address: Option<IpAddr>) -> bool {
        self.evicts && self.connections.lock().evict(address)
    }

    fn register(
        &self,
        address: IpAddr,
        permit: OwnedSemaphorePermit,
        ip_permit: BudgetPermit,
    ) -> ConnectionPermit {
        let (evict, evicted) = oneshot::channel();
        let is_authenticated = Arc::<AtomicBool>::default();
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        let open = OpenConnection {
            client: client_key(address),
            is_authenticated: Arc::clone(&is_authenticated),
            _permit: permit,
            _ip_permit: ip_permit,
            _evict: evict,
        };
        connections.open.insert(id, open);
        ConnectionPermit {
            id,
            connections: Arc::clone(&self.connections),
            is_authenticated,
            evicted,
        }
    }

    fn acquire_ip_permit(&self, address: IpAddr) -> Option<BudgetPermit> {
        let share = if self.is_loopback_counted {
            self.per_ip.of_address(Some(address))
        } else {
            self.per_ip.of_remote_address(address)
        };
        let ip_permit =
            share.hold(1).or_else(|| self.evict(Some(address)).then(|| share.hold(1)).flatten());
        if ip_permit.is_none() {
            tracing::debug!(%address, listener = self.name, "connection closed: the address has reached its limit");
        }
        ip_permit
    }
}

/// Raises the limit of open files to the allowed maximum and returns it.
#[must_use]
pub fn raise_open_file_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        // Without permission the limit stays as it is.
        let _ =
            setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    getrlimit(Resource::Nofile)
        .current
        .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// The maximum number of connections of a listener, if the process may open `descriptors` files.
fn max_connections(limits: &ConnectionLimits, descriptors: usize) -> usize {
    let available = descriptors
        .saturating_sub(limits.reserved_descriptors)
        .max(limits.reserved_descriptors / 4);
    let (numerator, denominator) = limits.share;
    available
        .saturating_mul(numerator)
        .checked_div(denominator)
        .unwrap_or(available)
        .clamp(1, limits.max_connections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_to_the_log() {
        let limits = ConnectionLimits {
            max_connections: 4_096,
            max_per_address: 1_024,
            is_loopback_counted: true,
            reserved_descriptors: 1_024,
            share: (1, 3),
        };
        for (descriptors, connections) in
            [(usize::MAX, 4_096), (20_000, 4_096), (4_096, 1_024), (256, 85)]
        {
            assert_eq!(max_connections(&limits, descriptors), connections, "{descriptors}");
        }
    }

    #[tokio::test]
    async fn a_connection_without_an_authenticated_caller_is_evicted_for_a_new_one() {
        for (max_connections, max_per_address) in [(2, 8), (8, 2)] {
            let limits = ConnectionLimits {
                max_connections,
                max_per_address,
                is_loopback_counted: true,
                reserved_descriptors: 0,
                share: (1, 1),
            };
            let limiter = ConnectionLimiter::new("test", &limits).with_eviction();
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let mut callers = Vec::new();
            let mut next = async || {
                callers.push(TcpStream::connect(address).await.expect("connect"));
                limiter.next(&listener).await.expect("a connection").1
            };
            let (mut authenticated, mut idle) = (next().await, next().await);
            authenticated.is_authenticated.store(true, Ordering::Relaxed);
            let mut new = next().await;
            assert!(
                idle.evicted.try_recv().is_err_and(|error| is_closed(&error)),
                "the unauthenticated connection is closed"
            );
            assert!(authenticated.evicted.try_recv().is_err_and(|error| !is_closed(&error)));
            // Its permit is already in use by the new connection and is not returned twice.
            drop(idle);
            assert!(new.evicted.try_recv().is_err_and(|error| !is_closed(&error)));
            assert_eq!(limiter.connections.lock().open.len(), 2);
        }
    }

    fn is_closed(error: &oneshot::error::TryRecvError) -> bool {
        *error == oneshot::error::TryRecvError::Closed
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_of_its_address_is_closed_at_once() {
        let limits = ConnectionLimits {
            max_connections: 8,
            max_per_address: 2,
            is_loopback_counted: true,
            reserved_descriptors: 0,
            share: (1, 1),
        };
        let (limiter, listener) = (
            ConnectionLimiter::new("test", &limits),
            TcpListener::bind("127.0.0.1:0").await.expect("a port"),
        );
        let address = listener.local_addr().expect("an address");
        let mut callers = Vec::new();
        for _ in 0..3 {
            callers.push(TcpStream::connect(address).await.expect("connect"));
        }
        let mut admitted = vec![limiter.next(&listener).await, limiter.next(&listener).await];
        let other = tokio::net::TcpSocket::new_v4().expect("a socket");
        other.bind("127.0.0.2:0".parse().expect("an address")).expect("bind to loopback");
        let _other = other.connect(address).await.expect("connect");
        // The third connection of the first address was closed.
        let (stream, _permit) = limiter.next(&listener).await.expect("a connection");
        assert_eq!(stream.peer_addr().expect("a peer").ip().to_string(), "127.0.0.2");
        admitted.pop();
        let _again = TcpStream::connect(address).await.expect("connect");
        let (stream, _permit) = limiter.next(&listener).await.expect("a connection");
        assert_eq!(
            stream.peer_addr().expect("a peer").ip().to_string(),
            "127.0.0.1",
            "a permit is free again"
        );
    }
}
