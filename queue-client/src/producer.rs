//! A producer: combines the messages of many tasks into few send calls.
//!
//! ```text
//!  submit ──> buffer ──all buffered messages──> Send ──┐ at most `sends_max`
//!  submit ──> buffer                            Send ──┤ in flight
//!  submit ──> buffer                            Send ──┴──> results
//! ```
//!
//! There is no timer: a batch consists of what arrived while earlier batches were in flight. An
//! idle queue gets each message at once, a busy one gets large batches. `submit` waits while the
//! buffer is full.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use proto::partitions::partition_of_message;
use proto::queue::v1::{Durability, NewMessage, RequestId, SendReply};
use proto::traces;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Error;
use crate::limits::{
    PRODUCER_BYTES_MAX, PRODUCER_MESSAGES_MAX, SEND_BYTES_SOFT, SEND_MESSAGES_MAX,
};

/// Settings of a [`Producer`].
#[derive(Clone, Copy, Debug)]
pub struct ProducerConfig {
    /// Concurrent send calls. More hide latency, fewer make larger batches; 1 keeps the order of
    /// all messages. The order within a message group is always kept.
    pub sends_max: usize,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self { sends_max: 4 }
    }
}

/// A message that is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// Its id.
    pub id: u64,
    /// Where it is stored, and in how many copies.
    pub durability: Durability,
}

/// The result of a submitted message. The message is sent even if this is dropped.
#[derive(Debug)]
#[must_use = "a message is kept once its ticket says so"]
pub struct SendResult(oneshot::Receiver<Result<Sent, Error>>);

impl SendResult {
    /// Waits until the message is stored. Errors: as for [`Client::send`]. `Unknown` has no request
    /// id if the message was sent in a batch. With a `dedup_id` it can be submitted again.
    pub async fn sent(self) -> Result<Sent, Error> {
        self.0.await.unwrap_or_else(|_| Err(unanswered()))
    }
}

struct Waiting {
    message: NewMessage,
    ticket: oneshot::Sender<Result<Sent, Error>>,
    /// Buffer space of the body, returned with the reply.
    room: OwnedSemaphorePermit,
}

/// Sends to one queue. Clones share batches. Submitted messages are sent even after the last clone
/// is dropped.
#[derive(Clone, Debug)]
pub struct Producer {
    queue: Arc<str>,
    waiting: mpsc::Sender<Waiting>,
    room: Arc<Semaphore>,
}

impl Producer {
    /// Starts a producer for `queue`. Requires a tokio runtime.
    #[must_use]
    pub fn new(client: &Client, queue: &str, config: ProducerConfig) -> Self {
        let (waiting, messages) = mpsc::channel(PRODUCER_MESSAGES_MAX);
        let sends = Arc::new(Semaphore::new(config.sends_max.max(1)));
        let queue: Arc<str> = Arc::from(queue);
        tokio::spawn(batch(
            BatchSender { client: client.clone(), queue: Arc::clone(&queue) },
            messages,
            sends,
        ));
        Self { queue, waiting, room: Arc::new(Semaphore::new(PRODUCER_BYTES_MAX as usize)) }
    }

    /// Sends a message and waits until it is stored. Errors: as for [`Client::send`].
    pub async fn send(&self, message: NewMessage) -> Result<Sent, Error> {
        let queue = &*self.queue;
        let span =
            proto::child_span!("send", otel.kind = "producer", messaging.destination.name = queue);
        traces::run(span, async { self.submit(message).await?.sent().await }).await
    }

    /// Submits a message; waits only while the buffer is full. Cancel-safe. Errors: `NotApplied`,
    /// the producer has ended.
    pub async fn submit(&self, mut message: NewMessage) -> Result<SendResult, Error> {
        traces::inject(&mut message.headers);
        // Larger bodies than the buffer are refused by the queue.
        let bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX).min(PRODUCER_BYTES_MAX);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await.map_err(|_| ended())?;
        let (ticket, answer) = oneshot::channel();
        self.waiting.send(Waiting { message, ticket, room }).await.map_err(|_| ended())?;
        Ok(SendResult(answer))
    }
}

fn ended() -> Error {
    Error::NotApplied { reason: "the producer has ended".to_owned() }
}

fn unanswered() -> Error {
    unknown("the producer ended before the answer")
}

/// The outcome of a message in a batch, without a request id of its own.
fn unknown(reason: &str) -> Error {
    Error::Unknown { request: RequestId::default(), reason: reason.to_owned() }
}

/// Sends batches until the last producer is dropped and the buffer is empty.
async fn batch(outlet: BatchSender, mut messages: mpsc::Receiver<Waiting>, sends: Arc<Semaphore>) {
    let turns = Arc::new(Semaphore::new(1));
    let mut left_over = None;
    let is_ordered = |waiting: &Waiting| !waiting.message.group.is_empty();
    loop {
        let first = match left_over.take() {
            Some(first) => first,
            None => match messages.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        // The permit first: messages that arrive while all calls are in flight join this batch.
        let Ok(place) = Arc::clone(&sends).acquire_owned().await else { return };
        // Only one call with message groups is in flight at a time, since a retry could overtake
        // the next one.
        let turn =
            if is_ordered(&first) { Arc::clone(&turns).acquire_owned().await.ok() } else { None };
        let mut bytes = first.message.body.len();
        let mut taken = vec![first];
        while taken.len() < SEND_MESSAGES_MAX {
            let Ok(next) = messages.try_recv() else { break };
            bytes += next.message.body.len();
            if bytes > SEND_BYTES_SOFT || turn.is_none() && is_ordered(&next) {
                left_over = Some(next);
                break;
            }
            taken.push(next);
        }
        let outlet = outlet.clone();
        tokio::spawn(async move {
            outlet.send(taken).await;
            drop((place, turn));
        });
    }
}

/// Sends batches.
#[derive(Clone)]
struct BatchSender {
    client: Client,
    queue: Arc<str>,
}

impl BatchSender {
    /// Sends a batch, split by partition. A refusal by one partition does not delay the others.
    async fn send(&self, batch: Vec<Waiting>) {
        let bound = match self.client.parts(&self.queue).await {
            // The same error occurs when sending.
            Ok(1) | Err(_) => return self.send_share(batch).await,
            Ok(parts) => batch
                .iter()
                .map(|waiting| partition_of_message(&waiting.message, parts))
                .collect::<Vec<_>>(),
        };
        let mut shares: BTreeMap<Option<u32>, Vec<Waiting>> = BTreeMap::new();
        for (part, waiting) in bound.into_iter().zip(batch) {
            shares.entry(part).or_default().push(waiting);
        }
        join_all(shares.into_values().map(|share| self.send_share(share))).await;
    }

    async fn send_share(&self, batch: Vec<Waiting>) {
        let messages = batch.iter().map(|waiting| waiting.message.clone()).collect();
        match self.client.send(&self.queue, messages).await {
            // The queue refuses a whole batch for one invalid message. Each is sent alone, within
            // the timeout of one call.
            Err(Error::Refused { .. }) if batch.len() > 1 => {
                let began = Instant::now();
                for waiting in batch {
                    let client = self.client.since(began);
                    let result = client.send(&self.queue, vec![waiting.message.clone()]).await;
                    answer(vec![waiting], &result);
                }
            }
            result => answer(batch, &result),
        }
    }
}

/// Passes each sender its part of the reply.
fn answer(batch: Vec<Waiting>, result: &Result<SendReply, Error>) {
    let durability = result.as_ref().ok().and_then(|reply| reply.durability).unwrap_or_default();
    let is_shared = batch.len() > 1;
    for (place, waiting) in batch.into_iter().enumerate() {
        let sent = match result {
            Ok(reply) => {
                reply.ids.get(place).map(|id| Sent { id: *id, durability }).ok_or_else(unanswered)
            }
            Err(Error::Unknown { reason, .. }) if is_shared => Err(unknown(reason)),
            Err(error) => Err(error.clone()),
        };
        // Buffer space is returned before the sender continues. A sender that is gone needs no
        // reply.
        drop(waiting.room);
        let _ = waiting.ticket.send(sent);
    }
}
