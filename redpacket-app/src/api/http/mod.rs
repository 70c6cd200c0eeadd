//! The HTTP server: health, readiness, metrics, the phone page and the API of phones and
//! merchants.

mod account_api;
mod assets;
mod call;
mod chat_api;
mod decode;
mod error;
mod events;
mod json;
mod merchant_api;
mod metrics;
mod packet_api;
mod request;
mod routes;
mod server;
mod wallet_api;

use std::sync::Arc;

pub(super) use self::error::ErrorResponse;
pub(super) use self::routes::calls;
use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use redpacket_packets::SetId;
use serde::Deserialize;
use tercet_net::Shutdown;
use tercet_proto::traces;
use tercet_telemetry::MetricsAccess;
use tracing::Instrument as _;

use super::Endpoint;
use super::authentication::Authentication;
use super::forwarding::{EntryNode, Protocol, forward};
use crate::app::AppCell;

/// Runs the HTTP server until the shutdown. If `is_local` is set, requests from web pages of other
/// sites are refused.
pub(crate) async fn serve(
    endpoint: Endpoint,
    is_local: bool,
    app_cell: AppCell,
    metrics_access: MetricsAccess,
) {
    let api_router = api_router(&endpoint, &app_cell);
    let mut router = Router::new()
        .route("/healthz", get(async || "alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics::show).with_state((app_cell.clone(), metrics_access)))
        .with_state(app_cell.clone())
        .merge(assets::router())
        .merge(api_router);
    if is_local {
        router = router.layer(from_fn(refuse_cross_site));
    }

    server::serve(endpoint, router).await;
}

/// The calls of phones and merchants with their middleware. The layer that is added last runs
/// first.
fn api_router(endpoint: &Endpoint, app_cell: &AppCell) -> Router {
    let entry = EntryNode {
        app_cell: app_cell.clone(),
        protocol: Protocol::Http,
        shutdown: endpoint.shutdown.clone(),
    };
    let authentication =
        Arc::new(Authentication::new(app_cell.clone(), endpoint.acceptor.is_plain()));

    let mut calls = calls()
        .route_layer(from_fn_with_state(entry, forward))
        .route_layer(from_fn_with_state(authentication, request::authenticate))
        .route_layer(from_fn(super::failed_calls::log_http));
    // Add tracing before the fallback, so that unknown paths do not become names of spans.
    if tercet_telemetry::is_tracing() {
        calls = calls.layer(from_fn(traced));
    }

    calls
        .fallback(request::unknown_call)
        .method_not_allowed_fallback(request::unknown_call)
        .layer(from_fn_with_state(app_cell.clone(), request::check_address))
        .with_state(app_cell.clone())
}

async fn refuse_cross_site(request: Request, next: Next) -> Response {
    match tercet_net::cross_site(&request) {
        Some(reason) => (StatusCode::FORBIDDEN, format!("{reason}\n")).into_response(),
        None => next.run(request).await,
    }
}

/// Continues the trace of the request, or begins one.
async fn traced(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    // The event stream is not traced, because it lasts for minutes.
    if path == "/api/events" {
        return next.run(request).await;
    }

    let name = format!("{} {path}", request.method());
    let span = tercet_proto::request_span!(
        traces::header(request.headers()),
        "request",
        otel.name = name,
        otel.kind = "server"
    );
    next.run(request).instrument(span).await
}

/// The query of `/readyz`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadinessQuery {
    /// If set, the node is ready only if it serves this set itself. So a load balancer finds the
    /// nodes of a set, also after a move.
    set: Option<u16>,
}

async fn ready(
    State(app_cell): State<AppCell>,
    Extension(shutdown): Extension<Shutdown>,
    Query(query): Query<ReadinessQuery>,
    request: axum::http::request::Parts,
) -> (StatusCode, String) {
    if let Some(app) = app_cell.get()
        && let Some(peer) = request.extensions.get()
    {
        app.tls.identity.record_health_check(peer, &request.headers);
    }

    let reasons = match (app_cell.get(), query.set.map(SetId)) {
        _ if shutdown.is_announced() => vec!["the node is stopping".to_owned()],
        (None, _) => vec!["the node is starting".to_owned()],
        (Some(app), Some(set)) if !app.sets.can_serve_here(set) => {
            vec![format!("this node does not serve set {set}")]
        }
        (Some(app), only_set) => {
            app.replica.wait_for_lookups().await;
            app.not_ready_reasons(only_set)
        }
    };

    if reasons.is_empty() {
        return (StatusCode::OK, "ready\n".to_owned());
    }
    (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", reasons.join("\n")))
}
