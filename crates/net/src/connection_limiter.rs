//! Limits the connections of a process, over all its listeners.
//!
//! A connection is *protected* once a caller has authenticated on it. Any other connection can be
//! *evicted*, which means closed, to make room for a new one. A part of the limit is never given to
//! the protected connections of clients, so nodes and probes can always connect.
//!
//! A protected connection has an *owner*: the first caller that authenticated on it. When clients
//! have reached their limit, each new connection of another owner takes the protection from one
//! connection of the owner with the most.
//!
//! An unprotected connection that has transferred more than a handshake and a small request belongs
//! to a *stranger*. It may have large buffers, so these connections have a lower limit.
//!
//! Addresses have no limit of their own, because a load balancer has one address for all clients.
//!
//! Invariant: a permit is returned only after its socket is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use tercet_runtime::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use crate::budget::client_key;
use crate::limits::{
    ACCEPT_PAUSE, EXPECTED_CONNECTIONS, FULL_LOG_INTERVAL, MAX_CONNECTIONS_PER_NODE, MAX_STRANGERS,
    MAX_STRANGERS_PER_ADDRESS, MIN_UNPROTECTED, OPEN_FILES_WITHOUT_HARD_LIMIT, STRANGER_BYTES,
    UNPROTECTED_DIVISOR,
};
use crate::socket::{EvictionSignal, Socket};

/// Limits the connections of a process. Clones share the limit.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    permits: Arc<Semaphore>,
    connections: Arc<Mutex<Connections>>,
    /// No connection gets a descriptor with this or a higher number.
    descriptor_ceiling: usize,
}

/// Permission for one connection; returned on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    protection: Protection,
    /// Bytes that the connection may still transfer before it counts as a stranger's.
    bytes_left: usize,
    /// Reads and writes have a signal each, because different tasks may wait for them.
    pub(crate) ends_reads: EvictionSignal,
    pub(crate) ends_writes: EvictionSignal,
    _permit: OwnedSemaphorePermit,
}

/// Protects a connection from eviction. The default value belongs to no connection.
#[derive(Clone, Debug, Default)]
pub struct Protection(Option<Arc<Registration>>);

#[derive(Debug)]
struct Registration {
    id: u64,
    connections: Arc<Mutex<Connections>>,
    /// Set when the connection is first protected.
    owner: OnceLock<Arc<str>>,
}

/// The open connections. Ids are assigned in the order of arrival.
#[derive(Debug, Default)]
struct Connections {
    last_id: u64,
    /// The connections that were not evicted.
    open: BTreeMap<u64, OpenConnection>,
    max_protected: usize,
    protected: Owners,
    unprotected: EvictionOrder,
    strangers: EvictionOrder,
    logged_at: Option<Instant>,
}

#[derive(Debug)]
struct OpenConnection {
    client: IpAddr,
    signals: [oneshot::Sender<()>; 2],
}

/// The protected connections.
#[derive(Debug, Default)]
struct Owners {
    count: usize,
    by_name: BTreeMap<Arc<str>, BTreeSet<u64>>,
    by_count: BTreeSet<(usize, Arc<str>)>,
    /// The owners that are nodes. Up to [`MAX_CONNECTIONS_PER_NODE`], clients cannot displace them.
    nodes: BTreeSet<String>,
}

impl Owners {
    fn count_of(&self, owner: &str) -> usize {
        self.by_name.get(owner).map_or(0, BTreeSet::len)
    }

    /// Changes the connections of an owner, and keeps the count and the index by count up to date.
    fn change<T>(&mut self, owner: &Arc<str>, change: impl FnOnce(&mut BTreeSet<u64>) -> T) -> T {
        let mut ids = self.by_name.remove(owner).unwrap_or_default();
        self.by_count.remove(&(ids.len(), Arc::clone(owner)));
        self.count -= ids.len();

        let result = change(&mut ids);
        self.count += ids.len();

        if !ids.is_empty() {
            self.by_count.insert((ids.len(), Arc::clone(owner)));
            self.by_name.insert(Arc::clone(owner), ids);
        }
        result
    }

    /// Removes the oldest connection of the largest owner, if that owner has more than `count`.
    fn take_from_largest(&mut self, count: usize) -> Option<u64> {
        let (largest, owner) = self.by_count.iter().rfind(|(connections, owner)| {
            *connections > MAX_CONNECTIONS_PER_NODE || !self.nodes.contains(&**owner)
        })?;
        if *largest <= count {
            return None;
        }

        let owner = Arc::clone(owner);
        self.change(&owner, BTreeSet::pop_first)
    }
}

/// A set of connections, in total and by client address.
#[derive(Debug, Default)]
struct EvictionOrder {
    all: BTreeSet<u64>,
    by_client: BTreeMap<IpAddr, BTreeSet<u64>>,
}

impl EvictionOrder {
    fn insert(&mut self, id: u64, client: IpAddr) {
        self.all.insert(id);
        self.by_client.entry(client).or_default().insert(id);
    }

    fn remove(&mut self, id: u64, client: IpAddr) {
        self.all.remove(&id);

        let Some(ids) = self.by_client.get_mut(&client) else { return };
        if ids.remove(&id) && ids.is_empty() {
            self.by_client.remove(&client);
        }
    }

    /// The oldest connection of `client`, if that address has many in this set.
    fn excess_of(&self, client: IpAddr) -> Option<u64> {
        let ids = self.by_client.get(&client)?;
        if ids.len() < MAX_STRANGERS_PER_ADDRESS {
            return None;
        }
        ids.first().copied()
    }

    fn oldest(&self) -> Option<u64> {
        self.all.first().copied()
    }
}

impl Connections {
    /// Returns whether an owner with `count` protected connections may have another one. At the
    /// limit, a connection of a larger owner loses its protection for it.
    fn make_protected_room(&mut self, count: usize) -> bool {
        if self.protected.count < self.max_protected {
            return true;
        }

        let Some(id) = self.protected.take_from_largest(count + 1) else { return false };
        if let Some(open) = self.open.get(&id) {
            self.unprotected.insert(id, open.client);
        }
        true
    }

    fn remove(&mut self, id: u64) -> Option<OpenConnection> {
        let connection = self.open.remove(&id)?;
        self.unprotected.remove(id, connection.client);
        self.strangers.remove(id, connection.client);
        Some(connection)
    }

    fn evict(&mut self, id: u64) {
        let Some(connection) = self.remove(id) else { return };
        for signal in connection.signals {
            // Fails if the connection is just being closed.
            let _ = signal.send(());
        }
    }

    /// Evicts a connection for a new one of `client`. An address with many connections loses one of
    /// its own.
    fn make_room(&mut self, client: IpAddr) {
        let order = &self.unprotected;
        if let Some(victim) = order.excess_of(client).or_else(|| order.oldest()) {
            self.evict(victim);
        }

        if self.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= FULL_LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            tracing::warn!(
                authenticated = self.protected.count,
                others = self.unprotected.all.len(),
                "the limit of connections is reached; closing others to accept new ones"
            );
        }
    }

    fn add_stranger(&mut self, id: u64) {
        let Some(client) = self.open.get(&id).map(|open| open.client) else { return };

        if let Some(victim) = self.strangers.excess_of(client) {
            self.evict(victim);
        } else if self.strangers.all.len() >= MAX_STRANGERS
            && let Some(oldest) = self.strangers.oldest()
        {
            self.evict(oldest);
        }
        self.strangers.insert(id, client);
    }
}

impl Protection {
    /// Protects the connection of the authenticated client `owner`, if the limit allows it.
    pub fn for_client(&self, owner: &str) {
        self.protect(owner, Connections::make_protected_room);
    }

    /// As [`Self::for_client`], for an owner that may have at most `limit` protected connections.
    pub fn within_limit(&self, owner: &str, limit: usize) {
        self.protect(owner, |connections, count| {
            count < limit && connections.make_protected_room(count)
        });
    }

    /// Protects the connection of another node, whatever the number of clients.
    pub fn for_node(&self, owner: &str) {
        self.protect(owner, |connections, count| {
            connections.protected.nodes.insert(owner.to_owned());
            count < MAX_CONNECTIONS_PER_NODE || connections.make_protected_room(count)
        });
    }

    /// The first caller that authenticated on the connection, if it was protected then.
    #[must_use]
    pub fn owner(&self) -> Option<&str> {
        self.0.as_ref()?.owner.get().map(|owner| &**owner)
    }

    /// Attributes a new connection to the client address that a proxy has reported.
    pub(crate) fn set_client(&self, address: IpAddr) {
        let Some(registration) = self.unprotected() else { return };
        let id = registration.id;
        let client = client_key(address);

        let mut connections = registration.connections.lock();
        if let Some(connection) = connections.remove(id) {
            connections.open.insert(id, OpenConnection { client, ..connection });
            connections.unprotected.insert(id, client);
        }
    }

    /// Counts the connection as a stranger's, because it makes calls that need no credentials.
    pub fn count_as_stranger(&self) {
        if let Some(registration) = self.unprotected() {
            let mut connections = registration.connections.lock();
            if !connections.strangers.all.contains(&registration.id) {
                connections.add_stranger(registration.id);
            }
        }
    }

    fn unprotected(&self) -> Option<&Registration> {
        self.0.as_deref().filter(|registration| registration.owner.get().is_none())
    }

    /// Protects the connection if `admit` agrees. It gets the number of connections that the owner
    /// has.
    fn protect(&self, owner: &str, admit: impl FnOnce(&mut Connections, usize) -> bool) {
        let Some(registration) = self.unprotected() else { return };
        let id = registration.id;
        let mut connections = registration.connections.lock();
        let Some(client) = connections.open.get(&id).map(|open| open.client) else { return };

        let count = connections.protected.count_of(owner);
        // Another call on this connection may have protected it before the lock was taken.
        if registration.owner.get().is_none() && admit(&mut connections, count) {
            connections.unprotected.remove(id, client);
            connections.strangers.remove(id, client);
            let owner = registration.owner.get_or_init(|| owner.into());
            connections.protected.change(owner, |ids| ids.insert(id));
        }
    }
}

impl ConnectionPermit {
    pub(crate) fn protection(&self) -> Protection {
        self.protection.clone()
    }

    /// Counts bytes that were read or written.
    pub(crate) fn count(&mut self, bytes: usize) {
        if self.bytes_left > 0 {
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            if self.bytes_left == 0 {
                self.protection.count_as_stranger();
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        if let Some(registration) = &self.protection.0 {
            let mut connections = registration.connections.lock();
            connections.remove(registration.id);
            if let Some(owner) = registration.owner.get() {
                connections.protected.change(owner, |ids| ids.remove(&registration.id));
            }
        }
    }
}

impl ConnectionLimiter {
    /// Raises the process's limit of open files, and allows up to `max_connections`. It allows
    /// fewer if that is needed to leave `reserved_descriptors` free, because a node stops if it
    /// cannot open a file of its log.
    #[must_use]
    pub fn new(max_connections: usize, reserved_descriptors: usize) -> Self {
        let open_files = raise_open_file_limit();
        let reserved = reserved_descriptors.min(open_files / 4 * 3);
        let connections = max_connections.min(open_files - reserved);

        if connections < max_connections.min(EXPECTED_CONNECTIONS) {
            let needed = max_connections + reserved_descriptors;
            tracing::warn!(
                open_files,
                connections,
                "the limit of open files allows few connections; raise it to {needed} with \
                 LimitNOFILE or ulimit -Hn"
            );
        } else {
            tracing::info!(open_files, connections, "limits of open files and connections");
        }

        let unprotected =
            (connections / UNPROTECTED_DIVISOR).max(MIN_UNPROTECTED.min(connections / 2));
        let max_protected = connections - unprotected;
        Self {
            permits: Arc::new(Semaphore::new(connections)),
            connections: Arc::new(Mutex::new(Connections { max_protected, ..Default::default() })),
            descriptor_ceiling: open_files - reserved / 2,
        }
    }

    /// Accepts the next connection. `name` is the listener's name in logs.
    pub(crate) async fn accept(&self, name: &str, listener: &TcpListener) -> Socket {
        loop {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, listener = name, "accepting a connection failed");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let client = client_key(peer.ip());
            // The system assigns the lowest free number. A high one shows that files need more than
            // was reserved for them, as the segments of a very long log do.
            let descriptor = stream.descriptor().and_then(|fd| usize::try_from(fd).ok());
            if descriptor.is_some_and(|fd| fd >= self.descriptor_ceiling) {
                self.connections.lock().make_room(client);
                continue;
            }

            let permit = self.acquire(client).await;
            // The error is ignored: if the socket is broken, the first read reports it.
            let _ = stream.set_nodelay();
            return Socket::accepted(stream, self.register(client, permit));
        }
    }

    /// At the limit, evicts a connection and waits until its socket is closed.
    async fn acquire(&self, client: IpAddr) -> OwnedSemaphorePermit {
        loop {
            if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                return permit;
            }
            self.connections.lock().make_room(client);
            let freed = timeout(ACCEPT_PAUSE, Arc::clone(&self.permits).acquire_owned()).await;
            if let Ok(Ok(permit)) = freed {
                return permit;
            }
        }
    }

    fn register(&self, client: IpAddr, permit: OwnedSemaphorePermit) -> ConnectionPermit {
        let (reads, ends_reads) = EvictionSignal::new();
        let (writes, ends_writes) = EvictionSignal::new();

        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        connections.open.insert(id, OpenConnection { client, signals: [reads, writes] });
        connections.unprotected.insert(id, client);

        let registration =
            Registration { id, connections: Arc::clone(&self.connections), owner: OnceLock::new() };
        ConnectionPermit {
            protection: Protection(Some(Arc::new(registration))),
            bytes_left: STRANGER_BYTES,
            ends_reads,
            ends_writes,
            _permit: permit,
        }
    }
}

/// Raises the limit of open files to the allowed maximum and returns it.
fn raise_open_file_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(OPEN_FILES_WITHOUT_HARD_LIMIT);
    if limit.current.is_some_and(|current| current < wanted) {
        // Without permission the limit stays as it is.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }

    getrlimit(Resource::Nofile)
        .current
        .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    /// Registers connections without sockets, from the address `10.0.0.host`.
    fn open(limiter: &ConnectionLimiter, host: u8, count: usize) -> Vec<ConnectionPermit> {
        let permits = Arc::new(Semaphore::new(count));
        let permit = || Arc::clone(&permits).try_acquire_owned().expect("a permit is free");
        (0..count).map(|_| limiter.register([10, 0, 0, host].into(), permit())).collect()
    }

    /// The positions of the connections that were evicted.
    fn evicted(connections: &mut [ConnectionPermit]) -> Vec<usize> {
        let mut context = Context::from_waker(Waker::noop());
        let is_evicted = |open: &mut ConnectionPermit| open.ends_reads.check(&mut context).is_err();
        let positions = connections.iter_mut().map(is_evicted).enumerate();
        positions.filter_map(|(position, is_evicted)| is_evicted.then_some(position)).collect()
    }

    #[test]
    fn a_flood_from_one_address_evicts_its_own_connections() {
        let limiter = ConnectionLimiter::new(64, 0);
        let mut others = open(&limiter, 1, 3);
        others[0].protection.for_client("one");
        let mut flood = open(&limiter, 2, MAX_STRANGERS_PER_ADDRESS);
        limiter.connections.lock().make_room([10, 0, 0, 2].into());
        assert_eq!((evicted(&mut others), evicted(&mut flood)), (vec![], vec![0]));
        limiter.connections.lock().make_room([10, 0, 0, 3].into());
        assert_eq!(evicted(&mut others), [1], "otherwise the oldest unprotected one is evicted");
        drop((others, flood));
        let connections = limiter.connections.lock();
        assert!(connections.protected.by_count.is_empty() && connections.open.is_empty());
        assert!(connections.unprotected.by_client.is_empty());
    }

    #[test]
    fn only_connections_that_transfer_much_without_credentials_count_as_strangers() {
        let limiter = ConnectionLimiter::new(64, 0);
        let mut quiet = open(&limiter, 1, 2 * MAX_STRANGERS);
        quiet.iter_mut().for_each(|open| open.count(STRANGER_BYTES - 1));
        quiet[0].protection.for_client("one");
        quiet[0].count(STRANGER_BYTES);
        let mut strangers = open(&limiter, 1, MAX_STRANGERS_PER_ADDRESS + 2);
        strangers.iter_mut().for_each(|open| open.count(STRANGER_BYTES));
        assert_eq!(evicted(&mut strangers), [0, 1]);
        strangers.extend((2..10).flat_map(|host| open(&limiter, host, MAX_STRANGERS / 4)));
        strangers.iter().for_each(|open| open.protection.count_as_stranger());
        assert_eq!(strangers.len() - evicted(&mut strangers).len(), MAX_STRANGERS);
        assert!(evicted(&mut quiet).is_empty());
    }

    #[test]
    fn clients_leave_room_for_nodes_and_one_user_cannot_take_all_of_it() {
        let limiter = ConnectionLimiter::new(64, 0);
        let protected = || limiter.connections.lock().protected.count;
        let connections = open(&limiter, 1, 64);
        connections.iter().for_each(|open| open.protection.within_limit("one", 3));
        assert_eq!(protected(), 3);
        connections.iter().for_each(|open| open.protection.for_client("one"));
        assert_eq!(protected(), 64 - MIN_UNPROTECTED);
        connections[63].protection.for_node("node");
        assert_eq!(protected(), 64 - MIN_UNPROTECTED + 1);
        drop(connections);
        assert_eq!(protected(), 0);
    }

    #[test]
    fn the_owner_with_the_most_connections_gives_way() {
        let limiter = ConnectionLimiter::new(64, 0);
        let (mut greedy, mut modest) = (open(&limiter, 1, 32), open(&limiter, 1, 20));
        greedy.iter().for_each(|open| open.protection.for_client("greedy"));
        modest.iter().for_each(|open| open.protection.for_client("modest"));
        (0..20).for_each(|_| limiter.connections.lock().make_room([10, 0, 0, 2].into()));
        assert_eq!((evicted(&mut greedy).len(), evicted(&mut modest)), (16, vec![16, 17, 18, 19]));
    }

    #[tokio::test]
    async fn a_new_connection_waits_until_the_evicted_one_is_closed() {
        let limiter = ConnectionLimiter::new(1, 0);
        let listener = crate::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = listener.local_addr().expect("an address");
        let _clients = (TcpStream::connect(address).await, TcpStream::connect(address).await);
        let mut old = limiter.accept("test", &listener).await;
        let mut new = std::pin::pin!(limiter.accept("test", &listener));
        tokio::select! {
            _ = &mut new => panic!("the limit is exceeded"),
            read = old.read_u8() => assert!(read.is_err()),
        }
        assert!(old.write_u8(0).await.is_err());
        assert!(timeout(2 * ACCEPT_PAUSE, &mut new).await.is_err());
        drop(old);
        timeout(Duration::from_secs(30), new).await.expect("the permit is free");
    }

    #[tokio::test]
    async fn a_connection_is_closed_if_files_have_used_up_their_reserve() {
        let limiter = ConnectionLimiter { descriptor_ceiling: 0, ..ConnectionLimiter::new(8, 0) };
        let listener = crate::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut client = TcpStream::connect(address).await.expect("connect");
        tokio::select! {
            _ = limiter.accept("test", &listener) => panic!("the connection is accepted"),
            read = client.read_u8() => assert!(read.is_err()),
        }
    }
}
