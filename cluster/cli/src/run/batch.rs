//! The leases of the messages that a worker holds.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tercet_client::{Error, Message, Release};
use tercet_proto::outcome::MESSAGE_MISSING;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::event::Verdict;
use super::worker::Mapping;
use crate::limits::MAX_MESSAGES_PER_CALL;
use crate::output::note;

/// Messages on their way to a handler. Their leases are extended until it is settled or dropped.
pub(super) struct Batch {
    mapping: Arc<Mapping>,
    messages: Vec<Message>,
    receipts: Arc<Mutex<Vec<String>>>,
    extender: JoinSet<()>,
}

impl Batch {
    pub(super) fn new(mapping: &Arc<Mapping>) -> Self {
        Self {
            mapping: Arc::clone(mapping),
            messages: Vec::new(),
            receipts: Arc::default(),
            extender: JoinSet::new(),
        }
    }

    pub(super) fn messages(&self) -> &[Message] {
        &self.messages
    }

    pub(super) fn add(&mut self, messages: Vec<Message>) {
        if self.messages.is_empty() && !messages.is_empty() {
            self.extender.spawn(keep_leased(Arc::clone(&self.mapping), Arc::clone(&self.receipts)));
        }
        let mut receipts = self.receipts.lock().unwrap_or_else(PoisonError::into_inner);
        receipts.extend(messages.iter().map(|message| message.receipt.clone()));
        self.messages.extend(messages);
    }

    /// Deletes or releases each message. One for which that fails returns when its lease ends.
    pub(super) async fn settle(self, verdicts: &[Verdict]) {
        let Mapping { client, queue, .. } = &*self.mapping;
        // A failed message has to wait before those behind it are released.
        for verdict in [Verdict::Done, Verdict::Failed, Verdict::Blocked] {
            let messages = self.messages.iter().zip(verdicts).filter(|(_, it)| **it == verdict);
            let receipts: Vec<_> = messages.map(|(message, _)| &message.receipt).collect();
            for receipts in receipts.chunks(MAX_MESSAGES_PER_CALL) {
                let result = match verdict {
                    Verdict::Done => client.ack(queue, receipts).await,
                    Verdict::Failed => {
                        let release = Release { delay: self.retry_delay().await, failed: true };
                        client.release(queue, receipts, release).await
                    }
                    Verdict::Blocked => client.release(queue, receipts, Release::default()).await,
                };
                if let Err(error) = result {
                    note(&format!("warning: {} messages may come again: {error}", receipts.len()));
                }
            }
        }
    }

    /// How long a failed message waits. As at Lambda that is the visibility timeout, unless the queue
    /// has a backoff, which it applies itself. Without any wait, a message that always fails would fill a core.
    async fn retry_delay(&self) -> Duration {
        let Ok(queue) = self.mapping.client.get_queue(&self.mapping.queue).await else {
            return self.mapping.lease;
        };
        let attributes = queue.attributes.unwrap_or_default();
        let overridden = queue.overrides.iter().find(|it| it.name == "backoff");
        let backoff = overridden.map_or(attributes.backoff, |it| it.value.parse().ok());
        let has_backoff = backoff.is_some_and(|backoff| backoff.min_ms > 0);
        Duration::from_secs(if has_backoff { 0 } else { attributes.lease_s().max(1).into() })
    }
}

/// Extends the leases three times within their duration, so that a change of leader does not end them.
async fn keep_leased(mapping: Arc<Mapping>, receipts: Arc<Mutex<Vec<String>>>) {
    let Mapping { client, queue, lease, .. } = &*mapping;
    loop {
        sleep(*lease / 3).await;
        let receipts = receipts.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for receipts in receipts.chunks(MAX_MESSAGES_PER_CALL) {
            match client.extend(queue, receipts, *lease).await {
                // Many handlers delete their messages themselves.
                Ok(_) | Err(Error::Refused { number: MESSAGE_MISSING, .. }) => {}
                Err(error) => {
                    note(&format!("warning: cannot extend the visibility timeouts: {error}"));
                }
            }
        }
    }
}
