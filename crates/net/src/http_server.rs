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
