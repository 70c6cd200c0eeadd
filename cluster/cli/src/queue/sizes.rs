//! `tercet queue list --size`: which queues and subscriptions use the space.
//!
//! They are measured one after the other, because each keeps a core of its leader busy.

use std::cmp::Reverse;

use tercet_client::Client;
use tercet_proto::queue::v1::TopicName;

use super::all_queues;
use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::{Output, Record, note};
use crate::target::all_pages;
use crate::topic::all_topics;
use crate::units::format_bytes;

struct Backlog {
    name: String,
    shard: u32,
    bytes: u64,
    is_sampled: bool,
}

pub(super) async fn list(client: &Client, output: Output, search: &str) -> Result<(), Error> {
    let mut backlogs = measure_all(client, search).await.map_err(Error::call("queue list"))?;
    backlogs.sort_by_key(|backlog| Reverse(backlog.bytes));

    let records = backlogs.into_iter().map(|Backlog { name, shard, bytes, is_sampled }| {
        let mark = if is_sampled { "~" } else { "" };
        Record::default()
            .with("queue", name)
            .with_text("stored_bytes", bytes, format!("{mark}{}", format_bytes(bytes)))
            .with("sampled", is_sampled)
            .wide()
            .with("shard", shard)
    });
    output.list(&records.collect::<Vec<_>>());
    Ok(())
}

async fn measure_all(client: &Client, search: &str) -> Result<Vec<Backlog>, tercet_client::Error> {
    let mut backlogs = Vec::new();
    for listed in all_queues(client, search).await? {
        let measured = client.measure_queue(&listed.queue).await;
        if let Some(reply) = skip_refusal(&listed.queue, measured)? {
            backlogs.push(Backlog {
                name: listed.queue,
                shard: listed.shard,
                bytes: reply.stored_bytes,
                is_sampled: reply.stored_bytes_sampled,
            });
        }
    }

    for topic in all_topics(client, search).await? {
        let measured = measure_subscriptions(client, &topic).await;
        backlogs.extend(skip_refusal(&topic.topic, measured)?.unwrap_or_default());
    }
    Ok(backlogs)
}

/// Leaves out the subscriptions that have no messages.
async fn measure_subscriptions(
    client: &Client,
    topic: &TopicName,
) -> Result<Vec<Backlog>, tercet_client::Error> {
    if topic.waiting == 0 {
        return Ok(Vec::new());
    }

    let subscriptions = all_pages(|after| async move {
        let page = client.list_subscriptions(&topic.topic, "", (&after, LIST_PAGE_SIZE)).await;
        page.map(|page| (page.subscriptions, page.next))
    });

    let mut backlogs = Vec::new();
    for listed in subscriptions.await? {
        let reply = client.measure_subscription(&topic.topic, &listed.name).await?;
        if reply.waiting > 0 {
            backlogs.push(Backlog {
                name: format!("{}/{}", topic.topic, listed.name),
                shard: topic.shard,
                bytes: reply.stored_bytes,
                is_sampled: reply.stored_bytes_sampled,
            });
        }
    }
    Ok(backlogs)
}

/// A queue or topic may have been deleted meanwhile, or the key pair may not inspect it.
fn skip_refusal<T>(
    name: &str,
    result: Result<T, tercet_client::Error>,
) -> Result<Option<T>, tercet_client::Error> {
    match result {
        Err(error @ tercet_client::Error::Refused { .. }) => {
            note(&format!("warning: {name} is left out: {error}"));
            Ok(None)
        }
        result => result.map(Some),
    }
}
