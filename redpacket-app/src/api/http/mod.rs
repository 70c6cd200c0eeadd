//! The HTTP server: health, readiness, metrics, the phone page and the API of phones and
//! merchants.

mod account_api;
mod assets;
mod events;
mod json;
mod merchant_api;
mod metrics;
mod phone_api;
mod request;
mod server;
mod wallet_api;

use std::sync::Arc;

pub(super) use self::json::ErrorResponse;
use super::forwarding::{EntryNode, Protocol, forward};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router};
use tercet_net::{ConnectionLimiter, Shutdown};
use tercet_proto::traces;
use tercet_telemetry::MetricsAccess;
use tokio::net::TcpListener;
use tracing::Instrument as _;

use crate::api::grpc::ApiService;
use crate::api::grpc::authentication::Authentication;
use crate::app::AppCell;

/// Runs the HTTP server. If `is_local` is set, requests from web pages of other sites are refused.
pub(crate) async fn serve(
    (listener, is_local): (TcpListener, bool),
    acceptor: tercet_net::Acceptor,
    (limiter, shutdown): (ConnectionLimiter, Shutdown),
    app_cell: AppCell,
    metrics_access: MetricsAccess,
) -> Result<(), String> {
    let api = ApiService::new(app_cell.clone());
    let entry =
        EntryNode { api: api.clone(), protocol: Protocol::Http, shutdown: shutdown.clone() };
    let calls = calls().route_layer(from_fn_with_state(entry, forward));
    let authentication = Arc::new(Authentication::new(api.clone(), acceptor.is_plain()));
    let calls = calls.route_layer(from_fn_with_state(authentication, request::authenticate));
    // Add tracing before the fallback, so that unknown paths do not become names of spans.
    let calls = if tercet_telemetry::is_tracing() { calls.layer(from_fn(traced)) } else { calls };
    let api_router = calls
        .fallback(request::unknown_call)
        .method_not_allowed_fallback(request::unknown_call)
        .layer(from_fn_with_state(app_cell.clone(), request::check_address))
        .with_state(api);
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
    server::serve((listener, acceptor), limiter, (router, app_cell), shutdown).await;
    Ok(())
}

/// The calls of phones and merchants.
pub(super) fn calls() -> Router<ApiService> {
    api_routes().into_iter().fold(Router::new(), |router, (_, path, call)| router.route(path, call))
}

async fn refuse_cross_site(request: Request, next: Next) -> Response {
    match tercet_net::cross_site(&request) {
        Some(reason) => (StatusCode::FORBIDDEN, format!("{reason}\n")).into_response(),
        None => next.run(request).await,
    }
}

/// All calls of the API as method, path and handler. Only the tests use the method, to compare this
/// list with `openapi.json`.
fn api_routes() -> Vec<(&'static str, &'static str, MethodRouter<ApiService>)> {
    vec![
        ("post", "/api/register", post(phone_api::register)),
        ("get", "/api/events", get(events::subscribe)),
        ("get", "/api/balance", get(phone_api::balance)),
        ("get", "/api/statement", get(wallet_api::statement)),
        ("get", "/api/chats", get(phone_api::chats)),
        ("post", "/api/chats", post(phone_api::create_chat)),
        ("post", "/api/join", post(phone_api::join_chat)),
        ("post", "/api/leave", post(phone_api::leave_chat)),
        ("post", "/api/invitation", post(phone_api::replace_invitation)),
        ("get", "/api/members", get(phone_api::members)),
        ("post", "/api/members/remove", post(phone_api::remove_from_chat)),
        ("post", "/api/send", post(phone_api::send)),
        ("get", "/api/order", get(phone_api::order)),
        ("post", "/api/grab", post(phone_api::grab)),
        ("post", "/api/open", post(phone_api::open)),
        ("get", "/api/packet", get(phone_api::packet)),
        ("get", "/api/timeline", get(phone_api::timeline)),
        ("get", "/api/chat", get(phone_api::chat)),
        ("get", "/api/qr", get(phone_api::qr_code)),
        ("get", "/api/sent", get(phone_api::sent)),
        ("get", "/api/received", get(phone_api::received)),
        ("get", "/api/pay", get(wallet_api::order)),
        ("post", "/api/pay", post(wallet_api::pay)),
        ("post", "/api/pay-password", post(wallet_api::set_password)),
        ("post", "/api/top-up", post(wallet_api::top_up)),
        ("post", "/api/withdraw", post(wallet_api::withdraw)),
        ("get", "/api/settings", get(account_api::settings)),
        ("post", "/api/sign-up", post(account_api::sign_up)),
        ("post", "/api/sign-in", post(account_api::sign_in)),
        ("post", "/api/sign-in/challenge", post(account_api::begin_passkey_sign_in)),
        ("post", "/api/sign-in/passkey", post(account_api::sign_in_with_passkey)),
        ("post", "/api/sign-out", post(account_api::sign_out)),
        ("post", "/api/recover", post(account_api::recover)),
        ("get", "/api/account", get(account_api::account)),
        ("post", "/api/account/password", post(account_api::change_password)),
        ("post", "/api/account/recovery-code", post(account_api::replace_recovery_code)),
        ("post", "/api/account/pay-password", post(account_api::reset_pay_password)),
        ("post", "/api/passkeys/challenge", post(account_api::begin_adding_passkey)),
        ("post", "/api/passkeys", post(account_api::add_passkey)),
        ("post", "/api/passkeys/remove", post(account_api::remove_passkey)),
        ("post", "/api/merchant/register", post(merchant_api::register)),
        ("post", "/api/merchant/orders", post(merchant_api::place_order)),
        ("get", "/api/merchant/orders", get(merchant_api::orders)),
        ("get", "/api/merchant/order", get(merchant_api::order)),
        ("post", "/api/merchant/close", post(merchant_api::close_order)),
        ("post", "/api/merchant/refund", post(merchant_api::refund_order)),
        ("get", "/api/merchant/refund", get(merchant_api::refund)),
        ("get", "/api/merchant/reconciliation", get(merchant_api::reconciliation)),
    ]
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

async fn ready(
    State(app_cell): State<AppCell>,
    Extension(shutdown): Extension<Shutdown>,
) -> (StatusCode, &'static str) {
    if shutdown.is_announced() {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is stopping\n");
    }
    match app_cell.get() {
        Some(app) if app.is_ready() => (StatusCode::OK, "ready\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::api::grpc::authentication::Access;

    /// The OpenAPI description of the HTTP API.
    fn contract() -> Value {
        serde_json::from_str(include_str!("../../../web/openapi.json"))
            .expect("the contract is JSON")
    }

    #[test]
    fn contract_has_exactly_the_calls_of_the_server() {
        let contract = contract();
        let paths = contract["paths"].as_object().expect("the contract has paths");
        let documented: BTreeSet<(&str, &str)> = paths
            .iter()
            .flat_map(|(path, calls)| {
                calls
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(method, _)| (method.as_str(), path.as_str()))
            })
            .collect();
        assert_eq!(
            api_routes().iter().map(|(method, path, _)| (*method, *path)).collect::<BTreeSet<_>>(),
            documented
        );
    }

    #[test]
    fn only_calls_that_the_contract_declares_public_need_no_credentials() {
        let contract = contract();
        for (method, path, _) in api_routes() {
            let is_public = contract["paths"][path][method]["security"] == Value::Array(Vec::new());
            assert_eq!(request::access_of(path) == Access::Open, is_public, "{method} {path}");
        }
        assert_eq!(request::access_of("/api/added"), Access::User);
    }

    #[test]
    fn contract_describes_the_response_and_errors_of_every_call() {
        let contract = contract();
        for (path, calls) in contract["paths"].as_object().expect("the contract has paths") {
            for (method, call) in calls.as_object().expect("a path has calls") {
                let content = &call["responses"]["200"]["content"];
                let schema = content
                    .as_object()
                    .and_then(|media_types| media_types.values().next())
                    .map(|media_type| &media_type["schema"]);
                let reference =
                    schema.and_then(|schema| schema["$ref"].as_str()).unwrap_or_default();
                let pointer = reference.trim_start_matches('#');
                assert!(
                    contract.pointer(pointer).is_some_and(Value::is_object),
                    "{method} {path}: {reference}"
                );
                assert!(call["responses"]["default"]["$ref"].is_string(), "{method} {path}");
                assert!(call["summary"].is_string(), "{method} {path}");
            }
        }
    }
}
