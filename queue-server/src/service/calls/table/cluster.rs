//! The calls about nodes, shards and backups.

use futures::FutureExt as _;
use std::time::Duration;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::{Manage, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::cluster::backups;
use crate::service::cluster::nodes;
use crate::service::cluster::problems;
use crate::service::leader::forwarding::MEMBER_CHANGE_TIMEOUT;
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::shard_leader::ShardLeader;

/// Any key suffices: a Kubernetes pod uses this request to check whether it can stop safely, and
/// should not need a privileged key.
impl ServiceOperation for StatusRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        std::future::ready(nodes::status_for(context.service, context.caller)).boxed()
    }
}

impl ServiceOperation for TransferLeaderRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::transfer_leader(context.service, self).boxed()
    }
}

impl ServiceOperation for StateHashRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::state_hash(context.service, self).boxed()
    }
}

impl ServiceOperation for OutboxStatusRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, ALL)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::outbox_status(context.service, self).boxed()
    }
}

impl LeaderCall for OutboxStatusRequest {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        nodes::outbox_status_in(leader, self).boxed()
    }
}

impl ServiceOperation for QueuesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, ALL)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::queue_overview(context.service, self).boxed()
    }
}

impl LeaderCall for QueuesRequest {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        nodes::queue_overview_in(leader, self).boxed()
    }
}

/// The list has only what the caller may read.
impl ServiceOperation for ListProblemsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        problems::list_problems(context.service, context.caller, self).boxed()
    }
}

impl ServiceOperation for GetSettingsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, ALL)
    }

    fn run(self, _: CallContext<'_>) -> impl Replying<Self> {
        let settings = tercet_config::settings_in_effect().into_iter().collect();
        std::future::ready(Ok(GetSettingsReply { settings }))
    }
}

impl ServiceOperation for AddMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::add_member(context.service, self).boxed()
    }
}

impl LeaderCall for AddMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        nodes::add_member_in(leader, self).boxed()
    }
}

impl ServiceOperation for PromoteMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::promote_member(context.service, self).boxed()
    }
}

impl LeaderCall for PromoteMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        nodes::promote_member_in(leader, self).boxed()
    }
}

impl ServiceOperation for RemoveMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::remove_member(context.service, self).boxed()
    }
}

impl LeaderCall for RemoveMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        nodes::remove_member_in(leader, self).boxed()
    }
}

impl ServiceOperation for AddShardRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::add_shard(context.service, self).boxed()
    }
}

impl ServiceOperation for DrainRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::drain(context.service, self).boxed()
    }
}

impl ServiceOperation for AcceptTimeRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::accept_time(context.service).boxed()
    }
}

impl ServiceOperation for GiveUpNodesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::give_up_nodes(context.service, self).boxed()
    }
}

impl ServiceOperation for RecoverShardRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::recover_shard(context.service, self).boxed()
    }
}

/// `ReleaseShard` is the public name for activating a shard that is suspended after a restore.
impl ServiceOperation for ReleaseShardRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Audit::change_unless_dry_run(self.dry_run)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::activate_shard(context.service, self).boxed()
    }
}

impl ServiceOperation for PauseWritesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        backups::pause_writes(context.service, self).boxed()
    }
}

impl ServiceOperation for ResumeWritesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        backups::resume_writes(context.service, self).boxed()
    }
}
