//! Middleware of the HTTP API: the address rate limit, authentication, and reading
//! the body.

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use tercet_net::{
    BodyError, BodyReader, Budget, BudgetPermit, PeerInfo, SMALL_BODY_BYTES, charge_response,
};

use super::error::ErrorResponse;
use crate::api::authentication::{Authentication, CheckedAddress, Requirement, head_bytes};
use crate::app::AppCell;
use crate::failure::{Failure, RequestError};
use crate::limits::{BUSY_RETRY_AFTER_MS, MAX_REQUEST_BYTES};

static BODIES: BodyReader = BodyReader::new(MAX_REQUEST_BYTES);

/// The credentials that a path requires. An unlisted one requires a session token.
pub(super) fn requirement_of(path: &str) -> Requirement {
    match path {
        "/api/settings"
        | "/api/sign-up"
        | "/api/sign-in"
        | "/api/sign-in/challenge"
        | "/api/sign-in/passkey"
        | "/api/recover" => Requirement::Open,
        "/api/register" | "/api/merchant/register" => Requirement::Program,
        _ if path.starts_with("/api/merchant/") => Requirement::Merchant,
        _ => Requirement::User,
    }
}

/// Authenticates a request, and only then reads its body, which is charged until the call is
/// answered. The response is charged until it is read. Refuses: `BadToken`; as [`body_failure`].
pub(super) async fn authenticate(
    State(authentication): State<Arc<Authentication>>,
    request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    let (parts, body) = request.into_parts();
    let requirement = requirement_of(parts.uri.path());
    let peer = parts.extensions.get::<PeerInfo>().cloned().unwrap_or_default();
    let caller = authentication.check(requirement, parts.uri.path(), &parts.headers, &peer)?;

    // The memory budget is keyed by the client's address and not by its certificate, because on
    // this port a certificate usually belongs to a proxy.
    let client = parts.extensions.get::<CheckedAddress>().map(|checked| checked.0);
    let budget = authentication.budget(caller, None, client);
    let mut permit = BudgetPermit::empty(&budget);
    // Forwarding keeps a copy of some headers, and the reader does not charge a small body.
    let small_body_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let small_body_bytes = small_body_bytes.min(SMALL_BODY_BYTES);

    charge(&mut permit, 2 * head_bytes(&parts.uri, &parts.headers) + small_body_bytes)?;
    let body = BODIES.read(body, || budget.clone()).await.map_err(body_failure)?;
    charge(&mut permit, decoding_bytes(&body.bytes))?;

    let response = next.run(Request::from_parts(parts, body.bytes.into())).await;
    Ok(charge_whole_response(response, &budget).await?)
}

/// Refuses: `BodyTooLarge`. Errors: `Busy` if the memory budget is exhausted, `NotApplied` if the
/// body did not arrive in time.
fn body_failure(error: BodyError) -> Failure {
    match error {
        BodyError::TooLarge => RequestError::BodyTooLarge.into(),
        BodyError::BudgetExhausted => Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS },
        BodyError::Incomplete | BodyError::Compressed | BodyError::UnknownField { .. } => {
            Failure::NotApplied(error.to_string())
        }
    }
}

/// Charges a response until it is read. Streams have their own limits. Errors: `Unknown` if the
/// budget is exhausted, because the call has already run.
async fn charge_whole_response(response: Response, budget: &Budget) -> Result<Response, Failure> {
    if response.body().size_hint().exact().is_none() {
        return Ok(response);
    }

    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await;
    let bytes = bytes.map_err(|error| Failure::Unknown(error.to_string()))?;
    let bytes = charge_response(bytes, budget)
        .ok_or_else(|| Failure::Unknown("too many responses are unread".to_owned()))?;
    Ok(Response::from_parts(parts, Body::from(bytes)))
}

/// Errors: `Busy` if the memory budget is exhausted.
fn charge(permit: &mut BudgetPermit, bytes: usize) -> Result<(), Failure> {
    if permit.grow(bytes) { Ok(()) } else { Err(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS }) }
}

/// An upper bound of the memory that `json` takes when it is decoded. An object allocates a node of
/// a B-tree, and an item takes a slot in a list that may be half empty.
fn decoding_bytes(json: &[u8]) -> usize {
    let bytes = json.iter().map(|byte| match byte {
        b'{' => 1024,
        b'[' | b',' => 160,
        _ => 1,
    });
    bytes.sum()
}

/// Checks the rate limit of the client's address. Errors: `Busy`.
pub(super) async fn check_address(
    State(cell): State<AppCell>,
    Extension(peer): Extension<PeerInfo>,
    mut request: Request,
    next: Next,
) -> Result<Response, ErrorResponse> {
    if let Some(app) = cell.get() {
        // A connection that is already closed has no address, and sends no request.
        let client = peer.client_address(request.headers()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        app.access.admission.check_address(client)?;
        request.extensions_mut().insert(CheckedAddress(client));
    }
    Ok(next.run(request).await)
}

/// Refuses: `CallUnknown`.
pub(super) async fn unknown_call() -> ErrorResponse {
    RequestError::CallUnknown.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_is_charged_until_it_is_dropped_and_replaced_if_there_is_no_room() {
        let budget = Budget::new(10_000);
        let respond = || charge_whole_response(Response::new(vec![b' '; 6_000].into()), &budget);
        let first = respond().await.expect("the budget is unused");
        assert!(matches!(respond().await, Err(Failure::Unknown(_))));
        drop(first);
        assert!(respond().await.is_ok());
    }
}
