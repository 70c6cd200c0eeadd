//! The calls about key pairs and quotas.

use futures::FutureExt as _;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::Manage;

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::{CallContext, ReplyFuture, ServiceOperation};

impl ServiceOperation for CreateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change("a new key".to_owned()))
    }

    /// The server generates the id.
    fn audit_subject_from_reply(reply: &CreateKeyReply) -> Option<String> {
        Some(format!("key {}", reply.id))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.create_key(self).boxed()
    }
}

impl ServiceOperation for ListKeysRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.list_keys(self).boxed()
    }
}

impl ServiceOperation for RotateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.rotate_key(self).boxed()
    }
}

impl ServiceOperation for GrantKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.grant_key(self).boxed()
    }
}

impl ServiceOperation for UpdateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.update_key(self).boxed()
    }
}

impl ServiceOperation for RevokeKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.revoke_key(self).boxed()
    }
}

impl ServiceOperation for SetQuotaRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        let pattern = self.quota.as_ref().map(|quota| quota.pattern.clone());
        Some(Audit::Change(pattern.unwrap_or_default()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.set_quota(self).boxed()
    }
}

impl ServiceOperation for ListQuotasRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.list_quotas(self, context.caller).boxed()
    }
}

impl ServiceOperation for DeleteQuotaRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.pattern.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.delete_quota(self).boxed()
    }
}
