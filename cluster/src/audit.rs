//! `tercet audit`: checks that the books of the payment server are consistent. One of its nodes (an
//! app node) checks the numbered accounting invariants. That node cannot see the other replicas, so
//! this command compares the replicas of each Raft group and adds the result.

use std::collections::{BTreeMap, BTreeSet};

use proto::admin::v1::{AuditItem, AuditReply, AuditRequest};
pub use proto::health::audit_passed;
use proto::replica_check::{self, GroupHashes, ReplicaHash};
use serde_json::Value;

use crate::admin;
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::limits::AUDIT_TIMEOUT;
use crate::output::{BAD, GOOD, Output, Record, out};
use crate::target::CommonOptions;

/// The number of the invariant that all replicas of a group are equal.
const REPLICAS_EQUAL_INVARIANT: u32 = 12;

/// Runs an audit and prints it. Returns `true` if every invariant holds.
pub(crate) async fn run(options: &CommonOptions) -> Result<bool, Error> {
    let reply = fetch(&options.cluster.nodes().await?).await?;
    print(options.output, &reply);
    Ok(audit_passed(&reply))
}

/// Runs an audit on the first app node that answers, and adds the comparison of the replicas. Fails
/// if no app node answers.
pub async fn fetch(cluster: &ClusterFile) -> Result<AuditReply, Error> {
    let mut last_error = Error::NoApp;
    for address in cluster.addresses(NodeKind::App) {
        let mut client = admin::client(&address)?;
        match client.audit(AuditRequest {}).await {
            Ok(reply) => {
                let mut reply = reply.into_inner();
                merge_item(&mut reply, compare_replicas(cluster.of(NodeKind::App)).await);
                return Ok(reply);
            }
            Err(status) => last_error = Error::call("audit")(status.message()),
        }
    }
    Err(last_error)
}

/// Merges a result into the invariant of the same number.
fn merge_item(reply: &mut AuditReply, replicas: AuditItem) {
    reply.ok &= replicas.ok;
    match reply.items.iter_mut().find(|item| item.number == replicas.number) {
        Some(item) => {
            item.ok &= replicas.ok;
            let details = [item.detail.as_str(), replicas.detail.as_str()].into_iter();
            let details = details.filter(|detail| !detail.is_empty()).collect::<Vec<_>>();
            item.detail = details.join("; ");
        }
        None => reply.items.push(replicas),
    }
}

async fn compare_replicas(nodes: &[NodeEntry]) -> AuditItem {
    let hashes = match admin::connections(nodes) {
        Ok(connections) => replica_check::compare(&connections, AUDIT_TIMEOUT).await,
        Err(error) => Err(error.to_string()),
    };
    let (ok, detail) = match hashes {
        Ok(hashes) => evaluate_replicas(nodes.len(), &hashes),
        Err(reason) => (false, format!("no replica responds: {reason}")),
    };
    AuditItem {
        number: REPLICAS_EQUAL_INVARIANT,
        name: "the replicas of each group are equal".to_owned(),
        ok,
        detail,
    }
}

/// Whether the compared replicas are equal and a majority of each group responds, and a text with
/// the details.
fn evaluate_replicas(node_count: usize, hashes: &BTreeMap<u32, GroupHashes>) -> (bool, String) {
    let majority = node_count / 2 + 1;
    let (mut violations, mut unreachable_nodes): (Vec<String>, BTreeSet<&str>) =
        (Vec::new(), BTreeSet::new());
    for (group, replicas) in hashes {
        if let Some((first, other)) = replicas.difference() {
            let index = replicas.index;
            violations.push(format!("group {group}: {first} and {other} differ at index {index}"));
        }
        let missing = replicas.replicas.iter();
        let missing = missing.filter(|(_, answer)| matches!(answer, ReplicaHash::Unreachable(_)));
        let missing: Vec<&str> = missing.map(|(node, _)| node.as_str()).collect();
        let responding = replicas.replicas.len() - missing.len();
        if responding < majority {
            violations.push(format!("group {group}: only {responding} replicas respond"));
        }
        unreachable_nodes.extend(missing);
    }
    if hashes.is_empty() {
        violations.push("no replica responds".to_owned());
    }
    if !violations.is_empty() {
        return (false, violations.join("; "));
    }
    let compared_groups = hashes.values().filter(|replicas| replicas.is_complete()).count();
    let mut text =
        format!("{compared_groups} of {} groups are equal on all replicas", hashes.len());
    if !unreachable_nodes.is_empty() {
        let unreachable_nodes: Vec<&str> = unreachable_nodes.into_iter().collect();
        text += &format!("; no response from {}", unreachable_nodes.join(", "));
    }
    (true, text)
}

/// Prints an audit.
pub(crate) fn print(output: Output, reply: &AuditReply) {
    let items: Vec<Record> = reply.items.iter().map(item_record).collect();
    let totals = Record::default()
        .with("packets", reply.packets)
        .with_money("fen_in", reply.fen_in)
        .with_money("fen_out", reply.fen_out)
        .with("credits_now", reply.credits_now)
        .with("credits_queued", reply.credits_queued)
        .with_duration("longest_wait_ms", reply.longest_wait_ms);
    if output == Output::Json {
        let mut json = totals.json();
        json["ok"] = audit_passed(reply).into();
        json["items"] = items.iter().map(Record::json).collect::<Value>();
        out(&json.to_string());
        return;
    }
    let broken = reply.items.iter().filter(|item| !item.ok).count();
    let headline = if audit_passed(reply) {
        format!("{GOOD}ok{GOOD:#}: all {} invariants hold", reply.items.len())
    } else {
        format!("{BAD}NOT OK{BAD:#}: {broken} of {} invariants are broken", reply.items.len())
    };
    out(&format!("{headline}\n\n{}\n\n{}", output.table(&items), output.table(&[totals])));
}

fn item_record(item: &AuditItem) -> Record {
    Record::default()
        .with("number", item.number)
        .with_text("ok", item.ok, if item.ok { "yes" } else { "NO" })
        .with("name", item.name.as_str())
        .with("detail", item.detail.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_that_differ_or_are_too_few_break_the_invariant() {
        let hash = |byte: u8| ReplicaHash::Hash(vec![byte; 32].into());
        let late = || ReplicaHash::NotCompared("late".to_owned());
        let down = || ReplicaHash::Unreachable("down".to_owned());
        let table = [
            (vec![hash(1), hash(1), hash(1)], true, "1 of 1 groups are equal"),
            (vec![hash(1), late(), hash(1)], true, "0 of 1 groups are equal"),
            (vec![hash(1), hash(1), down()], true, "on all replicas; no response from a3"),
            (vec![hash(1), hash(2), hash(1)], false, "group 1: a1 and a2 differ at index 5"),
            (vec![hash(1), down(), down()], false, "group 1: only 1 replicas respond"),
        ];
        for (answers, ok, text) in table {
            let answers = (1..).map(|node: u32| format!("a{node}")).zip(answers).collect();
            let (is_ok, detail) = evaluate_replicas(
                3,
                &BTreeMap::from([(1, GroupHashes { index: 5, replicas: answers })]),
            );
            assert!(is_ok == ok && detail.contains(text), "{text}: {detail}");
        }
        assert!(!evaluate_replicas(3, &BTreeMap::new()).0);
    }

    #[test]
    fn unequal_replicas_fail_an_audit_that_passed_otherwise() {
        let item = |ok| AuditItem {
            number: REPLICAS_EQUAL_INVARIANT,
            name: String::new(),
            ok,
            detail: String::new(),
        };
        for (items, ok) in [(vec![item(true)], false), (vec![], false), (vec![item(true)], true)] {
            let mut reply = AuditReply { ok: true, items, ..AuditReply::default() };
            merge_item(&mut reply, item(ok));
            assert_eq!((audit_passed(&reply), reply.items.len()), (ok, 1));
        }
    }
}
