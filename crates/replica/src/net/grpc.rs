//! The replication protocol over gRPC: the client with its lazily opened channels, and the server.
//!
//! Each frame carries the sender's cluster id, and the frames of Raft also carry store ids. The
//! receiver uses them to detect a node of another cluster ([`crate::cluster_id`]), and one with
//! a replaced data directory ([`crate::store_id`]).
//!
//! On a slow link, pings and probes wait behind a large message, and would end its connection again
//! and again. So such messages travel on a stream, on which the receiver reports their progress
//! with empty frames. No ping is sent while those arrive, and `link_monitor` defers its probes.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use tercet_machine::{FORMAT_VERSION, ShardId};
use tercet_net::{CertName, CertReloader, Connector, PeerInfo, SlowProgress, TlsIdentity};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{ConnectError, Request, Response, Status, Streaming};

use super::append_stream::append;
use super::link::{FurtherRelay, Link, Links, connect_directly};
use super::multiplexer::{self, Calls, Multiplexer};
use super::peer_identity::PeerIdentity;
use super::router::{Sender, ShardRouter};
use super::transport::{ConnectionClass, PeerTraffic, ResponseStream, Transport, TransportError};
use super::tunnel;
use super::vectored::{VectoredMessage, VectoredWriter};
use super::wire::replication_client::ReplicationClient;
use super::wire::replication_server::Replication;
use super::wire::{self, CallFrame, Frame, TunnelFrame};
use crate::cluster_id::{ClusterGuard, ClusterId};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_STREAM_FRAME_BYTES, MESSAGE_TIMEOUT};
use crate::store_id::{StoreIdentity, StoreIds};
use crate::timers::RaftTimers;

/// How long a host may take to refuse a connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(400);
/// How often a peer is probed after its connection has ended.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The certificates with which nodes authenticate each other.
#[derive(Clone, Debug)]
pub struct NodeTls {
    pub(crate) certificates: Arc<CertReloader>,
    /// The service name that the certificate of every node contains.
    service: &'static str,
}

impl NodeTls {
    /// Returns `None` if the nodes of this cluster have no certificates.
    #[must_use]
    pub fn of(identity: &TlsIdentity) -> Option<Self> {
        let service = identity.service();
        identity.certificates().map(|certificates| Self { certificates, service })
    }

    /// A connector that expects the certificate of `node`.
    pub(super) fn connector_for(&self, node: u64) -> Connector {
        Connector::new(Some(Arc::clone(&self.certificates)))
            .with_server_name(CertName::node(self.service, node))
    }

    /// The node id in the peer's certificate. Returns `None` if the peer is not a node of this
    /// service.
    pub(super) fn node(&self, peer: &PeerInfo) -> Option<u64> {
        peer.names.iter().find_map(|name| match name {
            CertName::Node { service, number } if service == self.service => Some(*number),
            CertName::Node { .. } | CertName::Client(_) => None,
        })
    }
}

/// Sends messages over gRPC.
pub struct GrpcTransport {
    links: Arc<Links>,
    store_ids: Arc<StoreIds>,
    pub(crate) traffic: Arc<PeerTraffic>,
    /// Connections run where the node was opened, also if a task of another runtime needs them
    /// first.
    runtime: Option<Handle>,
}

impl GrpcTransport {
    /// With `tls`, each peer must show the certificate of its node id.
    #[must_use]
    pub fn new(tls: Option<NodeTls>) -> Self {
        Self::over(Links::new(tls, RaftTimers::default(), Arc::default()), Arc::default())
    }

    /// As [`Self::new`], with the links and the identity of a node.
    pub(crate) fn over(links: Arc<Links>, store_ids: Arc<StoreIds>) -> Self {
        Self { links, store_ids, traffic: Arc::default(), runtime: Handle::try_current().ok() }
    }

    /// The channel of one class to a peer. It connects at its first call.
    fn channel(&self, class: ConnectionClass, link: &Arc<Link>) -> Result<Channel, TransportError> {
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        self.links.channel(link, class).map_err(|error| TransportError::Unreachable {
            address: link.address.clone(),
            reason: error.to_string(),
        })
    }

    /// The stream for forwarded calls of one class to a peer. One that has ended is replaced.
    fn forwarded_calls(
        &self,
        class: ConnectionClass,
        link: &Arc<Link>,
    ) -> Result<Arc<Calls>, TransportError> {
        let address = link.address.as_str();
        let mut multiplexers = link.multiplexers.lock();
        if let Some(multiplexer) = multiplexers.get(&class)
            && !multiplexer.has_ended()
        {
            return Ok(multiplexer.calls());
        }

        let channel = self.channel(class, link)?;
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        let multiplexer =
            Multiplexer::new(address, |requests| open_forward_stream(channel, requests));
        let calls = multiplexer.calls();
        multiplexers.insert(class, multiplexer);
        Ok(calls)
    }

    /// Sends one request on a stream of its own.
    fn call_on_stream(
        &self,
        class: ConnectionClass,
        address: &str,
        request: &Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let mut message = VectoredWriter::default();
        message.add(request);
        let opened = self.stream(class, address, stream::iter([message.finish()]).boxed());

        let unanswered = TransportError::Broken {
            address: address.to_owned(),
            reason: "the peer has closed it".to_owned(),
        };
        Box::pin(async move { opened.await?.next().await.ok_or(unanswered)? })
    }
}

fn client(channel: Channel) -> ReplicationClient<Channel> {
    ReplicationClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

impl Transport for GrpcTransport {
    fn call(
        &self,
        class: ConnectionClass,
        address: &str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        if class == ConnectionClass::Snapshot && request.len() > MAX_STREAM_FRAME_BYTES {
            return self.call_on_stream(class, address, &request);
        }

        let cluster_id = self.links.cluster_guard.own().number();
        let link = self.links.to(address);
        let traffic = Arc::clone(&self.traffic);
        link.count_request(class);
        traffic.count_request(request.len());

        if class.is_multiplexed() {
            let calls = self.forwarded_calls(class, &link);
            return Box::pin(async move {
                let response = calls?.call(request, cluster_id).await?;
                link.count_response(class);
                traffic.count_response(&response);
                Ok(response)
            });
        }

        let channel = self.channel(class, &link);
        let store_ids = Arc::clone(&self.store_ids);
        let cluster_guard = Arc::clone(&self.links.cluster_guard);
        let node = link.node;
        let address = address.to_owned();
        Box::pin(async move {
            let channel = channel?;
            let frame = Frame { data: request, cluster_id, ..Frame::default() };
            let response = client(channel).call(with_store_ids(&store_ids, node, frame)).await;
            let response =
                response.map_err(|status| transport_error(address, &status))?.into_inner();

            // The response is returned even if the store ids do not match. If the peer's data
            // directory was replaced, the peer has already seen that in the request, and has
            // refused it.
            let peer_cluster = ClusterId::from_number(response.cluster_id);
            let from = response.from.and_then(read_store_identity);
            let from = from.filter(|from| Some(from.node) == node);
            if !cluster_guard.is_stranger(peer_cluster) {
                let to = remembered_store(response.to, &cluster_guard, peer_cluster);
                store_ids.on_response(from, to);
            }

            link.count_response(class);
            traffic.count_response(&response.data);
            Ok(response.data)
        })
    }

    fn stream(
        &self,
        class: ConnectionClass,
        address: &str,
        requests: BoxStream<'static, VectoredMessage>,
    ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
        let link = self.links.to(address);
        let cluster_id = self.links.cluster_guard.own().number();
        let sender = Frame { cluster_id, ..Frame::default() };
        let sender = with_store_ids(&self.store_ids, link.node, sender);
        let channel = self.channel(class, &link);

        let traffic = Arc::clone(&self.traffic);
        let requests = requests.inspect({
            let link = Arc::clone(&link);
            let traffic = Arc::clone(&traffic);
            move |request| {
                link.count_request(class);
                traffic.count_request(request.len());
            }
        });

        let opened = open_stream(channel, address.to_owned(), requests.boxed(), sender);
        Box::pin(async move {
            // Without a connection, no request of the stream would be counted.
            link.count_request(class);
            let responses = opened.await?;
            link.count_response(class);

            let counted = responses.try_filter(move |response| {
                let is_progress = response.is_empty();
                if is_progress {
                    link.has_slow_progress.store(true, Ordering::Relaxed);
                } else {
                    link.count_response(class);
                    traffic.count_response(response);
                }
                ready(!is_progress)
            });
            Ok(counted.boxed())
        })
    }

    fn transfer_timeout(&self, time_limit: Duration) -> Duration {
        time_limit.max(MESSAGE_TIMEOUT)
    }

    fn register_peer(&self, node: u64, address: &str) {
        self.links.register(node, address);
    }

    fn is_link_broken(&self, address: &str) -> bool {
        let link = self.links.to(address);
        link.was_queried.store(true, Ordering::Relaxed);
        link.is_broken.load(Ordering::Relaxed)
    }

    fn is_link_unstable(&self, address: &str) -> bool {
        self.links.to(address).is_unstable.load(Ordering::Relaxed)
    }

    fn congested_links(&self) -> Vec<u64> {
        self.links.congested()
    }

    fn wait_until_gone(&self, address: &str) -> BoxFuture<'static, ()> {
        let link = self.links.to(address);
        let client = self.channel(ConnectionClass::Control, &link).map(client);
        Box::pin(async move {
            // An invalid address does not prove that the process is gone.
            let Ok(mut client) = client else { return std::future::pending().await };
            // The call returns `Ok` when the peer announces its stop. An error only means that the
            // connection ended. The peer then counts as gone only if it also refuses a new
            // connection.
            while client.wait_closed(Frame::default()).await.is_err() && !is_refused(&link).await {
                sleep(PROBE_INTERVAL).await;
            }
        })
    }
}

/// Whether the host refuses a connection. A timeout does not prove that the process is gone.
/// Neither does a refusal on a link that is relayed: that of a firewall may be the reason for the
/// relay.
async fn is_refused(link: &Link) -> bool {
    let connected = connect_directly(link.address.clone(), REFUSAL_TIMEOUT).await;
    link.is_direct()
        && connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Not an `async fn`, of which the compiler cannot prove that it is `Send`.
fn open_forward_stream(
    channel: Channel,
    requests: impl Stream<Item = CallFrame> + Send + 'static,
) -> BoxFuture<'static, Result<Streaming<CallFrame>, Status>> {
    Box::pin(async move { Ok(client(channel).forward(requests).await?.into_inner()) })
}

async fn open_stream(
    channel: Result<Channel, TransportError>,
    address: String,
    requests: BoxStream<'static, VectoredMessage>,
    sender: Frame,
) -> Result<ResponseStream, TransportError> {
    let opened = append(channel?, requests, sender).await;
    let responses = opened.map_err(|status| transport_error(address.clone(), &status))?;

    let responses = responses.map(move |frame| match frame {
        Ok(frame) => Ok(frame.data),
        Err(status) => Err(transport_error(address.clone(), &status)),
    });
    Ok(responses.boxed())
}

fn transport_error(address: String, status: &Status) -> TransportError {
    let reason = status.message().to_owned();

    // Only a failure to connect proves that the request was not sent.
    let mut causes = std::iter::successors(status.source(), |error| (*error).source());
    if causes.any(<dyn std::error::Error>::is::<ConnectError>) {
        TransportError::Unreachable { address, reason }
    } else {
        TransportError::Broken { address, reason }
    }
}

/// Ignores an identity that a build with another format version has sent. That node is refused, so
/// it must neither be remembered nor make this node mistake its own directory for a replaced one.
fn read_store_identity(identity: wire::StoreIdentity) -> Option<StoreIdentity> {
    let wire::StoreIdentity { node, store_id, starts, format_version } = identity;
    if format_version != u32::from(FORMAT_VERSION) {
        return None;
    }
    Some(StoreIdentity { node, store_id, starts })
}

impl From<StoreIdentity> for wire::StoreIdentity {
    fn from(StoreIdentity { node, store_id, starts }: StoreIdentity) -> Self {
        Self { node, store_id, starts, format_version: FORMAT_VERSION.into() }
    }
}

/// Adds the store identities of this node and of the receiver `node` to a message. Adds none if
/// `node` is `None`.
fn with_store_ids(store_ids: &StoreIds, node: Option<u64>, message: Frame) -> Frame {
    let (from, to) = node.map_or((None, None), |node| store_ids.for_peer(node));
    Frame {
        from: from.map(wire::StoreIdentity::from),
        to: to.map(wire::StoreIdentity::from),
        ..message
    }
}

/// This node's identity as a peer remembers it. It is ignored across cluster ids, because a node
/// may have been recovered from an older copy.
fn remembered_store(
    to: Option<wire::StoreIdentity>,
    cluster_guard: &ClusterGuard,
    peer_cluster: ClusterId,
) -> Option<StoreIdentity> {
    let to = read_store_identity(to?)?;
    if cluster_guard.is_compatible(peer_cluster) { Some(to) } else { None }
}

/// Passes messages to the shards of this process.
#[derive(Clone)]
pub(crate) struct GrpcHandler {
    router: Arc<ShardRouter>,
    store_ids: Arc<StoreIds>,
    links: Arc<Links>,
    node: u64,
}

impl GrpcHandler {
    pub(crate) const fn new(
        node: u64,
        router: Arc<ShardRouter>,
        store_ids: Arc<StoreIds>,
        links: Arc<Links>,
    ) -> Self {
        Self { router, store_ids, links, node }
    }

    /// Refuses a node of another cluster. A blank one, which has joined none, is accepted.
    fn check_cluster(&self, cluster_id: u64) -> Result<(), Status> {
        let peer_cluster = ClusterId::from_number(cluster_id);
        if peer_cluster == ClusterId::NONE
            || self.router.cluster_guard().is_compatible(peer_cluster)
        {
            return Ok(());
        }
        Err(Status::permission_denied("the caller belongs to another cluster"))
    }

    /// The responses to the requests of a stream.
    async fn serve_stream(
        self,
        peer: PeerIdentity,
        frames: Streaming<Frame>,
    ) -> BoxStream<'static, Bytes> {
        // A broken connection ends the input as a normal close does. The leader then opens a new
        // stream.
        let mut frames = frames.scan((), |(), frame| ready(frame.ok()));
        let Some(Some(first)) = self.router.while_open(frames.next()).await else {
            return stream::empty().boxed();
        };

        // Only the first frame has the sender's identity. It cannot change within a stream.
        let (sender, _) = self.check_sender(peer, &first);
        let messages = stream::iter([first.data]).chain(frames.map(|frame| frame.data));
        self.router.stream_from(sender, messages.boxed()).await
    }

    /// Checks the identities in a request. Returns its sender, and the node id that it claims.
    fn check_sender(&self, peer: PeerIdentity, request: &Frame) -> (Sender, Option<u64>) {
        let Frame { from, to, .. } = *request;
        let cluster_id = ClusterId::from_number(request.cluster_id);
        let from = from.and_then(read_store_identity).filter(|from| peer.may_be(from.node));

        let cluster_guard = self.router.cluster_guard();
        // This node must not vote or acknowledge in place of one that had its address before.
        let is_misdirected = to.is_some_and(|to| to.node != self.node);
        let to = remembered_store(to, cluster_guard, cluster_id);

        // The check of the cluster id refuses a stranger, and says why.
        let stores_match = cluster_guard.is_stranger(cluster_id)
            || (!is_misdirected && self.store_ids.on_request(from, to));
        (Sender { peer, cluster_id, stores_match }, from.map(|from| from.node))
    }
}

/// The peer that [`super::service::ReplicationService`] has authenticated.
fn authenticated_peer<T>(request: &Request<T>) -> Result<PeerIdentity, Status> {
    let peer = request.extensions().get::<PeerIdentity>().copied();
    peer.ok_or_else(|| Status::permission_denied("the caller is not authenticated"))
}

#[tonic::async_trait]
impl Replication for GrpcHandler {
    async fn call(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let peer = authenticated_peer(&request)?;
        let request = request.into_inner();
        let (sender, node) = self.check_sender(peer, &request);

        let data = self.router.call_from(sender, request.data).await;

        let cluster_id = self.router.cluster_guard().own().number();
        let response = Frame { data, cluster_id, ..Frame::default() };
        Ok(Response::new(with_store_ids(&self.store_ids, node, response)))
    }

    type ForwardStream = BoxStream<'static, Result<CallFrame, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<CallFrame>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let peer = authenticated_peer(&request)?;
        let router = Arc::clone(&self.router);

        let run = move |CallFrame { data, cluster_id, .. }| {
            let cluster_id = ClusterId::from_number(cluster_id);
            // A call for a client is valid even if its node's data directory was replaced.
            let sender = Sender { peer, cluster_id, stores_match: true };
            let router = Arc::clone(&router);
            async move { router.call_from(sender, data).await }
        };
        let responses = multiplexer::serve(request.into_inner(), run, self.router.wait_closed());
        Ok(Response::new(responses.map(Ok).boxed()))
    }

    async fn wait_closed(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        authenticated_peer(&request)?;
        self.router.wait_closed().await;
        Ok(Response::new(Frame::default()))
    }

    async fn probe(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        authenticated_peer(&request)?;
        let Frame { data, cluster_id, .. } = request.into_inner();
        self.check_cluster(cluster_id)?;
        Ok(Response::new(Frame { data, ..Frame::default() }))
    }

    type TunnelStream = BoxStream<'static, Result<TunnelFrame, Status>>;

    async fn tunnel(
        &self,
        request: Request<Streaming<TunnelFrame>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let is_member = self.router.check_member(authenticated_peer(&request)?, ShardId::DIRECTORY);
        is_member.map_err(|error| Status::permission_denied(error.to_string()))?;

        let mut requests = request.into_inner();
        let opening = self.router.while_open(requests.message()).await.transpose()?.flatten();
        let opening = opening.ok_or_else(|| Status::unavailable("the tunnel was not opened"))?;
        self.check_cluster(opening.cluster_id)?;

        let further_relay =
            if opening.may_relay { FurtherRelay::Allowed } else { FurtherRelay::Forbidden };
        let target = self.links.connect_for_tunnel(opening.node, further_relay).await;
        let target = target.map_err(|error| Status::unavailable(error.to_string()))?;

        let responses = tunnel::relay(requests, target).take_until(self.router.wait_closed());
        Ok(Response::new(responses.map(Ok).boxed()))
    }

    type AppendStream = BoxStream<'static, Result<Frame, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let peer = authenticated_peer(&request)?;
        let progress = request.extensions().get::<SlowProgress>().cloned().unwrap_or_default();

        let responses = self.clone().serve_stream(peer, request.into_inner()).flatten_stream();
        let responses = with_progress(responses.boxed(), progress);
        Ok(Response::new(responses.map(|data| Ok(Frame { data, ..Frame::default() })).boxed()))
    }
}

/// Inserts an empty response whenever a slow request makes progress.
fn with_progress(
    responses: BoxStream<'static, Bytes>,
    progress: SlowProgress,
) -> impl Stream<Item = Bytes> {
    stream::unfold((responses, progress), async |(mut responses, progress)| {
        let response = tokio::select! {
            biased;
            response = responses.next() => response?,
            () = progress.next() => Bytes::new(),
        };
        Some((response, (responses, progress)))
    })
    .fuse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_identity_of_an_earlier_build_is_ignored() {
        let identity = StoreIdentity { node: 1, store_id: 2, starts: 3 };
        let sent = wire::StoreIdentity::from(identity);
        assert_eq!(read_store_identity(sent), Some(identity));
        assert_eq!(read_store_identity(wire::StoreIdentity { format_version: 0, ..sent }), None);
    }
}
