//! The [`Client`], and its calls that send, receive and acknowledge messages.
//!
//! Each call builds a request and runs it in the retry loop, which finds the leader of the queue's
//! shard. A received message is *leased*: it is hidden from other consumers for a time. Its
//! *receipt* identifies the lease.

use std::sync::Arc;
use std::time::Duration;

use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::outcome::PERMISSION_DENIED;
use tercet_proto::queue::v1::{
    AckRequest, ExtendRequest, ListQueuesRequest, Message, MessageState, NewMessage, PeekReply,
    PeekRequest, ReceiptResult, ReceiveRequest, ReleaseRequest, RequestId, SendReply, SendRequest,
};
use tercet_proto::traces;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::error::Error;
use crate::limits::{MAX_CALL_TIMEOUT, MAX_RECEIVE_MESSAGES, POLL_SLACK};
use crate::requests::RetryableRequest;
use crate::retry_loop::{CallOptions, CallTarget, is_cancelled};
use crate::state::ClientState;

/// A client of one cluster. Clones share connections and sessions.
///
/// Every call returns a reply, or an [`Error`] after the call timeout. Until then it follows
/// redirects to the leader and retries. A dropped call may or may not have been applied. Messages
/// of a dropped receive are redelivered when their leases expire, so cancel a waiting receive with
/// [`Receive::cancel`] instead.
///
/// Each method names its typical refusals. [`Error`] lists the failures that all calls have in
/// common.
#[derive(Clone, Debug)]
pub struct Client {
    state: Arc<ClientState>,
    timeout: Duration,
    /// The request id of the earlier call that this client repeats. See [`Self::repeating`].
    repeated_id: Option<RequestId>,
}

/// Options of [`Client::receive`].
#[derive(Clone, Debug)]
pub struct Receive {
    /// Maximum number of messages to receive, 1 to 128.
    pub max_messages: usize,
    /// Time to wait for the first message, at most 30 seconds.
    pub wait: Duration,
    /// The duration of the leases. With `None`, the queue's setting applies.
    pub lease: Option<Duration>,
    /// Ends the wait at once when the value becomes true or the sender is dropped. Messages that
    /// were already leased are still returned, if a node answers within
    /// [`ClientConfig::attempt_timeout`].
    pub cancel: Option<watch::Receiver<bool>>,
    /// Whether a message from a subscription with the format of SNS gets SNS's JSON notification as
    /// its body. `max_messages` must then be at most 10.
    pub as_notifications: bool,
}

impl Default for Receive {
    fn default() -> Self {
        Self {
            max_messages: MAX_RECEIVE_MESSAGES,
            wait: Duration::ZERO,
            lease: None,
            cancel: None,
            as_notifications: false,
        }
    }
}

/// Options of [`Client::release`], which nacks messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Release {
    /// Time until the messages become visible again.
    pub delay: Duration,
    /// Whether this delivery counts as a failure of the messages.
    pub failed: bool,
}

impl Client {
    /// Connects on first use. Errors: `NotApplied`, if an address is invalid or none is given.
    pub fn new(mut config: ClientConfig) -> Result<Self, Error> {
        config.attempt_timeout = config.attempt_timeout.min(MAX_CALL_TIMEOUT);
        let timeout = config.call_timeout.min(MAX_CALL_TIMEOUT);
        Ok(Self { state: Arc::new(ClientState::new(config)?), timeout, repeated_id: None })
    }

    /// Creates a client and checks that the cluster responds. Errors: `NotApplied`, if no node
    /// answered within the call timeout; `Refused`, if the credentials are invalid.
    pub async fn connect(config: ClientConfig) -> Result<Self, Error> {
        let client = Self::new(config)?;

        let probe = ListQueuesRequest { limit: 1, ..ListQueuesRequest::default() };
        match client.run(probe, CallTarget::Anywhere).await {
            // The credentials are valid even if they may not list queues.
            Ok(_) | Err(Error::Refused { number: PERMISSION_DENIED, .. }) => Ok(client),
            Err(error) => Err(error),
        }
    }

    /// The same client with another call timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(MAX_CALL_TIMEOUT), ..self.clone() }
    }

    /// The same client, with its call timeout reduced by the time since `began`.
    pub(crate) fn with_remaining_timeout(&self, began: Instant) -> Self {
        self.with_timeout(self.timeout.saturating_sub(began.elapsed()))
    }

    /// A client for repeating a call that ended as `Unknown`. Make the same call on it, with equal
    /// arguments. The call is applied at most once. If it was already applied, the first reply is
    /// returned.
    ///
    /// The server keeps the replies to the last 1024 requests of a session. For an older request
    /// the outcome stays unknown. So it does for a write without a request id (session 0), which is
    /// not sent again.
    #[must_use]
    pub fn repeating(&self, request: RequestId) -> Self {
        Self { repeated_id: Some(request), ..self.clone() }
    }

    /// Sends messages, all or none. The reply means that a majority of replicas has fsynced them.
    ///
    /// Takes 1 to 128 messages and returns their ids in order. The current trace is propagated in a
    /// header.
    ///
    /// Errors: `Refused`, if the queue does not exist or is full, if a quota is exceeded, or if the
    /// number of messages, a body or another field is out of range.
    pub async fn send(&self, queue: &str, messages: Vec<NewMessage>) -> Result<SendReply, Error> {
        self.send_with_key(queue, String::new(), messages).await
    }

    /// As [`Self::send`]. For five minutes, another send with the same `idempotency_key` stores
    /// nothing and gets the first reply, also if it comes from another process.
    ///
    /// Errors: as for [`Self::send`]. Also `Refused`, if the key is too long, or was used for a
    /// different number of messages.
    pub async fn send_with_key(
        &self,
        queue: &str,
        idempotency_key: String,
        mut messages: Vec<NewMessage>,
    ) -> Result<SendReply, Error> {
        let span = tercet_proto::child_span!(
            "send",
            otel.kind = "producer",
            messaging.destination.name = queue
        );

        let sending = async {
            messages.iter_mut().for_each(|message| traces::inject(&mut message.headers));
            let call = SendRequest {
                queue: queue.to_owned(),
                messages,
                idempotency_key,
                ..SendRequest::default()
            };
            self.run(call, CallTarget::Queue(queue)).await
        };
        traces::run(span, sending).await
    }

    /// Receives messages and leases them. The result is empty if no message arrived during the
    /// wait. The call timeout starts when the wait ends.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if an option is out of range. A receive
    /// that does not wait is also refused while too many messages are in flight.
    pub async fn receive(&self, queue: &str, mut receive: Receive) -> Result<Vec<Message>, Error> {
        receive.wait = receive.wait.min(Duration::from_millis(u64::from(MAX_WAIT_MS)));
        let call = receive_request(queue, &receive);
        let until = Instant::now() + receive.wait;

        let reply = self
            .poll(call, queue, until, receive.cancel, |reply| reply.messages.is_empty())
            .await?;
        Ok(reply.messages)
    }

    /// Makes a long poll. The server may reply early without messages, if another client received
    /// them first. The poll then continues under a new request id, because the server would answer
    /// the old id with the same empty reply.
    pub(crate) async fn poll<V: RetryableRequest>(
        &self,
        call: V,
        queue: &str,
        until: Instant,
        cancel: Option<watch::Receiver<bool>>,
        is_empty: fn(&V::Reply) -> bool,
    ) -> Result<V::Reply, Error> {
        loop {
            let options = CallOptions { cancel: cancel.clone(), ..self.options(until) };
            let reply = self.state.request(call.clone(), CallTarget::Queue(queue), options).await?;

            let is_wait_over = until.saturating_duration_since(Instant::now()) < POLL_SLACK
                || is_cancelled(cancel.as_ref());
            if !is_empty(&reply) || is_wait_over || self.repeated_id.is_some() {
                return Ok(reply);
            }
        }
    }

    /// Acknowledges messages. Returns one result for each receipt, in order. After its lease has
    /// ended, a receipt is refused in a FIFO queue, or while another receive has leased the
    /// message.
    ///
    /// Errors: `Refused`, if a receipt is invalid, or if all are refused.
    pub async fn ack(
        &self,
        queue: &str,
        receipts: &[impl AsRef<str> + Sync],
    ) -> Result<Vec<ReceiptResult>, Error> {
        let call = AckRequest { request: None, queue: queue.to_owned(), receipts: owned(receipts) };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.results)
    }

    /// Sets leases to end `lease` from now. Returns one result for each receipt, in order.
    ///
    /// Errors: `Refused`, if a receipt is invalid, or if all the leases have ended.
    pub async fn extend(
        &self,
        queue: &str,
        receipts: &[impl AsRef<str> + Sync],
        lease: Duration,
    ) -> Result<Vec<ReceiptResult>, Error> {
        let call = ExtendRequest {
            request: None,
            queue: queue.to_owned(),
            receipts: owned(receipts),
            lease_ms: millis(lease),
        };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.results)
    }

    /// Nacks messages: returns them to the queue before their leases end. The reply has one result
    /// for each receipt, in order. A lease that has already ended counts as a success.
    ///
    /// Errors: `Refused`, if the queue does not exist, if a receipt is invalid, or if the delay is
    /// out of range.
    pub async fn release(
        &self,
        queue: &str,
        receipts: &[impl AsRef<str> + Sync],
        options: Release,
    ) -> Result<Vec<ReceiptResult>, Error> {
        let call = ReleaseRequest {
            request: None,
            queue: queue.to_owned(),
            receipts: owned(receipts),
            delay_ms: millis(options.delay),
            failed: options.failed,
        };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.results)
    }

    /// Shows messages without receiving them. `after` is the cursor of the previous page, or empty
    /// for the first page.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the cursor or `limit` is invalid.
    pub async fn peek(
        &self,
        queue: &str,
        state: MessageState,
        after: &[u8],
        limit: u32,
    ) -> Result<PeekReply, Error> {
        let after = bytes::Bytes::copy_from_slice(after);
        let call = PeekRequest { queue: queue.to_owned(), state: state.into(), after, limit };
        self.run(call, CallTarget::Queue(queue)).await
    }

    pub(crate) fn state(&self) -> &ClientState {
        &self.state
    }

    /// Options of a call that waits. The call timeout starts when the wait ends.
    pub(crate) fn options(&self, wait_until: Instant) -> CallOptions {
        CallOptions {
            deadline: wait_until + self.timeout,
            wait_until,
            cancel: None,
            repeated_id: self.repeated_id,
        }
    }

    /// Runs a call that does not wait for messages, with retries until the call timeout.
    pub(crate) async fn run<V: RetryableRequest>(
        &self,
        call: V,
        target: CallTarget<'_>,
    ) -> Result<V::Reply, Error> {
        self.state.request(call, target, self.options(Instant::now())).await
    }
}

/// Builds the request for a receive.
fn receive_request(queue: &str, receive: &Receive) -> ReceiveRequest {
    ReceiveRequest {
        request: None,
        queue: queue.to_owned(),
        max_messages: u32::try_from(receive.max_messages).unwrap_or(u32::MAX),
        wait_ms: Some(millis(receive.wait).try_into().unwrap_or(MAX_WAIT_MS)),
        lease_ms: receive.lease.map(millis),
        as_notifications: receive.as_notifications,
        ..ReceiveRequest::default()
    }
}

fn owned(receipts: &[impl AsRef<str>]) -> Vec<String> {
    receipts.iter().map(|receipt| receipt.as_ref().to_owned()).collect()
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
