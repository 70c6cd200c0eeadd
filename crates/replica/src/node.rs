//! The Raft groups of one process, with their shared data directory and log.
//!
//! A process opens a [`RaftNode`], serves [`RaftNode::service`] to its peers, opens the directory
//! and hosts its shards (see `cluster`), and then calls [`RaftNode::start_serving`]. Most other
//! methods are operator commands, which are passed on to one shard.
//!
//! A data directory is not opened while another process uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{DenseKeyRange, FeatureLevel, Machine, ShardId};
use tercet_runtime::run_in_place;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Shards;
use crate::cluster_clock::{ClusterClock, WallClock};
use crate::cluster_level::ClusterLevel;
use crate::data_dir::{
    DRAINED, LOCK, LOG, check_complete, create_marker, lock_data_dir, remove_marker, shard_dir,
    undo_interrupted_restore,
};
use crate::disk_health::DiskHealth;
use crate::disk_monitor::{DiskMonitor, data_dir_probe};
use crate::errors::StartError;
use crate::identity::{IdentityFile, NodeMetadata};
use crate::log::{Fsync, FsyncHistogram, LogEngine, SegmentLog, ShardLog};
use crate::net::{
    CatchUpThrottle, ConnectionClass, ForwardedCallHandler, GrpcHandler, GrpcTransport, LinkFault,
    Links, NodeTls, PeerTraffic, ReplicationService, Request, ShardRouter, Transport,
    TransportError, call, monitor_links,
};
use crate::scrub::{ScrubConfig, ScrubSchedule, ScrubStats, Scrubber};
use crate::shard::{
    ExportStream, Leader, MemberChange, MemberError, OutboxSink, RaftGroup, Role, ShardControl,
    ShardError, ShardSetup, ShardStatus,
};
use crate::state::{RocksBudget, RocksRows, RowEngine, RowStoreMemory};
use crate::store_id::StoreIds;
use crate::ticker::Ticker;
use crate::timers::RaftTimers;
use crate::volume::{Volume, VolumeSpace};

/// How long a node waits for a leader transfer, which normally takes a few milliseconds.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(250);
/// A drained node keeps running, so it can wait for voters that answer slowly.
const DRAIN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(2);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of a [`RaftNode`].
#[derive(Clone)]
pub struct RaftNodeConfig {
    /// This node's id. It must not be reused after the node's data is lost.
    pub node: u64,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Ids and addresses of the nodes of the cluster at the start, including this one.
    pub members: BTreeMap<u64, String>,
    /// Raft's timeouts.
    pub timers: RaftTimers,
    /// How long a command waits for others to share its log entry. Zero is the usual value, and
    /// gives the lowest latency: only commands that are ready at the same time share an entry.
    pub linger: Duration,
    /// The node's system clock.
    pub wall: WallClock,
    /// The certificates with which nodes authenticate each other, if any.
    pub tls: Option<NodeTls>,
    /// The highest feature level that this process supports: [`FeatureLevel::LATEST`], or less to
    /// allow a downgrade.
    pub max_feature_level: FeatureLevel,
    /// How often and how fast stored data is checked for damage.
    pub scrub: ScrubSchedule,
    /// The nodes of a zone may fail together. Empty if this node has none.
    pub zone: String,
    /// How many consecutive shards are placed as one unit, with the same members. At least 1.
    pub shards_per_unit: u32,
    /// Whether calls read this node's replicas, also where it is a follower. Such a node cannot
    /// serve a shard whose entries it lacks. Otherwise the node forwards all calls to the leader.
    pub has_follower_reads: bool,
}

/// How long the log's fsyncs take. The durations are 0 before the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FsyncSummary {
    /// An upper bound of the median, in microseconds.
    pub p50_us: u64,
    /// An upper bound of the 99th percentile, in microseconds.
    pub p99_us: u64,
    /// The number of fsyncs.
    pub count: u64,
}

/// A handle to the statistics of the log's fsyncs.
#[derive(Clone, Debug)]
pub struct Fsyncs(Arc<FsyncHistogram>);

impl Fsyncs {
    /// The fsync that made an entry durable on this node. Returns `None` if the entry is not synced
    /// yet, or its fsync is too old to be remembered.
    #[must_use]
    pub fn of(&self, shard: ShardId, index: u64) -> Option<Fsync> {
        self.0.find(shard, index)
    }

    /// The durations of all fsyncs since the process started.
    #[must_use]
    pub fn durations(&self) -> crate::FsyncDurations {
        self.0.durations()
    }
}

/// All Raft groups of one process.
pub struct RaftNode {
    pub(crate) config: RaftNodeConfig,
    pub(crate) metadata: NodeMetadata,
    transport: Arc<dyn Transport>,
    links: Arc<Links>,
    clock: Arc<ClusterClock>,
    catch_up: Arc<CatchUpThrottle>,
    pub(crate) router: Arc<ShardRouter>,
    pub(crate) log: Arc<dyn LogEngine>,
    fsync_histogram: Arc<FsyncHistogram>,
    disk_monitor: Arc<DiskMonitor>,
    /// The memory that the row stores of all shards share.
    pub(crate) budget: RocksBudget,
    pub(crate) shards: Arc<Shards>,
    /// Locked for reading while a replica is opened or closed because its members have changed.
    pub(crate) is_stopping: tokio::sync::RwLock<bool>,
    /// See [`Self::not_ready_reasons`].
    pub(crate) was_ready: AtomicBool,
    /// Whether the data directory has the marker `DRAINED`.
    is_drained: AtomicBool,
    /// See [`Self::expect_timer_sources`].
    expects_timer_sources: AtomicBool,
    /// Receives the reason when the node fails. See [`Self::failed`].
    pub(crate) failed: watch::Sender<Option<String>>,
    scrubber: Scrubber,
    peer_traffic: Arc<PeerTraffic>,
    _lock: File,
}

impl RaftNode {
    /// Locks the data directory and opens the log. Must be called within a tokio runtime. Fails if
    /// the directory is in use, damaged, of another node, or of a format that this build does not
    /// read.
    pub fn open(config: RaftNodeConfig) -> Result<Self, StartError> {
        Self::open_on(Volume::of(&config.data_dir), config)
    }

    /// As [`Self::open`], with the same errors. `volume` reports the space for the data directory.
    pub fn open_on(volume: Volume, config: RaftNodeConfig) -> Result<Self, StartError> {
        fs::create_dir_all(&config.data_dir)?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(config.data_dir.join(LOCK))?;
        let lock = lock_data_dir(lock)?;

        undo_interrupted_restore(&config.data_dir)?;
        check_complete(&config.data_dir)?;
        let is_drained = config.data_dir.join(DRAINED).try_exists()?;
        let identity = IdentityFile::open(&config.data_dir, config.node, config.max_feature_level)?;
        let store_ids = Arc::new(StoreIds::open(&config.data_dir, config.node)?);

        let fsync_histogram = Arc::new(FsyncHistogram::default());
        let log = open_log(&volume, &config.data_dir, &fsync_histogram)?;
        let cluster_guard = Arc::new(identity.cluster_guard(log.is_blank()));
        let clock = Arc::new(ClusterClock::new(Arc::clone(&config.wall)));
        if let Some(tls) = &config.tls {
            let clock = Arc::clone(&clock);
            tls.certificates.use_clock(move || clock.now_ms());
        }

        let links = Links::new(config.tls.clone(), config.timers, Arc::clone(&cluster_guard));
        let transport = GrpcTransport::over(Arc::clone(&links), Arc::clone(&store_ids));
        for (node, address) in &config.members {
            transport.register_peer(*node, address);
        }
        let peer_traffic = Arc::clone(&transport.traffic);
        let transport: Arc<dyn Transport> = Arc::new(transport);

        let level = Arc::new(ClusterLevel::up_to(config.max_feature_level));
        let shards = Arc::new(Shards::new(config.node, Arc::clone(&transport), Arc::clone(&level)));
        let scrubber = start_scrubber(&config, &log, &shards);

        let started = Instant::now();
        let ticker = Ticker::new(started, config.timers);
        start_link_monitor(&config, &links, &shards, ticker);

        // Opened again, because a clone of `lock` would hold the lock while a probe hangs.
        let probed = File::options().write(true).open(config.data_dir.join(LOCK))?;
        let probe = data_dir_probe(probed, Arc::downgrade(&log));
        let disk_monitor = DiskMonitor::start(config.timers, ticker, volume.clone(), probe);

        Ok(Self {
            disk_monitor,
            router: Arc::new(ShardRouter::new(
                Arc::clone(&cluster_guard),
                Arc::clone(&level),
                config.members.keys().copied().collect(),
            )),
            metadata: NodeMetadata {
                level,
                record_level: identity.level_recorder(),
                cluster_guard,
                store_ids,
                started,
                volume,
                zone: config.zone.as_str().into(),
                repairs: Arc::default(),
                is_ready: Arc::default(),
            },
            clock,
            links,
            config,
            peer_traffic,
            transport,
            catch_up: Arc::default(),
            log,
            fsync_histogram,
            budget: RocksBudget::default(),
            shards,
            is_stopping: tokio::sync::RwLock::default(),
            was_ready: AtomicBool::new(false),
            is_drained: AtomicBool::new(is_drained),
            expects_timer_sources: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            scrubber,
            _lock: lock,
        })
    }

    /// Sets the memory of the row stores of the shards that are added afterwards.
    #[must_use]
    pub fn with_row_store_memory(mut self, memory: RowStoreMemory) -> Self {
        self.budget = RocksBudget::of(memory);
        self
    }

    /// The service that peers call. It must listen before shards are added, or starting nodes wait
    /// for each other.
    #[must_use]
    pub fn service(&self) -> ReplicationService {
        let handler = GrpcHandler::new(
            self.node(),
            Arc::clone(&self.router),
            Arc::clone(&self.metadata.store_ids),
            Arc::clone(&self.links),
        );
        ReplicationService::new(handler, self.config.tls.clone())
    }

    /// Opens a shard. In a cluster without a directory, all nodes become the members of a new one.
    /// With a directory, use [`Self::host_shards`] instead. Loading blocks the task.
    ///
    /// # Errors
    /// `Damaged` if the log or the rows have lost data that no other member can replace, `DataDir`
    /// or `InUse` if their files cannot be opened, and `NewerFeatureLevel` for rows of a newer
    /// release. `LostEntries`, `DataDirReplaced` or `GivenUp` if the peers show that this node must
    /// not vote again.
    pub async fn add_shard<M: Machine>(&self, id: ShardId) -> Result<RaftGroup<M>, StartError> {
        let log = ShardLog::open(id, Arc::clone(&self.log))
            .map_err(|error| StartError::open(id, &error))?;
        let rows = run_in_place(|| self.open_rows(id, &log, M::DENSE_KEYS))
            .map_err(|error| StartError::open(id, &error))?;
        self.open_shard(id, log, rows).await
    }

    fn open_rows(
        &self,
        id: ShardId,
        log: &ShardLog,
        dense_keys: Option<DenseKeyRange>,
    ) -> io::Result<Arc<dyn RowEngine>> {
        #[cfg(feature = "simulation")]
        if let Some(disk) = crate::simulation::SimulatedDisk::at(&self.config.data_dir) {
            return disk.open_rows(id).map_err(io::Error::other);
        }
        let dir = shard_dir(&self.config.data_dir, id);
        Ok(Arc::new(RocksRows::open(&dir, self.budget.clone(), log.clone(), dense_keys)?))
    }

    /// Call this when all shards are open. It increases the start counter of the data directory in
    /// the background. Peers remember the counter, and from then on refuse older copies of the
    /// directory.
    pub fn start_serving(&self) {
        self.router.start_serving();

        let NodeMetadata { cluster_guard, store_ids, started, .. } = self.metadata.clone();
        store_ids.report_to(self.failed.clone());

        let node = self.config.node;
        let mut peers = self.config.members.clone();
        let shards = Arc::downgrade(&self.shards);
        let transport = Arc::clone(&self.transport);
        let ticker = Ticker::new(started, self.config.timers);
        let count_start = async move {
            // A directory without data may be replaced, so its counter stays 0.
            while cluster_guard.is_blank() {
                ticker.tick().await;
            }

            if let Err(error) = store_ids.count_start().await {
                tracing::warn!(%error, "cannot increase the start counter");
                return;
            }

            if let Some(shards) = shards.upgrade() {
                peers.extend(shards.nodes());
            }
            peers.remove(&node);
            announce_start(node, &peers, &*transport).await;
        };

        let closed = self.router.wait_closed();
        tercet_runtime::spawn(async move {
            tokio::select! {
                () = count_start => {}
                () = closed => {}
            }
        });
    }

    /// Requests the leadership of each shard that prefers this node as its leader, once this node
    /// has caught up. Every shard has one preferred leader, so that the leaders are spread over the
    /// nodes. Call this after [`Self::start_serving`].
    pub fn reclaim_leadership(&self) {
        for shard in self.shards.all() {
            shard.reclaim_leadership(Arc::clone(&self.shards) as Arc<dyn OutboxSink>);
        }
    }

    /// Makes the replicas that open from now on run no timers before
    /// [`RaftGroup::set_timer_source`].
    pub fn expect_timer_sources(&self) {
        self.expects_timer_sources.store(true, Ordering::Relaxed);
    }

    async fn open_shard<M: Machine>(
        &self,
        id: ShardId,
        log: ShardLog,
        rows: Arc<dyn RowEngine>,
    ) -> Result<RaftGroup<M>, StartError> {
        let setup = ShardSetup {
            id,
            node: self.config.node,
            nodes: self.config.members.clone(),
            timers: self.config.timers,
            linger: self.config.linger,
            log,
            rows,
            disk: Arc::clone(&self.disk_monitor),
            transport: Arc::clone(&self.transport),
            catch_up: Arc::clone(&self.catch_up),
            router: Arc::clone(&self.router),
            outbox_sink: Arc::clone(&self.shards) as Arc<dyn OutboxSink>,
            clock: Arc::clone(&self.clock),
            metadata: self.metadata.clone(),
            expects_timer_source: id != ShardId::DIRECTORY
                && self.expects_timer_sources.load(Ordering::Relaxed),
            failed: self.failed.clone(),
        };

        let shard: RaftGroup<M> = setup.open().await?;
        ShardControl::drain(&shard, self.is_drained());
        self.shards.open.write().insert(id, Arc::new(shard.clone()));
        Ok(shard)
    }

    /// Completes with the reason when the node has failed: a write or fsync failed, so the content
    /// of the disk is unknown, the data directory was replaced, or an essential task has panicked. The
    /// process must exit at once.
    pub async fn failed(&self) -> String {
        let mut failed = self.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await;
        // Cannot fail: `self` has the sender.
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// This node's id.
    #[must_use]
    pub const fn node(&self) -> u64 {
        self.config.node
    }

    /// The cluster time. Use it instead of the system clock.
    #[must_use]
    pub const fn clock(&self) -> &Arc<ClusterClock> {
        &self.clock
    }

    /// The links to other nodes that are in use, and are relayed or broken.
    #[must_use]
    pub fn link_faults(&self) -> Vec<LinkFault> {
        self.links.faults()
    }

    /// The nodes to which this one's forwarded calls have queued up or broken off lately.
    #[must_use]
    pub fn congested_links(&self) -> Vec<u64> {
        self.links.congested()
    }

    /// This node's zone. It is empty if the node has none.
    #[must_use]
    pub fn zone(&self) -> &str {
        &self.config.zone
    }

    /// See [`RaftNodeConfig::shards_per_unit`].
    #[must_use]
    pub const fn shards_per_unit(&self) -> u32 {
        self.config.shards_per_unit
    }

    /// The highest feature level that this process supports.
    #[must_use]
    pub const fn max_feature_level(&self) -> FeatureLevel {
        self.config.max_feature_level
    }

    /// The feature level of the cluster, which all nodes support. It may lag.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.metadata.level.current()
    }

    /// The status of every shard on this node.
    #[must_use]
    pub fn status(&self) -> Vec<ShardStatus> {
        self.shards.all().iter().map(|shard| shard.status()).collect()
    }

    /// A summary of the log's fsyncs since the process started.
    #[must_use]
    pub fn fsyncs(&self) -> FsyncSummary {
        FsyncSummary {
            p50_us: self.fsync_histogram.quantile_us(0.5),
            p99_us: self.fsync_histogram.quantile_us(0.99),
            count: self.fsync_histogram.count(),
        }
    }

    /// The calls to other nodes since the process started.
    #[must_use]
    pub fn peer_traffic(&self) -> &PeerTraffic {
        &self.peer_traffic
    }

    /// The scrub's counters since the process started.
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        let mut stats = self.scrubber.stats();
        stats.damaged += self.metadata.repairs.load(Ordering::Relaxed);
        stats
    }

    /// Starts recording recent fsyncs, for traces.
    pub fn watch_fsyncs(&self) {
        self.fsync_histogram.enable_history();
    }

    /// A handle to the log's fsync statistics. It finds individual fsyncs only after
    /// [`Self::watch_fsyncs`].
    #[must_use]
    pub fn recent_fsyncs(&self) -> Fsyncs {
        Fsyncs(Arc::clone(&self.fsync_histogram))
    }

    /// Free and total bytes of the disk with the data directory, as of the last probe. Both are 0
    /// if they are unknown.
    #[must_use]
    pub fn disk(&self) -> (u64, u64) {
        let VolumeSpace { free_bytes, total_bytes, .. } = self.disk_monitor.space();
        if total_bytes == u64::MAX { (0, 0) } else { (free_bytes, total_bytes) }
    }

    /// The health of the disk with the data directory. This does not touch the disk.
    #[must_use]
    pub fn disk_health(&self) -> DiskHealth {
        self.disk_monitor.health()
    }

    /// The ids and addresses of the nodes of the cluster: the members of all shards, or the initial
    /// members until a shard has some.
    #[must_use]
    pub fn nodes(&self) -> BTreeMap<u64, String> {
        let members = self.status().into_iter().flat_map(|status| status.members);
        let nodes: BTreeMap<_, _> = members.map(|member| (member.node, member.address)).collect();
        if nodes.is_empty() { self.config.members.clone() } else { nodes }
    }

    /// Whether `node` is a member of any shard now. A node certificate alone does not show that.
    #[must_use]
    pub fn is_member(&self, node: u64) -> bool {
        self.router.is_member(node, ShardId::DIRECTORY)
    }

    /// The time since the node was opened.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.metadata.started.elapsed()
    }

    /// The applied index of a shard, and the hash of all its rows at that index. Fails with
    /// `NotOpen` if this node has no replica of the shard, as the other operations on one shard do.
    pub fn state_hash(&self, id: ShardId) -> Result<(u64, Bytes), ShardError> {
        self.shards.find(id)?.state_hash()
    }

    /// Begins to transfer the leadership of a shard to `to`, or to the voter with the longest log
    /// among those that answer and are not drained. It does not wait for the election, so `Ok` does
    /// not mean that the other node leads.
    ///
    /// # Errors
    /// `NotLeader` unless this node leads. `NoSuccessor`, `NotVoter`, `SickDisk` or `Member` if the
    /// target cannot take over.
    pub async fn transfer_leader(&self, id: ShardId, to: Option<u64>) -> Result<(), ShardError> {
        self.shards.find(id)?.transfer_leader(to).await
    }

    /// Changes the members of a shard that this node leads.
    ///
    /// # Errors
    /// After `Unknown` the change may have happened. After any other error it has not.
    pub async fn change_member(
        &self,
        id: ShardId,
        change: MemberChange,
    ) -> Result<(), MemberError> {
        let shard = match self.shards.find(id) {
            Ok(shard) => shard,
            // The shard exists, but has no replica on this node.
            Err(_) if id.0 <= self.shard_count() => return Err(MemberError::NotLeader),
            Err(error) => return Err(MemberError::Invalid(error.to_string())),
        };

        shard.change_member(change).await
    }

    /// The cluster id, which is 0 until this node has joined a cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.metadata.cluster_guard.own().number()
    }

    /// Whether an operator has drained this node, so that it leads no shard.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::SeqCst)
    }

    /// Drains or undrains this node. A drained node transfers all its leaderships and takes no new
    /// ones, even after a restart. It keeps a leadership for which it finds no successor, and tries
    /// again later. An undrained node takes back the shards that prefer it as their leader.
    ///
    /// # Errors
    /// Fails if the change cannot be stored durably. The running replicas are then unchanged, but
    /// the next start may see either state, so repeat the call.
    pub async fn drain(&self, is_drained: bool) -> Result<(), io::Error> {
        if is_drained {
            create_marker(&self.config.data_dir, DRAINED)?;
        } else {
            remove_marker(&self.config.data_dir, DRAINED)?;
        }
        let was_drained = self.is_drained.swap(is_drained, Ordering::SeqCst);

        let shards = self.shards.all();
        for shard in &shards {
            shard.drain(is_drained);
        }

        if is_drained {
            let transfers =
                shards.iter().map(|shard| transfer_and_wait(&**shard, DRAIN_TRANSFER_TIMEOUT));
            join_all(transfers).await;
        } else if was_drained {
            self.reclaim_leadership();
        }
        Ok(())
    }

    /// Exports a shard for a backup. If `at` is given, the shard must be at that index, and the
    /// first part of the export confirms this. `known_chunks` lists the ids of the
    /// chunks that the receiver already has. Their bytes are not sent.
    ///
    /// # Errors
    /// `NotOpen` if this node has no replica of the shard. All later errors arrive in the stream.
    pub fn export(
        &self,
        id: ShardId,
        at: Option<u64>,
        known_chunks: Vec<Bytes>,
    ) -> Result<ExportStream, ShardError> {
        Ok(self.shards.find(id)?.export(at, known_chunks))
    }

    /// As [`Self::export`], without the files: the last part has the hash of all rows.
    ///
    /// Errors: `NotOpen` if this node has no replica of the shard. Later ones arrive in the stream.
    pub fn export_hash(&self, id: ShardId, at: Option<u64>) -> Result<ExportStream, ShardError> {
        Ok(self.shards.find(id)?.export_hash(at))
    }

    /// Pauses the writes of a shard that this node leads, until [`Self::resume_writes`] or for
    /// `at_most`. Returns the shard's last index.
    ///
    /// # Errors
    /// `Busy` if the entries in flight do not finish within `at_most`. `Read` or `NoMajority` if no
    /// majority confirms this node's leadership. Writes are not paused then.
    pub async fn pause_writes(&self, id: ShardId, at_most: Duration) -> Result<u64, ShardError> {
        self.shards.find(id)?.pause_writes(at_most).await
    }

    /// Ends a write pause, and returns the shard's last index before that. The pause was
    /// uninterrupted only if this is the index that [`Self::pause_writes`] returned.
    ///
    /// # Errors
    /// `Read` or `NoMajority` if no majority confirms this node's leadership. The pause ends
    /// anyway.
    pub async fn resume_writes(&self, id: ShardId) -> Result<u64, ShardError> {
        self.shards.find(id)?.resume_writes().await
    }

    /// Sets the handler of calls that other nodes forward to this one.
    pub fn set_forwarded_call_handler(&self, handler: Arc<dyn ForwardedCallHandler>) {
        self.router.set_forwarded_call_handler(handler);
    }

    /// Runs a call on another node. After the error `Unreachable` the call has not run. After
    /// `Broken` it may have run.
    pub async fn forward_call(
        &self,
        to: &Leader,
        payload: Bytes,
        within: Duration,
    ) -> Result<Bytes, TransportError> {
        self.transport.register_peer(to.node, &to.address);
        let level = self.feature_level();
        let payload = Request::ForwardedCall { level, payload }.encode(ShardId::DIRECTORY);
        call(&*self.transport, ConnectionClass::ForwardedCall, &to.address, payload, within).await
    }

    /// The address of a shard's leader, if it is known and this node is a member.
    #[must_use]
    pub fn leader_address(&self, id: ShardId) -> Option<String> {
        let status = self.shards.find(id).ok()?.status();
        let leader =
            status.members.into_iter().find(|member| Some(member.node) == status.leader)?;
        Some(leader.address)
    }

    /// Flushes the rows of a shard and purges its log, except for the newest `kept_entries`. This
    /// also happens automatically. A follower that needs older entries gets a snapshot.
    ///
    /// # Errors
    /// `FlushTimeout` if the rows are not flushed within a minute, and `Raft` if the replica has
    /// stopped.
    pub async fn flush(&self, id: ShardId, kept_entries: u64) -> Result<(), ShardError> {
        self.shards.find(id)?.flush(kept_entries).await
    }

    /// Transfers all leaderships. Waits at most 250 ms, since the other nodes may be stopping too.
    pub async fn transfer_leaderships(&self) {
        let shards = self.shards.all();
        join_all(shards.iter().map(|shard| transfer_and_wait(&**shard, TRANSFER_TIMEOUT))).await;
    }

    /// Transfers all leaderships, then stops the shards. Waits at most one second for the shards.
    pub async fn stop(&self) {
        self.scrubber.stop().await;
        self.transfer_leaderships().await;
        if let Ok(mut is_stopping) = timeout(SHUTDOWN_TIMEOUT, self.is_stopping.write()).await {
            *is_stopping = true;
        }

        let shards = self.shards.all();
        join_all(shards.iter().map(|shard| async {
            if timeout(SHUTDOWN_TIMEOUT, shard.shutdown()).await.is_err() {
                tracing::warn!("a shard did not stop within {SHUTDOWN_TIMEOUT:?}");
            }
        }))
        .await;

        self.router.close();
        self.shards.open.write().clear();
    }
}

impl Drop for RaftNode {
    /// Stops all writes of the store id file, because another process may lock the data directory
    /// as soon as this node is dropped.
    fn drop(&mut self) {
        self.metadata.store_ids.close();
    }
}

fn start_scrubber(
    config: &RaftNodeConfig,
    log: &Arc<dyn LogEngine>,
    shards: &Arc<Shards>,
) -> Scrubber {
    let shards = Arc::downgrade(shards);
    Scrubber::start(ScrubConfig {
        log: Arc::downgrade(log),
        shards: Box::new(move || shards.upgrade().map_or_else(Vec::new, |shards| shards.all())),
        schedule: config.scrub,
        wall: Arc::clone(&config.wall),
    })
}

/// Tells `links` how to list the other nodes, and starts the task that watches the links to them.
fn start_link_monitor(
    config: &RaftNodeConfig,
    links: &Arc<Links>,
    shards: &Arc<Shards>,
    ticker: Ticker,
) {
    let node = config.node;
    let weak_shards = Arc::downgrade(shards);
    let configured = config.members.clone();
    links.set_peers(Box::new(move || peers_of(node, &weak_shards, &configured)));

    let weak_shards = Arc::downgrade(shards);
    let configured = config.members.clone();
    let list_members = move || member_addresses(&weak_shards, &configured);
    tercet_runtime::spawn_restarting("link monitor", Arc::downgrade(links), move |links| {
        monitor_links(links, ticker, list_members.clone())
    });
}

/// The other nodes of the cluster: those in the directory, or else those of the configuration.
fn peers_of(
    node: u64,
    shards: &Weak<Shards>,
    configured: &BTreeMap<u64, String>,
) -> BTreeMap<u64, String> {
    let listed = shards.upgrade().map(|shards| shards.nodes()).filter(|nodes| !nodes.is_empty());
    let mut peers = listed.unwrap_or_else(|| configured.clone());
    peers.remove(&node);
    peers
}

/// The addresses of the configuration, and of the members of all shards on this node.
fn member_addresses(shards: &Weak<Shards>, configured: &BTreeMap<u64, String>) -> BTreeSet<String> {
    let replicas = shards.upgrade().map(|shards| shards.all()).unwrap_or_default();
    let members = replicas.iter().flat_map(|replica| replica.status().members);
    members.map(|member| member.address).chain(configured.values().cloned()).collect()
}

fn open_log(
    volume: &Volume,
    data_dir: &Path,
    fsyncs: &Arc<FsyncHistogram>,
) -> Result<Arc<dyn LogEngine>, StartError> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = crate::simulation::SimulatedDisk::at(data_dir) {
        return Ok(disk.open_log()?);
    }
    let log = SegmentLog::open_on(volume.clone(), &data_dir.join(LOG), Arc::clone(fsyncs));
    Ok(Arc::new(log.map_err(StartError::log)?))
}

/// Sends the new start counter to all peers. Followers exchange no other messages, but need each
/// other's counters to detect an old data directory after the leader is lost. A peer that is down
/// gets the counter when it starts.
async fn announce_start(node: u64, peers: &BTreeMap<u64, String>, transport: &dyn Transport) {
    let calls = peers.iter().map(|(peer, address)| {
        transport.register_peer(*peer, address);
        let hello = Request::Hello { node }.encode(ShardId::DIRECTORY);
        call(transport, ConnectionClass::Control, address, hello, ANNOUNCE_TIMEOUT)
    });
    join_all(calls).await;
}

/// Transfers the leadership, and waits for the new leader.
async fn transfer_and_wait(shard: &dyn ShardControl, within: Duration) {
    let transferred = async {
        if shard.transfer_leader(None).await.is_err() {
            return;
        }

        loop {
            let status = shard.status();
            if status.role != Role::Leader && status.leader.is_some() {
                return;
            }
            sleep(TRANSFER_POLL_INTERVAL).await;
        }
    };

    if timeout(within, transferred).await.is_err() {
        tracing::info!("the leader transfer did not finish; an election will follow");
    }
}
