//! CMQ's API 2.0 over HTTP, for the existing SDKs: `/v2/index.php`, and `/` for the official Go
//! SDK.
//!
//! ```text
//!  request ─> body ─> form ─> action ─> key, signature, time, permission ─> replay check ─> rate limit
//!                                                                                              │
//!  JSON, always with HTTP 200 <─────────────────────────────────────────── Action::execute <───┘
//! ```

mod actions;
mod form;
mod message_actions;
mod params;
mod queue_actions;
mod replays;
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
use tercet_net::{BodyError, Budget, BudgetPermit, ChargedBody, charge_response};
use tercet_proto::traces;
use tercet_replica::ClusterClock;
use tercet_telemetry::CallId;
use tokio::sync::oneshot;
use tracing::{Instrument as _, Span};

use self::actions::Action;
use self::form::Parameter;
use self::params::Params;
use self::replays::{MAX_CLOCK_SKEW_S, SeenSignatures, Signature};
use self::responses::Fields;
use self::signature::Signed;
pub(crate) use self::signature::is_valid_hmac;
use super::budget::{ApiBudgets, REQUEST_BUDGET_EXHAUSTED};
use super::cmq::{
    Cmq, CmqError, CmqResult, DisconnectSignal, MAX_ENCODED_BYTES, authentication_error, codes,
};
use super::http::{BodyBuffers, head_bytes, origin_of, peer_ip, protect_connection};
use super::limits::MAX_HTTP_LONG_POLL_BYTES;
use crate::service::{CallClass, Caller, DEV_CALLER, KeyRing, Origin, Throttled};

/// The state that all requests of this API share.
pub(crate) struct CmqHttp {
    cmq: Cmq,
    keys: Arc<KeyRing>,
    seen_signatures: SeenSignatures,
    buffers: BodyBuffers,
    budgets: ApiBudgets,
}

/// An authenticated request.
struct SignedCall {
    action: Action,
    pairs: Vec<Parameter>,
    caller: Caller,
    /// The size of the request, with its head.
    request_bytes: usize,
    /// The key that keeps a repeated send or publish from being stored twice.
    idempotency_key: Option<String>,
}

impl CmqHttp {
    pub(crate) fn new(cmq: Cmq, keys: Arc<KeyRing>) -> Self {
        Self {
            cmq,
            keys,
            seen_signatures: SeenSignatures::default(),
            buffers: BodyBuffers::new(MAX_ENCODED_BYTES),
            budgets: ApiBudgets::new(),
        }
    }

    /// The routes of the API.
    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/v2/index.php", any(serve))
            .route("/", any(serve))
            .with_state(Arc::new(self))
    }

    /// Parses and authenticates a request. Checks the method, form, action, size, key, signature
    /// and time, in this order, and last that it is no replay.
    fn authenticate(&self, parts: &Parts, body: &[u8]) -> CmqResult<SignedCall> {
        if !matches!(parts.method, Method::GET | Method::POST) {
            return Err(codes::METHOD.about(parts.method.as_str()));
        }

        let pairs = form::parse(parts.uri.query().unwrap_or_default().as_bytes(), body)?;
        let params = Params::new(&pairs);
        let action = Action::named(params.text("Action").ok_or(codes::NO_ACTION)?)?;
        if action.is_long_poll() && body.len() > MAX_HTTP_LONG_POLL_BYTES {
            return Err(codes::OUT_OF_RANGE.about("request"));
        }

        let origin = origin_of(parts, "cmq-http");
        let request_bytes = body.len() + head_bytes(parts);
        if self.keys.accepts_any_key() {
            let caller = Caller::keyless(DEV_CALLER, origin);
            return Ok(SignedCall { action, pairs, caller, request_bytes, idempotency_key: None });
        }

        let (caller, signature) =
            self.check_signature(parts, &pairs, origin).inspect_err(|error| {
                let key_id = params.text("SecretId").unwrap_or_default();
                self.keys.log_failure(origin, key_id, &error.text);
            })?;
        if action.is_administrative_change() {
            let now_s = self.clock().earliest_signature_time_s();
            self.seen_signatures.insert(caller.name(), signature, now_s)?;
        }

        let idempotency_key =
            params.text("Nonce").and_then(|nonce| signature.idempotency_key(nonce));
        Ok(SignedCall { action, pairs, caller, request_bytes, idempotency_key })
    }

    fn check_signature(
        &self,
        parts: &Parts,
        pairs: &[Parameter],
        origin: Origin,
    ) -> CmqResult<(Caller, Signature)> {
        let params = Params::new(pairs);
        let id = params.required("SecretId")?;
        params.required("Signature")?;
        if !id.starts_with("AKID") {
            return Err(codes::SECRET_ID.into());
        }

        let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let signed = Signed { method: parts.method.as_str(), host, path: parts.uri.path(), pairs };
        let mut signature = None;
        let caller = self.keys.authenticate(origin, id, |secret| {
            signature = signed.verify(secret);
            signature.is_some()
        });
        let caller = caller.map_err(authentication_error)?;

        params.required("Timestamp")?;
        let timestamp = params.number("Timestamp", &(0..=u64::MAX))?.unwrap_or_default();
        self.clock().check_signature_time(timestamp, |now_s| check_time(timestamp, now_s))?;
        Ok((caller, Signature::new(&signature.unwrap_or_default(), timestamp)))
    }

    /// Runs a call in a task of its own, so that it completes even if its connection closes,
    /// because it may have several steps. Only a receive ends with the connection.
    async fn run(&self, call: SignedCall) -> CmqResult<Fields> {
        let SignedCall { action, pairs, caller, request_bytes, idempotency_key } = call;

        // A call is charged while it waits for admission. An exhausted budget is reported only
        // afterwards, because a call that is shed gets a delayed refusal, which slows its caller
        // down.
        let permit = self.charge(&caller, request_bytes);
        if let Err(throttled) =
            self.cmq.service.admit(&caller, CallClass::of_action(action.name)).await
        {
            drop((pairs, permit));
            if matches!(throttled, Throttled::Overloaded) {
                self.cmq.service.load_shedder().delay_refusal(caller.name()).await;
            }
            return Err(throttled.into());
        }
        let permit = permit?;

        let (reply, replied) = oneshot::channel();
        let (_connection, client) = DisconnectSignal::new();
        let cmq = self.cmq.clone();
        let task = async move {
            let key = idempotency_key.unwrap_or_default();
            let outcome = action.execute(&cmq, &caller, pairs, &key, client).await;
            drop(permit);
            // Fails if the client is gone.
            let _ = reply.send(outcome);
        };
        tercet_runtime::spawn(task.instrument(Span::current()));

        replied.await.map_err(|_| codes::UNKNOWN)?
    }

    fn clock(&self) -> &ClusterClock {
        self.cmq.service.node().replica().clock()
    }

    /// Counts a call against the request budget of its key pair.
    fn charge(&self, caller: &Caller, request_bytes: usize) -> CmqResult<BudgetPermit> {
        let permit = self.budgets.requests(caller).try_reserve(request_bytes);
        permit.ok_or_else(|| codes::THROTTLED.because(REQUEST_BUDGET_EXHAUSTED))
    }
}

/// A response that is charged to `budget`. If the budget is exhausted, the client gets an error.
fn response_body(response: Bytes, budget: &Budget, request_id: &str) -> Bytes {
    charge_response(response, budget)
        .unwrap_or_else(|| encode(Err(codes::UNKNOWN.into()), request_id))
}

/// Refuses a request that was signed too long ago, or by a clock that differs too much.
fn check_time(timestamp_s: u64, now_s: u64) -> CmqResult<()> {
    if now_s.abs_diff(timestamp_s) <= MAX_CLOCK_SKEW_S {
        return Ok(());
    }

    let cause = format!(
        "Timestamp is {timestamp_s} and the server's clock {now_s}; they may differ by \
         {MAX_CLOCK_SKEW_S} s"
    );
    Err(codes::SIGNATURE.because(&cause))
}

fn body_error(error: BodyError) -> CmqError {
    match error {
        BodyError::BudgetExhausted => codes::THROTTLED.because(&error.to_string()),
        BodyError::TooLarge
        | BodyError::Incomplete
        | BodyError::Compressed
        | BodyError::UnknownField { .. } => codes::UNREADABLE.about("request"),
    }
}

fn encode(outcome: CmqResult<Fields>, request_id: &str) -> Bytes {
    Bytes::from(responses::body(outcome, request_id))
}

async fn serve(State(api): State<Arc<CmqHttp>>, request: Request) -> Response {
    let call_id = CallId::number(rand::random());
    let request_id = call_id.text();

    let (parts, body) = request.into_parts();
    let request_body = api.buffers.read(peer_ip(&parts), body).await.map_err(body_error);

    let is_body_unread = request_body.is_err();
    // The body counts against the client's address only until its signature is checked.
    let call = request_body
        .and_then(|ChargedBody { bytes, permit: _permit }| api.authenticate(&parts, &bytes));

    let body = match call {
        Ok(mut call) => {
            call.caller.origin.request_id = call_id;
            protect_connection(&parts.extensions, &call.caller);
            let traceparent = traces::header(&parts.headers);
            let span = tercet_proto::remote_span!(traceparent, "cmq.call", otel.kind = "server");
            let budget = api.budgets.responses(&call.caller);
            let response = encode(api.run(call).instrument(span).await, &request_id);
            response_body(response, &budget, &request_id)
        }
        // These errors are too small to count against a budget.
        Err(error) => encode(Err(error), &request_id),
    };

    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json; charset=utf-8"));
    if is_body_unread {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
