//! The calls that look at messages, and that move or change them afterwards.

use futures::FutureExt as _;
use std::time::Duration;
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission::{Manage, Operate, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::{ALL, RequiredPermission};
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::convert::add_message_id;
use crate::service::flows;
use crate::service::leader::forwarding::REWIND_TIMEOUT;
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::leader_call::{LeaderCall, WithAuthor};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::by_id;
use crate::service::messages::by_id::CHANGE_TIMEOUT;
use crate::service::messages::history;
use crate::service::queues::inspection;
use crate::service::queues::lists;

impl ServiceOperation for PeekRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        history::peek(context.service, self).boxed()
    }
}

impl ServiceOperation for SearchRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        history::search(context.service, self).boxed()
    }
}

impl LeaderCall for SearchRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::search_in(leader, self).boxed()
    }
}

impl ServiceOperation for ExplainRequest {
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

impl LeaderCall for ExplainRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::explain_in(leader, self).boxed()
    }
}

/// It names only a queue that the caller may manage, and shows nothing of the message.
impl ServiceOperation for FindMessageRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        history::find_message(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for FindMessageRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::find_message_in(leader, self).boxed()
    }
}

impl ServiceOperation for TailRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read)
    }

    fn add_public_ids(reply: &mut TailReply, cluster_id: u64, _: &str) {
        for message in &mut reply.messages {
            add_message_id(message, cluster_id);
        }
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for TailRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::tail_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListEventsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for ListEventsRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::list_events_in(leader, self).boxed()
    }
}

impl ServiceOperation for InspectQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Operate, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for InspectQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        inspection::inspect_queue_in(leader, self).boxed()
    }
}

/// A dead letter returns to the queue that it came from only if the caller may send there.
impl ServiceOperation for ChangeMessagesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.target.as_str()]))
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        by_id::change_messages(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for ChangeMessagesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        by_id::change_messages_in(leader, self).boxed()
    }
}

impl ServiceOperation for RewindRequest {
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

impl LeaderCall for RewindRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        REWIND_TIMEOUT
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::rewind_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListDeadLetterSourcesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        lists::list_dead_letter_sources(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for ListDeadLetterSourcesRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        lists::list_sources_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListFlowsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, if self.queue.is_empty() { ALL } else { &self.queue })
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        flows::list::list_flows(context.service, self).boxed()
    }
}

impl LeaderCall for ListFlowsRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        flows::list::list_flows_in(leader, self).boxed()
    }
}

impl ServiceOperation for ChangeFlowsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        let name =
            if self.creator.is_empty() { flows::list::source_name(&self.source) } else { ALL };
        RequiredPermission::one(Manage, name)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        flows::changes::change_flows(context.service, self).boxed()
    }
}

impl LeaderCall for ChangeFlowsRequest {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        flows::changes::change_flows_in(leader, self).boxed()
    }
}

impl ServiceOperation for CutInflowRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Audit::change_unless_dry_run(self.dry_run)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        flows::changes::cut_inflow(context.service, self).boxed()
    }
}

impl LeaderCall for CutInflowRequest {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        flows::changes::cut_inflow_in(leader, self).boxed()
    }
}

/// Without a target each message goes back to the queue that it came from, if the caller may send
/// there, or operates it.
impl ServiceOperation for StartRedriveRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        // Such a filter would reveal what the messages contain, and so would a target that the
        // caller chooses.
        let filters_content = self
            .filter
            .as_ref()
            .is_some_and(|filter| !filter.attributes.is_empty() || !filter.header_name.is_empty());
        if filters_content || !self.target.is_empty() || self.delete {
            return RequiredPermission::manage(&self.queue, Some([self.target.as_str()]));
        }

        RequiredPermission::one(Operate, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Audit::change_unless_dry_run(self.dry_run)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        history::start_redrive(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for WithAuthor<StartRedriveRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.call.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::start_redrive_in(leader, self).boxed()
    }
}

impl ServiceOperation for StopRedriveRequest {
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

impl LeaderCall for StopRedriveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::stop_redrive_in(leader, self).boxed()
    }
}

impl ServiceOperation for GetRedriveRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for GetRedriveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        history::get_redrive_in(leader, self).boxed()
    }
}
