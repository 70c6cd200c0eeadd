//! The calls about topics and subscriptions.

use futures::FutureExt as _;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::RequestMessage as _;
use tercet_queue_core::{NameKind, Refusal};
use tercet_queue_directory::Permission::{Manage, Read, Subscribe};

use crate::service::access::audit_log::Audit;
use crate::service::access::permissions::RequiredPermission;
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::convert::target_queues;
use crate::service::leader::forwarding::{at_leader, at_leader_as};
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::leader_call::{LeaderCall, WithAuthor};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::admin::refuse_existing;
use crate::service::queues::lists;
use crate::service::queues::name_matching::check_topic_exists;
use crate::service::topics::admin;
use crate::service::topics::subscriptions;

/// As for a queue, whoever may read a topic learns that it exists.
impl ServiceOperation for CreateTopicRequest {
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, CallContext { service, caller }: CallContext<'_>) -> impl Replying<Self> {
        Box::pin(async move {
            let needed = RequiredPermission::one(Manage, &self.topic);
            if !caller.has(&needed) {
                let lookup = check_topic_exists(service, &self.topic).await;
                refuse_existing(lookup, Refusal::TopicExists)?;
                caller.authorize(Self::NAME, &needed)?;
            }

            admin::create_topic(service, self).await
        })
    }
}

impl ServiceOperation for ListTopicsRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Manage, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::routing(
            Subscribe,
            &self.topic,
            self.subscription.iter().flat_map(target_queues),
        )
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        subscriptions::subscribe(context.service, self, context.caller).boxed()
    }
}

impl LeaderCall for WithAuthor<SubscribeRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.call.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::subscribe_in(leader, self).boxed()
    }
}

impl ServiceOperation for ListSubscriptionsRequest {
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Read, &self.topic)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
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
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::routing(
            Subscribe,
            &self.topic,
            self.subscription.iter().flat_map(target_queues),
        )
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_as(context.service, context.caller, self).boxed()
    }
}

impl LeaderCall for WithAuthor<SetSubscriptionRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.call.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::set_subscription_in(leader, self).boxed()
    }
}

impl ServiceOperation for UnsubscribeRequest {
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Subscribe, &self.topic)
    }

    fn audit(&self) -> Option<Audit> {
        Some(Audit::Change)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_as(context.service, context.caller, self).boxed()
    }
}

impl LeaderCall for WithAuthor<UnsubscribeRequest> {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.call.topic))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::unsubscribe_in(leader, self).boxed()
    }
}
