//! The calls of phones and merchants, as `web/openapi.json` describes them.
//!
//! All handlers have one signature and are boxed, so axum's generic code is compiled once and not
//! for each of them.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::routing::{MethodFilter, on};
use futures::future::BoxFuture;

use super::call::HttpCall;
use super::json::JsonReply;
use super::{account_api, chat_api, events, merchant_api, packet_api, wallet_api};
use crate::app::AppCell;

type Handler = Arc<dyn Fn(HttpCall) -> BoxFuture<'static, JsonReply> + Send + Sync>;

struct Route {
    method: MethodFilter,
    path: &'static str,
    handler: Handler,
}

impl Route {
    fn get<F>(path: &'static str, handler: fn(HttpCall) -> F) -> Self
    where
        F: Future<Output = JsonReply> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |call| Box::pin(handler(call)));
        Self { method: MethodFilter::GET, path, handler }
    }

    fn post<F>(path: &'static str, handler: fn(HttpCall) -> F) -> Self
    where
        F: Future<Output = JsonReply> + Send + 'static,
    {
        Self { method: MethodFilter::POST, ..Self::get(path, handler) }
    }
}

/// The calls, without authentication and forwarding.
pub(in crate::api) fn calls() -> Router<AppCell> {
    let mut router = Router::new();
    for Route { method, path, handler } in routes() {
        let respond = move |State(app_cell), request| run(handler, app_cell, request);
        router = router.route(path, on(method, respond));
    }
    router
}

async fn run(handler: Handler, app_cell: AppCell, request: Request) -> JsonReply {
    handler(HttpCall::new(&app_cell, request).await?).await
}

fn routes() -> Vec<Route> {
    vec![
        Route::post("/api/register", account_api::register),
        Route::get("/api/events", events::subscribe),
        Route::get("/api/balance", wallet_api::balance),
        Route::get("/api/statement", wallet_api::statement),
        Route::get("/api/chats", chat_api::chats),
        Route::post("/api/chats", chat_api::create_chat),
        Route::post("/api/join", chat_api::join_chat),
        Route::post("/api/leave", chat_api::leave_chat),
        Route::post("/api/invitation", chat_api::replace_invitation),
        Route::get("/api/members", chat_api::members),
        Route::post("/api/members/remove", chat_api::remove_from_chat),
        Route::post("/api/send", packet_api::send),
        Route::get("/api/order", packet_api::order),
        Route::post("/api/grab", packet_api::grab),
        Route::post("/api/open", packet_api::open),
        Route::get("/api/packet", packet_api::packet),
        Route::get("/api/timeline", chat_api::timeline),
        Route::get("/api/chat", chat_api::chat),
        Route::get("/api/qr", chat_api::qr_code),
        Route::get("/api/sent", packet_api::sent),
        Route::get("/api/received", packet_api::received),
        Route::get("/api/pay", wallet_api::order),
        Route::post("/api/pay", wallet_api::pay),
        Route::post("/api/pay-password", wallet_api::set_password),
        Route::post("/api/top-up", wallet_api::top_up),
        Route::post("/api/withdraw", wallet_api::withdraw),
        Route::get("/api/settings", account_api::settings),
        Route::post("/api/sign-up", account_api::sign_up),
        Route::post("/api/sign-in", account_api::sign_in),
        Route::post("/api/sign-in/challenge", account_api::begin_passkey_sign_in),
        Route::post("/api/sign-in/passkey", account_api::sign_in_with_passkey),
        Route::post("/api/sign-out", account_api::sign_out),
        Route::post("/api/recover", account_api::recover),
        Route::get("/api/account", account_api::account),
        Route::post("/api/account/password", account_api::change_password),
        Route::post("/api/account/recovery-code", account_api::replace_recovery_code),
        Route::post("/api/account/pay-password", account_api::reset_pay_password),
        Route::post("/api/passkeys/challenge", account_api::begin_adding_passkey),
        Route::post("/api/passkeys", account_api::add_passkey),
        Route::post("/api/passkeys/remove", account_api::remove_passkey),
        Route::post("/api/merchant/register", merchant_api::register),
        Route::post("/api/merchant/orders", merchant_api::place_order),
        Route::get("/api/merchant/orders", merchant_api::orders),
        Route::get("/api/merchant/order", merchant_api::order),
        Route::post("/api/merchant/close", merchant_api::close_order),
        Route::post("/api/merchant/refund", merchant_api::refund_order),
        Route::get("/api/merchant/refund", merchant_api::refund),
        Route::get("/api/merchant/refunds", merchant_api::refunds),
        Route::get("/api/merchant/reconciliation", merchant_api::reconciliation),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::api::authentication::Requirement;
    use crate::api::http::request;

    /// The OpenAPI description of the HTTP API.
    fn contract() -> Value {
        serde_json::from_str(include_str!("../../../web/openapi.json"))
            .expect("the contract is JSON")
    }

    fn method_of(route: &Route) -> &'static str {
        if route.method == MethodFilter::GET { "get" } else { "post" }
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
            routes().iter().map(|route| (method_of(route), route.path)).collect::<BTreeSet<_>>(),
            documented
        );
    }

    #[test]
    fn only_calls_that_the_contract_declares_public_need_no_credentials() {
        let contract = contract();
        for route in routes() {
            let method = method_of(&route);
            let path = route.path;
            let is_public = contract["paths"][path][method]["security"] == Value::Array(Vec::new());
            assert_eq!(
                request::requirement_of(path) == Requirement::Open,
                is_public,
                "{method} {path}"
            );
        }
        assert_eq!(request::requirement_of("/api/added"), Requirement::User);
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
