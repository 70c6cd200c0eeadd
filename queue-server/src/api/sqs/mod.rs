//! The API of Amazon SQS, and the part of SNS that delivers to queues, for unmodified AWS clients.
//!
//! ```text
//!  request ─> key id, time ─> body ─> signature ─> rate limit ─> JSON or query ─> parameter tree
//!                                                                                      │
//!  JSON or XML <── result tree or error <── service <── permission, validation <── action
//! ```
//!
//! SQS has two wire protocols: JSON, and the older query protocol (form parameters in, XML out).
//! They differ only in `request.rs` and `response.rs`. The API shares the HTTP address with CMQ and
//! the console; `docs/sqs.md` describes its behaviour.

mod actions;
mod batch;
mod errors;
mod ids;
mod message_attributes;
mod move_tasks;
mod policy;
mod queue_attributes;
mod queues;
mod receive;
mod request;
mod response;
mod send;
mod settle;
mod signature;
mod sns;
mod tags;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use futures::FutureExt as _;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tercet_net::Budget;
use tokio::time::sleep;
use tracing::Instrument as _;

use self::actions::{CALL_TIMEOUT, SqsCall};
use self::errors::{SqsError, SqsErrorKind, SqsResult};
use self::queue_attributes::MAX_MESSAGE_BYTES;
pub(crate) use self::queues::sqs_queue_request;
use self::request::{FormPairs, SqsParams, has_parameter, json_tree, parse_form, query_tree};
use self::response::{EncodedResponse, SqsProtocol};
use self::signature::{ALGORITHM, SigV4, header};
use super::budget::{ApiBudgets, REQUEST_BUDGET_EXHAUSTED, hold_response};
use super::http::{
    BodyBuffers, BodyReadError, RequestBody, ResponseBody, ResponseSlot, peer_ip,
    protect_connection,
};
use super::limits::MAX_HTTP_LONG_POLL_BYTES;
use crate::api::http::{head_bytes, origin_of};
use crate::service::{Caller, KeyError, KeyRing, QueueService, ServiceError};

/// Bytes of a request. JSON escaping may turn each byte of a message into six.
const MAX_REQUEST_BYTES: usize = 6 * MAX_MESSAGE_BYTES as usize + 64 * 1024;
/// The region in ARNs if the request names none.
const DEFAULT_REGION: &str = "us-east-1";
const MAX_REGION_BYTES: usize = 64;
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const SNS_VERSION: &str = "2010-03-31";

/// The state that all requests of this API share.
pub(crate) struct Sqs {
    service: QueueService,
    keys: Arc<KeyRing>,
    has_tls: bool,
    buffers: BodyBuffers,
    /// A separate budget for requests without a key id in their headers or URL, so that they cannot
    /// use up the memory for signed requests.
    unsigned_buffers: BodyBuffers,
    budgets: ApiBudgets,
}

/// The properties of a request that determine how its response is encoded and sent. They are filled
/// in as the request is decoded.
struct ResponseFormat {
    protocol: SqsProtocol,
    action: String,
    /// If the body was not read, the connection cannot be reused.
    is_body_read: bool,
    /// The budget for the caller's unread responses. `None` until the caller is authenticated.
    budget: Option<Budget>,
}

impl Sqs {
    /// `has_tls`: whether the HTTP address uses TLS.
    pub(crate) fn new(service: QueueService, keys: Arc<KeyRing>, has_tls: bool) -> Self {
        Self {
            service,
            keys,
            has_tls,
            buffers: BodyBuffers::new(MAX_REQUEST_BYTES),
            unsigned_buffers: BodyBuffers::new(MAX_REQUEST_BYTES),
            budgets: ApiBudgets::new(),
        }
    }

    /// Serves the requests of AWS clients, and passes all others to `others`.
    pub(crate) fn in_front_of(self, others: Router) -> Router {
        others.layer(from_fn_with_state(Arc::new(self), dispatch))
    }

    async fn serve(&self, parts: &Parts, body: Body) -> Response {
        let request_id = ids::random_uuid();
        let protocol = if parts.headers.contains_key("x-amz-target") {
            SqsProtocol::Json
        } else if header(parts, "accept") == "application/json" {
            SqsProtocol::QueryAsJson
        } else {
            SqsProtocol::Query
        };
        let mut format =
            ResponseFormat { protocol, action: String::new(), is_body_read: false, budget: None };
        let result = self.run(parts, body, &mut format).await;
        let mut encoded = format.protocol.encode(&format.action, result, &request_id);
        let budget =
            format.budget.unwrap_or_else(|| self.budgets.responses_of_address(peer_ip(parts)));
        let permit = hold_response(&budget, encoded.body.len());
        if permit.is_none() {
            let error = SqsErrorKind::InternalFailure
                .because("Too many responses are waiting for their clients. Try again.");
            encoded = format.protocol.encode_error(error, &request_id);
        }
        let EncodedResponse { status, content_type, query_error, body } = encoded;
        let slot = parts.extensions.get::<ResponseSlot>().cloned().unwrap_or_default();
        let mut response = Response::new(Body::new(ResponseBody::new(body.into(), permit, slot)));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if !format.is_body_read {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let extra_headers =
            [("x-amzn-requestid", Some(request_id)), ("x-amzn-query-error", query_error)];
        for (name, text) in extra_headers {
            if let Some(value) = text.and_then(|text| HeaderValue::try_from(text).ok()) {
                headers.insert(name, value);
            }
        }
        response
    }

    async fn run(
        &self,
        parts: &Parts,
        body: Body,
        format: &mut ResponseFormat,
    ) -> SqsResult<Value> {
        let query = parse_form(parts.uri.query().unwrap_or_default().as_bytes())?;
        let claimed = SigV4::parse(parts, &query);
        let is_json = format.protocol == SqsProtocol::Json;
        if !is_json && claimed.as_ref().is_ok_and(|claimed| claimed.service == "sns") {
            format.protocol = SqsProtocol::Sns;
        }
        let region = claimed.as_ref().map(|claimed| claimed.region).ok();
        let region = region.filter(|region| (1..=MAX_REGION_BYTES).contains(&region.len()));
        self.wait_for_start().await;
        let (origin, key_id) =
            (origin_of(parts, "sqs"), claimed.as_ref().map_or("", |claimed| claimed.key_id));
        let log_failure = |error: &SqsError| {
            if error.kind.is_sender_fault() {
                self.keys.log_failure(origin, key_id, error.kind.query_code());
            }
        };
        let signature = match self.check_claims(claimed, parts).inspect_err(log_failure) {
            Ok(signature) => signature,
            Err(error) => {
                self.buffers.discard(body).await;
                return Err(error);
            }
        };
        let RequestBody { bytes, permit: address_permit } =
            self.buffers.read(peer_ip(parts), body).await.map_err(body_error)?;
        format.is_body_read = true;
        let body_hash = format!("{:x}", Sha256::digest(&bytes));
        let caller = match &signature {
            Some(signature) => self
                .authenticate(signature, (parts, &query), &body_hash)
                .inspect_err(log_failure)?,
            None => Caller::keyless("dev", origin),
        };
        protect_connection(&parts.extensions, &caller);
        format.budget = Some(self.budgets.responses(&caller));
        // From here on the body counts against the key pair instead of the client's address.
        let key_permit = self.budgets.requests(&caller).hold(bytes.len() + head_bytes(parts));
        let _key_permit = key_permit
            .ok_or_else(|| SqsErrorKind::RequestThrottled.because(REQUEST_BUDGET_EXHAUSTED))?;
        drop(address_permit);
        caller.count_call()?;

        let tree = if is_json {
            let target = header(parts, "x-amz-target");
            target.strip_prefix("AmazonSQS.").unwrap_or(target).clone_into(&mut format.action);
            json_tree(&bytes)?
        } else {
            let tree = query_tree([query.clone(), parse_form(&bytes)?].concat())?;
            let params = SqsParams(&tree);
            if params.text("Version")? == Some(SNS_VERSION) {
                format.protocol = SqsProtocol::Sns;
            }
            let missing = || SqsErrorKind::MissingAction.because("The request has no Action.");
            params.non_empty("Action")?.ok_or_else(missing)?.clone_into(&mut format.action);
            tree
        };
        if format.action == "ReceiveMessage" && bytes.len() > MAX_HTTP_LONG_POLL_BYTES {
            return Err(SqsError::invalid(format!(
                "A ReceiveMessage request can have at most {MAX_HTTP_LONG_POLL_BYTES} bytes."
            )));
        }
        drop(bytes);
        if !matches!(parts.method, Method::GET | Method::POST) {
            return Err(SqsErrorKind::UnsupportedOperation.because("Use GET or POST."));
        }
        let call = SqsCall {
            service: &self.service,
            caller: &caller,
            action: &format.action,
            params: SqsParams(&tree),
            endpoint: &self.endpoint(parts),
            region: region.unwrap_or(DEFAULT_REGION),
            path_queue: queue_in_path(parts.uri.path()),
            trace_header: header(parts, "x-amzn-trace-id"),
            idempotency_key: &idempotency_key(parts, &caller, &body_hash),
        };
        let traceparent = tercet_proto::traces::header(&parts.headers);
        let span = tercet_proto::remote_span!(traceparent, "sqs.call", otel.kind = "server");
        if format.protocol == SqsProtocol::Sns {
            call.run_sns().boxed().instrument(span).await
        } else {
            call.run().boxed().instrument(span).await
        }
    }

    /// Waits until the node's shards are open, unless one takes long. A node accepts connections before that, and failing
    /// at once would use up the three attempts that SDKs make by default.
    async fn wait_for_start(&self) {
        let node = self.service.node();
        let is_open =
            || node.directory().is_some() && node.shards().len() == node.shard_ids().len();
        while node.replica().uptime() < CALL_TIMEOUT && !is_open() {
            sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Checks what the signature claims (key id and time) before the body is read. Returns `None`
    /// if the server accepts any key.
    fn check_claims<'a>(
        &self,
        claimed: SqsResult<SigV4<'a>>,
        parts: &Parts,
    ) -> SqsResult<Option<SigV4<'a>>> {
        if self.keys.accepts_any_key() {
            return Ok(None);
        }
        let signature = claimed?;
        self.keys.check_id(signature.key_id).map_err(|_| self.unknown_key())?;
        signature.check_claims(parts, tercet_replica::system_wall_nanos() / 1_000_000_000)?;
        Ok(Some(signature))
    }

    /// The error for an unknown key id. A node that has just started may not have the key pairs
    /// yet, and then returns 503, because SDKs retry after 503 but not after 403.
    fn unknown_key(&self) -> SqsError {
        let node = self.service.node();
        let has_leader = node.directory().is_some_and(|directory| directory.leader().is_some());
        if has_leader && node.not_ready_reasons().is_empty() {
            return SqsError::unknown_key();
        }
        SqsErrorKind::ServiceUnavailable.because("The node is not ready. Try again.")
    }

    /// Verifies the signature, which covers the host name. A proxy that rewrites `Host` puts the
    /// original value into `X-Forwarded-Host`, so both headers are tried.
    fn authenticate(
        &self,
        signature: &SigV4<'_>,
        request: (&Parts, &FormPairs),
        body_hash: &str,
    ) -> SqsResult<Caller> {
        let hosts = [header(request.0, "host"), forwarded(request.0, "x-forwarded-host")];
        for host in hosts.into_iter().filter(|host| !host.is_empty()) {
            let hash = signature.request_hash(request, host, body_hash);
            let is_proof = |secret: &str| signature.is_signed_with(&hash, secret);
            match self.keys.authenticate(origin_of(request.0, "sqs"), signature.key_id, is_proof) {
                Err(KeyError::WrongSecret) => {}
                caller => return Ok(caller.map_err(ServiceError::from)?),
            }
        }
        Err(SqsErrorKind::SignatureDoesNotMatch.because(
            "The request signature we calculated does not match the signature you provided. Check \
             your secret access key, and that no proxy changes the Host header.",
        ))
    }

    /// Scheme, host and port as the caller sees them. Only trusted proxies can send these headers.
    fn endpoint(&self, parts: &Parts) -> String {
        let scheme = match forwarded(parts, "x-forwarded-proto") {
            scheme @ ("http" | "https") => scheme,
            _ if self.has_tls => "https",
            _ => "http",
        };
        // A host name has at most 253 characters.
        let is_host = |host: &&str| host.len() < 260 && host.parse::<Authority>().is_ok();
        let hosts = [forwarded(parts, "x-forwarded-host"), header(parts, "host")];
        format!("{scheme}://{}", hosts.into_iter().find(is_host).unwrap_or("localhost"))
    }
}

/// Separates AWS's requests from those of CMQ, the console and probes.
async fn dispatch(State(sqs): State<Arc<Sqs>>, request: Request, others: Next) -> Response {
    let (parts, body) = request.into_parts();
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    if parts.headers.contains_key("x-amz-target")
        || header(&parts, "authorization").starts_with(ALGORITHM)
        || has_parameter(query, "X-Amz-Algorithm")
        || queue_in_path(parts.uri.path()).is_some()
    {
        return sqs.serve(&parts, body).await;
    }
    if parts.uri.path() != "/" || has_parameter(query, "SecretId") {
        return others.run(Request::from_parts(parts, body)).await;
    }
    // Only the body shows whether this is CMQ or an unsigned query.
    let body = match sqs.unsigned_buffers.read(peer_ip(&parts), body).await {
        Ok(RequestBody { bytes, permit: _permit }) => {
            let has = |name| has_parameter(query, name) || has_parameter(&bytes, name);
            if has("Action") && !has("SecretId") {
                return sqs.serve(&parts, bytes.into()).await;
            }
            Body::from(bytes)
        }
        Err(error) => Body::from_stream(futures::stream::iter([Err::<Vec<u8>, _>(error)])),
    };
    others.run(Request::from_parts(parts, body)).await
}

/// The name in the path of a queue's URL: `/ACCOUNT/NAME`, or ElasticMQ's `/queue/NAME`.
fn queue_in_path(path: &str) -> Option<&str> {
    let (account, name) = path.trim_matches('/').split_once('/')?;
    let is_account = account == "queue" || account.bytes().all(|byte| byte.is_ascii_digit());
    (is_account && !name.contains('/')).then_some(name)
}

/// Identifies a call across the retries of an AWS SDK, which repeat its invocation id. The key is
/// empty if the client sent no invocation id.
fn idempotency_key(parts: &Parts, caller: &Caller, body_hash: &str) -> String {
    let invocation = header(parts, "amz-sdk-invocation-id");
    if invocation.is_empty() {
        return String::new();
    }
    // The query protocol may have its parameters in the URI.
    let uri = parts.uri.path_and_query().map_or("", |uri| uri.as_str());
    let digest = Sha256::digest([caller.name(), invocation, uri, body_hash].join("\n"));
    // Each idempotency key is stored for five minutes; 128 bits are enough.
    format!("{digest:.32x}")
}

/// The first value of an `X-Forwarded-*` header. Each proxy appends a value, so the first describes
/// the client's original request.
fn forwarded<'a>(parts: &'a Parts, name: &str) -> &'a str {
    header(parts, name).split(',').next().unwrap_or_default().trim()
}

fn body_error(error: BodyReadError) -> SqsError {
    match error {
        BodyReadError::TooLarge => send::too_long(MAX_MESSAGE_BYTES),
        BodyReadError::Incomplete => SqsErrorKind::RequestTimeout.because(error.to_string()),
        BodyReadError::BudgetExhausted => SqsErrorKind::RequestThrottled.because(error.to_string()),
    }
}
