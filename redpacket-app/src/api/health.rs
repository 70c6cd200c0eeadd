//! The status of this node, and the health of the cluster from the statuses of all nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tercet_admin::health::{HealthReport, UNREACHABLE};
use tercet_machine::ShardId;
use tercet_net::TlsIdentity;
use tercet_proto::Message as _;
use tercet_proto::admin::v1::{ShardKind, StatusReply};
use tercet_proto::limits::HEALTH_STATUS_TIMEOUT;
use tercet_replica::{ForwardedCallHandler, Leader, RaftNode, ShardError};

use crate::limits::PACKET_SHARDS_BASE;

/// Payment nodes are named a1, a2 and so on, to distinguish them from queue nodes.
pub(crate) fn node_name(node: u64) -> String {
    format!("a{node}")
}

/// The status of this node.
pub(crate) fn status(replica: &RaftNode, identity: &TlsIdentity) -> StatusReply {
    let kind = |shard: ShardId| match shard.0 > PACKET_SHARDS_BASE {
        true => ShardKind::Packets,
        false => ShardKind::Ledger,
    };
    tercet_telemetry::node_status(replica, identity, node_name, kind)
}

/// The health of the cluster, as this node sees it.
pub(crate) async fn cluster_health(replica: &RaftNode) -> HealthReport {
    let statuses = replica.nodes().into_iter().map(|(node, address)| async move {
        let peer = Leader { node, address };
        let reply = replica.forward_call(&peer, Bytes::new(), HEALTH_STATUS_TIMEOUT).await;
        let status = reply.ok().and_then(|reply| StatusReply::decode(reply).ok());
        (node_name(node), status.ok_or_else(|| UNREACHABLE.to_owned()))
    });
    let statuses = join_all(statuses).await;
    let states: Vec<_> = statuses.iter().map(|(node, status)| (node.as_str(), status)).collect();
    let mut report = HealthReport::default();
    report.add_nodes("", &states);
    report
}

/// Lets the other nodes read the status of this one. It is the only call that they forward.
pub(crate) fn serve_status(replica: &Arc<RaftNode>, identity: TlsIdentity) {
    let handler = StatusHandler { replica: Arc::downgrade(replica), identity };
    replica.set_forwarded_call_handler(Arc::new(handler));
}

struct StatusHandler {
    replica: std::sync::Weak<RaftNode>,
    identity: TlsIdentity,
}

impl ForwardedCallHandler for StatusHandler {
    fn run(&self, _: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        Box::pin(async {
            let replica = self.replica.upgrade().ok_or(ShardError::Stopping)?;
            Ok(status(&replica, &self.identity).encode_to_vec().into())
        })
    }
}
