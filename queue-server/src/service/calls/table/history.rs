//! The calls that look at messages, and that move or change them afterwards.

use futures::FutureExt as _;
use std::time::Duration;
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission::{Manage, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::RequiredPermission;
use crate::service::calls::forwarding::REWIND_TIMEOUT;
use crate::service::calls::leader_call::{LeaderCall, LeaderContext};
use crate::service::calls::operations::{CallContext, ReplyFuture, ServiceOperation};
use crate::service::messages::by_id::CHANGE_TIMEOUT;

impl ServiceOperation for PeekRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read(self.queue.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.peek(self).boxed()
    }
}

impl ServiceOperation for SearchRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read(self.queue.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.search(self).boxed()
    }
}

impl LeaderCall for SearchRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.search_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for ExplainRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Read(self.queue.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for ExplainRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.explain_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for ListEventsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for ListEventsRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.list_events_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for InspectQueueRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for InspectQueueRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.inspect_queue_in(leader.shard, self).boxed()
    }
}

/// A dead letter returns to the queue that it came from only if the caller may send there.
impl ServiceOperation for ChangeMessagesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.target.as_str()]))
    }

    fn audit(&self) -> Option<Audit> {
        let first = self.ids.first().map_or("", String::as_str);
        let count = self.ids.len();
        Some(Audit::Change(format!(
            "{}: {:?} {count} from {first:.36} on",
            self.queue,
            self.change()
        )))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.change_messages(self, context.caller).boxed()
    }
}

impl LeaderCall for ChangeMessagesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        CHANGE_TIMEOUT
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.change_messages_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for RewindRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.queue.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for RewindRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        REWIND_TIMEOUT
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.rewind_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for ListDeadLetterSourcesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.list_dead_letter_sources(self, context.caller).boxed()
    }
}

impl LeaderCall for ListDeadLetterSourcesRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.list_sources_in(leader.shard, self).boxed()
    }
}

/// Without a target each message goes back to the queue that it came from, if the caller may send
/// there.
impl ServiceOperation for StartRedriveRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.queue, Some([self.target.as_str()]))
    }

    fn audit(&self) -> Option<Audit> {
        let to = if self.target.is_empty() { "their sources" } else { self.target.as_str() };
        // A dry run changes nothing.
        (!self.dry_run).then(|| Audit::Change(format!("{} to {to}", self.queue)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.start_redrive(self, context.caller).boxed()
    }
}

impl LeaderCall for StartRedriveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.start_redrive_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for StopRedriveRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.queue)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.queue.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for StopRedriveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.stop_redrive_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for GetRedriveRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for GetRedriveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.get_redrive_in(leader.shard, self).boxed()
    }
}
