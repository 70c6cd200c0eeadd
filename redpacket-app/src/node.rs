//! Runs a node: opens its data, listens, joins its shards, starts the services and workers, and
//! stops cleanly.
//!
//! The node listens before it joins its shards, because nodes that start together elect their
//! leaders over these connections. Until the services have started, the API answers "not applied".
//!
//! The phones' requests run on threads of their own, also those that another node forwards. So
//! replication and the workers never queue behind them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use redpacket_packets::directory::DirectoryMachine;
use tercet_admin::NodeKind;
use tercet_backup::{BackupError, BackupKeys, check_before_restore};
use tercet_net::{Acceptor, ConnectionLimiter, Shutdown, TlsError};
use tercet_replica::{
    NodeTls, RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, StartError, Volume,
    system_wall_clock,
};
use tercet_runtime::ClientThreads;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

use crate::access::data_key::{self, WrongSessionKey};
use crate::access::programs::ProgramCredentials;
use crate::api::grpc::{GrpcError, InvalidRiskAddress};
use crate::api::health::{OpenedCell, OpenedNode};
use crate::api::peers::PeerService;
use crate::api::{self, Endpoint};
use crate::app::{App, AppCell};
use crate::config::{Config, ConfigError};
use crate::hosting::Host;
use crate::keys::{self, ClusterKeys, SecretError, SessionKeys};
use crate::limits::MAX_CONNECTIONS;
use crate::restore::restore;
use crate::sets::{SHARDS_PER_SET, Sets};
use crate::shard::Shard;
use crate::tls_setup::TlsSetup;

/// Why a node failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The flags contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The token for metrics is invalid.
    #[error(transparent)]
    MetricsToken(#[from] tercet_telemetry::ShortMetricsToken),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The file of `--backup-key` cannot be used.
    #[error(transparent)]
    BackupKey(BackupError),
    /// A session key or a program's credential cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// No session key of this node decrypts the cluster's data key.
    #[error(transparent)]
    WrongSessionKey(#[from] WrongSessionKey),
    /// The address of the risk system is invalid.
    #[error(transparent)]
    RiskAddress(#[from] InvalidRiskAddress),
    /// The node cannot listen on an address.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        error: io::Error,
    },
    /// The threads for the phones cannot start.
    #[error("cannot start threads: {0}")]
    Threads(io::Error),
    /// The replicas cannot start.
    #[error("cannot start the replicas: {0}")]
    RaftNode(#[from] StartError),
    /// An address or key of the queue is invalid.
    #[error("invalid queue configuration: {0}")]
    Queue(#[from] tercet_client::Error),
    /// A server, or a task without which the node cannot serve, stopped unexpectedly.
    #[error("a server has stopped: {0}")]
    Server(#[from] ServerExit),
    /// A write, an fsync or an essential task has failed. The process must end at once, without a
    /// clean stop.
    #[error("the replica has failed, and its last writes may not be on disk: {0}")]
    Failed(String),
}

/// How a server, or a task without which the node cannot serve, has ended.
#[derive(Debug, thiserror::Error)]
pub enum ServerExit {
    /// It has returned although the node was not stopping.
    #[error("it exited without an error")]
    Returned,
    /// The gRPC server has failed.
    #[error(transparent)]
    Grpc(GrpcError),
    /// Its task has panicked, or was cancelled.
    #[error(transparent)]
    Task(JoinError),
}

impl ServerExit {
    fn of(exit: Result<Result<(), GrpcError>, JoinError>) -> Self {
        match exit {
            Ok(Ok(())) => Self::Returned,
            Ok(Err(error)) => Self::Grpc(error),
            Err(error) => Self::Task(error),
        }
    }
}

impl NodeError {
    /// Exit code of the process: 70 for a failed replica, so that the node is not restarted
    /// automatically.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 70,
            Self::Config(_)
            | Self::MetricsToken(_)
            | Self::Tls(_)
            | Self::BackupKey(_)
            | Self::Secret(_)
            | Self::WrongSessionKey(_)
            | Self::RiskAddress(_)
            | Self::Listen { .. }
            | Self::Threads(_)
            | Self::RaftNode(_)
            | Self::Queue(_)
            | Self::Server(_) => 1,
        }
    }
}

/// Runs a node until `stop` completes.
///
/// The future is boxed, so that the server is not compiled again in the crate that calls it.
///
/// # Errors
///
/// Fails if the node cannot start, or if it has to stop early, as after a failure of its disk.
pub fn run(
    config: Config,
    stop: LocalBoxFuture<'static, ()>,
) -> LocalBoxFuture<'static, Result<(), NodeError>> {
    Box::pin(async move {
        config.validate()?;
        serve(config, stop).await
    })
}

async fn serve(config: Config, mut stop: LocalBoxFuture<'static, ()>) -> Result<(), NodeError> {
    let env_secret = std::env::var(keys::SECRET_VARIABLE).ok();
    let secrets = config.secrets(env_secret)?;
    let metrics_access = tercet_telemetry::MetricsAccess::from_env(config.open_registration)?;
    let tls = TlsSetup::new(&config)?;
    tercet_runtime::spawn_restarting("certificates", tls.identity.clone(), |identity| {
        identity.watch()
    });

    let limiter = connection_limiter(&config);
    let shutdown = Shutdown::default();

    let backup_keys =
        BackupKeys::read(config.backup_key.as_deref()).map_err(NodeError::BackupKey)?;
    let replica = Arc::new(open_replica(&config, &tls, &backup_keys).await?);
    if tercet_telemetry::is_tracing() {
        replica.watch_fsyncs();
    }

    let app_cell = AppCell::default();
    let opened_cell = OpenedCell::default();
    let phone_threads = Arc::new(ClientThreads::start().map_err(NodeError::Threads)?);
    let peers = PeerService::start(
        &replica,
        tls.identity.clone(),
        &app_cell,
        &phone_threads,
        shutdown.clone(),
    );

    let grpc = listen(config.grpc, &tls.grpc, &limiter, &shutdown)?;
    let http = listen(config.http, &tls.http, &limiter, &shutdown)?;

    // A local listener refuses requests for other host names, which a foreign web page could send.
    let mut http = phone_threads.spawn(api::http::serve(
        http,
        config.is_http_local(),
        Arc::clone(&app_cell),
        metrics_access,
    ));

    // A restore can take hours. The node answers its probes meanwhile, but no peer.
    if let Some(backup) = &config.restore {
        restore(&replica, backup, &backup_keys, &config).await?;
    }

    // Without `--backup-key` the node uses the key of local clusters. That key is public, so
    // knowing it must not allow a caller to take backups.
    let backup_keys = if config.backup_key.is_some() { backup_keys } else { BackupKeys::default() };
    let mut grpc = tercet_runtime::spawn(api::grpc::serve(
        grpc,
        replica.service(),
        Arc::clone(&app_cell),
        Arc::clone(&opened_cell),
        backup_keys,
    ));

    let OpenedShards { directory, host, keys } = tokio::select! {
        opened = open_shards(&config, &replica, &secrets.session_keys, &opened_cell, &tls) => opened?,
        () = &mut stop => {
            replica.stop().await;
            return Ok(());
        }
        reason = replica.failed() => return Err(NodeError::Failed(reason)),
    };

    let app = new_app(&config, &replica, &directory, &tls, keys, secrets.programs)?;
    let mut notifier =
        phone_threads.spawn(Arc::clone(&app.red_packet.notifier).run(Arc::clone(&app.sets)));

    let (stop_sender, stopped) = watch::channel(false);
    // In a `JoinSet`, so that the sets are dropped with this future.
    let mut hosting = JoinSet::new();
    hosting.spawn(host.run(Arc::clone(&app), api::grpc::encode_journal, stopped));
    let mut monitor = Box::pin(api::health::monitor(Arc::clone(&app)));
    // This cannot fail: the cell is set only here.
    let _ = app_cell.set(app);
    tracing::info!(node = config.node, grpc = %config.grpc, http = %config.http, "the node is serving");

    let result = tokio::select! {
        () = stop => Ok(()),
        never = &mut monitor => match never {},
        error = data_key::maintain(&directory, &secrets.session_keys) => Err(error.into()),
        exit = &mut grpc => Err(ServerExit::of(exit).into()),
        exit = &mut http => Err(ServerExit::of(exit.map(Ok)).into()),
        exit = &mut notifier => Err(ServerExit::of(exit.map(Ok)).into()),
        Some(exit) = hosting.join_next() => Err(ServerExit::of(exit.map(Ok)).into()),
        reason = replica.failed() => return Err(NodeError::Failed(reason)),
    };
    drop(monitor);

    finish_calls(&shutdown, &replica, Duration::from_millis(config.shutdown_delay_ms)).await?;

    stop_sender.send_replace(true);
    hosting.join_all().await;
    drop(peers);
    replica.stop().await;
    grpc.abort();
    http.abort();
    notifier.abort();
    result
}

/// Limits the connections, so that the shards have enough file descriptors.
fn connection_limiter(config: &Config) -> ConnectionLimiter {
    // A node has the directory, and at its start at most the two shards of each set.
    let shards = 1 + 2 * usize::from(config.sets);
    let reserved = tercet_replica::limits::reserved_descriptors(shards);
    ConnectionLimiter::new(MAX_CONNECTIONS, reserved)
}

/// Announces the shutdown, and after `delay` waits for the calls in flight. Errors: `Failed`.
async fn finish_calls(
    shutdown: &Shutdown,
    replica: &RaftNode,
    delay: Duration,
) -> Result<(), NodeError> {
    let finished = async {
        shutdown.announce(delay).await;
        shutdown.close().await;
    };

    tokio::select! {
        () = finished => Ok(()),
        reason = replica.failed() => Err(NodeError::Failed(reason)),
    }
}

/// Checks the backup of `--restore`, and opens the data directory.
async fn open_replica(
    config: &Config,
    tls: &TlsSetup,
    backup_keys: &BackupKeys,
) -> Result<RaftNode, NodeError> {
    if let Some(backup) = &config.restore {
        let level = config.supported_feature_level().0;
        check_before_restore(backup, backup_keys, &config.data, NodeKind::App, level)
            .await
            .map_err(|error| StartError::Backup(error.to_string()))?;
    }

    let volume = Volume::of(&config.data).with_min_free_bytes(config.min_disk_free_bytes);
    let replica_config = RaftNodeConfig {
        node: config.node,
        data_dir: config.data.clone(),
        members: config.member_map(),
        timers: RaftTimers::scaled(config.timer_scale),
        linger: Duration::from_millis(config.linger_ms),
        wall: system_wall_clock(),
        tls: NodeTls::of(&tls.identity),
        max_feature_level: config.supported_feature_level(),
        scrub: ScrubSchedule::default(),
        zone: config.zone.clone(),
        shards_per_unit: SHARDS_PER_SET,
        has_follower_reads: true,
    };
    Ok(RaftNode::open_on(volume, replica_config)?.with_row_store_memory(config.row_store_mib))
}

fn listen(
    address: SocketAddr,
    acceptor: &Acceptor,
    limiter: &ConnectionLimiter,
    shutdown: &Shutdown,
) -> Result<Endpoint, NodeError> {
    let listener = tercet_net::listen(address)
        .map_err(|error| NodeError::Listen { address: address.to_string(), error })?;

    Ok(Endpoint {
        listener,
        acceptor: acceptor.clone(),
        limiter: limiter.clone(),
        shutdown: shutdown.clone(),
    })
}

/// Creates the node's services. Errors: `RiskAddress`, `Queue`.
fn new_app(
    config: &Config,
    replica: &Arc<RaftNode>,
    directory: &Arc<Shard<DirectoryMachine>>,
    tls: &TlsSetup,
    keys: ClusterKeys,
    programs: ProgramCredentials,
) -> Result<Arc<App>, NodeError> {
    let sets = Sets::new(Arc::clone(replica), Arc::clone(directory));
    let risk_client = match &config.risk {
        Some(address) => Some(api::grpc::risk_client(address, &tls.identity.connector())?),
        None => None,
    };

    let app =
        App::new(config, Arc::clone(replica), sets, tls.clone(), keys, programs, risk_client)?;
    Ok(Arc::new(app))
}

/// What a node needs before its services can start.
struct OpenedShards {
    directory: Arc<Shard<DirectoryMachine>>,
    host: Host,
    keys: ClusterKeys,
}

/// Opens the directory and the stored replicas, and reads the data key.
async fn open_shards(
    config: &Config,
    replica: &Arc<RaftNode>,
    session_keys: &SessionKeys,
    opened: &OpenedCell,
    tls: &TlsSetup,
) -> Result<OpenedShards, NodeError> {
    let directory = replica.open_directory(config.sets.into(), config.replicas).await?;
    let directory = Arc::new(Shard::new(directory, replica.recent_fsyncs()));
    let host = Host::open(replica).await?;
    replica.start_serving();

    opened.get_or_init(|| OpenedNode {
        replica: Arc::clone(replica),
        identity: tls.identity.clone(),
    });

    let data_key = data_key::load(&directory, session_keys).await?;
    replica.reclaim_leadership();
    Ok(OpenedShards { directory, host, keys: ClusterKeys::new(session_keys, data_key) })
}
