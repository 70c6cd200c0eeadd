//! The link to one peer: the route that connections to it take, and whether its requests are
//! answered.
//!
//! ```text
//!  direct    this node ──────────────────> peer
//!  relayed   this node ──> another node ──> peer      see `tunnel`
//! ```
//! All traffic to a peer takes one route, so Raft, forwarded calls and outbox records need not know
//! about relays. `link_monitor` chooses the route.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use parking_lot::{Mutex, RwLock};
use tercet_net::{Connector, Dialer, Stream, dial};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::grpc::NodeTls;
use super::multiplexer::Multiplexer;
use super::transport::ConnectionClass;
use super::tunnel;
use super::wire::TunnelFrame;
use crate::cluster_id::ClusterGuard;
use crate::timers::RaftTimers;

/// The interval of HTTP/2 pings, and their timeout. A connection without calls sends none.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The HTTP/2 flow control window of one stream.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// A connection through a relay, with TLS, takes about this many round trips.
pub(super) const ROUND_TRIPS_TO_CONNECT: u32 = 6;

/// Lists the ids and addresses of the cluster's nodes.
type ListNodes = Box<dyn Fn() -> BTreeMap<u64, String> + Send + Sync>;

/// How connections reach a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Route {
    #[default]
    Direct,
    Relayed {
        node: u64,
        address: String,
    },
}

/// Whether a relay may itself use a relay. That allows routes over two nodes, and no loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FurtherRelay {
    Allowed,
    Forbidden,
}

/// A link of this node that does not work as it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkFault {
    /// The peer.
    pub node: u64,
    /// The node through which the peer is reached. `None` if no route works.
    pub relay: Option<u64>,
}

/// The requests and responses of one class of connection since the start.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub requests: AtomicI64,
    pub responses: AtomicI64,
}

/// The link to one address, with its connections.
pub(super) struct Link {
    /// The id of the node at `address`, or `None` until one is registered.
    pub node: Option<u64>,
    pub address: String,
    pub route: watch::Sender<Route>,
    /// The last probe has found no route.
    pub is_broken: AtomicBool,
    /// Why the last probe of the direct route has failed.
    pub direct_error: Mutex<String>,
    /// The probes keep finding something else, as on a link that loses many packets.
    pub is_unstable: AtomicBool,
    /// Forwarded calls have lately queued up or broken off; see `congestion`.
    pub is_congested: AtomicBool,
    /// A caller depends on `is_broken`, although there may be no traffic.
    pub was_queried: AtomicBool,
    /// Another node has asked for a tunnel, so the route should be probed.
    pub was_requested: AtomicBool,
    /// The peer has reported that a large request is arriving slowly.
    pub has_slow_progress: AtomicBool,
    /// By [`ConnectionClass`].
    pub traffic: [Traffic; ConnectionClass::COUNT],
    pub channels: Mutex<BTreeMap<ConnectionClass, Channel>>,
    pub multiplexers: Mutex<BTreeMap<ConnectionClass, Multiplexer>>,
}

impl Link {
    fn new(node: Option<u64>, address: &str) -> Arc<Self> {
        Arc::new(Self {
            node,
            address: address.to_owned(),
            route: watch::Sender::default(),
            is_broken: AtomicBool::default(),
            direct_error: Mutex::default(),
            is_unstable: AtomicBool::default(),
            is_congested: AtomicBool::default(),
            was_queried: AtomicBool::default(),
            was_requested: AtomicBool::default(),
            has_slow_progress: AtomicBool::default(),
            traffic: Default::default(),
            channels: Mutex::default(),
            multiplexers: Mutex::default(),
        })
    }

    pub(super) fn count_request(&self, class: ConnectionClass) {
        self.traffic[class as usize].requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_response(&self, class: ConnectionClass) {
        self.traffic[class as usize].responses.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn is_direct(&self) -> bool {
        *self.route.borrow() == Route::Direct
    }

    pub(super) fn fault(&self) -> Option<LinkFault> {
        let relay = match *self.route.borrow() {
            _ if self.is_broken.load(Ordering::Relaxed) => None,
            Route::Direct => return None,
            Route::Relayed { node, .. } => Some(node),
        };
        Some(LinkFault { node: self.node?, relay })
    }
}

/// The links of one node to all others.
pub(crate) struct Links {
    tls: Option<NodeTls>,
    pub(super) timers: RaftTimers,
    pub(super) cluster_guard: Arc<ClusterGuard>,
    by_address: RwLock<BTreeMap<String, Arc<Link>>>,
    list_peers: OnceLock<ListNodes>,
}

impl Links {
    pub(crate) fn new(
        tls: Option<NodeTls>,
        timers: RaftTimers,
        cluster_guard: Arc<ClusterGuard>,
    ) -> Arc<Self> {
        let by_address = RwLock::default();
        Arc::new(Self { tls, timers, cluster_guard, by_address, list_peers: OnceLock::new() })
    }

    /// Sets the source of the other nodes of the cluster. Only they are used as relays, and only
    /// they can be reached through this node.
    pub(crate) fn set_peers(&self, list_peers: ListNodes) {
        // Only the first call has an effect.
        let _ = self.list_peers.set(list_peers);
    }

    pub(super) fn peers(&self) -> BTreeMap<u64, String> {
        self.list_peers.get().map(|list| list()).unwrap_or_default()
    }

    /// Records that `node` is at `address`. This replaces a link to another node there, whose
    /// connections expect that node's certificate. But the link of a member is not replaced by one
    /// to its predecessor (a lower id), which an old configuration may still list.
    pub(super) fn register(&self, node: u64, address: &str) {
        let registered = self.by_address.read().get(address).and_then(|link| link.node);
        if let Some(registered) = registered {
            let is_successor = registered > node && self.peers().contains_key(&registered);
            if registered == node || is_successor {
                return;
            }
        }

        let mut links = self.by_address.write();
        if links.get(address).is_none_or(|link| link.node != Some(node)) {
            links.insert(address.to_owned(), Link::new(Some(node), address));
        }
    }

    pub(super) fn to(&self, address: &str) -> Arc<Link> {
        if let Some(link) = self.by_address.read().get(address) {
            return Arc::clone(link);
        }

        let mut links = self.by_address.write();
        Arc::clone(links.entry(address.to_owned()).or_insert_with(|| Link::new(None, address)))
    }

    pub(super) fn all(&self) -> Vec<Arc<Link>> {
        self.by_address.read().values().cloned().collect()
    }

    /// Removes the other links. Their connections close once no call uses them.
    pub(super) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.by_address.write().retain(|address, _| is_kept(address));
    }

    /// The links that are relayed or broken.
    pub(crate) fn faults(&self) -> Vec<LinkFault> {
        self.all().iter().filter_map(|link| link.fault()).collect()
    }

    /// The nodes to which the links are congested.
    pub(crate) fn congested(&self) -> Vec<u64> {
        let links = self.by_address.read();
        let congested = links.values().filter(|link| link.is_congested.load(Ordering::Relaxed));
        congested.filter_map(|link| link.node).collect()
    }

    /// The channel of one class to a peer. It follows the link's route, and connects at its first
    /// call.
    pub(super) fn channel(
        self: &Arc<Self>,
        link: &Arc<Link>,
        class: ConnectionClass,
    ) -> io::Result<Channel> {
        let mut channels = link.channels.lock();
        if let Some(channel) = channels.get(&class) {
            return Ok(channel.clone());
        }

        // Weak references, because both own the channel.
        let links = Arc::downgrade(self);
        let target = Arc::downgrade(link);
        let channel = self.channel_over(link.node, &link.address, move || {
            let owners = links.upgrade().zip(target.upgrade());
            Box::pin(async move {
                let (links, link) = owners.ok_or_else(route_change)?;
                links.connect(&link, FurtherRelay::Allowed).await
            })
        })?;
        Ok(channels.entry(class).or_insert(channel).clone())
    }

    /// A channel to a peer on one route.
    pub(super) fn channel_on(
        self: &Arc<Self>,
        link: &Arc<Link>,
        route: Route,
        further_relay: FurtherRelay,
    ) -> io::Result<Channel> {
        let links = Arc::clone(self);
        let target = Arc::clone(link);
        self.channel_over(link.node, &link.address, move || {
            let links = Arc::clone(&links);
            let link = Arc::clone(&target);
            let route = route.clone();
            async move { links.connect_on(&link, route, further_relay).await }.boxed()
        })
    }

    /// With TLS, the peer must show the certificate of `node`, also through a relay.
    fn channel_over(
        &self,
        node: Option<u64>,
        address: &str,
        connect: impl Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync + 'static,
    ) -> io::Result<Channel> {
        let connector = match (&self.tls, node) {
            (None, _) => Connector::default(),
            (Some(tls), Some(node)) => tls.connector_for(node),
            (Some(_), None) => return Err(io::Error::other("no node is known at this address")),
        };

        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(io::Error::other)?
            .connect_timeout(self.timers.response_timeout() * ROUND_TRIPS_TO_CONNECT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES);
        Ok(connector.with_dialer(Dialer::new(move |_| connect())).channel(&endpoint))
    }

    /// Opens a connection on the link's route, without TLS. It fails when the route changes.
    pub(super) async fn connect(
        &self,
        link: &Link,
        further_relay: FurtherRelay,
    ) -> io::Result<Box<dyn Stream>> {
        let mut routes = link.route.subscribe();
        let route = routes.borrow_and_update().clone();
        let mut rerouted = async move { drop(routes.changed().await) }.boxed();

        let stream = tokio::select! {
            stream = self.connect_on(link, route, further_relay) => stream?,
            () = &mut rerouted => return Err(route_change()),
        };
        Ok(Box::new(RoutedStream { stream, rerouted: Mutex::new(rerouted.fuse()) }))
    }

    async fn connect_on(
        &self,
        link: &Link,
        route: Route,
        further_relay: FurtherRelay,
    ) -> io::Result<Box<dyn Stream>> {
        let time_limit = self.timers.response_timeout();
        let Route::Relayed { node, address } = route else {
            return connect_directly(link.address.clone(), time_limit).await;
        };

        let relay_address = address.clone();
        let connect = move || connect_directly(relay_address.clone(), time_limit).boxed();
        let opening = TunnelFrame {
            node: link.node.unwrap_or_default(),
            cluster_id: self.cluster_guard.own().number(),
            may_relay: further_relay == FurtherRelay::Allowed,
            ..TunnelFrame::default()
        };
        tunnel::open(self.channel_over(Some(node), &address, connect)?, opening).await
    }

    /// Opens a connection to the peer `node` for another node.
    pub(super) async fn connect_for_tunnel(
        &self,
        node: u64,
        further_relay: FurtherRelay,
    ) -> io::Result<Box<dyn Stream>> {
        let address = self.peers().remove(&node);
        let address = address.ok_or_else(|| io::Error::other(format!("node {node} is unknown")))?;
        if further_relay == FurtherRelay::Forbidden {
            return connect_directly(address, self.timers.response_timeout()).await;
        }

        self.register(node, &address);
        let link = self.to(&address);
        link.was_requested.store(true, Ordering::Relaxed);
        self.connect(&link, FurtherRelay::Forbidden).await
    }
}

/// `time_limit` is short, because a call that waits for a dead machine cannot fail as unsent.
pub(super) async fn connect_directly(
    address: String,
    time_limit: Duration,
) -> io::Result<Box<dyn Stream>> {
    timeout(time_limit, dial(address)).await?
}

fn route_change() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the route to the node has changed")
}

/// A connection that fails when its link takes another route. On the old route it would hang until
/// its pings time out.
struct RoutedStream {
    stream: Box<dyn Stream>,
    /// The mutex makes the stream `Sync`, and is never locked.
    rerouted: Mutex<Fuse<BoxFuture<'static, ()>>>,
}

impl RoutedStream {
    /// Turns a wait into an error after a change of the route.
    fn unless_rerouted<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let polled = poll(Pin::new(&mut *self.stream), context);
        let rerouted = self.rerouted.get_mut();
        if polled.is_pending()
            && (rerouted.is_terminated() || rerouted.poll_unpin(context).is_ready())
        {
            return Poll::Ready(Err(route_change()));
        }
        polled
    }
}

impl AsyncRead for RoutedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_rerouted(context, |stream, context| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for RoutedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_rerouted(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_rerouted(context, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
