//! A producer: combines the messages of many tasks into few send calls.
//!
//! ```text
//!  submit ──> buffer ──all buffered messages──> Send ──┐ at most `max_sends`
//!  submit ──> buffer                            Send ──┤ in flight
//!  submit ──> buffer                            Send ──┴──> results
//! ```
//!
//! There is no timer: a batch consists of what arrived while earlier batches were in flight. An
//! idle queue gets each message at once, a busy one gets large batches. `submit` waits while the
//! buffer is full.

use std::sync::Arc;

use tercet_proto::queue::v1::{Durability, NewMessage, RequestId, SendReply};
use tercet_proto::traces;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Error;
use crate::limits::{
    MAX_PRODUCER_BYTES, MAX_PRODUCER_MESSAGES, MAX_SEND_MESSAGES, SOFT_MAX_BATCH_BYTES,
};

/// Settings of a [`Producer`].
#[derive(Clone, Copy, Debug)]
pub struct ProducerConfig {
    /// Maximum number of concurrent send calls. A higher value hides latency, and a lower value
    /// makes batches larger. With 1, all messages keep their order. The order within a message
    /// group is always kept.
    pub max_sends: usize,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self { max_sends: 4 }
    }
}

/// A message that is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The number of the message in this cluster.
    pub id: u64,
    /// The UUID of the message.
    pub message_id: String,
    /// The position of the message in the Raft log, and the number of replicas that have it.
    pub durability: Durability,
}

/// The result of a submitted message. The message is sent even if this is dropped.
#[derive(Debug)]
#[must_use = "the message is stored only if this result is Ok"]
pub struct SendResult(oneshot::Receiver<Result<Sent, Error>>);

impl SendResult {
    /// Waits until the message is stored. Errors: as for [`Client::send`]. `Unknown` has no request
    /// id if the message was sent in a batch. With a `dedup_id` it can be submitted again.
    pub async fn sent(self) -> Result<Sent, Error> {
        self.0.await.unwrap_or_else(|_| Err(ended_without_reply()))
    }
}

struct PendingMessage {
    message: NewMessage,
    reply: oneshot::Sender<Result<Sent, Error>>,
    /// The body's space in the buffer, which is freed when the reply arrives.
    buffer_space: OwnedSemaphorePermit,
}

impl PendingMessage {
    /// Messages with the same message group id must be stored in the order of their submission.
    fn is_ordered(&self) -> bool {
        !self.message.group.is_empty()
    }
}

/// Sends to one queue. Clones share batches. Submitted messages are sent even after the last clone
/// is dropped.
#[derive(Clone, Debug)]
pub struct Producer {
    queue: Arc<str>,
    pending: mpsc::Sender<PendingMessage>,
    buffer_space: Arc<Semaphore>,
}

impl Producer {
    /// Starts a producer for `queue`. Requires a tokio runtime.
    #[must_use]
    pub fn new(client: &Client, queue: &str, config: ProducerConfig) -> Self {
        let (pending, messages) = mpsc::channel(MAX_PRODUCER_MESSAGES);
        let send_slots =
            Arc::new(Semaphore::new(config.max_sends.clamp(1, Semaphore::MAX_PERMITS)));
        let queue: Arc<str> = Arc::from(queue);

        let sender = BatchSender { client: client.clone(), queue: Arc::clone(&queue) };
        tokio::spawn(send_batches(sender, messages, send_slots));

        Self { queue, pending, buffer_space: Arc::new(Semaphore::new(MAX_PRODUCER_BYTES as usize)) }
    }

    /// Sends a message and waits until it is stored. Errors: as for [`Client::send`].
    pub async fn send(&self, message: NewMessage) -> Result<Sent, Error> {
        let queue = &*self.queue;
        let span = tercet_proto::child_span!(
            "send",
            otel.kind = "producer",
            messaging.destination.name = queue
        );
        traces::run(span, async { self.submit(message).await?.sent().await }).await
    }

    /// Submits a message; waits only while the buffer is full. Cancel-safe. Errors: `NotApplied`,
    /// if the producer has ended.
    pub async fn submit(&self, mut message: NewMessage) -> Result<SendResult, Error> {
        traces::inject(&mut message.headers);

        // A body larger than the buffer takes all of it, and is then refused by the queue.
        let bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX).min(MAX_PRODUCER_BYTES);
        let buffer_space = Arc::clone(&self.buffer_space)
            .acquire_many_owned(bytes)
            .await
            .map_err(|_| producer_ended())?;

        let (reply, result) = oneshot::channel();
        self.pending
            .send(PendingMessage { message, reply, buffer_space })
            .await
            .map_err(|_| producer_ended())?;
        Ok(SendResult(result))
    }
}

fn producer_ended() -> Error {
    Error::NotApplied { reason: "the producer has ended".to_owned() }
}

fn ended_without_reply() -> Error {
    unknown_without_id("the producer ended before the reply arrived")
}

/// An `Unknown` error for a message in a batch. Such a message has no request id of its own.
fn unknown_without_id(reason: &str) -> Error {
    Error::Unknown { request: RequestId::default(), reason: reason.to_owned() }
}

/// Sends batches until the last producer is dropped and the buffer is empty. Each call in flight
/// takes one permit of `send_slots`.
async fn send_batches(
    sender: BatchSender,
    mut messages: mpsc::Receiver<PendingMessage>,
    send_slots: Arc<Semaphore>,
) {
    let ordered_send_slot = Arc::new(Semaphore::new(1));
    // A message that did not fit into the previous batch, and so starts the next one.
    let mut carried_over = None;

    loop {
        let first = match carried_over.take() {
            Some(first) => first,
            None => match messages.recv().await {
                Some(first) => first,
                None => return,
            },
        };

        // Acquired before the batch is filled, so that messages that arrive meanwhile join it.
        let Ok(permit) = Arc::clone(&send_slots).acquire_owned().await else { return };
        // tokio runs the most recently woken task first. One reply wakes many senders. Without
        // a yield, the first of them would be sent alone, before the others have submitted. The
        // second yield is for senders that other replies wake meanwhile.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;

        // Only one call with message groups is in flight at a time. Otherwise a later call could
        // overtake one that is being retried, and reorder the messages of a group.
        let ordered_permit = if first.is_ordered() {
            Arc::clone(&ordered_send_slot).acquire_owned().await.ok()
        } else {
            None
        };

        let mut bytes = first.message.body.len();
        let mut batch = vec![first];
        while batch.len() < MAX_SEND_MESSAGES {
            let Ok(next) = messages.try_recv() else { break };
            bytes += next.message.body.len();
            if bytes > SOFT_MAX_BATCH_BYTES || (ordered_permit.is_none() && next.is_ordered()) {
                carried_over = Some(next);
                break;
            }
            batch.push(next);
        }

        let sender = sender.clone();
        tokio::spawn(async move {
            sender.send(batch).await;
            drop((permit, ordered_permit));
        });
    }
}

/// Sends the batches of one producer to its queue.
#[derive(Clone)]
struct BatchSender {
    client: Client,
    queue: Arc<str>,
}

impl BatchSender {
    async fn send(&self, batch: Vec<PendingMessage>) {
        let messages = batch.iter().map(|pending| pending.message.clone()).collect();
        match self.client.send(&self.queue, messages).await {
            // The queue refuses a whole batch for one invalid message. So each message is retried
            // alone. All these retries share one call timeout.
            Err(Error::Refused { .. }) if batch.len() > 1 => {
                let began = Instant::now();
                for pending in batch {
                    let client = self.client.with_remaining_timeout(began);
                    let result = client.send(&self.queue, vec![pending.message.clone()]).await;
                    complete_batch(vec![pending], &result);
                }
            }
            result => complete_batch(batch, &result),
        }
    }
}

/// Completes the `SendResult` of each message in the batch.
fn complete_batch(batch: Vec<PendingMessage>, result: &Result<SendReply, Error>) {
    let is_batched = batch.len() > 1;

    for (index, pending) in batch.into_iter().enumerate() {
        let sent = match result {
            Ok(reply) => sent_message(reply, index).ok_or_else(ended_without_reply),
            Err(Error::Unknown { reason, .. }) if is_batched => Err(unknown_without_id(reason)),
            Err(error) => Err(error.clone()),
        };

        // The buffer space is freed first, so that the caller can use it as soon as it has the
        // result. Sending fails if the caller has dropped its `SendResult`.
        drop(pending.buffer_space);
        let _ = pending.reply.send(sent);
    }
}

/// The result for the message at `index` of a batch, or `None` if the reply is too short.
fn sent_message(reply: &SendReply, index: usize) -> Option<Sent> {
    Some(Sent {
        id: *reply.ids.get(index)?,
        message_id: reply.message_ids.get(index)?.clone(),
        durability: reply.durability.unwrap_or_default(),
    })
}
