//! Runs a node: opens its data, listens, joins its shards, starts the services and workers, and
//! stops cleanly.
//!
//! The node listens before it joins its shards, because nodes that start together elect their
//! leaders over these connections. Until the services have started, the API answers "not applied".
//!
//! The phones' requests run on threads of their own, also those that another node passes on. So
//! replication and the workers never queue behind them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use redpacket_packets::directory::DirectoryMachine;
use tercet_admin::NodeKind;
use tercet_backup::{BackupKeys, check_before_restore};
use tercet_net::{ConnectionLimiter, Shutdown, TcpListener};
use tercet_replica::{
    NodeTls, RaftNode, RaftNodeConfig, RaftTimers, ScrubSchedule, StartError, Volume,
    system_wall_clock,
};
use tercet_runtime::ClientThreads;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::access::data_key::{self, WrongSessionKey};
use crate::api;
use crate::api::health::{OpenedCell, OpenedNode};
use crate::api::peers::PeerService;
use crate::app::{App, AppCell};
use crate::config::Config;
use crate::hosting::Host;
use crate::keys::{self, ClusterKeys, SessionKeys};
use crate::limits::MAX_CONNECTIONS;
use crate::restore::restore;
use crate::sets::{SHARDS_PER_SET, Sets};
use crate::shard::Shard;
use crate::tls_setup::TlsSetup;

/// Why a node failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The flags, keys or certificates are invalid.
    #[error("{0}")]
    Config(String),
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
    /// The gRPC or HTTP server stopped unexpectedly.
    #[error("a server has stopped: {0}")]
    Server(String),
    /// A write or an fsync has failed. The process must end at once, without a clean stop.
    #[error("disk failure: the last writes may not be on disk: {0}")]
    DiskFailure(String),
}

impl From<WrongSessionKey> for NodeError {
    fn from(error: WrongSessionKey) -> Self {
        Self::Config(error.to_string())
    }
}

impl NodeError {
    /// Exit code of the process: 70 for a disk failure, so that the node is not restarted
    /// automatically.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::DiskFailure(_) => 70,
            Self::Config(_)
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
/// Boxed, so that the server is not compiled again in the crate that calls it.
pub fn run(
    config: Config,
    stop: LocalBoxFuture<'static, ()>,
) -> LocalBoxFuture<'static, Result<(), NodeError>> {
    Box::pin(async move {
        if let Some(problem) = config.validation_error() {
            return Err(NodeError::Config(problem));
        }

        serve(config, stop).await
    })
}

async fn serve(config: Config, mut stop: LocalBoxFuture<'static, ()>) -> Result<(), NodeError> {
    let env_secret = std::env::var(keys::SECRET_VARIABLE).ok();
    let secrets = config.secrets(env_secret).map_err(NodeError::Config)?;
    let metrics_access = tercet_telemetry::MetricsAccess::from_env(config.open_registration)
        .map_err(NodeError::Config)?;
    let tls = TlsSetup::new(&config).map_err(|error| NodeError::Config(error.to_string()))?;
    tercet_runtime::spawn(tls.identity.clone().watch());
    // The directory, and at first at most all sets.
    let shards = 1 + 2 * usize::from(config.sets);
    let reserved = tercet_replica::limits::reserved_descriptors(shards);
    let limiter = ConnectionLimiter::new(MAX_CONNECTIONS, reserved);
    let shutdown = Shutdown::default();
    let backup_keys = BackupKeys::read(config.backup_key.as_deref())
        .map_err(|error| NodeError::Config(error.to_string()))?;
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
    let grpc = listen(config.grpc)?;
    let http = listen(config.http)?;
    // A listener on loopback refuses requests for other host names, which a foreign web page could
    // send. With `--plain` it may be behind a proxy, and then such requests are valid.
    let is_local = config.http.ip().is_loopback() && !config.plain;
    let mut http = phone_threads.spawn(api::http::serve(
        (http, is_local),
        tls.http.clone(),
        (limiter.clone(), shutdown.clone()),
        Arc::clone(&app_cell),
        metrics_access,
    ));

    // A restore can take hours. The node answers its probes meanwhile, but no peer.
    if let Some(backup) = &config.restore {
        restore(&replica, backup, &backup_keys, &config).await?;
    }
    let mut grpc = tercet_runtime::spawn(api::grpc::serve(
        (grpc, tls.grpc.clone()),
        (limiter, shutdown.clone()),
        replica.service(),
        Arc::clone(&app_cell),
        Arc::clone(&opened_cell),
        // The published key of local clusters proves nothing.
        config.backup_key.as_ref().map(|_| backup_keys).unwrap_or_default(),
    ));

    let (directory, host, keys) = tokio::select! {
        opened = open_shards(&config, &replica, &secrets.session_keys, (&opened_cell, &tls)) => opened?,
        () = &mut stop => {
            replica.stop().await;
            return Ok(());
        }
        reason = replica.failed() => return Err(NodeError::DiskFailure(reason)),
    };
    let sets = Sets::new(Arc::clone(&replica), Arc::clone(&directory));
    let risk_client = config
        .risk
        .as_deref()
        .map(|address| api::grpc::risk_client(address, &tls.identity.connector()));
    let risk_client = risk_client.transpose().map_err(NodeError::Config)?;
    let credentials = (keys, secrets.programs);
    let app = App::new(&config, Arc::clone(&replica), sets, tls.clone(), credentials, risk_client)?;
    let app = Arc::new(app);
    let notifier =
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
        exit = &mut grpc => Err(server_error(exit)),
        exit = &mut http => Err(server_error(exit)),
        reason = replica.failed() => return Err(NodeError::DiskFailure(reason)),
    };
    drop(monitor);

    let finish_calls = async {
        shutdown.announce(Duration::from_millis(config.shutdown_delay_ms)).await;
        shutdown.close().await;
    };
    tokio::select! {
        () = finish_calls => {}
        reason = replica.failed() => return Err(NodeError::DiskFailure(reason)),
    }
    stop_sender.send_replace(true);
    hosting.join_all().await;
    drop(peers);
    replica.stop().await;
    grpc.abort();
    http.abort();
    notifier.abort();
    result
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
    };
    Ok(RaftNode::open_on(volume, replica_config)?.with_row_store_memory(config.row_store_mib))
}

fn listen(address: SocketAddr) -> Result<TcpListener, NodeError> {
    tercet_net::listen(address)
        .map_err(|error| NodeError::Listen { address: address.to_string(), error })
}

/// Opens the directory and the stored replicas, and reads the data key.
async fn open_shards(
    config: &Config,
    replica: &Arc<RaftNode>,
    session_keys: &SessionKeys,
    (opened, tls): (&OpenedCell, &TlsSetup),
) -> Result<(Arc<Shard<DirectoryMachine>>, Host, ClusterKeys), NodeError> {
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
    Ok((directory, host, ClusterKeys::new(session_keys, data_key)))
}

fn server_error(exit: Result<Result<(), String>, tokio::task::JoinError>) -> NodeError {
    NodeError::Server(match exit {
        Ok(Ok(())) => "it exited without an error".to_owned(),
        Ok(Err(reason)) => reason,
        Err(error) => error.to_string(),
    })
}
