//! Tercet as the queue under test: a local cluster of `tercet dev up`, and clients of its two APIs.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use tercet_bench::sqs::{LOCAL_KEY, SqsClient};
use tercet_bench::sqs_queue::SqsQueue;
use tercet_bench::tercet_queue::{DEFAULT_LEASE_S, TercetQueue};
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::{admin, local};
use tercet_client::{Client, ClientConfig, QueueAttributes};
use tercet_tls::{CertReloader, Connector};
use tokio::process::Command;

use crate::MAX_BODY_BYTES;
use crate::connection::{REPLY_TIMEOUT, REPLY_TIMEOUT_DURING_FAULT};
use crate::servers::{Placement, QUEUE, System};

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

    /// Starts the nodes. Returns their process ids and addresses.
    pub(crate) async fn start(&mut self) -> Result<(Vec<u32>, Vec<String>), Error> {
        let mut up = Command::new(&self.program);
        up.args(["dev", "up", "--dir"]).arg(&self.folder);
        if self.has_tls() {
            // An AWS SDK has no client certificate.
            up.args(["--tls", "--queue-flag=--tls-open=http"]);
        }
        let status = up.stdin(Stdio::null()).stdout(Stdio::null()).status().await;
        if !status.map_err(Error::on(&self.program))?.success() {
            let folder = self.folder.display();
            return Err(Error::Other(format!("the nodes do not start; see {folder}")));
        }
        // `ClusterDir::open` would set this cluster's certificates for all later clusters too.
        self.cluster = ClusterDir::create(&self.folder)?.cluster()?;
        let pids = self.cluster.queue.iter().map(|node| node.pid).collect();
        Ok((pids, self.cluster.addresses(NodeKind::Queue)))
    }

    /// Stops the nodes, if there are any.
    pub(crate) async fn stop(&self) {
        if let Ok(directory) = ClusterDir::create(&self.folder) {
            let _ = local::stop_all(&directory).await;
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
        let nodes = &self.cluster.queue;
        let leader = admin::leader_of(&admin::fetch_statuses(nodes).await, queue.shard);
        Ok(nodes.iter().position(|node| Some(&node.node) == leader.as_ref()))
    }

    fn grpc_config(&self) -> ClientConfig {
        ClientConfig::new(self.cluster.addresses(NodeKind::Queue))
    }

    fn grpc_client(&self) -> Result<Client, Error> {
        Client::new(self.grpc_config()).map_err(Error::call("queue"))
    }

    /// Clients of the gRPC API. They find the leader themselves.
    pub(crate) fn grpc_clients(&self, count: usize) -> Result<Vec<TercetQueue>, Error> {
        let clients = (0..count).map(|_| TercetQueue::new(self.grpc_config(), QUEUE));
        clients.collect::<Result<_, _>>().map_err(Error::call("queue"))
    }

    fn sqs_client(&self, nodes: &[NodeEntry], timeout: Duration) -> Result<SqsClient, Error> {
        // This directory has only the authority's certificate, so the client presents none.
        let authority = self.folder.join("certs/authority");
        let certificates = self.has_tls().then(|| CertReloader::open(&authority, None));
        let connector = Connector::new(certificates.transpose().map_err(Error::call("TLS"))?);
        let addresses = nodes.iter().map(|node| node.http.clone()).collect();
        Ok(SqsClient::new(addresses, LOCAL_KEY.0, LOCAL_KEY.1, timeout).with_connector(connector))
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
