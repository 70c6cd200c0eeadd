//! The calls that only nodes make.

use bytes::Bytes;
use futures::FutureExt as _;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::NameKind;

use crate::service::cluster::problems::{ShardProblemsRequest, shard_problems_in};
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::delivery;
use crate::service::messages::delivery::ReturnMessagesRequest;
use crate::service::messages::notifications::{SignRequest, sign_in};
use crate::service::parts::problem_list::ShardProblems;
use crate::service::queues::admin;
use crate::service::queues::admin::{FencedCreateQueue, GetAttributesRequest};
use crate::service::topics::admin::FencedCreateTopic;
use crate::service::topics::admin::create_topic_in;
use crate::service::topics::subscriptions;
use crate::service::topics::subscriptions::SubscriberRequest;

impl RequestMessage for FencedCreateQueue {
    type Reply = CreateQueueReply;

    const NAME: &'static str = "FencedCreateQueue";
}

impl LeaderCall for FencedCreateQueue {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::create_queue_in(leader, self).boxed()
    }
}

impl RequestMessage for ShardProblemsRequest {
    type Reply = ShardProblems;

    const NAME: &'static str = "ShardProblemsRequest";
}

impl LeaderCall for ShardProblemsRequest {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        shard_problems_in(leader).boxed()
    }
}

impl RequestMessage for GetAttributesRequest {
    type Reply = QueueAttributes;

    const NAME: &'static str = "GetAttributesRequest";
}

impl LeaderCall for GetAttributesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        admin::get_attributes_in(leader, self).boxed()
    }
}

impl RequestMessage for ReturnMessagesRequest {
    type Reply = ();

    const NAME: &'static str = "ReturnMessagesRequest";
}

impl LeaderCall for ReturnMessagesRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        delivery::return_messages_in(leader, self).boxed()
    }
}

impl RequestMessage for FencedCreateTopic {
    type Reply = CreateTopicReply;

    const NAME: &'static str = "FencedCreateTopic";
}

impl LeaderCall for FencedCreateTopic {
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        create_topic_in(leader, self).boxed()
    }
}

impl RequestMessage for SubscriberRequest {
    type Reply = String;

    const NAME: &'static str = "SubscriberRequest";
}

impl LeaderCall for SubscriberRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        subscriptions::answer_subscriber_in(leader, self).boxed()
    }
}

impl RequestMessage for SignRequest {
    type Reply = Bytes;

    const NAME: &'static str = "SignRequest";
}

impl LeaderCall for SignRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        sign_in(leader, self).boxed()
    }
}
