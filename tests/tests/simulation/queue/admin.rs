//! The gRPC calls of an operator, who reaches each node directly.

use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, TryFutureExt as _};
use tercet_admin::health::{HealthReport, NodeState, leader};
use tercet_net::{Connector, Stream, peer_channel};
use tercet_proto::admin::v1::{ShardStatus, StatusReply, StatusRequest};
use tercet_proto::credentials::{Authorized, CallCredentials};
use tercet_proto::rpc::{self, Rpc};
use tercet_runtime::TcpStream;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use super::cluster::grpc_address;
use super::plan::Plan;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls a node once, on a new connection, as a command does.
pub(crate) async fn call<R: Rpc>(node: u64, request: &R) -> Result<R::Reply, Status> {
    let address = grpc_address(node).to_string();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid address");
    let connect = move || {
        let stream = TcpStream::connect(grpc_address(node));
        stream.map_ok(|stream| Box::new(stream) as Box<dyn Stream>).boxed()
    };
    let channel = peer_channel(&endpoint, Connector::default(), connect);
    let channel = Authorized::new(channel, CallCredentials::new(None, &address, false));
    let reply = timeout(CALL_TIMEOUT, rpc::call(&channel, request)).await;
    reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no reply in time")))
}

/// What each node says about itself.
pub(crate) struct ClusterStatus(Vec<(String, Result<StatusReply, String>)>);

impl ClusterStatus {
    pub(crate) async fn read(plan: &Plan) -> Self {
        let statuses = plan.node_ids().map(async |node| {
            let status = timeout(STATUS_TIMEOUT, call(node, &StatusRequest {})).await;
            let status = status.ok().and_then(Result::ok).ok_or_else(|| "no status".to_owned());
            (node.to_string(), status)
        });
        Self(join_all(statuses).await)
    }

    pub(crate) fn responding(&self) -> impl Iterator<Item = &StatusReply> {
        self.0.iter().filter_map(|(_, status)| status.as_ref().ok())
    }

    /// The replicas of a shard, with their nodes.
    pub(crate) fn replicas(&self, shard: u32) -> impl Iterator<Item = (u64, &ShardStatus)> {
        self.responding().filter_map(move |status| {
            let replica = status.shards.iter().find(|replica| replica.shard == shard)?;
            Some((status.node.parse().ok()?, replica))
        })
    }

    pub(crate) fn leader(&self, shard: u32) -> Option<(u64, &ShardStatus)> {
        leader(self.replicas(shard))
    }

    /// What `tercet cluster health` says.
    pub(crate) fn health(&self) -> HealthReport {
        let nodes: Vec<NodeState> = self.0.iter().map(|(node, status)| (&**node, status)).collect();
        let mut report = HealthReport::default();
        report.add_nodes("", &nodes);
        report
    }
}
