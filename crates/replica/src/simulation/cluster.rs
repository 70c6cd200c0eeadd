//! A cluster of simulated nodes with one Raft group, and the node faults that can be injected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_machine::{Machine, RequestId, ShardId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::failing_storage::FailingRows;
use super::network::{SimulatedNetwork, SimulatedTransport};
use super::outbox_network::OutboxNetwork;
use crate::cluster_clock::{ClusterClock, WallClock};
use crate::disk_monitor::DiskMonitor;
use crate::errors::StartError;
use crate::identity::NodeMetadata;
use crate::log::{MemoryDisk, RowsFile, ShardLog, SimulatedLog};
use crate::net::ShardRouter;
use crate::shard::{
    Applied, MemberChange, MemberError, OutboxSink, ProposeError, RaftGroup, ReadError,
    ShardControl as _, ShardError, ShardSetup, View,
};
use crate::state::MemoryRows;
use crate::ticker::Ticker;
use crate::timers::RaftTimers;
use crate::volume::Volume;

/// The wall time at the start of a simulation, in milliseconds since the Unix epoch.
const START_WALL_MS: i64 = 1_700_000_000_000;

/// Parameters of a simulated cluster.
pub struct ClusterSpec {
    /// The cluster's only shard.
    pub shard: ShardId,
    /// Seed of all random choices.
    pub seed: u64,
    /// Nodes `1..=members` are the initial members.
    pub members: u64,
    /// Number of further nodes. They are empty and down until [`SimulatedCluster::restart`].
    pub spares: u64,
    /// Carries outbox records between clusters.
    pub outbox_network: Arc<OutboxNetwork>,
}

/// Simulated nodes. The disk and the clock of a node survive its restarts.
pub struct SimulatedCluster<M: Machine> {
    shard: ShardId,
    members: u64,
    outbox_network: Arc<OutboxNetwork>,
    network: Arc<SimulatedNetwork>,
    nodes: BTreeMap<u64, SimulatedNode<M>>,
    started: Instant,
}

struct SimulatedNode<M: Machine> {
    disk: Arc<MemoryDisk>,
    is_disk_nearly_full: Arc<AtomicBool>,
    timers: Mutex<RaftTimers>,
    are_rows_failing: Arc<AtomicBool>,
    failed: watch::Sender<Option<String>>,
    clock_offset_ms: Arc<AtomicI64>,
    running: Mutex<Option<RaftGroup<M>>>,
}

impl<M: Machine> SimulatedNode<M> {
    /// A node that is empty and down.
    fn new() -> Self {
        Self {
            disk: Arc::default(),
            is_disk_nearly_full: Arc::default(),
            timers: Mutex::default(),
            are_rows_failing: Arc::default(),
            failed: watch::Sender::new(None),
            clock_offset_ms: Arc::default(),
            running: Mutex::new(None),
        }
    }

    fn is_running(&self) -> bool {
        self.running.lock().is_some()
    }
}

/// What fails in a crash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CrashScope {
    Process,
    Host,
}

impl<M: Machine> SimulatedCluster<M> {
    /// Starts a cluster of `count` nodes with shard 1. Fails if a node does not start.
    pub async fn start(seed: u64, count: u64) -> Result<Self, StartError> {
        let outbox_network = Arc::new(OutboxNetwork::new(seed));
        Self::start_with(ClusterSpec {
            shard: ShardId(1),
            seed,
            members: count,
            spares: 0,
            outbox_network,
        })
        .await
    }

    /// Starts the initial members and waits for a leader. Also seeds this thread's random number
    /// generator. Fails if a node does not start.
    pub async fn start_with(spec: ClusterSpec) -> Result<Self, StartError> {
        super::seeded_rng::seed_thread(spec.seed);

        let cluster = Self {
            shard: spec.shard,
            members: spec.members,
            outbox_network: spec.outbox_network,
            network: Arc::new(SimulatedNetwork::new(spec.seed)),
            nodes: (1..=spec.members + spec.spares).map(|id| (id, SimulatedNode::new())).collect(),
            started: Instant::now(),
        };

        futures::future::try_join_all((1..=spec.members).map(|node| cluster.restart(node))).await?;
        while cluster.leader().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(cluster)
    }

    /// The network between the nodes, for fault injection.
    #[must_use]
    pub fn network(&self) -> &SimulatedNetwork {
        &self.network
    }

    /// Milliseconds since the Unix epoch, without any node's clock skew.
    #[must_use]
    pub fn true_time_ms(&self) -> u64 {
        wall_time_ms(self.started, 0)
    }

    /// Moves a node's wall clock forward or back.
    pub fn jump_clock(&self, node: u64, by_ms: i64) {
        if let Some(node) = self.nodes.get(&node) {
            node.clock_offset_ms.fetch_add(by_ms, Ordering::Relaxed);
        }
    }

    /// Kills a node's process and tears its unsynced writes. The host stays up, so peers notice the
    /// closed connections at once.
    pub async fn kill(&self, node: u64) {
        self.crash(node, CrashScope::Process).await;
    }

    /// Like [`Self::kill`], but the host is down too, so peers notice it only by a timeout.
    pub async fn kill_host(&self, node: u64) {
        self.crash(node, CrashScope::Host).await;
    }

    async fn crash(&self, node: u64, scope: CrashScope) {
        let Some(state) = self.nodes.get(&node) else { return };
        let Some(shard) = state.running.lock().take() else { return };

        state.disk.cut_power();
        state.disk.set_hanging(false);
        self.outbox_network.unregister(self.shard, node);
        self.network.disconnect(node, scope == CrashScope::Host);
        shard.shutdown().await;
    }

    /// Makes every fsync of a running node wait until [`Self::repair_disk`], or until the node is
    /// killed.
    pub fn hang_disk(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node)
            && node.is_running()
        {
            node.disk.set_hanging(true);
        }
    }

    /// Makes a node's disk nearly full until [`Self::repair_disk`]. Writes still succeed.
    pub fn fill_disk(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node) {
            node.is_disk_nearly_full.store(true, Ordering::Relaxed);
        }
    }

    /// Sets the timers with which a node starts from now on.
    pub fn set_timers(&self, node: u64, timers: RaftTimers) {
        if let Some(node) = self.nodes.get(&node) {
            *node.timers.lock() = timers;
        }
    }

    /// Makes every fsync of a node's log fail until [`Self::repair_disk`].
    pub fn fail_log_writes(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node) {
            node.disk.set_failing(true);
        }
    }

    /// Makes a node's Raft panic at its next write of the log, as a bug would.
    pub fn panic_on_next_write(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node) {
            node.disk.panic_on_next_write();
        }
    }

    /// Makes every commit to a node's row store fail until [`Self::repair_disk`].
    pub fn fail_row_writes(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node) {
            node.are_rows_failing.store(true, Ordering::Relaxed);
        }
    }

    /// Ends a node's disk faults. A node that has already failed still needs a restart.
    pub fn repair_disk(&self, node: u64) {
        if let Some(node) = self.nodes.get(&node) {
            node.disk.set_failing(false);
            node.are_rows_failing.store(false, Ordering::Relaxed);
            node.is_disk_nearly_full.store(false, Ordering::Relaxed);
            node.disk.set_hanging(false);
        }
    }

    /// The fatal error that the node has reported, if any.
    #[must_use]
    pub fn failure(&self, node: u64) -> Option<String> {
        self.nodes.get(&node).and_then(|node| node.failed.borrow().clone())
    }

    /// Drops the newest `entries` synced entries from a stopped node's disk. No cluster survives
    /// this on a majority; tests use it to prove that their checker detects lost writes.
    pub fn lose_synced_entries(&self, node: u64, entries: usize) {
        if let Some(node) = self.nodes.get(&node) {
            node.disk.lose_synced_entries(self.shard, entries);
        }
    }

    fn monitor_disk(&self, node: u64, state: &SimulatedNode<M>) -> Arc<DiskMonitor> {
        let is_nearly_full = Arc::clone(&state.is_disk_nearly_full);
        let volume = Volume::from_fn(move || {
            let total_bytes = 1 << 40;
            let free_bytes = if is_nearly_full.load(Ordering::Relaxed) { 0 } else { total_bytes };
            (free_bytes, total_bytes)
        });

        let timers = *state.timers.lock();
        let network = Arc::clone(&self.network);
        let disk = Arc::clone(&state.disk);
        let probe = move || {
            let delay = network.fsync_delay(node);
            let disk = Arc::clone(&disk);
            futures::FutureExt::boxed(async move {
                tokio::time::sleep(delay).await;
                disk.wait_while_hanging().await;
                Ok(())
            })
        };

        let ticker = Ticker::new(Instant::now(), timers);
        DiskMonitor::start(timers, ticker, volume, Arc::new(probe))
    }

    /// Starts a node from its disk. Does nothing if the node is running.
    pub async fn restart(&self, node: u64) -> Result<(), StartError> {
        let Some(state) = self.nodes.get(&node) else { return Ok(()) };
        if state.is_running() {
            return Ok(());
        }

        state.failed.send_replace(None);
        let router = Arc::new(ShardRouter::default());
        self.network.connect(node, Arc::clone(&router));

        let started = self.started;
        let clock_offset_ms = Arc::clone(&state.clock_offset_ms);
        let wall: WallClock =
            Arc::new(move || wall_time_ms(started, clock_offset_ms.load(Ordering::Relaxed)));

        let network = Arc::clone(&self.network);
        let engine =
            SimulatedLog::open(Arc::clone(&state.disk), move || network.fsync_latency(node));
        let log = ShardLog::open(self.shard, Arc::new(engine))
            .map_err(|error| StartError::damaged(self.shard, &error))?;
        let rows = MemoryRows::open(RowsFile::new(Arc::clone(&state.disk), self.shard))
            .map_err(|error| StartError::damaged(self.shard, &error))?;

        let timers = *state.timers.lock();
        let setup = ShardSetup {
            id: self.shard,
            node,
            nodes: (1..=self.members).map(|node| (node, node.to_string())).collect(),
            timers,
            disk: self.monitor_disk(node, state),
            linger: Duration::ZERO,
            log,
            rows: Arc::new(FailingRows {
                inner: rows,
                is_failing: {
                    let is_failing = Arc::clone(&state.are_rows_failing);
                    Box::new(move || is_failing.load(Ordering::Relaxed))
                },
            }),
            transport: Arc::new(SimulatedTransport { node, network: Arc::clone(&self.network) }),
            catch_up: Arc::default(),
            router,
            outbox_sink: Arc::clone(&self.outbox_network) as Arc<dyn OutboxSink>,
            clock: Arc::new(ClusterClock::new(wall)),
            metadata: NodeMetadata::latest(),
            expects_timer_source: false,
            failed: state.failed.clone(),
        };

        match setup.open().await {
            Ok(shard) => {
                self.outbox_network.register(self.shard, node, Arc::new(shard.clone()));
                *state.running.lock() = Some(shard);
                Ok(())
            }
            Err(error) => {
                let is_host_down = false;
                self.network.disconnect(node, is_host_down);
                Err(error)
            }
        }
    }

    /// The ids of the running nodes.
    #[must_use]
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, state)| state.is_running()).map(|(node, _)| *node).collect()
    }

    /// The shard on a node; `None` if the node is down.
    #[must_use]
    pub fn shard(&self, node: u64) -> Option<RaftGroup<M>> {
        self.nodes.get(&node).and_then(|state| state.running.lock().clone())
    }

    /// The running node with the lowest id that considers itself the leader. It may have been
    /// deposed already.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.nodes
            .keys()
            .copied()
            .find(|node| self.shard(*node).is_some_and(|shard| shard.is_leader()))
    }

    /// Transfers leadership away from `node`.
    pub async fn transfer_leader(&self, node: u64) -> Result<(), ShardError> {
        self.shard(node).ok_or(ShardError::Stopping)?.transfer_leader(None).await
    }

    /// Flushes a node's rows and purges all but the newest `retained` log entries. Followers that
    /// need older entries get a snapshot.
    pub async fn flush(&self, node: u64, retained: u64) -> Result<(), ShardError> {
        self.shard(node).ok_or(ShardError::Stopping)?.flush(retained).await
    }

    /// Submits a membership change to the current leader.
    pub async fn change_member(&self, change: MemberChange) -> Result<(), MemberError> {
        let leader = self.leader().and_then(|leader| self.shard(leader));
        leader.ok_or(MemberError::NotLeader)?.change_member(change).await
    }

    /// Keeps a running node from campaigning.
    pub fn drain(&self, node: u64) {
        if let Some(shard) = self.shard(node) {
            shard.drain(true);
        }
    }

    /// The address of a node, for [`Self::change_member`].
    #[must_use]
    pub fn address(node: u64) -> String {
        node.to_string()
    }

    /// Proposes through `node`, which forwards to the leader. Fails with `NotApplied` if `node` is
    /// down.
    pub async fn propose(
        &self,
        node: u64,
        request: RequestId,
        command: &M::Command,
        deadline: Duration,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        let shard = self
            .shard(node)
            .ok_or_else(|| ProposeError::NotApplied("the node is down".to_owned()))?;
        shard.propose_via_leader(request, command, deadline).await
    }

    /// Runs a linearizable read on `node`, which must be the leader.
    pub async fn read<T>(
        &self,
        node: u64,
        read: impl Fn(&View<'_, M>) -> T,
    ) -> Result<T, ReadError> {
        let shard =
            self.shard(node).ok_or_else(|| ReadError::Stopped("the node is down".to_owned()))?;
        shard.read(read).await
    }

    /// The applied index and the state hash of every running node.
    #[must_use]
    pub fn state_hashes(&self) -> Vec<(u64, Bytes)> {
        let shards = self.nodes.keys().filter_map(|node| self.shard(*node));
        shards.filter_map(|shard| RaftGroup::state_hash(&shard).ok()).collect()
    }
}

fn wall_time_ms(started: Instant, offset_ms: i64) -> u64 {
    let elapsed = i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX);
    u64::try_from(START_WALL_MS.saturating_add(elapsed).saturating_add(offset_ms)).unwrap_or(0)
}
