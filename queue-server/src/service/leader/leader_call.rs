//! The requests that run at the leader of a shard, with and without their types.
//!
//! Routing, forwarding and retries see only an [`AnyCall`], so they are compiled once and not for
//! each type of request.

use std::any::Any;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tercet_machine::ShardId;
use tercet_proto::Message;
use tercet_proto::queue::v1::RequestId;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::NameKind;

use crate::service::access::author::Author;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::peer_calls::encode_call;
use crate::service::{ServiceError, ServiceResult};

/// The future of the reply to a request of type `R`. Without the box, each caller's future would be
/// as large as the largest operation.
pub(crate) type ReplyFuture<'a, R> = BoxFuture<'a, ServiceResult<<R as RequestMessage>::Reply>>;

/// A request that runs at the leader of a shard. It must be in the list of `register_calls`.
pub(crate) trait LeaderCall: RequestMessage {
    /// The queue or topic that selects the shard. Without one, the caller names the shard.
    fn target(&self) -> Option<(NameKind, &str)> {
        None
    }

    /// How long the request may block at the leader, as in a long poll.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Subtracts the time that an attempt has `waited` from the wait of the next attempt.
    fn shorten_wait(&mut self, _waited: Duration) {}

    /// Whether a call without a request id may be sent again although it may have been applied.
    ///
    /// The first attempt may arrive long after the second has succeeded. So this is false for a
    /// call that sets a value: it would undo the caller's later changes.
    fn is_idempotent(&self) -> bool {
        false
    }

    /// Runs the request on this node, which leads its shard.
    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self>;

    /// As [`Self::run_at_leader`], but keeps the call, so that it can be retried at another node.
    fn attempt_at_leader(
        &self,
        leader: ShardLeader<'_>,
    ) -> impl Future<Output = ServiceResult<Self::Reply>> + Send {
        self.clone().run_at_leader(leader)
    }
}

/// A [`LeaderCall`] of any type.
pub(in crate::service) trait AnyCall: Send + Sync {
    fn target(&self) -> Option<(NameKind, &str)>;

    fn request_id(&self) -> Option<RequestId>;

    fn wait(&self) -> Duration;

    fn shorten_wait(&mut self, waited: Duration);

    /// Whether the call may be sent again although it may have been applied.
    fn is_repeatable(&self) -> bool;

    fn encode(&self, shard: ShardId) -> Bytes;

    fn run_here<'a>(&'a self, leader: ShardLeader<'a>) -> BoxFuture<'a, ServiceResult<AnyReply>>;
}

impl<C: LeaderCall> AnyCall for C {
    fn target(&self) -> Option<(NameKind, &str)> {
        LeaderCall::target(self)
    }

    fn request_id(&self) -> Option<RequestId> {
        RequestMessage::request_id(self)
    }

    fn wait(&self) -> Duration {
        LeaderCall::wait(self)
    }

    fn shorten_wait(&mut self, waited: Duration) {
        LeaderCall::shorten_wait(self, waited);
    }

    fn is_repeatable(&self) -> bool {
        RequestMessage::request_id(self).is_some() || self.is_idempotent()
    }

    fn encode(&self, shard: ShardId) -> Bytes {
        encode_call(C::NAME, shard, self)
    }

    fn run_here<'a>(&'a self, leader: ShardLeader<'a>) -> BoxFuture<'a, ServiceResult<AnyReply>> {
        let reply = self.attempt_at_leader(leader);
        Box::pin(async move { Ok(AnyReply::Local(Box::new(reply.await?))) })
    }
}

/// The reply to an [`AnyCall`].
pub(in crate::service) enum AnyReply {
    /// From this node. It is never encoded.
    Local(Box<dyn Any + Send>),
    /// From another node.
    Encoded(Bytes),
}

impl AnyReply {
    /// The reply to a call of type `C`. If it does not decode, the call's outcome is unknown.
    pub(super) fn of<C: LeaderCall>(self) -> ServiceResult<C::Reply> {
        match self {
            Self::Local(reply) => Ok(*reply.downcast().expect("a call returns its own reply")),
            Self::Encoded(reply) => Message::decode(reply).map_err(ServiceError::unknown),
        }
    }
}

/// A call together with its caller, whom a flow records as its creator. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(crate) struct WithAuthor<C: Message + Default> {
    #[prost(message, required, tag = "1")]
    pub(in crate::service) call: C,
    #[prost(message, required, tag = "2")]
    pub(in crate::service) author: Author,
}

impl<C: RequestMessage> RequestMessage for WithAuthor<C> {
    type Reply = C::Reply;

    const NAME: &'static str = C::NAME;

    fn request_id(&self) -> Option<RequestId> {
        self.call.request_id()
    }
}
