//! Accepts HTTP connections. `axum::serve` is not used because it lacks three limits: on the number
//! of connections, on the time for sending the headers, and on the time that a client may leave a
//! response unread.

use axum::Router;
use hyper_util::rt::TokioIo;
use tercet_net::{HttpLimits, Incoming, ServerConnection, Shutdown, serve_http_connection};

use crate::api::Endpoint;
use crate::limits::{HTTP_CONNECTION_TIMEOUTS, HTTP_HEADER_TIMEOUT, MAX_HTTP_HEADER_BYTES};

/// Accepts and serves connections until the shutdown. Each request has the [`Shutdown`] and its
/// client's [`tercet_net::PeerInfo`] as extensions.
pub(super) async fn serve(endpoint: Endpoint, router: Router) {
    let Endpoint { listener, acceptor, limiter, shutdown } = endpoint;
    let incoming = Incoming::new(listener, acceptor, limiter, HTTP_CONNECTION_TIMEOUTS);
    incoming
        .serve_each(&shutdown, |connection| {
            serve_connection(connection, router.clone(), shutdown.clone())
        })
        .await;
}

/// At the shutdown, a request in flight is still answered.
async fn serve_connection(connection: ServerConnection, router: Router, shutdown: Shutdown) {
    let peer = connection.peer().clone();
    let respond = |mut request: axum::extract::Request| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(shutdown.clone());
        tercet_net::route(&router, request)
    };

    let limits =
        HttpLimits { header_timeout: HTTP_HEADER_TIMEOUT, max_header_bytes: MAX_HTTP_HEADER_BYTES };
    serve_http_connection(TokioIo::new(connection), respond, limits, &shutdown).await;
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use axum::routing::get;
    use tercet_net::{Acceptor, ConnectionLimiter, PeerInfo, Protocol};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    /// Requests `path` and reads the whole response, which has no body.
    async fn request(stream: &mut TcpStream, path: &str) {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("the connection is open");
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(stream.read_u8().await.expect("the server responds"));
        }
        assert!(response.starts_with(b"HTTP/1.1 200 "), "{path}");
    }

    #[tokio::test]
    async fn idle_unauthenticated_connection_is_evicted_for_a_new_one() {
        let sign_in =
            async |Extension(peer): Extension<PeerInfo>| peer.protection.for_client("ann");
        let router = Router::new().route("/", get(async || ())).route("/sign-in", get(sign_in));
        let listener =
            tercet_net::listen(([127, 0, 0, 1], 0).into()).expect("loopback has a free port");
        let address = listener.local_addr().expect("the listener is bound");
        let acceptor = Acceptor::new("http", None, Protocol::Http, true);
        let limiter = ConnectionLimiter::new(2, 0);
        let endpoint = Endpoint { listener, acceptor, limiter, shutdown: Shutdown::default() };
        tokio::spawn(serve(endpoint, router));

        let scenario = async {
            let mut authenticated = TcpStream::connect(address).await.expect("connect");
            request(&mut authenticated, "/sign-in").await;
            let mut idle = TcpStream::connect(address).await.expect("connect");
            request(&mut idle, "/").await;
            let mut newest = TcpStream::connect(address).await.expect("connect");
            request(&mut newest, "/").await;
            assert!(idle.read_u8().await.is_err(), "the idle connection is closed");
            request(&mut authenticated, "/").await;
        };
        // The header timeout would close the idle connection too, but later.
        timeout(HTTP_HEADER_TIMEOUT / 2, scenario).await.expect("the eviction is immediate");
    }
}
