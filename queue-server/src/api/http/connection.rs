//! The HTTP server of a queue node, with limits for connections, headers and unread responses.
//!
//! axum's own server limits neither connections nor the time for headers, and does not report when
//! a response was written.

use std::net::{IpAddr, Ipv4Addr};

use axum::Router;
use axum::http::Extensions;
use axum::http::request::Parts;
use hyper_util::rt::TokioIo;
use tercet_net::{
    Acceptor, ConnectionLimiter, HttpLimits, Incoming, PeerInfo, Shutdown, serve_http_connection,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use super::ResponseSlot;
use super::http_stream::HttpStream;
use crate::api::limits::{CONNECTION_TIMEOUTS, HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES};
use crate::service::{Caller, Origin};

/// The address of a request's client.
pub(crate) fn peer_ip(parts: &Parts) -> IpAddr {
    origin_of(parts, "").address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// How a request of `protocol` has arrived.
pub(crate) fn origin_of(parts: &Parts, protocol: &'static str) -> Origin {
    let peer = parts.extensions.get::<PeerInfo>();
    Origin { protocol, address: peer.and_then(|peer| peer.client_address(&parts.headers)) }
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

/// Accepts and serves connections until the shutdown.
pub(crate) async fn serve_http(
    (listener, acceptor): (TcpListener, Acceptor),
    limiter: ConnectionLimiter,
    router: Router,
    shutdown: Shutdown,
) {
    let incoming = Incoming::new(listener, acceptor, limiter, CONNECTION_TIMEOUTS);
    let served = incoming.serve_each(&shutdown, |connection| {
        let peer = connection.peer().clone();
        serve(connection, peer, router.clone(), shutdown.clone())
    });
    served.await;
}

/// Serves one connection until it ends. At the shutdown, a request in flight is still answered.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    peer: PeerInfo,
    router: Router,
    shutdown: Shutdown,
) {
    let slot = ResponseSlot::default();
    let mut extensions = Extensions::new();
    extensions.insert(slot.clone());
    extensions.insert(peer);
    let limits =
        HttpLimits { header_timeout: HTTP_HEADER_TIMEOUT, max_header_bytes: MAX_HTTP_HEADER_BYTES };
    serve_http_connection(
        TokioIo::new(HttpStream::new(stream, slot)),
        extensions,
        router,
        limits,
        shutdown,
    )
    .await;
}
