//! How both APIs report a failure: its outcome, and the number and status code of a refusal.

use std::time::Duration;

use tercet_proto::outcome::{API_REFUSALS, Hint, Outcome};
use tonic::Code;

use crate::failure::{Failure, Refusal, RequestError};

/// Added to the number of a ledger refusal when a service for phones or merchants reports it, so
/// that it differs from the numbers of packet refusals.
const PAYMENT_REFUSALS: u16 = API_REFUSALS + 1000;

/// The header of a response that names the set to which the request must be forwarded. No client
/// sees it.
pub(super) const HOME_SET: &str = "tercet-home-set";

/// The service that reports a failure. It determines the error number: a service reports the errors
/// of its own state machine unchanged, and adds an offset to all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceKind {
    /// The gRPC service `Ledger`.
    Ledger,
    /// All others, also the HTTP API. Their own state machine is that of the packets.
    Other,
}

/// The outcome of a failed call, and the text for its caller.
pub(super) fn describe(failure: &Failure, service: ServiceKind) -> (Outcome, String) {
    match failure {
        Failure::Refused(refusal) => {
            (Outcome::Refused { number: refusal_number(*refusal, service) }, refusal.to_string())
        }
        Failure::NotApplied(reason) => (Outcome::NotApplied(Hint::default()), reason.clone()),
        Failure::Elsewhere(_) => (Outcome::NotApplied(Hint::default()), failure.to_string()),
        Failure::Busy { after_ms } => {
            let retry_after = Some(Duration::from_millis(*after_ms));
            (Outcome::NotApplied(Hint { retry_after, ..Hint::default() }), failure.to_string())
        }
        Failure::Unknown(reason) => (Outcome::Unknown(Hint::default()), reason.clone()),
    }
}

/// The stable number by which clients know a refusal.
fn refusal_number(refusal: Refusal, service: ServiceKind) -> u16 {
    match (refusal, service) {
        (Refusal::Packets(refusal), _) => refusal.number(),
        (Refusal::Ledger(refusal), ServiceKind::Ledger) => refusal.number(),
        (Refusal::Ledger(refusal), ServiceKind::Other) => PAYMENT_REFUSALS + refusal.number(),
        (Refusal::Request(error), _) => API_REFUSALS + error.number(),
    }
}

/// The canonical status code of a refusal. gRPC sends it, and the HTTP status follows from it.
pub(super) fn status_code(refusal: Refusal) -> Code {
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
            | RequestError::OperatorNeeded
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
