//! Entries of the audit log for gRPC calls.

use std::net::IpAddr;
use std::sync::LazyLock;

use tercet_net::PeerInfo;
use tercet_proto::Message;
use tercet_proto::outcome::{Hint, outcome_of, unknown};
use tercet_telemetry::AuditFields;
use tonic::{Request, Status};

use super::convert;
use crate::api::audit_log::{AuditedCall, LoggedFailure};
use crate::api::errors::HOME_SET;

pub(super) static FIELDS: LazyLock<AuditFields> = LazyLock::new(|| {
    AuditFields::new(&[tercet_proto::FILE_DESCRIPTOR_SET, redpacket_proto::FILE_DESCRIPTOR_SET])
});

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
    details: String,
    failure: Option<Status>,
}

impl OperatorCall {
    pub(super) fn begin<T: Message>(request: &Request<T>, operation: &'static str) -> Self {
        let details = FIELDS.of_request(request.get_ref());
        let caller = request.extensions().get().map(PeerInfo::caller_name).unwrap_or_default();
        let failure = Some(unknown("the caller has disconnected", Hint::default()));
        Self { caller, address: convert::address(request), operation, details, failure }
    }

    /// Logs the call with its result, and returns that.
    pub(super) fn finish<T>(mut self, result: Result<T, Status>) -> Result<T, Status> {
        self.failure = result.as_ref().err().cloned();
        result
    }
}

impl Drop for OperatorCall {
    fn drop(&mut self) {
        let Self { caller, address, operation, details, failure } = self;
        AuditedCall { caller, address: *address, operation, subject: "*", details }
            .log_change(failure.as_ref().map(LoggedFailure::from));
    }
}
