//! RabbitMQ over AMQP 0-9-1: a durable quorum queue, persistent messages, publisher confirms.
//!
//! AMQP has no reply to an acknowledgement, so a message counts as acknowledged as soon as the
//! acknowledgement is sent.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer};
use tercet_load::queue::DeliveryRecorder;
use tokio::time::{sleep, timeout};

use crate::connection::{PeerConnection, STOP_CHECK_INTERVAL};
use crate::error::Error;
use crate::processes::{POLL_INTERVAL, Processes, READY_TIMEOUT, wait_for_port};
use crate::servers::{QUEUE, SERVERS, log_path};

/// AMQP's delivery mode of a message that survives a restart.
const PERSISTENT: u8 = 2;
/// AMQP's code of a normal close.
const REPLY_SUCCESS: u16 = 200;
/// A consumer acknowledges an incomplete batch if no further message arrives within this time.
const ACK_DELAY: Duration = Duration::from_millis(2);

/// Three brokers, independent of any RabbitMQ service on this machine.
pub(crate) struct RabbitServers<'a> {
    pub(crate) scripts: &'a Path,
    pub(crate) folder: &'a Path,
    /// The first of eight consecutive ports: three for clients, three for traffic between the
    /// brokers, one for epmd (Erlang's port mapper), and one for the command line tools.
    pub(crate) port: u16,
}

fn node_name(server: usize) -> String {
    format!("n{}@localhost", server + 1)
}

impl RabbitServers<'_> {
    fn home(&self, server: usize) -> PathBuf {
        self.folder.join(format!("n{}", server + 1))
    }

    /// Starts epmd, and then all brokers at once, because a new broker waits for the others.
    /// Returns the process ids and addresses of the brokers. `is_new` is `false` for a restart.
    pub(crate) async fn start(
        &self,
        processes: &mut Processes,
        is_new: bool,
    ) -> Result<(Vec<u32>, Vec<String>), Error> {
        if is_new {
            self.write_files()?;
        }
        let (epmd_port, epmd_log) = (self.port + 6, self.folder.join("epmd.log"));
        let mut epmd = Command::new(self.scripts.join("epmd"));
        epmd.args(["-port", &epmd_port.to_string(), "-address", "127.0.0.1"]);
        processes.spawn(&mut epmd, &epmd_log)?;
        wait_for_port(epmd_port, &epmd_log).await?;
        for (server, port) in (0..SERVERS).zip(self.port..) {
            // The pid file of an earlier start names another process.
            let _ = fs::remove_file(self.home(server).join("pid"));
            processes.spawn(&mut self.broker(server, port), &log_path(self.folder, server))?;
        }
        let (mut pids, mut addresses) = (Vec::new(), Vec::new());
        for (server, port) in (0..SERVERS).zip(self.port..) {
            pids.push(self.pid(server).await?);
            wait_for_port(port, &log_path(self.folder, server)).await?;
            addresses.push(format!("amqp://guest:guest@127.0.0.1:{port}/%2f"));
        }
        if is_new {
            self.wait_for_cluster().await?;
        }
        Ok((pids, addresses))
    }

    fn write_files(&self) -> Result<(), Error> {
        for (server, port) in (0..SERVERS).zip(self.port..) {
            let home = self.home(server);
            fs::create_dir_all(&home).map_err(Error::on(&home))?;
            let path = home.join("rabbitmq.conf");
            fs::write(&path, config(port)).map_err(Error::on(&path))?;
        }
        let plugins = self.folder.join("enabled_plugins");
        fs::write(&plugins, "[].\n").map_err(Error::on(&plugins))?;
        let cookie = self.folder.join(".erlang.cookie");
        let secret = format!("{:016X}", rand::random::<u64>());
        fs::write(&cookie, secret).map_err(Error::on(&cookie))?;
        // Erlang rejects a cookie that others can read.
        let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o400);
        fs::set_permissions(&cookie, owner_only).map_err(Error::on(&cookie))
    }

    /// A script of RabbitMQ that ignores the settings of the machine's own service.
    fn script(&self, script: &str) -> Command {
        let mut command = Command::new(self.scripts.join(script));
        // The scripts start `erl` from the PATH.
        let path = std::env::var("PATH").unwrap_or_default();
        let tools_port = (self.port + 7).to_string();
        command
            .env("PATH", format!("{}:{path}", self.scripts.display()))
            .env("HOME", self.folder)
            .env("ERL_EPMD_PORT", (self.port + 6).to_string())
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", self.folder.join("enabled_plugins"))
            .env("RABBITMQ_CTL_DIST_PORT_MIN", &tools_port)
            .env("RABBITMQ_CTL_DIST_PORT_MAX", &tools_port);
        command
    }

    fn broker(&self, server: usize, port: u16) -> Command {
        let (home, mut command) = (self.home(server), self.script("rabbitmq-server"));
        command
            .env("RABBITMQ_NODENAME", node_name(server))
            .env("RABBITMQ_NODE_PORT", port.to_string())
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_DIST_PORT", (port + 3).to_string())
            .env("RABBITMQ_CONFIG_FILE", home.join("rabbitmq.conf"))
            .env("RABBITMQ_MNESIA_BASE", home.join("mnesia"))
            .env("RABBITMQ_LOG_BASE", home.join("log"))
            .env("RABBITMQ_PID_FILE", home.join("pid"))
            .env("RABBITMQ_FEATURE_FLAGS_FILE", home.join("feature_flags"))
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "-kernel inet_dist_use_interface {127,0,0,1}",
            );
        command
    }

    /// The broker's process. It is a child of the script that was started.
    async fn pid(&self, server: usize) -> Result<u32, Error> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let text = fs::read_to_string(self.home(server).join("pid")).unwrap_or_default();
            if let Ok(pid) = text.trim().parse() {
                return Ok(pid);
            }
            sleep(POLL_INTERVAL).await;
        }
        let log_path = log_path(self.folder, server);
        Err(Error::Other(format!(
            "{} does not start; see {}",
            node_name(server),
            log_path.display()
        )))
    }

    /// Waits until all brokers are members: a queue that is declared earlier has fewer replicas.
    async fn wait_for_cluster(&self) -> Result<(), Error> {
        let mut wait = self.script("rabbitmqctl");
        let (servers, secs) = (SERVERS.to_string(), READY_TIMEOUT.as_secs().to_string());
        wait.args(["-n", &node_name(0), "await_online_nodes", &servers, "-t", &secs]);
        wait.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let status = tokio::process::Command::from(wait).status().await;
        if status.map_err(Error::on(&self.scripts.join("rabbitmqctl")))?.success() {
            return Ok(());
        }
        Err(Error::Other(format!("the brokers form no cluster; see {}", self.folder.display())))
    }
}

fn config(port: u16) -> String {
    let members = (0..SERVERS).map(|server| {
        format!("cluster_formation.classic_config.nodes.{} = {}\n", server + 1, node_name(server))
    });
    format!(
        "listeners.tcp.1 = 127.0.0.1:{port}\nnum_acceptors.tcp = 4\n\
         vm_memory_high_watermark.absolute = 6GB\ndisk_free_limit.absolute = 1GB\n\
         log.file.level = warning\ncluster_partition_handling = ignore\n\
         cluster_formation.peer_discovery_backend = classic_config\n{}",
        members.collect::<String>()
    )
}

async fn connect(address: &str) -> lapin::Result<Connection> {
    let runtime = async_rs::Runtime::tokio_current();
    Connection::connect_with_runtime(address, ConnectionProperties::default(), runtime).await
}

/// Declares the queue at one broker, which leads it.
pub(crate) async fn create_queue(address: &str) -> Result<(), String> {
    let declare = async {
        let connection = connect(address).await?;
        let channel = connection.create_channel().await?;
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        let members = i32::try_from(SERVERS).unwrap_or(i32::MAX);
        arguments.insert("x-quorum-initial-group-size".into(), AMQPValue::LongInt(members));
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(QUEUE.into(), durable, arguments).await?;
        connection.close(REPLY_SUCCESS, "".into()).await
    };
    declare.await.map_err(|error: lapin::Error| error.to_string())
}

/// A channel with publisher confirms.
pub(crate) struct RabbitConnection {
    channel: Channel,
    queue: String,
    /// The channel exists as long as its connection.
    _connection: Connection,
}

impl PeerConnection for RabbitConnection {
    async fn open(address: &str, queue: &str) -> Result<Self, String> {
        let open = async {
            let connection = connect(address).await?;
            let channel = connection.create_channel().await?;
            channel.confirm_select(Default::default()).await?;
            Ok(Self { channel, queue: queue.to_owned(), _connection: connection })
        };
        open.await.map_err(|error: lapin::Error| error.to_string())
    }

    async fn send(&self, bodies: Vec<Bytes>) -> Result<(), String> {
        let mut confirmations = Vec::with_capacity(bodies.len());
        for body in &bodies {
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let queue = self.queue.as_str().into();
            let published =
                self.channel.basic_publish("".into(), queue, Default::default(), body, properties);
            confirmations.push(published.await.map_err(|error| error.to_string())?);
        }
        for confirmation in confirmations {
            if !confirmation.await.map_err(|error| error.to_string())?.is_ack() {
                return Err("the broker rejected a message".to_owned());
            }
        }
        Ok(())
    }

    async fn consume(
        address: &str,
        queue: &str,
        deliveries: &DeliveryRecorder,
    ) -> Result<(), String> {
        let consume = async {
            let connection = connect(address).await?;
            let channel = connection.create_channel().await?;
            let prefetch = u16::try_from(deliveries.prefetch).unwrap_or(u16::MAX);
            channel.basic_qos(prefetch, Default::default()).await?;
            let messages = channel.basic_consume(
                queue.into(),
                "".into(),
                Default::default(),
                Default::default(),
            );
            receive(&channel, messages.await?, deliveries).await?;
            connection.close(REPLY_SUCCESS, "".into()).await
        };
        consume.await.map_err(|error: lapin::Error| error.to_string())
    }
}

/// Receives messages, and acknowledges them in batches of the size that the producers send.
async fn receive(
    channel: &Channel,
    mut messages: Consumer,
    deliveries: &DeliveryRecorder,
) -> lapin::Result<()> {
    // A batch is at most half of the prefetch count. Otherwise the broker would stop delivering
    // while it waits for the acknowledgement.
    let ack_batch = deliveries.batch.min(deliveries.prefetch / 2);
    let (mut numbers, mut last_tag) = (Vec::new(), 0);
    while !deliveries.is_stopped() {
        let pause = if numbers.is_empty() { STOP_CHECK_INTERVAL } else { ACK_DELAY };
        let next: Option<Delivery> = match timeout(pause, messages.next()).await {
            Ok(Some(message)) => Some(message?),
            // The broker ended the consumer.
            Ok(None) => return Ok(()),
            Err(_) => None,
        };
        let is_idle = next.is_none();
        if let Some(message) = next {
            numbers.push(deliveries.deliver(&message.data, 0));
            last_tag = message.delivery_tag;
        }
        if numbers.len() >= ack_batch || (is_idle && !numbers.is_empty()) {
            channel.basic_ack(last_tag, BasicAckOptions { multiple: true }).await?;
            deliveries.acknowledge(&numbers, true);
            numbers.clear();
        }
    }
    Ok(())
}
