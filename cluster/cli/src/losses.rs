//! Finds the messages that a change of settings would delete. Each command asks before it makes
//! such a change.

use tercet_client::{Client, QueueAttributes, SetQueueAttributesRequest};

use crate::error::Error;
use crate::output::{Confirmation, note};
use crate::topic::all_subscriptions;

/// Asks for confirmation if there are losses, which are sentences from this module. With `--yes` it
/// only prints them.
pub(crate) fn confirm(confirmation: Confirmation, losses: &[String]) -> Result<(), Error> {
    if losses.is_empty() {
        return Ok(());
    }

    warn(losses);
    confirmation.confirm("Delete these messages?")
}

/// Prints each loss as a warning.
pub(crate) fn warn(losses: &[String]) {
    for loss in losses {
        note(&format!("warning: {loss}"));
    }
}

/// What a change of a queue's attributes and overrides deletes. Fails if the server would refuse
/// the change.
pub(crate) async fn of_queue_change(
    client: &Client,
    change: SetQueueAttributesRequest,
) -> Result<Vec<String>, tercet_client::Error> {
    let queue = change.queue.clone();
    let preview = client.preview_queue_change(change).await?;
    Ok(match preview.would_delete.as_str() {
        "" => Vec::new(),
        messages => vec![format!("with this change, queue {queue} deletes {messages}")],
    })
}

/// What is deleted with a queue.
pub(crate) async fn of_queue_deletion(client: &Client, queue: &str) -> Result<Vec<String>, Error> {
    let counters = client.get_queue(queue).await.map_err(Error::queue(queue))?.counters;
    Ok(match counters.unwrap_or_default().stored() {
        0 => Vec::new(),
        count => vec![format!("queue {queue} is deleted with all its messages: {count}")],
    })
}

/// What the subscriptions of a topic may delete if it gets this retention.
pub(crate) async fn of_topic_retention(
    client: &Client,
    topic: &str,
    retention_s: u32,
) -> Result<Vec<String>, Error> {
    let mut losses = Vec::new();
    let present = client.get_topic(topic).await.map_err(Error::topic(topic))?.attributes;
    if retention_s >= present.unwrap_or_default().retention_s() {
        return Ok(losses);
    }

    for (name, reply) in all_subscriptions(client, topic, "").await.map_err(Error::topic(topic))? {
        if reply.waiting > 0 && reply.subscription.unwrap_or_default().dead_letter_queue.is_empty()
        {
            losses.push(of_subscription(topic, &name, reply.waiting));
        }
    }
    Ok(losses)
}

/// What a subscription may delete if it loses its dead-letter queue, or is deleted.
pub(crate) async fn of_waiting_copies(
    client: &Client,
    topic: &str,
    name: &str,
) -> Result<Vec<String>, Error> {
    Ok(match client.get_subscription(topic, name).await.map_err(Error::topic(topic))?.waiting {
        0 => Vec::new(),
        waiting => vec![of_subscription(topic, name, waiting)],
    })
}

fn of_subscription(topic: &str, name: &str, waiting: u64) -> String {
    format!(
        "with this change, subscription {name} of topic {topic} deletes up to {waiting} of its waiting messages"
    )
}

/// Warns if the attempts of a queue do not fit into its retention.
pub(crate) fn warn_of_short_retention(queue: &str, attributes: &QueueAttributes) {
    if let Some(warning) = attributes.retention_warning() {
        note(&format!("warning: in queue {queue}, {warning}"));
    }
}
