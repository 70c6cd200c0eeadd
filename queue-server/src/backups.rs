//! Connects the backup scheduler to this node. The leader of the directory takes the backups. If
//! the directory has none, the leader of another shard does. So backups go on as long as any shard
//! works.

use std::sync::{Arc, Weak};

use tercet_admin::NodeKind;
use tercet_backup::{Cluster, NodeAddress, Schedule, ScheduleHost, Scheduler, Turn};
use tercet_replica::RaftGroup;

use crate::config::Config;
use crate::node::Node;

struct Host {
    /// A weak reference, because the node owns the scheduler.
    node: Weak<Node>,
    app_addresses: Vec<String>,
}

/// Starts the backup scheduler if `--backup-target` is set. Fails if it cannot be started.
pub(crate) fn start_scheduler(node: &Arc<Node>, config: &Config) -> std::io::Result<()> {
    let Some(location) = config.backup_target.clone() else { return Ok(()) };

    let schedule = Schedule {
        location,
        interval: config.backup_interval,
        keep: config.backup_keep,
        covers_app: !config.backup_with.is_empty(),
    };

    let host = Host { node: Arc::downgrade(node), app_addresses: config.backup_with.clone() };
    let scheduler = Scheduler::start(schedule, node.backup_keys.clone(), host)?;
    node.backup_scheduler.get_or_init(|| scheduler);
    Ok(())
}

/// In which role this node may take a backup now, if any.
fn turn_of(node: &Node) -> Option<Turn> {
    let directory = node.directory()?;
    if directory.is_active_leader() {
        return Some(Turn::DirectoryLeader);
    }

    let status = directory.status();
    let is_stopped = status.health.is_cut_off || status.halted.is_some();
    if is_stopped && node.shards().iter().any(RaftGroup::is_leader) {
        return Some(Turn::ShardLeader { node: node.replica().node() });
    }
    None
}

impl ScheduleHost for Host {
    fn turn(&self) -> Option<(Turn, Cluster)> {
        let node = self.node.upgrade()?;
        let turn = turn_of(&node)?;

        let members = node.directory()?.members();
        let queue = members.into_iter().map(|(id, grpc)| NodeAddress {
            kind: NodeKind::Queue,
            node: Some(id),
            grpc,
        });
        let app = self.app_addresses.iter().cloned().map(|grpc| NodeAddress {
            kind: NodeKind::App,
            node: None,
            grpc,
        });

        let cluster = Cluster {
            nodes: queue.chain(app).collect(),
            connector: node.tls_listeners().identity.connector(),
            credentials: Some(node.backup_keys.credentials()),
        };
        Some((turn, cluster))
    }

    fn cluster_id(&self) -> u64 {
        self.node.upgrade().map_or(0, |node| node.replica().cluster_id())
    }

    fn now_ms(&self) -> u64 {
        self.node.upgrade().map_or(0, |node| node.replica().clock().now_ms())
    }
}
