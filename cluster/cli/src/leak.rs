//! The option `--leaked`. Once a secret is revoked, this pauses the flows through which a thief
//! would still get messages, and shows what else the thief may have left behind.

use std::collections::BTreeSet;

use tercet_proto::admin::v1::Key;
use tercet_proto::credentials::Authorized;
use tercet_proto::queue::v1::{ChangeFlowsRequest, FlowChange, ListFlowsRequest};
use tercet_proto::rpc;
use tokio::time::sleep;

use crate::error::Error;
use crate::flow;
use crate::key::{self, LOCAL_ID, OPERATOR_ID};
use crate::limits::RUNNING_CALLS_TIME;
use crate::output::{Output, Record, note};

/// Pauses the outbound flows of `id`, and lists what it has made. It reports on standard error,
/// because standard output may have a new secret. Fails if some flows may still run, or a list
/// cannot be read.
pub(crate) async fn contain(channel: &Authorized, id: &str) -> Result<(), Error> {
    let pause = ChangeFlowsRequest {
        creator: id.to_owned(),
        change: FlowChange::Pause.into(),
        ..Default::default()
    };

    let first = rpc::call(channel, &pause).await.unwrap_or_default();
    // A call of the thief may still have been in flight, so the flows are paused once more.
    sleep(RUNNING_CALLS_TIME).await;
    let second = rpc::call(channel, &pause).await;

    let keys = key::list(channel).await.map_err(Error::status("key"));
    if let Ok(keys) = &keys {
        report_keys(keys, id);
    }

    let second = second.map_err(|status| {
        Error::Other(format!(
            "the secret has ended, but some flows may still run: {}; repeat that part with: tercet flow pause --creator {id}",
            status.message()
        ))
    })?;

    let stopped: BTreeSet<String> = first.sources.into_iter().chain(second.sources).collect();
    for redrive in stopped.iter().filter(|source| flow::is_redrive(source)) {
        note(&format!("{redrive} is cancelled"));
    }
    report_flows(channel, &keys?, id).await
}

fn report_keys(keys: &[Key], id: &str) {
    let made = made_by(keys, id);
    if made.is_empty() {
        note(&format!("{id} has made no key pair or role that still exists"));
    }
    show(
        "These STILL WORK, and were made or changed by it, or by one of them. End each that you do not trust with: \
         tercet key revoke ID --leaked",
        keys.iter().filter(|key| made.contains(key.id.as_str())).map(key_record),
    );

    let others = keys.iter().filter(|key| key.id != id && !made.contains(key.id.as_str()));
    show(
        "Whoever has made or changed these was deleted, as a thief may do to hide them:",
        others.filter(|key| has_deleted_maker(keys, key)).map(key_record),
    );
}

async fn report_flows(channel: &Authorized, keys: &[Key], id: &str) -> Result<(), Error> {
    let flows =
        flow::list(channel, ListFlowsRequest::default()).await.map_err(Error::status("flow"))?;
    let (own, mut others): (Vec<_>, Vec<_>) =
        flows.into_iter().partition(|flow| flow.creator == id || flow.changed_by == id);

    if own.is_empty() {
        note(&format!("{id} has made no flow that still exists"));
    }
    show(
        "It has made these flows. The outbound ones are paused; let your own go on with: tercet flow resume SOURCE",
        own.iter().map(flow::record),
    );

    let made = made_by(keys, id);
    others.retain(|flow| flow.outbound && !flow.paused);
    others.retain(|flow| {
        let makers = [flow.creator.as_str(), &flow.changed_by];
        makers.iter().any(|maker| made.contains(maker) || is_gone(keys, maker, u64::MAX))
    });

    show(
        "These STILL RUN. Their creators are listed above, or were deleted. Stop each that you do not know with: \
         tercet flow pause SOURCE",
        others.iter().map(flow::record),
    );
    Ok(())
}

/// The ids of all key pairs and roles that `id` has made or changed, also through each other.
fn made_by<'a>(keys: &'a [Key], id: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut makers = vec![id];
    while let Some(maker) = makers.pop() {
        for key in keys {
            let is_made = key.creator == maker || key.changed_by.iter().any(|it| it == maker);
            if is_made && key.id != id && found.insert(key.id.as_str()) {
                makers.push(&key.id);
            }
        }
    }
    found
}

fn has_deleted_maker(keys: &[Key], key: &Key) -> bool {
    is_gone(keys, &key.creator, key.created_ms)
        || key.changed_by.iter().any(|editor| is_gone(keys, editor, u64::MAX))
}

/// Whether whoever was `creator` at that time has been deleted since. The name of a role can be
/// used again.
fn is_gone(keys: &[Key], creator: &str, time_ms: u64) -> bool {
    let is_stored = !["", OPERATOR_ID, LOCAL_ID].contains(&creator);
    is_stored && !keys.iter().any(|key| key.id == creator && key.created_ms <= time_ms)
}

fn key_record(key: &Key) -> Record {
    Record::default()
        .with("id", key.id.as_str())
        .with("name", key.name.as_str())
        .with_time("created_ms", key.created_ms)
        .with("creator", key.creator.as_str())
        .with("person", key.creator_person.as_str())
        .with("changed_by", key.changed_by.clone())
}

fn show(heading: &str, records: impl Iterator<Item = Record>) {
    let records: Vec<Record> = records.collect();
    if !records.is_empty() {
        note(&format!("\n{heading}"));
        note(&Output::Text.table(&records));
    }
}
