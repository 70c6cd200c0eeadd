//! CMQ's API 2.0 over HTTP, for the existing SDKs: `/v2/index.php`, and `/` for the official Go
//! SDK.
//!
//! ```text
//!  request ─> body ─> form ─> action ─> key, signature, time, permission ─> replay cache ─> rate limit
//!                                                                                              │
//!  JSON, always with HTTP 200 <─────────────────────────────────────────── Action::execute <───┘
//! ```

mod actions;
mod form;
mod message_actions;
mod params;
mod queue_actions;
mod replay_cache;
mod responses;
mod signature;
#[cfg(test)]
mod tests;
mod topic_actions;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, CONTENT_TYPE, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use proto::credentials::Credentials;
use proto::traces;
use tls::Budget;
use tokio::sync::watch;
use tracing::{Instrument as _, Span};

use self::actions::Action;
use self::form::Parameter;
use self::params::Params;
use self::replay_cache::{MAX_CLOCK_SKEW_S, Replay, ReplayCache, RequestKey};
use self::responses::Fields;
use self::signature::Signed;
pub(crate) use self::signature::is_valid_hmac;
use super::cmq::{Cmq, CmqError, CmqResult, Connected, MAX_ENCODED_BYTES, codes};
use super::http::{BodyBuffers, BodyReadError, RequestBody, ResponseBody, ResponseSlot, peer_ip};
use super::limits::{
    MAX_HTTP_LONG_POLL_BYTES, MAX_HTTP_RESPONSE_BYTES, MIN_COUNTED_RESPONSE_BYTES,
};
use crate::service::{Caller, KeyRing};

/// The state of the API.
pub(crate) struct CmqHttp {
    cmq: Cmq,
    keys: Arc<KeyRing>,
    replay_cache: Arc<ReplayCache>,
    buffers: BodyBuffers,
    response_budget: Budget,
}

/// An authenticated request.
struct SignedCall {
    action: Action,
    pairs: Vec<Parameter>,
    caller: Caller,
    /// The request's key in the replay cache. `None` for a request that is not cached, such as a
    /// read.
    request_key: Option<RequestKey>,
}

impl CmqHttp {
    pub(crate) fn new(cmq: Cmq, keys: Arc<KeyRing>) -> Self {
        let response_budget = Budget::new(MAX_HTTP_RESPONSE_BYTES);
        Self {
            cmq,
            keys,
            replay_cache: Arc::default(),
            buffers: BodyBuffers::new(MAX_ENCODED_BYTES),
            response_budget,
        }
    }

    /// The routes of the API.
    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/v2/index.php", any(serve))
            .route("/", any(serve))
            .with_state(Arc::new(self))
    }

    /// Errors, in this order: method, form, action, size, key, signature, time.
    fn authenticate(&self, parts: &Parts, body: &[u8]) -> CmqResult<SignedCall> {
        CmqError::ensure(
            matches!(parts.method, Method::GET | Method::POST),
            codes::METHOD.about(parts.method.as_str()),
        )?;
        let pairs = form::parse(parts.uri.query().unwrap_or_default().as_bytes(), body)?;
        let params = Params::new(&pairs);
        let action = Action::named(params.text("Action").ok_or(codes::NO_ACTION)?)?;
        if action.is_long_poll() && body.len() > MAX_HTTP_LONG_POLL_BYTES {
            return Err(codes::OUT_OF_RANGE.about("request"));
        }
        if self.keys.accepts_any_key() {
            let caller = Caller::keyless("dev").with_protocol("cmq-http");
            return Ok(SignedCall { action, pairs, caller, request_key: None });
        }
        let id = params.required("SecretId")?;
        params.required("Signature")?;
        CmqError::ensure(id.starts_with("AKID"), codes::SECRET_ID)?;
        let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let signed =
            Signed { method: parts.method.as_str(), host, path: parts.uri.path(), pairs: &pairs };
        let verified = self.keys.with_pair(id, |pair, now| {
            let (signature, secret) = signed.verify(pair.secrets(now))?;
            Some((signature, Credentials::new(id, secret.expose())))
        });
        let (signature, credentials) =
            verified.ok_or(codes::NO_SECRET_ID)?.ok_or(codes::SIGNATURE)?;
        params.required("Timestamp")?;
        let timestamp = params.number("Timestamp", &(0..=u64::MAX))?.unwrap_or_default();
        check_time(timestamp)?;
        let caller = Caller::with_key(&self.keys, credentials).map_err(|_| codes::SIGNATURE)?;
        let caller = caller.with_protocol("cmq-http");
        let request_key = action.is_change.then(|| RequestKey::new(id, &signature, timestamp));
        Ok(SignedCall { action, pairs, caller, request_key })
    }

    /// Runs a call to completion even if its connection closes, because the client may repeat the
    /// request to get the response.
    async fn run(&self, call: SignedCall, request_id: String) -> Bytes {
        let refused = |error: CmqError| text(Err(error), &request_id);
        let key = call.request_key.as_ref().map(RequestKey::idempotency_key).unwrap_or_default();
        let run = match self.replay_cache.begin(call.request_key, now_s()) {
            Replay::First(run) => run,
            Replay::InProgress(answer) => {
                return wait(answer).await.unwrap_or_else(|| refused(codes::UNKNOWN.into()));
            }
            Replay::Answered(Some(answer)) => return answer,
            Replay::Answered(None) => return refused(codes::SIGNATURE.because(ALREADY_ANSWERED)),
            Replay::TooMany => {
                return refused(codes::THROTTLED.because("too many signed requests"));
            }
        };
        if call.caller.count_call().is_err() {
            let answer = refused(codes::THROTTLED.into());
            run.end(&answer);
            return answer;
        }
        let answer = run.answer();
        let (connection, client) = Connected::new();
        let (cmq, id, span) = (self.cmq.clone(), request_id.clone(), Span::current());
        let SignedCall { action, pairs, caller, .. } = call;
        tokio::spawn(async move {
            let outcome = action.execute(&cmq, &caller, pairs, &key, client).instrument(span).await;
            run.end(&text(outcome, &id));
        });
        let answer = wait(answer).await;
        drop(connection);
        answer.unwrap_or_else(|| refused(codes::UNKNOWN.into()))
    }

    /// A response with its permit from the response budget. If the budget is exhausted, the client
    /// gets an error, and the replay cache keeps the response.
    fn response_body(&self, answer: Bytes, request_id: &str, slot: ResponseSlot) -> ResponseBody {
        let counted = if answer.len() < MIN_COUNTED_RESPONSE_BYTES { 0 } else { answer.len() };
        match self.response_budget.hold(counted) {
            Some(permit) => ResponseBody::new(answer, Some(permit), slot),
            None => ResponseBody::new(text(Err(codes::UNKNOWN.into()), request_id), None, slot),
        }
    }
}

/// The error text for a repeated request if its response is not in the cache.
const ALREADY_ANSWERED: &str =
    "the request was answered before, or its outcome is unknown; sign it again";

/// Refuses a request that was signed too long ago, or by a clock that differs too much.
fn check_time(timestamp_s: u64) -> CmqResult<()> {
    let now_s = now_s();
    let cause = format!(
        "Timestamp is {timestamp_s} and the server's clock {now_s}; they may differ by {MAX_CLOCK_SKEW_S} s"
    );
    CmqError::ensure(
        now_s.abs_diff(timestamp_s) <= MAX_CLOCK_SKEW_S,
        codes::SIGNATURE.because(&cause),
    )
}

/// The node's clock.
fn now_s() -> u64 {
    replica::system_wall_nanos() / 1_000_000_000
}

/// Waits for the response to a running request. Returns `None` if the request ends without a
/// response.
async fn wait(mut answer: watch::Receiver<Option<Bytes>>) -> Option<Bytes> {
    answer.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone())
}

fn text(outcome: CmqResult<Fields>, request_id: &str) -> Bytes {
    Bytes::from(responses::body(outcome, request_id))
}

async fn serve(State(api): State<Arc<CmqHttp>>, request: Request) -> Response {
    let request_id = rand::random::<u64>().to_string();
    let (parts, body) = request.into_parts();
    let slot = parts.extensions.get::<ResponseSlot>().cloned().unwrap_or_default();
    let request_body = api.buffers.read(peer_ip(&parts), body).await.map_err(|error| match error {
        BodyReadError::AddressLimit => codes::THROTTLED.because(&error.to_string()),
        BodyReadError::TooLarge | BodyReadError::Incomplete => codes::UNREADABLE.about("request"),
    });
    let is_body_unread = request_body.is_err();
    // Once the signature is checked, the body no longer counts against the limit for
    // unauthenticated bytes from the client's IP address.
    let authenticated = request_body
        .and_then(|RequestBody { bytes, held, .. }| Ok((api.authenticate(&parts, &bytes)?, held)));
    let answer = match authenticated {
        Ok((call, held)) => {
            let traceparent = traces::header(&parts.headers);
            let span = proto::remote_span!(traceparent, "cmq.call", otel.kind = "server");
            let answer = api.run(call, request_id.clone()).instrument(span).await;
            drop(held);
            answer
        }
        Err(error) => text(Err(error), &request_id),
    };
    let mut response = Response::new(Body::new(api.response_body(answer, &request_id, slot)));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json; charset=utf-8"));
    if is_body_unread {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
