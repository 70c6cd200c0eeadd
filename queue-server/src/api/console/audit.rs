//! The audit: whether the replicas of every group have the same content, and whether the money adds
//! up.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::{Extension, Json};
use futures::future::join;
use proto::admin::v1::admin_client::AdminClient;
use proto::admin::v1::{AuditReply, AuditRequest};
use proto::replica_check::{self, GroupHashes, ReplicaHash};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::console_call::ConsoleCall;
use super::convert::hex;
use super::error::ConsoleError;
use super::limits::{HASH_MAX, MONEY_MAX};

/// The result of the comparison, as the page knows it.
fn finding(told: &GroupHashes) -> &'static str {
    if told.difference().is_some() {
        "differ"
    } else if told.missing().is_none() && told.replicas.len() > 1 {
        "agree"
    } else {
        "unsure"
    }
}

pub(super) async fn show(
    Extension(console): Extension<Arc<ConsoleCall>>,
) -> Result<Json<Value>, ConsoleError> {
    let _one = console
        .audit
        .try_lock()
        .map_err(|_| ConsoleError::unavailable("an audit is under way; ask again"))?;
    let (groups, money) = join(replicas(&console), money(&console)).await;
    Ok(Json(json!({"now_ms": super::cluster::now_ms(&console), "groups": groups, "money": money})))
}

/// The replicas of every group, compared; empty if this node may not read them.
async fn replicas(console: &ConsoleCall) -> Vec<Value> {
    let members = console.connections.members(console.service.node()).into_iter();
    // A node without a valid address is missing in the comparison.
    let nodes = members
        .filter_map(|(node, address)| Some((node.to_string(), console.peers.at(&address).ok()?)));
    let nodes: replica_check::Nodes = nodes.collect();
    let found = replica_check::compare(&nodes, HASH_MAX).await.unwrap_or_else(|why| {
        tracing::warn!(why, "the replicas are not compared");
        BTreeMap::new()
    });
    found.iter().map(|(group, told)| shown(*group, told)).collect()
}

fn shown(group: u32, told: &GroupHashes) -> Value {
    let replica = |(node, answer): (&String, &ReplicaHash)| match answer {
        ReplicaHash::Hash(hash) => json!({"node": node, "index": told.index, "hash": hex(hash)}),
        ReplicaHash::NotCompared(_) | ReplicaHash::Unreachable(_) => {
            json!({"node": node, "index": 0, "hash": ""})
        }
    };
    let replicas: Vec<Value> = told.replicas.iter().map(replica).collect();
    json!({"group": group, "finding": finding(told), "replicas": replicas})
}

/// The audit of the first app node that responds; null where no app node is known.
async fn money(console: &ConsoleCall) -> Value {
    let mut last = Value::Null;
    for address in &console.apps {
        let ask =
            async { AdminClient::new(console.peers.at(address)?).audit(AuditRequest {}).await };
        match timeout(MONEY_MAX, ask).await {
            Ok(Ok(reply)) => return money_shown(&reply.into_inner()),
            Ok(Err(status)) => last = json!({"why": status.message()}),
            Err(_) => last = json!({"why": format!("no answer within {} s", MONEY_MAX.as_secs())}),
        }
    }
    last
}

fn money_shown(reply: &AuditReply) -> Value {
    let items = reply
        .items
        .iter()
        .map(|item| json!({"number": item.number, "name": item.name, "is_ok": item.ok, "detail": item.detail}));
    json!({
        "is_ok": proto::health::audit_passed(reply),
        "items": items.collect::<Vec<_>>(),
        "packets": reply.packets,
        "fen_in": reply.fen_in,
        "fen_out": reply.fen_out,
        "credits_now": reply.credits_now,
        "credits_queued": reply.credits_queued,
        "longest_wait_ms": reply.longest_wait_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_agree_only_if_all_were_compared() {
        let hash = |byte: u8| ReplicaHash::Hash(vec![byte].into());
        let silent = || ReplicaHash::Unreachable("down".to_owned());
        let table = [
            (vec![hash(1), hash(1), hash(1)], "agree"),
            (vec![hash(1), hash(1), hash(2)], "differ"),
            (vec![hash(1), hash(1), silent()], "unsure"),
            (vec![hash(1), silent(), hash(2)], "differ"),
            (vec![hash(1)], "unsure"),
            (vec![], "unsure"),
        ];
        for (answers, expected) in table {
            let answers = (1..).map(|node: u32| node.to_string()).zip(answers).collect();
            let shown = shown(3, &GroupHashes { index: 7, replicas: answers });
            assert_eq!(
                (&shown["group"], &shown["finding"]),
                (&json!(3), &json!(expected)),
                "{shown}"
            );
        }
    }

    #[test]
    fn money_that_nobody_looked_at_is_not_right() {
        assert_eq!(money_shown(&AuditReply { ok: true, ..AuditReply::default() })["is_ok"], false);
    }
}
