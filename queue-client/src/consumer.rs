//! A consumer: receives as many messages as it can process, extends their leases, and acknowledges
//! or nacks them. The API's name for a nack is *release*.
//!
//! ```text
//!  free slots ──> Receive (long poll) ──> one task per message: your handler ── Ok ───> Ack
//!                                              │ every lease / 2             Err ──> Release (failed, delayed)
//!                                              └──> Extend ── refused, or no answer until it expires ──> lease lost
//! ```
//!
//! A received message is *leased*: it is hidden from other consumers for a time. A *slot* is the
//! capacity to process one message. The consumer receives no more messages than it has free slots,
//! because the lease of a buffered message would run out while it waits.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tercet_proto::outcome::TOO_MANY_LEASED;
use tercet_proto::queue::v1::Message;
use tercet_proto::traces;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{Instrument as _, Span};

use crate::backoff::Backoff;
use crate::client::{Client, Receive, Release};
use crate::error::Error;
use crate::limits::{BACKOFF_CAP, BACKOFF_FIRST, MAX_RECEIVE_MESSAGES, MIN_CONSUMER_WAIT};
use crate::retry_loop::is_cancelled;

/// Settings of a [`Consumer`].
#[derive(Clone, Copy, Debug)]
pub struct ConsumerConfig {
    /// The duration of a lease. While a message is processed, its lease is extended whenever half
    /// of this time has passed.
    pub lease: Duration,
    /// How long one receive call waits for messages, 1 to 30 seconds.
    pub wait: Duration,
    /// The delay before a message is redelivered after its first failure. It doubles with each
    /// further failure.
    pub retry_first: Duration,
    /// The longest delay before a failed message is redelivered.
    pub retry_cap: Duration,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(30),
            wait: Duration::from_secs(20),
            retry_first: Duration::from_secs(1),
            retry_cap: Duration::from_secs(300),
        }
    }
}

/// A received message and its lease.
#[derive(Debug)]
pub struct Delivery {
    /// The message. Its delivery number is a fencing token: a store that remembers the highest one
    /// can reject writes of a consumer that has lost its lease.
    pub message: Message,
    /// The lease, extended by the consumer.
    pub lease: Lease,
}

/// The state of a lease.
#[derive(Clone, Debug)]
pub struct Lease(watch::Receiver<bool>);

impl Lease {
    /// Whether another consumer may have the message: the lease has expired, or no extension
    /// succeeded within the lease time.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns when the lease is lost. Never returns if the handler finishes first.
    /// A handler that stops its work then must return an error.
    pub async fn lost(&mut self) {
        if self.0.wait_for(|lost| *lost).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Consumes one queue.
#[derive(Clone, Debug)]
pub struct Consumer {
    client: Client,
    queue: Arc<str>,
    config: ConsumerConfig,
}

impl Consumer {
    /// A consumer of `queue`; [`Consumer::run`] starts it.
    #[must_use]
    pub fn new(client: &Client, queue: &str, config: ConsumerConfig) -> Self {
        Self { client: client.clone(), queue: Arc::from(queue), config }
    }

    /// Processes messages, `concurrency` at a time, until `stop` is true or its sender is dropped.
    /// Then it finishes the messages in progress and returns. It backs off while no node answers,
    /// while too many messages are leased, and while its credentials are rejected.
    ///
    /// If a handler fails or panics, its message is nacked as failed. If a lease is lost, the
    /// handler continues and can check [`Lease`]. **`Ok` deletes the message even then**, unless
    /// another consumer has it, so a handler that gives up must return an error.
    ///
    /// If the returned future is dropped, so are the handlers, and their messages are redelivered
    /// when their leases expire.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the key pair may not receive from it.
    pub async fn run<H, W, E>(
        &self,
        handler: H,
        concurrency: usize,
        stop: watch::Receiver<bool>,
    ) -> Result<(), Error>
    where
        H: Fn(Delivery) -> W + Send + Sync + 'static,
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let handler = Arc::new(handler);
        let slots = Arc::new(Semaphore::new(concurrency.clamp(1, Semaphore::MAX_PERMITS)));
        let mut tasks = JoinSet::new();
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);

        let result = loop {
            let Some(mut free_slots) = self.acquire_free_slots(&slots, stop.clone()).await else {
                break Ok(());
            };

            let requested_at = Instant::now();
            match self.poll(free_slots.len(), stop.clone()).await {
                Ok(messages) if is_cancelled(Some(&stop)) => {
                    self.nack_unprocessed(&messages).await;
                    break Ok(());
                }
                Ok(messages) => {
                    backoff.reset();
                    for (message, slot) in messages.into_iter().zip(free_slots.drain(..)) {
                        let consumer = self.clone();
                        let handler = Arc::clone(&handler);
                        tasks.spawn(async move {
                            consumer.process(message, requested_at, handler).await;
                            drop(slot);
                        });
                    }
                }
                Err(error) if is_permanent(&error) => break Err(error),
                Err(error) => {
                    let pause = backoff.pause(rand::random());
                    tracing::warn!(queue = %self.queue, %error, ?pause, "receive failed");
                    sleep_or_stop(pause, stop.clone()).await;
                }
            }

            // Finished tasks stay in the set until they are joined.
            while tasks.try_join_next().is_some() {}
        };

        while tasks.join_next().await.is_some() {}
        result
    }

    /// Waits for a free slot and takes all that are free. Returns `None` if the consumer is
    /// stopped.
    async fn acquire_free_slots(
        &self,
        slots: &Arc<Semaphore>,
        mut stop: watch::Receiver<bool>,
    ) -> Option<Vec<OwnedSemaphorePermit>> {
        let first = tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return None,
            slot = Arc::clone(slots).acquire_owned() => slot.ok()?,
        };

        let mut free_slots = vec![first];
        while free_slots.len() < MAX_RECEIVE_MESSAGES
            && let Ok(slot) = Arc::clone(slots).try_acquire_owned()
        {
            free_slots.push(slot);
        }
        Some(free_slots)
    }

    async fn poll(
        &self,
        max_messages: usize,
        stop: watch::Receiver<bool>,
    ) -> Result<Vec<Message>, Error> {
        let receive = Receive {
            max_messages,
            wait: self.config.wait.max(MIN_CONSUMER_WAIT),
            lease: Some(self.config.lease),
            cancel: Some(stop),
            ..Receive::default()
        };
        self.client.receive(&self.queue, receive).await
    }

    /// Nacks messages that arrived while stopping, without counting a failure.
    async fn nack_unprocessed(&self, messages: &[Message]) {
        let receipts: Vec<_> = messages.iter().map(|message| &message.receipt).collect();
        if receipts.is_empty() {
            return;
        }

        if let Err(error) = self.client.release(&self.queue, &receipts, Release::default()).await {
            tracing::warn!(queue = %self.queue, %error, "release failed; the messages are redelivered when their leases expire");
        }
    }

    /// Runs the handler on one message while extending its lease, and then acknowledges or nacks
    /// the message. `requested_at` is when the receive call was made. The lease may have started at
    /// any time since.
    async fn process<H, W, E>(&self, message: Message, requested_at: Instant, handler: Arc<H>)
    where
        H: Fn(Delivery) -> W + Send + Sync + 'static,
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let id = message.message_id.clone();
        let receipt = message.receipt.clone();
        let times_failed = message.times_failed;
        let span = self.span(&message);

        let (lost_sender, lease) = watch::channel(false);

        let mut handler_task = JoinSet::new();
        // In a task of its own, so that a panic ends only the work on this message.
        let handling = async move { handler(Delivery { message, lease: Lease(lease) }).await };
        handler_task.spawn(handling.instrument(span.clone()));

        let result = tokio::select! {
            result = handler_task.join_next() => result,
            () = self.keep_alive(&id, &receipt, requested_at) => {
                tracing::warn!(queue = %self.queue, id, "the lease was lost while the message was processed");
                lost_sender.send_replace(true);
                handler_task.join_next().await
            }
        };

        let failure = match result {
            Some(Ok(Ok(()))) => None,
            Some(Ok(Err(error))) => Some(error.to_string()),
            Some(Err(error)) => Some(error.to_string()),
            None => Some("the handler was cancelled".to_owned()),
        };
        if failure.is_some() {
            traces::set_failed(&span);
        }

        let reply = match &failure {
            None => self.client.ack(&self.queue, &[receipt]).instrument(span).await,
            Some(reason) => {
                tracing::warn!(queue = %self.queue, id, reason, "the message handler failed");
                let options = Release { delay: self.retry_pause(times_failed), failed: true };
                self.client.release(&self.queue, &[receipt], options).instrument(span).await
            }
        };
        if let Err(error) = reply {
            tracing::warn!(queue = %self.queue, id, %error, "the message could not be acknowledged or released, and may come again");
        }
    }

    /// A span in the trace of the message's sender.
    fn span(&self, message: &Message) -> Span {
        tercet_proto::remote_span!(
            message.headers.get(traces::TRACEPARENT).map(String::as_str),
            "process",
            otel.kind = "consumer",
            messaging.destination.name = &*self.queue,
            messaging.message.id = message.id,
            tercet.times_received = i64::from(message.times_received),
        )
    }

    fn retry_pause(&self, times_failed: u32) -> Duration {
        Backoff::new(self.config.retry_first, self.config.retry_cap)
            .after(times_failed)
            .pause(rand::random())
    }

    /// Extends the lease whenever half of its time has passed. Returns when the lease is lost.
    ///
    /// The first extension is timed from the receive request, not from its reply. The reply can be
    /// much younger than the lease: it may answer a retry, or this process may have been suspended.
    async fn keep_alive(&self, id: &str, receipt: &str, requested_at: Instant) {
        let lease = self.config.lease;
        let mut extend_at = requested_at + lease / 2;
        let mut expires_at = Instant::now() + lease;
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);

        loop {
            sleep_until(extend_at).await;
            let now = Instant::now();
            if now >= expires_at {
                return;
            }

            let client = self.client.with_timeout(expires_at - now);
            match client.extend(&self.queue, &[receipt], lease).await {
                Ok(_) => {
                    extend_at = now + lease / 2;
                    expires_at = now + lease;
                    backoff.reset();
                }
                Err(error) if error.is_call_refused() => return,
                Err(error) => {
                    tracing::warn!(queue = %self.queue, id, %error, "a lease could not be extended");
                    extend_at = expires_at.min(Instant::now() + backoff.pause(rand::random()));
                }
            }
        }
    }
}

/// Whether further receive calls would fail in the same way.
fn is_permanent(error: &Error) -> bool {
    error.is_call_refused() && !matches!(error, Error::Refused { number: TOO_MANY_LEASED, .. })
}

async fn sleep_or_stop(pause: Duration, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        () = tokio::time::sleep(pause) => {}
        _ = stop.wait_for(|stopped| *stopped) => {}
    }
}
