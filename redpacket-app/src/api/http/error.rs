//! The response of a failed call.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tercet_proto::outcome::Outcome;
use tonic::Code;

use super::json::object;
use crate::api::errors::{HOME_SET, ServiceKind, describe, status_code};
use crate::failure::{Failure, Refusal, RequestError};

/// The response of a failed call. Its field `outcome` states whether the call was refused, was not
/// applied, or may have been applied.
pub(in crate::api) struct ErrorResponse(Failure);

impl From<Failure> for ErrorResponse {
    fn from(failure: Failure) -> Self {
        Self(failure)
    }
}

impl From<RequestError> for ErrorResponse {
    fn from(error: RequestError) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let Self(failure) = self;
        let (status, retry_after_ms) = match failure {
            Failure::Elsewhere(set) => {
                let home = [(HOME_SET, HeaderValue::from(set.0))];
                return (StatusCode::MISDIRECTED_REQUEST, home).into_response();
            }
            Failure::Refused(refusal) => (refused_status(refusal), None),
            Failure::NotApplied(_) => (StatusCode::SERVICE_UNAVAILABLE, None),
            Failure::Busy { after_ms } => (StatusCode::TOO_MANY_REQUESTS, Some(after_ms)),
            Failure::Unknown(_) => (StatusCode::GATEWAY_TIMEOUT, None),
        };

        let (outcome, text) = describe(&failure, ServiceKind::Other);
        let refusal = if let Outcome::Refused { number } = outcome { Some(number) } else { None };
        let body = object! {
            outcome: outcome.name(),
            refusal: refusal,
            text: text,
            retry_after_ms: retry_after_ms,
        };

        let mut response = (status, Json(body)).into_response();
        if let Some(ms) = retry_after_ms {
            // `Retry-After` is in whole seconds, so round up.
            response.headers_mut().insert(header::RETRY_AFTER, ms.div_ceil(1000).into());
        }
        response
    }
}

fn refused_status(refusal: Refusal) -> StatusCode {
    match (refusal, status_code(refusal)) {
        (Refusal::Request(RequestError::BadToken), _) => StatusCode::UNAUTHORIZED,
        (Refusal::Request(RequestError::BodyTooLarge), _) => StatusCode::PAYLOAD_TOO_LARGE,
        (_, Code::NotFound) => StatusCode::NOT_FOUND,
        (_, Code::PermissionDenied) => StatusCode::FORBIDDEN,
        (_, Code::InvalidArgument) => StatusCode::BAD_REQUEST,
        _ => StatusCode::CONFLICT,
    }
}
