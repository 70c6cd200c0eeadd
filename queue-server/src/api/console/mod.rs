//! The console: a page at `/console` that shows the cluster and manages queues, topics and keys.
//!
//! ```text
//!  browser ─> access ─┬─> assets                      the page's files, compiled into the binary
//!                     └─> attention, cluster, queues, JSON under /console/api/; each handler calls
//!                         inspection, messages,       the queue service with the permissions of
//!                         redrives, topics, keys,     the signed-in key pair
//!                         audit
//! ```

mod access;
mod assets;
mod attention;
mod attributes;
mod audit;
mod cluster;
mod convert;
mod error;
mod inspection;
mod keys;
mod limits;
mod messages;
mod node_view;
mod peers;
mod queues;
mod redrives;
mod request;
mod sso;
mod topics;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};

pub(crate) use self::request::Console;
use self::request::ConsoleRequest;
use super::http::{origin_of, peer_ip, protect_connection};
use crate::oidc::Federation;

impl Console {
    /// The routes of the console. Every change is a POST.
    pub(crate) fn router(self, federation: Arc<Federation>) -> Router {
        let console = Arc::new(self);
        let api = Router::new()
            .route("/sign-in", post(async |console| keys::record_session(&console, "SignIn")))
            .route("/sign-out", post(async |console| keys::record_session(&console, "SignOut")))
            .route("/quotas", get(keys::list_quotas))
            .route("/attention", get(attention::show))
            .route("/cluster", get(cluster::show))
            .route("/audit", get(audit::run))
            .route("/queues", get(queues::list))
            .route("/queue", get(queues::show))
            .route("/queue/inspect", get(inspection::show))
            .route("/queue/dependents", get(inspection::dependents))
            .route("/queue/create", post(queues::create))
            .route("/queue/update", post(queues::update))
            .route("/queue/pause", post(queues::pause))
            .route("/queue/override/remove", post(queues::remove_override))
            .route("/queue/purge", post(queues::purge))
            .route("/queue/delete", post(queues::delete))
            .route("/messages", get(messages::search))
            .route("/message", get(messages::show))
            .route("/message/find", get(messages::find))
            .route("/message/change", post(messages::change))
            .route("/message/send", post(messages::send))
            .route("/message/receive", post(messages::receive))
            .route("/message/ack", post(messages::ack))
            .route("/message/release", post(messages::nack))
            .route("/redrive/start", post(redrives::start))
            .route("/redrive/stop", post(redrives::stop))
            .route("/topics", get(topics::list))
            .route("/topic", get(topics::show))
            .route("/topic/create", post(topics::create))
            .route("/topic/delete", post(topics::delete))
            .route("/topic/publish", post(topics::publish))
            .route("/subscription/create", post(topics::subscribe))
            .route("/subscription/delete", post(topics::unsubscribe))
            .route("/keys", get(keys::list))
            .route("/key/create", post(keys::create))
            .route("/key/grant", post(keys::grant))
            .route("/key/rotate", post(keys::rotate))
            .route("/key/revoke", post(keys::revoke))
            .route_layer(from_fn_with_state(Arc::clone(&console), authenticate));

        Router::new()
            .route("/console", get(async || assets::page()))
            // The query is dropped: only `/console` may get one from another site.
            .route("/console/", get(async || Redirect::permanent("/console")))
            .route("/console/{file}", get(async |Path(file): Path<String>| assets::file(&file)))
            .route(
                "/console/vendor/{file}",
                get(async |Path(file): Path<String>| assets::file(&format!("vendor/{file}"))),
            )
            .merge(sso::router(console, federation))
            .nest("/console/api", api)
            .route_layer(map_response(set_security_headers))
    }
}

/// The content security policy: the page may load resources from its own origin only.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                               img-src 'self'; connect-src 'self'; base-uri 'none'; \
                               form-action 'none'; frame-ancestors 'none'";

async fn authenticate(
    State(console): State<Arc<Console>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let checked = console.access.check(&parts.method, &parts.headers, origin_of(&parts, "console"));
    let (caller, credentials) = match checked {
        Ok(checked) => checked,
        Err(denied) => return denied.into_response(),
    };
    if let Err(error) = caller.count_call() {
        return error::ConsoleError::from(error).into_response();
    }

    protect_connection(&parts.extensions, &caller);
    let authenticated = ConsoleRequest { console: Arc::clone(&console), caller, credentials };
    parts.extensions.insert(Arc::new(authenticated));
    read_body_and_run(&console, Request::from_parts(parts, body), next).await
}

async fn set_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SECURITY_POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    // Nothing is cacheable: the data changes constantly, and the page changes with each release.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Buffers the body before the handler runs, because axum's extractors have neither a deadline nor
/// a memory budget.
async fn read_body_and_run(console: &Console, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    match console.buffers.read(peer_ip(&parts), body).await {
        Ok(body) => {
            let _permit = body.permit;
            next.run(Request::from_parts(parts, body.bytes.into())).await
        }
        Err(error) => error::ConsoleError::from(error).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::StatusCode;

    use super::*;
    use crate::service::KeyRing;
    use crate::service::test_node::TestNode;

    async fn status_of(node: &TestNode, request: Request) -> StatusCode {
        response_of(node, request).await.status()
    }

    /// The response of the console of a node. The node serves no gRPC.
    async fn response_of(node: &TestNode, request: Request) -> Response {
        let keys = Arc::new(KeyRing::of(Vec::new()).with_any_key(true));
        let federation = Federation::new(&[], Arc::clone(&keys)).expect("there is no issuer");
        let console = Console::new(node.service.clone(), keys, &node.config);
        tercet_net::route(&console.router(Arc::new(federation)), request).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_trailing_slash_leads_to_the_page() {
        let (node, _) = TestNode::starting();
        for target in ["/console/", "/console/?code=1&state=2"] {
            let request = http::Request::get(target).body(Body::empty());
            let response = response_of(&node, request.expect("a request")).await;
            assert_eq!(response.status(), StatusCode::PERMANENT_REDIRECT, "{target}");
            assert_eq!(response.headers()[header::LOCATION], "/console", "{target}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_audit_that_reaches_no_node_is_an_error() {
        let node = TestNode::start().await;
        let request = http::Request::get("/console/api/audit").body(Body::empty());
        let status = status_of(&node, request.expect("a request")).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_request_that_is_cut_off_can_be_repeated() {
        let (node, _) = TestNode::starting();
        for path in ["/console/api/queue/create", "/console/api/sso"] {
            let cut_off = Err::<Vec<u8>, _>(std::io::Error::other("reset"));
            let request = http::Request::post(path)
                .header("host", "localhost")
                .header("origin", "http://localhost")
                .header("content-type", "application/json")
                .body(Body::from_stream(futures::stream::iter([cut_off])));
            let status = status_of(&node, request.expect("a request")).await;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{path}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_list_of_queues_says_whether_it_is_complete() {
        for (node, is_complete) in
            [(TestNode::starting().0, false), (TestNode::start().await, true)]
        {
            let request = http::Request::get("/console/api/queues").body(Body::empty());
            let response = response_of(&node, request.expect("a request")).await;
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
            let list: serde_json::Value =
                serde_json::from_slice(&body.expect("it is complete")).expect("it is JSON");
            assert_eq!(list["is_complete"], is_complete, "{list}");
        }
    }
}
