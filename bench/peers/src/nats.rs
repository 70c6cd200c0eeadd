//! NATS JetStream as the queue under test. It uses a work-queue stream on files with three
//! replicas, a durable pull consumer, confirmed acknowledgements and atomic batches.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::{Config, RetentionPolicy, StorageType};
use async_nats::jetstream::{Context, ContextBuilder, Message};
use async_nats::{Client, HeaderMap, Request};
use bytes::Bytes;
use futures::StreamExt as _;
use serde_json::Value;
use tercet_load::queue::DeliveryRecorder;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::connection::{PeerConnection, STOP_CHECK_INTERVAL};
use crate::error::Error;
use crate::processes::{POLL_INTERVAL, Processes, READY_TIMEOUT, wait_for_port};
use crate::servers::{QUEUE, SERVERS, log_path};

/// A request without a reply has failed after this time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// A cluster that has just started may never answer a request to create the stream.
const CREATE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a delivered message may stay unacknowledged before it is delivered again.
const ACK_WAIT: Duration = Duration::from_secs(60);
/// The limit of unacknowledged messages. It is higher than any test case needs.
const MAX_ACKS_PENDING: i64 = 100_000;
const PULL_EXPIRES: Duration = Duration::from_secs(30);
const PULL_HEARTBEAT: Duration = Duration::from_secs(5);
/// Messages and requests that the client may buffer.
const CLIENT_CAPACITY: usize = 65_536;
const UNLIMITED: usize = 1 << 20;
/// A larger batch is sent as an atomic batch. By default a stream allows only 50 of those at a
/// time, and the point `batch10` has up to 96 batches in flight.
const MAX_PIPELINED_BATCH: usize = 10;
const CONSUMER: &str = "c";

/// Three servers with routes between them.
pub(crate) struct NatsServers<'a> {
    pub(crate) program: &'a Path,
    pub(crate) folder: &'a Path,
    /// The first of six consecutive ports: three for clients, then three for the routes.
    pub(crate) port: u16,
    /// Whether the servers fsync before each reply.
    pub(crate) is_synced: bool,
}

impl NatsServers<'_> {
    /// Starts the servers. Returns their process ids and addresses.
    pub(crate) async fn start(
        &self,
        processes: &mut Processes,
    ) -> Result<(Vec<u32>, Vec<String>), Error> {
        let (mut pids, mut addresses) = (Vec::new(), Vec::new());
        for (server, port) in (0..SERVERS).zip(self.port..) {
            let path = self.folder.join(format!("{}.conf", server + 1));
            fs::write(&path, self.config(server, port)).map_err(Error::on(&path))?;
            let mut command = Command::new(self.program);
            pids.push(
                processes.spawn(command.arg("-c").arg(&path), &log_path(self.folder, server))?,
            );
            addresses.push(format!("nats://127.0.0.1:{port}"));
        }
        for (server, port) in (0..SERVERS).zip(self.port..) {
            wait_for_port(port, &log_path(self.folder, server)).await?;
        }
        Ok((pids, addresses))
    }

    fn config(&self, server: usize, port: u16) -> String {
        let (name, route_port) = (format!("n{}", server + 1), port + 3);
        let store = self.folder.join(&name);
        let sync = if self.is_synced { "  sync_interval: always\n" } else { "" };
        let routes =
            (self.port + 3..).take(SERVERS).map(|port| format!("\"nats://127.0.0.1:{port}\""));
        format!(
            "server_name: {name}\nhost: 127.0.0.1\nport: {port}\n\
             jetstream {{\n  store_dir: \"{}\"\n  max_file_store: 100GB\n  max_memory_store: 1GB\n{sync}}}\n\
             cluster {{\n  name: q\n  host: 127.0.0.1\n  port: {route_port}\n  no_advertise: true\n  routes: [{}]\n}}\n",
            store.display(),
            routes.collect::<Vec<_>>().join(", "),
        )
    }
}

async fn connect(address: &str) -> Result<Client, String> {
    let options = async_nats::ConnectOptions::new()
        .ignore_discovered_servers()
        .client_capacity(CLIENT_CAPACITY)
        .subscription_capacity(UNLIMITED);
    options.connect(address).await.map_err(|error| error.to_string())
}

async fn jetstream(address: &str) -> Result<Context, String> {
    let builder = ContextBuilder::new().timeout(REPLY_TIMEOUT).max_ack_inflight(UNLIMITED);
    Ok(builder.build(connect(address).await?))
}

/// Creates the stream. Retries, because a cluster that has just started refuses requests for a
/// while.
pub(crate) async fn create_queue(address: &str, has_batches: bool) -> Result<(), String> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let attempt = timeout(CREATE_TIMEOUT, try_create_queue(address, has_batches)).await;
        match attempt.unwrap_or_else(|late| Err(late.to_string())) {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL * 10).await,
            result => return result,
        }
    }
}

async fn try_create_queue(address: &str, has_batches: bool) -> Result<(), String> {
    let config = Config {
        name: QUEUE.to_owned(),
        subjects: vec![QUEUE.to_owned()],
        retention: RetentionPolicy::WorkQueue,
        storage: StorageType::File,
        num_replicas: SERVERS,
        allow_atomic_publish: has_batches,
        ..Config::default()
    };
    let stream = jetstream(address).await?.create_stream(config).await;
    let consumer = pull::Config {
        durable_name: Some(CONSUMER.to_owned()),
        ack_policy: AckPolicy::Explicit,
        ack_wait: ACK_WAIT,
        max_ack_pending: MAX_ACKS_PENDING,
        ..pull::Config::default()
    };
    let stream = stream.map_err(|error| error.to_string())?;
    stream.create_consumer(consumer).await.map(drop).map_err(|error| error.to_string())
}

/// The server that leads the stream. The servers are named n1, n2, n3.
pub(crate) async fn leader(addresses: &[String]) -> Option<usize> {
    for address in addresses {
        let Ok(context) = jetstream(address).await else { continue };
        let Ok(mut stream) = context.get_stream(QUEUE).await else { continue };
        let leader =
            stream.info().await.ok().and_then(|info| info.cluster.as_ref()?.leader.clone());
        let number = leader.as_ref().and_then(|name| name.strip_prefix('n')?.parse::<usize>().ok());
        if let Some(leader) = number.and_then(|number| number.checked_sub(1)) {
            return Some(leader);
        }
    }
    None
}

/// A connection that publishes.
#[derive(Debug)]
pub(crate) struct NatsConnection {
    jetstream: Context,
    queue: String,
    /// A random number. Together with the count in `batches` it makes the id of each batch unique.
    id: u64,
    batches: AtomicU64,
}

impl PeerConnection for NatsConnection {
    async fn open(address: &str, queue: &str) -> Result<Self, String> {
        let (jetstream, queue) = (jetstream(address).await?, queue.to_owned());
        Ok(Self { jetstream, queue, id: rand::random(), batches: AtomicU64::new(0) })
    }

    async fn send(&self, bodies: Vec<Bytes>) -> Result<(), String> {
        if bodies.len() > MAX_PIPELINED_BATCH {
            return self.send_batch(bodies).await;
        }
        let mut confirmations = Vec::with_capacity(bodies.len());
        for body in bodies {
            let published = self.jetstream.publish(self.queue.clone(), body).await;
            confirmations.push(published.map_err(|error| error.to_string())?);
        }
        for confirmation in confirmations {
            confirmation.await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn consume(
        address: &str,
        queue: &str,
        deliveries: &DeliveryRecorder,
    ) -> Result<(), String> {
        let context = jetstream(address).await?;
        let stream = context.get_stream(queue).await.map_err(|error| error.to_string())?;
        let consumer: Result<PullConsumer, _> = stream.get_consumer(CONSUMER).await;
        let consumer = consumer.map_err(|error| error.to_string())?;
        let pull = consumer.stream().max_messages_per_batch(deliveries.prefetch);
        let pull = pull.expires(PULL_EXPIRES).heartbeat(PULL_HEARTBEAT);
        let messages = pull.messages().await.map_err(|error| error.to_string())?;
        let mut batches = messages.ready_chunks(deliveries.batch);
        let unacknowledged = Arc::new(Semaphore::new(deliveries.prefetch));
        while !deliveries.is_stopped() {
            let Ok(next) = timeout(STOP_CHECK_INTERVAL, batches.next()).await else { continue };
            let batch: Result<Vec<Message>, _> =
                next.ok_or("the server ended the pull")?.into_iter().collect();
            let batch = batch.map_err(|error| error.to_string())?;
            let numbers: Vec<u64> =
                batch.iter().map(|message| deliveries.deliver(&message.payload, 0)).collect();
            let count = u32::try_from(batch.len()).unwrap_or(u32::MAX);
            let permit = Arc::clone(&unacknowledged).acquire_many_owned(count).await;
            let client = context.client();
            let deliveries = deliveries.clone();
            tokio::spawn(async move {
                let acknowledged = acknowledge(&client, &batch).await;
                deliveries.acknowledge(&numbers, acknowledged.is_ok());
                if let Err(error) = acknowledged {
                    deliveries.fail(&error);
                }
                drop(permit);
            });
        }
        Ok(())
    }
}

impl NatsConnection {
    /// Sends an atomic batch: the server replies to its last message only.
    async fn send_batch(&self, mut bodies: Vec<Bytes>) -> Result<(), String> {
        let count = bodies.len();
        let batch_id = format!("{:x}-{}", self.id, self.batches.fetch_add(1, Ordering::Relaxed));
        let headers = |sequence: usize| {
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Batch-Id", batch_id.as_str());
            headers.insert("Nats-Batch-Sequence", sequence.to_string().as_str());
            headers
        };
        let last_body = bodies.pop().unwrap_or_default();
        let client = self.jetstream.client();
        for (index, body) in bodies.into_iter().enumerate() {
            let published =
                client.publish_with_headers(self.queue.clone(), headers(index + 1), body);
            published.await.map_err(|error| error.to_string())?;
        }
        let mut commit = headers(count);
        commit.insert("Nats-Batch-Commit", "1");
        let request =
            Request::new().headers(commit).payload(last_body).timeout(Some(REPLY_TIMEOUT));
        let reply = client.send_request(self.queue.clone(), request).await;
        let reply = reply.map_err(|error| error.to_string())?;
        let reply: Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
        let is_committed = reply["count"].as_u64() == u64::try_from(count).ok();
        if is_committed { Ok(()) } else { Err(format!("batch not committed: {reply}")) }
    }
}

/// Acknowledges a batch. A work queue needs an acknowledgement for each message, so only the
/// replies can be saved: the server is asked to confirm just the last one.
async fn acknowledge(client: &Client, batch: &[Message]) -> Result<(), String> {
    let Some((last, others)) = batch.split_last() else { return Ok(()) };
    for message in others {
        message.ack().await.map_err(|error| error.to_string())?;
    }
    let subject = last.reply.clone().ok_or("a message without a reply subject")?;
    let request = Request::new().payload("+ACK".into()).timeout(Some(REPLY_TIMEOUT));
    client.send_request(subject, request).await.map(drop).map_err(|error| error.to_string())
}
