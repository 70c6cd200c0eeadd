//! The `Exchange` rpc carries many calls on one stream, and answers each as soon as it completes.
//!
//! One task runs the calls of a stream. They start in the order in which they came, so at the
//! leader the sends of a producer stay in their order. A call that waits, for an fsync or a
//! message, does not delay the others.

use std::fmt::Display;
use std::future::pending;
use std::sync::Arc;

use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use tercet_net::{BodyError, Budget, BudgetPermit, ChargedMessage, PeerInfo, RequestMessages};
use tercet_proto::outcome::{self, Hint, failure_of};
use tercet_proto::queue::v1::exchange_reply::Outcome;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::{
    AckRequest, ExchangeReply, ExchangeRequest, ExtendRequest, ReceiveRequest, ReleaseRequest,
    SendRequest,
};
use tonic::{Code, Status};
use tracing::{Instrument as _, Span};

use super::long_calls::LongCalls;
use super::response_buffer::{ReplySender, SendFailure, reply_bytes, reply_stream};
use super::routing::Routing;
use super::services::with_defaults;
use crate::api::budget::message_error_status;
use crate::api::limits::MAX_GRPC_STREAMS;
use crate::service::{CallClass, Caller, QueueService, ServiceError, ServiceOperation as _};

/// Calls on one stream that are running, or whose replies are unread. A call starts only when the
/// reply channel has a free slot for it, so no result waits outside the memory budget.
const MAX_CALLS: usize = MAX_GRPC_STREAMS as usize;

/// A reply with the permit of its request. The permit is kept until the client has read the reply,
/// so that small replies count against a budget too.
struct ChargedReply {
    reply: ExchangeReply,
    permit: BudgetPermit,
}

/// The client has disconnected, or has stopped reading.
struct Disconnected;

/// The client of a stream.
pub(super) struct StreamClient {
    pub(super) service: QueueService,
    pub(super) caller: Caller,
    pub(super) routing: Routing,
    pub(super) long_calls: LongCalls,
    pub(super) connection: Option<PeerInfo>,
}

/// Starts the task of a stream, and returns its replies. Unread replies are charged to `budget`.
pub(super) fn exchange(
    client: StreamClient,
    budget: &Budget,
    requests: RequestMessages,
) -> BoxStream<'static, Result<ExchangeReply, Status>> {
    let (replies, stream) = reply_stream(budget, MAX_CALLS);
    tercet_runtime::spawn(serve(Arc::new(client), requests, replies));
    stream.map(|item| item.map(|charged| charged.reply)).boxed()
}

async fn serve(
    client: Arc<StreamClient>,
    mut requests: RequestMessages,
    mut replies: ReplySender<ChargedReply>,
) {
    // `FuturesUnordered` wakes its own task after polling all its futures in one pass, which would
    // cost a thread switch whenever only one call is in flight. The set therefore contains one
    // extra future that never completes, and `len() > 1` means that a call is in flight.
    let mut in_flight = FuturesUnordered::from_iter([pending().boxed()]);
    let mut is_open = true;

    while is_open || in_flight.len() > 1 {
        // One slot for each call in flight, and one for the next call.
        let slots = in_flight.len();
        tokio::select! {
            biased;
            Some(reply) = in_flight.next(), if in_flight.len() > 1 => {
                if send(&mut replies, reply).await.is_err() {
                    // The client is gone. It retries the unanswered calls with the same request
                    // ids.
                    return;
                }
            }
            request = next_request(&mut requests, &mut replies, slots), if is_open => match request {
                Ok(Some(request)) => {
                    let mut call = handle_call(Arc::clone(&client), request).boxed();
                    // The future proposes its command when it is first polled. Polling it here,
                    // before the next request is read, keeps the proposals in request order.
                    match (&mut call).now_or_never() {
                        Some(reply) => {
                            if send(&mut replies, reply).await.is_err() {
                                return;
                            }
                        }
                        None => in_flight.push(call),
                    }
                }
                Ok(None) => is_open = false,
                // The client must not wait for the long polls before it repeats its other calls.
                Err(status) => return replies.end(status).await,
            },
        }
    }
}

/// A request of the stream.
struct ChargedRequest {
    request: ExchangeRequest,
    permit: BudgetPermit,
    /// The result of [`ChargedMessage::check_fields`]. An error fails this call, not the stream.
    field_check: Result<(), BodyError>,
}

impl ChargedRequest {
    fn decode(message: ChargedMessage) -> Result<Self, Status> {
        let field_check = message.check_fields();
        let (request, permit) = message.decode().map_err(|error| unreadable_request(&error))?;
        Ok(Self { request, permit, field_check })
    }
}

/// The status that ends a stream whose next request cannot be read. It applies to all unanswered
/// calls, and some of those may have been applied, so its outcome is unknown.
fn unreadable_request(cause: &impl Display) -> Status {
    outcome::unknown(&format!("a request of the stream cannot be read: {cause}"), Hint::default())
}

/// Reads the next request once the reply channel has `slots` free slots, which is the stream's
/// backpressure. Returns `None` if the client has closed its side, is gone, or reads no replies.
///
/// Fails if the request is malformed, incomplete or too large, or exceeds the memory budget. The
/// client then repeats the unanswered calls on a new stream.
async fn next_request(
    requests: &mut RequestMessages,
    replies: &mut ReplySender<ChargedReply>,
    slots: usize,
) -> Result<Option<ChargedRequest>, Status> {
    if !replies.has_capacity(slots) && !requests.read_during(replies.wait_for_capacity(slots)).await
    {
        return Ok(None);
    }

    match requests.next().await {
        Some(Ok(message)) => ChargedRequest::decode(message).map(Some),
        Some(Err(error)) => Err(unreadable_request(&error)),
        None => Ok(None),
    }
}

/// Sends a reply. If it exceeds the budget, the call fails with an unknown outcome instead.
async fn send(
    replies: &mut ReplySender<ChargedReply>,
    charged: ChargedReply,
) -> Result<(), Disconnected> {
    let bytes = match &charged.reply.outcome {
        Some(Outcome::Receive(received)) => reply_bytes(&received.messages),
        _ => 0,
    };

    match replies.send(charged, bytes).await {
        Ok(()) => Ok(()),
        Err(SendFailure::Disconnected) => Err(Disconnected),
        // The leases remain; a retry under the same request id returns the messages.
        Err(SendFailure::BudgetExhausted(ChargedReply { reply, permit })) => {
            let error = ServiceError::unknown("too many responses are unread");
            let outcome = Some(Outcome::Failure(failure_of(&error.into())));
            let failure = ChargedReply { reply: ExchangeReply { outcome, ..reply }, permit };
            replies.send(failure, 0).await.map_err(|_| Disconnected)
        }
    }
}

fn call_span(call: Option<&Call>, traceparent: &str) -> Span {
    let name = match call {
        Some(Call::Ack(_)) => "queue.ack",
        Some(Call::Extend(_)) => "queue.extend",
        Some(Call::Release(_)) => "queue.release",
        // Sends and receives join the traces of their messages.
        Some(Call::Send(_) | Call::Receive(_)) | None => return Span::none(),
    };

    tercet_proto::remote_span!(
        Some(traceparent),
        "queue.call",
        otel.name = name,
        otel.kind = "server"
    )
}

async fn handle_call(client: Arc<StreamClient>, request: ChargedRequest) -> ChargedReply {
    let ChargedRequest { request, permit, field_check } = request;
    let ExchangeRequest { correlation, call, traceparent } = request;
    let span = call_span(call.as_ref(), &traceparent);
    // The client can make `traceparent` very long, so it is freed before a receive starts to wait.
    drop(traceparent);

    let outcome = match field_check {
        Err(error) if call.is_some() => Err(message_error_status(error)),
        _ => call_service(&client, call).instrument(span).await,
    };
    let outcome = outcome.unwrap_or_else(|status| Outcome::Failure(failure_of(&status)));
    ChargedReply { reply: ExchangeReply { correlation, outcome: Some(outcome) }, permit }
}

async fn call_service(client: &StreamClient, call: Option<Call>) -> Result<Outcome, Status> {
    let StreamClient { service, caller, routing, long_calls, connection } = client;
    let class = match call {
        Some(Call::Send(_)) => SendRequest::CLASS,
        Some(Call::Receive(_)) => ReceiveRequest::CLASS,
        Some(Call::Ack(_)) => AckRequest::CLASS,
        Some(Call::Extend(_)) => ExtendRequest::CLASS,
        Some(Call::Release(_)) => ReleaseRequest::CLASS,
        None => CallClass::Other,
    };
    service.admit(caller, class).await.map_err(ServiceError::from)?;

    Ok(match call {
        Some(Call::Send(call)) => Outcome::Send(routing.call(service, caller, call).await?),
        Some(Call::Receive(call)) => {
            let _long_call = long_calls.begin(connection.as_ref())?;
            Outcome::Receive(routing.call(service, caller, with_defaults(call)).await?)
        }
        Some(Call::Ack(call)) => Outcome::Ack(routing.call(service, caller, call).await?),
        Some(Call::Extend(call)) => Outcome::Extend(routing.call(service, caller, call).await?),
        Some(Call::Release(call)) => Outcome::Release(routing.call(service, caller, call).await?),
        None => {
            let not_applied = outcome::Outcome::NotApplied(Hint::default());
            let text = "this release does not support the call";
            return Err(outcome::with_outcome(Code::Unimplemented, text, &not_applied));
        }
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tercet_net::MessageLimits;
    use tercet_proto::queue::v1::{Message, MessageAttribute, ReceiveReply};

    use super::*;
    use crate::service::Origin;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_request_that_cannot_be_read_ends_the_stream_with_an_unknown_outcome() {
        let (node, _) = TestNode::starting();
        for (frame, budget_bytes, cause) in [
            (vec![0_u8, 0, 0, 0, 1, 0xff], 1 << 20, "decode"),
            (vec![0, 0, 0, 0, 9, 1], 1 << 20, "cut off"),
            (vec![0, 1, 0, 0, 0], 1 << 20, "too large"),
            (vec![1, 0, 0, 0, 0], 1 << 20, "compressed"),
            (vec![0, 0, 0, 0, 2, 8, 1], 1, "too many request bytes"),
        ] {
            let client = StreamClient {
                service: node.service.clone(),
                caller: Caller::keyless("test", Origin::LOCAL),
                routing: Routing::Forward,
                long_calls: LongCalls::new(1),
                connection: None,
            };
            let limits = MessageLimits {
                budget: Budget::new(budget_bytes),
                message_type: None,
                max_bytes: 1_024,
                timeout: Duration::from_secs(30),
            };
            let requests = RequestMessages::new(frame.into(), limits);

            let end = exchange(client, &Budget::new(1 << 20), requests).next().await;
            let Some(Err(status)) = end else { panic!("{cause}: the stream ends with {end:?}") };
            assert!(status.message().contains(cause), "{status:?}");
            assert!(matches!(outcome::outcome_of(&status), outcome::Outcome::Unknown(_)));
        }
    }

    #[tokio::test]
    async fn attributes_of_unread_messages_count_against_the_budget() {
        let budget = Budget::new(10_000);
        let (mut replies, _stream) = reply_stream(&budget, MAX_CALLS);
        let attribute = MessageAttribute { value: vec![0; 6_000].into(), ..Default::default() };
        let messages = vec![Message { attributes: vec![attribute], ..Default::default() }];
        let outcome = Some(Outcome::Receive(ReceiveReply { messages }));
        let reply = ExchangeReply { correlation: 1, outcome };
        let charged = ChargedReply { reply, permit: BudgetPermit::empty(&budget) };
        assert!(send(&mut replies, charged).await.is_ok());
        assert!(budget.used_bytes() >= 6_000, "{} bytes", budget.used_bytes());
    }

    fn future_bytes<F>(_: impl Fn(Arc<StreamClient>, ChargedRequest) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_call_in_flight_takes_little_memory() {
        // A stream may have a thousand calls in flight, and large allocations are slower.
        assert!(future_bytes(handle_call) <= 4096, "{} bytes", future_bytes(handle_call));
    }
}
