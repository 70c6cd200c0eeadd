//! The gRPC calls of an operator, who reaches each node directly.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use tercet_admin::health::{HealthReport, NodeState, leader};
use tercet_net::{Connector, server_dialer};
use tercet_proto::admin::v1::{ShardStatus, StatusReply, StatusRequest};
use tercet_proto::credentials::{Authorized, CallCredentials, Credentials};
use tercet_proto::rpc::{self, Rpc};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::server::{Server, node_id};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens simulated connections.
pub(crate) fn connector() -> Connector {
    Connector::default().with_dialer(server_dialer())
}

pub(crate) fn channel(address: SocketAddr) -> Channel {
    connector().channel(&Endpoint::from_shared(format!("http://{address}")).expect("an address"))
}

/// Calls a node once, on a new connection.
pub(super) async fn call<R: Rpc>(address: SocketAddr, request: &R) -> Result<R::Reply, Status> {
    call_as(None, address, request).await
}

/// As [`call`], with a key pair.
pub(crate) async fn call_as<R: Rpc>(
    key: Option<&Credentials>,
    address: SocketAddr,
    request: &R,
) -> Result<R::Reply, Status> {
    let credentials = CallCredentials::new(key, &address.to_string(), false);
    let channel = Authorized::new(channel(address), credentials);
    let reply = timeout(CALL_TIMEOUT, rpc::call(&channel, request)).await;
    reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no reply in time")))
}

/// What each node says about itself.
pub(crate) struct ClusterStatus(Vec<(String, Result<StatusReply, String>)>);

impl ClusterStatus {
    pub(super) async fn read(server: Server, nodes: &[u64]) -> Self {
        let statuses = nodes.iter().map(async |&node| {
            let address = server.grpc_address(node);
            let status = timeout(STATUS_TIMEOUT, call(address, &StatusRequest {})).await;
            let status = status.ok().and_then(Result::ok).ok_or_else(|| "no status".to_owned());
            (server.name(node), status)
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
            Some((node_id(&status.node), replica))
        })
    }

    pub(crate) fn leader(&self, shard: u32) -> Option<(u64, &ShardStatus)> {
        leader(self.replicas(shard))
    }

    /// What `tercet cluster status` says.
    pub(crate) fn health(&self) -> HealthReport {
        let nodes: Vec<NodeState<String>> =
            self.0.iter().map(|(node, status)| (&**node, status)).collect();
        let mut report = HealthReport::default();
        report.add_nodes("", &nodes);
        report
    }
}
