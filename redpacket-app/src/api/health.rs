//! The status of this node, and the health of the cluster from the statuses of all nodes.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use futures::future::{join, join_all};
use tercet_admin::health::{HealthReport, Unreachable};
use tercet_admin::problem_list;
use tercet_machine::ShardId;
use tercet_monitoring::{PROBLEM_LOG_INTERVAL, ProblemLog, PublicAddress};
use tercet_net::TlsIdentity;
use tercet_proto::Message as _;
use tercet_proto::admin::v1::{ShardKind, StatusReply};
use tercet_proto::limits::HEALTH_STATUS_TIMEOUT;
use tercet_replica::{Leader, RaftNode};

use crate::app::App;
use crate::set::Set;
use crate::sets::{PeerCall, is_packet_shard};

/// Payment nodes are named a1, a2 and so on, to distinguish them from queue nodes.
pub(crate) fn node_name(node: u64) -> String {
    format!("a{node}")
}

/// What a node can report about itself as soon as its shards are open. Its services start only once
/// it has the data key, and a new node gets that only after an operator has seen its status and
/// added it.
pub(crate) struct OpenedNode {
    pub(crate) replica: Arc<RaftNode>,
    pub(crate) identity: TlsIdentity,
}

/// It is empty until the shards are open.
pub(crate) type OpenedCell = Arc<OnceLock<OpenedNode>>;

/// The status of this node. It has no `app` while it starts.
pub(crate) fn status(replica: &RaftNode, identity: &TlsIdentity, app: Option<&App>) -> StatusReply {
    let served = app.map(|app| app.sets.all_local::<Set>()).unwrap_or_default();
    StatusReply {
        public_addresses: app.map(|app| app.address_probes.results()).unwrap_or_default(),
        lacks_queue: served.iter().any(|set| set.queues.is_unanswered()),
        has_other_backup: served.iter().any(|set| set.queues.has_other_backup()),
        undeliverable_credits: served.iter().map(|set| set.tenpay.suspended.undeliverable()).sum(),
        ..tercet_monitoring::node_status(replica, identity, node_name, shard_kind)
    }
}

fn shard_kind(shard: ShardId) -> ShardKind {
    match shard {
        ShardId::DIRECTORY => ShardKind::Directory,
        _ if is_packet_shard(shard) => ShardKind::Packets,
        _ => ShardKind::Ledger,
    }
}

/// The health of the cluster, as this node sees it.
pub(crate) async fn cluster_health(replica: &RaftNode) -> HealthReport {
    let statuses = replica.nodes().into_iter().map(|(node, address)| async move {
        let peer = Leader { node, address };
        let reply =
            replica.forward_call(&peer, PeerCall::Status.encode(&()), HEALTH_STATUS_TIMEOUT).await;
        if let Err(error) = &reply {
            tracing::debug!(node, %error, "a node does not report its status");
        }

        let status = reply.ok().and_then(|reply| StatusReply::decode(reply).ok());
        (node_name(node), status.ok_or(Unreachable))
    });
    let statuses = join_all(statuses).await;

    let states: Vec<_> = statuses.iter().map(|(node, status)| (node.as_str(), status)).collect();
    let mut report = HealthReport::default();
    report.add_nodes("", &states);
    report
}

/// Probes the address of the phones, and logs the problems of the cluster.
pub(crate) async fn monitor(app: Arc<App>) -> Infallible {
    let addresses = app.config.origin.iter().map(|origin| PublicAddress::Http(origin.url.clone()));
    let probes = app.address_probes.clone().run(addresses.collect(), app.config.data.clone());
    let (never, _) = join(log_problems(&app.replica), probes).await;
    never
}

async fn log_problems(replica: &RaftNode) -> Infallible {
    let mut log = ProblemLog::default();
    let mut pause = PROBLEM_LOG_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        pause = log.update(&problem_list::of_cluster(&cluster_health(replica).await));
    }
}
