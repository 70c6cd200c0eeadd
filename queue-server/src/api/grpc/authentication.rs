//! Authenticates gRPC calls by their headers, before their bodies are read, and limits the memory
//! that a call may use.
//!
//! The name of the queue is in the body, so the service checks the permission later.

use std::sync::{Arc, LazyLock};

use axum::extract::{Request as HttpRequest, State};
use axum::middleware::Next;
use axum::response::Response;
use futures::FutureExt as _;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use tercet_backup::BackupKeys;
use tercet_net::{
    BodyError, Budget, BudgetPermit, MessageLimits, PeerInfo, RequestMessages, Schema,
    SharedBudget, is_loopback, with_permit,
};
use tercet_proto::credentials::{Credentials, ROLE_PREFIX};
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::{outcome, traces};
use tercet_telemetry::CallId;
use tonic::{Request, Status};
use tracing::Instrument as _;

use super::response_buffer;
use super::routing::{Audience, Routing};
use super::services::{ADMIN_SERVICES, GrpcServices, unary_class, with_request_id};
use super::token_sessions::TokenSessions;
use crate::api::budget::{ApiBudgets, message_error_status, reserve_response};
use crate::api::limits::{
    GRPC_BODY_TIMEOUT, GRPC_CALL_BYTES, GRPC_CALL_TIMEOUT, GRPC_STREAM_BYTES,
    GRPC_STREAM_WINDOW_BYTES, MAX_GRPC_ANONYMOUS_BYTES_PER_CONNECTION,
    MAX_GRPC_ANONYMOUS_REQUEST_BYTES,
};
use crate::oidc::Federation;
use crate::service::{
    CallClass, Caller, KeyRing, Origin, ServiceError, ServiceRefusal, ServiceResult, Throttled,
};

/// The only service that needs no key pair. It reveals nothing about queues, keys or nodes.
const HEALTH: &str = "/grpc.health.v1.Health/";
const STATUS: &str = "/tercet.admin.v1.Admin/Status";
/// The calls of reflection. tonic reads their requests itself, and only while the client reads the
/// replies.
const REFLECTION: &str = "/grpc.reflection.";
/// The streaming calls, which have no time limit.
const CONSUME: &str = "/tercet.queue.v1.Queue/Consume";
const EXCHANGE: &str = "/tercet.queue.v1.Queue/Exchange";
/// A peek or a search reserves memory for its response before it starts, because it reads many
/// bodies. If the response budget is exhausted, the call is refused.
const PEEK: &str = "/tercet.queue.v1.Queue/Peek";
const SEARCH: &str = "/tercet.queue.v1.History/Search";
/// The memory that a peek reserves. The bodies are in memory twice: as read, and encoded.
const PEEK_BYTES: usize = 2 * MAX_WIRE_BYTES;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::new(tercet_proto::FILE_DESCRIPTOR_SET));

pub(crate) struct CallAuthentication {
    keys: Arc<KeyRing>,
    is_keyless: bool,
    budgets: ApiBudgets,
    token_sessions: Option<TokenSessions>,
    /// A budget for the health checks of each connection, so that other traffic cannot make a probe
    /// fail.
    health_checks: SharedBudget,
}

impl CallAuthentication {
    /// With `is_keyless`, calls need no key pair. That is meant for clusters on one machine.
    pub(crate) fn new(keys: Arc<KeyRing>, is_keyless: bool) -> Self {
        let health_checks = SharedBudget::new(usize::MAX, MAX_GRPC_ANONYMOUS_BYTES_PER_CONNECTION);
        let budgets = ApiBudgets::new();
        Self { keys, is_keyless, budgets, token_sessions: None, health_checks }
    }

    /// Accepts the tokens of these issuers for roles. A test server that accepts any key needs
    /// none.
    pub(crate) fn with_federation(mut self, federation: Arc<Federation>) -> Self {
        if !self.keys.accepts_any_key() {
            self.token_sessions = Some(TokenSessions::new(federation));
        }
        self
    }

    /// Identifies the caller. Refuses, in this order: `KeyNeeded`, `CredentialsMalformed`,
    /// `KeyWrong`.
    async fn caller(&self, headers: &HeaderMap, peer: &PeerInfo) -> ServiceResult<Caller> {
        let origin = origin_of(headers, peer);
        let header = headers.get(AUTHORIZATION);
        let credentials = header.and_then(|header| Credentials::from_header(header.to_str().ok()?));

        let caller = match (header, &credentials) {
            (None, _) if self.is_keyless => Ok(Caller::keyless(&peer.caller_name(), origin)),
            (None, _) => Err(ServiceRefusal::KeyNeeded.into()),
            (_, None) => Err(ServiceRefusal::CredentialsMalformed.into()),
            (_, Some(given)) => match &self.token_sessions {
                // `Federation` writes a refused token to the audit log itself, so `?` skips the
                // logging below.
                Some(sessions) if given.id().starts_with(ROLE_PREFIX) => {
                    Ok(sessions.authenticate(&self.keys, origin, given).boxed().await?)
                }
                _ => self.keys.authenticate_secret(origin, given).map_err(ServiceError::from),
            },
        };

        if let Err(ServiceError::Refused { text, .. }) = &caller {
            self.keys.log_failure(origin, credentials.as_ref().map_or("", Credentials::id), text);
        }
        caller
    }
}

fn class_of(path: &str) -> CallClass {
    match path {
        CONSUME | EXCHANGE => CallClass::Stream,
        _ if path.starts_with(ADMIN_SERVICES) || path.starts_with(REFLECTION) => CallClass::Admin,
        _ => unary_class(path),
    }
}

fn origin_of(headers: &HeaderMap, peer: &PeerInfo) -> Origin {
    Origin {
        protocol: "grpc",
        address: peer.client_address(headers),
        has_tls: peer.client_has_tls(headers),
        request_id: CallId::random(),
    }
}

/// The caller, if it is a queue node that asks for the status, as it does before it stops.
fn node_caller(path: &str, headers: &HeaderMap, peer: &PeerInfo) -> Option<Caller> {
    let is_allowed = path == STATUS && peer.is_queue_node() && !headers.contains_key(AUTHORIZATION);
    if !is_allowed {
        return None;
    }
    Some(Caller::keyless(&peer.caller_name(), origin_of(headers, peer)))
}

/// The caller, if it is a queue node, has proved the backup key, and calls a method that a backup
/// needs.
fn backup_caller(
    keys: &BackupKeys,
    path: &str,
    headers: &HeaderMap,
    peer: &PeerInfo,
) -> Option<Caller> {
    // Skip the frequent calls of clients, so that their credentials are not decoded twice.
    if !path.starts_with(ADMIN_SERVICES) {
        return None;
    }

    let given = Credentials::from_header(headers.get(AUTHORIZATION)?.to_str().ok()?)?;
    if !peer.may_take_backups() || !keys.admits(path, &given) {
        return None;
    }
    Some(Caller::keyless("backup key", origin_of(headers, peer)))
}

/// Reserves memory for a request. If the budget is exhausted, the call fails as not applied.
fn reserve_request(budget: &Budget, bytes: usize) -> Result<BudgetPermit, Status> {
    budget.try_reserve(bytes).ok_or_else(|| message_error_status(BodyError::BudgetExhausted))
}

/// The memory that a call uses besides its messages.
fn call_bytes(request: &HttpRequest) -> usize {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    GRPC_CALL_BYTES + request.uri().path().len() + headers.sum::<usize>()
}

/// Runs a call that is not a stream, within its timeout and the budget for its response.
async fn run_unary(
    request: HttpRequest,
    next: Next,
    limits: MessageLimits,
    responses: &Budget,
) -> Result<Response, Status> {
    let is_peek = matches!(request.uri().path(), PEEK | SEARCH);
    let reservation = if is_peek { Some(reserve_response(responses, PEEK_BYTES)?) } else { None };

    let span = tercet_proto::remote_span!(
        traces::header(request.headers()),
        "queue.call",
        otel.name = request.uri().path().trim_start_matches('/'),
        otel.kind = "server",
    );
    let call = RequestMessages::run_charged(request, next, limits).instrument(span);
    let response = tokio::time::timeout(GRPC_CALL_TIMEOUT, call).await;

    // From here on the actual size of the response counts.
    drop(reservation);
    let response =
        response.map_err(|_| ServiceError::unknown("the call was not answered in time"))?;
    Ok(response_buffer::buffer_unary(response.map_err(message_error_status)?, responses).await)
}

/// The authenticated caller of a request.
pub(super) fn caller_of<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    Ok(caller.ok_or_else(|| ServiceError::from(ServiceRefusal::KeyNeeded))?)
}

/// The middleware in front of all services.
pub(super) async fn authenticate(
    State(state): State<Arc<(Arc<CallAuthentication>, GrpcServices)>>,
    request: HttpRequest,
    next: Next,
) -> Response {
    let (authentication, services) = &*state;
    let served = serve(authentication, services, request, next).await;
    let mut response = served.unwrap_or_else(Status::into_http);

    // A client of the public address may have no route to the leader, and no certificate for it.
    if services.audience() == Audience::Public {
        response.headers_mut().remove(outcome::LEADER);
    }
    response
}

async fn serve(
    authentication: &CallAuthentication,
    services: &GrpcServices,
    mut request: HttpRequest,
    next: Next,
) -> Result<Response, Status> {
    let mut peer = request.extensions().get::<PeerInfo>().cloned().unwrap_or_default();
    // Beyond loopback, the TLS of the public address ends either here or at a trusted proxy.
    peer.has_tls |= services.audience() == Audience::Public
        && peer.address.is_some_and(|address| !is_loopback(address.ip()));

    let uri = request.uri().clone();
    let call_bytes = call_bytes(&request);
    let message_type = SCHEMA.find(uri.path());
    let timeout = GRPC_BODY_TIMEOUT;

    if uri.path().starts_with(HEALTH) {
        peer.protection.count_as_stranger();
        let budget = authentication.health_checks.of(&format!("{:?}", peer.address));
        let permit = reserve_request(&budget, call_bytes)?;
        let limits = MessageLimits {
            budget,
            message_type,
            max_bytes: MAX_GRPC_ANONYMOUS_REQUEST_BYTES,
            timeout,
        };
        let response = RequestMessages::run_charged(request, next, limits).await;
        return Ok(with_permit(response.map_err(message_error_status)?, permit));
    }

    // At the cluster's address, other nodes may make a few calls without a key pair.
    let node = match services.audience() {
        Audience::Cluster => {
            backup_caller(services.backup_keys(), uri.path(), request.headers(), &peer)
                .or_else(|| node_caller(uri.path(), request.headers(), &peer))
        }
        Audience::Public => None,
    };
    let caller = match node {
        Some(caller) => caller,
        None => authentication.caller(request.headers(), &peer).await?,
    };
    peer.protection.for_client(caller.name());

    let budget = authentication.budgets.requests(&caller);
    let responses = authentication.budgets.responses(&caller);
    let limits =
        MessageLimits { budget: budget.clone(), message_type, max_bytes: MAX_WIRE_BYTES, timeout };

    if let Err(throttled) = services.service().admit(&caller, class_of(uri.path())).await {
        // An unread body resets its stream, and a flood of resets would end the connection.
        if matches!(throttled, Throttled::Overloaded) {
            let _permit = reserve_request(&budget, call_bytes)?;
            let mut requests = RequestMessages::new(request.into_body(), limits);

            drop(tokio::time::timeout(timeout, requests.next()).await);
        }
        return Err(with_request_id(ServiceError::from(throttled).into(), &caller));
    }

    match uri.path() {
        path @ (CONSUME | EXCHANGE) => {
            let permit = reserve_request(&budget, call_bytes + GRPC_STREAM_BYTES)?;
            let routing = Routing::of(services.audience(), request.headers());
            let requests = RequestMessages::new(request.into_body(), limits);
            let response = match path {
                CONSUME => {
                    services
                        .consume_stream(caller, routing, &peer, &responses, requests)
                        .boxed()
                        .await?
                }
                _ => services.exchange_stream(caller, routing, peer, &responses, requests),
            };
            Ok(with_permit(response, permit))
        }
        path if path.starts_with(REFLECTION) => {
            let permit = reserve_request(&budget, call_bytes + GRPC_STREAM_WINDOW_BYTES as usize)?;
            Ok(with_permit(next.run(request).await, permit))
        }
        _ => {
            let permit = reserve_request(&budget, call_bytes)?;
            request.extensions_mut().insert(caller);
            Ok(with_permit(run_unary(request, next, limits, &responses).await?, permit))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn_with_state;
    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;
    use tercet_proto::outcome::{Outcome, outcome_of};

    use super::*;
    use crate::service::pair;
    use tercet_net::{CertName, MIN_COUNTED_RESPONSE_BYTES};

    /// Makes a call with a key pair. Returns its outcome if it fails.
    async fn call_failure(router: &Router, key_id: &str, path: &str) -> Option<Outcome> {
        let request = http::Request::post(path)
            .header(http::header::AUTHORIZATION, Credentials::new(key_id, "key").header())
            .body(Body::from(vec![0; 5]))
            .expect("the request is valid");
        let service = TowerToHyperService::new(router.clone());
        let response = service.call(request).await.expect("a router cannot fail");
        Status::from_header_map(response.headers()).map(|status| outcome_of(&status))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_key_pair_over_its_memory_share_does_not_affect_others() {
        const RECEIVE: &str = "/tercet.queue.v1.Queue/Receive";
        let pairs = ["AKIDfull", "AKIDother"].map(|id| pair(id, "key", Vec::new()));
        let authentication = CallAuthentication::new(Arc::new(KeyRing::of(pairs.into())), false);
        let permit = authentication.budgets.exhaust_responses("AKIDfull");
        let (node, _) = crate::service::test_node::TestNode::starting();
        let services = GrpcServices::new(node.service.clone(), Audience::Cluster);
        let router = Router::new().fallback(async || vec![0_u8; MIN_COUNTED_RESPONSE_BYTES]).layer(
            from_fn_with_state(Arc::new((Arc::new(authentication), services)), authenticate),
        );
        let peek = call_failure(&router, "AKIDfull", PEEK).await;
        assert_eq!(call_failure(&router, "AKIDfull", SEARCH).await, peek);
        assert!(matches!(peek, Some(Outcome::NotApplied(_))), "{peek:?}");
        let receive = call_failure(&router, "AKIDfull", RECEIVE).await;
        assert!(matches!(receive, Some(Outcome::Unknown(_))), "{receive:?}");
        for path in [PEEK, RECEIVE] {
            assert!(call_failure(&router, "AKIDother", path).await.is_none(), "{path}");
        }
        drop(permit);
        assert!(call_failure(&router, "AKIDfull", RECEIVE).await.is_none());
    }

    #[tokio::test]
    async fn a_call_needs_a_valid_key_pair_unless_the_cluster_is_keyless() {
        use ServiceRefusal::{CredentialsMalformed, KeyNeeded, KeyWrong};
        let headers = |line: &str| {
            let line = line.parse().expect("it is a header");
            HeaderMap::from_iter([(http::header::AUTHORIZATION, line)])
        };
        let with = |id: &str, secret: &str| headers(&Credentials::new(id, secret).header());
        for (headers, expected, in_keyless) in [
            (HeaderMap::new(), Some(KeyNeeded), None),
            (headers("Bearer AKIDx"), Some(CredentialsMalformed), Some(CredentialsMalformed)),
            (headers("Basic not base64"), Some(CredentialsMalformed), Some(CredentialsMalformed)),
            (with("AKIDx", "other"), Some(KeyWrong), Some(KeyWrong)),
            (with("AKIDy", "key"), Some(KeyWrong), Some(KeyWrong)),
            (with("AKIDx", "key"), None, None),
        ] {
            for (is_keyless, expected) in [(false, expected), (true, in_keyless)] {
                let keys = Arc::new(KeyRing::of(vec![pair("AKIDx", "key", Vec::new())]));
                let caller = CallAuthentication::new(keys, is_keyless)
                    .caller(&headers, &PeerInfo::default())
                    .await;
                let error = caller.err();
                assert_eq!(error, expected.map(ServiceError::from), "{headers:?} {is_keyless}");
            }
        }
    }

    #[test]
    fn only_a_queue_node_reads_the_status_by_its_certificate_or_pauses_writes_by_the_backup_key() {
        const PAUSE: &str = "/tercet.admin.v1.Backups/PauseWrites";
        let keys = BackupKeys::of(&["key"]);
        let header = keys.credentials().header().parse().expect("it is a header");
        let with_key = HeaderMap::from_iter([(AUTHORIZATION, header)]);

        for (names, is_allowed) in [
            (vec![CertName::node("queue", 1)], true),
            (vec![CertName::node("app", 1)], false),
            (vec![CertName::Client("operator".to_owned())], false),
            (vec![], false),
        ] {
            let peer = PeerInfo { names: names.into(), has_tls: true, ..PeerInfo::default() };
            assert_eq!(
                node_caller(STATUS, &HeaderMap::new(), &peer).is_some(),
                is_allowed,
                "{peer:?}"
            );
            assert_eq!(
                backup_caller(&keys, PAUSE, &with_key, &peer).is_some(),
                is_allowed,
                "{peer:?}"
            );
            assert!(node_caller(PAUSE, &HeaderMap::new(), &peer).is_none());
        }
    }

    #[tokio::test]
    async fn a_caller_without_a_key_pair_is_named_by_its_certificate() {
        let keyless = CallAuthentication::new(Arc::new(KeyRing::of(Vec::new())), true);
        let names = [CertName::Client("ops".to_owned())].into();
        for (connection, expected) in [
            (PeerInfo { names, ..PeerInfo::default() }, "certificate client ops"),
            (PeerInfo::default(), "loopback"),
        ] {
            let caller = keyless.caller(&HeaderMap::new(), &connection).await;
            assert_eq!(caller.map(|caller| caller.name().to_owned()).as_deref(), Ok(expected));
        }
    }
}
