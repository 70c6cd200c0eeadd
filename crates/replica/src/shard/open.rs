//! Opens a shard: loads its state, runs the rejoin check, and starts Raft and the background tasks.
//!
//! The rejoin check verifies with the peers that this node has not lost entries that it
//! acknowledged (see `rejoin_check`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::impls::BasicNode;
use openraft::{Config as RaftConfig, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tercet_machine::placement::{Candidate, directory_voters};
use tercet_machine::{Machine, ShardId};
use tercet_runtime::run_in_place;
use tokio::sync::{Semaphore, mpsc, watch};

use super::handle::{RaftGroup, ShardInner};
use super::health::{self, HealthState};
use super::leadership::Leadership;
use super::membership::MemberError;
use super::outbox_relay::{OutboxBackoffs, OutboxSink};
use super::proposer::Proposer;
use super::rejoin_check::HelloResult;
use super::repair::PeerLogReader;
use super::rpc_handler::RpcHandler;
use super::write_pause::InFlightSlots;
use super::{
    fast_failover, feature_level, halt, heartbeat, maintenance, outbox_relay, recovery, removal,
    repair, restart, role_watch,
};
use crate::clock::MachineClock;
use crate::cluster_clock::ClusterClock;
use crate::cluster_id::ClusterId;
use crate::disk_monitor::DiskMonitor;
use crate::errors::StartError;
use crate::identity::NodeMetadata;
use crate::limits::{MAX_PROPOSALS_WAITING, MAX_PROPOSALS_WAITING_BYTES};
use crate::log::ShardLog;
use crate::net::{CatchUpThrottle, LogRetention, Peers, ShardRouter, Transport};
use crate::raft_types::Config;
use crate::rng;
use crate::state::{AppliedState, Applier, ApplyLoop, RowEngine};
use crate::ticker::Ticker;
use crate::timers::RaftTimers;

/// The pause before each attempt to initialize a new shard.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(100);
/// How long a placed shard waits for all its first members.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything that is needed to open a shard.
pub(crate) struct ShardSetup {
    pub id: ShardId,
    pub node: u64,
    /// The nodes that this one was started with.
    pub nodes: BTreeMap<u64, String>,
    pub timers: RaftTimers,
    /// How long a command waits for others to share its log entry.
    pub linger: Duration,
    pub log: ShardLog,
    pub rows: Arc<dyn RowEngine>,
    pub disk: Arc<DiskMonitor>,
    pub transport: Arc<dyn Transport>,
    pub catch_up: Arc<CatchUpThrottle>,
    pub router: Arc<ShardRouter>,
    pub outbox_sink: Arc<dyn OutboxSink>,
    pub clock: Arc<ClusterClock>,
    pub metadata: NodeMetadata,
    /// No timer runs before [`RaftGroup::set_timer_source`].
    pub expects_timer_source: bool,
    /// Receives the reason if the replica fails.
    pub failed: watch::Sender<Option<String>>,
}

impl ShardSetup {
    /// Fails if the log or the rows are damaged, or the rejoin check fails.
    pub(crate) async fn open<M: Machine>(self) -> Result<RaftGroup<M>, StartError> {
        let log = self.log.clone();
        let log_state = log.state();
        let purged_index = log_state.purged.as_ref().map_or(0, |id| id.index);
        let state = self.load_state::<M>(purged_index)?;

        let last_index = log_state.last.as_ref().map(|id| id.index);
        let is_blank = log_state.last.is_none() && log_state.vote.is_none();
        // A node that was down while a shard was added is a blank voter. The directory shows that
        // it has lost nothing.
        self.check_rejoin(last_index, is_blank && !self.outbox_sink.is_placed(self.id)).await?;

        log.set_remote_log(Arc::new(PeerLogReader {
            id: self.id,
            node: self.node,
            state: Arc::downgrade(&state),
            seed_nodes: self.nodes.clone(),
            transport: Arc::clone(&self.transport),
        }));
        let leadership =
            Arc::new(Leadership::new(self.id, self.node, self.timers, self.failed.clone()));
        let raft =
            self.start_raft(Arc::clone(&state) as Arc<dyn Applier>, &log, &leadership).await?;
        let (shard, proposer) = self.build_group(raft, state, log, leadership);

        self.router.add(self.id, Arc::new(RpcHandler::new(shard.clone())));
        let mut tasks = vec![tercet_runtime::spawn(proposer.run(shard.clone()))];
        tasks.extend(self.spawn_tasks(&shard));
        // A replica that was deleted keeps its vote, and must not initialize the shard again.
        let has_only_voted = last_index.is_none() && log_state.cleared.is_none();
        if is_blank || (has_only_voted && self.outbox_sink.is_placed(self.id)) {
            let setup = Arc::new(self);
            tasks.push(restart::spawn(&shard, "bootstrap", move |shard| {
                Arc::clone(&setup).bootstrap(shard)
            }));
        }

        *shard.0.tasks.lock() = tasks;
        Ok(shard)
    }

    /// Loads the state machine from the rows. `purged_index` is the last entry that the log has
    /// dropped.
    fn load_state<M: Machine>(
        &self,
        purged_index: u64,
    ) -> Result<Arc<AppliedState<M>>, StartError> {
        let state = run_in_place(|| {
            AppliedState::<M>::load(self.id, Arc::clone(&self.rows), self.metadata.clone())
        })
        .map_err(|error| StartError::load(self.id, &error))?;

        // Rows from a backup or a snapshot can have a higher feature level than the identity file
        // of the data directory records, so the file is updated.
        self.metadata.adopt_level(state.feature_level())?;
        state.relocated_index.store(purged_index, Ordering::Relaxed);
        self.clock.observe_epoch(state.read_host().time_epoch());
        Ok(Arc::new(state))
    }

    /// Builds the shard's handle, and the proposer that serves it. The caller starts its tasks.
    fn build_group<M: Machine>(
        &self,
        raft: Raft<Config, ApplyLoop>,
        state: Arc<AppliedState<M>>,
        log: ShardLog,
        leadership: Arc<Leadership>,
    ) -> (RaftGroup<M>, Proposer) {
        let clock = Arc::new(MachineClock::new(Arc::clone(&self.clock)));
        let (proposals, proposal_receiver) = mpsc::channel(MAX_PROPOSALS_WAITING);
        let in_flight = InFlightSlots::default();
        let proposer = Proposer {
            raft: raft.clone(),
            clock: Arc::clone(&clock),
            leadership: Arc::clone(&leadership),
            state: Arc::clone(&state) as Arc<dyn Applier>,
            proposals: proposal_receiver,
            pending: VecDeque::new(),
            in_flight: in_flight.clone(),
        };

        let shard = RaftGroup(Arc::new(ShardInner {
            id: self.id,
            node: self.node,
            role_watch: role_watch::start(&raft),
            raft,
            state,
            log,
            clock,
            leadership,
            health: HealthState::new(Arc::clone(&self.disk), self.timers),
            ticker: Ticker::new(self.metadata.started, self.timers),
            transport: Arc::clone(&self.transport),
            proposals,
            linger: self.linger,
            in_flight,
            waiting_bytes: Arc::new(Semaphore::new(MAX_PROPOSALS_WAITING_BYTES)),
            closed: watch::Sender::new(false),
            outbox_backoffs: OutboxBackoffs::default(),
            snapshot_send_permit: Arc::new(Semaphore::new(1)),
            snapshot_error: Mutex::default(),
            tasks: Mutex::default(),
            timer_source: std::sync::OnceLock::new(),
            expects_timer_source: self.expects_timer_source,
        }));
        (shard, proposer)
    }

    fn spawn_tasks<M: Machine>(&self, shard: &RaftGroup<M>) -> [tokio::task::JoinHandle<()>; 9] {
        let is_placed = self.outbox_sink.is_placed(self.id);
        let relay_sink = Arc::clone(&self.outbox_sink);
        let removal_sink = Arc::clone(&self.outbox_sink);
        let nodes = self.nodes.clone();
        [
            restart::spawn(shard, "heartbeat", heartbeat::run),
            restart::spawn(shard, "health", health::run),
            // This task restarts itself.
            tercet_runtime::spawn(maintenance::run(shard.clone())),
            restart::spawn(shard, "fast failover", fast_failover::run),
            restart::spawn(shard, "repair", repair::run),
            restart::spawn(shard, "feature level", move |shard| {
                feature_level::run(shard, is_placed)
            }),
            restart::spawn(shard, "halt", halt::run),
            restart::spawn(shard, "outbox relay", move |shard| {
                outbox_relay::run(shard, Arc::clone(&relay_sink))
            }),
            restart::spawn(shard, "removal", move |shard| {
                removal::run(shard, nodes.clone(), Arc::clone(&removal_sink))
            }),
        ]
    }

    /// Not generic and not `async`, so that openraft's core is compiled only once: the body of an
    /// `async fn` is compiled in every crate that awaits it.
    #[inline(never)]
    fn start_raft(
        &self,
        state: Arc<dyn Applier>,
        log: &ShardLog,
        leadership: &Leadership,
    ) -> BoxFuture<'static, Result<Raft<Config, ApplyLoop>, StartError>> {
        let peers = Peers {
            shard: self.id,
            transport: Arc::clone(&self.transport),
            last_index: log.last_index(),
            log: LogRetention {
                pins: log.pins().clone(),
                purge_limit: log.watch_purge_limit(),
                volume: self.metadata.volume.clone(),
            },
            catch_up: Arc::clone(&self.catch_up),
            heartbeat_acks: leadership.heartbeat_acks(),
            heartbeat_timeout: self.timers.response_timeout(),
        };
        let node = self.node;
        let config = self.raft_config();
        let log = log.clone();

        Box::pin(async move {
            let config = Arc::new(config?);
            let apply_loop = ApplyLoop::new(state, log.clone());
            let raft = Raft::build(node, config, peers, log, apply_loop).await;
            let raft = raft.map_err(|error| StartError::Raft(error.to_string()))?;
            raft.run();
            Ok(raft)
        })
    }

    fn raft_config(&self) -> Result<RaftConfig, StartError> {
        let config = RaftConfig {
            cluster_name: format!("shard-{}", self.id.0),
            // openraft sends no heartbeats, but uses this interval as their timeout.
            heartbeat_interval: self.timers.response_ms,
            election_timeout_min: self.timers.min_election_ms,
            election_timeout_max: self.timers.max_election_ms,
            install_snapshot_timeout: 10_000,
            max_payload_entries: 1024,
            // A follower needs a snapshot only if entries that it lacks are purged.
            replication_lag_threshold: u64::MAX / 2,
            snapshot_policy: SnapshotPolicy::Never,
            // `retention` decides what is purged.
            max_in_snapshot_log_to_keep: u64::MAX,
            // Entries are sent to followers while the leader's own fsync runs.
            broadcast_submitted_on_append: Some(true),
            // The task in `heartbeat.rs` sends the heartbeats instead of openraft.
            enable_heartbeat: false,
            enable_tick: false,
            enable_pre_vote: Some(true),
            // A restarted leader must win an election: another node may have led meanwhile.
            enable_leader_restore: Some(false),
            ..Default::default()
        };
        config.validate().map_err(|error| StartError::Raft(error.to_string()))
    }

    /// Initializes a new shard, if this node is its preferred leader (see `leader_balance`). All
    /// its first members must answer, and no node may know the shard as initialized.
    ///
    /// After [`BOOTSTRAP_TIMEOUT`], any majority of the first members initializes a placed shard.
    /// Their directories show that they have lost no data, so the shard has committed nothing.
    async fn bootstrap<M: Machine>(self: Arc<Self>, shard: RaftGroup<M>) {
        let mut pause = if self.nodes.len() == 1 { Duration::ZERO } else { BOOTSTRAP_INTERVAL };
        let opened = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(pause).await;
            pause = BOOTSTRAP_INTERVAL;
            if !shard.status().members.is_empty() || shard.0.proposals.is_closed() {
                return;
            }

            let configured = self.nodes.keys().copied().collect();
            let Some(mut first) = self.outbox_sink.first_members(self.id, configured) else {
                continue;
            };
            first.sort_unstable();

            let is_placed = self.outbox_sink.is_placed(self.id);
            let is_overdue = is_placed && opened.elapsed() > BOOTSTRAP_TIMEOUT;
            if !is_overdue && self.outbox_sink.preferred_leader(self.id, &first) != Some(self.node)
            {
                if is_placed {
                    continue;
                }
                return;
            }
            if !first.contains(&self.node) {
                return;
            }

            let (mut nodes, others): (BTreeMap<_, _>, _) =
                self.known_nodes().into_iter().partition(|(node, _)| first.contains(node));
            let mut answers = self.hello(nodes.clone()).await;
            let present = 1 + answers.iter().flat_map(|peer| &peer.hello).count();
            let required = if is_overdue { first.len() / 2 + 1 } else { first.len() };
            let is_complete = nodes.len() == first.len() && present >= required;
            if is_complete {
                answers.extend(self.hello(others).await);
            }
            if answers.iter().flat_map(|peer| &peer.hello).any(|hello| hello.is_initialized) {
                return;
            }
            if !is_complete {
                continue;
            }

            if self.id == ShardId::DIRECTORY {
                // Its leader adds the other nodes as learners.
                let voters = self.first_directory_voters(answers);
                nodes.retain(|node, _| voters.contains(node));
            }
            let members: BTreeMap<u64, BasicNode> =
                nodes.into_iter().map(|(node, addr)| (node, BasicNode { addr })).collect();

            // Without a directory several nodes initialize shards at once, and could not agree on
            // an id.
            let cluster_id = match self.id {
                ShardId::DIRECTORY => ClusterId::first(rng::random_u64()),
                _ => ClusterId::NONE,
            };
            if let Err(reason) = self.metadata.cluster_guard.adopt_first_id(cluster_id) {
                tracing::warn!(shard = self.id.0, %reason, "cannot initialize the shard");
                return;
            }

            let initialized = if is_overdue && shard.0.log.state().vote.is_some() {
                recovery::initialize_after_vote(&shard, members).await
            } else {
                let initialized = shard.0.raft.initialize(members).await;
                initialized.map_err(|error| MemberError::Unknown(error.to_string()))
            };
            match initialized {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(shard = self.id.0, %error, "cannot initialize the shard yet");
                }
            }
        }
    }

    /// Chooses the first voters of the directory, by their zones, from this node and those that
    /// have answered.
    fn first_directory_voters(&self, answers: Vec<HelloResult>) -> Vec<u64> {
        let mut candidates = vec![Candidate::empty(self.node, self.metadata.zone.to_string())];
        for peer in answers {
            if let Some(hello) = peer.hello {
                candidates.push(Candidate::empty(peer.node, hello.zone));
            }
        }

        directory_voters(&candidates)
    }
}
