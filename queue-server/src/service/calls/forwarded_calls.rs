//! The calls that nodes forward to each other: their encoding, and the node that receives them.
//!
//! ```text
//!  call:   length, ForwardedCall,  request
//!  answer: length, ForwardedReply, reply (none after an error)
//! ```
//! Nodes authenticate each other by their certificates. The forwarding node has already authorized
//! the caller, and the request id identifies the caller to the shard.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::StatusReply;
use tercet_proto::outcome::{Outcome, failure_of, outcome_of, status_of};
use tercet_proto::queue::v1::Failure;
use tercet_proto::{Message, traces};
use tercet_replica::{ForwardedCallHandler, Leader, NoResponse, ShardError};
use tracing::Instrument as _;

use super::leader_call::{AnyCall, LeaderCall, LeaderContext};
use super::table::LEADER_CALLS;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::quotas::monitor::QUOTA_USAGE;
use crate::service::{QueueService, ServiceState};

/// The name of the forwarded call for a node's status.
const NODE_STATUS: &str = "StatusRequest";

/// The future of an encoded answer.
type AnswerFuture<'a> = BoxFuture<'a, ServiceResult<Bytes>>;

/// Starts the forwarded calls of one type.
pub(super) struct Handler {
    name: &'static str,
    start: fn(LeaderContext<'_>, Bytes) -> ServiceResult<AnswerFuture<'_>>,
}

pub(super) const fn handler<C: LeaderCall>() -> Handler {
    Handler { name: C::NAME, start: decode_and_start::<C> }
}

/// The future does not keep `request`, which shares its memory with other calls.
fn decode_and_start<C: LeaderCall>(
    leader: LeaderContext<'_>,
    request: Bytes,
) -> ServiceResult<AnswerFuture<'_>> {
    let reply = C::decode(request).map_err(ServiceError::not_applied)?.run_at_leader(leader);
    Ok(Box::pin(async move { Ok(encode_answer(&reply.await?)) }))
}

pub(super) fn find_handler(name: &str) -> Option<&'static Handler> {
    LEADER_CALLS.iter().find(|handler| handler.name == name)
}

/// Encodes a call for the leader of `shard`.
pub(super) fn encode_call(call: &dyn AnyCall, shard: ShardId) -> Bytes {
    call.encode_with_header(&ForwardedCall {
        name: call.name().to_owned(),
        shard: shard.0,
        traceparent: traces::traceparent().unwrap_or_default(),
    })
}

/// Encodes a message behind its header, which has a length prefix.
pub(super) fn with_header(header: &impl Message, message: &impl Message) -> Bytes {
    const PREFIX_BYTES: usize = 4;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + header.encoded_len() + message.encoded_len());
    let encoded = header.encode_length_delimited(&mut bytes).and(message.encode(&mut bytes));
    encoded.expect("a vector grows");
    bytes.into()
}

fn encode_answer(reply: &impl Message) -> Bytes {
    with_header(&ForwardedReply::default(), reply)
}

/// Returns the encoded reply in an answer, or the error that the other node has sent instead.
pub(super) fn decode_answer(mut answer: Bytes) -> ServiceResult<Bytes> {
    let header = ForwardedReply::decode_length_delimited(&mut answer);
    match header.map_err(ServiceError::unknown)?.error() {
        Some(error) => Err(error),
        None => Ok(answer),
    }
}

/// The error of a forwarded call that has no answer.
pub(super) fn unanswered(reason: NoResponse) -> ServiceError {
    if reason.is_lost() {
        ServiceError::unknown(reason)
    } else {
        ServiceError::NotLeader { leader: None }
    }
}

impl QueueService {
    /// Fetches the status of another node. Fails if that node does not respond in time.
    pub(crate) async fn status_of(
        &self,
        node: &Leader,
        time_limit: Duration,
    ) -> ServiceResult<StatusReply> {
        self.call_node(node, NODE_STATUS, &(), time_limit).await
    }

    /// Makes a call that is for a node and not for a shard.
    pub(in crate::service) async fn call_node<R: Message + Default>(
        &self,
        node: &Leader,
        name: &str,
        request: &impl Message,
        time_limit: Duration,
    ) -> ServiceResult<R> {
        let header = ForwardedCall { name: name.to_owned(), ..ForwardedCall::default() };
        let call = with_header(&header, request);
        let answer = self.node().replica().forward_call(node, call, time_limit).await;
        let answer = answer.map_err(|error| unanswered(error.into()))?;
        R::decode(decode_answer(answer)?).map_err(ServiceError::unknown)
    }
}

/// The header of a request that is forwarded to the leader.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ForwardedCall {
    /// Name of the request's type.
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    shard: u32,
    /// The W3C trace context. It is empty if the call is not traced.
    #[prost(string, tag = "4")]
    traceparent: String,
}

/// The header of the reply to a forwarded request. After an error no reply follows.
#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedReply {
    #[prost(message, optional, tag = "2")]
    failure: Option<Failure>,
    #[prost(bool, tag = "3")]
    is_not_leader: bool,
    #[prost(bool, tag = "4")]
    has_migrated: bool,
    #[prost(uint32, optional, tag = "5")]
    migrated_to: Option<u32>,
    #[prost(bool, tag = "6")]
    is_rate_limited: bool,
}

impl From<ServiceError> for ForwardedReply {
    fn from(error: ServiceError) -> Self {
        let migrated_to = if let ServiceError::Migrated { shard } = error { shard } else { None };
        Self {
            is_not_leader: matches!(error, ServiceError::NotLeader { .. }),
            has_migrated: matches!(error, ServiceError::Migrated { .. }),
            migrated_to,
            is_rate_limited: matches!(error, ServiceError::RateLimited { .. }),
            failure: Some(failure_of(&error.into())),
        }
    }
}

impl ForwardedReply {
    fn error(&self) -> Option<ServiceError> {
        let status = status_of(self.failure.as_ref()?);
        let text = status.message().to_owned();
        Some(match outcome_of(&status) {
            Outcome::NotApplied(hint) if self.is_not_leader => {
                ServiceError::NotLeader { leader: hint.leader }
            }
            Outcome::NotApplied(_) if self.has_migrated => {
                ServiceError::Migrated { shard: self.migrated_to }
            }
            Outcome::NotApplied(hint) if self.is_rate_limited => ServiceError::RateLimited {
                text,
                retry_after: hint.retry_after.unwrap_or_default(),
            },
            Outcome::Refused { number } => ServiceError::Refused { number, text },
            Outcome::NotApplied(hint) => ServiceError::NotApplied { text, hint },
            Outcome::Unknown(hint) => ServiceError::Unknown { text, hint },
        })
    }
}

/// Runs the calls that other nodes forward to this one. A call is cancelled when its caller is
/// gone.
pub(crate) struct ForwardedCalls(Weak<ServiceState>);

impl ForwardedCalls {
    pub(crate) fn new(service: &QueueService) -> Self {
        Self(std::sync::Arc::downgrade(&service.0))
    }

    async fn reply(&self, mut request: Bytes) -> ServiceResult<Bytes> {
        let stopping = || ServiceError::not_applied("the node is stopping");
        let service = QueueService(self.0.upgrade().ok_or_else(stopping)?);
        let _in_flight = service.node().shutdown().track();
        let call = ForwardedCall::decode_length_delimited(&mut request)
            .map_err(ServiceError::not_applied)?;
        let traceparent = Some(call.traceparent.as_str());
        let span = tercet_proto::remote_span!(traceparent, "queue.forwarded", otel.kind = "server");
        run(&service, &call, request).instrument(span).await
    }
}

/// Runs a call that another node has forwarded to this one. Returns the encoded answer.
async fn run(service: &QueueService, call: &ForwardedCall, request: Bytes) -> ServiceResult<Bytes> {
    match call.name.as_str() {
        NODE_STATUS => Ok(encode_answer(&service.status()?)),
        QUOTA_USAGE => {
            let report = Message::decode(request).map_err(ServiceError::not_applied)?;
            Ok(encode_answer(&service.add_usage(report)))
        }
        name => {
            let Some(handler) = find_handler(name) else {
                return Err(ServiceError::not_applied("this release does not support the call"));
            };
            let shard = service.node().shard(ShardId(call.shard));
            let shard = shard.ok_or(ServiceError::NotLeader { leader: None })?;
            if !shard.is_leader() {
                return Err(shard.leader().into());
            }
            (handler.start)(LeaderContext { service, shard: &shard }, request)?.await
        }
    }
}

impl ForwardedCallHandler for ForwardedCalls {
    fn run(&self, call: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        let encode_error = |error| with_header(&ForwardedReply::from(error), &());
        Box::pin(self.reply(call).map(move |reply| Ok(reply.unwrap_or_else(encode_error))))
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::Hint;
    use tercet_queue_core::Refusal;

    use super::*;
    use crate::service::ServiceRefusal;

    #[test]
    fn the_answer_of_a_leader_reaches_the_caller_unchanged() {
        let hint = Hint { shard: Some(3), ..Hint::default() };
        let leader = Some("b:1".to_owned());
        for error in [
            ServiceError::from(Refusal::QueueFull),
            ServiceRefusal::QueueNotFound.into(),
            ServiceError::NotLeader { leader },
            ServiceError::NotLeader { leader: None },
            ServiceError::Migrated { shard: None },
            ServiceError::Migrated { shard: Some(2) },
            ServiceError::NotApplied { text: "busy".to_owned(), hint },
            ServiceError::unknown("no answer"),
        ] {
            let bytes = ForwardedReply::from(error.clone()).encode_to_vec();
            let reply = ForwardedReply::decode(&bytes[..]).expect("the reply decodes");
            assert_eq!(reply.error(), Some(error));
        }
    }
}
