//! The calls about topics and subscriptions.

use futures::FutureExt as _;
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_directory::Permission::{Manage, Read};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::RequiredPermission;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::convert::target_queues;
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::lists;
use crate::service::topics::admin;
use crate::service::topics::subscriptions;

impl ServiceOperation for CreateTopicRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change(self.topic.clone()))
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        admin::create_topic(context.service, self).boxed()
    }
}

impl ServiceOperation for ListTopicsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        lists::list_topics(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for ListTopicsRequest {
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        lists::list_topics_in(leader, self).boxed()
    }
}

impl ServiceOperation for GetTopicRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for GetTopicRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::get_topic_in(leader, self).boxed()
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
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for SetTopicAttributesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::set_topic_in(leader, self).boxed()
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
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for DeleteTopicRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::delete_topic_in(leader, self).boxed()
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
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for SubscribeRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::subscribe_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListSubscriptionsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::list_subscriptions(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for ListSubscriptionsRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::list_subscriptions_in(leader, self).boxed()
    }
}

impl ServiceOperation for GetSubscriptionRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::get_subscription(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for GetSubscriptionRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::get_subscription_in(leader, self).boxed()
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
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for SetSubscriptionRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::set_subscription_in(leader, self).boxed()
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
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for UnsubscribeRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::unsubscribe_in(leader, self).boxed()
    }
}
