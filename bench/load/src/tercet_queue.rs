//! Tercet as the queue under test.
//!
//! Single messages go through the client's `Producer`, which batches concurrent messages. A batch
//! of messages is sent in one call. Consumers receive from a stream.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet_client::{
    Client, ClientConfig, Deliveries, Message, NewMessage, Producer, ProducerConfig,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::queue::{DeliveryRecorder, QueueClient};

/// The default lease of a delivered message.
pub const DEFAULT_LEASE_S: u64 = 40;
/// How often a consumer without messages checks whether it should end.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of messages that a stream may deliver ahead.
const MAX_PREFETCH: usize = 10_000;

/// A client of one queue.
#[derive(Debug)]
pub struct TercetQueue {
    client: Client,
    producer: Producer,
    queue: Arc<str>,
    /// Messages get random delays up to this. Units: milliseconds.
    max_delay_ms: u64,
    lease: Duration,
}

impl TercetQueue {
    /// Connects when first used. Fails if an address is invalid.
    pub fn new(config: ClientConfig, queue: &str) -> Result<Self, tercet_client::Error> {
        let client = Client::new(config)?;
        let producer = Producer::new(&client, queue, ProducerConfig::default());
        let lease = Duration::from_secs(DEFAULT_LEASE_S);
        Ok(Self { client, producer, queue: queue.into(), max_delay_ms: 0, lease })
    }

    /// Sets the lease of delivered messages.
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Delays each message by a random time of at most `longest`.
    #[must_use]
    pub fn with_delays(self, longest: Duration) -> Self {
        Self { max_delay_ms: u64::try_from(longest.as_millis()).unwrap_or(u64::MAX), ..self }
    }

    fn message(&self, body: Bytes) -> NewMessage {
        let delay_ms = (self.max_delay_ms > 0).then(|| rand::random_range(1..=self.max_delay_ms));
        NewMessage { body, delay_ms, ..NewMessage::default() }
    }

    /// Receives from one stream until the consumer should end, or the stream ends because the
    /// queue's leader has changed.
    async fn consume_stream(
        &self,
        mut stream: Deliveries,
        deliveries: &DeliveryRecorder,
        acks: &mut JoinSet<()>,
    ) -> Result<(), tercet_client::Error> {
        while !deliveries.is_stopped() {
            let Ok(messages) = timeout(STOP_CHECK_INTERVAL, stream.next()).await else { continue };
            let Some(messages) = messages? else { return Ok(()) };
            let numbers =
                messages.iter().map(|message| deliveries.deliver(&message.body, message.id));
            let numbers = numbers.collect();
            let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
            // The lease must outlast the retries of an acknowledgement. Otherwise a message could
            // be delivered again while it is being acknowledged.
            let client = self.client.with_timeout(self.lease * 3 / 4);
            let queue = Arc::clone(&self.queue);
            acks.spawn(acknowledge(client, queue, messages, numbers, deliveries.clone()));
            // Let the server deliver the next messages while these are being acknowledged.
            stream.grant(count).await?;
            while acks.try_join_next().is_some() {}
        }
        Ok(())
    }
}

impl QueueClient for TercetQueue {
    async fn send(&self, mut bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        if bodies.len() > 1 {
            let messages = bodies.into_iter().map(|body| self.message(body)).collect();
            let reply = self.client.send(&self.queue, messages).await;
            return reply.map(|reply| reply.ids).map_err(|error| error.to_string());
        }
        let message = self.message(bodies.pop().unwrap_or_default());
        let sent = self.producer.send(message).await.map_err(|error| error.to_string())?;
        Ok(vec![sent.id])
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        let credits = u32::try_from(deliveries.prefetch.min(MAX_PREFETCH)).unwrap_or(u32::MAX);
        let mut acks = JoinSet::new();
        let result = match self.client.consume(&self.queue, credits, Some(self.lease)).await {
            Ok(stream) => self.consume_stream(stream, &deliveries, &mut acks).await,
            Err(error) => Err(error),
        };
        while acks.join_next().await.is_some() {}
        result.map_err(|error| error.to_string())
    }

    async fn is_empty(&self) -> bool {
        let reply = self.client.get_queue(&self.queue).await;
        let counters = reply.ok().and_then(|reply| reply.counters);
        counters.is_some_and(|counts| {
            counts.visible + counts.leased + counts.delayed + counts.arriving == 0
        })
    }
}

async fn acknowledge(
    client: Client,
    queue: Arc<str>,
    messages: Vec<Message>,
    numbers: Vec<u64>,
    deliveries: DeliveryRecorder,
) {
    let receipts: Vec<_> = messages.iter().map(|message| &message.receipt).collect();
    match client.ack(&queue, &receipts).await {
        Ok(results) => {
            let accepted = results.iter().zip(&numbers).filter(|(result, _)| result.refusal == 0);
            let accepted: Vec<u64> = accepted.map(|(_, number)| *number).collect();
            deliveries.acknowledge(&accepted, true);
            let refused = results.iter().find(|result| result.refusal != 0);
            refused.iter().for_each(|result| deliveries.fail(&result.text));
        }
        Err(error @ tercet_client::Error::Refused { .. }) => deliveries.fail(&error),
        Err(error) => {
            deliveries.acknowledge(&numbers, false);
            deliveries.fail(&error);
        }
    }
}
