//! Every call of the queue server, in one table.
//!
//! ```text
//!  rpc(Request) -> Reply [in Stream] [by entry] {   the method in the .proto file
//!      needs(..)     the permission, the audit entry and the request id; see `requests!`
//!      run(method)   the method that runs on the node that was called; see `operations!`
//!      leader(..)    the method that runs on the leader; see `leader_calls!`
//!  }
//! ```
//! `entry` is the method of `GrpcServices` that passes the rpc on, by default `call`. With
//! `call_leader` a follower redirects the client, which saves a hop for each message. A call without
//! `needs` or `run` implements that trait by hand, in `permissions` or `operations`.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tercet_proto::Message as _;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::{self as wire, *};
use tercet_proto::traces::TRACEPARENT;
use tercet_queue_core::{NameKind, QueueMachine};
use tercet_queue_directory::Permission::{Manage, Read, Receive, Send};
use tercet_replica::RaftGroup;
use tercet_telemetry::AuditKind;

use super::forwarding::{
    ForwardedCall, LEADER_TIMEOUT, LeaderCall, MEMBER_CHANGE_TIMEOUT, NODE_STATUS, NamedCall,
    REWIND_TIMEOUT, decode_and_run, encode_reply,
};
use super::macros::{implement_calls, leader_calls, operations, permission, requests, subject};
use super::operations::ServiceOperation;
use super::request_ids::{contents, set_owner};
use crate::service::access::permissions::{
    ALL, RequiredPermission, ServiceRequest, dead_letter_queue,
};
use crate::service::convert::target_queues;
use crate::service::messages::by_id::CHANGE_TIMEOUT;
use crate::service::messages::receive::ReturnMessagesRequest;
use crate::service::queues::admin::{FencedCreateQueue, GetAttributesRequest};
use crate::service::quotas::monitor::QUOTA_USAGE;
use crate::service::topics::{FencedCreateTopic, SubscriberRequest};
use crate::service::{Caller, QueueService, ServiceError, ServiceResult};

/// Passes the table to the macro `$consumer`.
#[rustfmt::skip]
macro_rules! calls { ($consumer:ident) => { $consumer! {
    Queue {
        locate(LocateRequest) -> LocateReply {
            run(locate)
        }
        create_queue(CreateQueueRequest) -> CreateQueueReply {
            needs(Manage on queue and Send to dead_letter_queue of attributes, audit, id all)
            run(create_queue)
        }
        list_queues(ListQueuesRequest) -> ListQueuesReply {
            needs(AnyKey on)
            run(list_queues for caller)
            leader(list_queues_in, idempotent |_| true)
        }
        get_queue(GetQueueRequest) -> GetQueueReply {
            needs(Read on queue)
            run(at_leader)
            leader(get_queue_in on Queue queue, idempotent |_| true)
        }
        set_queue_attributes(SetQueueAttributesRequest) -> SetQueueAttributesReply {
            needs(Manage on queue and Send to dead_letter_queue of attributes, audit, id all)
            run(at_leader)
            leader(set_queue_in on Queue queue, id request)
        }
        delete_queue(DeleteQueueRequest) -> DeleteQueueReply {
            needs(Manage on queue, audit, id all)
            run(delete_queue)
            leader(delete_queue_in on Queue queue, id request)
        }
        purge_queue(PurgeQueueRequest) -> PurgeQueueReply {
            needs(Manage on queue, audit, id all)
            run(at_leader)
            leader(purge_queue_in on Queue queue, id request)
        }
        peek(PeekRequest) -> PeekReply {
            needs(Manage on queue, audit, as Read)
            run(peek)
        }
        confirm_half(ConfirmHalfRequest) -> ConfirmHalfReply {
            needs(Send on queue, id all)
            run(at_leader)
            leader(confirm_half_in on Queue queue, id request)
        }
        take_transaction_checks(TakeTransactionChecksRequest) -> TakeTransactionChecksReply {
            needs(Send on queue, id all_but_wait)
            leader(take_transaction_checks_in on Queue queue, id request, wait |call| {
                Duration::from_millis(call.wait_ms.into())
            }, shorten |call, waited_ms| call.wait_ms = call.wait_ms.saturating_sub(waited_ms))
        }
        send(SendRequest) -> SendReply by call_leader {
            needs(Send on queue, id messages)
            run(at_leader)
            leader(send_in on Queue queue, id request, idempotent |call| !call.idempotency_key.is_empty())
        }
        ack(AckRequest) -> AckReply by call_leader {
            needs(Receive on queue, id all)
            run(at_leader)
            leader(ack_in on Queue queue, id request)
        }
        extend(ExtendRequest) -> ExtendReply by call_leader {
            needs(Receive on queue, id all)
            run(at_leader)
            leader(extend_in on Queue queue, id request)
        }
        release(ReleaseRequest) -> ReleaseReply by call_leader {
            needs(Receive on queue, id all)
            run(at_leader)
            leader(release_in on Queue queue, id request)
        }
        settle(SettleRequest) -> SettleReply by call_leader {
            needs(Receive on queue, id all)
            run(at_leader)
            leader(settle_in on Queue queue, id request)
        }
        open_session(OpenSessionRequest) -> OpenSessionReply by session_call {}
        receive(ReceiveRequest) -> ReceiveReply by long_call {
            needs(Receive on queue, id all_but_wait)
            leader(receive_in on Queue queue, id request, wait |call| {
                // The queue's default wait has the same upper limit.
                Duration::from_millis(call.wait_ms.unwrap_or(tercet_proto::limits::MAX_WAIT_MS).into())
            }, shorten |call, waited_ms| {
                // Only the leader knows the default wait. A poll that has used much of it waits no more.
                let has_waited = Duration::from_millis(waited_ms.into()) > LEADER_TIMEOUT;
                let left_ms = call.wait_ms.map(|wait_ms| wait_ms.saturating_sub(waited_ms));
                call.wait_ms = left_ms.or(has_waited.then_some(0));
                call.first_attempt = false;
            }, idempotent |_| {
                // A receive without a key is a new one. Nobody gets the messages of the lost answer; they
                // become visible when their leases end, as they do if the client polls again.
                true
            })
        }
        consume(Streaming<ConsumeRequest>) -> ConsumeReply in ConsumeStream by not_by_tonic {}
        exchange(Streaming<ExchangeRequest>) -> ExchangeReply in ExchangeStream by not_by_tonic {}
    }

    Topics {
        create_topic(CreateTopicRequest) -> CreateTopicReply {
            needs(Manage on topic, audit, id all)
            run(create_topic)
        }
        list_topics(ListTopicsRequest) -> ListTopicsReply {
            needs(AnyKey on)
            run(list_topics for caller)
            leader(list_topics_in, idempotent |_| true)
        }
        get_topic(GetTopicRequest) -> GetTopicReply {
            needs(Read on topic)
            run(at_leader)
            leader(get_topic_in on Topic topic, idempotent |_| true)
        }
        set_topic_attributes(SetTopicAttributesRequest) -> SetTopicAttributesReply {
            needs(Manage on topic, audit, id all)
            run(at_leader)
            leader(set_topic_in on Topic topic, id request)
        }
        delete_topic(DeleteTopicRequest) -> DeleteTopicReply {
            needs(Manage on topic, audit, id all)
            run(at_leader)
            leader(delete_topic_in on Topic topic, id request)
        }
        subscribe(SubscribeRequest) -> SubscribeReply {
            needs(Manage on topic and Send to target_queues of subscription, audit "{} of {}" name topic,
                id all)
            run(at_leader)
            leader(subscribe_in on Topic topic, id request)
        }
        list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsReply {
            needs(Read on topic)
            run(list_subscriptions for caller)
            leader(list_subscriptions_in on Topic topic, idempotent |_| true)
        }
        get_subscription(GetSubscriptionRequest) -> GetSubscriptionReply {
            needs(Read on topic)
            run(get_subscription for caller)
            leader(get_subscription_in on Topic topic, idempotent |_| true)
        }
        set_subscription(SetSubscriptionRequest) -> SetSubscriptionReply {
            needs(Manage on topic and Send to target_queues of subscription, audit "{} of {}" name topic,
                id all)
            run(at_leader)
            leader(set_subscription_in on Topic topic, id request)
        }
        unsubscribe(UnsubscribeRequest) -> UnsubscribeReply {
            needs(Manage on topic, audit "{} of {}" name topic, id all)
            run(at_leader)
            leader(unsubscribe_in on Topic topic, id request)
        }
        publish(PublishRequest) -> PublishReply by call_leader {
            needs(Send on topic, id messages)
            run(at_leader)
            leader(publish_in on Topic topic, id request, idempotent |call| !call.idempotency_key.is_empty())
        }
    }

    History {
        search(SearchRequest) -> SearchReply {
            needs(Manage on queue, audit, as Read)
            run(search)
            leader(search_in on Queue queue, idempotent |_| true)
        }
        explain(ExplainRequest) -> ExplainReply {
            needs(Manage on queue, audit, as Read)
            run(at_leader)
            leader(explain_in on Queue queue, idempotent |_| true)
        }
        list_events(ListEventsRequest) -> ListEventsReply {
            needs(Read on queue)
            run(at_leader)
            leader(list_events_in on Queue queue, idempotent |_| true)
        }
        inspect_queue(InspectQueueRequest) -> InspectQueueReply {
            needs(Manage on queue)
            run(at_leader)
            leader(inspect_queue_in on Queue queue, idempotent |_| true)
        }
        change_messages(ChangeMessagesRequest) -> ChangeMessagesReply {
            run(change_messages for caller)
            leader(change_messages_in on Queue queue, wait |_| CHANGE_TIMEOUT)
        }
        rewind(RewindRequest) -> RewindReply {
            needs(Manage on queue, audit, id all)
            run(at_leader)
            leader(rewind_in on Queue queue, id request, wait |_| REWIND_TIMEOUT)
        }
        list_dead_letter_sources(ListDeadLetterSourcesRequest) -> ListDeadLetterSourcesReply {
            needs(Read on queue)
            run(list_dead_letter_sources for caller)
            leader(list_sources_in, idempotent |_| true)
        }
        start_redrive(StartRedriveRequest) -> StartRedriveReply {
            run(start_redrive for caller)
            leader(start_redrive_in on Queue queue, id request)
        }
        stop_redrive(StopRedriveRequest) -> StopRedriveReply {
            needs(Manage on queue, audit, id all)
            run(at_leader)
            leader(stop_redrive_in on Queue queue, id request)
        }
        get_redrive(GetRedriveRequest) -> GetRedriveReply {
            needs(Read on queue)
            run(at_leader)
            leader(get_redrive_in on Queue queue, idempotent |_| true)
        }
    }

    Schedules {
        put_schedule(PutScheduleRequest) -> PutScheduleReply {
            run(at_leader)
            leader(put_schedule_in on Queue queue, idempotent |_| true)
        }
        list_schedules(ListSchedulesRequest) -> ListSchedulesReply {
            needs(Manage on queue)
            run(at_leader)
            leader(list_schedules_in on Queue queue, idempotent |_| true)
        }
        delete_schedule(DeleteScheduleRequest) -> DeleteScheduleReply {
            needs(Manage on queue, audit "{} of {}" name queue)
            run(at_leader)
            leader(delete_schedule_in on Queue queue)
        }
    }

    Migrations {
        migrate_queue(MigrateQueueRequest) -> MigrateQueueReply {
            needs(Manage on, audit "{} to shard {}" queue shard, id all)
            run(migrate_queue)
            leader(migrate_queue_in on Queue queue, id request)
        }
        cancel_migration(CancelMigrationRequest) -> CancelMigrationReply {
            needs(Manage on, audit "{}" queue, id all)
            run(at_leader)
            leader(cancel_migration_in on Queue queue, id request)
        }
        get_migration(GetMigrationRequest) -> GetMigrationReply {
            needs(Read on queue)
            run(get_migration)
            leader(get_migration_in, idempotent |_| true)
        }
    }

    Keys {
        create_key(CreateKeyRequest) -> CreateKeyReply {
            needs(Manage on, audit "a new key")
        }
        list_keys(ListKeysRequest) -> ListKeysReply {
            needs(Manage on)
            run(list_keys)
        }
        rotate_key(RotateKeyRequest) -> RotateKeyReply {
            needs(Manage on, audit "key {}" id)
            run(rotate_key)
        }
        grant_key(GrantKeyRequest) -> GrantKeyReply {
            needs(Manage on, audit "key {}" id)
            run(grant_key)
        }
        update_key(UpdateKeyRequest) -> UpdateKeyReply {
            needs(Manage on, audit "key {}" id)
            run(update_key)
        }
        revoke_key(RevokeKeyRequest) -> RevokeKeyReply {
            needs(Manage on, audit "key {}" id)
            run(revoke_key)
        }
    }

    Quotas {
        set_quota(SetQuotaRequest) -> SetQuotaReply {
            run(set_quota)
        }
        list_quotas(ListQuotasRequest) -> ListQuotasReply {
            needs(AnyKey on)
            run(list_quotas for caller)
        }
        delete_quota(DeleteQuotaRequest) -> DeleteQuotaReply {
            needs(Manage on, audit "{}" pattern)
            run(delete_quota)
        }
    }
    Admin {
        status(StatusRequest) -> StatusReply {}
        transfer_leader(TransferLeaderRequest) -> TransferLeaderReply {
            needs(Manage on, audit "shard {} to {}" shard to)
            run(transfer_leader)
        }
        state_hash(StateHashRequest) -> StateHashReply {
            needs(Manage on)
            run(state_hash)
        }
        outbox_status(OutboxStatusRequest) -> OutboxStatusReply {
            needs(Read on)
            run(outbox_status)
            leader(outbox_status_in)
        }
        queues(QueuesRequest) -> QueuesReply {
            needs(Read on)
            run(queue_overview)
            leader(queue_overview_in)
        }
    }

    Members {
        add_member(AddMemberRequest) -> AddMemberReply {
            needs(Manage on, audit "shard {} node {} at {}" shard node grpc)
            run(add_member)
            leader(add_member_in, wait |_| MEMBER_CHANGE_TIMEOUT)
        }
        promote_member(PromoteMemberRequest) -> PromoteMemberReply {
            needs(Manage on, audit "shard {} node {}" shard node)
            run(promote_member)
            leader(promote_member_in, wait |_| MEMBER_CHANGE_TIMEOUT)
        }
        remove_member(RemoveMemberRequest) -> RemoveMemberReply {
            needs(Manage on, audit "shard {} node {}" shard node)
            run(remove_member)
            leader(remove_member_in, wait |_| MEMBER_CHANGE_TIMEOUT)
        }
        add_shard(AddShardRequest) -> AddShardReply {
            needs(Manage on, audit "shard {}" shard)
            run(add_shard)
        }
        drain(DrainRequest) -> DrainReply {
            needs(Manage on, audit "drained {}" drained)
            run(drain)
        }
    }

    Backups {
        pause_writes(PauseWritesRequest) -> PauseWritesReply {
            needs(Manage on, audit "shard {}" shard)
            run(pause_writes)
        }
        resume_writes(ResumeWritesRequest) -> ResumeWritesReply {
            needs(Manage on, audit "shard {}" shard)
            run(resume_writes)
        }
        backup(BackupRequest) -> BackupPart in BackupStream by backup_stream {}
    }

    // Calls that only nodes make.
    ;
    FencedCreateQueue -> CreateQueueReply: create_queue_in;
    GetAttributesRequest -> QueueAttributes: get_attributes_in on Queue queue, idempotent |_| true;
    ReturnMessagesRequest -> (): return_messages_in on Queue queue;
    FencedCreateTopic -> CreateTopicReply: create_topic_in;
    SubscriberRequest -> String: answer_subscriber_in on Topic topic, idempotent |_| true;
}}}

pub(crate) use calls;

calls!(implement_calls);
