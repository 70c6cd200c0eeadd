//! The state that all tasks of one run of the app simulation share.
//!
//! Each set has two simulated clusters: its ledger shard and its packet shard. One more is the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use redpacket_ledger::AccountId;
use redpacket_packets::{ChatId, SetId, UserId};
use tercet_machine::{ShardId, mix_bits};
use tercet_replica::simulation::OutboxNetwork;
use tokio::time::Instant;

use super::harness::ClusterHarness;
use super::history::AppHistory;
use super::machines::{LedgerUnderTest, PacketsUnderTest};
use super::queues::QueueCluster;

const MIN_SETS: u64 = 3;
/// The number of sets rises with the seed, and begins again after this many seeds.
pub(crate) const SET_COUNTS: u64 = 6;
/// The number of accounts in each shard.
pub(crate) const ACCOUNTS: u128 = 4;
pub(crate) const INITIAL_BALANCE_FEN: i64 = 1_500;
/// The number of users in each set. Their wallets are its first accounts.
const USERS: u128 = 2;
/// The owner of [`CHAT`], who never leaves it.
pub(crate) const OWNER: UserId = UserId(1);
/// The chat of all users. It is in the first set.
pub(crate) const CHAT: ChatId = ChatId(1);

/// The id of a shard's account with this `number`. The numbers start at 1.
pub(crate) fn account(shard: ShardId, number: u128) -> AccountId {
    AccountId(set_of(shard).id(number))
}

pub(crate) fn shard_of(account: AccountId) -> ShardId {
    SetId::of(account.0).ledger_shard()
}

fn set_of(shard: ShardId) -> SetId {
    SetId::of_shard(shard).expect("the shard belongs to a set")
}

pub(crate) fn users_of(set: SetId) -> impl Iterator<Item = UserId> {
    (1..=USERS).map(move |number| UserId(set.id(number)))
}

pub(crate) struct SimulatedSet {
    pub(crate) id: SetId,
    pub(crate) ledger: ClusterHarness<LedgerUnderTest>,
    pub(crate) packets: ClusterHarness<PacketsUnderTest>,
}

impl SimulatedSet {
    async fn start(id: SetId, seed: u64, network: &Arc<OutboxNetwork>) -> Result<Self, String> {
        let seed_of = |shard: ShardId| mix_bits(seed ^ mix_bits(shard.0.into()));
        let (ledger, packets) = (id.ledger_shard(), id.packet_shard());
        let (ledger, packets) = join(
            ClusterHarness::start(ledger, seed_of(ledger), Arc::clone(network)),
            ClusterHarness::start(packets, seed_of(packets), Arc::clone(network)),
        )
        .await;
        Ok(Self { id, ledger: ledger?, packets: packets? })
    }
}

/// Evaluates `$call` for the harness of each cluster. The harnesses have different types.
macro_rules! each_cluster {
    ($env:expr, |$harness:ident| $call:expr) => {{
        let of_sets = $env.sets.iter().flat_map(|set| {
            [
                {
                    let $harness = &set.ledger;
                    $call
                },
                {
                    let $harness = &set.packets;
                    $call
                },
            ]
        });
        let $harness = &$env.queues.harness;
        of_sets.chain([$call])
    }};
}

pub(crate) struct Environment {
    pub(crate) sets: Vec<SimulatedSet>,
    pub(crate) queues: QueueCluster,
    /// Carries the records that one shard sends to another, such as payments and notices.
    pub(crate) outbox_network: Arc<OutboxNetwork>,
    pub(crate) history: Mutex<AppHistory>,
    is_healed: AtomicBool,
    is_stopping: AtomicBool,
    /// The time by which all work must be finished. It is set when the faults are healed.
    deadline: Mutex<Option<Instant>>,
}

impl Environment {
    pub(crate) async fn start(seed: u64) -> Result<Self, String> {
        let outbox_network = Arc::new(OutboxNetwork::new(seed));
        let ids = (0..).take_while(|set| u64::from(*set) < MIN_SETS + seed % SET_COUNTS).map(SetId);
        let sets = join_all(ids.map(|id| SimulatedSet::start(id, seed, &outbox_network))).await;
        Ok(Self {
            sets: sets.into_iter().collect::<Result<_, _>>()?,
            queues: QueueCluster::start(seed.rotate_left(16), Arc::clone(&outbox_network)).await?,
            outbox_network,
            history: Mutex::default(),
            is_healed: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            deadline: Mutex::default(),
        })
    }

    pub(crate) fn ledger(&self, shard: ShardId) -> &ClusterHarness<LedgerUnderTest> {
        &self.sets[usize::from(set_of(shard).0)].ledger
    }

    pub(crate) fn packets(&self, set: SetId) -> &ClusterHarness<PacketsUnderTest> {
        &self.sets[usize::from(set.0)].packets
    }

    pub(crate) fn ledger_shards(&self) -> impl Iterator<Item = ShardId> {
        self.sets.iter().map(|set| set.id.ledger_shard())
    }

    pub(crate) fn random_set(&self, rng: &mut StdRng) -> &SimulatedSet {
        &self.sets[rng.random_range(0..self.sets.len())]
    }

    pub(crate) fn random_ledger(&self, rng: &mut StdRng) -> ShardId {
        self.random_set(rng).id.ledger_shard()
    }

    pub(crate) fn random_user(&self, rng: &mut StdRng) -> UserId {
        UserId(self.random_set(rng).id.id(rng.random_range(1..=USERS)))
    }

    /// Records an invariant violation.
    pub(crate) fn report(&self, violation: String) {
        let mut history = self.history.lock();
        if !history.violations.contains(&violation) {
            history.violations.push(violation);
        }
    }

    /// Records the error of `result`, if any, as a violation.
    pub(crate) fn report_if_err(&self, result: Result<(), String>) {
        if let Err(violation) = result {
            self.report(violation);
        }
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.is_healed.load(Ordering::Relaxed)
    }

    /// Whether the background workers must stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed) || self.is_past_deadline()
    }

    pub(crate) fn stop_workers(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline.lock().unwrap_or_else(Instant::now)
    }

    pub(crate) fn is_past_deadline(&self) -> bool {
        self.deadline.lock().is_some_and(|deadline| Instant::now() > deadline)
    }

    /// Ends all faults and completes the member replacements that have started.
    pub(crate) async fn heal(&self, liveness_timeout: Duration) {
        self.outbox_network.set_loss(0);
        let results = join_all(each_cluster!(self, |harness| harness.heal().boxed_local())).await;
        results.into_iter().for_each(|result| self.report_if_err(result));
        let deadline = Instant::now() + liveness_timeout;
        *self.deadline.lock() = Some(deadline);
        self.is_healed.store(true, Ordering::Relaxed);
        let replacements =
            each_cluster!(self, |harness| harness.finish_replacement(deadline).boxed_local());
        join_all(replacements).await.into_iter().for_each(|result| self.report_if_err(result));
    }

    /// Waits until the last entries have reached all replicas.
    pub(crate) async fn wait_for_equal_replicas(&self) {
        let waits = each_cluster!(self, |harness| harness
            .wait_for_equal_replicas(self.deadline())
            .boxed_local());
        join_all(waits).await.into_iter().for_each(|result| self.report_if_err(result));
    }

    /// The faults injected into each cluster.
    pub(crate) fn fault_log(&self) -> String {
        let names = self.sets.iter().flat_map(|set| {
            ["ledger", "packets"].map(|shard| format!("the {shard} of set {}", set.id))
        });
        let logs = names
            .chain(["the queue".to_owned()])
            .zip(each_cluster!(self, |harness| harness.fault_log()));
        logs.map(|(name, fault_log)| format!("faults of {name}:\n{fault_log}"))
            .collect::<Vec<_>>()
            .concat()
    }

    pub(crate) fn fault_count(&self) -> u64 {
        each_cluster!(self, |harness| harness.fault_count()).sum()
    }

    /// A hash of the fault logs and the final state. Equal for identical runs.
    pub(crate) fn fingerprint(&self) -> u64 {
        each_cluster!(self, |harness| harness.fingerprint())
            .fold(0, |hash, next| mix_bits(hash) ^ next)
    }

    pub(crate) async fn shut_down(&self) {
        join_all(each_cluster!(self, |harness| harness.shut_down().boxed_local())).await;
    }
}
