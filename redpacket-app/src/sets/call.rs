//! Calls from one set to another. A call runs on this node if it serves the set, and is otherwise
//! encoded and sent to one that does. Each call can be repeated.

use bilrost::{Message, OwnedMessage};
use bytes::Bytes;
use futures::future::BoxFuture;
use redpacket_packets::SetId;
use tercet_machine::decode_exactly;
use tercet_proto::traces;
use tracing::Instrument as _;

use super::{Repetition, Sets};
use crate::failure::{Failure, Refusal, RequestError, after_commit};

/// What a message from another node is for. This is its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PeerCall {
    /// The status of the node.
    Status = 1,
    /// A [`SetCall`].
    Set = 2,
    /// A client's request.
    Request = 3,
    /// The next part of a streamed response.
    ReadStream = 4,
    /// The client of a streamed response has gone.
    CloseStream = 5,
}

impl PeerCall {
    pub(crate) fn encode(self, body: &impl Message) -> Bytes {
        let mut message = vec![self as u8];
        message.extend(body.encode_to_vec());
        message.into()
    }

    /// Splits a message into its purpose and its body.
    pub(crate) fn decode(message: &Bytes) -> Option<(Self, Bytes)> {
        let first = *message.first()?;
        let all = [Self::Status, Self::Set, Self::Request, Self::ReadStream, Self::CloseStream];
        let call = all.into_iter().find(|call| *call as u8 == first)?;
        Some((call, message.slice(1..)))
    }
}

/// The number of a call in messages between nodes. `hosting::call_table` assigns it.
pub(crate) trait Numbered {
    const NUMBER: u16;
}

/// Runs the call with a number and a body in a set, and returns its encoded reply.
type CallTable = fn(&Sets, SetId, u16, Bytes) -> BoxFuture<'_, Result<Bytes, Failure>>;

/// A call that a set answers from its own shards.
pub(crate) trait SetCall: OwnedMessage + Numbered + Send + Sized {
    /// The service that answers: one of the set's [`super::Services`].
    type Service: Send + Sync + 'static;
    type Reply: OwnedMessage + Send;

    /// The refusal if the set does not exist.
    const UNKNOWN_SET: Refusal = Refusal::Request(RequestError::SetUnknown);

    fn run(
        self,
        service: &Self::Service,
    ) -> impl Future<Output = Result<Self::Reply, Failure>> + Send;
}

#[derive(bilrost::Message)]
struct CallEnvelope {
    #[bilrost(1)]
    set: SetId,
    #[bilrost(2)]
    number: u16,
    #[bilrost(3)]
    body: Bytes,
    #[bilrost(4)]
    traceparent: Option<String>,
}

/// The result of a call. It is never empty.
#[derive(bilrost::Oneof)]
enum CallResult {
    #[bilrost(1)]
    Done(Bytes),
    #[bilrost(2)]
    PacketsRefusal(redpacket_packets::Refusal),
    #[bilrost(3)]
    LedgerRefusal(redpacket_ledger::Refusal),
    #[bilrost(4)]
    RequestRefusal(RequestError),
    #[bilrost(5)]
    NotApplied(String),
    #[bilrost(6)]
    Busy(u64),
    #[bilrost(7)]
    Unknown(String),
}
tercet_machine::tagged_enum!(CallResult::Unknown(reason));

impl From<Failure> for CallResult {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(Refusal::Packets(refusal)) => Self::PacketsRefusal(refusal),
            Failure::Refused(Refusal::Ledger(refusal)) => Self::LedgerRefusal(refusal),
            Failure::Refused(Refusal::Request(refusal)) => Self::RequestRefusal(refusal),
            Failure::NotApplied(reason) => Self::NotApplied(reason),
            Failure::Elsewhere(_) => Self::NotApplied(failure.to_string()),
            Failure::Busy { after_ms } => Self::Busy(after_ms),
            Failure::Unknown(reason) => Self::Unknown(reason),
        }
    }
}

impl CallResult {
    fn into_reply(self) -> Result<Bytes, Failure> {
        match self {
            Self::Done(reply) => Ok(reply),
            Self::PacketsRefusal(refusal) => Err(refusal.into()),
            Self::LedgerRefusal(refusal) => Err(refusal.into()),
            Self::RequestRefusal(refusal) => Err(refusal.into()),
            Self::NotApplied(reason) => Err(Failure::NotApplied(reason)),
            Self::Busy(after_ms) => Err(Failure::Busy { after_ms }),
            Self::Unknown(reason) => Err(Failure::Unknown(reason)),
        }
    }
}

impl Sets {
    /// Runs a call in a set. Refuses: as the call, and [`SetCall::UNKNOWN_SET`]. Errors: `Unknown`
    /// if the call may have run on another node, and its reply was lost.
    pub(crate) async fn call<C: SetCall>(&self, set: SetId, call: C) -> Result<C::Reply, Failure> {
        if let Some(local) = self.local::<C::Service>(set) {
            let _waiting = self.permit_to_wait(set)?;
            return Box::pin(call.run(&local)).await;
        }

        if !self.exists(set).await? {
            return Err(Failure::Refused(C::UNKNOWN_SET));
        }
        let reply = Box::pin(self.call_remote(set, C::NUMBER, call.encode_to_bytes())).await?;
        C::Reply::decode(reply).map_err(undecodable_reply)
    }

    async fn call_remote(&self, set: SetId, number: u16, body: Bytes) -> Result<Bytes, Failure> {
        let envelope = CallEnvelope { set, number, body, traceparent: traces::traceparent() };
        let forwarded =
            self.forward(set, PeerCall::Set.encode(&envelope), Repetition::Safe).await?;
        let result = CallResult::decode(forwarded.reply).map_err(undecodable_reply)?.into_reply();

        // "Not applied" describes only the last attempt. An earlier one may have had an effect.
        if forwarded.is_repeat { result.map_err(after_commit) } else { result }
    }

    /// Answers the body of a [`PeerCall::Set`]. The reply is empty if this node does not lead the
    /// set.
    pub(crate) async fn answer(&self, body: Bytes, table: CallTable) -> Bytes {
        let result = match decode_exactly(body) {
            Ok(CallEnvelope { set, number, body, traceparent }) => {
                if !self.is_led_here(set) {
                    return Bytes::new();
                }
                let span = tercet_proto::remote_span!(traceparent.as_deref(), "set.call");
                table(self, set, number, body).instrument(span).await
            }
            Err(error) => Err(undecodable_call(error)),
        };

        let result = match result {
            Ok(reply) => CallResult::Done(reply),
            Err(failure) => CallResult::from(failure),
        };
        result.encode_to_bytes()
    }

    /// Decodes a call, runs it and encodes its reply.
    pub(crate) async fn run_encoded<C: SetCall>(
        &self,
        set: SetId,
        body: Bytes,
    ) -> Result<Bytes, Failure> {
        let call: C = decode_exactly(body).map_err(undecodable_call)?;
        let service = self.local::<C::Service>(set).ok_or(Failure::Elsewhere(set))?;
        Ok(call.run(&service).await?.encode_to_bytes())
    }
}

fn undecodable_call(error: impl std::fmt::Display) -> Failure {
    Failure::NotApplied(format!("the call of another node does not decode: {error}"))
}

fn undecodable_reply(error: impl std::fmt::Display) -> Failure {
    Failure::Unknown(format!("the reply of another node does not decode: {error}"))
}
