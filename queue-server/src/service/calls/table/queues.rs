//! The calls about queues, their schedules and their migrations.

use futures::FutureExt as _;
use tercet_proto::ids::message_uuid;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::RequestMessage as _;
use tercet_queue_core::{NameKind, Refusal};
use tercet_queue_directory::Permission::{Manage, Operate, Read};

use crate::service::Caller;
use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::calls::request_ids::bind_idempotency_key;
use crate::service::leader::forwarding::{at_leader, at_leader_as};
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::leader_call::{LeaderCall, WithAuthor};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::schedules;
use crate::service::parts::load_shedding::CallClass;
use crate::service::queues::admin;
use crate::service::queues::lists;
use crate::service::queues::migrations;

impl ServiceOperation for LocateRequest {
    /// A consumer needs it before it can receive.
    const CLASS: CallClass = CallClass::Receive;

    fn permission(&self) -> RequiredPermission<'_> {
        let name = if self.topic.is_empty() { &self.queue } else { &self.topic };
        RequiredPermission::one(Read, name)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        admin::locate(context.service, self).boxed()
    }
}

/// Frameworks repeat a create at each start. So whoever may read a queue learns that it exists.
impl ServiceOperation for CreateQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, CallContext { service, caller }: CallContext<'_>) -> impl Replying<Self> {
        Box::pin(async move {
            let needed = RequiredPermission::manage(
                &self.queue,
                self.attributes.as_ref().map(dead_letter_queue),
            );
            if !caller.has(&needed) {
                let lookup = admin::check_queue_exists(service, &self.queue).await;
                admin::refuse_existing(lookup, Refusal::QueueExists)?;
                caller.authorize(Self::NAME, &needed)?;
            }

            admin::create_queue(service, self, caller).await
        })
    }
}

impl ServiceOperation for ListQueuesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        lists::list_queues(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for ListQueuesRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        lists::list_queues_in(leader, self).boxed()
    }
}

impl ServiceOperation for GetQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for GetQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::get_queue_in(leader, self).boxed()
    }
}

impl ServiceOperation for SetQueueAttributesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        let declares_nothing =
            self.attributes.as_ref().is_none_or(|it| *it == QueueAttributes::default())
                && self.remove_metadata.is_empty();
        // Ending or lowering that override deletes messages.
        let changes_retention = self.overrides.iter().any(|it| it.name == "retention");
        if declares_nothing && !self.overrides.is_empty() && !changes_retention {
            return RequiredPermission::one(Operate, &self.queue);
        }

        RequiredPermission::manage(&self.queue, self.attributes.as_ref().map(dead_letter_queue))
    }

    fn audit(&self) -> Option<Audit> {
        Audit::change_unless_dry_run(self.dry_run)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_as(context.service, context.caller, self).boxed()
    }
}

impl LeaderCall for WithAuthor<SetQueueAttributesRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.call.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::set_queue_in(leader, self).boxed()
    }
}

impl ServiceOperation for DeleteQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        admin::delete_queue(context.service, self).boxed()
    }
}

impl LeaderCall for DeleteQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::delete_queue_in(leader, self).boxed()
    }
}

impl ServiceOperation for PurgeQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for PurgeQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::purge_queue_in(leader, self).boxed()
    }
}

impl ServiceOperation for PutScheduleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.queue.as_str()]))
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_as(context.service, context.caller, self).boxed()
    }
}

impl LeaderCall for WithAuthor<PutScheduleRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.call.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        schedules::put_schedule_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListSchedulesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for ListSchedulesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        schedules::list_schedules_in(leader, self).boxed()
    }
}

impl ServiceOperation for DeleteScheduleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for DeleteScheduleRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        schedules::delete_schedule_in(leader, self).boxed()
    }
}

impl ServiceOperation for PauseScheduleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Operate, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for PauseScheduleRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        schedules::pause_schedule_in(leader, self).boxed()
    }
}

impl ServiceOperation for RunScheduleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn identify(&mut self, caller: &Caller) {
        bind_idempotency_key(&mut self.idempotency_key, caller);
    }

    fn add_public_ids(reply: &mut RunScheduleReply, cluster_id: u64, _: &str) {
        reply.message_id = message_uuid(cluster_id, reply.sent_ms, reply.id);
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for RunScheduleRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        !self.idempotency_key.is_empty()
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        schedules::run_schedule_in(leader, self).boxed()
    }
}

impl ServiceOperation for MigrateQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        migrations::migrate_queue(context.service, self).boxed()
    }
}

impl LeaderCall for MigrateQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        migrations::migrate_queue_in(leader, self).boxed()
    }
}

impl ServiceOperation for CancelMigrationRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, ALL)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for CancelMigrationRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        migrations::cancel_migration_in(leader, self).boxed()
    }
}

impl ServiceOperation for GetMigrationRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        migrations::get_migration(context.service, self).boxed()
    }
}

impl LeaderCall for GetMigrationRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        migrations::get_migration_in(leader, self).boxed()
    }
}

fn dead_letter_queue(attributes: &QueueAttributes) -> [&str; 1] {
    [attributes.dead_letter.as_ref().map_or("", |policy| policy.queue.as_str())]
}
