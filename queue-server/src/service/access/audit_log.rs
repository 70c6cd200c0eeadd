//! The entries of the audit log for calls: changes of queues, topics, subscriptions, keys, quotas
//! and nodes, reads of messages, and every call that is denied. See
//! [`tercet_telemetry::AuditEvent`].

use std::sync::LazyLock;

use tercet_proto::Message;
use tercet_telemetry::{AuditEvent, AuditFields, AuditKind};

use crate::service::access::caller::Caller;
use crate::service::error::ServiceError;

static FIELDS: LazyLock<AuditFields> =
    LazyLock::new(|| AuditFields::new(&[tercet_proto::FILE_DESCRIPTOR_SET]));

/// Why the audit log records a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    /// The request may change something.
    Change,
    /// The request shows messages.
    Read,
}

impl Audit {
    /// For a request that has a dry run, which is not recorded.
    pub(in crate::service) const fn change_unless_dry_run(is_dry_run: bool) -> Option<Self> {
        if is_dry_run { None } else { Some(Self::Change) }
    }
}

/// A running audited call. It is logged on drop, because a cancelled call may still take effect.
pub(crate) struct AuditEntry {
    event: AuditEvent,
    /// `None` if nothing is logged.
    kind: Option<AuditKind>,
}

impl AuditEntry {
    /// `kind` applies unless the call is known to have failed.
    pub(crate) fn new(caller: &Caller, operation: &str, subject: &str, kind: AuditKind) -> Self {
        let event = AuditEvent {
            caller: caller.audit_name(),
            address: caller.origin.address,
            operation: operation.trim_end_matches("Request").to_owned(),
            subject: subject.to_owned(),
            details: String::new(),
            outcome: "unknown",
            error: Some("the call ended before it was answered".to_owned()),
        };
        Self { event, kind: Some(kind) }
    }

    /// Logs the entry with the error of the call, if it has failed.
    pub(crate) fn finish(mut self, failure: Option<&ServiceError>) {
        // A redirect is not logged. The client repeats the call at once, with a request id of that
        // shard.
        if matches!(failure, Some(ServiceError::NotApplied { hint, .. }) if hint.shard.is_some()) {
            self.kind = None;
            return;
        }

        let event = &mut self.event;
        event.outcome = failure.map_or("done", |error| error.outcome().name());
        event.error = failure.map(ToString::to_string);

        if failure.is_some_and(|error| !matches!(error, ServiceError::Unknown { .. })) {
            self.kind = Some(AuditKind::Failure);
        }
    }

    /// Logs the entry of a call that has found nothing to change.
    pub(in crate::service) fn finish_unchanged(mut self) {
        self.event.outcome = "unchanged";
        self.event.error = None;

        // Each worker may create its queue at its start. Without details, the repeats are equal, and
        // are only counted.
        self.event.details.clear();
        self.kind = Some(AuditKind::Read);
    }

    /// Records the fields of a change.
    pub(in crate::service) fn add_request(&mut self, request: &impl Message) {
        self.event.details = FIELDS.of_request(request);
    }

    /// Records what only the reply tells: the id of a new key pair, or those of the messages that
    /// were shown.
    pub(crate) fn add_reply(&mut self, reply: &impl Message) {
        let ids = FIELDS.ids_in_reply(reply);
        if !ids.is_empty() {
            let details = format!("{} reply={}", self.event.details, ids.join(","));
            details.trim_start().clone_into(&mut self.event.details);
        }
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        if let Some(kind) = self.kind {
            std::mem::take(&mut self.event).log(kind);
        }
    }
}
