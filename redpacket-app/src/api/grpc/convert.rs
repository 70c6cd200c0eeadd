//! Helpers for all gRPC services. They convert failures to statuses, encode ids and page cursors,
//! and admit the requests of phones.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redpacket_ledger::AccountId;
use redpacket_packets::SetId;
use redpacket_packets::UserId;
use redpacket_packets::lists::ListCursor;
use tercet_machine::Layout as _;
use tercet_machine::ShardId;
use tercet_proto::outcome::{self, API_REFUSALS, Hint};
use tonic::{Code, Request, Response, Status};

use super::decode;
use crate::access::admission::AdmittedRequest;
use crate::access::load_shedding::RequestClass;
use crate::app::App;
use crate::failure::{Failure, Refusal, RequestError};
use crate::packet::lists::PageRequest;
use crate::sets::Set;

/// Added to the number of a ledger refusal when a service for phones or merchants reports it, so
/// that it differs from the numbers of packet refusals.
const PAYMENT_REFUSALS: u16 = API_REFUSALS + 1000;

/// The header of a response that names the set to which the request must be forwarded. No client
/// sees it.
pub(in crate::api) const HOME_SET: &str = "tercet-home-set";

/// The service that reports a failure. It determines the error number: a service reports the errors
/// of its own state machine unchanged, and adds an offset to all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceKind {
    Packets,
    Ledger,
}

pub(super) fn status(failure: &Failure, service: ServiceKind) -> Status {
    match failure {
        Failure::Refused(refusal) => outcome::refused(
            grpc_code(*refusal),
            refusal_number(*refusal, service),
            &refusal.to_string(),
        ),
        Failure::NotApplied(reason) => outcome::not_applied(reason, Hint::default()),
        Failure::Elsewhere(set) => {
            let mut status = outcome::not_applied("", Hint::default());
            status.metadata_mut().insert(HOME_SET, set.0.into());
            status
        }
        Failure::Busy { after_ms } => {
            let retry_after = Some(Duration::from_millis(*after_ms));
            outcome::not_applied(&failure.to_string(), Hint { retry_after, ..Hint::default() })
        }
        Failure::Unknown(reason) => outcome::unknown(reason, Hint::default()),
    }
}

/// The status of a failure in the services for phones and merchants.
pub(in crate::api) fn packet_status(failure: impl Into<Failure>) -> Status {
    status(&failure.into(), ServiceKind::Packets)
}

/// The status of a failure in the ledger service.
pub(super) fn ledger_status(failure: impl Into<Failure>) -> Status {
    status(&failure.into(), ServiceKind::Ledger)
}

pub(super) type Reply<T> = Result<Response<T>, Status>;

/// The reply of a service for phones and merchants.
pub(super) fn reply<T>(result: Result<T, Failure>) -> Reply<T> {
    result.map(Response::new).map_err(packet_status)
}

fn refusal_number(refusal: Refusal, service: ServiceKind) -> u16 {
    match (refusal, service) {
        (Refusal::Packets(refusal), _) => refusal.number(),
        (Refusal::Ledger(refusal), ServiceKind::Ledger) => refusal.number(),
        (Refusal::Ledger(refusal), ServiceKind::Packets) => PAYMENT_REFUSALS + refusal.number(),
        (Refusal::Request(error), _) => API_REFUSALS + error.number(),
    }
}

fn grpc_code(refusal: Refusal) -> Code {
    use redpacket_ledger::Refusal as L;
    use redpacket_packets::Refusal as P;
    match refusal {
        Refusal::Packets(P::PacketUnknown | P::ClaimUnknown | P::UserUnknown | P::ChatUnknown) => {
            Code::NotFound
        }
        Refusal::Packets(P::AlreadyExists | P::UsernameTaken) => Code::AlreadyExists,
        Refusal::Packets(
            P::NotMember
            | P::NotRecipient
            | P::WrongPassphrase
            | P::InvitationInvalid
            | P::NotOwner,
        ) => Code::PermissionDenied,
        Refusal::Packets(P::TooLarge) => Code::InvalidArgument,
        Refusal::Packets(P::ChatFull) => Code::ResourceExhausted,
        // Both state machines list their errors for invalid arguments first.
        Refusal::Packets(refusal) if refusal <= P::SenderIsRecipient => Code::InvalidArgument,
        Refusal::Ledger(
            L::PacketUnknown
            | L::HoldUnknown
            | L::SuspenseItemUnknown
            | L::AccountUnknown
            | L::OrderUnknown
            | L::DebitUnknown
            | L::CreditUnknown,
        ) => Code::NotFound,
        Refusal::Ledger(L::IdReused | L::AlreadyRefunded | L::PacketExists | L::AccountDiffers) => {
            Code::AlreadyExists
        }
        Refusal::Ledger(L::TooManyPendingCredits | L::TooManyCurrencies) => Code::ResourceExhausted,
        Refusal::Ledger(refusal) if refusal < L::PacketUnknown => Code::InvalidArgument,
        Refusal::Request(
            RequestError::BadToken
            | RequestError::FundingClosed
            | RequestError::LockedOut
            | RequestError::PasswordWrong
            | RequestError::PasswordNeeded
            | RequestError::SignInFailed
            | RequestError::RecoveryCodeWrong
            | RequestError::PasskeyRejected
            | RequestError::TooRisky,
        ) => Code::PermissionDenied,
        Refusal::Request(
            RequestError::ShardUnknown
            | RequestError::SetUnknown
            | RequestError::HoldUnknown
            | RequestError::CallUnknown
            | RequestError::RefundUnknown,
        ) => Code::NotFound,
        Refusal::Request(RequestError::HoldEnded | RequestError::PasswordMissing)
        | Refusal::Packets(_)
        | Refusal::Ledger(_) => Code::FailedPrecondition,
        Refusal::Request(_) => Code::InvalidArgument,
    }
}

pub(in crate::api) fn wire_id(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Decodes the cursor and the size of a page. Refuses: `BadField`.
pub(in crate::api) fn page(cursor: &Bytes, limit: u32) -> Result<PageRequest, Failure> {
    let limit = decode::limit(limit, redpacket_packets::limits::MAX_PAGE_ITEMS)?;
    Ok(PageRequest { after: decode::cursor(cursor)?, limit })
}

/// Encodes the cursor of the next page. It is empty if there is no next page.
pub(in crate::api) fn wire_cursor(cursor: Option<ListCursor>) -> Bytes {
    cursor.map_or_else(Bytes::new, |cursor| cursor.to_bytes())
}

/// The token or credential of a request.
pub(super) fn token<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get("authorization").and_then(|value| bearer(value.to_str().ok()?))
}

/// The token in the value of an authorization header.
pub(in crate::api) fn bearer(value: &str) -> Option<&str> {
    value.strip_prefix("Bearer ")
}

/// The client's address, stored in the extensions of an HTTP request once it has passed the address
/// rate limit.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct CheckedAddress(pub(in crate::api) IpAddr);

/// The client's address, or `None` if it is unknown, as for a closed connection.
pub(in crate::api) fn address<T>(request: &Request<T>) -> Option<IpAddr> {
    if let Some(CheckedAddress(address)) = request.extensions().get() {
        return Some(*address);
    }
    request.extensions().get::<tercet_net::PeerInfo>()?.client_address(request.metadata().as_ref())
}

/// Checks the rate limit of the client's address. Errors: `Busy`.
pub(super) fn check_address<T>(app: &App, request: &Request<T>) -> Result<(), Failure> {
    if request.extensions().get::<CheckedAddress>().is_some() {
        return Ok(());
    }
    address(request).map_or(Ok(()), |address| app.admission.check_address(address))
}

/// The set of an account. Refuses: `SetUnknown`. Errors: `Elsewhere`.
pub(in crate::api) async fn home_of(app: &App, account: AccountId) -> Result<Arc<Set>, Failure> {
    app.sets.home(SetId::of(account.0)).await
}

/// The set of a ledger shard. Refuses: `ShardUnknown`. Errors: `Elsewhere`.
pub(super) async fn set_of_ledger(app: &App, shard: u32) -> Result<Arc<Set>, Failure> {
    match SetId::of_shard(ShardId(shard)).filter(|set| set.ledger_shard().0 == shard) {
        Some(set) if app.sets.exists(set).await? => app.sets.home(set).await,
        _ => Err(RequestError::ShardUnknown.into()),
    }
}

/// Admits a phone's request: checks its address and session, then passes admission control.
/// Returns also the user's home. Refuses: `BadToken`, `SetUnknown`. Errors: `Busy`, `Elsewhere`.
pub(in crate::api) async fn admit<T>(
    app: &App,
    request: &Request<T>,
    class: RequestClass,
    user: UserId,
) -> Result<(AdmittedRequest, Arc<Set>), Failure> {
    check_address(app, request)?;
    let session = app.sessions.check(token(request), user, app.now())?;
    let set = app.sets.home(user.set()).await?;
    // Reject sessions cached as ended before the user's rate limit is counted, so that a client
    // that was signed out does not use it up.
    if session.is_some_and(|session| set.logins.is_cached_as_ended(&session)) {
        return Err(RequestError::BadToken.into());
    }
    let waiting = app.sets.permit_to_wait(user.set())?;
    let admitted = app.admission.admit(class, user)?.holding(waiting);
    // The full session check follows admission: it may read a row, and rejecting a request must be
    // cheap.
    if let Some(session) = session {
        set.logins.check(&session).await?;
    }
    Ok((admitted, set))
}
