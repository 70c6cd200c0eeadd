//! The servers of one system on loopback: a cluster of three with its data on the real disk, or one
//! test server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use rustix::process::{Signal, kill_process};
use tercet_load::sqs_queue::SqsQueue;
use tokio::time::sleep;

use crate::driver::Driver;
use crate::error::Error;
use crate::kafka::KafkaServers;
use crate::points::Point;
use crate::processes::{POLL_INTERVAL, Processes, READY_TIMEOUT, to_pid};
use crate::rocketmq::RocketMqServers;
use crate::tercet::TercetServers;
use crate::test_servers::{self, TestServer};
use crate::{Args, name, nats, rabbit};

/// The name of the queue under test.
pub(crate) const QUEUE: &str = "bench";
/// Servers of each cluster; each has a copy of every message.
pub(crate) const SERVERS: usize = 3;

/// Enough consecutive ports for the servers of any system. The last is that of its driver.
const RESERVED_PORTS: u16 = 16;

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
    /// A share group of Kafka, which syncs before each reply.
    KafkaFsync,
    /// A share group of Kafka with its default: no reply waits for a sync.
    KafkaDefault,
    /// RocketMQ with POP consumers. Only its master syncs before a reply.
    Rocketmq,
    /// Tercet's gRPC API, with the Rust client.
    Tercet,
    /// Tercet's gRPC API, with unary calls of a generated stub at the public addresses.
    TercetStubs,
    /// Tercet's SQS API.
    TercetSqs,
    /// Tercet's SQS API, with TLS to the clients and between the nodes.
    TercetSqsTls,
    /// The test server `tercet dev`.
    TercetDev,
    /// The test server moto.
    Moto,
    /// The test server LocalStack, without its container.
    Localstack,
    /// The test server MiniStack.
    Ministack,
    /// The test server fauxqs.
    Fauxqs,
    /// The test server ElasticMQ.
    Elasticmq,
}

/// Systems of the same kind are started and called in the same way.
pub(crate) enum SystemKind {
    Rabbit,
    Nats,
    Kafka,
    RocketMq,
    Tercet,
    TestServer(&'static TestServer),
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
    jars: PathBuf,
    tercet: TercetServers,
    /// The directory of a test server's program.
    test_server_bin: PathBuf,
    /// Empty until the queue of a test server is created.
    test_queue_url: String,
    folder: PathBuf,
    /// The first of the servers' consecutive ports. It is `None` until their first start.
    port: Option<u16>,
    processes: Processes,
    pids: Vec<u32>,
    addresses: Vec<String>,
}

impl System {
    /// The name in tables and in the plot.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Rabbit => "RabbitMQ",
            Self::NatsAlways => "NATS, sync always",
            Self::NatsDefault => "NATS, default",
            Self::KafkaFsync => "Kafka, fsync",
            Self::KafkaDefault => "Kafka, default",
            Self::Rocketmq => "RocketMQ",
            Self::Tercet => "Tercet, gRPC",
            Self::TercetStubs => "Tercet, gRPC stubs",
            Self::TercetSqs => "Tercet, SQS",
            Self::TercetSqsTls => "Tercet, SQS, TLS",
            Self::TercetDev => "tercet dev",
            Self::Moto => "moto",
            Self::Localstack => "LocalStack",
            Self::Ministack => "MiniStack",
            Self::Fauxqs => "fauxqs",
            Self::Elasticmq => "ElasticMQ",
        }
    }

    pub(crate) const fn kind(self) -> SystemKind {
        match self {
            Self::Rabbit => SystemKind::Rabbit,
            Self::NatsAlways | Self::NatsDefault => SystemKind::Nats,
            Self::KafkaFsync | Self::KafkaDefault => SystemKind::Kafka,
            Self::Rocketmq => SystemKind::RocketMq,
            Self::Tercet | Self::TercetStubs | Self::TercetSqs | Self::TercetSqsTls => {
                SystemKind::Tercet
            }
            Self::TercetDev => SystemKind::TestServer(&test_servers::TERCET_DEV),
            Self::Moto => SystemKind::TestServer(&test_servers::MOTO),
            Self::Localstack => SystemKind::TestServer(&test_servers::LOCALSTACK),
            Self::Ministack => SystemKind::TestServer(&test_servers::MINISTACK),
            Self::Fauxqs => SystemKind::TestServer(&test_servers::FAUXQS),
            Self::Elasticmq => SystemKind::TestServer(&test_servers::ELASTICMQ),
        }
    }

    pub(crate) const fn is_test_server(self) -> bool {
        matches!(self.kind(), SystemKind::TestServer(_))
    }

    /// Whether its client runs in a process of its own. See [`crate::driver`].
    pub(crate) const fn has_driver(self) -> bool {
        matches!(self.kind(), SystemKind::Kafka | SystemKind::RocketMq)
    }

    pub(crate) const fn runs_on_java(self) -> bool {
        self.has_driver() || matches!(self, Self::Elasticmq)
    }

    pub(crate) const fn is_sqs(self) -> bool {
        matches!(self, Self::TercetSqs | Self::TercetSqsTls) || self.is_test_server()
    }

    /// Whether its clients make single calls to any node, in place of streams to the leader.
    pub(crate) const fn has_unary_calls(self) -> bool {
        self.is_sqs() || matches!(self, Self::TercetStubs)
    }
}

impl Servers {
    /// Servers that are not started yet. `label` makes their folder unique within a run, because
    /// the folder of a failed point is kept.
    pub(crate) fn new(system: System, label: &str, arguments: &Args) -> Self {
        let folder =
            arguments.dir.join(format!("{}-{label}-{}", name(&system), std::process::id()));
        let test_server_bin = match system {
            System::TercetDev => arguments.binaries.clone(),
            _ => arguments.test_servers.join(name(&system)).join("bin"),
        };
        Self {
            system,
            tercet: TercetServers::new(&arguments.binaries, &folder, system),
            nats: arguments.nats.clone(),
            rabbit: arguments.rabbit.clone(),
            jars: arguments.jars.clone(),
            test_server_bin,
            test_queue_url: String::new(),
            folder,
            port: None,
            processes: Processes::default(),
            pids: Vec::new(),
            addresses: Vec::new(),
        }
    }

    pub(crate) const fn system(&self) -> System {
        self.system
    }

    pub(crate) const fn tercet(&self) -> &TercetServers {
        &self.tercet
    }

    /// The driver of servers that have been started.
    pub(crate) const fn driver(&self) -> Driver {
        Driver { port: self.port.expect("the servers have ports") + RESERVED_PORTS - 1 }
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
        self.port = Some(port);

        (self.pids, self.addresses) = match self.system.kind() {
            SystemKind::Rabbit => {
                let servers = rabbit::RabbitServers { scripts: &self.rabbit, folder, port };
                servers.start(&mut self.processes, is_new).await?
            }
            SystemKind::Nats => {
                let is_synced = self.system == System::NatsAlways;
                let servers = nats::NatsServers { program: &self.nats, folder, port, is_synced };
                servers.start(&mut self.processes).await?
            }
            SystemKind::Kafka => {
                let jars = &self.jars.join("kafka");
                let is_synced = self.system == System::KafkaFsync;
                let servers = KafkaServers { jars, folder, port, driver: self.driver(), is_synced };
                servers.start(&mut self.processes).await?
            }
            SystemKind::RocketMq => {
                let jars = &self.jars.join("rocketmq");
                let servers = RocketMqServers { jars, folder, port, driver: self.driver() };
                servers.start(&mut self.processes).await?
            }
            SystemKind::Tercet => self.tercet.start().await?,
            SystemKind::TestServer(server) => {
                server.start(&mut self.processes, &self.test_server_bin, folder, port).await?
            }
        };
        Ok(())
    }

    /// Stops the servers; their data stays.
    pub(crate) async fn stop(&mut self) {
        self.tercet.stop().await;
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

    /// Creates the queue of a point.
    pub(crate) async fn create_queue(&mut self, point: Point) -> Result<(), Error> {
        match self.system.kind() {
            SystemKind::Rabbit => rabbit::create_queue(&self.addresses[0]).await,
            SystemKind::Kafka | SystemKind::RocketMq => self.driver().create_queue().await,
            SystemKind::Nats => {
                nats::create_queue(&self.addresses[0], point == Point::Batch128).await
            }
            SystemKind::Tercet => {
                let created = self.tercet.create_queue(point == Point::Fifo10).await;
                created.map_err(|error| error.to_string())
            }
            SystemKind::TestServer(_) => {
                let created = test_servers::create_queue(&self.addresses[0]).await;
                created.map(|url| self.test_queue_url = url)
            }
        }
        .map_err(Error::call("create queue"))
    }

    /// A client of the SQS API with at most `senders` sends in flight.
    pub(crate) fn sqs_queue(
        &self,
        placement: Placement,
        senders: usize,
        has_fault: bool,
    ) -> Result<SqsQueue, Error> {
        if !self.system.is_test_server() {
            return self.tercet.sqs_queue(placement, senders, has_fault);
        }
        let client = test_servers::client(&self.addresses[0]);
        Ok(SqsQueue::new(client, self.test_queue_url.clone(), senders))
    }

    /// The placement without a fault. Clients with streams connect to the leader.
    pub(crate) async fn placement(&self) -> Result<Placement, Error> {
        Ok(if self.system.has_unary_calls() {
            Placement::Spread
        } else {
            Placement::At(self.leader().await?)
        })
    }

    /// The server that leads the queue.
    pub(crate) async fn leader(&self) -> Result<usize, Error> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let leader = match self.system.kind() {
                // The server at which the queue was declared.
                SystemKind::Rabbit | SystemKind::TestServer(_) => Some(0),
                SystemKind::Nats => nats::leader(&self.addresses).await,
                SystemKind::Kafka | SystemKind::RocketMq => {
                    self.driver().leader(&self.addresses).await
                }
                SystemKind::Tercet => self.tercet.leader().await?,
            };
            if let Some(leader) = leader {
                return Ok(leader);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::Other("the queue has no leader".to_owned()))
    }
}

/// The path of a server's log file.
pub(crate) fn log_path(folder: &Path, server: usize) -> PathBuf {
    folder.join(format!("{}.log", server + 1))
}
