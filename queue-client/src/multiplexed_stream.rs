//! Multiplexes calls over one `Exchange` stream to a node. Replies arrive in any order and are
//! matched by a correlation id.
//!
//! A separate gRPC call costs an HTTP/2 stream with its headers; here a call costs one frame.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_proto::credentials::Authorized;
use tercet_proto::outcome::{self, Hint};
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{ExchangeReply, ExchangeRequest};
use tercet_proto::traces;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::limits::{MAX_CALL_BYTES, MAX_FIELDS, STREAM_BACKLOG};
use crate::node::new_request;

/// An open stream.
#[derive(Debug)]
pub(crate) struct MultiplexedStream {
    calls: mpsc::Sender<ExchangeRequest>,
    pending: Arc<PendingCalls>,
}

impl MultiplexedStream {
    /// Opens the stream. If that fails, no call has been sent.
    pub(crate) async fn open(mut client: QueueClient<Authorized>) -> Result<Self, Status> {
        let (calls, backlog) = mpsc::channel(STREAM_BACKLOG);
        let replies =
            client.exchange(new_request(ReceiverStream::new(backlog))).await?.into_inner();
        let pending = Arc::new(PendingCalls::default());
        tokio::spawn(read_replies(replies, Arc::clone(&pending)));
        Ok(Self { calls, pending })
    }

    /// Whether the stream takes no more calls.
    pub(crate) fn is_broken(&self) -> bool {
        self.pending.0.lock().is_broken
    }

    /// Makes a call and waits for its reply until `until`.
    pub(crate) async fn call(&self, call: Call, until: Instant) -> Result<Reply, Status> {
        if is_too_large(&call) {
            return Err(outcome::refused(
                Code::OutOfRange,
                outcome::CALL_TOO_LARGE,
                "the call is too large",
            ));
        }

        let Some((correlation, reply_receiver)) = self.pending.register() else {
            return Err(outcome::not_applied("the stream has ended", Hint::default()));
        };
        let _registration = Registration { pending: &self.pending, correlation };

        // A send needs no trace context here, because each message has it in its headers.
        let traceparent = if matches!(call, Call::Send(_)) { None } else { traces::traceparent() };
        let traceparent = traceparent.unwrap_or_default();
        let request = ExchangeRequest { correlation, call: Some(call), traceparent };
        match timeout_at(until, self.calls.send(request)).await {
            Ok(Ok(())) => {}
            // A closed channel means that the call was not sent.
            Ok(Err(_)) => {
                return Err(outcome::not_applied("the stream has ended", Hint::default()));
            }
            Err(_) => {
                return Err(outcome::not_applied(
                    "timed out behind other calls on the stream",
                    Hint::default(),
                ));
            }
        }

        match timeout_at(until, reply_receiver).await {
            Ok(Ok(Ok(Reply::Failure(failure)))) => {
                Err(self.on_failure(outcome::status_of(&failure)))
            }
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => Err(outcome::unknown("the stream has ended", Hint::default())),
            Err(_) => Err(outcome::unknown("no answer in time", Hint::default())),
        }
    }

    /// Turns an authentication failure into an error that is retried on a new stream. A stream can
    /// outlive the credentials with which it was opened, and their file may have newer ones by now.
    /// If not, the node refuses to open the new stream.
    fn on_failure(&self, status: Status) -> Status {
        if status.code() != Code::Unauthenticated {
            return status;
        }

        self.pending.0.lock().is_broken = true;
        outcome::not_applied(status.message(), Hint::default())
    }
}

/// Whether the node might refuse to decode the call. That would end the stream for all calls on it.
fn is_too_large(call: &Call) -> bool {
    /// An upper bound for the protobuf fields of one message, not counting its headers and
    /// attributes. It is large enough to also cover the request's own fields.
    const FIELDS_PER_MESSAGE: usize = 32;

    let max_fields: usize = match call {
        Call::Send(send) => send
            .messages
            .iter()
            .map(|message| FIELDS_PER_MESSAGE + message.headers.len() + message.attributes.len())
            .sum(),
        _ => 0,
    };
    max_fields > MAX_FIELDS || call.encoded_len() > MAX_CALL_BYTES
}

/// Calls that wait for a reply.
#[derive(Debug, Default)]
struct PendingCalls(Mutex<CallTable>);

#[derive(Debug, Default)]
struct CallTable {
    last_correlation: u64,
    /// The callers that wait for a reply, by correlation id.
    waiters: HashMap<u64, oneshot::Sender<Result<Reply, Status>>>,
    is_broken: bool,
}

impl PendingCalls {
    /// Registers a call. Returns its correlation id and the receiver for its reply, or `None` if
    /// the stream has ended.
    fn register(&self) -> Option<(u64, oneshot::Receiver<Result<Reply, Status>>)> {
        let mut calls = self.0.lock();
        if calls.is_broken {
            return None;
        }

        calls.last_correlation += 1;
        let correlation = calls.last_correlation;
        let (sender, receiver) = oneshot::channel();
        calls.waiters.insert(correlation, sender);
        Some((correlation, receiver))
    }

    fn complete(&self, reply: ExchangeReply) {
        let waiter = self.0.lock().waiters.remove(&reply.correlation);
        let (Some(waiter), Some(outcome)) = (waiter, reply.outcome) else { return };
        // The caller may have given up.
        let _ = waiter.send(Ok(outcome));
    }

    /// Marks the stream as ended and fails all pending calls. Their outcome is unknown, because
    /// they may have been applied.
    fn fail_all(&self, reason: &str) {
        let waiters = {
            let mut calls = self.0.lock();
            calls.is_broken = true;
            std::mem::take(&mut calls.waiters)
        };
        for waiter in waiters.into_values() {
            let _ = waiter.send(Err(outcome::unknown(reason, Hint::default())));
        }
    }
}

/// Removes a call from the pending calls on drop, so that a cancelled or timed-out call leaves no
/// entry.
struct Registration<'a> {
    pending: &'a PendingCalls,
    correlation: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.pending.0.lock().waiters.remove(&self.correlation);
    }
}

/// Delivers replies until the stream ends.
async fn read_replies(mut replies: Streaming<ExchangeReply>, pending: Arc<PendingCalls>) {
    loop {
        match replies.message().await {
            Ok(Some(reply)) => pending.complete(reply),
            Ok(None) => return pending.fail_all("the node ended the stream"),
            Err(status) => return pending.fail_all(status.message()),
        }
    }
}
