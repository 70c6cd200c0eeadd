//! The requests that a client can send, and how each is sent. Macros implement [`RetryableRequest`]
//! for them. A request that changes state gets its id from a session (see [`SessionKind`]), so that
//! a retry is not applied twice.
//!
//! | macro | session | sent as | requests |
//! |---|---|---|---|
//! | unary | none | unary call | get, list, search |
//! | unary | `Poll` | unary call | receive, transaction checks |
//! | change | `Shared` | unary call | changes of queues, publish, confirm |
//! | multiplexed | `Shared` | multiplexed stream | send, ack, extend, release |
//!
//! A long poll does not use the multiplexed stream, because cancelling it must end the wait at the
//! node. Only a gRPC call of its own can be cancelled.

use std::time::Duration;

use tercet_proto::outcome::{self, Hint};
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::*;
use tokio::time::Instant;
use tonic::Status;

use crate::node::{Node, reply_before, with_deadline};
use crate::session::SessionKind;

/// A request that can be sent to any node, any number of times.
pub(crate) trait RetryableRequest: Clone + Send + Sync {
    /// The type of the reply.
    type Reply: Send;
    /// The kind of session that provides its request id. `None`: the request is safe to repeat
    /// without an id.
    const SESSION: Option<SessionKind> = None;
    /// Whether the request changes state. If so, an attempt without a reply has an unknown outcome.
    const IS_WRITE: bool = Self::SESSION.is_some();

    /// Sets the request id. Every request with a [`Self::SESSION`] implements it.
    fn set_request_id(&mut self, _: RequestId) {}

    /// Sets the remaining long-poll time.
    fn set_wait(&mut self, _remaining: Duration) {}

    /// Sends the request to `node` once. [`outcome::outcome_of`] reads from an error whether the
    /// request may have been applied.
    fn attempt(
        &self,
        node: &Node,
        until: Instant,
    ) -> impl Future<Output = Result<Self::Reply, Status>> + Send;
}

/// A request that is sent as a unary call. The items in braces override defaults of the trait.
macro_rules! unary {
    ($request:ident, $service:ident.$method:ident, $reply:ident $(, { $($items:tt)* })?) => {
        impl RetryableRequest for $request {
            type Reply = $reply;
            $($($items)*)?

            async fn attempt(&self, node: &Node, until: Instant) -> Result<$reply, Status> {
                let mut client = node.$service.clone();
                reply_before(client.$method(with_deadline(self.clone(), until)), until).await
            }
        }
    };
}

macro_rules! change {
    ($request:ident, $service:ident.$method:ident, $reply:ident) => {
        unary!($request, $service.$method, $reply, {
            const SESSION: Option<SessionKind> = Some(SessionKind::Shared);

            fn set_request_id(&mut self, request: RequestId) {
                self.request = Some(request);
            }
        });
    };
}

macro_rules! multiplexed {
    ($request:ident, $variant:ident, $reply:ident) => {
        impl RetryableRequest for $request {
            type Reply = $reply;
            const SESSION: Option<SessionKind> = Some(SessionKind::Shared);

            fn set_request_id(&mut self, request: RequestId) {
                self.request = Some(request);
            }

            async fn attempt(&self, node: &Node, until: Instant) -> Result<$reply, Status> {
                match node.exchange(Call::$variant(self.clone()), until).await? {
                    Reply::$variant(reply) => Ok(reply),
                    _ => Err(outcome::unknown(
                        "the reply does not match the type of the call",
                        Hint::default(),
                    )),
                }
            }
        }
    };
}

// Opening a session is a write, but it is safe to repeat: a session that is never used does no
// harm.
unary!(OpenSessionRequest, queues.open_session, OpenSessionReply);
unary!(LocateRequest, queues.locate, LocateReply);
unary!(ListQueuesRequest, queues.list_queues, ListQueuesReply);
unary!(GetQueueRequest, queues.get_queue, GetQueueReply);
unary!(PeekRequest, queues.peek, PeekReply);
unary!(SearchRequest, history.search, SearchReply);
unary!(ExplainRequest, history.explain, ExplainReply);
unary!(ListEventsRequest, history.list_events, ListEventsReply);
unary!(ListDeadLetterSourcesRequest, history.list_dead_letter_sources, ListDeadLetterSourcesReply);
unary!(GetMigrationRequest, migrations.get_migration, GetMigrationReply);
unary!(GetRedriveRequest, history.get_redrive, GetRedriveReply);
unary!(InspectQueueRequest, history.inspect_queue, InspectQueueReply);
unary!(ListSchedulesRequest, schedules.list_schedules, ListSchedulesReply);

unary!(ListTopicsRequest, topics.list_topics, ListTopicsReply);
unary!(GetTopicRequest, topics.get_topic, GetTopicReply);
unary!(ListSubscriptionsRequest, topics.list_subscriptions, ListSubscriptionsReply);
unary!(GetSubscriptionRequest, topics.get_subscription, GetSubscriptionReply);

change!(CreateQueueRequest, queues.create_queue, CreateQueueReply);
change!(SetQueueAttributesRequest, queues.set_queue_attributes, SetQueueAttributesReply);
change!(DeleteQueueRequest, queues.delete_queue, DeleteQueueReply);
change!(PurgeQueueRequest, queues.purge_queue, PurgeQueueReply);
change!(ConfirmHalfRequest, queues.confirm_half, ConfirmHalfReply);
change!(RewindRequest, history.rewind, RewindReply);
change!(StartRedriveRequest, history.start_redrive, StartRedriveReply);
change!(StopRedriveRequest, history.stop_redrive, StopRedriveReply);
change!(MigrateQueueRequest, migrations.migrate_queue, MigrateQueueReply);
change!(CancelMigrationRequest, migrations.cancel_migration, CancelMigrationReply);

change!(CreateTopicRequest, topics.create_topic, CreateTopicReply);
change!(SetTopicAttributesRequest, topics.set_topic_attributes, SetTopicAttributesReply);
change!(DeleteTopicRequest, topics.delete_topic, DeleteTopicReply);
change!(SubscribeRequest, topics.subscribe, SubscribeReply);
change!(SetSubscriptionRequest, topics.set_subscription, SetSubscriptionReply);
change!(UnsubscribeRequest, topics.unsubscribe, UnsubscribeReply);
change!(PublishRequest, topics.publish, PublishReply);

multiplexed!(SendRequest, Send, SendReply);
multiplexed!(AckRequest, Ack, AckReply);
multiplexed!(ExtendRequest, Extend, ExtendReply);
multiplexed!(ReleaseRequest, Release, ReleaseReply);

unary!(ReceiveRequest, queues.receive, ReceiveReply, {
    const SESSION: Option<SessionKind> = Some(SessionKind::Poll);

    fn set_request_id(&mut self, request: RequestId) {
        self.request = Some(request);
    }

    fn set_wait(&mut self, remaining: Duration) {
        self.wait_ms = Some(wait_ms(remaining));
    }
});

unary!(TakeTransactionChecksRequest, queues.take_transaction_checks, TakeTransactionChecksReply, {
    const SESSION: Option<SessionKind> = Some(SessionKind::Poll);

    fn set_request_id(&mut self, request: RequestId) {
        self.request = Some(request);
    }

    fn set_wait(&mut self, remaining: Duration) {
        self.wait_ms = wait_ms(remaining);
    }
});

unary!(ChangeMessagesRequest, history.change_messages, ChangeMessagesReply, {
    const IS_WRITE: bool = true;
});
unary!(PutScheduleRequest, schedules.put_schedule, PutScheduleReply, {
    const IS_WRITE: bool = true;
});
unary!(DeleteScheduleRequest, schedules.delete_schedule, DeleteScheduleReply, {
    const IS_WRITE: bool = true;
});

fn wait_ms(remaining: Duration) -> u32 {
    u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX)
}
