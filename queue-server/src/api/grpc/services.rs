//! The gRPC services: each rpc is one operation of the queue service.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tercet_proto::admin::v1::admin_server::Admin;
use tercet_proto::admin::v1::backups_server::Backups;
use tercet_proto::admin::v1::keys_server::Keys;
use tercet_proto::admin::v1::members_server::Members;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::history_server::History;
use tercet_proto::queue::v1::migrations_server::Migrations;
use tercet_proto::queue::v1::partitions_server::Partitions;
use tercet_proto::queue::v1::queue_server::Queue;
use tercet_proto::queue::v1::topics_server::Topics;
use tercet_proto::queue::v1::*;
use tonic::{Request, Response, Status, Streaming};

use super::authentication::{caller_of, response_budget};
use super::long_calls::LongCalls;
use super::{consume, exchange};
use crate::api::limits::MAX_GRPC_LONG_CALLS;
use crate::service::QueueService;

/// All services of a node.
#[derive(Clone)]
pub(super) struct GrpcServices {
    service: QueueService,
    long_calls: LongCalls,
}

impl GrpcServices {
    pub(super) fn new(service: QueueService) -> Self {
        Self { service, long_calls: LongCalls::new(MAX_GRPC_LONG_CALLS) }
    }
}

/// Implements a gRPC service. Each block names a method of [`QueueService`] and lists the rpcs that
/// are passed to that method. Rpcs with a handwritten body follow `=>`.
macro_rules! rpcs {
    (
        $trait:ident
        $($method:ident { $($rpc:ident($request:ident) -> $reply:ident;)* })*
        $(=> { $($others:tt)* })?
    ) => {
        #[tonic::async_trait]
        impl $trait for GrpcServices {
            $($(async fn $rpc(
                &self,
                request: Request<$request>,
            ) -> Result<Response<$reply>, Status> {
                let caller = caller_of(&request)?;
                let reply = self.service.$method(&caller, request.into_inner()).await?;
                Ok(Response::new(reply))
            })*)*

            $($($others)*)?
        }
    };
}

rpcs! { Queue
    call {
        locate(LocateRequest) -> LocateReply;
        create_queue(CreateQueueRequest) -> CreateQueueReply;
        list_queues(ListQueuesRequest) -> ListQueuesReply;
        get_queue(GetQueueRequest) -> GetQueueReply;
        set_queue_attributes(SetQueueAttributesRequest) -> SetQueueAttributesReply;
        delete_queue(DeleteQueueRequest) -> DeleteQueueReply;
        purge_queue(PurgeQueueRequest) -> PurgeQueueReply;
        peek(PeekRequest) -> PeekReply;
        confirm_half(ConfirmHalfRequest) -> ConfirmHalfReply;
        take_transaction_checks(TakeTransactionChecksRequest) -> TakeTransactionChecksReply;
    }
    // These calls are not forwarded to the leader, because that would add a hop for each message.
    // Clients connect to the leaders of their queues instead.
    call_leader {
        send(SendRequest) -> SendReply;
        ack(AckRequest) -> AckReply;
        extend(ExtendRequest) -> ExtendReply;
        release(ReleaseRequest) -> ReleaseReply;
        settle(SettleRequest) -> SettleReply;
    }
    open_session { open_session(OpenSessionRequest) -> OpenSessionReply; }
    => {
        async fn receive(
            &self,
            request: Request<ReceiveRequest>,
        ) -> Result<Response<ReceiveReply>, Status> {
            let caller = caller_of(&request)?;
            // The call counts toward the limit of long calls until this guard is dropped.
            let _call = self.long_calls.begin(request.extensions().get())?;
            let reply = self.service.call_leader(&caller, request.into_inner()).await?;
            Ok(Response::new(reply))
        }

        type ConsumeStream = BoxStream<'static, Result<ConsumeReply, Status>>;

        async fn consume(
            &self,
            request: Request<Streaming<ConsumeRequest>>,
        ) -> Result<Response<Self::ConsumeStream>, Status> {
            let (caller, budget) = (caller_of(&request)?, response_budget(&request)?);
            let call = self.long_calls.begin(request.extensions().get())?;
            let service = self.service.clone();
            let replies = consume::consume(service, caller, &budget, request.into_inner()).await?;
            let replies = replies.map(move |reply| {
                // The closure owns the `LongCall`, so the call counts until the stream is dropped.
                let _call = &call;
                reply
            });
            Ok(Response::new(replies.boxed()))
        }

        type ExchangeStream = BoxStream<'static, Result<ExchangeReply, Status>>;

        async fn exchange(
            &self,
            request: Request<Streaming<ExchangeRequest>>,
        ) -> Result<Response<Self::ExchangeStream>, Status> {
            let client = exchange::StreamClient {
                service: self.service.clone(),
                caller: caller_of(&request)?,
                long_calls: self.long_calls.clone(),
                connection: request.extensions().get().cloned(),
            };
            let budget = response_budget(&request)?;
            Ok(Response::new(exchange::exchange(client, &budget, request.into_inner())))
        }
    }
}

rpcs! { Topics
    call {
        create_topic(CreateTopicRequest) -> CreateTopicReply;
        list_topics(ListTopicsRequest) -> ListTopicsReply;
        get_topic(GetTopicRequest) -> GetTopicReply;
        set_topic_attributes(SetTopicAttributesRequest) -> SetTopicAttributesReply;
        delete_topic(DeleteTopicRequest) -> DeleteTopicReply;
        subscribe(SubscribeRequest) -> SubscribeReply;
        list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsReply;
        get_subscription(GetSubscriptionRequest) -> GetSubscriptionReply;
        set_subscription(SetSubscriptionRequest) -> SetSubscriptionReply;
        unsubscribe(UnsubscribeRequest) -> UnsubscribeReply;
    }
    call_leader { publish(PublishRequest) -> PublishReply; }
}

rpcs! { History
    call {
        search(SearchRequest) -> SearchReply;
        explain(ExplainRequest) -> ExplainReply;
        list_events(ListEventsRequest) -> ListEventsReply;
        rewind(RewindRequest) -> RewindReply;
        list_dead_letter_sources(ListDeadLetterSourcesRequest) -> ListDeadLetterSourcesReply;
        start_redrive(StartRedriveRequest) -> StartRedriveReply;
        stop_redrive(StopRedriveRequest) -> StopRedriveReply;
        get_redrive(GetRedriveRequest) -> GetRedriveReply;
    }
}

rpcs! { Migrations
    call {
        migrate_queue(MigrateQueueRequest) -> MigrateQueueReply;
        cancel_migration(CancelMigrationRequest) -> CancelMigrationReply;
        get_migration(GetMigrationRequest) -> GetMigrationReply;
    }
}

rpcs! { Partitions
    call {
        scale_queue(ScaleQueueRequest) -> ScaleQueueReply;
        find_ready(FindReadyRequest) -> FindReadyReply;
    }
}

rpcs! { Keys
    call {
        create_key(CreateKeyRequest) -> CreateKeyReply;
        list_keys(ListKeysRequest) -> ListKeysReply;
        rotate_key(RotateKeyRequest) -> RotateKeyReply;
        grant_key(GrantKeyRequest) -> GrantKeyReply;
        revoke_key(RevokeKeyRequest) -> RevokeKeyReply;
    }
}

rpcs! { Admin
    call {
        status(StatusRequest) -> StatusReply;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderReply;
        state_hash(StateHashRequest) -> StateHashReply;
        outbox_status(OutboxStatusRequest) -> OutboxStatusReply;
        queues(QueuesRequest) -> QueuesReply;
    }
}

rpcs! { Members
    call {
        add_member(AddMemberRequest) -> AddMemberReply;
        promote_member(PromoteMemberRequest) -> PromoteMemberReply;
        remove_member(RemoveMemberRequest) -> RemoveMemberReply;
        drain(DrainRequest) -> DrainReply;
    }
}

rpcs! { Backups
    call {
        pause_writes(PauseWritesRequest) -> PauseWritesReply;
        resume_writes(ResumeWritesRequest) -> ResumeWritesReply;
    }
    => {
        type BackupStream = BoxStream<'static, Result<BackupPart, Status>>;

        async fn backup(
            &self,
            request: Request<BackupRequest>,
        ) -> Result<Response<Self::BackupStream>, Status> {
            let caller = caller_of(&request)?;
            let parts = self.service.call(&caller, request.into_inner()).await?;
            Ok(Response::new(parts.map(|part| part.map_err(Status::from)).boxed()))
        }
    }
}
