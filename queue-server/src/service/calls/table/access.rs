//! The calls about key pairs and quotas.

use futures::FutureExt as _;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::Manage;

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::cluster::{api_keys, data_keys, quotas};

impl ServiceOperation for CreateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::create_key(context.service, self, context.caller).boxed()
    }
}

impl ServiceOperation for CreateRoleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::create_role(context.service, self, context.caller).boxed()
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
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::rotate_key(context.service, self, context.caller).boxed()
    }
}

impl ServiceOperation for GrantKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::grant_key(context.service, self, context.caller).boxed()
    }
}

impl ServiceOperation for UpdateKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::update_key(context.service, self, context.caller).boxed()
    }
}

impl ServiceOperation for UpdateRoleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        api_keys::update_role(context.service, self, context.caller).boxed()
    }
}

impl ServiceOperation for RevokeKeyRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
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
        Some(Audit::Change)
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
        Some(Audit::Change)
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
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        quotas::delete_quota(context.service, self).boxed()
    }
}
