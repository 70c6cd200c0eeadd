//! Accepts HTTP connections. `axum::serve` is not used because it limits neither the number of
//! connections, nor the time for the headers, nor how long a response waits for a client that does
//! not read.

use std::net::{Ipv4Addr, SocketAddr};

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::Request;
use hyper::body::Incoming as Body;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tls::{Acceptor, ConnectionLimiter, Incoming, ServerConnection};
use tokio::net::TcpListener;
use tonic::transport::server::Connected as _;

use crate::limits::{
    HTTP_CONNECTION_LIMITS, HTTP_CONNECTION_TIMEOUTS, HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES,
};

/// Address of the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerAddress(pub(super) SocketAddr);

/// Serves until the process ends.
pub(super) async fn serve(listener: TcpListener, acceptor: Acceptor, router: Router) {
    let mut incoming = Incoming::new(
        listener,
        acceptor,
        ConnectionLimiter::new("http", &HTTP_CONNECTION_LIMITS).with_eviction(),
        HTTP_CONNECTION_TIMEOUTS,
    );
    while let Some(connection) = incoming.next().await {
        tokio::spawn(serve_connection(connection, router.clone()));
    }
}

async fn serve_connection(connection: ServerConnection, router: Router) {
    // A connection that is already closed has no address, and sends no request.
    let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let peer = PeerAddress(connection.peer().address.unwrap_or(unknown));
    let info = connection.connect_info();
    let service = TowerToHyperService::new(router);
    let with_peer = service_fn(move |mut request: Request<Body>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        request.extensions_mut().insert(info.clone());
        service.call(request)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP_HEADER_TIMEOUT)
        .max_buf_size(MAX_HTTP_HEADER_BYTES)
        .serve_connection(TokioIo::new(connection), with_peer);
    if let Err(error) = served.await {
        tracing::trace!(%error, "an HTTP connection has failed");
    }
}
