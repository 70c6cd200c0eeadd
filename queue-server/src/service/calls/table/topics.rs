//! The calls about topics and subscriptions.

use futures::FutureExt as _;
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission::{Manage, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::RequiredPermission;
use crate::service::calls::leader_call::{LeaderCall, LeaderContext};
use crate::service::calls::operations::{CallContext, ReplyFuture, ServiceOperation};
use crate::service::convert::target_queues;

impl ServiceOperation for CreateTopicRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.topic.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.create_topic(self).boxed()
    }
}

impl ServiceOperation for ListTopicsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.list_topics(self, context.caller).boxed()
    }
}

impl LeaderCall for ListTopicsRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.list_topics_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for GetTopicRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for GetTopicRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.get_topic_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for SetTopicAttributesRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.topic.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for SetTopicAttributesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.set_topic_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for DeleteTopicRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.topic.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for DeleteTopicRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.delete_topic_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for SubscribeRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.topic, self.subscription.as_ref().map(target_queues))
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("{} of {}", self.name, self.topic)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for SubscribeRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.subscribe_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for ListSubscriptionsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.list_subscriptions(self, context.caller).boxed()
    }
}

impl LeaderCall for ListSubscriptionsRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.list_subscriptions_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for GetSubscriptionRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.get_subscription(self, context.caller).boxed()
    }
}

impl LeaderCall for GetSubscriptionRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.get_subscription_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for SetSubscriptionRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::manage(&self.topic, self.subscription.as_ref().map(target_queues))
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("{} of {}", self.name, self.topic)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for SetSubscriptionRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.set_subscription_in(leader.shard, self).boxed()
    }
}

impl ServiceOperation for UnsubscribeRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(format!("{} of {}", self.name, self.topic)))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        context.service.at_leader(self).boxed()
    }
}

impl LeaderCall for UnsubscribeRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: LeaderContext<'_>) -> ReplyFuture<'_, Self> {
        leader.service.unsubscribe_in(leader.shard, self).boxed()
    }
}
