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
use tercet_proto::rpc::Rpc;

use super::operations::ServiceOperation;
use crate::service::cluster::problems::ShardProblemsRequest;
use crate::service::convert::SettleRequest;
use crate::service::leader::batching::Batch;
use crate::service::leader::leader_call::{LeaderCall, WithAuthor};
use crate::service::messages::delivery::ReturnMessagesRequest;
use crate::service::messages::notifications::SignRequest;
use crate::service::queues::admin::{FencedCreateQueue, GetAttributesRequest};
use crate::service::topics::admin::FencedCreateTopic;
use crate::service::topics::subscriptions::SubscriberRequest;

/// Collects the calls that one entry point of a node has to decode: gRPC, or forwarding between
/// nodes.
pub(crate) trait CallRegistry: Sized {
    /// A method of gRPC.
    fn public<C: ServiceOperation + Rpc>(&mut self) {}

    /// A call that nodes forward to a leader.
    fn forwarded<C: LeaderCall>(&mut self) {}

    /// A method that is forwarded as it is.
    fn at_leader<C: ServiceOperation + Rpc + LeaderCall>(&mut self) {
        self.public::<C>();
        self.forwarded::<C>();
    }

    /// As [`Self::at_leader`], for a method that is called for each message. A client may ask a
    /// follower to name the leader instead, which saves a hop.
    fn redirectable<C: ServiceOperation + Rpc + LeaderCall>(&mut self) {
        self.at_leader::<C>();
    }

    /// A method that is forwarded together with the identity of its caller.
    fn at_leader_with_author<C: ServiceOperation + Rpc>(&mut self)
    where
        WithAuthor<C>: LeaderCall,
    {
        self.public::<C>();
        self.forwarded::<WithAuthor<C>>();
    }
}

/// The list of all calls.
pub(crate) fn register_calls(registry: &mut impl CallRegistry) {
    registry.redirectable::<SendRequest>();
    registry.redirectable::<ReceiveRequest>();
    registry.redirectable::<AckRequest>();
    registry.redirectable::<ExtendRequest>();
    registry.redirectable::<ReleaseRequest>();
    registry.redirectable::<PublishRequest>();
    registry.at_leader::<ConfirmHalfRequest>();
    registry.at_leader::<TakeTransactionChecksRequest>();
    registry.public::<OpenSessionRequest>();
    registry.public::<LocateRequest>();

    registry.public::<CreateQueueRequest>();
    registry.at_leader::<ListQueuesRequest>();
    registry.at_leader::<GetQueueRequest>();
    registry.at_leader_with_author::<SetQueueAttributesRequest>();
    registry.at_leader::<DeleteQueueRequest>();
    registry.at_leader::<PurgeQueueRequest>();
    registry.at_leader_with_author::<PutScheduleRequest>();
    registry.at_leader::<ListSchedulesRequest>();
    registry.at_leader::<DeleteScheduleRequest>();
    registry.at_leader::<PauseScheduleRequest>();
    registry.at_leader::<RunScheduleRequest>();
    registry.at_leader::<MigrateQueueRequest>();
    registry.at_leader::<CancelMigrationRequest>();
    registry.at_leader::<GetMigrationRequest>();

    registry.public::<CreateTopicRequest>();
    registry.at_leader::<ListTopicsRequest>();
    registry.at_leader::<GetTopicRequest>();
    registry.at_leader::<SetTopicAttributesRequest>();
    registry.at_leader::<DeleteTopicRequest>();
    registry.at_leader_with_author::<SubscribeRequest>();
    registry.at_leader::<ListSubscriptionsRequest>();
    registry.at_leader::<GetSubscriptionRequest>();
    registry.at_leader_with_author::<SetSubscriptionRequest>();
    registry.at_leader_with_author::<UnsubscribeRequest>();

    registry.public::<PeekRequest>();
    registry.at_leader::<SearchRequest>();
    registry.at_leader::<ExplainRequest>();
    registry.at_leader::<FindMessageRequest>();
    registry.at_leader::<TailRequest>();
    registry.at_leader::<ListEventsRequest>();
    registry.at_leader::<InspectQueueRequest>();
    registry.at_leader::<ChangeMessagesRequest>();
    registry.at_leader::<RewindRequest>();
    registry.at_leader::<ListDeadLetterSourcesRequest>();
    registry.at_leader::<ListFlowsRequest>();
    registry.at_leader::<ChangeFlowsRequest>();
    registry.at_leader::<CutInflowRequest>();
    registry.at_leader_with_author::<StartRedriveRequest>();
    registry.at_leader::<StopRedriveRequest>();
    registry.at_leader::<GetRedriveRequest>();

    registry.public::<CreateKeyRequest>();
    registry.public::<ListKeysRequest>();
    registry.public::<RotateKeyRequest>();
    registry.public::<GrantKeyRequest>();
    registry.public::<UpdateKeyRequest>();
    registry.public::<CreateRoleRequest>();
    registry.public::<RotateDataKeyRequest>();
    registry.public::<RevokeKeyRequest>();
    registry.public::<UpdateRoleRequest>();
    registry.public::<SetQuotaRequest>();
    registry.public::<ListQuotasRequest>();
    registry.public::<DeleteQuotaRequest>();

    registry.public::<StatusRequest>();
    registry.public::<TransferLeaderRequest>();
    registry.public::<StateHashRequest>();
    registry.at_leader::<OutboxStatusRequest>();
    registry.at_leader::<QueuesRequest>();
    registry.public::<ListProblemsRequest>();
    registry.public::<GetSettingsRequest>();
    registry.at_leader::<AddMemberRequest>();
    registry.at_leader::<PromoteMemberRequest>();
    registry.at_leader::<RemoveMemberRequest>();
    registry.public::<AddShardRequest>();
    registry.public::<DrainRequest>();
    registry.public::<AcceptTimeRequest>();
    registry.public::<GiveUpNodesRequest>();
    registry.public::<RecoverShardRequest>();
    registry.public::<ReleaseShardRequest>();
    registry.public::<PauseWritesRequest>();
    registry.public::<ResumeWritesRequest>();

    registry.forwarded::<SettleRequest>();
    registry.forwarded::<Batch<SendRequest>>();
    registry.forwarded::<Batch<ReceiveRequest>>();
    registry.forwarded::<Batch<SettleRequest>>();
    registry.forwarded::<SignRequest>();
    registry.forwarded::<ShardProblemsRequest>();
    registry.forwarded::<FencedCreateQueue>();
    registry.forwarded::<GetAttributesRequest>();
    registry.forwarded::<ReturnMessagesRequest>();
    registry.forwarded::<FencedCreateTopic>();
    registry.forwarded::<SubscriberRequest>();
}
