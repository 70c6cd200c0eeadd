//! Authenticates gRPC calls by their headers, before their bodies are read, and limits what a call
//! may hold in memory.
//!
//! The name of the queue is in the body, so the service checks the permission later.

use std::sync::Arc;

use axum::extract::{Request as HttpRequest, State};
use axum::middleware::Next;
use axum::response::Response;
use http::HeaderMap;
use tercet_net::{BodyLimits, Budget, LimitedBody, PeerInfo, SharedBudget};
use tercet_proto::credentials::{AUTHORIZATION, Credentials};
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::traces;
use tonic::{Request, Status};
use tracing::Instrument as _;

use super::response_buffer;
use crate::api::budget::{ApiBudgets, body_error_status, reserve_response};
use crate::api::limits::{
    GRPC_BODY_TIMEOUT, GRPC_CALL_TIMEOUT, MAX_GRPC_PUBLIC_BUFFERED_BYTES,
    MAX_GRPC_PUBLIC_BUFFERED_BYTES_PER_IP,
};
use crate::service::{Caller, KeyRing, ServiceError, ServiceRefusal, ServiceResult};

/// Services that need no key pair. They reveal nothing about queues, keys or nodes.
const PUBLIC_SERVICES: [&str; 2] =
    ["/grpc.health.v1.Health/", "/grpc.reflection.v1.ServerReflection/"];
/// The streaming calls, which have no time limit.
const STREAMS: [&str; 2] = ["/tercet.queue.v1.Queue/Consume", "/tercet.queue.v1.Queue/Exchange"];
/// A peek reserves memory for its response before it starts, because it reads many bodies. If the
/// response budget is exhausted, the peek is refused.
const PEEK: &str = "/tercet.queue.v1.Queue/Peek";
/// The memory that a peek reserves. It holds the bodies twice: as read, and encoded.
const PEEK_BYTES: usize = 2 * MAX_WIRE_BYTES;

pub(crate) struct CallAuthentication {
    keys: Arc<KeyRing>,
    is_keyless: bool,
    budgets: ApiBudgets,
    /// Bodies of calls to [`PUBLIC_SERVICES`].
    public_bodies: SharedBudget,
}

impl CallAuthentication {
    /// With `is_keyless`, calls need no key pair. That is meant for clusters on one machine.
    pub(crate) fn new(keys: Arc<KeyRing>, is_keyless: bool) -> Self {
        Self {
            keys,
            is_keyless,
            budgets: ApiBudgets::new(),
            public_bodies: SharedBudget::new(
                MAX_GRPC_PUBLIC_BUFFERED_BYTES,
                MAX_GRPC_PUBLIC_BUFFERED_BYTES_PER_IP,
            ),
        }
    }

    /// Identifies the caller. Refuses, in this order: `KeyNeeded`, `CredentialsMalformed`,
    /// `KeyWrong`. Errors: `RateLimited`.
    fn caller(&self, headers: &HeaderMap, connection: Option<&PeerInfo>) -> ServiceResult<Caller> {
        let Some(header) = headers.get(AUTHORIZATION) else {
            let name = connection.cloned().unwrap_or_default().caller_name();
            let refused = || Err(ServiceRefusal::KeyNeeded.into());
            return if self.is_keyless { Ok(Caller::keyless(&name)) } else { refused() };
        };
        let credentials = header.to_str().ok().and_then(Credentials::from_header);
        let credentials = credentials.ok_or(ServiceRefusal::CredentialsMalformed)?;
        let caller = Caller::with_key(&self.keys, credentials)?;
        // Calls with a wrong secret do not count against the key pair.
        caller.count_call()?;
        Ok(caller)
    }
}

/// Runs a call that is not a stream, within its timeout and the budget for its response.
async fn run_unary(request: HttpRequest, next: Next, responses: &Budget) -> Response {
    let is_peek = request.uri().path() == PEEK;
    let reservation = match is_peek.then(|| reserve_response(responses, PEEK_BYTES)).transpose() {
        Ok(permit) => permit,
        Err(status) => return status.into_http(),
    };
    let span = tercet_proto::remote_span!(
        traces::header(request.headers()),
        "queue.call",
        otel.name = request.uri().path().trim_start_matches('/'),
        otel.kind = "server",
    );
    let response =
        tokio::time::timeout(GRPC_CALL_TIMEOUT, next.run(request).instrument(span)).await;
    // From here on the actual size of the response counts.
    drop(reservation);
    match response {
        Ok(response) => response_buffer::buffer_unary(response, responses).await,
        Err(_) => {
            let error = ServiceError::unknown("the call was not answered in time");
            Status::from(error).into_http()
        }
    }
}

/// The authenticated caller of a request.
pub(super) fn caller_of<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    Ok(caller.ok_or_else(|| ServiceError::from(ServiceRefusal::KeyNeeded))?)
}

/// The budget for the unread responses of the request's caller.
pub(super) fn response_budget<T>(request: &Request<T>) -> Result<Budget, Status> {
    let budget = request.extensions().get::<Budget>().cloned();
    Ok(budget.ok_or_else(|| ServiceError::from(ServiceRefusal::KeyNeeded))?)
}

/// Limits the bytes and the time of a request's body.
fn limit_body(request: HttpRequest, budget: Budget) -> HttpRequest {
    let is_stream = STREAMS.contains(&request.uri().path());
    let limits =
        BodyLimits { budget, timeout: GRPC_BODY_TIMEOUT, is_stream, to_status: body_error_status };
    request.map(|body| axum::body::Body::new(LimitedBody::new(body, limits)))
}

/// The middleware in front of all services.
pub(super) async fn authenticate(
    State(authentication): State<Arc<CallAuthentication>>,
    request: HttpRequest,
    next: Next,
) -> Response {
    let connection = request.extensions().get::<PeerInfo>();
    if PUBLIC_SERVICES.iter().any(|service| request.uri().path().starts_with(service)) {
        if let Some(connection) = connection {
            connection.protection.count_as_stranger();
        }
        let address = connection.and_then(|connection| connection.address);
        let budget = authentication.public_bodies.of_address(address.map(|address| address.ip()));
        return next.run(limit_body(request, budget)).await;
    }
    let caller = match authentication.caller(request.headers(), connection) {
        Ok(caller) => caller,
        Err(error) => return Status::from(error).into_http(),
    };
    if let Some(connection) = connection {
        connection.protection.for_client();
    }
    let responses = authentication.budgets.responses(&caller);
    let mut request = limit_body(request, authentication.budgets.requests(&caller));
    request.extensions_mut().insert(caller);
    request.extensions_mut().insert(responses.clone());
    if STREAMS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    run_unary(request, next, &responses).await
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
    use crate::api::limits::MIN_COUNTED_RESPONSE_BYTES;
    use crate::service::pair;

    /// Makes a call with a key pair. Returns its outcome if it fails.
    async fn call_failure(router: &Router, key_id: &str, path: &str) -> Option<Outcome> {
        let request = http::Request::post(path)
            .header(http::header::AUTHORIZATION, Credentials::new(key_id, "key").header())
            .body(Body::empty())
            .expect("the request is valid");
        let service = TowerToHyperService::new(router.clone());
        let response = service.call(request).await.expect("a router cannot fail");
        Status::from_header_map(response.headers()).map(|status| outcome_of(&status))
    }

    #[tokio::test]
    async fn a_key_pair_over_its_memory_share_does_not_affect_others() {
        const RECEIVE: &str = "/tercet.queue.v1.Queue/Receive";
        let pairs = ["AKIDfull", "AKIDother"].map(|id| pair(id, "key", Vec::new()));
        let authentication = CallAuthentication::new(Arc::new(KeyRing::of(pairs.into())), false);
        let permit = authentication.budgets.exhaust_responses("AKIDfull");
        let router = Router::new()
            .fallback(async || vec![0_u8; MIN_COUNTED_RESPONSE_BYTES])
            .layer(from_fn_with_state(Arc::new(authentication), authenticate));
        let peek = call_failure(&router, "AKIDfull", PEEK).await;
        assert!(matches!(peek, Some(Outcome::NotApplied(_))), "{peek:?}");
        let receive = call_failure(&router, "AKIDfull", RECEIVE).await;
        assert!(matches!(receive, Some(Outcome::Unknown(_))), "{receive:?}");
        for path in [PEEK, RECEIVE] {
            assert!(call_failure(&router, "AKIDother", path).await.is_none(), "{path}");
        }
        drop(permit);
        assert!(call_failure(&router, "AKIDfull", RECEIVE).await.is_none());
    }

    #[test]
    fn a_call_needs_a_valid_key_pair_unless_the_cluster_is_keyless() {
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
                let caller = CallAuthentication::new(keys, is_keyless).caller(&headers, None);
                let error = caller.err();
                assert_eq!(error, expected.map(ServiceError::from), "{headers:?} {is_keyless}");
            }
        }
    }

    #[test]
    fn a_caller_without_a_key_pair_is_named_by_its_certificate() {
        let keyless = CallAuthentication::new(Arc::new(KeyRing::of(Vec::new())), true);
        let names = [tercet_net::CertName::Client("ops".to_owned())].into();
        for (connection, expected) in [
            (PeerInfo { names, ..PeerInfo::default() }, "certificate client ops"),
            (PeerInfo::default(), "loopback"),
        ] {
            let caller = keyless.caller(&HeaderMap::new(), Some(&connection));
            assert_eq!(caller.map(|caller| caller.name().to_owned()).as_deref(), Ok(expected));
        }
    }
}
