//! `redpacket-app audit`: checks that the books of the payment server are consistent. One of its
//! nodes (an app node) checks the numbered accounting invariants. That node cannot see the other
//! replicas. So with `--full` this command also compares the replicas of each shard, and adds the
//! result.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use redpacket_proto::admin::v1::audits_client::AuditsClient;
use redpacket_proto::admin::v1::{AuditItem, AuditReply, AuditRequest};
use serde_json::Value;
use tercet_admin::replica_check::{self, ReplicaHash, ShardHashes};
use tercet_cli::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::limits::{AUDIT_TIMEOUT, CALL_TIMEOUT};
use tercet_cli::output::{BAD, GOOD, Output, Progress, Record, WARNING, note, out};
use tercet_cli::target::CommonOptions;
use tercet_cli::{admin, connection};
use tercet_proto::credentials::Authorized;
use tercet_proto::outcome::{Outcome, outcome_of};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::money::WithMoney as _;

/// The number of the invariant that all replicas of a shard are equal.
const REPLICAS_EQUAL_INVARIANT: u32 = 12;
/// The pause before the nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Options of `redpacket-app audit`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct AuditArgs {
    /// Read everything instead of continuing from the last audit, and compare the replicas.
    #[arg(long)]
    full: bool,
    /// Audit only this set, for example while another one is down.
    #[arg(long)]
    set: Option<u16>,
}

/// Whether an audit passed. An audit without items has checked nothing, so it has not passed.
#[must_use]
pub fn audit_passed(reply: &AuditReply) -> bool {
    reply.ok && !reply.items.is_empty() && reply.items.iter().all(|item| item.ok)
}

/// Runs an audit and prints it. Returns `true` if it found no broken invariant.
pub(crate) async fn run(options: &CommonOptions, args: AuditArgs) -> Result<bool, Error> {
    let (reply, is_complete) = fetch_and_compare(&options.cluster.nodes().await?, args).await?;
    out(&render(options.output, &reply, is_complete));
    Ok(audit_passed(&reply))
}

/// Runs a full audit on the first app node that answers, and adds the comparison of the replicas.
/// Fails if no app node answers, or if the audit still fails after half a minute. It can pass
/// although some replicas were not compared.
pub async fn fetch(cluster: &ClusterFile) -> Result<AuditReply, Error> {
    let (reply, _is_complete) =
        fetch_and_compare(cluster, AuditArgs { full: true, set: None }).await?;
    Ok(reply)
}

/// As [`fetch`]. Also returns `false` if a comparison of the replicas was incomplete.
async fn fetch_and_compare(
    cluster: &ClusterFile,
    args: AuditArgs,
) -> Result<(AuditReply, bool), Error> {
    let nodes = cluster.of(NodeKind::App);
    let mut reply = audit_with_retries(nodes, args).await?;
    if !args.full {
        return Ok((reply, true));
    }

    let (item, is_complete) = compare_replicas(nodes, args.set).await;
    merge_item(&mut reply, item);
    Ok((reply, is_complete))
}

/// An election interrupts the audit on every node. So those that respond are all tried again, for
/// up to [`CALL_TIMEOUT`] after the first failure.
async fn audit_with_retries(nodes: &[NodeEntry], args: AuditArgs) -> Result<AuditReply, Error> {
    let mut deadline = None;
    loop {
        // A node that hangs would delay the audit for a minute, so it is left out.
        let mut views = admin::fetch_statuses(nodes).await;
        if views.iter().all(|view| view.reply.is_err()) {
            views = admin::wait_for_statuses(nodes).await;
        }

        let mut reasons = Vec::new();
        for (node, view) in nodes.iter().zip(&views) {
            if let Err(error) = &view.reply {
                reasons.push(format!("node {}: {error}", node.node));
                continue;
            }

            let status = match audit_on(connection::authorized(&node.grpc)?, args).await {
                Ok(reply) => return Ok(reply),
                Err(status) => status,
            };
            if matches!(outcome_of(&status), Outcome::Refused { .. }) {
                return Err(Error::status("audit")(status));
            }
            deadline.get_or_insert_with(|| Instant::now() + CALL_TIMEOUT);
            reasons.push(format!("node {}: {}", node.node, status.message()));
        }
        if reasons.is_empty() {
            return Err(Error::NoApp);
        }

        let reasons = reasons.join("; ");
        if deadline.is_none_or(|deadline| Instant::now() >= deadline) {
            return Err(Error::call("audit")(format!("{reasons}; see: tercet cluster status")));
        }
        note(&format!("{reasons}; trying again"));
        sleep(RETRY_PAUSE).await;
    }
}

async fn audit_on(channel: Authorized, args: AuditArgs) -> Result<AuditReply, Status> {
    let client = AuditsClient::new(channel);
    let call = |job| {
        let mut client = client.clone();
        let request = AuditRequest { full: args.full, job, set: args.set.map(u32::from) };
        async move { client.audit(request).await }
    };
    follow(call, |reply| Some(reply)).await
}

/// Repeats a call with the number of its job until the audit has ended, and shows the progress.
/// Only each call has a timeout, the audit has none.
pub(crate) async fn follow<R, F: Future<Output = Result<Response<R>, Status>>>(
    call: impl Fn(u64) -> F,
    audit_of: fn(&R) -> Option<&AuditReply>,
) -> Result<R, Status> {
    let mut job = 0;
    let mut progress = Progress::default();
    loop {
        let reply = call(job).await?.into_inner();
        let Some(running) = audit_of(&reply).filter(|audit| audit.job != 0) else {
            return Ok(reply);
        };
        progress.show(&format!("auditing: {}", running.progress));
        job = running.job;
    }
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

/// The result of the comparison, for one set or all shards, and whether every replica was compared.
async fn compare_replicas(nodes: &[NodeEntry], set: Option<u16>) -> (AuditItem, bool) {
    let hashes = fetch_hashes(nodes, set).await;
    let is_complete = hashes.as_ref().is_ok_and(|hashes| {
        !hashes.is_empty() && hashes.values().all(|replicas| replicas.missing().is_none())
    });
    let (ok, detail) = match hashes {
        Ok(hashes) => evaluate_replicas(&hashes),
        Err(reason) => (false, format!("no replica responds: {reason}")),
    };

    let name = "the replicas of each shard are equal".to_owned();
    (AuditItem { number: REPLICAS_EQUAL_INVARIANT, name, ok, detail }, is_complete)
}

async fn fetch_hashes(
    nodes: &[NodeEntry],
    set: Option<u16>,
) -> Result<BTreeMap<u32, ShardHashes>, Error> {
    let connections = admin::connections(nodes)?;
    let mut hashes =
        replica_check::compare(&connections, AUDIT_TIMEOUT).await.map_err(Error::from_cause)?;

    if let Some(set) = set {
        // Set N has the shards 2N + 1 and 2N + 2.
        hashes.retain(|shard, _| shard.div_ceil(2) == u32::from(set) + 1);
    }
    Ok(hashes)
}

/// Whether the compared replicas are equal and a majority of each shard responds, and a text with
/// the details.
fn evaluate_replicas(hashes: &BTreeMap<u32, ShardHashes>) -> (bool, String) {
    let mut violations = Vec::new();
    let mut skipped = Vec::new();
    for (shard, replicas) in hashes {
        if let Some((first, other)) = replicas.difference() {
            let index = replicas.index;
            violations.push(format!("shard {shard}: {first} and {other} differ at index {index}"));
        }
        let answers = replicas.replicas.values();
        let responding =
            answers.filter(|answer| !matches!(answer, ReplicaHash::Unreachable(_))).count();
        if responding <= replicas.replicas.len() / 2 {
            violations.push(format!("shard {shard}: only {responding} replicas respond"));
        }
        if let Some(reason) = replicas.missing() {
            skipped.push(format!("shard {shard} was not fully compared: {reason}"));
        }
    }

    if hashes.is_empty() {
        violations.push("no replica responds".to_owned());
    }
    if !violations.is_empty() {
        return (false, violations.join("; "));
    }

    let total = hashes.len();
    let text = match skipped.first() {
        None => format!("{total} of {total} shards are equal on all replicas"),
        Some(first) => {
            let count = skipped.len();
            format!("no difference found, but {count} of {total} shards are in doubt: {first}")
        }
    };
    (true, text)
}

/// An audit as text or JSON. `is_complete` is false if some replicas were not compared.
fn render(output: Output, reply: &AuditReply, is_complete: bool) -> String {
    let items: Vec<Record> =
        reply.items.iter().map(|item| item_record(item, is_complete)).collect();
    let totals = Record::default()
        .with("packets", reply.packets)
        .with_money("paid_in", reply.fen_in)
        .with_money("paid_out", reply.fen_out)
        .with("booked_directly", reply.credits_now)
        .with("booked_from_queue", reply.credits_queued)
        .with_duration("longest_wait_for_booking_ms", reply.longest_wait_ms);

    if output == Output::Json {
        let mut json = totals.json();
        json["ok"] = audit_passed(reply).into();
        json["items"] = items.iter().map(Record::json).collect::<Value>();
        json["complete"] = is_complete.into();
        return json.to_string();
    }

    let broken = reply.items.iter().filter(|item| !item.ok).count();
    let total = reply.items.len();
    let headline = if !audit_passed(reply) {
        format!("{BAD}NOT OK{BAD:#}: {broken} of {total} invariants are broken")
    } else if is_complete {
        format!("{GOOD}ok{GOOD:#}: all {total} invariants hold")
    } else {
        let intact = total - 1;
        format!(
            "{WARNING}ok{WARNING:#}: {intact} of {total} invariants hold; invariant \
             {REPLICAS_EQUAL_INVARIANT} is unknown, because not all replicas were compared"
        )
    };
    format!("{headline}\n\n{}\n\n{}", output.table(&items), output.table(&[totals]))
}

fn item_record(item: &AuditItem, is_complete: bool) -> Record {
    let (ok, text) = if !item.ok {
        (Some(false), "NO")
    } else if is_complete || item.number != REPLICAS_EQUAL_INVARIANT {
        (Some(true), "yes")
    } else {
        (None, "unknown")
    };
    Record::default()
        .with("number", item.number)
        .with_text("ok", ok, text)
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
            (vec![hash(1), hash(1), hash(1)], true, "1 of 1 shards are equal"),
            (vec![hash(1), late(), hash(1)], true, "1 of 1 shards are in doubt"),
            (vec![hash(1), hash(1), down()], true, "not fully compared: node a3: down"),
            (vec![hash(1), hash(2), hash(1)], false, "shard 1: a1 and a2 differ at index 5"),
            (vec![hash(1), down(), down()], false, "shard 1: only 1 replicas respond"),
        ];
        for (answers, ok, text) in table {
            let answers = (1..).map(|node: u32| format!("a{node}")).zip(answers).collect();
            let (is_ok, detail) = evaluate_replicas(&BTreeMap::from([(
                1,
                ShardHashes { index: 5, replicas: answers },
            )]));
            assert!(is_ok == ok && detail.contains(text), "{text}: {detail}");
        }
        assert!(!evaluate_replicas(&BTreeMap::new()).0);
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

    #[test]
    fn replicas_that_were_not_compared_are_not_shown_as_equal() {
        let item = |number| AuditItem { number, ok: true, ..AuditItem::default() };
        let items = vec![item(1), item(REPLICAS_EQUAL_INVARIANT)];
        let reply = AuditReply { ok: true, items, ..AuditReply::default() };
        for (is_complete, headline, replicas_ok) in [
            (true, "all 2 invariants hold", Value::Bool(true)),
            (false, "1 of 2 invariants hold", Value::Null),
        ] {
            let text = render(Output::Text, &reply, is_complete);
            assert!(text.contains(headline), "{text}");
            let json = render(Output::Json, &reply, is_complete);
            let json: Value = serde_json::from_str(&json).expect("valid JSON");
            assert_eq!(json["complete"], is_complete);
            assert_eq!(json["items"][0]["ok"], true);
            assert_eq!(json["items"][1]["ok"], replicas_ok);
        }
    }
}
