//! `redpacket-app audit`: checks that the books of the payment server are consistent. One of its
//! nodes (an app node) checks the numbered accounting invariants. That node cannot see the other
//! replicas. So with `--full` this command also compares the replicas of each shard, as one more
//! invariant.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use redpacket_proto::admin::v1::audits_client::AuditsClient;
use redpacket_proto::admin::v1::{AuditItem, AuditReply, AuditRequest};
use serde_json::Value;
use tercet_admin::replica_check::{self, ShardHashes};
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

/// The number of the invariant that all replicas of a shard are equal. It follows the server's own.
const REPLICAS_EQUAL_INVARIANT: u32 = 13;
/// The pause before the nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Options of `redpacket-app audit`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct AuditArgs {
    /// Read everything instead of continuing from the last audit, and compare the replicas. Exits
    /// with 3 if not all of them could be compared.
    #[arg(long)]
    full: bool,
    /// Audit only this set, for example while another one is down. Its payments are compared only
    /// with the sets that answer.
    #[arg(long)]
    set: Option<u16>,
}

/// The result of the comparison of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    Different,
    /// No difference was found, but some replicas were not compared.
    Incomplete {
        /// A majority of each shard was compared.
        has_majorities: bool,
    },
}

/// Whether an audit passed. An audit without items has checked nothing, so it has not passed.
#[must_use]
pub fn audit_passed(reply: &AuditReply) -> bool {
    reply.ok && !reply.items.is_empty() && reply.items.iter().all(|item| item.ok)
}

/// Runs an audit and prints it. Returns whether all invariants hold, and fails if that is unknown.
pub(crate) async fn run(options: &CommonOptions, args: AuditArgs) -> Result<bool, Error> {
    let (reply, comparison) = fetch_and_compare(&options.cluster.nodes().await?, args).await?;
    out(&render(options.output, &reply, comparison, args.set));

    verdict(&reply, comparison).ok_or_else(|| {
        Error::Other("not all replicas were compared; see: tercet cluster status".to_owned())
    })
}

/// Whether all invariants hold. `None` if that is unknown.
fn verdict(reply: &AuditReply, comparison: Option<Comparison>) -> Option<bool> {
    let has_passed = audit_passed(reply);
    if has_passed && is_incomplete(comparison) {
        return None;
    }
    Some(has_passed)
}

const fn is_incomplete(comparison: Option<Comparison>) -> bool {
    matches!(comparison, Some(Comparison::Incomplete { .. }))
}

/// Runs a full audit on the first app node that answers, and adds the comparison of the replicas.
/// That passes if a majority of each shard was compared, so that a benchmark can check a cluster
/// with faults. Fails if no app node answers, or if the audit still fails after half a minute.
pub async fn fetch(cluster: &ClusterFile) -> Result<AuditReply, Error> {
    let (mut reply, comparison) =
        fetch_and_compare(cluster, AuditArgs { full: true, set: None }).await?;

    if comparison == Some(Comparison::Incomplete { has_majorities: false }) {
        reply.ok = false;
        for item in &mut reply.items {
            item.ok &= item.number != REPLICAS_EQUAL_INVARIANT;
        }
    }
    Ok(reply)
}

/// Runs an audit on the first app node that answers. Only a full one has a comparison.
async fn fetch_and_compare(
    cluster: &ClusterFile,
    args: AuditArgs,
) -> Result<(AuditReply, Option<Comparison>), Error> {
    let nodes = cluster.of(NodeKind::App);
    let mut reply = audit_with_retries(nodes, args).await?;
    if !args.full {
        return Ok((reply, None));
    }

    let (comparison, detail) = match fetch_hashes(nodes, args.set).await {
        Ok(hashes) => compare_replicas(&hashes),
        Err(error) if audit_passed(&reply) => return Err(error),
        // A broken invariant is shown in any case.
        Err(error) => (Comparison::Incomplete { has_majorities: false }, error.to_string()),
    };
    add_comparison(&mut reply, comparison, detail);
    Ok((reply, Some(comparison)))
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

fn add_comparison(reply: &mut AuditReply, comparison: Comparison, detail: String) {
    let name = "the replicas of each shard are equal".to_owned();
    let ok = comparison != Comparison::Different;

    reply.ok &= ok;
    reply.items.push(AuditItem { number: REPLICAS_EQUAL_INVARIANT, name, ok, detail });
}

/// The hashes of the shards of one set, or of all shards.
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

/// Returns the result, and a text with the details.
fn compare_replicas(hashes: &BTreeMap<u32, ShardHashes>) -> (Comparison, String) {
    let mut differences = Vec::new();
    let mut gaps = Vec::new();
    for (shard, replicas) in hashes {
        if let Some((first, other)) = replicas.difference() {
            let index = replicas.index;
            differences.push(format!("shard {shard}: {first} and {other} differ at index {index}"));
        }
        if let Some(reason) = replicas.missing() {
            gaps.push(format!("shard {shard}: {reason}"));
        }
    }

    let total = hashes.len();
    if !differences.is_empty() {
        (Comparison::Different, differences.join("; "))
    } else if let Some(first) = gaps.first() {
        let count = gaps.len();
        let text = format!("{count} of {total} shards were not fully compared, such as {first}");
        let has_majorities =
            hashes.values().all(|shard| shard.hashes().count() > shard.replicas.len() / 2);
        (Comparison::Incomplete { has_majorities }, text)
    } else if total == 0 {
        (Comparison::Incomplete { has_majorities: false }, "no replica responds".to_owned())
    } else {
        (Comparison::Equal, format!("{total} of {total} shards are equal on all replicas"))
    }
}

/// An audit of one set, or of all, as text or JSON.
fn render(
    output: Output,
    reply: &AuditReply,
    comparison: Option<Comparison>,
    set: Option<u16>,
) -> String {
    let items: Vec<Record> = reply.items.iter().map(|item| item_record(item, comparison)).collect();
    let totals = Record::default()
        .with("packets", reply.packets)
        .with_money("paid_in", reply.fen_in)
        .with_money("paid_out", reply.fen_out)
        .with("booked_directly", reply.credits_now)
        .with("booked_from_queue", reply.credits_queued)
        .with_duration("longest_wait_for_booking_ms", reply.longest_wait_ms);

    if output == Output::Json {
        let mut json = totals.json();
        json["ok"] = verdict(reply, comparison).into();
        json["items"] = items.iter().map(Record::json).collect::<Value>();
        return json.to_string();
    }

    let headline = headline(reply, comparison, set);
    format!("{headline}\n\n{}\n\n{}", output.table(&items), output.table(&[totals]))
}

fn headline(reply: &AuditReply, comparison: Option<Comparison>, set: Option<u16>) -> String {
    let total = reply.items.len();
    if !audit_passed(reply) {
        let broken = reply.items.iter().filter(|item| !item.ok).count();
        return format!("{BAD}NOT OK{BAD:#}: {broken} of {total} invariants are broken");
    }

    let scope = set.map(|set| format!(" within set {set}")).unwrap_or_default();
    match comparison {
        None => format!(
            "{GOOD}ok{GOOD:#}: the ledger's {total} invariants hold{scope}; the replicas were not \
             compared, which --full does"
        ),
        Some(Comparison::Incomplete { .. }) => format!(
            "{WARNING}incomplete{WARNING:#}: {} of {total} invariants hold{scope}, and invariant \
             {REPLICAS_EQUAL_INVARIANT} is unknown",
            total - 1
        ),
        Some(_) => format!("{GOOD}ok{GOOD:#}: all {total} invariants hold{scope}"),
    }
}

fn item_record(item: &AuditItem, comparison: Option<Comparison>) -> Record {
    let is_unknown = item.number == REPLICAS_EQUAL_INVARIANT && is_incomplete(comparison);
    let (ok, text) = if is_unknown {
        (None, "unknown")
    } else if item.ok {
        (Some(true), "yes")
    } else {
        (Some(false), "NO")
    };

    Record::default()
        .with("number", item.number)
        .with_text("ok", ok, text)
        .with("name", item.name.as_str())
        .with("detail", item.detail.as_str())
}

#[cfg(test)]
mod tests {
    use tercet_admin::replica_check::ReplicaHash;

    use super::Comparison::{Different, Equal, Incomplete};
    use super::*;

    const MAJORITY: Comparison = Incomplete { has_majorities: true };
    const MINORITY: Comparison = Incomplete { has_majorities: false };

    #[test]
    fn replicas_are_equal_only_if_all_were_compared() {
        let hash = |byte: u8| ReplicaHash::Hash(vec![byte; 32].into());
        let late = || ReplicaHash::NotCompared("late".to_owned());
        let down = || ReplicaHash::Unreachable("down".to_owned());
        let table = [
            ([hash(1), hash(1), hash(1)], Equal, "1 of 1 shards are equal"),
            ([hash(1), late(), hash(1)], MAJORITY, "1 of 1 shards were not fully compared"),
            ([hash(1), hash(1), down()], MAJORITY, "shard 1: node a3: down"),
            ([hash(1), late(), down()], MINORITY, "shard 1: node a2: late"),
            ([hash(1), hash(2), down()], Different, "shard 1: a1 and a2 differ at index 5"),
        ];
        for (answers, expected, text) in table {
            let replicas = (1..).map(|node: u32| format!("a{node}")).zip(answers).collect();
            let hashes = BTreeMap::from([(1, ShardHashes { index: 5, replicas })]);
            let (comparison, detail) = compare_replicas(&hashes);
            assert!(comparison == expected && detail.contains(text), "{text}: {detail}");
        }
        assert_eq!(compare_replicas(&BTreeMap::new()).0, MINORITY);
    }

    #[test]
    fn the_text_and_the_json_say_no_more_than_was_checked() {
        // Whether the server's invariant holds, the comparison, the verdict, and the headline.
        let table = [
            (true, None, Some(true), "1 invariants hold; the replicas were not compared"),
            (true, Some(Equal), Some(true), "all 2 invariants hold"),
            (true, Some(Different), Some(false), "1 of 2 invariants are broken"),
            (true, Some(MAJORITY), None, "1 of 2 invariants hold"),
            (false, Some(MAJORITY), Some(false), "1 of 2 invariants are broken"),
        ];
        for (ok, comparison, expected, headline) in table {
            let items = vec![AuditItem { number: 1, ok, ..AuditItem::default() }];
            let mut reply = AuditReply { ok, items, ..AuditReply::default() };
            if let Some(comparison) = comparison {
                add_comparison(&mut reply, comparison, String::new());
            }

            let text = render(Output::Text, &reply, comparison, None);
            assert!(text.contains(headline), "{text}");
            assert_eq!(text.contains("unknown"), comparison == Some(MAJORITY), "{text}");

            let json = render(Output::Json, &reply, comparison, None);
            let json: Value = serde_json::from_str(&json).expect("valid JSON");
            assert_eq!(json["ok"], Value::from(expected), "{headline}");
        }
    }
}
