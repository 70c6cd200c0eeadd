//! Three servers of one system on loopback, with their data on the real disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, DirOption, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::local::{self, LocalClusterOptions};
use tercet_bench::tercet_queue::TercetQueue;
use tokio::time::sleep;

use crate::processes::{POLL_INTERVAL, Processes, READY_TIMEOUT, to_pid};
use crate::{Args, nats, rabbit};

/// The name of the queue under test.
pub(crate) const QUEUE: &str = "bench";
/// Servers of each system; each has a copy of every message.
pub(crate) const SERVERS: usize = 3;
/// The wait after a queue is created, in which its replicas find each other.
const QUEUE_STARTUP_WAIT: Duration = Duration::from_secs(1);

/// Enough consecutive ports for the servers of any system.
const RESERVED_PORTS: u16 = 10;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum System {
    /// RabbitMQ with a quorum queue.
    Rabbit,
    /// NATS JetStream, which syncs before each reply.
    NatsAlways,
    /// NATS JetStream with its default: it syncs every two minutes, so a power failure loses
    /// messages.
    NatsDefault,
    /// Tercet.
    Tercet,
}

/// The server that clients use first.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Placement {
    /// All clients use the server with this index.
    At(usize),
    /// The clients are distributed over the servers round-robin.
    Spread,
}

/// The servers of one system.
pub(crate) struct Servers {
    system: System,
    nats: PathBuf,
    rabbit: PathBuf,
    folder: PathBuf,
    /// The first of the servers' consecutive ports. It is `None` until their first start.
    port: Option<u16>,
    processes: Processes,
    pids: Vec<u32>,
    addresses: Vec<String>,
}

impl System {
    /// All systems, in the order of a run.
    pub(crate) const ALL: [Self; 4] =
        [Self::Rabbit, Self::NatsAlways, Self::NatsDefault, Self::Tercet];

    /// The name in results and on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Rabbit => "rabbit",
            Self::NatsAlways => "nats-always",
            Self::NatsDefault => "nats-default",
            Self::Tercet => "tercet",
        }
    }
}

impl Servers {
    /// Servers that are not started yet.
    pub(crate) fn new(system: System, arguments: &Args) -> Self {
        Self {
            system,
            nats: arguments.nats.clone(),
            rabbit: arguments.rabbit.clone(),
            folder: arguments.dir.join(format!("{}-{}", system.name(), std::process::id())),
            port: None,
            processes: Processes::default(),
            pids: Vec::new(),
            addresses: Vec::new(),
        }
    }

    pub(crate) const fn system(&self) -> System {
        self.system
    }

    /// Process ids, in the order of the addresses.
    pub(crate) fn pids(&self) -> &[u32] {
        &self.pids
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Starts the servers, and returns when they are ready. After a stop, they restart with their
    /// data.
    pub(crate) async fn start(&mut self) -> Result<(), Error> {
        fs::create_dir_all(&self.folder).map_err(Error::on(&self.folder))?;
        let (folder, is_new) = (self.folder.as_path(), self.port.is_none());
        let port = match self.port {
            Some(port) => port,
            None => crate::processes::free_ports(RESERVED_PORTS)?,
        };
        (self.pids, self.addresses) = match self.system {
            System::Rabbit => {
                let servers = rabbit::RabbitServers { scripts: &self.rabbit, folder, port };
                servers.start(&mut self.processes, is_new).await?
            }
            System::NatsAlways | System::NatsDefault => {
                let is_synced = self.system == System::NatsAlways;
                let servers = nats::NatsServers { program: &self.nats, folder, port, is_synced };
                servers.start(&mut self.processes).await?
            }
            System::Tercet => {
                let directory = ClusterDir::create(&DirOption { path: self.folder.clone() })?;
                let cluster = local::up(&directory, &LocalClusterOptions::default()).await?;
                let pids = cluster.queue.iter().map(|node| node.pid).collect();
                (pids, cluster.addresses(NodeKind::Queue))
            }
        };
        self.port = Some(port);
        Ok(())
    }

    /// Stops the servers; their data stays.
    pub(crate) async fn stop(&mut self) {
        if let Ok(directory) = ClusterDir::open(&DirOption { path: self.folder.clone() }) {
            // They may have been stopped already.
            let _ = local::stop_all(&directory).await;
        }
        self.processes.stop().await;
    }

    pub(crate) fn remove_data(&self) -> Result<(), Error> {
        fs::remove_dir_all(&self.folder).map_err(Error::on(&self.folder))
    }

    /// Sends a signal to a server. It has no effect if the server has ended.
    pub(crate) fn signal(&self, server: usize, signal: Signal) {
        if let Some(pid) = self.pids.get(server).and_then(|pid| to_pid(*pid)) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Creates the queue. Returns the server that leads it.
    pub(crate) async fn create_queue(&self, has_batches: bool) -> Result<usize, Error> {
        match self.system {
            System::Rabbit => rabbit::create_queue(&self.addresses[0]).await,
            System::NatsAlways | System::NatsDefault => {
                nats::create_queue(&self.addresses[0], has_batches).await
            }
            System::Tercet => {
                let created = self.tercet_client()?.create_queue(QUEUE, Default::default()).await;
                created.map(drop).map_err(|error| error.to_string())
            }
        }
        .map_err(Error::call("create queue"))?;
        sleep(QUEUE_STARTUP_WAIT).await;
        self.leader().await
    }

    /// The server that leads the queue.
    pub(crate) async fn leader(&self) -> Result<usize, Error> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let leader = match self.system {
                // The server at which the queue was declared.
                System::Rabbit => Some(0),
                System::NatsAlways | System::NatsDefault => nats::leader(&self.addresses).await,
                System::Tercet => self.tercet_leader().await?,
            };
            if let Some(leader) = leader {
                return Ok(leader);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::NoLeader { shard: "the queue" })
    }

    fn tercet_client(&self) -> Result<tercet_client::Client, Error> {
        let config = connection::client_config(self.addresses.iter().cloned());
        tercet_client::Client::new(config).map_err(Error::call("queue"))
    }

    async fn tercet_leader(&self) -> Result<Option<usize>, Error> {
        let queue = self.tercet_client()?.get_queue(QUEUE).await.map_err(Error::call("queue"))?;
        let cluster: ClusterFile =
            ClusterDir::open(&DirOption { path: self.folder.clone() })?.cluster()?;
        let leader = admin::leader_of(&admin::fetch_statuses(&cluster.queue).await, queue.shard);
        Ok(cluster.queue.iter().position(|node| Some(&node.node) == leader.as_ref()))
    }

    /// Clients of Tercet. They find the leader themselves.
    pub(crate) fn tercet_clients(
        &self,
        count: usize,
        _: Placement,
    ) -> Result<Vec<TercetQueue>, Error> {
        let client =
            |_| TercetQueue::new(connection::client_config(self.addresses.iter().cloned()), QUEUE);
        (0..count).map(client).collect::<Result<_, _>>().map_err(Error::call("queue"))
    }
}

/// The path of a server's log file.
pub(crate) fn log_path(folder: &Path, server: usize) -> PathBuf {
    folder.join(format!("{}.log", server + 1))
}
