//! The calls about nodes, shards and backups.

use futures::FutureExt as _;
use std::time::Duration;
use tercet_proto::admin::v1::*;
use tercet_queue_directory::Permission::{Manage, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::forwarding::MEMBER_CHANGE_TIMEOUT;
use crate::service::calls::leader_call::{LeaderCall, LeaderContext};
use crate::service::calls::operations::{CallContext, ReplyFuture, ServiceOperation};

/// Any key suffices: a Kubernetes pod uses this request to check whether it can stop safely, and
/// should not need a privileged key.
impl ServiceOperation for StatusRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        std::future::ready(context.service.status_for(context.caller)).boxed()
    }
}

impl ServiceOperation for TransferLeaderRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {} to {}", self.shard, self.to)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.transfer_leader(self).boxed()
    }
}

impl ServiceOperation for StateHashRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.state_hash(self).boxed()
    }
}

impl ServiceOperation for OutboxStatusRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, ALL)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.outbox_status(self).boxed()
    }
}

impl LeaderCall for OutboxStatusRequest {
    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.outbox_status_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for QueuesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, ALL)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.queue_overview(self).boxed()
    }
}

impl LeaderCall for QueuesRequest {
    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.queue_overview_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for AddMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {} node {} at {}", self.shard, self.node, self.grpc)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.add_member(self).boxed()
    }
}

impl LeaderCall for AddMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.add_member_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for PromoteMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {} node {}", self.shard, self.node)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.promote_member(self).boxed()
    }
}

impl LeaderCall for PromoteMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.promote_member_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for RemoveMemberRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {} node {}", self.shard, self.node)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.remove_member(self).boxed()
    }
}

impl LeaderCall for RemoveMemberRequest {
    fn wait(&self) -> Duration {
        MEMBER_CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.remove_member_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for AddShardRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {}", self.shard)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.add_shard(self).boxed()
    }
}

impl ServiceOperation for DrainRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("drained {}", self.drained)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.drain(self).boxed()
    }
}

impl ServiceOperation for AcceptTimeRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(String::new()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.accept_time().boxed()
    }
}

impl ServiceOperation for PauseWritesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {}", self.shard)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.pause_writes(self).boxed()
    }
}

impl ServiceOperation for ResumeWritesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("shard {}", self.shard)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.resume_writes(self).boxed()
    }
}
