//! Tercet as the queue under test: a local cluster of `tercet dev up`, and clients of its two APIs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tercet_client::{Client, ClientConfig, QueueAttributes};
use tercet_load::sqs::{LOCAL_KEY, SqsClient};
use tercet_load::sqs_queue::SqsQueue;
use tercet_load::stub_queue::StubQueue;
use tercet_load::tercet_queue::{DEFAULT_LEASE_S, TercetQueue};
use tercet_tls::{CertReloader, Connector};
use tokio::process::Command;

use crate::MAX_BODY_BYTES;
use crate::connection::{REPLY_TIMEOUT, REPLY_TIMEOUT_DURING_FAULT};
use crate::error::Error;
use crate::servers::{Placement, QUEUE, System};

/// The file `cluster.json` of a local cluster.
#[derive(Debug, Default, Deserialize)]
struct ClusterFile {
    queue: Vec<NodeEntry>,
}

/// The name, the process and the addresses of a node.
#[derive(Debug, Deserialize)]
struct NodeEntry {
    node: String,
    pid: u32,
    grpc: String,
    public_grpc: String,
    http: String,
}

/// Three nodes.
pub(crate) struct TercetServers {
    program: PathBuf,
    folder: PathBuf,
    system: System,
    /// Empty until the first start.
    cluster: ClusterFile,
    /// Empty until the queue is created through SQS.
    queue_url: String,
}

impl TercetServers {
    /// Nodes that are not started yet. `binaries` is the directory of the program `tercet`.
    pub(crate) fn new(binaries: &Path, folder: &Path, system: System) -> Self {
        Self {
            program: binaries.join("tercet"),
            folder: folder.to_owned(),
            system,
            cluster: ClusterFile::default(),
            queue_url: String::new(),
        }
    }

    fn has_tls(&self) -> bool {
        self.system == System::TercetSqsTls
    }

    /// A command of the program `tercet` for this cluster.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).arg("--dir").arg(&self.folder).stdin(Stdio::null());
        command
    }

    fn cluster_file(&self) -> PathBuf {
        self.folder.join("cluster.json")
    }

    fn grpc_addresses(&self) -> Vec<String> {
        self.cluster.queue.iter().map(|node| node.grpc.clone()).collect()
    }

    /// Starts the nodes. Returns their process ids and addresses.
    pub(crate) async fn start(&mut self) -> Result<(Vec<u32>, Vec<String>), Error> {
        let mut up = self.command(&["dev", "up"]);
        if self.has_tls() {
            // An AWS SDK has no client certificate.
            up.args(["--tls", "--queue-flag=--tls-open=http"]);
        }
        let status = up.stdout(Stdio::null()).status().await;
        if !status.map_err(Error::on(&self.program))?.success() {
            let folder = self.folder.display();
            return Err(Error::Other(format!("the nodes do not start; see {folder}")));
        }
        let path = self.cluster_file();
        let text = fs::read(&path).map_err(Error::on(&path))?;
        self.cluster = serde_json::from_slice(&text).map_err(Error::call("cluster.json"))?;
        let pids = self.cluster.queue.iter().map(|node| node.pid).collect();
        Ok((pids, self.grpc_addresses()))
    }

    /// Stops the nodes, if there are any.
    pub(crate) async fn stop(&self) {
        if self.cluster_file().exists() {
            // The command prints its own error.
            let _ = self.command(&["dev", "down"]).stdout(Stdio::null()).status().await;
        }
    }

    /// Creates the queue through the API under test. Only SQS is measured with a FIFO queue.
    pub(crate) async fn create_queue(&mut self, is_fifo: bool) -> Result<(), Error> {
        if !self.system.is_sqs() {
            let max_message_bytes = Some(MAX_BODY_BYTES);
            let attributes = QueueAttributes { max_message_bytes, ..QueueAttributes::default() };
            let created = self.grpc_client()?.create_queue(QUEUE, attributes).await;
            return created.map(drop).map_err(Error::call("gRPC"));
        }
        let mut attributes = json!({"VisibilityTimeout": DEFAULT_LEASE_S.to_string()});
        let mut name = QUEUE.to_owned();
        if is_fifo {
            attributes["FifoQueue"] = json!("true");
            name += ".fifo";
        }
        let client = self.sqs_client(&self.cluster.queue, REPLY_TIMEOUT)?;
        self.queue_url =
            client.create_queue(&name, &attributes).await.map_err(Error::call("SQS"))?;
        Ok(())
    }

    /// The node that leads the standard queue, in a cluster without TLS.
    pub(crate) async fn leader(&self) -> Result<Option<usize>, Error> {
        let queue = self.grpc_client()?.get_queue(QUEUE).await.map_err(Error::call("queue"))?;
        let output = self.command(&["cluster", "status", "-o", "json"]).output().await;
        let output = output.map_err(Error::on(&self.program))?;
        let status = serde_json::from_slice(&output.stdout);
        let status = status.map_err(Error::call("tercet cluster status"))?;
        let leader = leader_of(&status, queue.shard);
        Ok(self.cluster.queue.iter().position(|node| Some(node.node.as_str()) == leader))
    }

    fn grpc_config(&self) -> ClientConfig {
        ClientConfig::new(self.grpc_addresses())
    }

    fn grpc_client(&self) -> Result<Client, Error> {
        Client::new(self.grpc_config()).map_err(Error::call("queue"))
    }

    /// Clients of the gRPC API. They find the leader themselves.
    pub(crate) fn grpc_clients(&self, count: usize) -> Result<Vec<TercetQueue>, Error> {
        let clients = (0..count).map(|_| TercetQueue::new(self.grpc_config(), QUEUE));
        clients.collect::<Result<_, _>>().map_err(Error::call("queue"))
    }

    /// A generated stub that calls all nodes in turn, with at most `senders` sends in flight.
    pub(crate) fn stub_queue(&self, senders: usize) -> Result<StubQueue, Error> {
        let nodes = self.cluster.queue.iter();
        let addresses: Vec<&str> = nodes.map(|node| node.public_grpc.as_str()).collect();
        StubQueue::new(&addresses, QUEUE, senders).map_err(Error::call("queue"))
    }

    fn sqs_client(&self, nodes: &[NodeEntry], timeout: Duration) -> Result<SqsClient, Error> {
        // This directory has only the authority's certificate, so the client presents none.
        let authority = self.folder.join("certs/authority");
        let certificates = self.has_tls().then(|| CertReloader::open(&authority, None));
        let connector = Connector::new(certificates.transpose().map_err(Error::call("TLS"))?);
        let addresses = nodes.iter().map(|node| node.http.clone()).collect();
        Ok(SqsClient::new(addresses, LOCAL_KEY.0, LOCAL_KEY.1, timeout).with_connector(connector))
    }

    /// A client of SQS and SNS that calls all nodes in turn.
    pub(crate) fn balanced_client(&self) -> Result<SqsClient, Error> {
        self.sqs_client(&self.cluster.queue, REPLY_TIMEOUT)
    }

    /// A client of the SQS API with at most `senders` sends in flight.
    pub(crate) fn sqs_queue(
        &self,
        placement: Placement,
        senders: usize,
        has_fault: bool,
    ) -> Result<SqsQueue, Error> {
        let nodes = &self.cluster.queue;
        let client = match placement {
            Placement::At(node) => self.sqs_client(&nodes[node..=node], REPLY_TIMEOUT),
            Placement::Spread if has_fault => self.sqs_client(nodes, REPLY_TIMEOUT_DURING_FAULT),
            Placement::Spread => self.sqs_client(nodes, REPLY_TIMEOUT),
        };
        Ok(SqsQueue::new(client?, self.queue_url.clone(), senders))
    }
}

/// The name of the node that leads a shard, from the output of `tercet cluster status`. If several
/// claim that, the one with the highest term is right.
fn leader_of(status: &Value, shard: u32) -> Option<&str> {
    let claims = status["nodes"].as_array()?.iter().filter_map(|node| {
        let replica =
            node["shards"].as_array()?.iter().find(|replica| replica["shard"] == shard)?;
        (replica["role"] == "leader").then_some((replica["term"].as_u64(), node["node"].as_str()?))
    });
    claims.max().map(|(_, node)| node)
}
