//! Extractors of the phone API, with its own errors instead of those of the framework.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use packets::UserId;
use proto::outcome::{Hint, not_applied};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::json::{ErrorResponse, id};
use super::phone_api::with_token;
use super::server::PeerAddress;
use crate::access::admission::AdmittedRequest;
use crate::access::load_shedding::RequestClass;
use crate::api::grpc::convert::{self, CheckedAddress, packet_status};
use crate::api::grpc::decode;
use crate::app::{App, AppCell};
use crate::failure::{Failure, RequestError};
use crate::limits::MAX_BODY;

/// A JSON body. Refuses: `BodyTooLarge`, `BadForm`. Errors: not applied, it did not arrive in time.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ErrorResponse;

    async fn from_request(request: Request, state: &S) -> Result<Self, ErrorResponse> {
        match timeout(MAX_BODY, Json::<T>::from_request(request, state)).await {
            Ok(Ok(Json(body))) => Ok(Self(body)),
            Ok(Err(rejection)) => Err(ErrorResponse(packet_status(request_error(&rejection)))),
            Err(_) => Err(ErrorResponse(not_applied(
                "the request did not arrive in time",
                Hint::default(),
            ))),
        }
    }
}

fn request_error(rejection: &JsonRejection) -> RequestError {
    if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
        RequestError::BodyTooLarge
    } else {
        RequestError::BadForm
    }
}

/// The query of the URL. Refuses: `BadForm`.
pub(super) struct QueryOf<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for QueryOf<T> {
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

/// Admits a phone's request that has no gRPC call, and returns its user. Refuses: `BadId`,
/// `BadToken`. Errors: `Busy`.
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
