//! What follows a call on a queue or topic: a poll's permission is checked again, and a denial by a
//! quota goes to the audit log.

use tercet_queue_directory::Permission;
use tercet_telemetry::AuditKind;

use super::permissions::{RequiredPermission, ServiceRequest};
use crate::service::{
    AuditEntry, Caller, QueueService, ServiceError, ServiceOperation, ServiceRefusal, ServiceResult,
};

/// The permission that a call has used. It is kept because the call consumes its request.
pub(in crate::service) struct Access {
    permission: Permission,
    name: String,
}

impl Access {
    /// Returns `None` if any key pair may make the request.
    pub(in crate::service) fn of(request: &impl ServiceRequest) -> Option<Self> {
        let needed = request.permission();
        let RequiredPermission::All(permissions) = &needed else { return None };
        Some(Self { permission: permissions.first()?.0, name: needed.shown_name().to_owned() })
    }
}

impl QueueService {
    /// The result that the caller gets. A key pair may be revoked, expire or lose its grant while a
    /// poll waits, and must not get the messages that were sent after that.
    pub(in crate::service) fn conclude<O: ServiceOperation>(
        &self,
        caller: &Caller,
        access: Option<Access>,
        result: ServiceResult<O::Reply>,
    ) -> ServiceResult<O::Reply> {
        let Some(Access { permission, name }) = access else { return result };
        match result {
            Ok(reply) if O::IS_POLL => {
                match caller.authorize(O::NAME, &RequiredPermission::one(permission, &name)) {
                    Err(denial @ ServiceError::Refused { .. }) => {
                        O::take_back(reply, self, name);
                        Err(denial)
                    }
                    _ => Ok(reply),
                }
            }
            Err(ref error) if is_over_quota(error) => {
                AuditEntry::new(caller, O::NAME, &name, AuditKind::Failure).finish(&result);
                result
            }
            result => result,
        }
    }
}

/// The rate limit of a key pair applies before the service is called, so this one is a quota's.
fn is_over_quota(error: &ServiceError) -> bool {
    matches!(error, ServiceError::RateLimited { .. })
        || error.is(ServiceRefusal::StorageQuotaExceeded)
}
