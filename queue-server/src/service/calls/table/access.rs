//! The calls about key pairs and quotas.

use futures::FutureExt as _;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::Manage;
use tercet_queue_directory::ROLE_PREFIX;
use tercet_queue_directory::limits::MAX_GRANTS;

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::cluster::{api_keys, data_keys, quotas};

/// Grants as `tercet key` takes them. A request with more than these is refused.
fn describe(grants: &[KeyGrant]) -> String {
    let texts: Vec<_> =
        grants.iter().take(2 * MAX_GRANTS).map(|it| format!("{:.300}", it.to_string())).collect();
    if texts.is_empty() { "no grants".to_owned() } else { texts.join(" ") }
}

impl ServiceOperation for CreateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("a new key with {}", describe(&self.grants))))
    }

    /// The server generates the id.
    fn audit_detail(reply: &CreateKeyReply) -> Option<String> {
        Some(format!(": key {}", reply.id))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::create_key(context.service, self).boxed()
    }
}

impl ServiceOperation for CreateRoleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        let Trust { issuer, audience, claim, subject, .. } = self.trust.clone().unwrap_or_default();
        let (name, grants) = (&self.name, describe(&self.grants));
        Some(Audit::Change(format!(
            "role/{name:.64} for {claim:.64}={subject:.255} of {issuer:.255}, audience {audience:.255}, with {grants}"
        )))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::create_role(context.service, self).boxed()
    }
}

impl ServiceOperation for ListKeysRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::list_keys(context.service, self).boxed()
    }
}

impl ServiceOperation for RotateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        let part = if self.id.starts_with(ROLE_PREFIX) { "the sessions of" } else { "key" };
        Some(Audit::Change(format!("{part} {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::rotate_key(context.service, self).boxed()
    }
}

impl ServiceOperation for GrantKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}: {}", self.id, describe(&self.grants))))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::grant_key(context.service, self).boxed()
    }
}

impl ServiceOperation for UpdateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        let expiry = self.expires_ms.map(|ms| format!(": expires_ms={ms}")).unwrap_or_default();
        Some(Audit::Change(format!("key {}{expiry}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::update_key(context.service, self).boxed()
    }
}

impl ServiceOperation for HandOverRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("the flows of {:.100} to {:.100}", self.from, self.to)))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::hand_over(context.service, self).boxed()
    }
}

impl ServiceOperation for RevokeKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("key {}", self.id)))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::revoke_key(context.service, self).boxed()
    }
}

impl ServiceOperation for RotateDataKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change("the data key".to_owned()))
    }

    fn audit_detail(reply: &RotateDataKeyReply) -> Option<String> {
        Some(format!(", under the cluster key {}", reply.cluster_key))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        data_keys::rotate_data_key(context.service, self).boxed()
    }
}

impl ServiceOperation for SetQuotaRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        let Quota { pattern, push_to, .. } = self.quota.clone().unwrap_or_default();
        let push_to = push_to.map(|it| format!(", pushes to [{:.1000}]", it.entries.join(" ")));
        Some(Audit::Change(pattern + &push_to.unwrap_or_default()))
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        quotas::set_quota(context.service, self).boxed()
    }
}

impl ServiceOperation for ListQuotasRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        quotas::delete_quota(context.service, self).boxed()
    }
}
