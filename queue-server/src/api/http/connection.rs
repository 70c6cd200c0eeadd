//! A client's HTTP connection, with limits for its headers and its read buffer.

use std::net::{IpAddr, Ipv4Addr};

use axum::Router;
use axum::extract::Request;
use axum::http::Extensions;
use axum::http::request::Parts;
use axum::response::Response;
use hyper_util::rt::TokioIo;
use tercet_net::{HttpLimits, PeerInfo, Shutdown, serve_http_connection};
use tercet_telemetry::CallId;
use tokio::io::{AsyncRead, AsyncWrite};

use super::read_buffer::{CountedStream, ReadBuffer};
use crate::api::limits::{HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES};
use crate::service::{Caller, Origin};

/// The address of a request's client.
pub(crate) fn peer_ip(parts: &Parts) -> IpAddr {
    origin_of(parts, "").address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// How a request of `protocol` has arrived.
pub(crate) fn origin_of(parts: &Parts, protocol: &'static str) -> Origin {
    let peer = parts.extensions.get::<PeerInfo>();
    Origin {
        protocol,
        address: peer.and_then(|peer| peer.client_address(&parts.headers)),
        has_tls: peer.is_some_and(|peer| peer.client_has_tls(&parts.headers)),
        request_id: CallId::random(),
    }
}

/// Protects the connection of an authenticated request from eviction.
pub(crate) fn protect_connection(request: &Extensions, caller: &Caller) {
    if let Some(peer) = request.get::<PeerInfo>() {
        peer.protection.for_client(caller.name());
    }
}

/// The memory of a request's line and headers, which are kept until it is answered.
pub(crate) fn head_bytes(parts: &Parts) -> usize {
    let headers = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    parts.uri.path_and_query().map_or(0, |uri| uri.as_str().len()) + headers.sum::<usize>()
}

/// What the requests of one connection share.
#[derive(Default)]
pub(crate) struct HttpConnection {
    pub(crate) peer: PeerInfo,
    pub(super) read_buffer: ReadBuffer,
}

impl HttpConnection {
    pub(crate) fn new(peer: PeerInfo) -> Self {
        Self { peer, read_buffer: ReadBuffer::default() }
    }

    /// Serves the connection until it ends. At the shutdown, a request in flight is still answered.
    pub(crate) async fn serve<F: Future<Output = Response>>(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        respond: impl Fn(Request) -> F,
        shutdown: &Shutdown,
    ) {
        let stream = TokioIo::new(CountedStream::new(stream, self.read_buffer.clone()));
        let limits = HttpLimits {
            header_timeout: HTTP_HEADER_TIMEOUT,
            max_header_bytes: MAX_HTTP_HEADER_BYTES,
        };
        serve_http_connection(stream, respond, limits, shutdown).await;
    }

    /// Answers a request with `router`. Its handlers find the peer in the extensions.
    pub(crate) async fn route(&self, router: &Router, mut request: Request) -> Response {
        request.extensions_mut().insert(self.peer.clone());
        tercet_net::route(router, request).await
    }
}
