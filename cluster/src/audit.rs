//! `tercet audit`: an app node checks the invariants of the money, and this command compares the
//! replicas.

use std::collections::{BTreeMap, BTreeSet};

use proto::admin::v1::{AuditItem, AuditReply, AuditRequest};
pub use proto::health::audit_passed;
use proto::replica_check::{self, GroupHashes, ReplicaHash};
use serde_json::Value;
use tokio::time::timeout;

use crate::admin;
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::limits::AUDIT_TIMEOUT;
use crate::output::{BAD, GOOD, Output, Record, out};
use crate::target::CommonOptions;

/// Number of the invariant about the replicas.
const REPLICAS: u32 = 12;

/// Prints an audit; `true` if every invariant holds.
pub(crate) async fn run(options: &CommonOptions) -> Result<bool, Error> {
    let reply = fetch(&options.cluster.nodes().await?).await?;
    print(options.output, &reply);
    Ok(audit_passed(&reply))
}

/// The audit of the first app node that gives one. Errors: no node does.
pub async fn fetch(cluster: &ClusterFile) -> Result<AuditReply, Error> {
    let mut last = Error::NoApp;
    for address in cluster.addresses(NodeKind::App) {
        let mut client = admin::client(&address)?;
        match timeout(AUDIT_TIMEOUT, client.audit(AuditRequest {})).await {
            Ok(Ok(reply)) => {
                let mut reply = reply.into_inner();
                add(&mut reply, compare_replicas(cluster.of(NodeKind::App)).await);
                return Ok(reply);
            }
            Ok(Err(status)) => last = Error::call("audit")(status.message()),
            Err(_) => {
                last = Error::call("audit")(format!(
                    "no response within {} s",
                    AUDIT_TIMEOUT.as_secs()
                ));
            }
        }
    }
    Err(last)
}

/// Merges a result into the invariant of the same number.
fn add(reply: &mut AuditReply, replicas: AuditItem) {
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
    let found = match admin::connections(nodes) {
        Ok(connections) => replica_check::compare(&connections, AUDIT_TIMEOUT).await,
        Err(error) => Err(error.to_string()),
    };
    let (ok, detail) = match found {
        Ok(found) => evaluate(nodes.len(), &found),
        Err(reason) => (false, format!("no replica responds: {reason}")),
    };
    AuditItem {
        number: REPLICAS,
        name: "the replicas of each group are equal".to_owned(),
        ok,
        detail,
    }
}

/// Whether the replicas that respond are equal, and are a majority of each group.
fn evaluate(nodes: usize, found: &BTreeMap<u32, GroupHashes>) -> (bool, String) {
    let majority = nodes / 2 + 1;
    let (mut broken, mut silent): (Vec<String>, BTreeSet<&str>) = (Vec::new(), BTreeSet::new());
    for (group, replicas) in found {
        if let Some((one, other)) = replicas.difference() {
            let index = replicas.index;
            broken.push(format!("group {group}: {one} and {other} differ at index {index}"));
        }
        let missing = replicas.replicas.iter();
        let missing = missing.filter(|(_, answer)| matches!(answer, ReplicaHash::Unreachable(_)));
        let missing: Vec<&str> = missing.map(|(node, _)| node.as_str()).collect();
        let count = replicas.replicas.len() - missing.len();
        if count < majority {
            broken.push(format!("group {group}: only {count} replicas respond"));
        }
        silent.extend(missing);
    }
    if found.is_empty() {
        broken.push("no replica responds".to_owned());
    }
    if !broken.is_empty() {
        return (false, broken.join("; "));
    }
    let equal = found.values().filter(|replicas| replicas.is_complete()).count();
    let mut text = format!("{equal} of {} groups are equal on all replicas", found.len());
    if !silent.is_empty() {
        let silent: Vec<&str> = silent.into_iter().collect();
        text += &format!("; no response from {}", silent.join(", "));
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
            let (is_ok, detail) =
                evaluate(3, &BTreeMap::from([(1, GroupHashes { index: 5, replicas: answers })]));
            assert!(is_ok == ok && detail.contains(text), "{text}: {detail}");
        }
        assert!(!evaluate(3, &BTreeMap::new()).0);
    }

    #[test]
    fn unequal_replicas_break_an_audit_that_held() {
        let item =
            |ok| AuditItem { number: REPLICAS, name: String::new(), ok, detail: String::new() };
        for (items, ok) in [(vec![item(true)], false), (vec![], false), (vec![item(true)], true)] {
            let mut reply = AuditReply { ok: true, items, ..AuditReply::default() };
            add(&mut reply, item(ok));
            assert_eq!((audit_passed(&reply), reply.items.len()), (ok, 1));
        }
    }
}
