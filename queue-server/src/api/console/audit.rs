//! The console's audit page. It checks whether the replicas of every shard have the same content.

use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use tercet_admin::hex::to_hex;
use tercet_admin::replica_check::{self, CompareError, ReplicaHash, ShardHashes};
use tercet_queue_directory::Permission;

use super::error::ConsoleError;
use super::limits::AUDIT_TIMEOUT;
use super::request::{Authenticated, ConsoleRequest, JsonResult};
use crate::service::RequiredPermission;

/// Summarizes the comparison of one shard. It is incomplete if a replica is missing, or if there
/// are fewer than two.
fn comparison_result(hashes: &ShardHashes) -> &'static str {
    if hashes.difference().is_some() {
        "different"
    } else if hashes.missing().is_none() && hashes.replicas.len() > 1 {
        "equal"
    } else {
        "incomplete"
    }
}

/// Compares the replicas of all shards. Fails if the caller may not manage the cluster, if another
/// audit is running, or if the comparison cannot begin.
pub(super) async fn run(Extension(console): Authenticated) -> JsonResult {
    console
        .caller
        .authorize("CompareReplicas", &RequiredPermission::one(Permission::Manage, ""))?;
    let _running = console
        .audit
        .try_lock()
        .map_err(|_| ConsoleError::unavailable("an audit is running; try again later"))?;

    let shards = compare_replicas(&console).await?;
    Ok(Json(json!({"now_ms": super::cluster::now_ms(&console), "shards": shards})))
}

/// Compares the replicas of every shard by their hashes. Fails if no node responds, or if a leader
/// refuses the caller's credentials.
async fn compare_replicas(console: &ConsoleRequest) -> Result<Vec<Value>, ConsoleError> {
    let members = console.service.node().replica().nodes().into_iter();
    // A node with an invalid address is left out of the comparison.
    let nodes = members.filter_map(|(node, address)| {
        let channel = console.connections.connect(&address, console.credentials.as_ref()).ok()?;
        Some((node.to_string(), channel))
    });
    let nodes: replica_check::Nodes = nodes.collect();

    let shards = replica_check::compare(&nodes, AUDIT_TIMEOUT).await.map_err(|error| {
        tracing::warn!(%error, "cannot compare the replicas");
        let text = format!("cannot compare the replicas: {error}");
        match error {
            CompareError::Denied(_) => ConsoleError::refused(StatusCode::FORBIDDEN, &text),
            CompareError::NoNodes | CompareError::Unreachable { .. } => {
                ConsoleError::unavailable(&text)
            }
        }
    })?;
    Ok(shards.iter().map(|(shard, hashes)| shard_json(*shard, hashes)).collect())
}

fn shard_json(shard: u32, hashes: &ShardHashes) -> Value {
    let replicas: Vec<Value> =
        hashes.replicas.iter().map(|(node, answer)| replica_json(node, answer, hashes)).collect();
    json!({"shard": shard, "result": comparison_result(hashes), "replicas": replicas})
}

fn replica_json(node: &str, answer: &ReplicaHash, hashes: &ShardHashes) -> Value {
    match answer {
        ReplicaHash::Hash(hash) => {
            json!({"node": node, "index": hashes.index, "hash": to_hex(hash)})
        }
        ReplicaHash::NotCompared(_) | ReplicaHash::Unreachable(_) => {
            json!({"node": node, "index": 0, "hash": ""})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_agree_only_if_all_were_compared() {
        let hash = |byte: u8| ReplicaHash::Hash(vec![byte].into());
        let unreachable_node = || ReplicaHash::Unreachable("down".to_owned());
        let table = [
            (vec![hash(1), hash(1), hash(1)], "equal"),
            (vec![hash(1), hash(1), hash(2)], "different"),
            (vec![hash(1), hash(1), unreachable_node()], "incomplete"),
            (vec![hash(1), unreachable_node(), hash(2)], "different"),
            (vec![hash(1)], "incomplete"),
            (vec![], "incomplete"),
        ];
        for (answers, expected) in table {
            let answers = (1..).map(|node: u32| node.to_string()).zip(answers).collect();
            let json = shard_json(3, &ShardHashes { index: 7, replicas: answers });
            assert_eq!((&json["shard"], &json["result"]), (&json!(3), &json!(expected)), "{json}");
        }
    }
}
