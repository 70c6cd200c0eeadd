//! The APIs of Amazon SQS and SNS, and two actions of STS, for unmodified AWS clients.
//!
//! ```text
//!  request ─> key id, time ─> body ─> signature ─> JSON or query ─> throttling ─> typed parameters
//!                                                                                      │
//!  JSON or XML <── typed result or error <── service <── permission, validation <── action
//! ```
//!
//! SQS has two wire protocols: JSON, and the older query protocol (form parameters in, XML out).
//! They differ only in `request.rs` and `response.rs`. The API shares the HTTP address with CMQ and
//! the console; `docs/develop/sqs.md` describes its behaviour.

mod actions;
mod batch;
mod chaos;
mod control_tags;
mod errors;
mod ids;
mod message_attributes;
mod move_tasks;
mod params;
mod policy;
mod queue_attributes;
mod queues;
mod receive;
mod request;
mod response;
mod send;
mod settle;
mod signature;
mod signers;
mod sns;
mod tags;
#[cfg(test)]
mod tests;
mod throttling;
mod web_identity;

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt as _;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tercet_net::{BodyError, Budget, BudgetPermit, ChargedBody, charge_response};
use tercet_telemetry::{CallId, FailedCall};
use tokio::time::sleep;
use tracing::Instrument as _;

use self::actions::{CALL_TIMEOUT, SqsCall, is_label, queue_in_path};
pub(crate) use self::chaos::Chaos;
use self::errors::{SqsError, SqsErrorKind, SqsResult};
use self::queue_attributes::MAX_MESSAGE_BYTES;
use self::receive::ReceiveResult;
use self::request::{EncodedParams, FormPairs, has_parameter, parse_form, query_tree};
use self::response::{EncodedResponse, SqsProtocol};
use self::signature::{ALGORITHM, BodyHash, SigV4, check_time, forwarded, header};
use self::signers::Signers;
use self::throttling::{paced_refusal, shed_error};
use super::budget::{ApiBudgets, REQUEST_BUDGET_EXHAUSTED};
use super::http::{BodyBuffers, HttpConnection, head_bytes};
use super::limits::MAX_HTTP_LONG_POLL_BYTES;
use crate::oidc::Federation;
use crate::service::{
    CallClass, Caller, DEV_CALLER, KeyError, KeyRing, Origin, QueueService, ServiceError, Session,
};
use crate::sns::DEFAULT_REGION;

/// Bytes of a request. JSON escaping may turn each byte of a message into six.
const MAX_REQUEST_BYTES: usize = 6 * MAX_MESSAGE_BYTES as usize + 64 * 1024;
const MAX_REGION_BYTES: usize = 64;
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");

/// The state that all requests of this API share.
pub(crate) struct Sqs {
    service: QueueService,
    keys: Arc<KeyRing>,
    signers: Signers,
    has_tls: bool,
    buffers: BodyBuffers,
    /// A separate budget for requests without a key id in their headers or URL, so that they cannot
    /// use up the memory for signed requests.
    unsigned_buffers: BodyBuffers,
    budgets: ApiBudgets,
    chaos: Option<Arc<Chaos>>,
    federation: Option<Arc<Federation>>,
}

/// The state of one request until its response is built. The later fields are filled in as it is
/// decoded.
struct Exchange<'a> {
    connection: &'a HttpConnection,
    parts: &'a Parts,
    query: &'a FormPairs,
    request_id: &'a str,
    origin: Origin,
    protocol: SqsProtocol,
    /// If the body was not read, the connection cannot be reused.
    is_body_read: bool,
    /// The budget for the caller's unread responses. `None` until the caller is authenticated.
    budget: Option<Budget>,
}

/// The body of a request whose caller is authenticated and within its limits.
struct SignedBody {
    caller: Caller,
    bytes: Bytes,
    hash: BodyHash,
    /// Counts the request against the caller's key pair.
    permit: BudgetPermit,
}

impl Sqs {
    /// `has_tls`: whether the HTTP address uses TLS.
    pub(crate) fn new(service: QueueService, keys: Arc<KeyRing>, has_tls: bool) -> Self {
        Self {
            service,
            keys,
            signers: Signers::default(),
            has_tls,
            buffers: BodyBuffers::new(MAX_REQUEST_BYTES),
            unsigned_buffers: BodyBuffers::new(MAX_REQUEST_BYTES),
            budgets: ApiBudgets::new(),
            chaos: None,
            federation: None,
        }
    }

    /// Makes a test server inject failures and reorder messages.
    pub(crate) fn with_chaos(self, chaos: Option<Arc<Chaos>>) -> Self {
        Self { chaos, ..self }
    }

    /// Lets clients assume roles.
    pub(crate) fn with_federation(self, federation: Arc<Federation>) -> Self {
        Self { federation: Some(federation), ..self }
    }

    /// Whether the head of a request shows that it is for this API.
    pub(super) fn recognizes(request: &Request) -> bool {
        let authorization = request.headers().get(AUTHORIZATION);
        let query = request.uri().query().unwrap_or_default().as_bytes();
        request.headers().contains_key("x-amz-target")
            || authorization.is_some_and(|value| value.as_bytes().starts_with(ALGORITHM.as_bytes()))
            || has_parameter(query, "X-Amz-Algorithm")
            || queue_in_path(request.uri().path()).is_some()
    }

    /// Returns the request as `Ok` if it is an unsigned query of this API, and as `Err` if it is
    /// for CMQ or another protocol. For the path `/`, only the body shows the difference, so it is
    /// read here.
    #[expect(clippy::result_large_err, reason = "the error is the request, as large as the result")]
    pub(super) async fn recognize_unsigned(
        &self,
        connection: &HttpConnection,
        request: Request,
    ) -> Result<Request, Request> {
        let (parts, body) = request.into_parts();
        let query = parts.uri.query().unwrap_or_default().as_bytes();
        if parts.uri.path() != "/" || has_parameter(query, "SecretId") {
            return Err(Request::from_parts(parts, body));
        }

        let address = or_unspecified(connection.peer.client_address(&parts.headers));
        let ChargedBody { bytes, permit } = match self.unsigned_buffers.read(address, body).await {
            Ok(body) => body,
            Err(error) => {
                // The other protocol gets the same error when it reads the body.
                let body = Body::from_stream(futures::stream::iter([Err::<Vec<u8>, _>(error)]));
                return Err(Request::from_parts(parts, body));
            }
        };

        let forms = [query, &bytes];
        let is_query = forms.iter().any(|form| has_parameter(form, "Action"))
            && !forms.iter().any(|form| has_parameter(form, "SecretId"));
        let assumes_role = forms.into_iter().any(web_identity::is_requested);
        let mut request = Request::from_parts(parts, bytes.into());
        if !is_query {
            return Err(request);
        }

        // The body stays charged while its request waits for the node to start.
        request.extensions_mut().insert(Arc::new(permit));
        if assumes_role {
            request.extensions_mut().insert(web_identity::AssumesRole);
        }
        Ok(request)
    }

    pub(super) async fn serve(&self, connection: &HttpConnection, request: Request) -> Response {
        let (parts, body) = request.into_parts();
        let call_id = CallId::random();
        let request_id = call_id.text();

        let protocol = if parts.headers.contains_key("x-amz-target") {
            SqsProtocol::Json
        } else if header(&parts, "accept") == "application/json" {
            SqsProtocol::QueryAsJson
        } else {
            SqsProtocol::Query
        };
        let query = parse_form(parts.uri.query().unwrap_or_default().as_bytes());
        let mut exchange = Exchange {
            connection,
            parts: &parts,
            query: query.as_ref().unwrap_or(const { &Vec::new() }),
            request_id: &request_id,
            origin: Origin {
                protocol: "sqs",
                address: connection.peer.client_address(&parts.headers),
                has_tls: connection.peer.client_has_tls(&parts.headers),
                request_id: call_id,
            },
            protocol,
            is_body_read: false,
            budget: None,
        };

        let result = match &query {
            Ok(_) => self.run(&mut exchange, body).await,
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = &result
            && !error.is_logged
        {
            log_failure(&exchange, error);
        }
        self.respond(exchange, result)
    }

    /// Picks the dialect (SQS, SNS or STS) from the scope of the signature, and runs the request.
    /// The links of SNS and `AssumeRoleWithWebIdentity` need no signature.
    async fn run(&self, exchange: &mut Exchange<'_>, body: Body) -> SqsResult<EncodedResponse> {
        let Exchange { parts, query, .. } = *exchange;
        let claimed = SigV4::parse(parts, query);

        if exchange.protocol != SqsProtocol::Json {
            match &claimed {
                Ok(claimed) => exchange.protocol = exchange.protocol.for_service(claimed.service),
                Err(error) => {
                    if error.kind == SqsErrorKind::MissingAuthentication && self.is_link(query) {
                        return self.follow_link(exchange, body).boxed().await;
                    }
                    if parts.extensions.get::<web_identity::AssumesRole>().is_some() {
                        return self.assume_role(exchange, body).boxed().await;
                    }
                }
            }
        }

        self.run_signed(exchange, claimed, body).await
    }

    async fn run_signed(
        &self,
        exchange: &mut Exchange<'_>,
        claimed: SqsResult<SigV4<'_>>,
        body: Body,
    ) -> SqsResult<EncodedResponse> {
        let Exchange { parts, request_id, .. } = *exchange;
        let region = claimed.as_ref().map_or(DEFAULT_REGION, region_of);
        let key_id = claimed.as_ref().map_or("", |claimed| claimed.key_id);

        if let Some(caller) = self.shed_early(exchange, claimed.as_ref().ok()) {
            log_failure(exchange, &shed_error());
            exchange.is_body_read = self.buffers.discard(body).boxed().await;
            return Err(paced_refusal(&self.service, &caller).await);
        }

        let earlier_resets = self.service.resets().wait_until_done().await;
        let SignedBody { caller, bytes, hash, mut permit } =
            self.read_signed(exchange, claimed, body).await?;

        let (action, params) = decode_action(exchange, bytes, &mut permit).or_else(|error| {
            // An invalid call counts too.
            caller.count_call()?;
            Err(error)
        })?;

        let mut call = SqsCall {
            service: &self.service,
            caller: &caller,
            action: &action,
            protocol: exchange.protocol,
            request_id,
            parts,
            body_hash: &hash,
            has_tls: self.has_tls,
            region,
            key_id,
            chaos: self.chaos.as_deref(),
            throttled_for: Duration::ZERO,
            earlier_resets,
        };
        let Some((params, _permit)) = call.throttle(params, permit).await? else {
            return Ok(call.encode(&ReceiveResult::default()));
        };

        let action = match call.protocol {
            SqsProtocol::Sns => call.run_sns(params),
            SqsProtocol::Sts => return call.run_sts(),
            _ => call.run(params),
        }?;
        let action = match call.chaos {
            Some(chaos) => chaos.run(&call, action).boxed(),
            None => action,
        };
        let traceparent = tercet_proto::traces::header(&parts.headers);
        action
            .instrument(tercet_proto::remote_span!(traceparent, "sqs.call", otel.kind = "server"))
            .await
    }

    /// The fast path of load shedding, before the body is read and the signature is checked. Only
    /// the JSON protocol has its action in a header. If the call is shed, returns the name that its
    /// caller claims.
    fn shed_early(&self, exchange: &Exchange<'_>, claimed: Option<&SigV4<'_>>) -> Option<String> {
        let class = CallClass::of_action(json_action(exchange.parts));
        if exchange.protocol != SqsProtocol::Json || class != CallClass::Other {
            return None;
        }

        let session = claimed.and_then(|claimed| Session::claimed_by(claimed.token));
        let name: &str = if self.keys.accepts_any_key() {
            DEV_CALLER
        } else if let Some(session) = &session {
            &session.role
        } else {
            claimed?.key_id
        };

        if self.service.load_shedder().sheds(name, class) { Some(name.to_owned()) } else { None }
    }

    /// Reads the body, authenticates the caller, and charges the request to its key pair.
    async fn read_signed(
        &self,
        exchange: &mut Exchange<'_>,
        claimed: SqsResult<SigV4<'_>>,
        body: Body,
    ) -> SqsResult<SignedBody> {
        self.wait_for_start().await;
        let Exchange { connection, parts, origin, .. } = *exchange;
        let key_id = claimed.as_ref().map_or("", SigV4::signer);

        let signature = match self.check_claims(claimed, parts) {
            Ok(signature) => signature,
            Err(error) => {
                self.log_failed_authentication(origin, key_id, &error);
                self.buffers.discard(body).boxed().await;
                return Err(error);
            }
        };

        // The body counts against the client's address until it counts against the key pair.
        let ChargedBody { bytes, permit: _address_permit } =
            self.buffers.read(or_unspecified(origin.address), body).await.map_err(body_error)?;
        exchange.is_body_read = true;

        let hash = Sha256::digest(&bytes);
        let caller = match &signature {
            Some(signature) => self
                .authenticate(exchange, signature, &hash)
                .inspect_err(|error| self.log_failed_authentication(origin, key_id, error))?,
            None => Caller::keyless(DEV_CALLER, origin),
        };

        connection.peer.protection.for_client(caller.name());
        exchange.budget = Some(self.budgets.responses(&caller));
        let permit = self.budgets.requests(&caller).try_reserve(bytes.len() + head_bytes(parts));
        let permit = permit
            .ok_or_else(|| SqsErrorKind::RequestThrottled.because(REQUEST_BUDGET_EXHAUSTED))?;
        Ok(SignedBody { caller, bytes, hash, permit })
    }

    fn log_failed_authentication(&self, origin: Origin, key_id: &str, error: &SqsError) {
        if error.kind.is_sender_fault() {
            self.keys.log_failure(origin, key_id, error.kind.query_code());
        }
    }

    /// Builds the HTTP response. Its body is charged to the caller until the client has read it.
    fn respond(&self, exchange: Exchange<'_>, result: SqsResult<EncodedResponse>) -> Response {
        let Exchange { protocol, request_id, origin, .. } = exchange;
        let mut encoded = result.unwrap_or_else(|error| protocol.encode_error(error, request_id));

        let budget = match exchange.budget {
            Some(budget) => budget,
            None => self.budgets.responses_of_address(or_unspecified(origin.address)),
        };
        let body = match charge_response(encoded.body.into(), &budget) {
            Some(body) => Body::from(body),
            None => {
                let error = SqsErrorKind::InternalFailure
                    .because("Too many responses are waiting for their clients. Try again.");
                encoded = protocol.encode_error(error, request_id);
                Body::from(encoded.body)
            }
        };

        let EncodedResponse { status, content_type, query_error, .. } = encoded;
        let mut response = Response::new(body);
        *response.status_mut() = status;

        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if !exchange.is_body_read {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if let Ok(value) = HeaderValue::try_from(request_id) {
            headers.insert(REQUEST_ID, value);
        }
        if let Some(text) = &query_error
            && let Ok(value) = HeaderValue::try_from(text.as_str())
        {
            headers.insert(QUERY_ERROR, value);
        }
        response
    }

    /// Waits until the node's shards are open, but only during its first seconds. A node accepts
    /// connections before that, and failing at once would use up the three attempts that SDKs make
    /// by default.
    async fn wait_for_start(&self) {
        let node = self.service.node();
        while node.replica().uptime() < CALL_TIMEOUT {
            let is_open = node.replicas().is_some() && node.replica().shard_count() > 0;
            if is_open {
                return;
            }
            sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Checks what the signature claims (key id and scope) before the body is read. Returns `None`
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
        let owner = Session::claimed_by(signature.token).map(|session| session.key_id);
        if !signature.token.is_empty() && owner.as_deref() != Some(signature.key_id) {
            return Err(SqsErrorKind::InvalidClientTokenId.because(
                "The security token included in the request is invalid. It must come from this cluster's \
                 AssumeRoleWithWebIdentity; a key pair has none.",
            ));
        }

        self.keys.check_id(signature.signer()).map_err(|error| match error {
            KeyError::SessionExpired => SqsErrorKind::ExpiredToken
                .because("The security token included in the request is expired"),
            KeyError::NotReady => ServiceError::from(error).into(),
            _ => SqsError::unknown_key(),
        })?;
        signature.check_claims(parts)?;
        Ok(Some(signature))
    }

    /// Verifies the signature, and then its time.
    ///
    /// The signature covers the host name. A proxy that rewrites `Host` puts the original value
    /// into `X-Forwarded-Host`, so both headers are tried.
    fn authenticate(
        &self,
        exchange: &Exchange<'_>,
        signature: &SigV4<'_>,
        body_hash: &BodyHash,
    ) -> SqsResult<Caller> {
        let Exchange { parts, query, origin, .. } = *exchange;
        let hosts = [header(parts, "host"), forwarded(parts, "x-forwarded-host")];
        for host in hosts.into_iter().filter(|host| !host.is_empty()) {
            let text = signature.string_to_sign(parts, query, host, body_hash);
            let caller = match self.signers.authenticate(&self.keys, origin, signature, &text) {
                Ok(caller) => caller,
                Err(KeyError::WrongSecret) => continue,
                Err(error) => return Err(ServiceError::from(error).into()),
            };

            let clock = self.service.node().replica().clock();
            let signed_s = signature.signed_s()?;
            clock.check_signature_time(signed_s, |now_s| check_time(signed_s, now_s))?;
            return Ok(caller);
        }

        Err(SqsErrorKind::SignatureDoesNotMatch.because(
            "The request signature we calculated does not match the signature you provided. Check \
             your secret access key, and that no proxy changes the Host header.",
        ))
    }
}

/// Only the code is logged, because the text may quote a parameter.
fn log_failure(exchange: &Exchange<'_>, error: &SqsError) {
    let call = FailedCall {
        id: exchange.origin.request_id,
        operation: header(exchange.parts, "x-amz-target"),
        queue: None,
        cause: &error.kind.query_code(),
        is_fault: !error.kind.is_sender_fault(),
    };
    call.log();
}

fn or_unspecified(address: Option<IpAddr>) -> IpAddr {
    address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// The region becomes a part of ARNs and of links, so only a plausible one is taken.
fn region_of<'a>(claimed: &SigV4<'a>) -> &'a str {
    let is_plausible = claimed.region.len() <= MAX_REGION_BYTES && is_label(claimed.region);
    if is_plausible { claimed.region } else { DEFAULT_REGION }
}

fn json_action(parts: &Parts) -> &str {
    let target = header(parts, "x-amz-target");
    target.strip_prefix("AmazonSQS.").unwrap_or(target)
}

/// Returns the action of a call and its parameters, whose memory is charged to `permit`.
fn decode_action<'a>(
    exchange: &mut Exchange<'a>,
    body: Bytes,
    permit: &mut BudgetPermit,
) -> SqsResult<(Cow<'a, str>, EncodedParams)> {
    let body_bytes = body.len();
    let (action, params) = if exchange.protocol == SqsProtocol::Json {
        (Cow::Borrowed(json_action(exchange.parts)), EncodedParams::Json(body))
    } else {
        let (action, params) = decode_query(exchange, &body)?;
        (Cow::Owned(action), params)
    };

    if action == "ReceiveMessage" && body_bytes > MAX_HTTP_LONG_POLL_BYTES {
        return Err(SqsError::invalid(format!(
            "A ReceiveMessage request can have at most {MAX_HTTP_LONG_POLL_BYTES} bytes."
        )));
    }

    // Sends are exempt: they validate and free their lists at once, and the estimate would count
    // the commas in their message bodies as values.
    if !action.starts_with("SendMessage") && !permit.grow(params.overhead_bytes()) {
        return Err(SqsErrorKind::RequestThrottled.because(REQUEST_BUDGET_EXHAUSTED));
    }

    if !matches!(exchange.parts.method, Method::GET | Method::POST) {
        return Err(SqsErrorKind::UnsupportedOperation.because("Use GET or POST."));
    }
    Ok((action, params))
}

/// Returns the action and the parameters of a call in the query protocol, and notes its dialect.
fn decode_query(exchange: &mut Exchange<'_>, body: &[u8]) -> SqsResult<(String, EncodedParams)> {
    let mut tree = query_tree([exchange.query.clone(), parse_form(body)?].concat())?;
    let version = tree.get("Version").and_then(Value::as_str).unwrap_or_default();
    exchange.protocol = exchange.protocol.for_service(version);

    match tree.remove("Action") {
        Some(Value::String(action)) if !action.is_empty() => {
            Ok((action, EncodedParams::Query(tree)))
        }
        _ => Err(SqsErrorKind::MissingAction.because("The request has no Action.")),
    }
}

fn body_error(error: BodyError) -> SqsError {
    match error {
        BodyError::TooLarge => send::too_long(MAX_MESSAGE_BYTES),
        BodyError::Incomplete | BodyError::Compressed | BodyError::UnknownField { .. } => {
            SqsErrorKind::RequestTimeout.because(error.to_string())
        }
        BodyError::BudgetExhausted => SqsErrorKind::RequestThrottled.because(error.to_string()),
    }
}
