//! Delivers the messages of HTTP subscriptions. Each subscription keeps its messages in an internal
//! queue. Each shard has a dispatcher, which starts a worker for every subscription that has
//! visible messages.
//!
//! ```text
//!  dispatcher ──> worker ──> receive ──> concurrent POSTs ──> ack or nack
//!                    └── ends when it is idle; the dispatcher starts it again
//! ```
//!
//! A subscriber that hangs therefore blocks only its own worker. See `window` for the number of
//! concurrent requests.
//!
//! Invariant: a message is posted only under a lease, and a published one is acknowledged only
//! after a 2xx response.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use parking_lot::Mutex;
use tercet_machine::RequestId;
use tercet_net::{Budget, BudgetPermit, SharedBudget};
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{
    Command, LeasedMessage, MessageRow, NotifyFormat, QueueId, QueueMachine, Reply, RetryStrategy,
    SettleAction, Settlement, SubscriptionAttributes, SubscriptionEndpoint, TopicId, TopicOrigin,
};
use tercet_replica::{RaftGroup, View};
use tercet_runtime::run_restarting;
use tokio::net::lookup_host;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::address_filter::AddressFilter;
use super::error::PostError;
use super::notification::{Notification, Post, sns_headers};
use super::post::{POST_TIMEOUT, PushClient};
use super::resolver::Resolver;
use super::tls_client::TlsClient;
use super::window::{USUAL_CONCURRENCY, Window};
use crate::node::Node;
use crate::service::drop_lost_messages;
use crate::service::metrics::request_counters::CountedRequest;
use crate::sns::delivery_policy::DeliveryPolicy;
use crate::sns::{self, SUBJECT, SnsNotification, links};

/// A subscriber with a rate limit gets its pushes of one second in this many parts.
const BURSTS_PER_SECOND: u32 = 10;
/// Memory for the concurrent requests of a node. A team, or a topic without one, gets at most half.
const MAX_PUSH_BYTES: usize = 256 * 1024 * 1024;
/// A party that has reserved this much gets one request at a time for each subscription. So its
/// slow subscribers cannot starve its other ones.
const CROWDED_BYTES: usize = MAX_PUSH_BYTES / 4;
/// Once a party has reserved this much, each of its subscriptions gets at most
/// [`USUAL_CONCURRENCY`] requests at a time.
const BUSY_BYTES: usize = CROWDED_BYTES / 2;
/// A request is charged the size of its message, but at least this. Until the message is read, it
/// is charged the largest size that its topic allows.
const MIN_BYTES_PER_PUSH: u32 = 64 * 1024;
/// Longer than the timeout of a request, so that a message is never posted twice at the same time.
const LEASE: Duration = POST_TIMEOUT.saturating_add(Duration::from_secs(15));
/// How long messages stay leased whose data key this node has not learned yet.
const MISSING_KEY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed proposal: about the duration of an election.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The shortest interval between two checks for visible messages.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the addresses of the cluster's nodes are resolved.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

/// The addresses from the last successful lookup of each node's name.
type NodeAddresses = BTreeMap<String, Vec<SocketAddr>>;

/// Pushes for every shard this node leads, until `stopped` is true. `configured_nodes` has the
/// addresses of the nodes from the command line.
pub(crate) async fn run(
    node: Arc<Node>,
    filter: AddressFilter,
    configured_nodes: Vec<String>,
    tls: TlsClient,
    mut stopped: watch::Receiver<bool>,
) {
    let mut addresses = NodeAddresses::new();
    // No push may start before the filter has the addresses of the nodes.
    tokio::select! {
        () = resolve_nodes(&node, &filter, &configured_nodes, &mut addresses) => {}
        _ = stopped.wait_for(|stopped| *stopped) => return,
    }

    let client = PushClient::new(filter.clone(), tls, Resolver::default());
    let dispatchers = run_dispatchers(Arc::clone(&node), client);
    // A panic must not end the dispatchers, because their workers would outlive them.
    let resolver = run_restarting("addresses of the nodes", addresses, |addresses| {
        keep_resolving(&node, &filter, &configured_nodes, addresses)
    });

    tokio::select! {
        _ = join(dispatchers, resolver) => {}
        // A closed channel means that the node is gone, so it stops the pushers too.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Runs a dispatcher for each present and future replica of this node.
async fn run_dispatchers(node: Arc<Node>, client: PushClient) {
    let Some(mut replicas) = node.replicas().cloned() else { return };
    let budget = Arc::new(SharedBudget::new(MAX_PUSH_BYTES, MAX_PUSH_BYTES / 2));

    let mut tasks = JoinSet::new();
    let mut running = BTreeSet::new();
    loop {
        let shards = replicas.borrow_and_update().clone();
        for (id, shard) in shards {
            if !running.insert(id) {
                continue;
            }
            let pusher = Pusher {
                shard,
                client: client.clone(),
                budget: Arc::clone(&budget),
                node: Arc::clone(&node),
            };
            tasks.spawn(async move {
                keep_dispatching(pusher).await;
                id
            });
        }

        // A dispatcher ends when its replica is closed. The shard may have a new one by then.
        tokio::select! {
            Ok(()) = replicas.changed() => {}
            Some(Ok(id)) = tasks.join_next() => { running.remove(&id); }
            else => return,
        }
    }
}

/// Calls [`resolve_nodes`] at intervals.
async fn keep_resolving(
    node: &Node,
    filter: &AddressFilter,
    configured_nodes: &[String],
    mut addresses: NodeAddresses,
) {
    loop {
        sleep(RESOLVE_INTERVAL).await;
        resolve_nodes(node, filter, configured_nodes, &mut addresses).await;
    }
}

/// Sets the current addresses of the cluster's nodes in the filter.
async fn resolve_nodes(
    node: &Node,
    filter: &AddressFilter,
    configured_nodes: &[String],
    addresses: &mut NodeAddresses,
) {
    let shards = node.replica().status();
    let members = shards.into_iter().flat_map(|shard| shard.members);
    let names: BTreeSet<String> =
        members.map(|member| member.address).chain(configured_nodes.iter().cloned()).collect();

    update_addresses(addresses, names).await;
    filter.set_nodes(addresses.values().flatten().copied().collect());
}

/// Looks up `names`, and forgets all other names. A name that does not resolve keeps its previous
/// addresses; it has none until its first successful lookup.
async fn update_addresses(addresses: &mut NodeAddresses, names: BTreeSet<String>) {
    addresses.retain(|name, _| names.contains(name));
    for name in names {
        if let Ok(resolved) = lookup_host(name.clone()).await {
            addresses.insert(name, resolved.collect());
        }
    }
}

/// What the dispatcher and the workers of one shard share.
#[derive(Clone)]
struct Pusher {
    shard: RaftGroup<QueueMachine>,
    client: PushClient,
    budget: Arc<SharedBudget>,
    node: Arc<Node>,
}

/// Runs the dispatcher of a shard until the replica stops, and restarts it after a panic.
async fn keep_dispatching(pusher: Pusher) {
    // The workers outlive a panic of their dispatcher, so the next one must know them.
    let workers = Arc::new(ActiveWorkers::default());

    while pusher.shard.needs_restart("pushes", Box::pin(dispatch(&pusher, &workers))).await {}
}

/// Starts a worker for each subscription that has visible messages and no worker. Checks again
/// after an entry is applied, and after a worker ends, because that worker may have missed a new
/// message. Returns when the replica stops.
async fn dispatch(pusher: &Pusher, workers: &Arc<ActiveWorkers>) {
    let mut applied = pusher.shard.applied_index();

    loop {
        applied.mark_unchanged();
        // Pushes are suspended after a restore.
        let ready = if pusher.shard.is_leader() && !pusher.shard.is_restored() {
            pusher.shard.read_stale(|view| view.machine.pushable()).unwrap_or_default()
        } else {
            Vec::new()
        };

        for queue in ready.into_iter().map(|pushable| pushable.queue) {
            if let Some(guard) = WorkerGuard::acquire(queue, workers) {
                let pusher = pusher.clone();
                tercet_runtime::spawn(async move {
                    pusher.work(queue).await;
                    drop(guard);
                });
            }
        }

        sleep(POLL_INTERVAL).await;
        tokio::select! {
            changed = applied.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = workers.ended.notified() => {}
            () = pusher.shard.wait_closed() => return,
        }
    }
}

/// The subscriptions that have a worker.
#[derive(Default)]
struct ActiveWorkers {
    queues: Mutex<BTreeSet<QueueId>>,
    /// Wakes the dispatcher when a worker ends.
    ended: Notify,
}

/// Marks a subscription as having a worker until it is dropped, even by a panic.
struct WorkerGuard {
    queue: QueueId,
    workers: Arc<ActiveWorkers>,
}

impl WorkerGuard {
    /// Returns `None` if the subscription already has a worker.
    fn acquire(queue: QueueId, workers: &Arc<ActiveWorkers>) -> Option<Self> {
        let is_new = workers.queues.lock().insert(queue);
        if !is_new {
            return None;
        }
        Some(Self { queue, workers: Arc::clone(workers) })
    }
}

impl Drop for WorkerGuard {
    fn drop(&mut self) {
        self.workers.queues.lock().remove(&self.queue);
        self.workers.ended.notify_one();
    }
}

/// Why a message is not posted.
enum Unsigned {
    /// The message could not be signed, for example because the node has no signing key yet. It is
    /// tried again when its lease ends.
    Failed,
    /// The subscription has a publisher key, and the message is not signed with it.
    Forged,
}

/// The settings of a subscription that its worker needs.
struct Subscriber {
    queue: QueueId,
    topic_id: TopicId,
    topic: String,
    /// What each request takes of the budget.
    bytes_per_push: u32,
    name: String,
    /// The attributes of the subscription, with its URL decrypted.
    attributes: SubscriptionAttributes,
    /// The current secret and, during a rotation, the previous one.
    secrets: Vec<String>,
    policy: DeliveryPolicy,
    cluster_id: u64,
}

impl Subscriber {
    /// Reads the settings of the subscription that has this queue. Returns `None` if it does not
    /// exist, is paused, or its URL or secret cannot be decrypted. Its messages then wait.
    fn find(
        view: &View<'_, QueueMachine>,
        queue: QueueId,
        node: &Node,
        cluster_id: u64,
    ) -> Option<Self> {
        let status = view.machine.subscription_status(queue)?;
        if status.is_paused {
            return None;
        }

        let keys = &node.data_keys;
        let mut attributes = status.attributes;
        if let SubscriptionEndpoint::Http { url } = &mut attributes.endpoint {
            *url = keys.decrypt(&attributes.sealed_url)?;
        }

        // A removed subscription may outlive its topic.
        let topic = view.machine.topic_attributes(status.topic);
        let topic_metadata = topic.map(|topic| topic.metadata.clone()).unwrap_or_default();
        let policy = DeliveryPolicy::effective(
            attributes.strategy,
            attributes.metadata.entries(),
            topic_metadata.entries(),
        );

        let mut secrets = vec![keys.decrypt(&attributes.secret)?];
        if let Some((former, until)) = status.former_secret
            && view.now < until
            && let Some(former) = keys.decrypt(&former)
        {
            secrets.push(former);
        }

        Some(Self {
            queue,
            topic_id: status.topic,
            topic: status.topic_name,
            bytes_per_push: status.max_message_bytes.max(MIN_BYTES_PER_PUSH),
            name: status.name,
            attributes,
            secrets,
            policy,
            cluster_id,
        })
    }
}

/// A leased message, ready to be posted.
struct Push {
    subscriber: Arc<Subscriber>,
    delivery: LeasedMessage,
    row: MessageRow,
    /// The stored body, which also contains the message attributes.
    body: Bytes,
    _permit: BudgetPermit,
}

impl Push {
    const fn finish(&self, action: SettleAction, accepted_in: Option<Duration>) -> FinishedPush {
        let settlement = Settlement { receipt: self.delivery.receipt, message: None, action };
        FinishedPush { settlement: Some(settlement), accepted_in }
    }

    /// Whether the message is pushed again, and when.
    fn after_failure(&self, error: &PostError) -> SettleAction {
        let Subscriber { topic, name, attributes, policy, .. } = &*self.subscriber;
        tracing::debug!(%topic, subscription = %name, id = self.row.id.0, %error, "a push failed");

        let is_final = attributes.strategy == RetryStrategy::DeliveryPolicy && error.is_permanent();
        if !is_final && let Some(delay) = policy.retry_delay(self.delivery.attempts.failed) {
            let delay_ms = delay.as_millis().try_into().unwrap_or(0);
            return SettleAction::Nack { delay_ms, failed: true };
        }

        // A notice about the subscription was not published by anybody, so it does not become a
        // dead letter.
        let is_notice =
            self.row.published.as_ref().is_some_and(|origin| origin.announces.is_some());
        if is_notice { SettleAction::Ack } else { SettleAction::Reject }
    }

    /// The id that the subscriber sees. A notice about the subscription has only that of its own
    /// message.
    const fn public_id(&self, published: &TopicOrigin) -> u64 {
        if published.announces.is_some() { self.row.id.0 } else { published.id.0 }
    }
}

/// What has become of a push.
struct FinishedPush {
    /// With `None` the message is pushed again when its lease ends.
    settlement: Option<Settlement>,
    /// How long the subscriber took to accept it, or `None` if it did not.
    accepted_in: Option<Duration>,
}

/// Reserves `bytes` of a party's share for each of up to `count` further requests of a subscription
/// that has `running` ones.
fn reserve(share: &Budget, bytes: usize, count: usize, running: usize) -> Vec<BudgetPermit> {
    let mut permits = Vec::new();
    for earlier_requests in running..running + count {
        let limit = match earlier_requests {
            0 => usize::MAX,
            1..USUAL_CONCURRENCY => CROWDED_BYTES,
            _ => BUSY_BYTES,
        };
        if share.used_bytes() >= limit {
            break;
        }

        let Some(permit) = share.try_reserve(bytes) else { break };
        permits.push(permit);
    }
    permits
}

/// Waits a moment for a push, and returns all that have finished.
async fn finished_pushes(running: &mut JoinSet<FinishedPush>) -> Vec<FinishedPush> {
    // The timeout picks up new messages while a request hangs.
    let first = timeout(POLL_INTERVAL, running.join_next()).await.ok().flatten();
    first.into_iter().chain(std::iter::from_fn(|| running.try_join_next())).flatten().collect()
}

impl Pusher {
    /// Posts messages until none is visible. A message that cannot be read, acknowledged or
    /// nacked is delivered again when its lease expires.
    async fn work(&self, queue: QueueId) {
        let Some(cluster_id) = self.node.cluster_id() else { return sleep(RETRY_PAUSE).await };

        let mut running = JoinSet::new();
        let mut window = Window::default();
        let mut paused_until = Instant::now();

        loop {
            let concurrency = running.len();
            let mut settlements = Vec::new();
            for finished in finished_pushes(&mut running).await {
                window.record(finished.accepted_in, concurrency);
                settlements.extend(finished.settlement);
            }

            // Both commands are proposed at once, so that they share a log entry.
            let is_paused = Instant::now() < paused_until;
            let count = if is_paused { 0 } else { window.size().saturating_sub(running.len()) };
            let settled = join_all(settlements.chunks(MAX_BATCH).map(|it| self.settle(queue, it)));
            let started = async {
                let pushes = self.lease(queue, cluster_id, count, running.len()).await;
                if let Some(rate) = pushes.first().and_then(|it| it.subscriber.policy.max_rate()) {
                    let pause_s = pushes.len() as f64 / f64::from(rate.get());
                    paused_until = Instant::now() + Duration::from_secs_f64(pause_s);
                }
                for push in pushes {
                    running.spawn(self.clone().deliver(push));
                }
            };
            futures::join!(settled, started);

            if running.is_empty() && is_paused {
                sleep_until(paused_until).await;
            } else if running.is_empty() && settlements.is_empty() {
                break;
            }
        }

        // Visible messages could not be received. The pause prevents a busy loop.
        if self.has_ready(queue) {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Leases up to `count` messages, as far as the subscriber's rate and its party's memory allow.
    async fn lease(
        &self,
        queue: QueueId,
        cluster_id: u64,
        count: usize,
        running: usize,
    ) -> Vec<Push> {
        if count == 0 || !self.has_ready(queue) {
            return Vec::new();
        }

        let found =
            self.shard.read_stale(|view| Subscriber::find(view, queue, &self.node, cluster_id));
        let Ok(Some(subscriber)) = found else { return Vec::new() };

        let rate = subscriber.policy.max_rate().map_or(u32::MAX, NonZeroU32::get);
        let count = count.min(MAX_BATCH).min(rate.div_ceil(BURSTS_PER_SECOND) as usize);

        let party = self.node.quotas.party_of(subscriber.attributes.subscriber(&subscriber.topic));
        let share = self.budget.of(&party);
        let permits = reserve(&share, subscriber.bytes_per_push as usize, count, running);
        self.receive(&Arc::new(subscriber), permits).await
    }

    fn has_ready(&self, queue: QueueId) -> bool {
        self.shard.read_stale(|view| view.machine.has_ready(queue)).unwrap_or(false)
    }

    /// Leases and reads up to one message for each permit.
    async fn receive(&self, subscriber: &Arc<Subscriber>, permits: Vec<BudgetPermit>) -> Vec<Push> {
        let count = u32::try_from(permits.len()).unwrap_or(0);
        if count == 0 {
            return Vec::new();
        }

        let Some(deliveries) = self.propose_receive(subscriber.queue, count).await else {
            return Vec::new();
        };
        let Some(stored) = self.read(subscriber.queue, &deliveries).await else {
            return Vec::new();
        };

        let mut pushes = Vec::with_capacity(deliveries.len());
        for ((delivery, stored), mut permit) in deliveries.into_iter().zip(stored).zip(permits) {
            // Messages that were deleted meanwhile are omitted.
            let Some((row, body)) = stored else { continue };
            permit.shrink_to(body.len().max(MIN_BYTES_PER_PUSH as usize));
            pushes.push(Push {
                subscriber: Arc::clone(subscriber),
                delivery,
                row,
                body,
                _permit: permit,
            });
        }
        pushes
    }

    /// Returns `None` if no message was leased, for whatever reason.
    async fn propose_receive(&self, queue: QueueId, count: u32) -> Option<Vec<LeasedMessage>> {
        let lease_ms = u64::try_from(LEASE.as_millis()).ok();
        let command = Command::Receive { queue, count, lease_ms };

        let proposed =
            self.node.quotas.propose(&self.shard, RequestId::NONE, &command).await.ok()?;
        match self.shard.wait_for_reply(proposed.reply).await.ok()?.reply {
            Reply::Received { deliveries, .. } => Some(deliveries),
            _ => None,
        }
    }

    /// Reads the row and the body of each leased message that still exists. If this node lacks a
    /// data key, it returns all messages to the queue instead.
    async fn read(
        &self,
        queue: QueueId,
        deliveries: &[LeasedMessage],
    ) -> Option<Vec<Option<(MessageRow, Bytes)>>> {
        let read = self.shard.read_stale(|view| {
            let rows = self.node.data_keys.opened(view.rows);
            let stored = view.machine.delivered(&rows, queue, deliveries);
            (stored, rows.lacks_key())
        });
        let (stored, lacks_key) = read.ok()?;
        let stored = match stored {
            Ok(stored) => stored,
            Err(failure) => {
                tracing::error!(%failure, "cannot read the messages for a subscriber");
                return None;
            }
        };

        if lacks_key {
            // Returning a message does not count as a delivery attempt. The pause prevents a busy
            // loop until the node has the key.
            sleep(MISSING_KEY_PAUSE).await;
            let receipts = deliveries.iter().map(|delivery| delivery.receipt);
            let command = Command::settle_each(queue, receipts, SettleAction::Return);
            let _ = self.shard.propose(RequestId::NONE, &command).await;
            return None;
        }

        if stored.iter().any(Option::is_none) {
            Box::pin(drop_lost_messages(&self.shard, queue, deliveries)).await;
        }
        Some(stored)
    }

    /// Builds and signs the request for a message, in the format of its subscription.
    async fn to_post(&self, push: &Push) -> Result<Post, Unsigned> {
        let published = push.row.published.as_ref().ok_or(Unsigned::Failed)?;
        if push.subscriber.attributes.is_of_sns() {
            self.to_sns_post(push, published).await
        } else {
            self.to_cmq_post(push, published)
        }
    }

    fn to_cmq_post(&self, push: &Push, published: &TopicOrigin) -> Result<Post, Unsigned> {
        let Push { subscriber, row, .. } = push;
        let (body, _) = row.split_body(push.body.clone());
        let notification = Notification {
            topic: subscriber.topic.clone(),
            subscription: subscriber.name.clone(),
            message_id: push.public_id(published),
            tags: published.tags.clone(),
            headers: row.headers.clone(),
            published_ms: row.sent.0,
            body,
            is_simplified: subscriber.attributes.format == NotifyFormat::Simplified,
        };

        let now_s = self.node.replica().clock().real_time_ms() / 1_000;
        let secrets = notification.usable_secrets(&subscriber.secrets);
        if secrets.is_empty() {
            return Err(Unsigned::Forged);
        }
        Ok(notification.to_post(&secrets, now_s))
    }

    async fn to_sns_post(&self, push: &Push, published: &TopicOrigin) -> Result<Post, Unsigned> {
        let Push { subscriber, row, .. } = push;
        let Subscriber { topic, name, attributes: settings, secrets, .. } = &**subscriber;
        let (body, attributes) = row.split_body(push.body.clone());
        let subject = row.headers.iter().find(|header| header.name == SUBJECT);
        let server_url = settings.metadata.entries().get(&sns::metadata_key(links::SERVER_URL));
        let announces = match (published.announces, secrets.first()) {
            (Some(state), Some(secret)) => Some((state, links::token(name, secret, false))),
            _ => None,
        };

        let notification = SnsNotification {
            message_id: sns::message_uuid(
                subscriber.cluster_id,
                row.sent.0,
                push.public_id(published),
            ),
            topic_arn: sns::topic_arn(&published.topic_arn, sns::DEFAULT_REGION, topic),
            subscription: name.clone(),
            subject: subject.map(|header| header.value.clone()),
            body,
            attributes,
            published_ms: row.sent.0,
            sequence: None,
            signature: published.signature,
            announces,
            cancel_token: secrets.first().map(|secret| links::token(name, secret, true)),
            server_url: server_url.cloned(),
        };

        // A notice about the subscription always has the JSON envelope.
        let is_raw = settings.format == NotifyFormat::SnsRaw && published.announces.is_none();
        let headers = sns_headers(&notification, is_raw, subscriber.policy.content_type());
        if is_raw {
            return Ok(Post { headers, body: notification.body });
        }

        let party = self.node.quotas.party_of(settings.subscriber(topic));
        let json = self.node.notifier.write(&party, &notification).await.ok_or(Unsigned::Failed)?;
        Ok(Post { headers, body: json.into() })
    }

    /// Posts a message, and decides how it is settled.
    async fn deliver(self, push: Push) -> FinishedPush {
        let Subscriber { topic, topic_id, name, attributes, .. } = &*push.subscriber;
        let SubscriptionEndpoint::Http { url } = &attributes.endpoint else {
            // The endpoint was changed to a queue. The state machine forwards nacked messages to
            // it.
            return push.finish(SettleAction::Nack { delay_ms: 0, failed: false }, None);
        };

        let counters = self.node.request_counters();
        counters.count(self.shard.id(), topic_id.0, CountedRequest::Push);
        let began = Instant::now();
        let content = match self.to_post(&push).await {
            Ok(content) => content,
            Err(Unsigned::Failed) => return FinishedPush { settlement: None, accepted_in: None },
            Err(Unsigned::Forged) => {
                tracing::warn!(
                    topic,
                    name,
                    "dropped a message that lacks the publisher's signature"
                );
                // The subscriber has not failed, so its other pushes keep their pace.
                return push.finish(SettleAction::Ack, Some(began.elapsed()));
            }
        };

        let destinations = self.node.quotas.push_destinations(topic, attributes.subscriber(topic));
        let client = self.client.restricted_to(destinations);
        if let Err(error) = client.post(url, content).await {
            return push.finish(push.after_failure(&error), None);
        }

        counters.count(self.shard.id(), topic_id.0, CountedRequest::PushSucceeded);
        push.finish(SettleAction::Ack, Some(began.elapsed()))
    }

    /// Proposes acks and nacks through the current leader, and retries while the lease lasts.
    /// Both are idempotent. If no attempt succeeds, the message is posted again when its lease
    /// expires.
    async fn settle(&self, queue: QueueId, settlements: &[Settlement]) {
        let command = Command::Settle { queue, settlements: settlements.to_vec() };
        let deadline = Instant::now() + (LEASE - POST_TIMEOUT);

        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let proposal = self.shard.propose_via_leader(RequestId::NONE, &command, time_left);
            let Err(error) = proposal.await else { return };

            if Instant::now() >= deadline {
                tracing::debug!(%error, "cannot settle a push; it will be repeated");
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_filter_has_the_nodes_before_a_dispatcher_runs() {
        let (test_node, _) = TestNode::starting();
        let (node, filter) = (Arc::clone(test_node.service.node()), AddressFilter::default());
        let tls = TlsClient::new(&[]).expect("there is no file to read");
        let (_stop, stopped) = watch::channel(false);
        // The lookup of a numeric address completes at once, without a DNS query.
        let address = SocketAddr::from(([8, 8, 8, 8], 7101));
        let pushes = run(node, filter.clone(), vec![address.to_string()], tls, stopped).boxed();
        assert!(filter.allows(address));
        // This task occupies the only worker thread, so any task that `run` spawns has to wait.
        let check = tokio::spawn(async move {
            assert_eq!(pushes.now_or_never(), None);
            assert!(!filter.allows(address));
        });
        check.await.expect("the address of the node is rejected");
    }

    #[test]
    fn slow_subscribers_leave_room_for_another_one_of_their_team() {
        const MIB: usize = 1 << 20;
        let share = SharedBudget::new(MAX_PUSH_BYTES, MAX_PUSH_BYTES / 2).of("team");
        let slow: Vec<_> = (0..50).map(|_| reserve(&share, MIB, MAX_BATCH, 0)).collect();
        assert!(slow.iter().all(|permits| !permits.is_empty()));
        assert_eq!(reserve(&share, MIB, MAX_BATCH, 1).len(), 0);
        assert_eq!(reserve(&share, MIB, MAX_BATCH, 0).len(), 1);
    }

    #[tokio::test]
    async fn a_node_keeps_its_addresses_while_its_name_does_not_resolve() {
        let entry =
            |name: &str, host: u8| (name.to_owned(), vec![SocketAddr::from(([10, 0, 0, host], 1))]);
        // The lookup of a name without a port fails without a DNS query.
        let mut addresses = NodeAddresses::from([entry("failing", 1), entry("removed", 2)]);
        update_addresses(&mut addresses, ["failing", "10.0.0.3:1"].map(str::to_owned).into()).await;
        assert_eq!(addresses, NodeAddresses::from([entry("failing", 1), entry("10.0.0.3:1", 3)]));
    }
}
