//! Logs the failed calls of both APIs at the node that the client has called, and adds a request id
//! to their responses.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Uri};
use axum::middleware::Next;
use axum::response::Response;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_telemetry::{CallId, FailedCall, REQUEST_ID_HEADER};
use tonic::{Code, Status};

/// Far more than the size of any error response.
const MAX_ERROR_BYTES: usize = 1024 * 1024;
const FAULT_CODES: [Code; 4] =
    [Code::Unavailable, Code::Internal, Code::Unknown, Code::DeadlineExceeded];

/// Middleware of the HTTP API. The cause is read from the response, because another node may have
/// produced it.
pub(super) async fn log_http(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let response = next.run(request).await;

    let status = response.status();
    if status.is_client_error() {
        // The text is not logged, because it may quote the request.
        return log(&uri, status.as_str(), false, response);
    }
    if !status.is_server_error() {
        return response;
    }

    let (parts, body) = response.into_parts();
    let body = to_bytes(body, MAX_ERROR_BYTES).await.unwrap_or_default();
    let response = Response::from_parts(parts, Body::from(body.clone()));
    log(&uri, &String::from_utf8_lossy(&body), true, response)
}

/// Middleware of the gRPC API.
pub(super) async fn log_grpc(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let response = next.run(request).await;

    let status = match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => status,
        _ => return response,
    };

    let is_throttled =
        matches!(outcome_of(&status), Outcome::NotApplied(hint) if hint.retry_after.is_some());
    if FAULT_CODES.contains(&status.code()) && !is_throttled {
        log(&uri, status.message(), true, response)
    } else {
        log(&uri, status.code().description(), false, response)
    }
}

fn log(uri: &Uri, cause: &str, is_fault: bool, mut response: Response) -> Response {
    let id = CallId::random();
    FailedCall { id, operation: uri.path(), queue: None, cause: &cause, is_fault }.log();

    if let Ok(value) = HeaderValue::try_from(id.text()) {
        response.headers_mut().insert(REQUEST_ID_HEADER, value);
    }
    response
}
