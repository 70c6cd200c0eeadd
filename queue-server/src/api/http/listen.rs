//! The HTTP server of a queue node, with limits for connections, headers and unread responses.
//!
//! axum's own server limits neither connections nor the time for headers, and does not report when
//! a response was written.

use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;

use axum::Router;
use axum::http::Extensions;
use axum::http::request::Parts;
use futures::TryFutureExt as _;
use hyper::Request;
use hyper::body::Incoming as Body;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioTimer;
use hyper_util::service::TowerToHyperService;
use tls::{Acceptor, ConnectionLimiter, Incoming, PeerInfo, Shutdown};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use super::ResponseSlot;
use super::http_stream::HttpStream;
use crate::api::limits::{CONNECTION_TIMEOUTS, HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES};

/// The address of a request's client.
pub(crate) fn peer_ip(parts: &Parts) -> IpAddr {
    let address = parts.extensions.get::<PeerInfo>().and_then(|peer| peer.address);
    address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
}

/// Protects the connection of an authenticated request from eviction.
pub(crate) fn protect_connection(request: &Extensions) {
    if let Some(peer) = request.get::<PeerInfo>() {
        peer.protection.for_client();
    }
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
    let service = TowerToHyperService::new(router);
    let (connection_slot, closing) = (slot.clone(), shutdown.closing());
    let with_slot = service_fn(move |mut request: Request<Body>| {
        request.extensions_mut().insert(connection_slot.clone());
        request.extensions_mut().insert(peer.clone());
        let shutdown = shutdown.clone();
        service.call(request).map_ok(move |response| shutdown.mark_response(response))
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HTTP_HEADER_TIMEOUT)
            .max_buf_size(MAX_HTTP_HEADER_BYTES)
            .serve_connection(HttpStream::new(stream, slot), with_slot)
    );
    let served = tokio::select! {
        biased;
        () = closing => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        served = &mut connection => served,
    };
    if let Err(error) = served {
        tracing::trace!(%error, "a connection to the HTTP address ended early");
    }
}
