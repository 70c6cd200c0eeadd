//! Runs a node. It binds its listeners, connects the protocols to the service, opens its
//! shards, and stops cleanly on a signal.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::{LocalBoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tercet_admin::NodeKind;
use tercet_backup::{BackupKeys, check_before_restore};
use tercet_net::{ConnectionLimiter, Shutdown, TcpListener, TlsIdentity};
use tercet_queue_directory::KeyPair;
use tercet_replica::{
    NodeTls, RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, StartError, Volume,
    system_wall_clock,
};
use tercet_runtime::{needs_restart, spawn_restarting};
use tercet_telemetry::MetricsAccess;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinError, JoinHandle};

use crate::api::{
    Audience, CallAuthentication, Chaos, Cmq, CmqHttp, Console, GrpcServerError, Guard, HttpApi,
    MAX_CONNECTIONS, Sqs, http_router, serve_grpc, serve_tcp,
};
use crate::backups::start_scheduler;
use crate::config::{Config, ConfigError};
use crate::node::Node;
use crate::node_replacement;
use crate::oidc::Federation;
use crate::push;
use crate::restore::restore;
use crate::service::metrics::samples::sample_queues;
use crate::service::{
    ClusterKeys, DataKeyKeeper, ForwardedCalls, KeyFileError, KeyRing, QueueService, QuotaMonitor,
    WrongClusterKey, log_problems, read_operator_key, repair_tls_policies, run_schedules,
};
use crate::tls_listeners::TlsListeners;

/// Time for the gRPC server to write its last responses at shutdown.
const STOP_GRACE: Duration = Duration::from_millis(200);

/// The only node of `tercet dev` has no followers, so slow timers cost nothing and keep it idle.
const DEV_TIMERS: RaftTimers = RaftTimers {
    heartbeat_ms: 1000,
    response_ms: 1000,
    min_election_ms: 3000,
    max_election_ms: 3100,
};

/// Why a node cannot start, or has stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// The settings contradict each other, or are unsafe.
    #[error(transparent)]
    Settings(#[from] ConfigError),
    /// A setting, or a file that it names, cannot be used.
    #[error("{0}")]
    Config(String),
    /// A key file cannot be used.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The cluster key is not that of the data.
    #[error(transparent)]
    ClusterKey(#[from] WrongClusterKey),
    /// The replica does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Listening on an address, or waiting for a signal, failed.
    #[error("{what}: {error}")]
    Io {
        /// What was tried.
        what: String,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// The gRPC server has failed.
    #[error("the gRPC server has failed: {0}")]
    Server(GrpcServerError),
    /// The task that accepts the connections of this protocol has returned.
    #[error("the {0} listener has ended unexpectedly; start the node again")]
    ListenerEnded(&'static str),
    /// The task that accepts the connections of this protocol has panicked or was cancelled.
    #[error("the {0} listener has failed: {1}; start the node again")]
    ListenerFailed(&'static str, JoinError),
    /// A write, an fsync or an essential task has failed. The process must exit at once, without a
    /// clean stop.
    #[error("the replica has failed, and its last writes may not be on disk: {0}")]
    Failed(String),
}

impl RunError {
    /// The exit code: 70 for a failed replica, so that operators check the node before they start
    /// it again.
    #[must_use]
    pub(crate) const fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 70,
            _ => 1,
        }
    }
}

/// Returns a function for `map_err` that adds `what` was tried to an I/O error.
pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> RunError {
    let what = what.into();
    move |error| RunError::Io { what, error }
}

/// Runs a node until SIGTERM or SIGINT.
pub(crate) fn run(config: Config) -> LocalBoxFuture<'static, Result<(), RunError>> {
    let signal = async { wait_for_signal().await.map_err(io("waiting for a signal")) };
    run_until(config, signal.boxed_local())
}

/// Runs a node of a simulation until `stop` completes, which stands for SIGTERM. The error is the
/// reason for which the process would exit.
#[cfg(feature = "simulation")]
pub fn run_simulated(
    config: Config,
    stop: LocalBoxFuture<'static, ()>,
) -> LocalBoxFuture<'static, Result<(), impl std::error::Error>> {
    run_until(config, stop.map(Ok).boxed_local())
}

fn run_until(
    config: Config,
    stop: LocalBoxFuture<'static, Result<(), RunError>>,
) -> LocalBoxFuture<'static, Result<(), RunError>> {
    Box::pin(async move {
        config.validate()?;

        let listeners = Listeners {
            grpc: bind(config.grpc)?,
            public_grpc: config.public_grpc.map(bind).transpose()?,
            http: bind(config.http)?,
            tcp: config.tcp.map(bind).transpose()?,
        };
        serve(config, listeners, DevHooks::default(), Box::new(|_| stop)).await
    })
}

fn bind(address: SocketAddr) -> Result<TcpListener, RunError> {
    tercet_net::listen(address).map_err(io(format!("listening on {address}")))
}

/// The sockets of a node.
pub(crate) struct Listeners {
    pub(crate) grpc: TcpListener,
    pub(crate) public_grpc: Option<TcpListener>,
    pub(crate) http: TcpListener,
    pub(crate) tcp: Option<TcpListener>,
}

/// What `tercet dev` adds to a node. The default is nothing.
#[derive(Default)]
pub(crate) struct DevHooks {
    /// If this is set, the node serves no HTTP connection until the channel completes.
    pub(crate) http_opened: Option<oneshot::Receiver<()>>,
    pub(crate) routes: Router,
    pub(crate) chaos: Option<Arc<Chaos>>,
}

/// The keys, certificates and tokens that the configuration names.
struct Secrets {
    operator_key_pair: Option<KeyPair>,
    cluster_keys: ClusterKeys,
    backup_keys: BackupKeys,
    tls_listeners: Arc<TlsListeners>,
    push_tls: push::TlsClient,
    metrics_access: MetricsAccess,
}

impl Secrets {
    fn read(config: &Config) -> Result<Self, RunError> {
        let operator_key_pair =
            config.operator_key.as_deref().map(read_operator_key).transpose()?;
        let cluster_keys = ClusterKeys::read(config)?;
        let backup_keys =
            config.backup_keys().map_err(|error| RunError::Config(error.to_string()))?;
        let tls_listeners = Arc::new(
            TlsListeners::new(config).map_err(|error| RunError::Config(error.to_string()))?,
        );
        let push_tls = push::TlsClient::new(&config.push_ca)
            .map_err(|it| RunError::Config(format!("--push-ca {it}")))?;
        let metrics_access = MetricsAccess::from_env(config.keyless || config.local_key)
            .map_err(|error| RunError::Config(error.to_string()))?;

        Ok(Self {
            operator_key_pair,
            cluster_keys,
            backup_keys,
            tls_listeners,
            push_tls,
            metrics_access,
        })
    }
}

/// Called when the shards are open. The node stops when the returned future ends.
type RunUntil = Box<dyn FnOnce(QueueService) -> LocalBoxFuture<'static, Result<(), RunError>>>;

/// Runs a node on bound `listeners`, until the future of `run_until` ends or the node fails.
pub(crate) async fn serve(
    config: Config,
    listeners: Listeners,
    DevHooks { http_opened, routes, chaos }: DevHooks,
    run_until: RunUntil,
) -> Result<(), RunError> {
    // Everything that can be wrong in the configuration is read before the data is opened.
    let Secrets {
        operator_key_pair,
        cluster_keys,
        backup_keys,
        tls_listeners,
        push_tls,
        metrics_access,
    } = Secrets::read(&config)?;
    let Listeners { grpc, public_grpc, http, tcp } = listeners;

    let replica = open_replica(&config, &tls_listeners, &backup_keys).await?;
    let reserved = tercet_replica::limits::reserved_descriptors(replica_count(&replica, &config)?);
    let limiter = ConnectionLimiter::new(MAX_CONNECTIONS, reserved);
    if tercet_telemetry::is_tracing() {
        replica.watch_fsyncs();
    }

    let node = Arc::new(Node::new(
        &config,
        Arc::clone(&replica),
        Arc::clone(&tls_listeners),
        cluster_keys,
        backup_keys.clone(),
    ));
    let data_key_keeper = DataKeyKeeper::new(Arc::clone(&node), &config.data);
    spawn_restarting("certificates", tls_listeners.identity.clone(), TlsIdentity::watch);

    let (stop, stopped) = watch::channel(false);
    let keys =
        KeyRing::new(Arc::clone(&node), operator_key_pair, config.local_key, config.key_rate);
    let keys = Arc::new(keys.with_any_key(config.is_dev && config.keyless));
    spawn_restarting("uses of key pairs", Arc::clone(&keys), KeyRing::record_uses);

    let service = QueueService::new(Arc::clone(&node));
    spawn_restarting("quotas", Arc::clone(&node), |node| QuotaMonitor::new(node).run());
    replica.set_forwarded_call_handler(Arc::new(ForwardedCalls::new(&service)));

    let federation = Federation::new(&config.oidc_issuers, Arc::clone(&keys));
    let federation = Arc::new(federation.map_err(|error| RunError::Config(error.to_string()))?);
    let authentication = CallAuthentication::new(Arc::clone(&keys), config.keyless)
        .with_federation(Arc::clone(&federation));
    tercet_runtime::spawn(watch_issuers(Arc::clone(&federation), service.clone(), stopped.clone()));

    // HTTP and TCP serve from here on, so the node answers its probes while it starts.
    let cmq = Cmq { service: service.clone(), tcp_addresses: config.tcp_routes() };
    let http_api = new_http_api(&config, &cmq, &keys, federation, metrics_access, routes, chaos);
    let tcp_task = tcp.map(|tcp| {
        tercet_runtime::spawn(serve_tcp(tcp, tls_listeners.tcp.clone(), limiter.clone(), cmq, keys))
    });

    let http_served =
        http_api.serve(http, tls_listeners.http.clone(), limiter.clone(), node.shutdown().clone());
    let http_task = tercet_runtime::spawn(OptionFuture::from(http_opened).then(|_| http_served));

    // A restore can take hours. gRPC starts only afterwards, so that no peer reaches the node
    // meanwhile.
    if let Some(backup) = &config.restore {
        restore(&replica, backup, &backup_keys, &config).await?;
    }
    let mut grpc_tasks =
        start_grpc(&service, authentication, grpc, public_grpc, &limiter, &stopped);

    let serve = async {
        node.open_shards(&config).await?;
        start_scheduler(&node, &config).map_err(io("starting the backups"))?;
        start_maintenance(&service, &config);
        start_pushes(&node, &config, push_tls, stopped);

        let Config { grpc, http, tcp, .. } = &config;
        tracing::info!(node = config.node, %grpc, %http, tcp = tcp.map(tracing::field::display), "serving");
        run_until(service).await?;
        finish_calls(&node, Duration::from_millis(config.shutdown_delay_ms)).await;
        Ok::<(), RunError>(())
    };

    tokio::select! {
        served = serve => served?,
        wrong = data_key_keeper.run() => return Err(wrong.into()),
        reason = replica.failed() => return Err(RunError::Failed(reason)),
        error = watch_listeners(http_task, tcp_task, node.shutdown()) => return Err(error),
        Some(ended) = grpc_tasks.next() => return Err(grpc_failure(ended)),
    }

    replica.stop().await;
    stop.send_replace(true);
    match tokio::time::timeout(STOP_GRACE, grpc_tasks.collect::<Vec<_>>()).await {
        Ok(ends) => ends.into_iter().flatten().try_for_each(|end| end.map_err(RunError::Server)),
        // Streams that clients keep open end with the process.
        Err(_) => Ok(()),
    }
}

/// Completes if the listener of HTTP or of CMQ's TCP protocol ends before the shutdown closes it.
/// Otherwise the node would go on leading its shards while its clients cannot connect.
async fn watch_listeners(
    http_task: JoinHandle<()>,
    tcp_task: Option<JoinHandle<()>>,
    shutdown: &Shutdown,
) -> RunError {
    let (protocol, ended) = tokio::select! {
        ended = http_task => ("HTTP", ended),
        Some(ended) = OptionFuture::from(tcp_task) => ("TCP", ended),
    };

    if shutdown.is_closing() {
        return std::future::pending().await;
    }
    match ended {
        Ok(()) => RunError::ListenerEnded(protocol),
        Err(error) => RunError::ListenerFailed(protocol, error),
    }
}

/// The error for a gRPC server that has ended before it was told to stop.
fn grpc_failure(ended: Result<Result<(), GrpcServerError>, JoinError>) -> RunError {
    match ended {
        Ok(Ok(())) => RunError::ListenerEnded("gRPC"),
        Ok(Err(error)) => RunError::Server(error),
        Err(error) => RunError::ListenerFailed("gRPC", error),
    }
}

/// Puts together the protocols of the HTTP listener.
fn new_http_api(
    config: &Config,
    cmq: &Cmq,
    keys: &Arc<KeyRing>,
    federation: Arc<Federation>,
    metrics_access: MetricsAccess,
    dev_routes: Router,
    chaos: Option<Arc<Chaos>>,
) -> HttpApi {
    let service = &cmq.service;
    let cmq_http = CmqHttp::new(cmq.clone(), Arc::clone(keys)).router();
    let console =
        Console::new(service.clone(), Arc::clone(keys), config).router(Arc::clone(&federation));
    let sqs = Sqs::new(service.clone(), Arc::clone(keys), config.tls.is_some() && !config.plain);
    let probes = http_router(service.clone(), metrics_access, config.grpc_port_for_clients());

    HttpApi {
        guard: Guard::new(config),
        sqs: sqs.with_chaos(chaos).with_federation(federation),
        others: probes.merge(cmq_http).merge(console).merge(dev_routes),
    }
}

/// Starts the periodic work of a node whose shards are open.
fn start_maintenance(service: &QueueService, config: &Config) {
    let node = service.node();
    spawn_restarting("pruning", service.clone(), QueueService::prune);
    spawn_restarting("schedules", service.clone(), run_schedules);

    let data_dir = config.data.clone();
    spawn_restarting("graphs", Arc::clone(node), move |node| sample_queues(node, data_dir.clone()));

    if !config.is_dev {
        spawn_restarting("problem log", service.clone(), log_problems);
        spawn_restarting("directory watch", Arc::clone(node), Node::watch_directory);
        spawn_restarting("TLS policies", service.clone(), repair_tls_policies);

        let addresses = config.public_addresses();
        let data_dir = config.data.clone();
        spawn_restarting("address probes", node.address_probes.clone(), move |probes| {
            probes.run(addresses.clone(), data_dir.clone())
        });
    }

    let replace_after = match config.replace_after_s {
        0 => None,
        seconds => Some(Duration::from_secs(seconds)),
    };
    spawn_restarting("node replacement", service.clone(), move |service| {
        node_replacement::run(service, replace_after)
    });
}

/// Starts the deliveries to HTTP subscribers, which run until `stopped` is true.
fn start_pushes(
    node: &Arc<Node>,
    config: &Config,
    tls: push::TlsClient,
    stopped: watch::Receiver<bool>,
) {
    let filter = push::AddressFilter::new(&config.push_allow);
    let nodes = config.nodes();
    spawn_restarting("pushes", Arc::clone(node), move |node| {
        push::run(node, filter.clone(), nodes.clone(), tls.clone(), stopped.clone())
    });
}

/// Starts a gRPC server on each listener. Returns their tasks.
fn start_grpc(
    service: &QueueService,
    authentication: CallAuthentication,
    cluster_listener: TcpListener,
    public_listener: Option<TcpListener>,
    limiter: &ConnectionLimiter,
    stopped: &watch::Receiver<bool>,
) -> FuturesUnordered<JoinHandle<Result<(), GrpcServerError>>> {
    // A caller has one budget of memory for both addresses.
    let authentication = Arc::new(authentication);
    let mut listeners = vec![(Audience::Cluster, cluster_listener)];
    if let Some(listener) = public_listener {
        listeners.push((Audience::Public, listener));
    }

    let servers = FuturesUnordered::new();
    for (audience, listener) in listeners {
        servers.push(tercet_runtime::spawn(serve_grpc(
            service.clone(),
            audience,
            Arc::clone(&authentication),
            listener,
            limiter.clone(),
            stopped.clone(),
        )));
    }
    servers
}

/// Keeps the warnings about OIDC issuers in the node's status up to date, until the node stops.
async fn watch_issuers(
    federation: Arc<Federation>,
    service: QueueService,
    mut stopped: watch::Receiver<bool>,
) {
    let issuer_warnings = &service.node().issuer_warnings;
    let report = |warnings| *issuer_warnings.write() = warnings;
    let watch =
        async { while needs_restart("OIDC issuers", federation.watch_issuers(report)).await {} };

    tokio::select! {
        () = watch => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Checks the backup of `--restore`, and opens the data directory.
async fn open_replica(
    config: &Config,
    tls_listeners: &TlsListeners,
    backup_keys: &BackupKeys,
) -> Result<Arc<RaftNode>, RunError> {
    if let Some(backup) = &config.restore {
        let level = config.max_feature_level().0;
        check_before_restore(backup, backup_keys, &config.data, NodeKind::Queue, level)
            .await
            .map_err(|error| StartError::Backup(error.to_string()))?;
    }

    let volume = Volume::of(&config.data).with_min_free_bytes(config.min_disk_free_bytes);
    let replica = RaftNode::open_on(volume, replica_config(config, tls_listeners))?;
    let replica = Arc::new(replica.with_row_store_memory(config.row_store_mib));
    if config.is_dev {
        replica.clock().follow_all_steps();
    }
    Ok(replica)
}

/// How many replicas this node has, including that of the directory. For a new cluster, it is the
/// number that the node will get.
fn replica_count(replica: &RaftNode, config: &Config) -> Result<usize, StartError> {
    let shards = config.shards as usize;
    let nodes = config.members.len();
    let share = (shards * config.replicas.min(nodes)).div_ceil(nodes);
    Ok(replica.stored_shards()?.len().max(share + 1))
}

/// Fails `/readyz`, ends the waiting polls after `delay`, and waits for the calls in flight. The
/// shards and gRPC keep running, because these calls need them.
async fn finish_calls(node: &Node, delay: Duration) {
    node.shutdown().announce(delay).await;
    tracing::info!("stopping: transferring the leadership of this node's shards");
    // This comes first, because answering thousands of polls would delay the transfer.
    node.replica().transfer_leaderships().await;
    node.shutdown().close().await;
}

pub(crate) fn replica_config(config: &Config, tls_listeners: &TlsListeners) -> RaftNodeConfig {
    RaftNodeConfig {
        node: config.node,
        data_dir: config.data.clone(),
        members: config.members(),
        timers: if config.is_dev { DEV_TIMERS } else { RaftTimers::scaled(config.timer_scale) },
        wall: system_wall_clock(),
        linger: Duration::from_millis(config.linger_ms),
        tls: NodeTls::of(&tls_listeners.identity),
        max_feature_level: config.max_feature_level(),
        scrub: ScrubSchedule::default(),
        zone: config.zone.clone().unwrap_or_default(),
        shards_per_unit: 1,
        has_follower_reads: false,
    }
}

async fn wait_for_signal() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
