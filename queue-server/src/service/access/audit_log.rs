//! The entries of the audit log for calls: changes of queues, topics, subscriptions, keys, quotas and
//! nodes, looks at messages, and every call that is denied. See [`tercet_telemetry::AuditEvent`].

use tercet_telemetry::{AuditEvent, AuditKind};

use crate::service::access::caller::Caller;
use crate::service::error::{ServiceError, ServiceResult};

/// A running audited call. It is logged on drop, because a cancelled call may still take effect.
pub(crate) struct AuditEntry {
    event: AuditEvent,
    kind: AuditKind,
}

impl AuditEntry {
    /// `kind` applies unless the call is known to have failed.
    pub(crate) fn new(caller: &Caller, operation: &str, subject: &str, kind: AuditKind) -> Self {
        let event = AuditEvent {
            caller: caller.name().to_owned(),
            address: caller.origin.address,
            operation: operation.trim_end_matches("Request").to_owned(),
            subject: subject.to_owned(),
            outcome: "unknown",
            error: Some("the call ended before it was answered".to_owned()),
        };
        Self { event, kind }
    }

    /// Logs the entry with the result of the call.
    pub(crate) fn finish<T>(mut self, result: &ServiceResult<T>) {
        let (event, failure) = (&mut self.event, result.as_ref().err());
        event.outcome = failure.map_or("done", |error| error.outcome().name());
        event.error = failure.map(ToString::to_string);
        if failure.is_some_and(|error| !matches!(error, ServiceError::Unknown { .. })) {
            self.kind = AuditKind::Failure;
        }
    }

    /// Replaces the subject. The id of a new key, for example, is known only from the reply.
    pub(in crate::service) fn set_subject(&mut self, subject: String) {
        self.event.subject = subject;
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        std::mem::take(&mut self.event).log(self.kind);
    }
}
