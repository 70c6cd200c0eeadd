//! The loop that collects a batch, gives it to a handler, and deletes what has succeeded.
//!
//! Like Lambda, it does not touch the failed messages. So a visibility timeout that the handler has
//! set stays in effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tercet_client::{Backoff, Client, Message, Receive};
use tercet_proto::outcome::{NAME_UNKNOWN, QUEUE_MISSING, TOO_MANY_LEASED};
use tercet_proto::sqs::{MAX_RECEIVED_MESSAGES, Source};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::event;
use super::handler::Handler;
use crate::error::Error;
use crate::limits::{MAX_BATCH_BYTES, MAX_MESSAGES_PER_CALL};
use crate::output::note;

const POLL_WAIT: Duration = Duration::from_secs(20);
/// The first and the longest pause after a receive or the start of a process has failed.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The time for the receives and deletes around an event.
const LEASE_MARGIN: Duration = Duration::from_secs(2);

/// What the workers share. Lambda calls this an event source mapping.
pub(super) struct Mapping {
    pub(super) client: Client,
    pub(super) queue: String,
    pub(super) region: String,
    pub(super) batch_size: usize,
    pub(super) batch_window: Duration,
    pub(super) timeout: Duration,
    /// The visibility timeout of the queue, as it was last read.
    pub(super) visibility_timeout: watch::Receiver<Duration>,
}

/// Handles one batch at a time.
pub(super) struct Worker {
    mapping: Arc<Mapping>,
    handler: Handler,
    stopping: watch::Receiver<bool>,
    pauses: Backoff,
}

impl Worker {
    pub(super) fn new(
        mapping: Arc<Mapping>,
        handler: Handler,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        Self { mapping, handler, stopping, pauses: Backoff::new(FIRST_PAUSE, MAX_PAUSE) }
    }

    /// Runs until it is stopped. Errors: the process has never started, or the queue refuses
    /// receives for good.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let result = self.handle_batches().await;
        self.handler.stop().await;
        result
    }

    async fn handle_batches(&mut self) -> Result<(), Error> {
        // A service may come up later, but a command that fails at once is a mistake.
        let mut may_start_later = matches!(self.handler, Handler::Service { .. });
        loop {
            // A handler that cannot start must not use up the attempts of messages.
            let prepared = tokio::select! {
                biased;
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => return Ok(()),
                prepared = self.handler.prepare() => prepared,
            };
            if let Err(reason) = prepared {
                let text = format!("the handler is not ready: {reason}");
                if !may_start_later {
                    return Err(Error::Other(text));
                }
                self.pause_after(&text).await;
                continue;
            }
            may_start_later = true;

            match self.collect().await {
                Ok(batch) => self.handle(&batch).await,
                Err(error) if is_permanent(&error) => {
                    return Err(Error::queue(&self.mapping.queue)(error));
                }
                Err(error) => self.pause_after(&format!("a receive has failed: {error}")).await,
            }
        }
    }

    async fn pause_after(&mut self, failure: &str) {
        note(&format!("warning: {failure}"));
        tokio::select! {
            () = sleep(self.pauses.pause(rand::random())) => {}
            _ = self.stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }

    /// Waits for a message, and adds further ones until the batch is full or its window has ended.
    async fn collect(&self) -> Result<Vec<Message>, tercet_client::Error> {
        let lease = self.lease();
        let mut batch = self.receive(&[], POLL_WAIT, lease).await?;
        let mut may_have_more = batch.len() == MAX_RECEIVED_MESSAGES as usize;

        let end = Instant::now() + self.mapping.batch_window;
        while !batch.is_empty() && self.has_room(&batch) && !*self.stopping.borrow() {
            let wait = end.saturating_duration_since(Instant::now());
            // The leases of the first messages already run, so the batch must not wait much beyond
            // its window.
            if (wait.is_zero() && !may_have_more) || end.elapsed() > LEASE_MARGIN / 2 {
                break;
            }

            // If the error lasts, the first receive of the next batch reports it.
            let Ok(messages) = self.receive(&batch, wait.min(POLL_WAIT), lease).await else {
                break;
            };
            may_have_more = messages.len() == MAX_RECEIVED_MESSAGES as usize;
            batch.extend(messages);
        }
        Ok(batch)
    }

    /// The queue's visibility timeout, or a longer one if a batch can need that.
    fn lease(&self) -> Duration {
        let Mapping { visibility_timeout, batch_window, timeout, .. } = &*self.mapping;
        let needed = *batch_window + *timeout + LEASE_MARGIN;
        needed.max(*visibility_timeout.borrow())
    }

    fn has_room(&self, batch: &[Message]) -> bool {
        let bytes: usize = batch.iter().map(|message| message.body.len()).sum();
        batch.len() < self.mapping.batch_size && bytes < MAX_BATCH_BYTES
    }

    async fn receive(
        &self,
        batch: &[Message],
        wait: Duration,
        lease: Duration,
    ) -> Result<Vec<Message>, tercet_client::Error> {
        let Mapping { client, queue, batch_size, .. } = &*self.mapping;
        let receive = Receive {
            max_messages: (batch_size - batch.len()).min(MAX_RECEIVED_MESSAGES as usize),
            wait,
            lease: Some(lease),
            cancel: Some(self.stopping.clone()),
            as_notifications: true,
        };
        client.receive(queue, receive).await
    }

    async fn handle(&mut self, messages: &[Message]) {
        self.pauses.reset();
        if messages.is_empty() {
            return;
        }

        let Mapping { queue, region, timeout, .. } = &*self.mapping;
        let source = Source { queue, region };
        let response = self.handler.invoke(event::encode(source, messages), *timeout).await;
        let failures = response.and_then(|it| event::reported_failures(messages, &it));

        let count = messages.len();
        let failures: BTreeSet<usize> = match failures {
            Ok(failures) if failures.is_empty() => failures,
            Ok(failures) => {
                note(&format!("the handler has failed {} of {count} messages", failures.len()));
                failures
            }
            Err(reason) => {
                note(&format!("the handler has failed {count} of {count} messages: {reason}"));
                (0..count).collect()
            }
        };

        for receipts in event::succeeded(messages, &failures).chunks(MAX_MESSAGES_PER_CALL) {
            match self.mapping.client.ack(queue, receipts).await {
                Ok(results) => {
                    let refused: Vec<_> = results.iter().filter(|it| it.refusal != 0).collect();
                    if let Some(first) = refused.first() {
                        let count = refused.len();
                        note(&format!("warning: {count} messages may come again: {}", first.text));
                    }
                }
                Err(error) => {
                    note(&format!("warning: {} messages may come again: {error}", receipts.len()));
                }
            }
        }
    }
}

/// Whether further receives would fail in the same way. A deleted queue may be created again, as by
/// `tercet dev reset`.
fn is_permanent(error: &tercet_client::Error) -> bool {
    error.is_call_refused()
        && !matches!(
            error,
            tercet_client::Error::Refused {
                number: TOO_MANY_LEASED | NAME_UNKNOWN | QUEUE_MISSING,
                ..
            }
        )
}
