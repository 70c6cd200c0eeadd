//! The encoding of the calls that nodes forward to each other.
//!
//! ```text
//!  call:   length, ForwardedCall,  request
//!  answer: length, ForwardedReply, reply (none after an error)
//! ```
//! Nodes authenticate each other by their certificates. The forwarding node has already authorized
//! the caller, and the request id identifies the caller to the shard.

use std::time::Duration;

use bytes::Bytes;
use tercet_machine::ShardId;
use tercet_proto::outcome::{Outcome, failure_of, outcome_of, status_of};
use tercet_proto::queue::v1::Failure;
use tercet_proto::{Message, traces};
use tercet_replica::{Leader, NoResponse, RaftNode};
use tercet_telemetry::CallId;

use crate::service::error::{ServiceError, ServiceResult, ensure_upgraded};
use crate::service::parts::call_log::followed_call;

/// The name of the forwarded call for a node's status.
pub(in crate::service) const NODE_STATUS: &str = "StatusRequest";

/// Encodes a call for the leader of `shard`. `name` is that of the request's type.
pub(in crate::service) fn encode_call(
    name: &'static str,
    shard: ShardId,
    request: &impl Message,
) -> Bytes {
    let header = ForwardedCall {
        name: name.into(),
        shard: shard.0,
        traceparent: traces::traceparent().unwrap_or_default(),
        request_id: followed_call().map(CallId::text).unwrap_or_default(),
    };
    with_header(&header, request)
}

/// Takes the header off a call. Fails as not applied if the header is malformed, and refuses one
/// with an unknown field, as [`decode_request`] does.
pub(in crate::service) fn decode_header(call: &mut Bytes) -> ServiceResult<ForwardedCall> {
    let length = prost::decode_length_delimiter(&mut *call).map_err(ServiceError::not_applied)?;
    if length > call.len() {
        return Err(ServiceError::not_applied("the header of the call is incomplete"));
    }

    decode_request(call.split_to(length))
}

/// Decodes the request of a call. One with a field of a newer release is refused, because the
/// caller would be told of a success without that field's effect.
pub(in crate::service) fn decode_request<R: Message + Default>(bytes: Bytes) -> ServiceResult<R> {
    let length = bytes.len();
    let request = R::decode(bytes).map_err(ServiceError::not_applied)?;

    // The decoder skips unknown fields, which makes the request shorter than its bytes.
    ensure_upgraded(request.encoded_len() == length)?;
    Ok(request)
}

/// Encodes the answer to a call that has failed.
pub(in crate::service) fn encode_error(error: ServiceError) -> Bytes {
    with_header(&ForwardedReply::from(error), &())
}

/// Encodes a message behind its header, which has a length prefix.
fn with_header(header: &impl Message, message: &impl Message) -> Bytes {
    // The capacity is exact, because such a vector becomes `Bytes` without an allocation.
    let header_bytes = header.encoded_len();
    let prefix_bytes = prost::length_delimiter_len(header_bytes);
    let mut bytes = Vec::with_capacity(prefix_bytes + header_bytes + message.encoded_len());

    let encoded = header.encode_length_delimited(&mut bytes).and(message.encode(&mut bytes));
    encoded.expect("a vector grows");
    bytes.into()
}

/// Encodes the answer to a call that has succeeded.
pub(in crate::service) fn encode_answer(reply: &impl Message) -> Bytes {
    with_header(&ForwardedReply::default(), reply)
}

/// Returns the encoded reply in an answer, or the error that the other node has sent instead.
pub(in crate::service) fn decode_answer(mut answer: Bytes) -> ServiceResult<Bytes> {
    let header = ForwardedReply::decode_length_delimited(&mut answer);
    match header.map_err(ServiceError::unknown)?.error() {
        Some(error) => Err(error),
        None => Ok(answer),
    }
}

/// The error of a forwarded call that has no answer.
pub(in crate::service) fn unanswered(reason: NoResponse) -> ServiceError {
    if reason.is_lost() {
        ServiceError::unknown(reason)
    } else {
        ServiceError::NotLeader { leader: None }
    }
}

/// Makes a call that is for a node and not for a shard.
pub(in crate::service) async fn call_node<R: Message + Default>(
    replica: &RaftNode,
    node: &Leader,
    name: &'static str,
    request: &impl Message,
    time_limit: Duration,
) -> ServiceResult<R> {
    let header = ForwardedCall { name: name.into(), ..ForwardedCall::default() };
    let call = with_header(&header, request);

    let answer = replica.forward_call(node, call, time_limit).await;
    let answer = answer.map_err(|error| unanswered(error.into()))?;
    R::decode(decode_answer(answer)?).map_err(ServiceError::unknown)
}

/// The header of a request that is forwarded to the leader.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct ForwardedCall {
    /// Name of the request's type.
    #[prost(bytes = "bytes", tag = "1")]
    pub(in crate::service) name: Bytes,
    #[prost(uint32, tag = "2")]
    pub(in crate::service) shard: u32,
    /// The W3C trace context. It is empty if the call is not traced.
    #[prost(string, tag = "4")]
    pub(in crate::service) traceparent: String,
    /// It is empty unless the log follows the call.
    #[prost(string, tag = "5")]
    pub(in crate::service) request_id: String,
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
        let migrated_to = match error {
            ServiceError::Migrated { shard } => shard,
            _ => None,
        };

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

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::Hint;
    use tercet_queue_core::Refusal;

    use super::*;
    use crate::service::ServiceRefusal;

    #[test]
    fn a_call_with_a_field_of_a_newer_release_is_refused() {
        #[derive(Clone, PartialEq, prost::Message)]
        struct Newer {
            #[prost(uint32, tag = "2")]
            shard: u32,
            #[prost(uint32, tag = "99")]
            added: u32,
        }
        for (added, is_accepted) in [(0, true), (1, false)] {
            let newer = Newer { shard: 3, added };
            let mut call = with_header(&newer, &newer);
            for decoded in [decode_header(&mut call), decode_request(call)] {
                let is_refused = matches!(decoded, Err(ServiceError::Refused { .. }));
                assert_eq!(
                    (decoded.is_ok(), is_refused),
                    (is_accepted, !is_accepted),
                    "{decoded:?}"
                );
            }
        }
    }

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
