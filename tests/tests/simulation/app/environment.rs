//! The state that all tasks of one run of the app simulation share.
//!
//! It has four simulated clusters: two ledger shards, the shard of the red packets, and the queue.
//! A shard holds a part of the accounts. The id of an account contains its shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_ledger::AccountId;
use redpacket_packets::{ChatId, UserId};
use tercet_machine::ShardId;
use tercet_replica::simulation::OutboxNetwork;
use tokio::time::Instant;

use super::history::AppHistory;
use super::machines::{LedgerUnderTest, PacketsUnderTest};
use super::queues::QueueCluster;
use crate::harness::ClusterHarness;

pub(crate) const LEDGERS: [ShardId; 2] = [ShardId(1), ShardId(2)];
const PACKETS: ShardId = ShardId(101);
/// The number of accounts in each shard.
pub(crate) const ACCOUNTS: u128 = 4;
pub(crate) const INITIAL_BALANCE_FEN: i64 = 1_500;
pub(crate) const USERS: u128 = 4;
/// The chat of all users.
pub(crate) const CHAT: ChatId = ChatId(1);

/// The id of a shard's account with this `number`. The numbers start at 1.
pub(crate) fn account(shard: ShardId, number: u128) -> AccountId {
    AccountId(u128::from(shard.0) << 32 | number)
}

pub(crate) fn shard_of(account: AccountId) -> ShardId {
    LEDGERS.into_iter().find(|shard| account.0 >> 32 == u128::from(shard.0)).unwrap_or(LEDGERS[0])
}

/// The account of a user. Odd and even users are in different shards.
pub(crate) fn wallet(user: UserId) -> AccountId {
    let shard = LEDGERS[usize::from(user.0.is_multiple_of(2))];
    account(shard, user.0)
}

pub(crate) struct Environment {
    ledgers: [ClusterHarness<LedgerUnderTest>; 2],
    pub(crate) packets: ClusterHarness<PacketsUnderTest>,
    pub(crate) queues: QueueCluster,
    /// Carries the records that one shard sends to another, such as cross-shard payments.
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
        let [first, second] = LEDGERS;
        Ok(Self {
            ledgers: [
                ClusterHarness::start(first, seed, Arc::clone(&outbox_network)).await?,
                ClusterHarness::start(second, !seed, Arc::clone(&outbox_network)).await?,
            ],
            packets: ClusterHarness::start(
                PACKETS,
                seed.rotate_left(32),
                Arc::clone(&outbox_network),
            )
            .await?,
            queues: QueueCluster::start(seed.rotate_left(16), Arc::clone(&outbox_network)).await?,
            outbox_network,
            history: Mutex::default(),
            is_healed: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            deadline: Mutex::default(),
        })
    }

    pub(crate) fn ledger(&self, shard: ShardId) -> &ClusterHarness<LedgerUnderTest> {
        &self.ledgers[usize::from(shard == LEDGERS[1])]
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
        for shard in LEDGERS {
            self.report_if_err(self.ledger(shard).heal().await);
        }
        self.report_if_err(self.packets.heal().await);
        self.report_if_err(self.queues.harness.heal().await);
        let deadline = Instant::now() + liveness_timeout;
        *self.deadline.lock() = Some(deadline);
        self.is_healed.store(true, Ordering::Relaxed);
        for shard in LEDGERS {
            self.report_if_err(self.ledger(shard).finish_replacement(deadline).await);
        }
        self.report_if_err(self.packets.finish_replacement(deadline).await);
        self.report_if_err(self.queues.harness.finish_replacement(deadline).await);
    }

    /// The faults injected into each cluster.
    pub(crate) fn fault_log(&self) -> String {
        let [first, second] = &self.ledgers;
        let logs = [
            ("ledger shard 1", first.fault_log()),
            ("ledger shard 2", second.fault_log()),
            ("the packets", self.packets.fault_log()),
            ("the queue", self.queues.harness.fault_log()),
        ];
        logs.map(|(name, fault_log)| format!("faults of {name}:\n{fault_log}")).concat()
    }

    pub(crate) fn fault_count(&self) -> u64 {
        let [first, second] = &self.ledgers;
        first.fault_count()
            + second.fault_count()
            + self.packets.fault_count()
            + self.queues.harness.fault_count()
    }

    /// A hash of the fault logs and the final state. Equal for identical runs.
    pub(crate) fn fingerprint(&self) -> u64 {
        let [first, second] = &self.ledgers;
        first.fingerprint()
            ^ second.fingerprint().rotate_left(1)
            ^ self.packets.fingerprint().rotate_left(2)
            ^ self.queues.harness.fingerprint().rotate_left(3)
    }

    pub(crate) async fn shut_down(&self) {
        for shard in LEDGERS {
            self.ledger(shard).shut_down().await;
        }
        self.packets.shut_down().await;
        self.queues.harness.shut_down().await;
    }
}
