//! The app's events in the audit log: administrative calls, sign-ins, changes of credentials, and
//! failed authentications. A user appears by id, because a mistyped username may be a password.

use std::net::IpAddr;

use redpacket_packets::UserId;
use tercet_proto::outcome::Outcome;
use tercet_telemetry::{AuditEvent, AuditKind};

use super::errors::{self, ServiceKind};
use crate::failure::Failure;

/// What the log needs to know of a failed call.
pub(super) struct LoggedFailure {
    pub(super) outcome: Outcome,
    pub(super) text: String,
    /// Whether the request goes on to the node of its set, which logs it.
    pub(super) is_forwarded: bool,
}

impl From<&Failure> for LoggedFailure {
    fn from(failure: &Failure) -> Self {
        let (outcome, text) = errors::describe(failure, ServiceKind::Other);
        Self { outcome, text, is_forwarded: matches!(failure, Failure::Elsewhere(_)) }
    }
}

/// A call that is logged.
pub(super) struct AuditedCall<'a> {
    /// Empty if the caller is not known.
    pub(super) caller: &'a str,
    pub(super) address: Option<IpAddr>,
    pub(super) operation: &'a str,
    pub(super) subject: &'a str,
    /// See [`AuditEvent::details`].
    pub(super) details: &'a str,
}

impl AuditedCall<'_> {
    /// Logs a change by an authenticated caller.
    pub(super) fn log_change(&self, failure: Option<LoggedFailure>) {
        let kind = if may_have_happened(failure.as_ref()) {
            AuditKind::Change
        } else {
            AuditKind::Failure
        };
        self.log(kind, failure);
    }

    pub(super) fn log(&self, kind: AuditKind, failure: Option<LoggedFailure>) {
        if failure.as_ref().is_some_and(|failure| failure.is_forwarded) {
            return;
        }

        let event = AuditEvent {
            caller: self.caller.to_owned(),
            address: self.address,
            operation: self.operation.to_owned(),
            subject: self.subject.to_owned(),
            details: self.details.to_owned(),
            outcome: failure.as_ref().map_or("done", |failure| failure.outcome.name()),
            error: failure.map(|failure| failure.text),
        };
        event.log(kind);
    }
}

/// Whether a call has succeeded, or has failed with an unknown outcome.
pub(super) fn may_have_happened(failure: Option<&LoggedFailure>) -> bool {
    failure.is_none_or(|failure| matches!(failure.outcome, Outcome::Unknown(_)))
}

/// The name of a user as a caller or subject.
pub(super) fn user_name(user: UserId) -> String {
    format!("user {:032x}", user.0)
}

/// Logs a change of the credentials of `user`, who has been admitted.
pub(super) fn log_credential_change(
    user: UserId,
    address: Option<IpAddr>,
    operation: &str,
    failure: Option<&Failure>,
) {
    let user = &user_name(user);
    AuditedCall { caller: user, address, operation, subject: user, details: "" }
        .log_change(failure.map(LoggedFailure::from));
}
