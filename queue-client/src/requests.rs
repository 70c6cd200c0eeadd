//! The requests that a client can send, and how each is sent. A request with a field for a request
//! id gets it from a session (see [`SessionKind`]), so that a retry is not applied twice.
//!
//! | session | sent as | requests |
//! |---|---|---|
//! | none | unary call | get, list, search |
//! | `Poll` | unary call | receive, transaction checks |
//! | `Shared` | unary call | changes of queues, publish, confirm |
//! | `Shared` | multiplexed stream | send, ack, extend, release (nack) |
//!
//! A long poll does not use the multiplexed stream, because cancelling it must end the wait at the
//! node. Only a gRPC call of its own can be cancelled.

use std::time::Duration;

use futures::future::BoxFuture;
use tercet_proto::outcome::{self, Hint};
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::{self, Rpc};
use tonic::Status;

use crate::error::Error;
use crate::node::Node;
use crate::retry_loop::{CallOptions, CallTarget, RetryableCall};
use crate::session::SessionKind;
use crate::state::ClientState;
use crate::timeouts::Deadlines;

/// A request that can be sent to any node, and again after a failure.
pub(crate) trait RetryableRequest: Rpc {
    /// See [`RetryableCall::session`].
    const SESSION: Option<SessionKind> =
        if Self::HAS_REQUEST_ID { Some(SessionKind::Shared) } else { None };
    /// See [`RetryableCall::is_write`].
    const IS_WRITE: bool = Self::SESSION.is_some();

    /// See [`RetryableCall::is_repeatable`]. Only a write without a request id needs it.
    fn is_repeatable(&self) -> bool {
        true
    }

    /// See [`RetryableCall::is_partly_refused`]. Only a write without a request id needs it.
    fn is_partly_refused(_reply: &Self::Reply) -> bool {
        false
    }

    /// Sets the remaining long-poll time.
    fn set_wait(&mut self, _remaining: Duration) {}

    /// Sends the request to `node` once.
    fn attempt(
        &self,
        node: &Node,
        deadlines: Deadlines,
    ) -> impl Future<Output = Result<Self::Reply, Status>> + Send {
        async move {
            let reply = node.call(Self::PATH, self.encode_to_vec().into(), deadlines).await?;
            rpc::decode(reply)
        }
    }
}

/// A request, and its reply once an attempt has succeeded.
struct PendingRequest<R: RetryableRequest> {
    request: R,
    reply: Option<R::Reply>,
}

impl<R: RetryableRequest> RetryableCall for PendingRequest<R> {
    fn session(&self) -> Option<SessionKind> {
        R::SESSION
    }

    fn is_write(&self) -> bool {
        R::IS_WRITE
    }

    fn is_repeatable(&self) -> bool {
        self.request.is_repeatable()
    }

    fn is_partly_refused(&self) -> bool {
        self.reply.as_ref().is_some_and(R::is_partly_refused)
    }

    fn set_request_id(&mut self, id: RequestId) {
        self.request.set_request_id(Some(id));
    }

    fn set_wait(&mut self, remaining: Duration) {
        self.request.set_wait(remaining);
    }

    fn attempt<'a>(
        &'a mut self,
        node: &'a Node,
        deadlines: Deadlines,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            self.reply = Some(self.request.attempt(node, deadlines).await?);
            Ok(())
        })
    }
}

impl ClientState {
    /// Sends a request until it has a reply, is refused, or the deadline passes.
    pub(crate) async fn request<R: RetryableRequest>(
        &self,
        request: R,
        target: CallTarget<'_>,
        options: CallOptions,
    ) -> Result<R::Reply, Error> {
        let mut pending = PendingRequest { request, reply: None };
        self.retry(&mut pending, target, options).await?;
        Ok(pending.reply.expect("a successful attempt stores its reply"))
    }
}

// Opening a session is a write, but it is safe to repeat: a session that is never used does no
// harm.
impl RetryableRequest for OpenSessionRequest {}
impl RetryableRequest for LocateRequest {}
impl RetryableRequest for ListQueuesRequest {}
impl RetryableRequest for GetQueueRequest {}
impl RetryableRequest for PeekRequest {}
impl RetryableRequest for SearchRequest {}
impl RetryableRequest for ExplainRequest {}
impl RetryableRequest for FindMessageRequest {}
impl RetryableRequest for TailRequest {}
impl RetryableRequest for ListEventsRequest {}
impl RetryableRequest for ListDeadLetterSourcesRequest {}
impl RetryableRequest for GetMigrationRequest {}
impl RetryableRequest for GetRedriveRequest {}
impl RetryableRequest for InspectQueueRequest {}
impl RetryableRequest for ListSchedulesRequest {}
impl RetryableRequest for ListTopicsRequest {}
impl RetryableRequest for GetTopicRequest {}
impl RetryableRequest for ListSubscriptionsRequest {}
impl RetryableRequest for GetSubscriptionRequest {}

impl RetryableRequest for CreateQueueRequest {}
impl RetryableRequest for SetQueueAttributesRequest {}
impl RetryableRequest for DeleteQueueRequest {}
impl RetryableRequest for PurgeQueueRequest {}
impl RetryableRequest for ConfirmHalfRequest {}
impl RetryableRequest for RewindRequest {}
impl RetryableRequest for StartRedriveRequest {}
impl RetryableRequest for StopRedriveRequest {}
impl RetryableRequest for MigrateQueueRequest {}
impl RetryableRequest for CancelMigrationRequest {}
impl RetryableRequest for PutScheduleRequest {}
impl RetryableRequest for DeleteScheduleRequest {}
impl RetryableRequest for PauseScheduleRequest {}
impl RetryableRequest for CreateTopicRequest {}
impl RetryableRequest for SetTopicAttributesRequest {}
impl RetryableRequest for DeleteTopicRequest {}
impl RetryableRequest for SubscribeRequest {}
impl RetryableRequest for SetSubscriptionRequest {}
impl RetryableRequest for UnsubscribeRequest {}
impl RetryableRequest for PublishRequest {}

impl RetryableRequest for ChangeMessagesRequest {
    const IS_WRITE: bool = true;

    /// After these changes a message lives on. A second copy of the call could end its next lease,
    /// or move it again.
    fn is_repeatable(&self) -> bool {
        !matches!(self.change(), MessageChange::Retry | MessageChange::Move)
    }

    fn is_partly_refused(reply: &ChangeMessagesReply) -> bool {
        reply.results.iter().any(|result| result.refusal != 0)
    }
}

impl RetryableRequest for RunScheduleRequest {
    const IS_WRITE: bool = true;
}

impl RetryableRequest for ReceiveRequest {
    const SESSION: Option<SessionKind> = Some(SessionKind::Poll);

    fn set_wait(&mut self, remaining: Duration) {
        self.wait_ms = Some(wait_ms(remaining));
    }
}

impl RetryableRequest for TakeTransactionChecksRequest {
    const SESSION: Option<SessionKind> = Some(SessionKind::Poll);

    fn set_wait(&mut self, remaining: Duration) {
        self.wait_ms = wait_ms(remaining);
    }
}

impl RetryableRequest for SendRequest {
    async fn attempt(&self, node: &Node, deadlines: Deadlines) -> Result<SendReply, Status> {
        match node.exchange(Call::Send(self.clone()), deadlines.attempt).await? {
            Reply::Send(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }
}

impl RetryableRequest for AckRequest {
    async fn attempt(&self, node: &Node, deadlines: Deadlines) -> Result<AckReply, Status> {
        match node.exchange(Call::Ack(self.clone()), deadlines.attempt).await? {
            Reply::Ack(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }
}

impl RetryableRequest for ExtendRequest {
    async fn attempt(&self, node: &Node, deadlines: Deadlines) -> Result<ExtendReply, Status> {
        match node.exchange(Call::Extend(self.clone()), deadlines.attempt).await? {
            Reply::Extend(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }
}

impl RetryableRequest for ReleaseRequest {
    async fn attempt(&self, node: &Node, deadlines: Deadlines) -> Result<ReleaseReply, Status> {
        match node.exchange(Call::Release(self.clone()), deadlines.attempt).await? {
            Reply::Release(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }
}

fn mismatched_reply() -> Status {
    outcome::unknown("the reply does not match the type of the call", Hint::default())
}

fn wait_ms(remaining: Duration) -> u32 {
    u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX)
}
