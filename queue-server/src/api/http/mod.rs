//! The HTTP listener of a node, with the routes for health, readiness and metrics. SQS, CMQ and the
//! console add their own routes.

mod connection;
mod guard;
mod metrics;
mod read_buffer;
mod unsigned_bodies;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tercet_proto::sqs::GRPC_PORT_HEADER;
use tercet_telemetry::MetricsAccess;

pub(crate) use self::connection::{
    HttpConnection, head_bytes, origin_of, peer_ip, protect_connection,
};
pub(crate) use self::guard::{Checked, Guard};
pub(crate) use self::unsigned_bodies::BodyBuffers;
use crate::service::QueueService;

/// The routes of a queue node's HTTP address.
pub(crate) fn http_router(service: QueueService, access: MetricsAccess, grpc_port: u16) -> Router {
    Router::new()
        .route("/healthz", get(async move || ([(GRPC_PORT_HEADER, grpc_port)], "alive\n")))
        .route("/readyz", get(readyz))
        .route("/sns/{file}", get(certificate))
        .route("/metrics", get(metrics).with_state((service.clone(), access)))
        .with_state(service)
}

async fn readyz(State(service): State<QueueService>, request: Parts) -> (StatusCode, String) {
    let node = service.node();
    if let Some(peer) = request.extensions.get() {
        node.tls_listeners().identity.record_health_check(peer, &request.headers);
    }

    if node.shutdown().is_announced() {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is stopping\n".to_owned());
    }

    node.replica().wait_for_lookups().await;
    let reasons = node.not_ready_reasons();
    if reasons.is_empty() {
        let lines = std::iter::once("ready".to_owned()).chain(node.halted_shards());
        return (StatusCode::OK, lines.map(|line| line + "\n").collect());
    }
    (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", reasons.join("\n")))
}

/// The certificate for the signatures of SNS.
async fn certificate(State(service): State<QueueService>, Path(file): Path<String>) -> Response {
    match service.node().notifier.certificate(&file) {
        Some(pem) => pem.into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn metrics(
    State((service, access)): State<(QueueService, MetricsAccess)>,
    headers: HeaderMap,
) -> Response {
    let authorization = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Err(denied) = access.check(authorization) {
        return (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Bearer")], denied.to_string())
            .into_response();
    }

    let page = metrics::render(&service).await;
    ([(CONTENT_TYPE, tercet_telemetry::CONTENT_TYPE)], page).into_response()
}
