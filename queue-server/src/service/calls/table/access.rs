//! The calls about key pairs and quotas.

use futures::FutureExt as _;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::Manage;

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::cluster::api_keys;
use crate::service::cluster::quotas;
use crate::service::leader::leader_call::ReplyFuture;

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
        api_keys::create_key(context.service, self).boxed()
    }
}

impl ServiceOperation for ListKeysRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        api_keys::list_keys(context.service, self).boxed()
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
        api_keys::rotate_key(context.service, self).boxed()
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
        api_keys::grant_key(context.service, self).boxed()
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
        api_keys::update_key(context.service, self).boxed()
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
        api_keys::revoke_key(context.service, self).boxed()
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
        quotas::set_quota(context.service, self).boxed()
    }
}

impl ServiceOperation for ListQuotasRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        quotas::list_quotas(context.service, self, context.caller).boxed()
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
        quotas::delete_quota(context.service, self).boxed()
    }
}
