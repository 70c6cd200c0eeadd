//! A node's replication: one data folder, one log, several groups.
//!
//! Must never: open a folder that another process uses, or one that is half restored or half recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use machine::{DeliveryReply, FeatureLevel, GroupId, Machine, SystemCommand};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::clock::WallClock;
use crate::cluster_epoch::ClusterEpoch;
use crate::data_dir::{
    DRAINED, LOCK, RECOVERING, RESTORING, group_dir, lock_data_dir, read_only_marker, set_marker,
};
use crate::errors::StartError;
use crate::faces::Faces;
use crate::group::{
    Addressee, Copying, Group, GroupControl, GroupSetup, GroupStatus, Leader, MemberChange,
    MemberError, Role,
};
use crate::identity::{IdentityFile, NodeMetadata};
use crate::limits::START_PATIENCE;
use crate::log::{Fsync, FsyncHistogram, GroupLog, LogEngine, SegmentLog};
use crate::net::{
    Carrier, CatchUp, ForwardedCallHandler, GrpcTransport, Lane, NodeTls, ReplicationService,
    Request, Switchboard, Transport, TransportError, call,
};
use crate::rounds::Rounds;
use crate::scrub::{ScrubConfig, ScrubSchedule, ScrubStats, Scrubber};
use crate::state::{RocksBudget, RocksRows, RowEngine, RowStoreMemory};
use crate::timers::RaftTimers;

/// A lead is handed over in a few milliseconds; after this nobody takes it.
const HAND_OVER_MAX: Duration = Duration::from_millis(250);
const HAND_OVER_LOOK_EVERY: Duration = Duration::from_millis(2);
const SHUTDOWN_MAX: Duration = Duration::from_secs(1);

/// How a node replicates.
#[derive(Clone)]
pub struct RaftNodeConfig {
    /// This node's id, never used again once its data is lost.
    pub node: u64,
    /// Where the data lies.
    pub folder: PathBuf,
    /// The nodes of the cluster as this one is told at its start, itself included: node id and address.
    pub members: BTreeMap<u64, String>,
    /// Raft's timers.
    pub timers: RaftTimers,
    /// How long a command waits for others to share its log entry. 0, the usual value, gives the lowest
    /// latency: only commands that are ready at the same time share an entry.
    pub linger: Duration,
    /// The node's wall clock.
    pub wall: WallClock,
    /// How nodes prove to each other who they are; none: they do not.
    pub tls: Option<NodeTls>,
    /// The latest format that this process knows: [`FeatureLevel::LATEST`], or less to keep the way back to an older release.
    pub known: FeatureLevel,
    /// How often and how fast the disk is looked through for damage.
    pub scrub: ScrubSchedule,
}

/// The log's last fsyncs.
#[derive(Clone, Debug)]
pub struct Fsyncs(Arc<FsyncHistogram>);

impl Fsyncs {
    /// The fsync that made an entry durable on this node. `None`: it is not, or not remembered.
    #[must_use]
    pub fn of(&self, group: GroupId, index: u64) -> Option<Fsync> {
        self.0.find(group, index)
    }

    /// The durations of all fsyncs since the process started.
    #[must_use]
    pub fn durations(&self) -> crate::FsyncDurations {
        self.0.durations()
    }
}

/// The replication of one process.
pub struct RaftNode {
    pub(crate) config: RaftNodeConfig,
    pub(crate) metadata: NodeMetadata,
    transport: Arc<dyn Transport>,
    catch_up: Arc<CatchUp>,
    switchboard: Arc<Switchboard>,
    pub(crate) log: Arc<dyn LogEngine>,
    gauge: Arc<FsyncHistogram>,
    pub(crate) budget: RocksBudget,
    groups: Arc<Groups>,
    patience: Instant,
    failed: watch::Sender<Option<String>>,
    scrubber: Scrubber,
    _lock: File,
}

#[derive(Default)]
struct Groups(RwLock<BTreeMap<GroupId, Arc<dyn GroupControl>>>);

impl Groups {
    fn find(&self, id: GroupId) -> Result<Arc<dyn GroupControl>, String> {
        let found = self.0.read().get(&id).map(Arc::clone);
        found.ok_or_else(|| format!("group {} is not served here", id.0))
    }

    fn all(&self) -> Vec<Arc<dyn GroupControl>> {
        self.0.read().values().map(Arc::clone).collect()
    }
}

impl Addressee for Groups {
    fn deliver(
        &self,
        target: GroupId,
        deliver: SystemCommand,
    ) -> BoxFuture<'_, Result<DeliveryReply, String>> {
        Box::pin(async move { self.find(target)?.deliver(target, deliver).await })
    }

    fn nodes(&self) -> BTreeMap<u64, String> {
        let members = self
            .find(GroupId::META)
            .map(|directory| directory.status().members)
            .unwrap_or_default();
        members.into_iter().map(|(node, address, _)| (node, address)).collect()
    }
}

impl RaftNode {
    /// Locks the data folder and opens the log; within a runtime, for the scrub. Errors: [`StartError`].
    pub fn open(config: RaftNodeConfig) -> Result<Self, StartError> {
        fs::create_dir_all(&config.folder)?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(config.folder.join(LOCK))?;
        let lock = lock_data_dir(lock)?;
        if config.folder.join(RECOVERING).exists() {
            return Err(StartError::HalfRecovered);
        }
        if config.folder.join(RESTORING).exists() {
            return Err(StartError::HalfRestored);
        }
        let identity = IdentityFile::open(&config.folder, config.node, config.known)?;
        let faces = Arc::new(Faces::open(&config.folder, config.node)?);
        let gauge = Arc::new(FsyncHistogram::default());
        let log = SegmentLog::open(&config.folder.join("log"), Arc::clone(&gauge))
            .map_err(StartError::log)?;
        let ancestry = Arc::new(identity.ancestry(log.is_blank()));
        let transport =
            GrpcTransport::of(config.tls.clone(), Arc::clone(&ancestry), Arc::clone(&faces));
        config.members.iter().for_each(|(node, address)| transport.meet(*node, address));
        let (log, groups): (Arc<dyn LogEngine>, Arc<Groups>) = (Arc::new(log), Arc::default());
        let (found, wall) = (Arc::downgrade(&groups), Arc::clone(&config.wall));
        let all = move || found.upgrade().map_or_else(Vec::new, |groups| groups.all());
        let scrubber = Scrubber::start(ScrubConfig {
            log: Arc::downgrade(&log),
            groups: Box::new(all),
            schedule: config.scrub,
            wall,
        });
        Ok(Self {
            switchboard: Arc::new(Switchboard::of(Arc::clone(&ancestry))),
            metadata: NodeMetadata {
                feature_level: config.known,
                record_level: identity.level_recorder(),
                ancestry,
                faces,
            },
            config,
            transport: Arc::new(transport),
            catch_up: Arc::default(),
            log,
            gauge,
            budget: RocksBudget::default(),
            groups,
            patience: Instant::now() + START_PATIENCE,
            failed: watch::Sender::new(None),
            scrubber,
            _lock: lock,
        })
    }

    /// With other memory for rows than usual; for the groups that are added from here on.
    #[must_use]
    pub fn with_row_store_memory(mut self, memory: RowStoreMemory) -> Self {
        self.budget = RocksBudget::of(memory);
        self
    }

    /// The service peers call: it must be listening before groups are added, or nodes that start wait for each other.
    #[must_use]
    pub fn service(&self) -> ReplicationService {
        let (switchboard, faces) =
            (Arc::clone(&self.switchboard), Arc::clone(&self.metadata.faces));
        ReplicationService::new(Carrier::new(switchboard, faces), self.config.tls.clone())
    }

    /// Opens a group of which all nodes are members if it does not exist yet. Errors: [`StartError`].
    pub async fn add_group<M: Machine>(&self, id: GroupId) -> Result<Group<M>, StartError> {
        self.add_group_with_members(id, self.config.members.keys().copied().collect()).await
    }

    /// Opens a group and begins to take part in it, if this node is a member; otherwise it learns who is. `founders`: the
    /// first members, if it does not exist yet, the same on every node. Errors: [`StartError`].
    pub async fn add_group_with_members<M: Machine>(
        &self,
        id: GroupId,
        founders: BTreeSet<u64>,
    ) -> Result<Group<M>, StartError> {
        let folder = group_dir(&self.config.folder, id);
        let damaged = |error| StartError::damaged(id, &error);
        let log = GroupLog::open(id, Arc::clone(&self.log)).map_err(damaged)?;
        let rows = RocksRows::open(&folder, self.budget.clone(), log.clone(), M::DENSE_KEYS)
            .map_err(damaged)?;
        self.open_group(id, founders, log, Arc::new(rows)).await
    }

    /// To be said once every group is open, within a runtime: nothing is missing in this folder, and from here on the other nodes
    /// know an older copy of it for one.
    pub fn start_serving(&self) {
        let faces = Arc::clone(&self.metadata.faces);
        faces.start_serving(self.failed.clone());
        let groups = Arc::clone(&self.groups) as Arc<dyn Addressee>;
        let rounds = Rounds {
            node: self.config.node,
            first: self.config.members.clone(),
            addressee: Arc::downgrade(&groups),
            transport: Arc::clone(&self.transport),
            ancestry: Arc::clone(&self.metadata.ancestry),
            faces,
        };
        let left = self.switchboard.left();
        tokio::spawn(async move {
            tokio::select! {
                () = rounds.go() => {}
                () = left => {}
            }
        });
    }

    /// Lets go of what this node still has of a group that it has left, and opens the group anew: blank, so that the node may
    /// join again. Its vote stays. Errors: [`StartError`]; it is to be tried again.
    pub async fn reopen_group<M: Machine>(&self, left: &Group<M>) -> Result<Group<M>, StartError> {
        let id = left.id();
        self.switchboard.remove(id);
        self.groups.0.write().remove(&id);
        let (log, rows) = left.let_go().await.map_err(|error| StartError::damaged(id, &error))?;
        tracing::info!(group = id.0, "this node has left the group, and let go of its copy");
        self.open_group(id, BTreeSet::new(), log, rows).await
    }

    async fn open_group<M: Machine>(
        &self,
        id: GroupId,
        founders: BTreeSet<u64>,
        log: GroupLog,
        rows: Arc<dyn RowEngine>,
    ) -> Result<Group<M>, StartError> {
        let setup = GroupSetup {
            id,
            node: self.config.node,
            nodes: self.config.members.clone(),
            founders,
            timers: self.config.timers,
            linger: self.config.linger,
            log,
            rows,
            transport: Arc::clone(&self.transport),
            catch_up: Arc::clone(&self.catch_up),
            switchboard: Arc::clone(&self.switchboard),
            addressee: Arc::clone(&self.groups) as Arc<dyn Addressee>,
            wall: Arc::clone(&self.config.wall),
            metadata: self.metadata.clone(),
            is_read_only: self.config.folder.join(read_only_marker(id)).exists(),
            patience: self.patience,
            failed: self.failed.clone(),
        };
        let group: Group<M> = setup.open().await?;
        GroupControl::drain(&group, self.is_drained());
        self.groups.0.write().insert(id, Arc::new(group.clone()));
        Ok(group)
    }

    /// Completes with the reason when the replica has failed for good: a write or an fsync of log or rows has failed, and
    /// what it covered may or may not be on disk; or a peer knows the node by another data folder. The process must end without
    /// another word; started again, it finds out.
    pub async fn failed(&self) -> String {
        let mut failed = self.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await;
        // The sender is here, so the wait ends with a reason.
        reason.map(|reason| reason.clone()).ok().flatten().unwrap_or_default()
    }

    /// This node's id.
    #[must_use]
    pub const fn node(&self) -> u64 {
        self.config.node
    }

    /// The latest format that this process knows.
    #[must_use]
    pub const fn known(&self) -> FeatureLevel {
        self.config.known
    }

    /// Every group of this node.
    #[must_use]
    pub fn status(&self) -> Vec<GroupStatus> {
        self.groups.0.read().values().map(|group| group.status()).collect()
    }

    /// Upper bounds of the log's fsync times at p50 and p99, in microseconds, and the number of fsyncs.
    #[must_use]
    pub fn fsyncs(&self) -> (u64, u64, u64) {
        (self.gauge.quantile_us(0.5), self.gauge.quantile_us(0.99), self.gauge.count())
    }

    /// What was scrubbed since the process started.
    #[must_use]
    pub fn scrubbed(&self) -> ScrubStats {
        self.scrubber.stats()
    }

    /// From here on the log's last fsyncs are remembered, for whoever follows single entries to the disk.
    pub fn watch_fsyncs(&self) {
        self.gauge.watch();
    }

    /// The log's last fsyncs; without [`Self::watch_fsyncs`] none is remembered.
    #[must_use]
    pub fn recent_fsyncs(&self) -> Fsyncs {
        Fsyncs(Arc::clone(&self.gauge))
    }

    /// Bytes free, and bytes in all, of the disk the data lies on. 0 where the system does not say.
    #[must_use]
    pub fn disk(&self) -> (u64, u64) {
        let stat = rustix::fs::statvfs(&self.config.folder);
        stat.map_or((0, 0), |stat| (stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
    }

    /// The hash over all rows of a group, and the index it stands for. Errors: text.
    pub fn state_hash(&self, id: GroupId) -> Result<(u64, Bytes), String> {
        self.groups.find(id)?.state_hash()
    }

    /// Hands the lead of a group to `to`, or to the follower that is furthest. Errors: text.
    pub async fn transfer_leader(&self, id: GroupId, to: Option<u64>) -> Result<(), String> {
        self.groups.find(id)?.transfer_leader(to).await
    }

    /// Changes the members of a group that this node leads. Errors: [`MemberError`].
    pub async fn change_member(
        &self,
        id: GroupId,
        change: MemberChange,
    ) -> Result<(), MemberError> {
        let group = self.groups.find(id).map_err(MemberError::Limit)?;
        group.change_member(change).await
    }

    /// Skips the entry at which a group is parked that this node leads. Every member skips it. Errors: [`MemberError`].
    pub async fn skip_entry(&self, id: GroupId, index: u64) -> Result<(), MemberError> {
        let group = self.groups.find(id).map_err(MemberError::Limit)?;
        group.skip_entry(index).await
    }

    /// The cluster that this node belongs to, in words: which recovery it goes back to. `None`: to none.
    #[must_use]
    pub fn cluster_epoch(&self) -> Option<String> {
        let cluster_epoch = self.metadata.ancestry.own();
        (cluster_epoch != ClusterEpoch::NONE).then(|| cluster_epoch.to_string())
    }

    /// Lets a group that was recovered take commands again, after restarts too: it has been found right. Errors: text.
    pub fn clear_read_only(&self, id: GroupId) -> Result<(), String> {
        let group = self.groups.find(id)?;
        set_marker(&self.config.folder, &read_only_marker(id), false)
            .map_err(|error| error.to_string())?;
        group.clear_read_only();
        Ok(())
    }

    /// Whether this node leads nothing, by an operator's wish.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.config.folder.join(DRAINED).exists()
    }

    /// Gives every lead away and takes none from now on, after restarts too; or may lead again. Errors: the wish cannot be
    /// kept on the disk, and nothing was changed.
    pub async fn drain(&self, is_drained: bool) -> Result<(), std::io::Error> {
        set_marker(&self.config.folder, DRAINED, is_drained)?;
        let groups = self.groups.all();
        groups.iter().for_each(|group| group.drain(is_drained));
        if is_drained {
            join_all(groups.iter().map(|group| hand_over(&**group))).await;
        }
        Ok(())
    }

    /// Copies a group at one index: that one, if `at` names it, which the first part then says. Pieces in `known`, by their
    /// SHA-256, are named and not sent. Errors: text; the group is not served here.
    pub fn copy(&self, id: GroupId, at: Option<u64>, known: Vec<Bytes>) -> Result<Copying, String> {
        Ok(self.groups.find(id)?.copy(at, known))
    }

    /// The hash over all rows of a group at one index, in the parts of a copy without files: the first one says that the group
    /// stands at the index that `at` names, the last one is the hash. Errors: as [`Self::copy`].
    pub fn hash(&self, id: GroupId, at: Option<u64>) -> Result<Copying, String> {
        Ok(self.groups.find(id)?.hash(at))
    }

    /// Lets a group that this node leads stand still, until [`Self::resume_writes`] or for so long at most. Returns the index at which
    /// it stands. Errors: text.
    pub async fn pause_writes(&self, id: GroupId, at_most: Duration) -> Result<u64, String> {
        self.groups.find(id)?.pause_writes(at_most).await
    }

    /// Ends a standstill. Returns the index at which the group stood until now: nothing has happened if it is the same.
    /// Errors: text; nobody knows what has.
    pub async fn resume_writes(&self, id: GroupId) -> Result<u64, String> {
        self.groups.find(id)?.resume_writes().await
    }

    /// Names who runs the errands that other nodes send here.
    pub fn set_forwarded_call_handler(&self, errands: Arc<dyn ForwardedCallHandler>) {
        self.switchboard.set_forwarded_call_handler(errands);
    }

    /// Has an errand run by another node. Errors: `Unreachable`, it surely was not; `Broken`, nobody knows, or it failed.
    pub async fn forward_call(
        &self,
        to: &Leader,
        errand: Bytes,
        within: Duration,
    ) -> Result<Bytes, TransportError> {
        self.transport.meet(to.node, &to.address);
        let errand = Request::Errand { errand }.encode(GroupId::META);
        call(&*self.transport, Lane::Errand, &to.address, errand, within).await
    }

    /// Flushes the rows of a group to disk and lets its log go, but for the newest `kept` entries: what happens by itself
    /// when enough was applied. A follower that needs older entries is sent the rows. Errors: text.
    pub async fn flush(&self, id: GroupId, kept: u64) -> Result<(), String> {
        self.groups.find(id)?.flush(kept).await
    }

    /// A clean stop: hands every lead to another node, then stops the groups. Takes a quarter of a second at most if
    /// nobody is there to take over (all nodes may be stopping), and a second more for a group that does not stop.
    pub async fn stop(&self) {
        self.scrubber.stop().await;
        let groups = self.groups.all();
        join_all(groups.iter().map(|group| hand_over(&**group))).await;
        join_all(groups.iter().map(|group| async {
            if timeout(SHUTDOWN_MAX, group.shutdown()).await.is_err() {
                tracing::warn!("a group did not stop within {SHUTDOWN_MAX:?}");
            }
        }))
        .await;
        self.switchboard.close();
        self.groups.0.write().clear();
    }
}

impl Drop for RaftNode {
    /// The folder may be another process's at once.
    fn drop(&mut self) {
        self.metadata.faces.close();
    }
}

/// Hands a lead over and waits until another node has it. Who takes over may be stopping, too: then nobody has it.
async fn hand_over(group: &dyn GroupControl) {
    let handed_over = async {
        if group.transfer_leader(None).await.is_ok() {
            loop {
                let status = group.status();
                if status.role != Role::Leader && status.leader.is_some() {
                    return;
                }
                sleep(HAND_OVER_LOOK_EVERY).await;
            }
        }
    };
    if timeout(HAND_OVER_MAX, handed_over).await.is_err() {
        tracing::info!("a lead is left to an election");
    }
}
