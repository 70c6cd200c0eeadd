//! The replication service as a server mounts it. It authenticates the peer before it reads any
//! byte of a request's body. With TLS the peer needs a node certificate. Without TLS it must
//! connect from a loopback address.
//!
//! The check is here and not in each server, because a caller of this service can write any command
//! to any shard.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{Extensions, Request, Response};
use http_body::Body;
use tercet_net::{PeerBody, PeerBodyLimits, PeerInfo, SharedBudget, is_loopback};
use tonic::Status;
use tonic::codegen::{Bytes, Service, StdError};
use tonic::server::NamedService;
use tonic::transport::server::TcpConnectInfo;

use super::grpc::{GrpcHandler, NodeTls};
use super::peer_identity::PeerIdentity;
use super::wire::replication_server::ReplicationServer;
use crate::limits::{
    MAX_MESSAGE_BYTES, MAX_PEER_BUFFER_BYTES, MAX_TOTAL_PEER_BUFFER_BYTES, MESSAGE_TIMEOUT,
};

/// The paths of the calls that stream their requests.
const STREAM_PATHS: [&str; 3] = [
    "/tercet.replica.v1.Replication/Tunnel",
    "/tercet.replica.v1.Replication/Append",
    "/tercet.replica.v1.Replication/Forward",
];

/// The service that peers call. Add it to the server that listens on the node's address.
#[derive(Clone)]
pub struct ReplicationService {
    handler: ReplicationServer<GrpcHandler>,
    tls: Option<NodeTls>,
    /// Limits the memory for partly received messages, for each peer and in total.
    buffer_budget: Arc<SharedBudget>,
}

impl ReplicationService {
    pub(crate) fn new(handler: GrpcHandler, tls: Option<NodeTls>) -> Self {
        let handler = ReplicationServer::new(handler)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let buffer_budget =
            Arc::new(SharedBudget::new(MAX_TOTAL_PEER_BUFFER_BYTES, MAX_PEER_BUFFER_BYTES));
        Self { handler, tls, buffer_budget }
    }

    /// Authenticates the peer of a connection. Fails unless it is a node of this cluster.
    fn authenticate(&self, connection: &Extensions) -> Result<PeerIdentity, Status> {
        let info = connection.get::<PeerInfo>().cloned().unwrap_or_default();
        let tcp = connection.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
        let address = info.address.or(tcp);

        let text = match &self.tls {
            Some(tls) => match tls.node(&info) {
                Some(node) => return Ok(PeerIdentity::Node(node)),
                None => "replication requires a node certificate of this cluster",
            },
            None if address.is_some_and(|address| is_loopback(address.ip())) => {
                info.protection.for_node("loopback");
                return Ok(PeerIdentity::Anonymous);
            }
            None => {
                "without TLS only nodes on this machine may replicate: give every node \
                 certificates with --tls"
            }
        };

        // Logged at debug level, because any client could otherwise flood the log.
        tracing::debug!(?address, names = ?info.names, text, "refused a replication call");
        Err(Status::permission_denied(text))
    }
}

impl<B> Service<Request<B>> for ReplicationService
where
    B: Body<Data = Bytes, Error: Into<StdError>> + Unpin + Send + 'static,
{
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let peer = match self.authenticate(request.extensions()) {
            Ok(peer) => peer,
            Err(status) => return ready(Ok(status.into_http())).boxed(),
        };
        request.extensions_mut().insert(peer);

        let limits = PeerBodyLimits {
            budget: self.buffer_budget.of(&peer.number().to_string()),
            timeout: MESSAGE_TIMEOUT,
            is_stream: STREAM_PATHS.contains(&request.uri().path()),
        };
        let mut request = request.map(|body| PeerBody::new(body, limits));

        let progress = request.body().slow_progress();
        request.extensions_mut().insert(progress);
        self.handler.call(request)
    }
}

impl NamedService for ReplicationService {
    const NAME: &'static str = <ReplicationServer<GrpcHandler> as NamedService>::NAME;
}
