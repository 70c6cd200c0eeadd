//! What the service does before and after each call: it checks the permission, writes the logs,
//! and measures the duration.

use std::time::Instant;

use tercet_net::InFlight;
use tercet_proto::Message;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission;
use tercet_telemetry::{AuditKind, FailedCall};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::parts::call_log;
use crate::service::parts::load_shedding::CountedCall;
use crate::service::queues::transport_policy::{is_exempt, listed_denials, refuse_if_denied};
use crate::service::state::QueueService;
use crate::service::{
    AuditEntry, Caller, ServiceError, ServiceOperation, ServiceRefusal, ServiceResult,
};

/// A running call whose caller has the permission for it.
pub(in crate::service) struct AuthorizedCall<'a> {
    service: &'a QueueService,
    caller: &'a Caller,
    /// The name of the request's type.
    operation: &'static str,
    started: Instant,
    /// `None` if any key pair may make the call.
    access: Option<Access>,
    /// Boxed, because the frequent calls have none.
    audit: Option<Box<AuditEntry>>,
    load: Option<CountedCall>,
    /// The client looks for the leader itself, so an answer without one is no failure.
    is_direct: bool,
    /// A node that stops waits for the call.
    _in_flight: InFlight,
}

/// The permission that a call has used. It is kept because the call consumes its request.
struct Access {
    permission: Permission,
    name: String,
}

impl Access {
    fn of(needed: &RequiredPermission<'_>) -> Option<Self> {
        let (permission, _) = needed.list().first()?;
        Some(Self { permission: *permission, name: needed.shown_name().to_owned() })
    }
}

impl<'a> AuthorizedCall<'a> {
    /// Refuses: `KeyWrong` or `PermissionDenied`.
    pub(in crate::service) fn new(
        service: &'a QueueService,
        caller: &'a Caller,
        operation: &'static str,
        needed: &RequiredPermission<'_>,
    ) -> ServiceResult<Self> {
        let call = Self {
            service,
            caller,
            operation,
            started: Instant::now(),
            access: Access::of(needed),
            audit: None,
            load: None,
            is_direct: false,
            _in_flight: service.node().shutdown().track(),
        };

        match caller.authorize(operation, needed) {
            Ok(()) => Ok(call),
            Err(denial) => {
                call.finish(Some(&denial));
                Err(denial)
            }
        }
    }

    /// The queue or topic that the call is about.
    pub(in crate::service) fn name(&self) -> &str {
        self.access.as_ref().map_or("", |access| &access.name)
    }

    /// Counts the call as load until it ends.
    pub(in crate::service) fn set_load(&mut self, load: Option<CountedCall>) {
        self.load = load;
    }

    /// Marks the call as one that is redirected instead of forwarded.
    pub(in crate::service) const fn set_direct(&mut self) {
        self.is_direct = true;
    }

    /// Makes the call appear in the audit log, even if it is cancelled.
    pub(in crate::service) fn audit(&mut self, audit: Audit, request: &impl Message) {
        let kind = match audit {
            Audit::Change => AuditKind::Change,
            Audit::Read => AuditKind::Read,
        };

        let mut entry = AuditEntry::new(self.caller, self.operation, self.name(), kind);
        if audit == Audit::Change {
            entry.add_request(request);
        }
        self.audit = Some(Box::new(entry));
    }

    /// Ends the call, and returns the result that the caller gets.
    pub(in crate::service) fn conclude<O: ServiceOperation>(
        mut self,
        result: ServiceResult<O::Reply>,
    ) -> ServiceResult<O::Reply> {
        let mut result = match result {
            Ok(reply) if O::IS_POLL => self.authorize_again::<O>(reply),
            result => result,
        };

        if let (Some(access), Ok(reply)) = (&self.access, &mut result) {
            let cluster_id = self.service.node().cluster_id().unwrap_or_default();
            O::add_public_ids(reply, cluster_id, &access.name);
        }

        if let (Some(audit), Ok(reply)) = (&mut self.audit, &result) {
            audit.add_reply(reply);
        }
        self.finish(result.as_ref().err());
        result
    }

    /// While a poll waits, its key pair may be revoked, expire or lose its grant, and the queue may
    /// begin to demand TLS. It must not get the messages that were sent after that.
    fn authorize_again<O: ServiceOperation>(&self, reply: O::Reply) -> ServiceResult<O::Reply> {
        let Some(Access { permission, name }) = &self.access else { return Ok(reply) };

        match self.check_access(*permission, name) {
            Err(denial @ ServiceError::Refused { .. }) => {
                O::take_back(reply, self.service, name.clone());
                Err(denial)
            }
            _ => Ok(reply),
        }
    }

    /// Checks the access to a queue by what this node knows now. Refuses: `KeyWrong`,
    /// `PermissionDenied`.
    fn check_access(&self, permission: Permission, queue: &str) -> ServiceResult<()> {
        self.caller.authorize(self.operation, &RequiredPermission::one(permission, queue))?;
        if is_exempt(self.caller, permission) {
            return Ok(());
        }

        let denied = listed_denials(self.service, NameKind::Queue, queue)?.unwrap_or(0);
        refuse_if_denied(self.caller, self.operation, permission, queue, denied)
    }

    /// Records the end of the call. A denial by a quota goes to the audit log, whatever the call.
    pub(in crate::service) fn finish(self, failure: Option<&ServiceError>) {
        let is_expected = failure.is_some_and(|error| self.caller.expects(error));
        self.log(if is_expected { None } else { failure });

        if let Some(audit) = self.audit {
            if is_expected {
                audit.finish_unchanged();
            } else {
                audit.finish(failure);
            }
        } else if let Some(access) = &self.access
            && failure.is_some_and(is_over_quota)
        {
            AuditEntry::new(self.caller, self.operation, &access.name, AuditKind::Failure)
                .finish(failure);
        }

        self.service.request_durations().record(self.caller, self.operation, self.started, failure);
    }

    fn log(&self, failure: Option<&ServiceError>) {
        let id = self.caller.origin.request_id;
        let operation = self.operation.trim_end_matches("Request");
        tracing::debug!(
            target: call_log::TARGET,
            request_id = id.text(),
            operation,
            queue = self.name(),
            caller = self.caller.name(),
            took = ?self.started.elapsed(),
            error = failure.map(ServiceError::for_log),
            "a call has ended"
        );

        let Some(cause) = failure else { return };
        let is_fault = match cause {
            // The client follows these redirects, so they are no failures.
            ServiceError::NotLeader { leader: Some(_) }
            | ServiceError::Migrated { shard: Some(_) } => return,
            ServiceError::NotApplied { hint, .. } if hint.shard.is_some() => return,
            ServiceError::NotLeader { .. } if self.is_direct => return,
            ServiceError::Refused { .. } | ServiceError::RateLimited { .. } => false,
            // An operator's commands repeat their calls until a node has started, or has caught up.
            _ => !["", ALL].contains(&self.name()),
        };
        FailedCall { id, operation, queue: Some(self.name()), cause: &cause.for_log(), is_fault }
            .log();
    }
}

/// The rate limit of a key pair applies before the service is called, so this one is a quota's.
fn is_over_quota(error: &ServiceError) -> bool {
    matches!(error, ServiceError::RateLimited { .. })
        || error.is(ServiceRefusal::StorageQuotaExceeded)
}
