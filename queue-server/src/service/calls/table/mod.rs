//! Every call of the queue server.
//!
//! A request that clients may make implements `ServiceOperation`: the permission that it needs, its
//! audit entry, and what runs on the node that was called. A request that runs at the leader of a
//! shard implements `LeaderCall`: what runs there, and when it may be repeated.

mod access;
mod cluster;
mod history;
mod internal;
mod messages;
mod queues;
mod topics;

use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::*;

use super::forwarded_calls::{Handler, handler};
use crate::service::cluster::problems::ShardProblemsRequest;
use crate::service::convert::SettleRequest;
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::merging::Group;
use crate::service::messages::notifications::SignRequest;
use crate::service::messages::receive::ReturnMessagesRequest;
use crate::service::queues::admin::{FencedCreateQueue, GetAttributesRequest};
use crate::service::topics::admin::FencedCreateTopic;
use crate::service::topics::subscriptions::SubscriberRequest;

/// Each `LeaderCall`, so that a leader can decode it. The most frequent ones come first.
pub(super) static LEADER_CALLS: &[Handler] = &[
    handler::<SendRequest>(),
    handler::<ReceiveRequest>(),
    handler::<AckRequest>(),
    handler::<ExtendRequest>(),
    handler::<ReleaseRequest>(),
    handler::<SettleRequest>(),
    handler::<Group<SendRequest>>(),
    handler::<Group<ReceiveRequest>>(),
    handler::<Group<SettleRequest>>(),
    handler::<PublishRequest>(),
    handler::<SignRequest>(),
    handler::<ConfirmHalfRequest>(),
    handler::<TakeTransactionChecksRequest>(),
    handler::<ListQueuesRequest>(),
    handler::<GetQueueRequest>(),
    handler::<WithAuthor<SetQueueAttributesRequest>>(),
    handler::<DeleteQueueRequest>(),
    handler::<PurgeQueueRequest>(),
    handler::<WithAuthor<PutScheduleRequest>>(),
    handler::<ListSchedulesRequest>(),
    handler::<DeleteScheduleRequest>(),
    handler::<PauseScheduleRequest>(),
    handler::<RunScheduleRequest>(),
    handler::<MigrateQueueRequest>(),
    handler::<CancelMigrationRequest>(),
    handler::<GetMigrationRequest>(),
    handler::<ListTopicsRequest>(),
    handler::<GetTopicRequest>(),
    handler::<SetTopicAttributesRequest>(),
    handler::<DeleteTopicRequest>(),
    handler::<WithAuthor<SubscribeRequest>>(),
    handler::<ListSubscriptionsRequest>(),
    handler::<GetSubscriptionRequest>(),
    handler::<WithAuthor<SetSubscriptionRequest>>(),
    handler::<WithAuthor<UnsubscribeRequest>>(),
    handler::<SearchRequest>(),
    handler::<ExplainRequest>(),
    handler::<FindMessageRequest>(),
    handler::<TailRequest>(),
    handler::<ListEventsRequest>(),
    handler::<InspectQueueRequest>(),
    handler::<ChangeMessagesRequest>(),
    handler::<RewindRequest>(),
    handler::<ListDeadLetterSourcesRequest>(),
    handler::<ListFlowsRequest>(),
    handler::<ChangeFlowsRequest>(),
    handler::<CutInflowRequest>(),
    handler::<WithAuthor<StartRedriveRequest>>(),
    handler::<StopRedriveRequest>(),
    handler::<GetRedriveRequest>(),
    handler::<OutboxStatusRequest>(),
    handler::<QueuesRequest>(),
    handler::<ShardProblemsRequest>(),
    handler::<AddMemberRequest>(),
    handler::<PromoteMemberRequest>(),
    handler::<RemoveMemberRequest>(),
    handler::<FencedCreateQueue>(),
    handler::<GetAttributesRequest>(),
    handler::<ReturnMessagesRequest>(),
    handler::<FencedCreateTopic>(),
    handler::<SubscriberRequest>(),
];
