//! Serves one HTTP connection. axum's own server does not limit the time for sending headers.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioTimer;
use hyper_util::service::TowerToHyperService;

use crate::shutdown::Shutdown;

/// Limits of a request's line and headers.
#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Counted from the end of the previous request, so it closes idle connections too.
    pub header_timeout: Duration,
    /// Size of the request line and the headers.
    pub max_header_bytes: usize,
}

/// Serves a connection until it ends. At the shutdown, a request in flight is still answered.
pub async fn serve_http_connection<F: Future<Output = Response>>(
    stream: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send,
    respond: impl Fn(Request) -> F,
    limits: HttpLimits,
    shutdown: &Shutdown,
) {
    let closing = shutdown.closing();
    let service = service_fn(|request: Request<Incoming>| {
        let response = respond(request.map(Body::new));
        response.map(|response| Ok::<_, Infallible>(shutdown.mark_response(response)))
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(limits.header_timeout)
            // Otherwise hyper may copy a response, and the copy would not be charged.
            .writev(true)
            .max_buf_size(limits.max_header_bytes)
            .serve_connection(stream, service)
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
        tracing::trace!(%error, "an HTTP connection ended early");
    }
}

/// Answers a request with the routes of `router`.
pub fn route(router: &Router, request: Request) -> impl Future<Output = Response> + Send + use<> {
    TowerToHyperService::new(router.clone()).call(request).map(|Ok(response)| response)
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::{Budget, charge_response};

    #[tokio::test(start_paused = true)]
    async fn a_response_is_charged_until_the_socket_has_taken_it() {
        const RESPONSE_BYTES: usize = 10_000;
        let budget = Budget::new(RESPONSE_BYTES);
        let respond = async |_| {
            let body = charge_response(vec![7; RESPONSE_BYTES].into(), &budget);
            Response::new(Body::from(body.expect("the budget is unused")))
        };
        let (socket, mut client) = duplex(100);
        let limits =
            HttpLimits { header_timeout: Duration::from_secs(60), max_header_bytes: 8_192 };
        let shutdown = Shutdown::default();
        let server = serve_http_connection(TokioIo::new(socket), respond, limits, &shutdown);
        let client = async {
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("the server reads");
            let mut received = vec![0; RESPONSE_BYTES - 100];
            client.read_exact(&mut received).await.expect("most of the response arrives");
            sleep(Duration::from_secs(1)).await;
            assert_eq!(budget.used_bytes(), RESPONSE_BYTES);
            client.read_exact(&mut received[..100]).await.expect("more of it arrives");
            sleep(Duration::from_secs(1)).await;
            assert_eq!(budget.used_bytes(), 0, "the rest fits into the socket");
        };
        tokio::select! {
            () = server => panic!("the connection has ended"),
            () = client => {}
        }
    }
}
