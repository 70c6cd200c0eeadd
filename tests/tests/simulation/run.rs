//! One run of the queue simulation, which is determined by its seed.
//!
//! Clients send and consume messages while the nemesis injects faults. Then all faults are healed,
//! and the remaining work must finish in time (the liveness check). Finally the invariants are
//! checked against the history of the clients' replies.

use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tercet_machine::{ShardId, TimestampMs};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, DeadLetterPolicy, MessageCounts, MessageId, QueueId,
    Reply,
};
use tercet_replica::simulation::OutboxNetwork;
use tokio::time::Instant;

use crate::client::SessionClient;
use crate::controls::Controls;
use crate::harness::ClusterHarness;
use crate::history::{History, MessageNumber, TestQueue};
use crate::invariants;
use crate::queue_machine::{QueueUnderTest, can_panic, fix_panics};
use crate::topic::{Published, TestTopic};
use crate::workload::{acknowledge, consume, produce, receive};

const PRODUCERS: u64 = 2;
const CONSUMERS: u64 = 3;
const PUBLISHERS: u64 = 2;
/// Time after healing within which all outstanding work must finish.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the simulated operator looks for a halted shard.
const OPERATOR_INTERVAL: Duration = Duration::from_millis(700);
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How far machine time, the timestamp in the log entries, may be ahead of true time. A leader with
/// a fast clock advances it only gradually, and this is the most that can add up in one run.
const MAX_TIME_ERROR_MS: u64 = 15_000;
/// Long enough never to expire while the queues are drained.
const LONG_LEASE_MS: u64 = 600_000;
/// A message becomes a dead letter after this many failed attempts.
const MAX_ATTEMPTS: u32 = 2;

/// The state that the tasks of one run share.
pub(crate) struct QueueRun {
    pub(crate) harness: ClusterHarness<QueueUnderTest>,
    pub(crate) history: Mutex<History>,
    queues: Mutex<Vec<(TestQueue, QueueId)>>,
    is_healed: AtomicBool,
    last_replied_index: AtomicU64,
    /// End of the liveness check. Set when the faults are healed.
    deadline: Mutex<Option<Instant>>,
}

/// Counts of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueStats {
    pub(crate) sent: u64,
    pub(crate) delivered: u64,
    /// Deliveries from the dead-letter queue.
    pub(crate) dead_letters: u64,
    /// Requests that a client gave up without learning their outcome.
    pub(crate) unknown_outcomes: u64,
    /// Faults injected or healed.
    pub(crate) faults: u64,
    /// A hash that is equal for identical runs.
    pub(crate) fingerprint: u64,
}

impl AddAssign for QueueStats {
    fn add_assign(&mut self, other: Self) {
        self.sent += other.sent;
        self.delivered += other.delivered;
        self.dead_letters += other.dead_letters;
        self.unknown_outcomes += other.unknown_outcomes;
        self.faults += other.faults;
        self.fingerprint ^= other.fingerprint;
    }
}

impl QueueRun {
    /// Records an invariant violation.
    pub(crate) fn report(&self, violation: String) {
        let mut history = self.history.lock();
        if !history.violations.contains(&violation) {
            history.violations.push(violation);
        }
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.is_healed.load(Ordering::Relaxed)
    }

    /// The highest log index in any reply so far. A command that is sent from now on gets a higher
    /// one.
    pub(crate) fn last_replied_index(&self) -> u64 {
        self.last_replied_index.load(Ordering::Relaxed)
    }

    pub(crate) fn record_reply(&self, index: u64) {
        self.last_replied_index.fetch_max(index, Ordering::Relaxed);
    }

    pub(crate) fn is_past_deadline(&self) -> bool {
        self.deadline.lock().is_some_and(|deadline| Instant::now() > deadline)
    }

    pub(crate) fn queue_id(&self, test_queue: TestQueue) -> QueueId {
        let queues = self.queues.lock();
        queues
            .iter()
            .find(|(other, _)| *other == test_queue)
            .map_or(QueueId(0), |(_, queue)| *queue)
    }

    /// Reads the number in a message's body from any replica that has applied `index`.
    pub(crate) fn number_of(&self, id: MessageId, index: u64) -> Option<MessageNumber> {
        let cluster = &self.harness.cluster;
        let mut replicas = cluster.running().into_iter().filter_map(|node| cluster.shard(node));
        replicas.find_map(|replica| {
            let body =
                replica.read_stale(|view| (view.index >= index).then(|| view.rows.body(id.body())));
            let body = body.ok().flatten()?.ok().flatten()?;
            body.first_chunk().map(|number| u64::from_be_bytes(*number))
        })
    }

    /// Checks that one skewed clock does not push machine time ahead.
    pub(crate) fn check_time(&self, timestamp: TimestampMs) {
        let ahead_ms = timestamp.0.saturating_sub(self.harness.cluster.true_time_ms());
        if ahead_ms > MAX_TIME_ERROR_MS {
            self.report(format!("machine time is {ahead_ms} ms ahead"));
        }
    }

    async fn heal(&self, liveness_timeout: Duration) {
        if let Err(violation) = self.harness.heal().await {
            self.report(violation);
        }
        let deadline = Instant::now() + liveness_timeout;
        *self.deadline.lock() = Some(deadline);
        self.is_healed.store(true, Ordering::Relaxed);
        if let Err(violation) = self.harness.finish_replacement(deadline).await {
            self.report(violation);
        }
    }

    async fn create_queues(&self, client: &mut SessionClient) {
        for test_queue in TestQueue::ALL {
            let policy = DeadLetterPolicy {
                shard: None,
                queue: TestQueue::DeadLetters.name().to_owned(),
                count: DeadLetterCount::Failed,
                limit: MAX_ATTEMPTS,
            };
            let attributes = Attributes {
                dead_letter: (test_queue == TestQueue::Standard).then_some(policy),
                dedup_window_s: if test_queue == TestQueue::Standard { 600 } else { 0 },
                ..Attributes::default()
            };
            let command =
                Command::CreateQueue { name: test_queue.name().to_owned(), attributes, token: 0 };
            match client.call(self, &command).await.map(|response| response.reply) {
                Some(Reply::Created { queue }) => self.queues.lock().push((test_queue, queue)),
                other => self.report(format!("unexpected reply to a queue creation: {other:?}")),
            }
        }
    }

    async fn counts(&self, test_queue: TestQueue) -> Option<MessageCounts> {
        let leader = self.harness.cluster.leader()?;
        let queue = self.queue_id(test_queue);
        let read = self
            .harness
            .cluster
            .read(leader, |view| view.machine.queues().status(queue).map(|status| status.counts));
        tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?
    }

    /// Receives and acks all messages. The dead-letter queue is last, because the others fill it.
    async fn drain(&self, client: &mut SessionClient) {
        for test_queue in [TestQueue::Standard, TestQueue::Ordered, TestQueue::DeadLetters] {
            let queue = self.queue_id(test_queue);
            loop {
                let deliveries = receive(self, client, test_queue, 32, LONG_LEASE_MS).await;
                if !deliveries.is_empty() {
                    let leases: Vec<_> =
                        deliveries.iter().map(|delivery| (delivery.id, delivery.receipt)).collect();
                    acknowledge(self, client, queue, &leases).await;
                    continue;
                }
                let remaining = self.counts(test_queue).await;
                if remaining.is_some_and(|remaining| {
                    remaining.visible + remaining.leased + remaining.delayed == 0
                }) {
                    break;
                }
                if self.is_past_deadline() {
                    return self.report(format!(
                        "progress: queue {} does not drain: {remaining:?}",
                        test_queue.name()
                    ));
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Acts as the operator. A panic in `apply` halts the shard before that entry, and this task
/// installs a fix: at first for that entry, and after the faults for all entries.
async fn fix_halted_shard(run: Arc<QueueRun>) {
    if !can_panic() {
        return;
    }
    loop {
        tokio::time::sleep(OPERATOR_INTERVAL).await;
        if run.is_healed()
            && let Err(violation) = run.harness.restart_failed_nodes().await
        {
            run.report(violation);
        }
        let cluster = &run.harness.cluster;
        let Some(leader) = cluster.leader() else { continue };
        let status = cluster.shard(leader).map(|shard| shard.status());
        let Some(status) = status.filter(|status| status.halted.is_some()) else { continue };
        // Until the faults are healed, only the nemesis restarts nodes.
        if !run.is_healed() {
            fix_panics(status.applied + 1);
            continue;
        }
        fix_panics(u64::MAX);
        run.harness.log(&format!("restart the halted leader {leader} with a fix"));
        cluster.kill(leader).await;
        if let Err(violation) = run.harness.restart(leader).await {
            run.report(violation);
        }
    }
}

/// Runs the workload while `nemesis` injects faults, heals them, and checks the invariants. The
/// error lists the violations and the injected faults.
pub(crate) async fn run_seed(
    seed: u64,
    liveness_timeout: Duration,
    nemesis: impl AsyncFnOnce(&QueueRun, &mut StdRng),
) -> Result<QueueStats, String> {
    let harness =
        ClusterHarness::start(ShardId(1), seed, Arc::new(OutboxNetwork::new(seed))).await?;
    let run = Arc::new(QueueRun {
        harness,
        history: Mutex::default(),
        queues: Mutex::default(),
        is_healed: AtomicBool::new(false),
        last_replied_index: AtomicU64::new(0),
        deadline: Mutex::default(),
    });
    let mut admin = SessionClient::persistent(seed);
    run.create_queues(&mut admin).await;
    let topic = TestTopic::create(&run, &mut admin).await;
    let controls = Controls::create(&run, &mut admin).await;
    let mut control_clients = controls.start(&run, seed);
    let new_client = |number: u64| SessionClient::unreliable(seed ^ (number << 40));
    let mut clients = Vec::new();
    for client_id in 1..=PRODUCERS {
        clients.push(tokio::spawn(produce(Arc::clone(&run), client_id, new_client(client_id))));
    }
    for client_id in 1..=CONSUMERS {
        clients.push(tokio::spawn(consume(Arc::clone(&run), new_client(PRODUCERS + client_id))));
    }
    let mut publishers = Vec::new();
    for client_id in 1..=PUBLISHERS {
        let client = new_client(PRODUCERS + CONSUMERS + client_id);
        publishers.push(tokio::spawn(topic.clone().publish(Arc::clone(&run), client_id, client)));
    }
    let operator = tokio::spawn(fix_halted_shard(Arc::clone(&run)));
    nemesis(&run, &mut StdRng::seed_from_u64(seed)).await;
    run.heal(liveness_timeout).await;
    for client in clients {
        client.await.map_err(|error| format!("a client panicked: {error}"))?;
    }
    while let Some(client) = control_clients.join_next().await {
        client.map_err(|error| format!("a client panicked: {error}"))?;
    }
    let mut published = Published::new();
    for publisher in publishers {
        published.extend(publisher.await.map_err(|error| format!("a client panicked: {error}"))?);
    }
    topic.check(&run, &published).await;
    controls.check(&run, &mut admin).await;
    run.drain(&mut admin).await;
    let deadline = run.deadline.lock().unwrap_or_else(Instant::now);
    if let Err(violation) = run.harness.wait_for_equal_replicas(deadline).await {
        run.report(violation);
    }
    operator.abort();
    let (fingerprint, faults) = (run.harness.fingerprint(), run.harness.fault_count());
    run.harness.shut_down().await;
    let history = std::mem::take(&mut *run.history.lock());
    let result = invariants::check_invariants(&history).map(|stats| QueueStats {
        faults,
        fingerprint,
        ..stats
    });
    result.map_err(|violations| format!("{violations}\nfaults:\n{}", run.harness.fault_log()))
}

/// Runs a future with paused time and a seeded scheduler.
pub(crate) fn in_simulated_time<T>(seed: u64, run: impl Future<Output = T>) -> T {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_be_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&bytes))
        .build();
    runtime.expect("a runtime starts").block_on(run)
}
