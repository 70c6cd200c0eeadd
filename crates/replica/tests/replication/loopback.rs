//! Three real nodes in one process: RocksDB in a temporary directory, gRPC on free loopback ports,
//! the real clock. Each node has its own runtime, so that it can be killed with all its
//! connections, or paused.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use tempfile::TempDir;
use tercet_machine::{FeatureLevel, RequestId, ShardId};
use tercet_replica::{
    Applied, ProposeError, RaftGroup, RaftNode, RaftNodeConfig, RaftTimers, Replicas,
    ScrubSchedule, StartError, Volume, system_wall_clock,
};
use tercet_wait::Wait;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::TcpListenerStream;

use crate::register::{Command, Register, RegisterReply, thread_name};

/// Upper bound of every wait.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// How long a node that stops may write its last responses.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// The calls and streams that the nodes of this process have received.
pub(crate) static CALLS: AtomicU64 = AtomicU64::new(0);

/// Threads of a node's runtime.
const NODE_THREADS: usize = 2;

pub(crate) struct RunningNode {
    pub replica: Arc<RaftNode>,
    /// The replicas that the directory has placed on this node, if the cluster has a directory.
    pub hosted: Option<Replicas<Register>>,
    pub shards: BTreeMap<ShardId, RaftGroup<Register>>,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    runtime: NodeRuntime,
}

/// A runtime that can be dropped in async code. Its tasks end shortly after the drop.
struct NodeRuntime(Option<Runtime>);

impl NodeRuntime {
    fn start(node: u64, threads: &NodeThreads) -> Self {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(NODE_THREADS).thread_name(thread_name(node));
        let (started, stopped) = (Arc::clone(&threads.0), Arc::clone(&threads.0));
        builder.on_thread_start(move || _ = started.fetch_add(1, Ordering::SeqCst));
        builder.on_thread_stop(move || _ = stopped.fetch_sub(1, Ordering::SeqCst));
        let runtime = builder.enable_all().build();
        Self(Some(runtime.expect("a runtime starts")))
    }

    /// Waits until all tasks are dropped. The last one closes the log, whose writer may still
    /// delete segments.
    async fn end(mut self) {
        let runtime = self.0.take().expect("the runtime exists until the drop");
        let ended = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(DEADLINE));
        ended.await.expect("the runtime ends");
    }

    fn handle(&self) -> Handle {
        self.0
            .as_ref()
            .map(|runtime| runtime.handle().clone())
            .expect("the runtime exists until the drop")
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Counts the threads of all nodes. Its drop waits for them, because RocksDB aborts a process that
/// exits while another thread closes a database.
#[derive(Default)]
struct NodeThreads(Arc<AtomicU64>);

impl Drop for NodeThreads {
    fn drop(&mut self) {
        let deadline = Instant::now() + DEADLINE;
        while self.0.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Dropping this resumes the paused node.
pub(crate) struct PauseGuard(
    #[expect(dead_code, reason = "held for its drop")] std::sync::mpsc::Sender<()>,
);

/// Three nodes, some of which may be down.
pub(crate) struct LoopbackCluster {
    /// The feature level that each node supports from its next start on.
    supported_levels: BTreeMap<u64, FeatureLevel>,
    members: BTreeMap<u64, String>,
    /// How each node scrubs from its next start on.
    pub scrub: ScrubSchedule,
    /// Simulated volumes, which nodes use from their next start on.
    pub volumes: BTreeMap<u64, Volume>,
    pub shards: Vec<ShardId>,
    /// The first units, of two shards each, if the cluster has a directory.
    units: Option<u32>,
    pub nodes: BTreeMap<u64, RunningNode>,
    /// This comes after `nodes`, so that it is dropped after them.
    threads: NodeThreads,
    /// This is dropped last. A database that closes without its folder blocks the flush thread of
    /// all tests for a second.
    directory: TempDir,
}

/// Polls until `poll` returns a value. Panics after [`DEADLINE`].
pub(crate) async fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let wait = Wait::up_to(DEADLINE).every(Duration::from_millis(5));
    loop {
        if let Some(value) = poll() {
            return value;
        }
        wait.sleep(format!("waiting until {what}")).await;
    }
}

/// A body of 1,000 bytes that depends on `number`, so that a test can find it in a file.
pub(crate) fn body(number: u64) -> Bytes {
    Bytes::from(vec![u8::try_from(number % 251).expect("the remainder fits a byte"); 1000])
}

/// A write without a body.
pub(crate) fn write(client: u32, number: u64) -> Command {
    Command::Write { client, number, body: Bytes::new() }
}

/// Binds a node's port. A killed or rejected node releases it with a short delay.
async fn bind_when_free(address: SocketAddr) -> TcpListener {
    let deadline = Instant::now() + DEADLINE;
    loop {
        match TcpListener::bind(address).await {
            Err(error)
                if error.kind() == std::io::ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            bound => return bound.expect("the node's port is free again"),
        }
    }
}

/// A node, its hosted and its fixed shards, the sender that stops its server, and the server's
/// task.
type OpenedNode = (
    Arc<RaftNode>,
    Option<Replicas<Register>>,
    BTreeMap<ShardId, RaftGroup<Register>>,
    oneshot::Sender<()>,
    JoinHandle<()>,
);

async fn open(
    volume: Volume,
    config: RaftNodeConfig,
    ids: Vec<ShardId>,
    units: Option<u32>,
    listener: std::net::TcpListener,
) -> Result<OpenedNode, StartError> {
    let replica = Arc::new(RaftNode::open_on(volume, config)?);
    let (stop, stop_signal) = oneshot::channel::<()>();
    let server = tonic::transport::Server::builder()
        .trace_fn(|_| {
            CALLS.fetch_add(1, Ordering::Relaxed);
            tracing::Span::none()
        })
        .add_service(replica.service());
    let shutdown = async move {
        // A dropped sender also means stop.
        let _ = stop_signal.await;
    };
    let listener = TcpListener::from_std(listener).expect("the listener is non-blocking");
    let incoming = TcpListenerStream::new(listener).inspect(|socket| {
        let result = socket.as_ref().map_or(Ok(()), |socket| socket.set_nodelay(true));
        result.expect("TCP_NODELAY can be set");
    });
    let server = server.serve_with_incoming_shutdown(incoming, shutdown);
    let server =
        tokio::spawn(async move { server.await.expect("the server stops without an error") });
    let mut shards = BTreeMap::new();
    for id in ids {
        match replica.add_shard::<Register>(id).await {
            Ok(shard) => shards.insert(id, shard),
            Err(error) => {
                replica.stop().await;
                return Err(error);
            }
        };
    }
    let mut hosted = None;
    if let Some(units) = units {
        shards.insert(ShardId::DIRECTORY, replica.open_directory(units, 3).await?);
        hosted = Some(replica.host_shards(|_| true).await?);
    }
    replica.start_serving();
    Ok((replica, hosted, shards, stop, server))
}

impl LoopbackCluster {
    /// Starts three nodes with `shards` shards.
    pub(crate) async fn start(shards: u32) -> Self {
        Self::start_at_level(shards, FeatureLevel::LATEST).await
    }

    /// Like [`Self::start`], with a release that supports feature levels up to `level`.
    pub(crate) async fn start_at_level(shards: u32, level: FeatureLevel) -> Self {
        Self::start_nodes(3, shards, None, level).await
    }

    /// Starts nodes with a directory that lists `units` units. Nodes 1 and 2 are in one zone, 3 and
    /// 4 in the next, and so on.
    pub(crate) async fn start_with_directory(nodes: u64, units: u32) -> Self {
        let cluster = Self::start_nodes(nodes, 0, Some(units), FeatureLevel::LATEST).await;
        let is_ready = |node: &RunningNode| node.replica.not_ready_reasons().is_empty();
        wait_for("all nodes are ready", || cluster.nodes.values().all(is_ready).then_some(()))
            .await;
        cluster
    }

    async fn start_nodes(nodes: u64, shards: u32, units: Option<u32>, level: FeatureLevel) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Fails if another test in this process has already set the subscriber.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let directory =
            tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
        let mut listeners = BTreeMap::new();
        for node in 1..=nodes {
            listeners.insert(node, TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        }
        let address =
            |listener: &TcpListener| listener.local_addr().expect("a bound address").to_string();
        let members = listeners.iter().map(|(node, listener)| (*node, address(listener))).collect();
        let shards = (1..=shards).map(ShardId).collect();
        let supported_levels = (1..=nodes).map(|node| (node, level)).collect();
        let mut cluster = Self {
            directory,
            supported_levels,
            members,
            scrub: ScrubSchedule::default(),
            volumes: BTreeMap::new(),
            shards,
            units,
            nodes: BTreeMap::new(),
            threads: NodeThreads::default(),
        };
        let starts = listeners
            .into_iter()
            .map(|(node, listener)| cluster.start_node(node, listener))
            .collect::<Vec<_>>();
        for (node, start) in (1..).zip(futures::future::join_all(starts).await) {
            cluster.nodes.insert(node, start.expect("a new node starts"));
        }
        cluster
    }

    fn start_node(
        &self,
        node: u64,
        listener: TcpListener,
    ) -> impl Future<Output = Result<RunningNode, StartError>> + use<> {
        let config = RaftNodeConfig {
            node,
            data_dir: self.directory.path().join(node.to_string()),
            members: self.members.clone(),
            timers: RaftTimers::default(),
            linger: Duration::ZERO,
            wall: system_wall_clock(),
            tls: None,
            max_feature_level: self
                .supported_levels
                .get(&node)
                .copied()
                .unwrap_or(FeatureLevel::LATEST),
            scrub: self.scrub,
            zone: format!("z{}", node.div_ceil(2)),
            shards_per_unit: 2,
            has_follower_reads: false,
        };
        let volume = self.volumes.get(&node).cloned();
        let volume = volume.unwrap_or_else(|| Volume::of(&config.data_dir));
        let (ids, units) = (self.shards.clone(), self.units);
        let runtime = NodeRuntime::start(node, &self.threads);
        // The listener must be registered with the node's runtime, not with the test's.
        let listener = listener.into_std().expect("the listener can be deregistered");
        async move {
            let start = runtime.handle().spawn(open(volume, config, ids, units, listener));
            let (replica, hosted, shards, stop, server) =
                start.await.expect("a node's start does not panic")?;
            Ok(RunningNode { replica, hosted, shards, stop, server, runtime })
        }
    }

    /// Kills a node, which closes its connections and its port. Its data directory stays locked for
    /// a moment.
    pub(crate) fn kill(&mut self, node: u64) {
        self.nodes.remove(&node).expect("the node is running");
    }

    /// Pauses a node like SIGSTOP: its connections stay open, but it does not respond.
    pub(crate) fn pause(&self, node: u64) -> PauseGuard {
        let (sender, receiver) = std::sync::mpsc::channel();
        let receiver = Arc::new(parking_lot::Mutex::new(receiver));
        // More tasks than threads, so that every worker thread is certainly blocked.
        for _ in 0..2 * NODE_THREADS {
            let receiver = Arc::clone(&receiver);
            self.nodes[&node].runtime.handle().spawn(async move {
                // Blocks a worker thread until the sender is dropped.
                let _ = receiver.lock().recv();
            });
        }
        PauseGuard(sender)
    }

    /// Stops a node like SIGTERM. Its files may still be closing; see
    /// [`Self::wait_until_unlocked`].
    pub(crate) async fn stop(&mut self, node: u64) {
        let RunningNode { replica, hosted, shards, stop, server, runtime } =
            self.nodes.remove(&node).expect("the node is running");
        replica.stop().await;
        drop((stop, hosted, shards, replica));

        // As the real servers, this does not wait for all connections. If a peer's call was cancelled
        // while it connected, that connection has no handshake, and never ends.
        if let Ok(ended) = tokio::time::timeout(STOP_GRACE, server).await {
            ended.expect("the server does not panic");
        }
        runtime.end().await;
    }

    /// Waits until a stopped node has finished with its files.
    pub(crate) async fn wait_until_unlocked(&self, node: u64) {
        let lock = std::fs::File::open(self.data_dir(node).join("LOCK")).expect("it exists");
        let wait = Wait::up_to(DEADLINE).every(Duration::from_millis(5));
        while lock.try_lock().is_err() {
            wait.sleep(format!("node {node} keeps its data directory locked")).await;
        }
    }

    /// Restarts a node with its data directory and port.
    pub(crate) async fn restart(&mut self, node: u64) -> Result<(), StartError> {
        let address: SocketAddr = self.members[&node].parse().expect("an address");
        let listener = bind_when_free(address).await;
        let running = self.start_node(node, listener).await?;
        self.nodes.insert(node, running);
        Ok(())
    }

    /// Restarts nodes concurrently. Returns the results in the order of `nodes`.
    pub(crate) async fn restart_together(&mut self, nodes: &[u64]) -> Vec<Result<(), StartError>> {
        let mut starts = Vec::new();
        for node in nodes {
            let address: SocketAddr = self.members[node].parse().expect("an address");
            let listener = bind_when_free(address).await;
            starts.push(self.start_node(*node, listener));
        }
        let starts = futures::future::join_all(starts).await;
        let started = nodes
            .iter()
            .zip(starts)
            .map(|(node, start)| start.map(|start| drop(self.nodes.insert(*node, start))));
        started.collect()
    }

    /// Restarts a node as a release that supports feature levels up to `level`.
    pub(crate) async fn restart_at_level(
        &mut self,
        node: u64,
        level: FeatureLevel,
    ) -> Result<(), StartError> {
        if self.nodes.contains_key(&node) {
            self.stop(node).await;
        }
        self.supported_levels.insert(node, level);
        self.try_restart_when_free(node).await
    }

    /// Restarts a node, and retries while its data directory is still locked.
    pub(crate) async fn try_restart_when_free(&mut self, node: u64) -> Result<(), StartError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            match self.restart(node).await {
                Err(StartError::InUse) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                started => return started,
            }
        }
    }

    /// Starts an empty node that is not a member and has the addresses of all others.
    pub(crate) async fn start_spare(&mut self, node: u64) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        self.members.insert(node, listener.local_addr().expect("a bound address").to_string());
        let running = self.start_node(node, listener).await.expect("an empty node starts");
        self.nodes.insert(node, running);
    }

    pub(crate) fn address(&self, node: u64) -> String {
        self.members[&node].clone()
    }

    /// Restarts a killed node as soon as its data directory is unlocked.
    pub(crate) async fn restart_when_free(&mut self, node: u64) {
        self.try_restart_when_free(node).await.expect("the node restarts");
    }

    pub(crate) fn data_dir(&self, node: u64) -> std::path::PathBuf {
        self.directory.path().join(node.to_string())
    }

    /// How often the worker threads of a node have gone to sleep.
    pub(crate) fn wakeups(&self, node: u64) -> u64 {
        let metrics = self.nodes[&node].runtime.handle().metrics();
        (0..NODE_THREADS).map(|worker| metrics.worker_park_count(worker)).sum()
    }

    pub(crate) fn shard(&self, node: u64, id: ShardId) -> &RaftGroup<Register> {
        &self.nodes[&node].shards[&id]
    }

    /// Waits until all running nodes agree on the leader of `id`, and returns it.
    pub(crate) async fn leader(&self, id: ShardId) -> u64 {
        wait_for("all nodes agree on the leader", || {
            let leaders: Vec<_> = self
                .nodes
                .values()
                .map(|node| node.shards[&id].leader().map(|leader| leader.node))
                .collect();
            let leader = leaders[0]?;
            let is_agreed = leaders.iter().all(|other| *other == Some(leader));
            (is_agreed && self.nodes.get(&leader)?.shards[&id].is_leader()).then_some(leader)
        })
        .await
    }

    pub(crate) async fn follower(&self, id: ShardId) -> u64 {
        let leader = self.leader(id).await;
        *self.nodes.keys().find(|node| **node != leader).expect("a follower runs")
    }

    /// Proposes through the first running node.
    pub(crate) async fn propose(
        &self,
        id: ShardId,
        command: &Command,
    ) -> Result<Applied<RegisterReply>, ProposeError> {
        let node = self.nodes.values().next().expect("a node is running");
        node.shards[&id].propose_via_leader(RequestId::NONE, command, DEADLINE).await
    }

    /// Applies a command once, also if the leader changes meanwhile, as it may after a restart.
    /// Nobody else may write. Returns the number of commands so far.
    pub(crate) async fn apply_once(&self, id: ShardId, command: &Command) -> u64 {
        let before = self.command_count(id).await;
        for _ in 0..5 {
            match self.propose(id, command).await {
                Ok(applied) => return applied.reply.total,
                Err(error) => assert!(matches!(error, ProposeError::Unknown(_)), "{error}"),
            }

            let count = self.command_count(id).await;
            if count > before {
                return count;
            }
        }
        panic!("the leader of shard {} keeps changing", id.0);
    }

    async fn command_count(&self, id: ShardId) -> u64 {
        let leader = self.shard(self.leader(id).await, id);
        leader
            .read_via_leader(DEADLINE, |view| view.machine.total())
            .await
            .expect("there is a leader")
    }

    /// Waits until all running nodes have the same applied index and state hash.
    pub(crate) async fn converge(&self, id: ShardId) {
        wait_for("all replicas have the same rows", || {
            let hashes: Vec<_> =
                self.nodes.values().map(|node| node.replica.state_hash(id).ok()).collect();
            (hashes[0].is_some() && hashes.iter().all(|hash| *hash == hashes[0])).then_some(())
        })
        .await;
    }

    pub(crate) async fn stop_all(mut self) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(node).await;
        }
    }
}
