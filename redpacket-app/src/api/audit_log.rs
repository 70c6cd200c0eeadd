//! The app's events in the audit log: administrative calls, sign-ins, changes of credentials, and
//! failed authentications. A user appears by id, because a mistyped username may be a password.

use std::net::IpAddr;

use redpacket_packets::UserId;
use tercet_net::PeerInfo;
use tercet_proto::outcome::{Hint, Outcome, outcome_of, unknown};
use tercet_telemetry::{AuditEvent, AuditKind};
use tonic::{Request, Status};

use crate::api::grpc::convert;

/// A call that is logged.
pub(super) struct AuditedCall<'a> {
    /// Empty if the caller is not known.
    pub(super) caller: &'a str,
    pub(super) address: Option<IpAddr>,
    pub(super) operation: &'a str,
    pub(super) subject: &'a str,
}

impl AuditedCall<'_> {
    /// Logs a change by an authenticated caller. `failure` is its status if it failed.
    pub(super) fn log_change(&self, failure: Option<&Status>) {
        let kind = if may_have_happened(failure) { AuditKind::Change } else { AuditKind::Failure };
        self.log(kind, failure);
    }

    pub(super) fn log(&self, kind: AuditKind, failure: Option<&Status>) {
        // The node of the set logs a request that is forwarded.
        if failure.is_some_and(|status| status.metadata().contains_key(convert::HOME_SET)) {
            return;
        }
        let event = AuditEvent {
            caller: self.caller.to_owned(),
            address: self.address,
            operation: self.operation.to_owned(),
            subject: self.subject.to_owned(),
            outcome: failure.map_or("done", |status| outcome_of(status).name()),
            error: failure.map(|status| status.message().to_owned()),
        };
        event.log(kind);
    }
}

/// A change by an operator, which is logged when this is dropped. So a call whose caller has
/// disconnected is logged too, with an unknown outcome.
pub(super) struct OperatorCall {
    caller: String,
    address: Option<IpAddr>,
    operation: &'static str,
    subject: String,
    failure: Option<Status>,
}

impl OperatorCall {
    pub(super) fn begin<T>(request: &Request<T>, operation: &'static str, subject: String) -> Self {
        let caller = request.extensions().get().map(PeerInfo::caller_name).unwrap_or_default();
        let failure = Some(unknown("the caller has disconnected", Hint::default()));
        Self { caller, address: convert::address(request), operation, subject, failure }
    }

    /// Logs the call with its result, and returns that.
    pub(super) fn finish<T>(mut self, result: Result<T, Status>) -> Result<T, Status> {
        self.failure = result.as_ref().err().cloned();
        result
    }
}

impl Drop for OperatorCall {
    fn drop(&mut self) {
        let Self { caller, address, operation, subject, failure } = self;
        AuditedCall { caller, address: *address, operation, subject }.log_change(failure.as_ref());
    }
}

pub(super) fn may_have_happened(failure: Option<&Status>) -> bool {
    failure.is_none_or(|status| matches!(outcome_of(status), Outcome::Unknown(_)))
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
    failure: Option<&Status>,
) {
    let user = &user_name(user);
    AuditedCall { caller: user, address, operation, subject: user }.log_change(failure);
}
