//! The simulated network, with delay, partitions and paused nodes. It also chooses the random
//! fsync latencies, so that one seeded generator decides the timing of both.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;

use crate::net::{
    ConnectionClass, ResponseStream, ShardRouter, Transport, TransportError, VectoredMessage,
};

const MAX_DELAY_US: u64 = 2_000;
/// Time until the sender of a lost message considers its connection broken.
const LOSS_TIMEOUT: Duration = Duration::from_secs(1);

/// Time until a node notices that a killed peer's connections are closed.
const DISCONNECT_DELAY: Duration = Duration::from_millis(3);

/// The network between the nodes of one cluster. A node's address is its id.
pub struct SimulatedNetwork {
    state: Mutex<NetworkState>,
    /// Signals changes of nodes and links. Polling for them would dominate the run time.
    changes: watch::Sender<()>,
}

struct NetworkState {
    rng: StdRng,
    nodes: BTreeMap<u64, Arc<ShardRouter>>,
    /// Hosts that are down. Their connections time out instead of being closed.
    down_hosts: BTreeSet<u64>,
    /// Links, as sender and receiver, on which all messages are lost.
    blocked: BTreeSet<(u64, u64)>,
    /// Links, as sender and receiver, on which messages are delayed until the link is unclogged.
    clogged: BTreeSet<(u64, u64)>,
    /// All messages from and to these nodes are delayed until the nodes resume.
    paused: BTreeSet<u64>,
    fsync_us: Range<u64>,
    /// Extra fsync latency by node.
    slow_disks: BTreeMap<u64, Duration>,
}

enum MessageOutcome {
    Delayed(Duration),
    Lost,
    NodeDown,
}

impl SimulatedNetwork {
    pub(super) fn new(seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        let state = NetworkState {
            rng,
            nodes: BTreeMap::new(),
            down_hosts: BTreeSet::new(),
            blocked: BTreeSet::new(),
            clogged: BTreeSet::new(),
            paused: BTreeSet::new(),
            fsync_us: 100..3_000,
            slow_disks: BTreeMap::new(),
        };
        Self { state: Mutex::new(state), changes: watch::Sender::new(()) }
    }

    /// Changes nodes or links, and wakes the tasks in [`Self::wait_until`].
    fn update<T>(&self, change: impl FnOnce(&mut NetworkState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changes.send_replace(());
        result
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        while !condition() && changes.changed().await.is_ok() {}
    }

    /// Sets the fsync latency of all disks, in microseconds.
    pub fn set_fsync_latency(&self, fsync_us: Range<u64>) {
        let mut state = self.state.lock();
        state.fsync_us = fsync_us;
        state.slow_disks.clear();
    }

    /// Adds to the fsync latency of `node` until [`Self::set_fsync_latency`].
    pub fn slow_disk(&self, node: u64, extra: Duration) {
        self.state.lock().slow_disks.insert(node, extra);
    }

    /// Drops all messages from `from` to `to`. The other direction stays open.
    pub fn block(&self, from: u64, to: u64) {
        self.update(|state| state.blocked.insert((from, to)));
    }

    /// Delays all messages from `from` to `to` until [`Self::unclog`] or [`Self::heal`].
    pub fn clog(&self, from: u64, to: u64) {
        self.update(|state| state.clogged.insert((from, to)));
    }

    /// Ends [`Self::clog`]; the messages arrive late.
    pub fn unclog(&self, from: u64, to: u64) {
        self.update(|state| state.clogged.remove(&(from, to)));
    }

    /// Delays all messages from and to `node` until [`Self::heal`].
    pub fn pause(&self, node: u64) {
        self.update(|state| state.paused.insert(node));
    }

    /// Opens all links and resumes all paused nodes.
    pub fn heal(&self) {
        self.update(|state| {
            state.blocked.clear();
            state.clogged.clear();
            state.paused.clear();
        });
    }

    fn is_clogged(&self, from: u64, to: u64) -> bool {
        let state = self.state.lock();
        state.clogged.contains(&(from, to))
            || state.paused.contains(&from)
            || state.paused.contains(&to)
    }

    /// Draws the duration of one fsync on `node`.
    pub(super) fn fsync_latency(&self, node: u64) -> Duration {
        let mut state = self.state.lock();
        let range = state.fsync_us.clone();
        let extra = state.slow_disks.get(&node).copied();
        Duration::from_micros(state.rng.random_range(range)) + extra.unwrap_or_default()
    }

    /// The time that [`Self::slow_disk`] adds to each fsync of a node.
    pub(super) fn fsync_delay(&self, node: u64) -> Duration {
        self.state.lock().slow_disks.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn connect(&self, node: u64, router: Arc<ShardRouter>) {
        self.update(|state| {
            state.down_hosts.remove(&node);
            state.nodes.insert(node, router);
        });
    }

    /// Removes a node from the network and ends the streams that it serves.
    pub(super) fn disconnect(&self, node: u64, is_host_down: bool) {
        let removed_router = self.update(|state| {
            if is_host_down {
                state.down_hosts.insert(node);
            }
            state.nodes.remove(&node)
        });

        if let Some(router) = removed_router {
            router.close();
        }
    }

    fn router(&self, node: u64) -> Option<Arc<ShardRouter>> {
        self.state.lock().nodes.get(&node).map(Arc::clone)
    }

    fn draw_outcome(&self, from: u64, to: u64) -> MessageOutcome {
        let mut state = self.state.lock();
        if !state.nodes.contains_key(&to) || !state.nodes.contains_key(&from) {
            return MessageOutcome::NodeDown;
        }
        if state.blocked.contains(&(from, to)) {
            return MessageOutcome::Lost;
        }

        MessageOutcome::Delayed(Duration::from_micros(state.rng.random_range(0..MAX_DELAY_US)))
    }

    /// Whether `from` can notice that `to` was killed. That needs an open link and a live host.
    fn is_disconnected(&self, from: u64, to: u64) -> bool {
        let state = self.state.lock();
        let is_down = !state.nodes.contains_key(&to) && !state.down_hosts.contains(&to);
        is_down && !state.blocked.contains(&(from, to)) && !state.blocked.contains(&(to, from))
    }

    /// Waits for the transit of one message. Returns `false` if it is lost.
    async fn transmit(&self, from: u64, to: u64) -> bool {
        match self.draw_outcome(from, to) {
            MessageOutcome::Delayed(delay) => {
                tokio::time::sleep(delay).await;
                self.wait_until(|| !self.is_clogged(from, to)).await;
                true
            }
            MessageOutcome::Lost => {
                tokio::time::sleep(LOSS_TIMEOUT).await;
                false
            }
            MessageOutcome::NodeDown => false,
        }
    }
}

/// One node's access to the network.
pub(super) struct SimulatedTransport {
    pub node: u64,
    pub network: Arc<SimulatedNetwork>,
}

impl SimulatedTransport {
    fn target(&self, address: &str) -> Result<(u64, Arc<ShardRouter>), TransportError> {
        if let Ok(node) = address.parse()
            && let Some(router) = self.network.router(node)
        {
            return Ok((node, router));
        }

        Err(TransportError::Unreachable {
            address: address.to_owned(),
            reason: "the node is down".to_owned(),
        })
    }
}

fn connection_broken(address: &str) -> TransportError {
    TransportError::Broken {
        address: address.to_owned(),
        reason: "the message was lost".to_owned(),
    }
}

impl Transport for SimulatedTransport {
    fn call(
        &self,
        _: ConnectionClass,
        address: &str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let network = Arc::clone(&self.network);
        let local = self.node;
        let address = address.to_owned();
        let target = self.target(&address);

        Box::pin(async move {
            let (peer, router) = target?;
            if !network.transmit(local, peer).await {
                return Err(connection_broken(&address));
            }

            let reply = router.call(request).await;
            if network.transmit(peer, local).await {
                Ok(reply)
            } else {
                Err(connection_broken(&address))
            }
        })
    }

    fn stream(
        &self,
        _: ConnectionClass,
        address: &str,
        requests: BoxStream<'static, VectoredMessage>,
    ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
        let network = Arc::clone(&self.network);
        let local = self.node;
        let address = address.to_owned();
        let target = self.target(&address);

        Box::pin(async move {
            let (peer, router) = target?;

            let outbound = Arc::clone(&network);
            let arriving = requests
                .then(move |message| {
                    let outbound = Arc::clone(&outbound);
                    async move {
                        let has_arrived = outbound.transmit(local, peer).await;
                        if has_arrived { Some(message.join()) } else { None }
                    }
                })
                .take_while(|message| futures::future::ready(message.is_some()))
                .filter_map(futures::future::ready);

            let replies = router.stream(arriving.boxed()).await;
            let returning = replies.then(move |reply| {
                let inbound = Arc::clone(&network);
                let address = address.clone();
                async move {
                    if inbound.transmit(peer, local).await {
                        Ok(reply)
                    } else {
                        Err(connection_broken(&address))
                    }
                }
            });
            Ok(returning.boxed())
        })
    }

    fn wait_until_gone(&self, address: &str) -> BoxFuture<'static, ()> {
        let network = Arc::clone(&self.network);
        let local = self.node;
        let peer = address.parse();

        Box::pin(async move {
            let Ok(peer) = peer else { return std::future::pending().await };
            network.wait_until(|| network.is_disconnected(local, peer)).await;
            tokio::time::sleep(DISCONNECT_DELAY).await;
        })
    }
}
