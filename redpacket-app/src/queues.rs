//! The queues and topics that connect the parts of a set. N is the number of the set.
//!
//! | name | message |
//! |---|---|
//! | `credits-N` | a share that is not in its wallet yet: [`QueuedCredit`] |
//! | `packet-paid-N` | a packet that is paid and must be created: `redpacket_ledger::LedgerRecord::PacketPaid` |
//! | `webhooks-N-X` | topics with the webhooks for merchants with ids that end in X |
//! | `--journal-topic`, then `-N` | the journal of the ledger: `redpacket.ledger.v1.JournalReply` |
//!
//! A message only names what to process. Users, accounts, amounts and terms are read from the
//! ledger and the packet shards, so permission to send to these queues does not allow moving money.
//!
//! The queues have no dead-letter policy and the longest retention: a credit is retried for as long
//! as it takes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use redpacket_ledger::{JournalNumber, ShareId};
use redpacket_packets::{Credit, SetId};
use tercet_backup::Restoration;
use tercet_client::{
    Client, ClientConfig, Consumer, ConsumerConfig, ContentFormat, Credentials, Error, FilterKind,
    GetQueueReply, MessageAttribute, NewMessage, NewPublication, Producer, ProducerConfig,
    QueueAttributes, RetryStrategy, Subscription, SubscriptionChange, SubscriptionState,
    TopicAttributes,
};
use tercet_machine::Layout as _;
use tercet_net::CertReloader;
use tercet_proto::controls::{UNIQUE_KEY, UNIQUE_MODE};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::ids::ledger_share;
use crate::limits::{
    MAX_QUEUE_MESSAGES, MAX_SEND_MESSAGES, QUEUE_RETENTION_S, QUEUE_SEND_TIMEOUT, RETRY_CAP,
    RETRY_FIRST, WORKER_LEASE, WORKER_WAIT,
};

pub(crate) const CREDITS: &str = "credits";
pub(crate) const PACKET_PAID: &str = "packet-paid";
/// The dead-letter queue for webhooks that a merchant did not accept within a day.
pub(crate) const DEAD_WEBHOOKS: &str = "webhooks-dead";

/// The queue's refusal of a subscription whose name is taken.
const SUBSCRIPTION_EXISTS: u16 = 56;
/// The age of the oldest credit while the queue has not answered.
const UNKNOWN_AGE: u64 = u64::MAX;
const CREATE_RETRY_AFTER: Duration = Duration::from_secs(1);
/// How often [`Queues::watch`] asks the queue, and how long it waits. An election takes less.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const WATCH_TIMEOUT: Duration = Duration::from_secs(4);

/// What a message in [`CREDITS`] names.
pub(crate) enum QueuedCredit {
    /// A share of a packet of this set, which is still in its escrow.
    Claimed(ShareId),
    /// A share for a full wallet of this set, by the entry that put it into the suspense account.
    Suspended(JournalNumber),
}

impl QueuedCredit {
    /// The bodies of the two kinds differ in their length.
    pub(crate) fn decode(body: &Bytes) -> Option<Self> {
        let claimed = ShareId::from_bytes(body).map(Self::Claimed);
        claimed.or_else(|_| JournalNumber::from_bytes(body).map(Self::Suspended)).ok()
    }
}

/// A client of the queue cluster. `key_file` contains its key pair. Fails if an address or that
/// file is invalid.
pub(crate) fn connect(
    nodes: &[String],
    key_file: Option<&Path>,
    tls: Option<Arc<CertReloader>>,
) -> Result<Client, Error> {
    let mut config = ClientConfig::new(nodes.iter().cloned());
    config.credentials = key_file.map(Credentials::read).transpose()?;
    config.tls = tls;
    config.dialer = Some(tercet_net::server_dialer());
    config.attempt_timeout = Duration::from_secs(2);
    Client::new(config)
}

/// The queues of one set.
#[derive(Clone)]
pub(crate) struct Queues {
    client: Client,
    set: SetId,
    /// Batches the credits of concurrent opens.
    credits: Producer,
    is_unanswered: Arc<AtomicBool>,
    has_other_backup: Arc<AtomicBool>,
    /// See [`Self::take_oldest_credit_ms`].
    oldest_credit_ms: Arc<AtomicU64>,
}

impl Queues {
    /// Must be called within a runtime.
    pub(crate) fn new(client: Client, set: SetId) -> Self {
        let producer_client = client.with_timeout(QUEUE_SEND_TIMEOUT);
        let credits =
            Producer::new(&producer_client, &name_in(set, CREDITS), ProducerConfig::default());

        Self {
            client,
            set,
            credits,
            is_unanswered: Arc::default(),
            has_other_backup: Arc::default(),
            oldest_credit_ms: Arc::new(AtomicU64::new(UNKNOWN_AGE)),
        }
    }

    /// Keeps [`Self::is_unanswered`] and [`Self::has_other_backup`] up to date, until `stop`. `own`
    /// is the restoration of this node.
    pub(crate) async fn watch(self, own: Option<Restoration>, mut stop: watch::Receiver<bool>) {
        let client = self.client.with_timeout(WATCH_TIMEOUT);
        let ask = async {
            loop {
                let reply = client.get_queue(&self.name(CREDITS)).await;
                let is_answer = matches!(reply, Ok(_) | Err(Error::Refused { .. }));

                self.is_unanswered.store(!is_answer, Ordering::Relaxed);
                self.oldest_credit_ms.store(oldest_age_ms(&reply), Ordering::Relaxed);
                if let Ok(reply) = reply {
                    self.compare_backups(own.as_ref(), &reply);
                }

                tokio::time::sleep(if is_answer { WATCH_INTERVAL } else { RETRY_FIRST }).await;
            }
        };

        tokio::select! {
            () = ask => {}
            _ = stop.wait_for(|stopped| *stopped) => {}
        }
    }

    fn compare_backups(&self, own: Option<&Restoration>, reply: &GetQueueReply) {
        let of_queue = Restoration::parse(&reply.restored_from);
        // A payment server that was added after the queue had been restored has no backup to match.
        let is_newer = own.is_none()
            && of_queue.as_ref().is_some_and(|restoration| reply.created_ms > restoration.at_ms);
        let differs = !is_newer && Restoration::conflict(own, of_queue.as_ref(), reply.now_ms);

        let differed_before = self.has_other_backup.swap(differs, Ordering::Relaxed);
        if differs && !differed_before {
            tracing::error!(
                "the queue and the payment server were not restored from the same backup: no money is \
                 wrong, but webhooks may be missing, or name payments that this ledger does not have"
            );
        }
    }

    /// Whether the queue has just started from another backup than this node.
    pub(crate) fn has_other_backup(&self) -> bool {
        self.has_other_backup.load(Ordering::Relaxed)
    }

    /// Whether the queue of the credits has not answered this node for seconds.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Ordering::Relaxed)
    }

    /// The age in milliseconds of the oldest message in the queue of the credits, or 0 if there is
    /// none. It is `u64::MAX` if the queue has not answered since the last call.
    pub(crate) fn take_oldest_credit_ms(&self) -> u64 {
        self.oldest_credit_ms.swap(UNKNOWN_AGE, Ordering::Relaxed)
    }

    /// The name of this set's queue or topic for a purpose, such as [`CREDITS`].
    pub(crate) fn name(&self, purpose: &str) -> String {
        name_in(self.set, purpose)
    }

    /// Creates a queue. If it exists, resets its retention to `QUEUE_RETENTION_S`. Retries until
    /// `stop`.
    ///
    /// Each queue is created separately: they may be in different shards, and one without a leader
    /// must not delay the others.
    pub(crate) async fn create_queue(&self, queue: &str, stop: &mut watch::Receiver<bool>) {
        while let Err(error) = self.try_create_queue(queue).await {
            tracing::warn!(queue, %error, "cannot create the queue; retrying");
            tokio::select! {
                () = tokio::time::sleep(CREATE_RETRY_AFTER) => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }
        }
    }

    async fn try_create_queue(&self, queue: &str) -> Result<(), Error> {
        let attributes = QueueAttributes {
            retention_s: Some(QUEUE_RETENTION_S),
            max_messages: Some(MAX_QUEUE_MESSAGES),
            ..QueueAttributes::default()
        };

        match self.client.create_queue(queue, attributes).await {
            // The refusal may mean that the queue exists already. Then reset its retention, because
            // a shorter one could drop a credit.
            Err(refused @ Error::Refused { .. }) => {
                let existing = self.client.get_queue(queue).await.map_err(|_| refused)?;
                let retention_s = Some(QUEUE_RETENTION_S);
                if existing.attributes.unwrap_or_default().retention_s != retention_s {
                    let change = QueueAttributes { retention_s, ..QueueAttributes::default() };
                    self.client.set_queue_attributes(queue, change).await?;
                }
                Ok(())
            }
            created => created.map(|_| ()),
        }
    }

    /// Creates a topic with routing keys, unless it exists.
    pub(crate) async fn create_topic(&self, topic: &str) -> Result<(), Error> {
        let attributes = TopicAttributes::default();
        match self.client.create_topic(topic, FilterKind::Routing, attributes).await {
            Err(refused @ Error::Refused { .. }) => {
                self.client.get_topic(topic).await.map(|_| ()).map_err(|_| refused)
            }
            created => created.map(|_| ()),
        }
    }

    /// Publishes messages. A topic without a matching subscription refuses them.
    pub(crate) async fn publish(
        &self,
        topic: &str,
        routing_key: &str,
        bodies: Vec<Bytes>,
    ) -> Result<(), Error> {
        let publications = bodies.into_iter().map(|body| NewPublication {
            body,
            routing_key: routing_key.to_owned(),
            ..NewPublication::default()
        });
        self.client.publish(topic, publications.collect()).await.map(|_| ())
    }

    /// Publishes JSON with these further headers. Errors: as [`Self::publish`].
    pub(crate) async fn publish_webhook(
        &self,
        topic: &str,
        routing_key: String,
        headers: [(&str, String); 2],
        body: Bytes,
    ) -> Result<(), Error> {
        let headers = headers.into_iter().chain([("content-type", "application/json".to_owned())]);
        let headers = headers.map(|(name, value)| (name.to_owned(), value)).collect();
        let publication =
            NewPublication { body, headers, routing_key, ..NewPublication::default() };
        self.client.publish(topic, vec![publication]).await.map(|_| ())
    }

    /// Subscribes a URL to a topic. `settings` has the URL, the filter and the keys, and replaces
    /// those of a subscription that exists. Failed requests are retried for a day. Errors:
    /// `Refused` if the URL is invalid.
    pub(crate) async fn subscribe_url(
        &self,
        topic: &str,
        name: &str,
        settings: Subscription,
    ) -> Result<(), Error> {
        let subscription = Subscription {
            strategy: RetryStrategy::ExponentialDecay.into(),
            format: ContentFormat::Simplified.into(),
            state: SubscriptionState::Confirmed.into(),
            filter_policy: Some(String::new()),
            dead_letter_queue: self.name(DEAD_WEBHOOKS),
            ..settings
        };

        self.create_topic(topic).await?;
        // The background task that creates this queue may not be done yet.
        self.try_create_queue(&self.name(DEAD_WEBHOOKS)).await?;

        match self.client.subscribe(topic, name, subscription.clone()).await {
            Err(Error::Refused { number: SUBSCRIPTION_EXISTS, .. }) => {
                let change = SubscriptionChange {
                    filters: Some(subscription.filters.clone()),
                    subscription,
                    ..SubscriptionChange::default()
                };
                self.client.set_subscription(topic, name, change).await
            }
            subscribed => subscribed.map(|_| ()),
        }
    }

    /// The settings of a subscription, without its secret.
    pub(crate) async fn subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<Subscription, Error> {
        Ok(self.client.get_subscription(topic, name).await?.subscription.unwrap_or_default())
    }

    /// Removes a subscription with the messages that it has not delivered.
    pub(crate) async fn unsubscribe(&self, topic: &str, name: &str) -> Result<(), Error> {
        self.client.unsubscribe(topic, name).await
    }

    /// Queues a credit. Errors: `Unknown` if the queue does not confirm it in time.
    pub(crate) async fn send_credit(&self, credit: &Credit) -> Result<(), Failure> {
        let sending = self.credits.send(message(ledger_share(credit).to_bytes()));
        match timeout(QUEUE_SEND_TIMEOUT, sending).await {
            Ok(sent) => sent.map(|_| ()).map_err(|error| Failure::Unknown(error.to_string())),
            Err(_) => Err(Failure::Unknown("no reply from the queue in time".to_owned())),
        }
    }

    /// Queues many credits.
    pub(crate) async fn send_credits(&self, credits: &[Credit]) -> Result<(), Error> {
        let client = self.client.with_timeout(QUEUE_SEND_TIMEOUT);
        for chunk in credits.chunks(MAX_SEND_MESSAGES) {
            let messages = chunk.iter().map(|credit| message(ledger_share(credit).to_bytes()));
            client.send(&self.name(CREDITS), messages.collect()).await?;
        }
        Ok(())
    }

    /// Queues each of these suspended credits, unless it has a message already.
    pub(crate) async fn send_suspended(&self, numbers: &[JournalNumber]) -> Result<(), Error> {
        let client = self.client.with_timeout(QUEUE_SEND_TIMEOUT);
        for chunk in numbers.chunks(MAX_SEND_MESSAGES) {
            let messages = chunk.iter().copied().map(suspended_message);
            client.send(&self.name(CREDITS), messages.collect()).await?;
        }
        Ok(())
    }

    /// Queues outbox records of paid packets.
    pub(crate) async fn send_paid_packets(&self, records: Vec<Bytes>) -> Result<(), Error> {
        for chunk in records.chunks(MAX_SEND_MESSAGES) {
            let messages = chunk.iter().cloned().map(message);
            self.client.send(&self.name(PACKET_PAID), messages.collect()).await?;
        }
        Ok(())
    }

    /// A consumer that retries failed messages forever, with growing delays.
    pub(crate) fn consumer(&self, queue: &str) -> Consumer {
        let config = ConsumerConfig {
            lease: WORKER_LEASE,
            wait: WORKER_WAIT,
            retry_first: RETRY_FIRST,
            retry_cap: RETRY_CAP,
        };
        Consumer::new(&self.client, queue, config)
    }
}

fn oldest_age_ms(reply: &Result<GetQueueReply, Error>) -> u64 {
    match reply {
        Ok(queue) if queue.oldest_unconsumed_ms > 0 => {
            queue.now_ms.saturating_sub(queue.oldest_unconsumed_ms)
        }
        // The queue is empty. Or it is missing, as after its shard was abandoned, or this node may
        // not use it.
        Ok(_) | Err(Error::Refused { .. }) => 0,
        Err(_) => UNKNOWN_AGE,
    }
}

fn name_in(set: SetId, purpose: &str) -> String {
    format!("{purpose}-{set}")
}

fn message(body: Bytes) -> NewMessage {
    NewMessage { body, ..NewMessage::default() }
}

fn suspended_message(number: JournalNumber) -> NewMessage {
    let controls =
        [(UNIQUE_KEY, format!("suspense-{}", number.0)), (UNIQUE_MODE, "until-deleted".to_owned())];
    let attributes = controls.map(|(name, value)| MessageAttribute {
        name: name.to_owned(),
        data_type: "String".to_owned(),
        value: value.into(),
    });
    NewMessage { attributes: attributes.into(), ..message(number.to_bytes()) }
}
