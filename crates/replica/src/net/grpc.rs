//! The replication protocol over gRPC: the client with its lazily opened channels, and the server.
//!
//! Each frame carries the sender's cluster epoch, and the frames of Raft also carry store ids. The
//! receiver uses them to detect a node of another cluster ([`crate::cluster_epoch`]), and one with
//! a replaced data directory ([`crate::store_id`]).

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tercet_machine::FORMAT_VERSION;
use tercet_net::{CertName, CertReloader, Connector, PeerInfo, TlsIdentity, peer_channel};
use tercet_runtime::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Request, Response, Status, Streaming};

use super::append_stream::append;
use super::multiplexer::{self, Calls, Multiplexer};
use super::peer_identity::PeerIdentity;
use super::router::{Sender, ShardRouter};
use super::transport::{ConnectionClass, PeerTraffic, ResponseStream, Transport, TransportError};
use super::vectored::VectoredMessage;
use super::wire::replication_client::ReplicationClient;
use super::wire::replication_server::Replication;
use super::wire::{self, CallFrame, Frame};
use crate::cluster_epoch::{ClusterEpoch, EpochGuard};
use crate::limits::MAX_MESSAGE_BYTES;
use crate::store_id::{StoreIdentity, StoreIds};

/// Short, because peers are close and a dead one must not delay an election.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
/// The interval of HTTP/2 pings, and their timeout. A connection without calls sends none.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// How often a peer is probed after its connection has ended.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The HTTP/2 flow control window of one stream.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// The certificates with which nodes authenticate each other.
#[derive(Clone, Debug)]
pub struct NodeTls {
    certificates: Arc<CertReloader>,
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
    tls: Option<NodeTls>,
    epoch_guard: Arc<EpochGuard>,
    store_ids: Arc<StoreIds>,
    /// The node id at each address.
    nodes: Mutex<BTreeMap<String, u64>>,
    channels: Mutex<BTreeMap<(ConnectionClass, String), Channel>>,
    multiplexers: Mutex<BTreeMap<(ConnectionClass, String), Multiplexer>>,
    pub(crate) traffic: Arc<PeerTraffic>,
}

impl GrpcTransport {
    /// With `tls`, each peer must show the certificate of its node id.
    #[must_use]
    pub fn new(tls: Option<NodeTls>) -> Self {
        Self::with_identity(tls, Arc::default(), Arc::default())
    }

    /// As [`Self::new`], with the identity of a data directory.
    pub(crate) fn with_identity(
        tls: Option<NodeTls>,
        epoch_guard: Arc<EpochGuard>,
        store_ids: Arc<StoreIds>,
    ) -> Self {
        let (nodes, channels, multiplexers, traffic) = Default::default();
        Self { tls, epoch_guard, store_ids, nodes, channels, multiplexers, traffic }
    }

    /// A connector that expects the certificate of the node at `address`.
    fn connector(&self, address: &str) -> Result<Connector, TransportError> {
        let Some(tls) = &self.tls else { return Ok(Connector::default()) };
        let node = self.nodes.lock().get(address).copied();
        let node = node.ok_or_else(|| TransportError::Unreachable {
            address: address.to_owned(),
            reason: "no node is registered at this address".to_owned(),
        })?;
        Ok(Connector::new(Some(Arc::clone(&tls.certificates)))
            .with_server_name(CertName::node(tls.service, node)))
    }

    /// The channel of one class to a peer. It connects at its first call.
    fn channel(&self, class: ConnectionClass, address: &str) -> Result<Channel, TransportError> {
        let (mut channels, key) = (self.channels.lock(), (class, address.to_owned()));
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let unreachable = |error: tonic::transport::Error| TransportError::Unreachable {
            address: address.to_owned(),
            reason: error.to_string(),
        };
        let connector = self.connector(address)?;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(unreachable)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES);
        Ok(channels.entry(key).or_insert(peer_channel(connector, &endpoint)).clone())
    }

    /// The stream for forwarded calls of one class to a peer. One that has ended is replaced.
    fn forwarded_calls(
        &self,
        class: ConnectionClass,
        address: &str,
    ) -> Result<Arc<Calls>, TransportError> {
        let (mut multiplexers, key) = (self.multiplexers.lock(), (class, address.to_owned()));
        if let Some(multiplexer) = multiplexers.get(&key).filter(|open| !open.has_ended()) {
            return Ok(multiplexer.calls());
        }
        let channel = self.channel(class, address)?;
        let open = |requests| open_forward_stream(channel, requests);
        Ok(multiplexers.entry(key).insert_entry(Multiplexer::new(address, open)).get().calls())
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
        let cluster_epoch = self.epoch_guard.own().number();
        let traffic = Arc::clone(&self.traffic);
        traffic.count_request(request.len());
        if matches!(class, ConnectionClass::Forward | ConnectionClass::ForwardedCall) {
            let calls = self.forwarded_calls(class, address);
            return Box::pin(async move {
                let response = calls?.call(request, cluster_epoch).await;
                response.inspect(|response| traffic.count_response(response))
            });
        }
        let (channel, store_ids, epoch_guard) = (
            self.channel(class, address),
            Arc::clone(&self.store_ids),
            Arc::clone(&self.epoch_guard),
        );
        let (node, address) = (self.nodes.lock().get(address).copied(), address.to_owned());
        Box::pin(async move {
            let response = client(channel?)
                .call(with_store_ids(
                    &store_ids,
                    node,
                    Frame { data: request, cluster_epoch, ..Frame::default() },
                ))
                .await;
            let response =
                response.map_err(|status| transport_error(address, &status))?.into_inner();
            // The response is returned even if the store ids do not match. If the peer's data
            // directory was replaced, the peer has already seen that in the request, and has
            // refused it.
            let from =
                response.from.and_then(read_store_identity).filter(|from| Some(from.node) == node);
            store_ids.on_response(
                from,
                remembered_store(
                    response.to,
                    &epoch_guard,
                    ClusterEpoch::from_number(response.cluster_epoch),
                ),
            );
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
        let node = self.nodes.lock().get(address).copied();
        let sender = Frame { cluster_epoch: self.epoch_guard.own().number(), ..Frame::default() };
        let sender = with_store_ids(&self.store_ids, node, sender);
        let (sent, received) = (Arc::clone(&self.traffic), Arc::clone(&self.traffic));
        let requests = requests.inspect(move |request| sent.count_request(request.len())).boxed();
        let opened =
            open_stream(self.channel(class, address), address.to_owned(), requests, sender);
        Box::pin(async move {
            Ok(opened.await?.inspect_ok(move |response| received.count_response(response)).boxed())
        })
    }

    fn register_peer(&self, node: u64, address: &str) {
        let previous_node = self.nodes.lock().insert(address.to_owned(), node);
        // The open channels expect the certificate of the previous node.
        if self.tls.is_some() && previous_node.is_some_and(|previous| previous != node) {
            self.channels.lock().retain(|(_, channel_address), _| channel_address != address);
            self.multiplexers.lock().retain(|(_, stream_address), _| stream_address != address);
        }
    }

    fn wait_until_gone(&self, address: &str) -> BoxFuture<'static, ()> {
        let client = self.channel(ConnectionClass::Control, address).map(client);
        let address = address.to_owned();
        Box::pin(async move {
            // An invalid address does not prove that the process is gone.
            let Ok(mut client) = client else { return std::future::pending().await };
            // The call returns `Ok` when the peer announces its stop. An error only means that the
            // connection ended. The peer then counts as gone only if it also refuses a new
            // connection.
            while client.wait_closed(Frame::default()).await.is_err() && !is_refused(&address).await
            {
                sleep(PROBE_INTERVAL).await;
            }
        })
    }
}

/// Whether the host refuses a connection. A timeout does not prove that the process is gone.
async fn is_refused(address: &str) -> bool {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Err(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
        Ok(Ok(_)) | Err(_) => false,
    }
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
    let read = move |frame: Result<Frame, Status>| {
        frame.map(|frame| frame.data).map_err(|status| transport_error(address.clone(), &status))
    };
    Ok(responses.map(read).boxed())
}

fn transport_error(address: String, status: &Status) -> TransportError {
    let reason = status.message().to_owned();
    // Only a failure to connect proves that the request was not sent.
    let mut cause = status.source();
    while let Some(error) = cause
        && !error.is::<ConnectError>()
    {
        cause = error.source();
    }
    if cause.is_some() {
        TransportError::Unreachable { address, reason }
    } else {
        TransportError::Broken { address, reason }
    }
}

/// Ignores an identity that a build with another format version has sent. That node is refused, so
/// it must neither be remembered nor make this node take its own directory for a replaced one.
fn read_store_identity(identity: wire::StoreIdentity) -> Option<StoreIdentity> {
    let wire::StoreIdentity { node, store_id, starts, format_version } = identity;
    (format_version == u32::from(FORMAT_VERSION)).then_some(StoreIdentity {
        node,
        store_id,
        starts,
    })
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

/// This node's identity as a peer remembers it. It is ignored across cluster epochs, because a node
/// may have been recovered from an older copy.
fn remembered_store(
    to: Option<wire::StoreIdentity>,
    epoch_guard: &EpochGuard,
    peer_epoch: ClusterEpoch,
) -> Option<StoreIdentity> {
    to.and_then(read_store_identity).filter(|_| epoch_guard.is_compatible(peer_epoch))
}

/// Passes messages to the shards of this process.
pub(crate) struct GrpcHandler {
    router: Arc<ShardRouter>,
    store_ids: Arc<StoreIds>,
}

impl GrpcHandler {
    pub(crate) const fn new(router: Arc<ShardRouter>, store_ids: Arc<StoreIds>) -> Self {
        Self { router, store_ids }
    }

    /// Checks the identities in a request. Returns its sender, and the node id that it claims.
    fn check_sender(
        &self,
        peer: PeerIdentity,
        cluster_epoch: u64,
        (from, to): (Option<wire::StoreIdentity>, Option<wire::StoreIdentity>),
    ) -> (Sender, Option<u64>) {
        let cluster_epoch = ClusterEpoch::from_number(cluster_epoch);
        let from = from.and_then(read_store_identity).filter(|from| peer.may_be(from.node));
        let stores_match = self
            .store_ids
            .on_request(from, remembered_store(to, self.router.epoch_guard(), cluster_epoch));
        (Sender { peer, cluster_epoch, stores_match }, from.map(|from| from.node))
    }
}

/// The peer that [`super::service::ReplicationService`] has authenticated.
fn authenticated_peer<T>(request: &Request<T>) -> Result<PeerIdentity, Status> {
    let missing = || Status::permission_denied("the caller is not authenticated");
    request.extensions().get::<PeerIdentity>().copied().ok_or_else(missing)
}

#[tonic::async_trait]
impl Replication for GrpcHandler {
    async fn call(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let peer = authenticated_peer(&request)?;
        let Frame { data, cluster_epoch, from, to } = request.into_inner();
        let (sender, node) = self.check_sender(peer, cluster_epoch, (from, to));
        let data = self.router.call_from(sender, data).await;
        let cluster_epoch = self.router.epoch_guard().own().number();
        Ok(Response::new(with_store_ids(
            &self.store_ids,
            node,
            Frame { data, cluster_epoch, ..Frame::default() },
        )))
    }

    type ForwardStream = BoxStream<'static, Result<CallFrame, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<CallFrame>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (peer, router) = (authenticated_peer(&request)?, Arc::clone(&self.router));
        let run = move |CallFrame { data, cluster_epoch, .. }| {
            let cluster_epoch = ClusterEpoch::from_number(cluster_epoch);
            // A call for a client is valid even if its node's data directory was replaced.
            let sender = Sender { peer, cluster_epoch, stores_match: true };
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

    type AppendStream = BoxStream<'static, Result<Frame, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let peer = authenticated_peer(&request)?;
        // A broken connection ends the input as a normal close does. The leader then opens a new
        // stream.
        let mut frames =
            request.into_inner().scan((), |(), frame| futures::future::ready(frame.ok()));
        let Some(Some(first)) = self.router.while_open(frames.next()).await else {
            return Ok(Response::new(futures::stream::empty().boxed()));
        };
        // Only the first frame has the sender's identity. It cannot change within a stream.
        let (sender, _) = self.check_sender(peer, first.cluster_epoch, (first.from, first.to));
        let messages = futures::stream::iter([first.data]).chain(frames.map(|frame| frame.data));
        let responses = self.router.stream_from(sender, messages.boxed()).await;
        Ok(Response::new(responses.map(|data| Ok(Frame { data, ..Frame::default() })).boxed()))
    }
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
