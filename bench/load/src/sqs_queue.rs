//! A queue of the SQS API as the queue under test.
//!
//! As with an AWS SDK, a single message is a call of its own. A consumer has one call in flight: it
//! receives with a long poll, then deletes.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::queue::{DeliveryRecorder, QueueClient, read_header};
use crate::sqs::{IncomingMessage, OutgoingMessage, SqsCallError, SqsClient};

/// The wait of a long poll. A consumer ends only between two polls, because an abandoned poll could
/// still receive a message and hide it.
const POLL_WAIT: Duration = Duration::from_secs(1);
/// The messages of a FIFO queue belong to this many message groups, in turn.
const MESSAGE_GROUPS: u64 = 1000;

/// A client of one queue, for all producers and consumers of a load.
#[derive(Debug)]
pub struct SqsQueue {
    client: SqsClient,
    url: String,
    /// A permit for each connection of the producers.
    senders: Semaphore,
}

impl SqsQueue {
    /// A client of the queue with this URL. At most `senders` sends are in flight; further ones
    /// wait, as in the connection pool of an SDK.
    #[must_use]
    pub fn new(client: SqsClient, url: String, senders: usize) -> Self {
        Self { client, url, senders: Semaphore::new(senders) }
    }

    /// The message group and the deduplication id of a body, if the queue is a FIFO queue.
    fn fifo_ids(&self, body: &[u8]) -> Option<(String, String)> {
        let (number, _) = self.url.ends_with(".fifo").then(|| read_header(body))??;
        Some(((number % MESSAGE_GROUPS).to_string(), number.to_string()))
    }

    async fn delete(&self, messages: &[IncomingMessage], batch: u32) -> Result<(), SqsCallError> {
        match messages {
            [] => Ok(()),
            [message] if batch == 1 => self.client.delete(&self.url, &message.receipt_handle).await,
            _ => self.client.delete_batch(&self.url, messages).await,
        }
    }
}

impl QueueClient for SqsQueue {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let _permit = self.senders.acquire().await.map_err(|error| error.to_string())?;
        let fifo_ids: Vec<_> = bodies.iter().map(|body| self.fifo_ids(body)).collect();
        let mut messages = Vec::with_capacity(bodies.len());
        for (body, ids) in bodies.iter().zip(&fifo_ids) {
            messages.push(OutgoingMessage {
                message_body: str::from_utf8(body).map_err(|error| error.to_string())?,
                delay_seconds: None,
                message_group_id: ids.as_ref().map(|(group, _)| group.as_str()),
                message_deduplication_id: ids.as_ref().map(|(_, id)| id.as_str()),
            });
        }
        let ids = match &messages[..] {
            [message] => self.client.send(&self.url, message).await.map(|id| vec![id]),
            _ => self.client.send_batch(&self.url, messages).await,
        };
        Ok(ids.map_err(|error| error.to_string())?.iter().map(|id| numeric_id(id)).collect())
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        let batch = u32::try_from(deliveries.batch).unwrap_or(u32::MAX);
        while !deliveries.is_stopped() {
            let received = self.client.receive(&self.url, batch, POLL_WAIT).await;
            let (messages, _) = received.map_err(|error| error.to_string())?;
            let deliver = |message: &IncomingMessage| {
                deliveries.deliver(message.body.as_bytes(), numeric_id(&message.message_id))
            };
            let numbers: Vec<u64> = messages.iter().map(deliver).collect();
            let deleted = self.delete(&messages, batch).await;
            if !matches!(deleted, Err(SqsCallError::Refused(_))) {
                deliveries.acknowledge(&numbers, deleted.is_ok());
            }
            deleted.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn is_empty(&self) -> bool {
        self.client.message_count(&self.url).await == Ok(0)
    }
}

/// A number that stands for a message id of SQS.
fn numeric_id(message_id: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(message_id)
}
