//! The state of the cluster, which the page shows several times a second.

use std::sync::Arc;
use std::time::Instant;

use axum::{Extension, Json};
use futures::future::join_all;
use proto::admin::v1::{OutboxBacklog, QueueOverview};
use proto::partitions::sum_partitions;
use replica::Leader;
use serde_json::{Value, json};

use super::console_call::ConsoleCall;
use super::convert::{kind_word, role_word};
use super::limits::{LOOK_FRESH, PEER_MAX};
use super::node_view::{self, NodeView};

pub(super) async fn show(Extension(console): Extension<Arc<ConsoleCall>>) -> Json<Value> {
    Json(Value::clone(&*look(&console).await))
}

/// A recent snapshot, or a new one. Requests wait for one that is being made.
async fn look(console: &ConsoleCall) -> Arc<Value> {
    let mut last = console.look.lock().await;
    if let Some((at, look)) = &*last
        && at.elapsed() < LOOK_FRESH
    {
        return Arc::clone(look);
    }
    let views = views(console).await;
    let verdict = node_view::judge(&views);
    let groups = node_view::groups(&views);
    let (_, outbox) = console.service.overview(PEER_MAX).await;
    let look = Arc::new(json!({
        "asked": console.service.node().name(),
        "now_ms": now_ms(console),
        "verdict": verdict.summary(),
        "reasons": verdict.reasons,
        "nodes": views.iter().map(node).collect::<Vec<_>>(),
        "groups": groups.into_iter().map(|id| group(&views, id)).collect::<Vec<_>>(),
        "courier": outbox.iter().filter(|pair| pair.waiting > 0).map(waiting).collect::<Vec<_>>(),
    }));
    *last = Some((Instant::now(), Arc::clone(&look)));
    look
}

/// The time of the state machine; 0 while this node does not know it.
pub(super) fn now_ms(console: &ConsoleCall) -> u64 {
    let directory = console.service.node().directory();
    directory.and_then(|directory| directory.read_stale(|view| view.now.0).ok()).unwrap_or_default()
}

/// The status of every node.
async fn views(console: &ConsoleCall) -> Vec<NodeView> {
    let members = console.connections.members(console.service.node());
    join_all(members.into_iter().map(|(node, address)| async move {
        let leader = Leader { node, address: address.clone() };
        let answer = console.service.status_of(&leader, PEER_MAX).await.map_err(|error| {
            tracing::debug!(node, %error, "a node does not answer the console");
            "cannot be reached".to_owned()
        });
        NodeView { node, grpc: address, answer }
    }))
    .await
}

fn node(view: &NodeView) -> Value {
    let mut node =
        json!({"node": view.node.to_string(), "grpc": view.grpc, "is_up": view.answer.is_ok()});
    let said = match &view.answer {
        Err(why) => json!({"why": why}),
        Ok(status) => {
            let fsync = status.fsync.unwrap_or_default();
            json!({
                "version": status.version,
                "uptime_ms": status.uptime_ms,
                "quarantined": status.quarantined,
                "disk_free_bytes": status.disk_free_bytes,
                "disk_bytes": status.disk_bytes,
                "fsync": {"count": fsync.count, "p50_us": fsync.p50_us, "p99_us": fsync.p99_us},
            })
        }
    };
    if let (Value::Object(node), Value::Object(said)) = (&mut node, said) {
        node.extend(said);
    }
    node
}

fn group(views: &[NodeView], id: u32) -> Value {
    let leader = node_view::leader(views, id);
    let committed = leader.map_or(0, |(_, replica)| replica.committed_index);
    let known = views.iter().find_map(|view| view.replica(id));
    let replica = |view: &NodeView| {
        let replica = view.replica(id)?;
        Some(json!({
            "node": view.node.to_string(),
            "role": role_word(replica.role()),
            "term": replica.term,
            "last": replica.last_index,
            "applied": replica.applied_index,
            "lag": leader.map(|_| committed.saturating_sub(replica.applied_index)),
            "parked": replica.halted,
            "repairing": replica.repairing,
        }))
    };
    json!({
        "group": id,
        "kind": known.map_or("", |replica| kind_word(replica.kind())),
        "leader": leader.map(|(node, _)| node.to_string()),
        "term": leader.map_or(0, |(_, replica)| replica.term),
        "committed": committed,
        "members": node_view::members(views, id).iter().map(u64::to_string).collect::<Vec<_>>(),
        "replicas": views.iter().filter_map(replica).collect::<Vec<_>>(),
    })
}

fn waiting(pair: &OutboxBacklog) -> Value {
    json!({
        "source": pair.source,
        "target": pair.target,
        "waiting": pair.waiting,
        "refused": pair.refused,
    })
}

/// All queues, with the sum over their partitions.
pub(super) async fn queues(console: &ConsoleCall) -> Vec<QueueOverview> {
    let (mut queues, _) = console.service.overview(PEER_MAX).await;
    queues.sort_by_key(|queue| queue.queue.to_ascii_lowercase());
    sum_partitions(queues)
}
