//! Middleware and extractors of the HTTP API: the address rate limit, authentication, and parsing
//! of bodies and queries. Unlike axum's own extractors, these fail with the API's JSON errors.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt as _;
use packets::UserId;
use proto::outcome::{Hint, not_applied};
use serde::de::DeserializeOwned;
use tls::{BudgetPermit, PeerInfo};
use tokio::time::timeout;

use super::json::{ErrorResponse, id};
use super::phone_api::with_token;
use super::server::PeerAddress;
use crate::access::admission::AdmittedRequest;
use crate::access::load_shedding::RequestClass;
use crate::api::grpc::authentication::{Access, Authentication};
use crate::api::grpc::convert::{self, CheckedAddress, packet_status};
use crate::api::grpc::decode;
use crate::app::{App, AppCell};
use crate::failure::{Failure, RequestError};
use crate::limits::{BUSY_RETRY_AFTER_MS, HTTP_BODY_TIMEOUT, MAX_REQUEST_BYTES};

/// The credentials that a path requires. An unlisted one requires a session token.
pub(super) fn access_of(path: &str) -> Access {
    match path {
        "/api/settings"
        | "/api/sign-up"
        | "/api/sign-in"
        | "/api/sign-in/challenge"
        | "/api/sign-in/passkey"
        | "/api/recover" => Access::Open,
        "/api/register" | "/api/merchant/register" => Access::Program,
        _ if path.starts_with("/api/merchant/") => Access::Merchant,
        _ => Access::User,
    }
}

/// Authenticates a request, and only then reads its body. Refuses: `BadToken`; as [`read_body`].
/// Errors: "not applied" if the body did not arrive in time.
pub(super) async fn authenticate(
    State(authentication): State<Arc<Authentication>>,
    request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    let (parts, body) = request.into_parts();
    let access = access_of(parts.uri.path());
    let peer = parts.extensions.get::<PeerInfo>().cloned().unwrap_or_default();
    authentication.check(access, &parts.headers, &peer)?;
    // The memory budget is keyed by the client's address and not by its certificate, because on
    // this port a certificate usually belongs to a proxy.
    let client = parts.extensions.get::<CheckedAddress>().map(|checked| checked.0);
    let mut permit = BudgetPermit::empty(&authentication.budget(access, None, client));
    let Ok(body) = timeout(HTTP_BODY_TIMEOUT, read_body(body, &mut permit)).await else {
        return Err(not_applied("the request did not arrive in time", Hint::default()).into());
    };
    let body = Body::from(body?);
    Ok(next.run(Request::from_parts(parts, body)).await)
}

/// Reads a body and adds its bytes to `permit`. Refuses: `BodyTooLarge`, `BadForm`. Errors: `Busy`
/// if the memory budget is exhausted.
async fn read_body(body: Body, permit: &mut BudgetPermit) -> Result<Vec<u8>, Failure> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| RequestError::BadForm)?;
        if bytes.len() + chunk.len() > MAX_REQUEST_BYTES {
            return Err(RequestError::BodyTooLarge.into());
        }
        if !permit.grow(chunk.len()) {
            return Err(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS });
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// A JSON body, which [`authenticate`] has read. Refuses: `BadForm`.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ErrorResponse;

    async fn from_request(request: Request, state: &S) -> Result<Self, ErrorResponse> {
        match Json::<T>::from_request(request, state).await {
            Ok(Json(body)) => Ok(Self(body)),
            Err(_) => Err(RequestError::BadForm.into()),
        }
    }
}

/// The query of the URL. Refuses: `BadForm`.
pub(super) struct QueryParams<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for QueryParams<T> {
    type Rejection = ErrorResponse;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ErrorResponse> {
        match Query::<T>::from_request_parts(parts, state).await {
            Ok(Query(query)) => Ok(Self(query)),
            Err(_) => Err(ErrorResponse(packet_status(RequestError::BadForm))),
        }
    }
}

/// Checks the rate limit of the client's address. Errors: `Busy`.
pub(super) async fn check_address(
    State(cell): State<AppCell>,
    ConnectInfo(PeerAddress(peer)): ConnectInfo<PeerAddress>,
    mut request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    if let Some(app) = cell.get() {
        let client = app.admission.client_address(peer.ip(), request.headers());
        app.admission.check_address(client).map_err(packet_status)?;
        request.extensions_mut().insert(CheckedAddress(client));
    }
    Ok(next.run(request).await)
}

/// The token or key of a request.
pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    convert::bearer(headers.get(header::AUTHORIZATION)?.to_str().ok()?)
}

/// Admits a phone's request for which there is no gRPC method to call, and returns its user.
/// Refuses: `BadId`, `BadToken`. Errors: `Busy`.
pub(super) async fn admit_user(
    app: &App,
    headers: &HeaderMap,
    user: &str,
    class: RequestClass,
) -> Result<(AdmittedRequest, UserId), Failure> {
    let user = decode::user(&id(user))?;
    Ok((convert::admit(app, &with_token(headers, ()), class, user).await?, user))
}

/// Refuses: `CallUnknown`.
pub(super) async fn unknown_call() -> ErrorResponse {
    ErrorResponse(packet_status(RequestError::CallUnknown))
}

#[cfg(test)]
mod tests {
    use tls::Budget;

    use super::*;

    #[tokio::test]
    async fn body_is_limited_by_its_size_and_by_the_budget() {
        let budget = Budget::new(MAX_REQUEST_BYTES + 10);
        let (mut first, mut second) = (BudgetPermit::empty(&budget), BudgetPermit::empty(&budget));
        let body = |bytes: usize| Body::from(vec![b' '; bytes]);
        let too_large = read_body(body(MAX_REQUEST_BYTES + 1), &mut first).await;
        assert_eq!(too_large, Err(RequestError::BodyTooLarge.into()));
        assert!(read_body(body(MAX_REQUEST_BYTES), &mut first).await.is_ok());
        assert!(matches!(read_body(body(11), &mut second).await, Err(Failure::Busy { .. })));
        drop(first);
        assert!(read_body(body(11), &mut second).await.is_ok());
    }
}
