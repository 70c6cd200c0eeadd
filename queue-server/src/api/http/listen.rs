//! The HTTP server of a queue node, with limits for connections, headers and unread responses.
//!
//! axum's own server limits neither connections nor the time for headers, and does not report when
//! a response was written.

use std::net::{IpAddr, Ipv4Addr};

use axum::Router;
use axum::http::request::Parts;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioTimer;
use hyper_util::service::TowerToHyperService;
use tls::{Acceptor, ConnectionLimiter};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use super::ResponseSlot;
use super::http_stream::HttpStream;
use crate::api::limits::{CONNECTION_LIMITS, HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES};

/// The address of the client, as an extension of each request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerAddress(pub(crate) IpAddr);

/// The [`PeerAddress`] of a request.
pub(crate) fn peer_ip(parts: &Parts) -> IpAddr {
    parts.extensions.get::<PeerAddress>().map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.0)
}

/// Accepts and serves connections until the process ends.
pub(crate) async fn serve_http(listener: TcpListener, acceptor: Acceptor, router: Router) {
    let limiter = ConnectionLimiter::new("http", &CONNECTION_LIMITS);
    while let Some((stream, permit)) = limiter.next(&listener).await {
        let (acceptor, router) = (acceptor.clone(), router.clone());
        tokio::spawn(async move {
            // A closed connection has no address, and will have no request.
            let peer = stream.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
            if let Some(stream) = acceptor.open(stream).await {
                serve(stream, PeerAddress(peer), router).await;
            }
            drop(permit);
        });
    }
}

/// Serves one connection until it ends.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    peer: PeerAddress,
    router: Router,
) {
    let slot = ResponseSlot::default();
    let service = TowerToHyperService::new(router);
    let connection_slot = slot.clone();
    let with_slot = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(connection_slot.clone());
        request.extensions_mut().insert(peer);
        service.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP_HEADER_TIMEOUT)
        .max_buf_size(MAX_HTTP_HEADER_BYTES)
        .serve_connection(HttpStream::new(stream, slot), with_slot);
    if let Err(error) = connection.await {
        tracing::trace!(%error, "a connection to the HTTP address ended early");
    }
}
