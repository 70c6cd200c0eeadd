//! Tercet through a generated gRPC stub, as a program in any language uses it.
//!
//! It makes the same calls as [`crate::sqs_queue`]: each is unary, has a key pair and an
//! idempotency key, and goes to the next node, whether or not that is the leader.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tercet_proto::credentials::{Authorized, CallCredentials, Credentials};
use tercet_proto::ids::uuid;
use tercet_proto::queue::v1::queue_client::QueueClient as Stub;
use tercet_proto::queue::v1::{
    AckRequest, GetQueueRequest, Message, NewMessage, ReceiveRequest, SendRequest,
};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::transport::Endpoint;

use crate::queue::{DeliveryRecorder, QueueClient};
use crate::sqs::LOCAL_KEY;
use crate::tercet_queue::DEFAULT_LEASE_S;

/// The wait of a long poll. A consumer ends only between two polls.
const POLL_WAIT_MS: u32 = 1_000;

/// A client of one queue, for all producers and consumers of a load.
#[derive(Debug)]
pub struct StubQueue {
    stubs: Vec<Stub<Authorized>>,
    turn: AtomicUsize,
    queue: String,
    /// A permit for each send in flight.
    senders: Semaphore,
}

impl StubQueue {
    /// A client with a connection to each of these nodes of a local cluster (`host:port`). At most
    /// `senders` sends are in flight. Fails if an address is invalid.
    pub fn new(
        addresses: &[&str],
        queue: &str,
        senders: usize,
    ) -> Result<Self, tonic::transport::Error> {
        let key_pair = Credentials::new(LOCAL_KEY.0, LOCAL_KEY.1);
        let mut stubs = Vec::new();
        for address in addresses {
            let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
            let credentials = CallCredentials::new(Some(&key_pair), address, false);
            stubs.push(Stub::with_interceptor(channel, credentials));
        }

        let senders = Semaphore::new(senders);
        Ok(Self { stubs, turn: AtomicUsize::new(0), queue: queue.to_owned(), senders })
    }

    fn next_stub(&self) -> Stub<Authorized> {
        self.stubs[self.turn.fetch_add(1, Ordering::Relaxed) % self.stubs.len()].clone()
    }

    async fn receive(&self, batch: usize) -> Result<Vec<Message>, Status> {
        let request = ReceiveRequest {
            queue: self.queue.clone(),
            max_messages: u32::try_from(batch).unwrap_or(u32::MAX),
            wait_ms: Some(POLL_WAIT_MS),
            lease_ms: Some(DEFAULT_LEASE_S * 1_000),
            idempotency_key: uuid(rand::random()),
            ..ReceiveRequest::default()
        };
        Ok(self.next_stub().receive(request).await?.into_inner().messages)
    }

    async fn ack(&self, messages: Vec<Message>) -> Result<(), Status> {
        let receipts = messages.into_iter().map(|message| message.receipt).collect();
        let request = AckRequest { request: None, queue: self.queue.clone(), receipts };
        self.next_stub().ack(request).await.map(drop)
    }
}

impl QueueClient for StubQueue {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let _permit = self.senders.acquire().await.map_err(|error| error.to_string())?;
        let messages = bodies.into_iter().map(|body| NewMessage { body, ..NewMessage::default() });
        let request = SendRequest {
            request: None,
            queue: self.queue.clone(),
            messages: messages.collect(),
            idempotency_key: uuid(rand::random()),
        };

        let reply = self.next_stub().send(request).await.map_err(|error| error.to_string())?;
        Ok(reply.into_inner().ids)
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
        while !deliveries.is_stopped() {
            let messages =
                self.receive(deliveries.batch).await.map_err(|error| error.to_string())?;
            if messages.is_empty() {
                continue;
            }

            let numbers: Vec<u64> = messages
                .iter()
                .map(|message| deliveries.deliver(&message.body, message.id))
                .collect();
            let acked = self.ack(messages).await;
            deliveries.acknowledge(&numbers, acked.is_ok());
            acked.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn is_empty(&self) -> bool {
        let reply = self.next_stub().get_queue(GetQueueRequest { queue: self.queue.clone() }).await;
        let counters = reply.ok().and_then(|reply| reply.into_inner().counters);
        counters.is_some_and(|counts| counts.visible + counts.leased + counts.delayed == 0)
    }
}
