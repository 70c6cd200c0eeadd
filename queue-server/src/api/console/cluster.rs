//! The state of the cluster, which the console's page polls several times a second: the nodes, the
//! shards, and the outbox backlogs (records that one shard has yet to deliver to another).

use std::time::Instant;

use axum::{Extension, Json};
use serde_json::{Value, json};
use tercet_admin::BackupHealth;
use tercet_admin::health::disk_problem;
use tercet_admin::hosts::NodeHosts;
use tercet_proto::admin::v1::{OutboxBacklog, QueueOverview};
use tercet_queue_directory::Permission;

use super::convert::{kind_name, role_name};
use super::limits::{PEER_TIMEOUT, SNAPSHOT_TTL};
use super::node_view::{self, NodeView};
use super::request::{Authenticated, ConsoleRequest};
use crate::service;

/// The cluster as the caller may see it. Warnings and outbox errors name queues of any team.
pub(super) async fn show(Extension(console): Authenticated) -> Json<Value> {
    let mut cluster = snapshot(&console).await;
    cluster["caller"] = console.caller_json();
    cluster["is_test_server"] = json!(console.is_test_server);
    cluster["name"] = json!(console.cluster_name);
    cluster["public_url"] = json!(console.public_url);

    if !console.caller.may(Permission::Read, "") {
        for field in ["reasons", "warnings", "outbox"] {
            cluster[field] = json!([]);
        }
        if cluster["health"] != "healthy" {
            cluster["reasons"] = json!(["The reasons are shown to key pairs that may read *."]);
        }
    }
    Json(cluster)
}

/// A recent snapshot, or a new one. Concurrent requests wait for the same new snapshot.
async fn snapshot(console: &ConsoleRequest) -> Value {
    let mut cached = console.snapshot.lock().await;
    if let Some((taken_at, snapshot)) = &*cached
        && taken_at.elapsed() < SNAPSHOT_TTL
    {
        return snapshot.clone();
    }

    let views = node_view::poll_nodes(&console.service, PEER_TIMEOUT).await;
    let health = node_view::health_report(&views);
    let shards = node_view::shards(&views);
    let overview = service::overview(&console.service, PEER_TIMEOUT).await;
    let backlogs = overview.backlogs.iter().filter(|pair| pair.waiting > 0).map(backlog_json);
    let backlogs: Vec<Value> = backlogs.collect();

    let mut hosts = NodeHosts::new();
    for view in &views {
        hosts.insert(&view.node.to_string(), &view.grpc);
    }

    let snapshot = json!({
        "served_by": console.service.node().name(),
        "now_ms": now_ms(console),
        "health": health.summary(),
        "is_unreachable": health.is_unreachable(),
        "reasons": health.reasons,
        "warnings": health.all_warnings(),
        "backup": health.backup.as_ref().map(backup_json),
        "nodes": views.iter().map(|view| node_json(view, &hosts)).collect::<Vec<_>>(),
        "shards": shards.into_iter().map(|id| shard_json(&views, id)).collect::<Vec<_>>(),
        "outbox": backlogs,
        "is_outbox_complete": overview.is_complete,
    });
    *cached = Some((Instant::now(), snapshot.clone()));
    snapshot
}

/// The current time of the directory shard, or the cluster time if the directory cannot be read.
pub(super) fn now_ms(console: &ConsoleRequest) -> u64 {
    let directory = console.service.node().directory();
    let now = directory.and_then(|directory| directory.current_time().ok());
    match now {
        Some(now) => now.0,
        None => console.service.node().replica().clock().now_ms(),
    }
}

fn backup_json(backup: &BackupHealth) -> Value {
    json!({"number": backup.status.last_number, "age_ms": backup.age_ms})
}

fn node_json(view: &NodeView, hosts: &NodeHosts) -> Value {
    let number = view.node.to_string();
    let mut node = json!({
        "node": number,
        "name": hosts.name(&number),
        "grpc": view.grpc,
        "is_up": view.status.is_ok(),
    });

    let details = match &view.status {
        Err(error) => json!({"error": error.to_string()}),
        Ok(status) => {
            let fsync = status.fsync.unwrap_or_default();
            json!({
                "version": status.version,
                "uptime_ms": status.uptime_ms,
                "disk_problem": disk_problem(status),
                "disk_free_bytes": status.disk_free_bytes,
                "disk_bytes": status.disk_bytes,
                "fsync": {"count": fsync.count, "p50_us": fsync.p50_us, "p99_us": fsync.p99_us},
            })
        }
    };

    if let (Value::Object(node), Value::Object(details)) = (&mut node, details) {
        node.extend(details);
    }
    node
}

fn shard_json(views: &[NodeView], id: u32) -> Value {
    let leader = node_view::leader(views, id);
    let committed = leader.map(|(_, replica)| replica.committed_index);
    let any_replica = views.iter().find_map(|view| view.replica(id));
    let replicas: Vec<Value> =
        views.iter().filter_map(|view| replica_json(view, id, committed)).collect();

    json!({
        "shard": id,
        "kind": any_replica.map_or("", |replica| kind_name(replica.kind())),
        "leader": leader.map(|(node, _)| node.to_string()),
        "term": leader.map_or(0, |(_, replica)| replica.term),
        "committed": committed.unwrap_or(0),
        "members": node_view::members(views, id).iter().map(u64::to_string).collect::<Vec<_>>(),
        "replicas": replicas,
    })
}

/// A node's replica of a shard, if it has one. `committed` is the leader's commit index, if there
/// is a leader.
fn replica_json(view: &NodeView, shard: u32, committed: Option<u64>) -> Option<Value> {
    let replica = view.replica(shard)?;
    // The nodes answer at different times, so a replica may be ahead of the leader's index.
    let lag = committed.map(|committed| committed.saturating_sub(replica.applied_index));

    Some(json!({
        "node": view.node.to_string(),
        "role": role_name(replica.role()),
        "term": replica.term,
        "last": replica.last_index,
        "applied": replica.applied_index,
        "lag": lag,
        "halted": replica.halted,
        "repairing": replica.repairing,
    }))
}

fn backlog_json(pair: &OutboxBacklog) -> Value {
    json!({
        "source": pair.source,
        "target": pair.target,
        "waiting": pair.waiting,
        "refused": pair.refused,
    })
}

/// The queues that a caller may read.
pub(super) struct ReadableQueues {
    pub(super) queues: Vec<QueueOverview>,
    /// False if a shard could not be read, so that queues may be missing.
    pub(super) is_complete: bool,
}

/// The queues that the caller may read, sorted by name.
pub(super) async fn queues(console: &ConsoleRequest) -> ReadableQueues {
    let overview = service::overview(&console.service, PEER_TIMEOUT).await;
    let mut queues = overview.queues;
    queues.retain(|queue| console.caller.may(Permission::Read, &queue.queue));
    queues.sort_by_key(|queue| queue.queue.to_ascii_lowercase());
    ReadableQueues { queues, is_complete: overview.is_complete }
}
