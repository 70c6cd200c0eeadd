//! `tercet queue inspect`: why the messages of a queue wait, and who consumes them.

use serde_json::{Value, json};
use tercet_client::{Client, GetQueueReply, InspectQueueReply};
use tercet_proto::queue::v1::QueueCounters;

use super::overrides::with_overrides;
use crate::error::Error;
use crate::losses::warn_of_short_retention;
use crate::message::{wait_json, with_wait};
use crate::output::{Output, Record, out, printable, without_empty_columns};
use crate::units::format_duration_ms;

/// Adds the counts of a queue, and the age of its oldest message that is visible or in flight. They
/// are empty if the queue could not be read.
pub(super) fn with_counts(record: Record, queue: Option<&GetQueueReply>) -> Record {
    let counters = queue.and_then(|queue| queue.counters);
    let oldest_ms = queue
        .filter(|it| it.oldest_unconsumed_ms > 0)
        .map(|it| it.now_ms.saturating_sub(it.oldest_unconsumed_ms));
    record
        .with("visible", counters.map(|counters| counters.visible))
        .with("in_flight", counters.map(|counters| counters.leased))
        .with("delayed", counters.map(|counters| counters.delayed))
        .with_text("oldest_ms", oldest_ms, oldest_ms.map_or("-".to_owned(), format_duration_ms))
}

/// Adds the accounting of a queue or a subscription: what came in = what is stored + what left, by
/// reason.
pub(crate) fn with_books(record: Record, counters: &QueueCounters) -> Record {
    let mut terms = vec![format!("{} stored", counters.stored())];
    for (reason, count) in counters.left() {
        if count > 0 {
            terms.push(format!("{count} {reason}"));
        }
    }

    let text = format!("{} entered = {}", counters.entered(), terms.join(" + "));
    let left = Value::from_iter(counters.left());
    let books = json!({"entered": counters.entered(), "stored": counters.stored(), "left": left});
    record.with_text("messages", books, text)
}

pub(super) async fn inspect(client: &Client, output: Output, queue: &str) -> Result<(), Error> {
    let counts = client.get_queue(queue).await.map_err(Error::queue(queue))?;
    let reply = client.inspect_queue(queue).await.map_err(Error::queue(queue))?;

    let summary = with_counts(Record::default().with("queue", queue), Some(&counts));
    let summary = with_books(summary, &counts.counters.unwrap_or_default());
    let summary = with_overrides(summary, &counts.overrides);
    let Tables { groups, consumers, tenants } = tables(queue, &reply);

    if output == Output::Json {
        let record = summary
            .with("waits", Value::from_iter(reply.waits.iter().map(wait_json)))
            .with("dead_letter_blocked", counts.dead_letter_blocked)
            .with("reached_limits", Value::from_iter(reply.reached_limits.clone()))
            .with("blocked_groups", json_list(&groups))
            .with("consumers", json_list(&consumers))
            .with("tenants", json_list(&tenants))
            .with("tenants_sampled", reply.tenants_sampled);
        output.details(&record);
        return Ok(());
    }

    output.details(&summary);
    let attributes = counts.attributes.unwrap_or_default();
    warn_of_short_retention(queue, &attributes);
    for limit in &reply.reached_limits {
        out(&format!("\nA limit was reached in the last 30 seconds: {}", printable(limit)));
    }

    let mut waits: Vec<String> = reply.waits.iter().map(|wait| printable(&wait.text)).collect();
    if let Some(policy) = attributes.dead_letter
        && !counts.dead_letter_blocked.is_empty()
    {
        waits.push(format!(
            "dead letters cannot move to {}: {}",
            policy.queue, counts.dead_letter_blocked
        ));
    }

    let of_sample =
        if reply.tenants_sampled { " (of a sample, so the counts may be too low)" } else { "" };
    for (title, text) in [
        ("Why messages wait", waits.join("\n")),
        ("Blocked message groups", output.table(&groups)),
        ("Consumers in the last 15 minutes", output.table(&consumers)),
        (&format!("Busiest tenants{of_sample}"), output.table(&tenants)),
    ] {
        if text.is_empty() {
            out(&format!("\n{title}: -"));
        } else {
            out(&format!("\n{title}:\n{text}"));
        }
    }

    if let Some(first) = reply.blocked_groups.first() {
        let id = &first.message_id;
        out(&format!("\nLook at a message first: tercet message show {queue} {id}"));
        out(&format!("Keep it in another queue: tercet message move {queue} {id} --to QUEUE"));
    }
    Ok(())
}

fn json_list(records: &[Record]) -> Value {
    records.iter().map(Record::json).collect()
}

/// The rows of the tables that `inspect` prints.
struct Tables {
    /// The blocked message groups.
    groups: Vec<Record>,
    consumers: Vec<Record>,
    tenants: Vec<Record>,
}

fn tables(queue: &str, reply: &InspectQueueReply) -> Tables {
    let groups = reply.blocked_groups.iter().map(|group| {
        Record::default()
            .with("group", group.group.as_str())
            .with("waiting", group.waiting)
            .with("message_id", group.message_id.as_str())
            .wide()
            .with("received", group.times_received)
            .with("free_it_with", format!("tercet message delete {queue} {}", group.message_id))
    });

    let consumers = reply.consumers.iter().map(|consumer| {
        Record::default()
            .with("name", consumer.key_name.as_str())
            .with("key", consumer.key.as_str())
            .with("address", consumer.address.as_str())
            .with_time("last_receive_ms", consumer.last_receive_ms)
            .with("in_flight", consumer.in_flight)
    });

    let tenants = reply.tenants.iter().map(|tenant| {
        let record = Record::default()
            .with("tenant", tenant.tenant.as_str())
            .with("visible", tenant.visible)
            .with("in_flight", tenant.in_flight)
            .with("retrying", tenant.retrying);
        with_wait(record, tenant.wait.as_ref())
    });

    Tables {
        groups: without_empty_columns(groups.collect()),
        consumers: without_empty_columns(consumers.collect()),
        tenants: without_empty_columns(tenants.collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_that_are_not_known_are_not_shown_as_zero() {
        let queue = |oldest_unconsumed_ms| GetQueueReply {
            counters: Some(QueueCounters { visible: 2, ..QueueCounters::default() }),
            oldest_unconsumed_ms,
            ..GetQueueReply::default()
        };
        for (queue, expected) in [
            (None, ["-", "-"]),
            (Some(queue(0)), ["2", "-"]),
            // The time of the cluster was set back.
            (Some(queue(u64::MAX)), ["2", "0s"]),
        ] {
            let record = with_counts(Record::default(), queue.as_ref());
            assert_eq!([record.text("visible"), record.text("oldest_ms")], expected);
        }
    }
}
