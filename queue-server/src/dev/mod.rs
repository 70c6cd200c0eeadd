//! `tercet dev`: a cluster of one node for tests.

mod controls;

use std::error::Error;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::json;
use tercet_net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::controls::Controls;
use crate::api::Chaos;
use crate::config::Config;
use crate::serve::{DevHooks, Listeners, RunError, io, serve};
use crate::service::{self, Caller, DEV_CALLER, LOCAL_KEY, Origin, QueueService, ServiceError};

/// A file system in memory that every Linux has.
const MEMORY_DIR: &str = "/dev/shm";
/// If [`MEMORY_DIR`] has less free space than this, the data goes to the system's temporary
/// directory. Containers get 64 MiB by default, which is the size of one segment of the log.
const MIN_MEMORY_FREE_BYTES: u64 = 1 << 30;
const TEMPORARY_PREFIX: &str = "tercet-dev-";
/// File in the data directory with the gRPC address that the shards have stored for this node.
const ADDRESS_FILE: &str = "grpc-address";
const READY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// ElasticMQ serves SQS on the same port.
const DEV_HTTP_PORT: u16 = 9324;
const DEV_GRPC_PORT: u16 = 7101;
const DEV_TCP_PORT: u16 = 7301;

/// Prepares a test server that is ready, or has been reset. It gets the gRPC address. Its error is
/// boxed, because the server does not know the crate that applies the definitions.
pub type DevInit = Box<dyn Fn(String) -> LocalBoxFuture<'static, Result<(), Box<dyn Error>>>>;

/// Why the queues and definitions of a test server cannot be created.
#[derive(Debug, thiserror::Error)]
enum PrepareError {
    #[error("cannot create queue {name:?}: {cause}")]
    Queue { name: String, cause: ServiceError },
    /// [`DevInit`] has failed.
    #[error("{0}")]
    Init(Box<dyn Error>),
}

#[derive(Debug, thiserror::Error)]
#[error("expected SCHEME://HOST[:PORT], or *")]
struct InvalidOrigin;

// A doc comment would replace the description of `tercet dev`.
#[expect(missing_docs, reason = "see above")]
#[derive(Clone, Debug, clap::Args)]
pub struct DevOptions {
    /// Create this queue at the start. A name that ends in .fifo makes a FIFO queue. Repeatable.
    #[arg(long = "queue", env = "TERCET_DEV_QUEUES", value_name = "NAME", value_delimiter = ',')]
    queues: Vec<String>,
    /// Create the queues, topics and subscriptions of this file at the start, as `tercet apply`
    /// does.
    #[arg(long, env = "TERCET_DEV_INIT", value_name = "FILE")]
    pub init: Option<PathBuf>,
    /// Keep the data in this directory. By default it is held in memory and deleted at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Check keys and signatures. The key pair AKIDlocal / local has all permissions, and `tercet
    /// key create` makes others. By default any key and signature is accepted.
    #[arg(long)]
    keys: bool,
    /// Do what SQS is allowed to do: deliver messages twice and out of order, answer short polls
    /// empty, and fail calls. The same seed and the same calls give the same events.
    #[arg(long, env = "TERCET_DEV_CHAOS", value_name = "SEED")]
    chaos: Option<u64>,
    /// Let the web pages of this origin call the server, such as `http://localhost:3000`, or `*`
    /// for all. By default their requests are refused. Repeatable.
    #[arg(long, env = "TERCET_DEV_CORS", value_name = "ORIGIN", value_delimiter = ',', value_parser = parse_origin)]
    cors: Vec<String>,
    /// Address to listen on. With 0.0.0.0 every machine that can reach this one has full access.
    #[arg(long, env = "TERCET_DEV_HOST", value_name = "IP", default_value = "127.0.0.1")]
    host: IpAddr,
    /// Port for HTTP: SQS, SNS, CMQ, the console and metrics. 0 chooses free ports for all
    /// protocols.
    #[arg(long, default_value_t = DEV_HTTP_PORT)]
    port: u16,
    /// Port for gRPC, which `tercet` itself uses [default: 7101].
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Port for CMQ's TCP protocol [default: 7301].
    #[arg(long, value_name = "PORT")]
    tcp_port: Option<u16>,
    /// Host name by which clients of gRPC and of CMQ's TCP protocol reach the server. SQS clients
    /// can use any name [default: the address of --host, or 127.0.0.1].
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Whether the addresses are printed as JSON.
    #[arg(skip)]
    pub json: bool,
}

/// Browsers send an origin without a path, and in lower case.
fn parse_origin(text: &str) -> Result<String, InvalidOrigin> {
    let origin = text.trim_end_matches('/').to_ascii_lowercase();
    if origin == "*" {
        return Ok(origin);
    }

    match origin.split_once("://") {
        Some((_, host)) if host.parse::<http::uri::Authority>().is_ok() => Ok(origin),
        _ => Err(InvalidOrigin),
    }
}

impl DevOptions {
    /// With `--port 0`, the other ports are chosen freely too, unless they are given.
    fn other_port(&self, given: Option<u16>, default: u16) -> u16 {
        given.unwrap_or(if self.port == 0 { 0 } else { default })
    }

    /// Binds a port, and returns it, because 0 chooses a free one. `flag` is named if it is in use.
    fn listen(&self, flag: &str, port: u16) -> Result<(TcpListener, u16), RunError> {
        let address = SocketAddr::new(self.host, port);
        let bound = tercet_net::listen(address);
        let bound = bound.and_then(|listener| Ok((listener.local_addr()?.port(), listener)));

        match bound {
            Ok((port, listener)) => Ok((listener, port)),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Err(RunError::Config(format!(
                "port {port} is in use; stop the program that listens on {address}, or choose \
                 another port with {flag}"
            ))),
            Err(error) => Err(io(format!("cannot listen on {address}"))(error)),
        }
    }

    /// The address of a port for clients.
    fn advertised(&self, port: u16) -> String {
        let Some(host) = &self.advertise else {
            let ip =
                if self.host.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.host };
            return SocketAddr::new(ip, port).to_string();
        };

        match host.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{host}:{port}"),
        }
    }
}

/// Refuses to start if the environment has the settings of a real node.
///
/// The container image runs the test server by default. A container that has a node's settings, but
/// lacks the command `server`, would look like that node, and keep its messages only in memory.
fn refuse_server_settings(options: &DevOptions) -> Result<(), RunError> {
    let settings = ["CONFIG", "DATA", "NODE", "MEMBER", "TLS", "CLUSTER_KEY", "OPERATOR_KEY"];
    let mut variables = settings.iter().map(|name| format!("TERCET_{name}"));
    match variables.find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty())) {
        Some(name) if !options.host.is_loopback() => Err(RunError::Config(format!(
            "{name} is set, which the test server would ignore; run `tercet server` for a real node, \
             or remove that variable"
        ))),
        _ => Ok(()),
    }
}

/// Runs the test server until SIGINT or SIGTERM.
pub(crate) async fn run(options: DevOptions, init: DevInit) -> Result<(), RunError> {
    refuse_server_settings(&options)?;

    // Registered before the temporary directory exists, so that an early signal removes it too.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("signal handler"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(io("signal handler"))?;

    let stored = match &options.data {
        Some(data) => stored_address(data)?,
        None => None,
    };
    let mut grpc_port = options.other_port(options.grpc_port, DEV_GRPC_PORT);
    // With `--grpc-port 0`, a restart on the same data listens on its earlier port again.
    if grpc_port == 0
        && let Some(stored_port) = stored.as_deref().and_then(port_of)
    {
        grpc_port = stored_port;
    }

    let (http, http_port) = options.listen("--port", options.port)?;
    let (grpc, grpc_port) = options.listen("--grpc-port", grpc_port)?;
    let (tcp, tcp_port) =
        options.listen("--tcp-port", options.other_port(options.tcp_port, DEV_TCP_PORT))?;

    let addresses = Addresses {
        http: format!("http://{}", options.advertised(http_port)),
        grpc: options.advertised(grpc_port),
        tcp: options.advertised(tcp_port),
    };

    let temporary;
    let data = if let Some(data) = &options.data {
        tercet_replica::check_format_version(data)?;
        store_or_check_address(data, stored, &addresses.grpc)?;
        data
    } else {
        temporary = TemporaryDir::create(&temporary_parent())?;
        &temporary.path
    };

    let config = node_config(
        &options,
        &addresses,
        Ports { grpc: grpc_port, http: http_port, tcp: tcp_port },
        data,
    )?;
    if !options.host.is_loopback() {
        // Not in the log, which a filter can silence, and not on stdout, which programs parse.
        let _ = writeln!(std::io::stderr(), "{}", exposure_warning(&options));
    }

    let banner = banner(&options, &addresses, data);
    let queues = options.queues.clone();
    let seed = options.chaos;
    let chaos = seed.map(|seed| Arc::new(Chaos::new(seed)));
    let (controls, routes) = Controls::new(chaos.clone());
    let (open_http, http_opened) = oneshot::channel();

    let until_signal = move |service: QueueService| {
        async move {
            if let Some(seed) = seed {
                service.make_duplicates(seed);
            }

            let prepare = async || {
                create_queues(&service, &queues).await?;
                init(addresses.grpc.clone()).await.map_err(PrepareError::Init)
            };
            let start = async {
                prepare().await.map_err(|error| RunError::Config(error.to_string()))?;
                let _ = open_http.send(());
                // The server keeps running if stdout is closed.
                let _ = writeln!(std::io::stdout(), "{banner}");
                controls.serve(&service, &prepare).await;
                Ok(())
            };

            tokio::select! {
                result = start => result,
                _ = interrupt.recv() => Ok(()),
                _ = terminate.recv() => Ok(()),
            }
        }
        .boxed_local()
    };

    let hooks = DevHooks { http_opened: Some(http_opened), routes, chaos };
    let listeners = Listeners { grpc, public_grpc: None, http, tcp: Some(tcp) };
    serve(config, listeners, hooks, Box::new(until_signal)).await
}

/// The configuration of the test server's node. It is parsed from flags, so that it gets all
/// defaults.
fn node_config(
    options: &DevOptions,
    addresses: &Addresses,
    ports: Ports,
    data: &Path,
) -> Result<Config, RunError> {
    let flags = [
        "server".to_owned(),
        "--node=1".to_owned(),
        format!("--data={}", data.display()),
        format!("--member=1={}", addresses.grpc),
        format!("--grpc={}", SocketAddr::new(options.host, ports.grpc)),
        format!("--http={}", SocketAddr::new(options.host, ports.http)),
        format!("--tcp={}", SocketAddr::new(options.host, ports.tcp)),
        format!("--tcp-route={}", addresses.tcp),
        (if options.keys { "--local-key" } else { "--keyless" }).to_owned(),
    ];
    let fixed_flags = "--plain --push-allow=loopback --push-allow=private --replace-after-s=0 \
                       --min-disk-free-bytes=134217728 --ignore=kms-key --ignore=deny-policy \
                       --proxy=0.0.0.0/0 --proxy=::/0";

    let flags = flags.iter().map(String::as_str).chain(fixed_flags.split_whitespace());
    let config =
        Config::try_parse_from(flags).map_err(|error| RunError::Config(error.to_string()))?;
    Ok(Config { is_dev: true, shutdown_delay_ms: 0, cors: options.cors.clone(), ..config })
}

/// The ports on which the server listens, after any port 0 was replaced by a free one.
#[derive(Clone, Copy)]
struct Ports {
    grpc: u16,
    http: u16,
    tcp: u16,
}

/// The addresses for clients.
struct Addresses {
    http: String,
    grpc: String,
    tcp: String,
}

/// The warning of a server that other machines can reach, as with the image's default command.
fn exposure_warning(options: &DevOptions) -> String {
    let rule = "*".repeat(80);
    let host = options.host;
    let keys = if options.keys { "a published key" } else { "any key" };
    let data = if options.data.is_some() { "not replicated" } else { "lost when it stops" };

    format!(
        "{rule}\n\
         WARNING: THIS IS A TEST SERVER. DO NOT USE IT IN PRODUCTION.\n\
         It listens on {host} without TLS, and accepts {keys}.\n\
         Anyone who can reach it can read and delete all messages, and make it send\n\
         requests into your network. Its messages are {data}.\n\
         For production, run `tercet server`; see `tercet cluster init --help`.\n\
         {rule}"
    )
}

/// The text that is printed when the server is ready.
fn banner(options: &DevOptions, addresses: &Addresses, data: &Path) -> String {
    let Addresses { http, grpc, tcp } = addresses;
    let purpose = "Tercet for tests and development: one node, no replication, no TLS.";
    if options.json {
        let fields = json!({ "http": http, "grpc": grpc, "tcp": tcp, "data": data });
        return format!(r#"{{"about":"{purpose}",{}"#, fields.to_string().trim_start_matches('{'));
    }

    let (id, secret) = LOCAL_KEY;
    let keys = if options.keys {
        format!("checked; id {id} with secret {secret} has all permissions")
    } else {
        "any access key and signature is accepted".to_owned()
    };
    let data = match &options.data {
        Some(data) => data.display().to_string(),
        None if data.starts_with(MEMORY_DIR) => "in memory, deleted at the end".to_owned(),
        None => format!("{}, deleted at the end", data.display()),
    };

    let mut rows = vec![
        ("SQS, SNS, CMQ", http.clone()),
        ("console", format!("{http}/console")),
        ("gRPC", grpc.clone()),
        ("CMQ over TCP", tcp.clone()),
        ("keys", keys),
        ("data", data),
    ];
    if let Some(seed) = options.chaos {
        rows.push(("chaos", format!("on, with seed {seed}")));
    }
    for name in &options.queues {
        rows.push(("queue", format!("{http}/000000000000/{name}")));
    }

    let rows = rows.iter().map(|(name, value)| format!("  {name:<15}{value}"));
    format!("{purpose}\n{}\nReady. Press Ctrl-C to stop.", rows.collect::<Vec<_>>().join("\n"))
}

/// Waits until the node is ready, and creates each named queue that does not exist yet.
async fn create_queues(service: &QueueService, names: &[String]) -> Result<(), PrepareError> {
    while !service.node().not_ready_reasons().is_empty() {
        sleep(READY_POLL_INTERVAL).await;
    }

    for name in names {
        if service::check_queue_exists(service, name).await.is_ok() {
            continue;
        }
        let created =
            service.create_default_queue(&Caller::keyless(DEV_CALLER, Origin::LOCAL), name).await;
        created.map_err(|cause| PrepareError::Queue { name: name.clone(), cause })?;
    }
    Ok(())
}

fn port_of(address: &str) -> Option<u16> {
    let (_, port) = address.rsplit_once(':')?;
    port.parse().ok()
}

/// The gRPC address of an earlier start on this data, if any. Fails if its file cannot be read.
fn stored_address(data: &Path) -> Result<Option<String>, RunError> {
    let file = data.join(ADDRESS_FILE);
    match fs::read_to_string(&file) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io(format!("cannot read {}", file.display()))(error)),
    }
}

/// Stores the gRPC address at the first start, and refuses a different one later. Each shard
/// stores this address in its membership and redirects clients to it, so it must not change.
fn store_or_check_address(
    data: &Path,
    stored: Option<String>,
    address: &str,
) -> Result<(), RunError> {
    match stored {
        Some(stored) if stored == address => Ok(()),
        Some(stored) => Err(RunError::Config(format!(
            "the data in {} belongs to the gRPC address {stored}, not {address}; choose that one \
             with --advertise and --grpc-port, or use another --data",
            data.display()
        ))),
        None => fs::create_dir_all(data)
            .and_then(|()| fs::write(data.join(ADDRESS_FILE), format!("{address}\n")))
            .map_err(io(data.display().to_string())),
    }
}

fn temporary_parent() -> PathBuf {
    let free_bytes = rustix::fs::statvfs(MEMORY_DIR).map(|stat| stat.f_bavail * stat.f_frsize);
    let has_enough_space = free_bytes.is_ok_and(|bytes| bytes >= MIN_MEMORY_FREE_BYTES);
    let is_writable = rustix::fs::access(MEMORY_DIR, rustix::fs::Access::WRITE_OK).is_ok();
    if has_enough_space && is_writable { MEMORY_DIR.into() } else { std::env::temp_dir() }
}

/// A directory that is deleted when this value is dropped. It is locked while its process lives,
/// so the next server can delete the directory of one that was killed.
struct TemporaryDir {
    path: PathBuf,
    _lock: File,
}

impl TemporaryDir {
    fn create(parent: &Path) -> Result<Self, RunError> {
        Self::delete_abandoned(parent);
        let name = format!("{TEMPORARY_PREFIX}{:016x}", rand::random::<u64>());

        let hidden_path = parent.join(format!(".{name}"));
        let path = parent.join(name);

        let lock = Self::create_locked(&hidden_path, &path);
        let lock = lock.map_err(io(format!("cannot create {}", path.display())))?;
        Ok(Self { path, _lock: lock })
    }

    /// Creates the directory under a hidden name, and renames it once it is locked. Otherwise
    /// another server could delete it as abandoned.
    fn create_locked(hidden_path: &Path, path: &Path) -> std::io::Result<File> {
        fs::create_dir(hidden_path)?;
        let lock = File::open(hidden_path)?;
        lock.lock()?;
        fs::rename(hidden_path, path)?;
        Ok(lock)
    }

    fn delete_abandoned(parent: &Path) {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let is_dev_directory =
                entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX)
                    && entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_dev_directory && File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok())
            {
                // Another server may delete it at the same time.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // A background thread of the storage can create a file during the first attempt.
        let removed = fs::remove_dir_all(&self.path).or_else(|_| fs::remove_dir_all(&self.path));
        if let Err(error) = removed {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete the data");
        }
    }
}
