//! Entries of the audit log for gRPC calls.

use std::net::IpAddr;

use tercet_net::PeerInfo;
use tercet_proto::outcome::{Hint, outcome_of, unknown};
use tonic::{Request, Status};

use super::convert;
use crate::api::audit_log::{AuditedCall, LoggedFailure};
use crate::api::errors::HOME_SET;

impl From<&Status> for LoggedFailure {
    fn from(status: &Status) -> Self {
        Self {
            outcome: outcome_of(status),
            text: status.message().to_owned(),
            is_forwarded: status.metadata().contains_key(HOME_SET),
        }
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
        AuditedCall { caller, address: *address, operation, subject }
            .log_change(failure.as_ref().map(LoggedFailure::from));
    }
}
