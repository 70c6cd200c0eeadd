//! `tercet queue`: manages queues and their messages. It uses the same client library and the same
//! calls as any other program. Each queue is stored in one shard.

mod attributes;
mod inflows;
mod inspect;
mod messages;
mod overrides;
mod sizes;
mod tail;
mod transfers;

use clap::Subcommand;
use futures::{StreamExt as _, stream};
use tercet_client::{Client, GetQueueReply, QueueAttributes, SetQueueAttributesRequest};
use tercet_proto::attributes::overridable_attributes;
use tercet_proto::queue::v1::QueueName;
use tokio::time::timeout;

use self::attributes::AttributeOptions;
pub(crate) use self::attributes::{TraceOption, resolve_flag_pair};
pub(crate) use self::inspect::with_books;
use self::inspect::with_counts;
pub(crate) use self::messages::{
    Bodies, DEFAULT_ATTRIBUTE_TYPE, attribute, parse_attribute, parse_name_value, print_sent,
};
use self::messages::{PeekOptions, ReceiveOptions, SendOptions};
pub(crate) use self::overrides::note_overrides;
use self::overrides::{DurationOption, OverrideOptions, Subject, set_paused, with_settings};
use self::tail::TailOptions;
pub(crate) use self::transfers::run_to_end;
use self::transfers::{MigrateCommand, RedriveCommand};
use crate::error::Error;
use crate::limits::{CONCURRENT_READS, COUNTS_TIMEOUT, LIST_PAGE_SIZE};
use crate::losses;
use crate::output::{Confirmation, Output, Record, note};
use crate::target::{CommonOptions, all_pages};
use crate::units;

/// Commands of `tercet queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// Create a queue.
    #[command(after_help = "Example: tercet queue create orders --retention 24h --trace")]
    Create {
        /// Name of the queue.
        queue: String,
        #[command(flatten)]
        attributes: AttributeOptions,
    },
    /// List queues with their counts and the age of their oldest messages.
    #[command(after_help = "Example: tercet queue list order")]
    List {
        /// Only queues with this text in their names.
        #[arg(default_value = "", hide_default_value = true)]
        search: String,
        /// Show the bytes of their messages instead, the largest queue first. A "~" marks an
        /// estimate. Messages that wait for a subscriber are listed as TOPIC/SUBSCRIPTION. A
        /// published body counts for each queue, although a shard stores it once.
        #[arg(long)]
        size: bool,
    },
    /// Show the attributes and counters of a queue.
    #[command(after_help = "Example: tercet queue describe orders")]
    Describe {
        /// Name of the queue.
        queue: String,
    },
    /// Show where the messages of a queue have gone, why the others wait, its blocked message
    /// groups, its consumers and its busiest tenants.
    #[command(after_help = "Example: tercet queue inspect orders")]
    Inspect {
        /// Name of the queue.
        queue: String,
    },
    /// Change attributes of a queue. The others keep their values. It asks if that would delete
    /// messages.
    #[command(after_help = "Examples:
  tercet queue update orders --visibility-timeout 2m --no-trace
  tercet queue update orders --max-rate 10/s --tenant-max-in-flight 5 --backoff 1s..10m
  tercet queue update orders --tenant-limits 'acme: max-in-flight=20 max-rate=5/s'")]
    Update {
        /// Name of the queue.
        queue: String,
        #[command(flatten)]
        attributes: AttributeOptions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Change limits during an incident, or list such overrides. An override takes precedence over
    /// the queue's own setting, and a deployment does not undo it.
    #[command(after_help = "Examples:
  tercet queue override orders --max-rate 1/s --for 2h
  tercet queue override orders --retention 8d
  tercet queue override orders --group acme --max-in-flight 1
  tercet queue override orders --remove max-rate
  tercet queue override orders --clear")]
    Override(OverrideOptions),
    /// Stop the deliveries of a queue or a tenant. Sends go on, and so does the retention. A
    /// deployment does not undo it.
    #[command(after_help = "Example: tercet queue pause orders --group acme --for 1h")]
    Pause {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        duration: DurationOption,
    },
    /// Deliver the messages of a paused queue or tenant again.
    #[command(after_help = "Example: tercet queue resume orders")]
    Resume(Subject),
    /// Delete a queue with all its messages.
    #[command(after_help = "Example: tercet queue delete orders")]
    Delete {
        /// Name of the queue.
        queue: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Send messages from arguments, files or standard input.
    #[command(after_help = "Examples:
  tercet queue send orders '{\"order\": 7}'
  tercet queue send orders urgent --group acme --attribute tercet.priority=9
  tercet queue send orders --lines --file orders.jsonl")]
    Send(SendOptions),
    /// Receive messages. Without --ack they return to the queue after the visibility timeout. Exits
    /// with 1 if none was received.
    #[command(after_help = "Examples:
  tercet queue receive orders --ack
  tercet queue receive orders -n 10 --wait 20s -o json")]
    Receive(ReceiveOptions),
    /// Acknowledge received messages.
    #[command(after_help = "Example: tercet queue ack orders RECEIPT_HANDLE")]
    Ack {
        /// Name of the queue.
        queue: String,
        /// Receipt handles, as `receive` prints them.
        #[arg(required = true, value_name = "RECEIPT_HANDLE")]
        receipts: Vec<String>,
    },
    /// Watch the traffic of a queue, or print its latest messages, without receiving them.
    #[command(after_help = "Examples:
  tercet queue tail orders -f
  tercet queue tail orders --since -1h")]
    Tail(TailOptions),
    /// Print the next messages of a queue and why they wait, without receiving them.
    #[command(after_help = "Example: tercet queue peek orders --state in-flight -n 5")]
    Peek(PeekOptions),
    /// Delete all messages of a queue, including those in flight.
    #[command(after_help = "Example: tercet queue purge orders")]
    Purge {
        /// Name of the queue.
        queue: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Make acknowledged messages visible again. The queue keeps them only if it has a rewind time.
    #[command(after_help = "Example: tercet queue rewind orders --to -1h")]
    Rewind {
        /// Name of the queue.
        queue: String,
        /// Messages sent at this time or later: an RFC 3339 time, or a duration before now such as
        /// -1h.
        #[arg(long, value_name = "TIME", value_parser = units::time_ms, allow_hyphen_values = true)]
        to: u64,
    },
    /// List the subscriptions, dead-letter policies and redrives that lead into a queue, and who
    /// made them.
    #[command(after_help = "Example: tercet queue inflows orders")]
    Inflows {
        /// Name of the queue.
        queue: String,
    },
    /// End a subscription, a dead-letter policy or a redrive that leads into your queue, also that
    /// of another team. It counts the messages that this would delete at the source, and asks.
    #[command(after_help = "Example: tercet queue cut orders events/orders")]
    Cut {
        /// Name of the queue.
        queue: String,
        /// The source, as `tercet queue inflows` shows it.
        source: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Move dead letters back to their queues, or messages to another queue, or count them first.
    #[command(subcommand)]
    Redrive(RedriveCommand),
    /// Migrate a queue to another shard while it is in use.
    #[command(subcommand, visible_alias = "move")]
    Migrate(MigrateCommand),
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: QueueCommand) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let output = options.output;

    match command {
        QueueCommand::Create { queue, attributes } => {
            create(&client, output, &queue, attributes.into()).await?;
        }
        QueueCommand::List { search, size: false } => list(&client, output, &search).await?,
        QueueCommand::List { search, size: true } => sizes::list(&client, output, &search).await?,
        QueueCommand::Describe { queue } => {
            output.details(&describe(&client, &queue).await?);
        }
        QueueCommand::Inspect { queue } => inspect::inspect(&client, output, &queue).await?,
        QueueCommand::Inflows { queue } => inflows::list(options, &queue).await?,
        QueueCommand::Cut { queue, source, confirmation } => {
            inflows::cut(options, queue, source, confirmation).await?;
        }
        QueueCommand::Override(change) => overrides::change(&client, output, change).await?,
        QueueCommand::Pause { subject, duration } => {
            set_paused(&client, output, subject, true, duration).await?;
        }
        QueueCommand::Resume(subject) => {
            set_paused(&client, output, subject, false, DurationOption::default()).await?;
        }
        QueueCommand::Update { queue, attributes, confirmation } => {
            update(&client, output, &queue, attributes.into(), confirmation).await?;
        }
        QueueCommand::Delete { queue, confirmation } => {
            if let Some(warning) = inflows::deletion_warning(options, &queue).await {
                note(&format!("warning: {warning}"));
            }
            confirmation.confirm(&format!("Delete queue {queue} with all its messages?"))?;

            client.delete_queue(&queue).await.map_err(Error::queue(&queue))?;
            let text = format!("queue {queue} deleted");
            output.result(&text, &Record::default().with("queue", queue));
        }
        QueueCommand::Send(send) => messages::send(&client, output, send).await?,
        QueueCommand::Receive(receive) => {
            return messages::receive(&client, output, &receive).await;
        }
        QueueCommand::Ack { queue, receipts } => {
            let accepted = ack(&client, &queue, &receipts).await?;
            let refused = receipts.len() - accepted;
            let text = format!("{accepted} of {} messages acknowledged", receipts.len());
            let record = Record::default().with("acked", accepted).with("refused", refused);
            output.result(&text, &record);
            return Ok(refused == 0);
        }
        QueueCommand::Tail(tail) => Box::pin(tail::run(&client, output, &tail)).await?,
        QueueCommand::Peek(peek) => messages::peek(&client, output, &peek).await?,
        QueueCommand::Purge { queue, confirmation } => {
            confirmation.confirm(&format!("Delete all messages of queue {queue}?"))?;
            let purged = client.purge_queue(&queue).await.map_err(Error::queue(&queue))?;
            output.result(
                &format!("{purged} messages deleted"),
                &Record::default().with("purged", purged),
            );
        }
        QueueCommand::Rewind { queue, to } => {
            let rewound = client.rewind(&queue, to).await.map_err(Error::queue(&queue))?;
            output.result(
                &format!("{rewound} messages are visible again"),
                &Record::default().with("rewound", rewound),
            );
        }
        QueueCommand::Redrive(command) => transfers::redrive(&client, output, command).await?,
        QueueCommand::Migrate(command) => {
            return transfers::migrate_queue(&client, output, command).await;
        }
    }
    Ok(true)
}

async fn create(
    client: &Client,
    output: Output,
    queue: &str,
    attributes: QueueAttributes,
) -> Result<(), Error> {
    let shard = client.create_queue(queue, attributes).await.map_err(Error::queue(queue))?.shard;
    let text = format!("queue {queue} created in shard {shard}");
    output.result(&text, &Record::default().with("queue", queue).with("shard", shard));

    if let Ok(GetQueueReply { attributes: Some(created), .. }) = client.get_queue(queue).await {
        losses::warn_of_short_retention(queue, &created);
    }
    Ok(())
}

async fn update(
    client: &Client,
    output: Output,
    queue: &str,
    change: QueueAttributes,
    confirmation: Confirmation,
) -> Result<(), Error> {
    let preview = SetQueueAttributesRequest {
        queue: queue.to_owned(),
        attributes: Some(change.clone()),
        ..SetQueueAttributesRequest::default()
    };
    let losses = losses::of_queue_change(client, preview).await.map_err(Error::queue(queue))?;
    losses::confirm(confirmation, &losses)?;

    let is_overridable = !change.tenants.is_empty()
        || overridable_attributes().any(|attribute| attribute.get(&change).is_some());
    let updated = client.set_queue_attributes(queue, change).await.map_err(Error::queue(queue))?;
    let overrides = client.get_queue(queue).await.map(|it| it.overrides).unwrap_or_default();
    output.details(&with_settings(Record::default().with("queue", queue), &updated, &overrides));

    losses::warn_of_short_retention(queue, &updated);
    if is_overridable && !overrides.is_empty() {
        note(&format!(
            "overrides take precedence over these settings; end them with: tercet queue override \
             {queue} --clear"
        ));
    } else if is_overridable {
        note(&format!(
            "Terraform or `tercet apply` may set this back; during an incident give these options to: \
             tercet queue override {queue}"
        ));
    }
    Ok(())
}

/// The queues that the key pair may read, and that have `search` in their names.
pub(crate) async fn all_queues(
    client: &Client,
    search: &str,
) -> Result<Vec<QueueName>, tercet_client::Error> {
    let queues = all_pages(|after| async move {
        let page = client.list_queues(search, &after, LIST_PAGE_SIZE).await?;
        Ok((page.queues, page.next))
    });
    queues.await
}

/// Asks each queue for its counts, because the overview of a node needs the permission to read all
/// queues. A queue whose shard is down is listed without counts.
async fn list(client: &Client, output: Output, search: &str) -> Result<(), Error> {
    let queues = all_queues(client, search).await.map_err(Error::call("queue list"))?;
    let records = stream::iter(queues).map(|listed| listed_record(client, listed));
    output.list(&records.buffered(CONCURRENT_READS).collect::<Vec<_>>().await);
    Ok(())
}

async fn listed_record(client: &Client, listed: QueueName) -> Record {
    let queue = listed.queue;
    let reply = match timeout(COUNTS_TIMEOUT, client.get_queue(&queue)).await {
        Ok(Ok(reply)) => Some(reply),
        Ok(Err(error)) => {
            note(&format!("warning: the counts of queue {queue} cannot be read: {error}"));
            None
        }
        Err(_) => {
            note(&format!("warning: the counts of queue {queue} cannot be read"));
            None
        }
    };

    let half = reply.as_ref().and_then(|reply| reply.counters).map(|counters| counters.half);
    with_counts(Record::default().with("queue", queue), reply.as_ref())
        .with("half", half)
        .with("paused", reply.map(|reply| reply.is_paused("")))
        .with("shard", listed.shard)
}

/// Acknowledges receipts and reports each refusal. Returns how many were accepted.
async fn ack(client: &Client, queue: &str, receipts: &[String]) -> Result<usize, Error> {
    let results = client.ack(queue, receipts).await.map_err(Error::queue(queue))?;
    let refused: Vec<_> =
        receipts.iter().zip(&results).filter(|(_, result)| result.refusal != 0).collect();
    for (receipt, result) in &refused {
        note(&format!("receipt handle {receipt}: {}", result.text));
    }
    Ok(results.len() - refused.len())
}

async fn describe(client: &Client, queue: &str) -> Result<Record, Error> {
    let reply = client.get_queue(queue).await.map_err(Error::queue(queue))?;
    Ok(queue_record(&reply))
}

fn queue_record(queue: &GetQueueReply) -> Record {
    let counters = queue.counters.unwrap_or_default();
    let record = Record::default()
        .with("queue", queue.queue.as_str())
        .with("shard", queue.shard)
        .with_time("created_ms", queue.created_ms);

    let mut record = with_counts(record, Some(queue));
    for (name, value) in [
        ("arriving", counters.arriving),
        ("half", counters.half),
        ("conflicting_decisions", counters.conflicting_decisions),
        ("rewindable", counters.rewindable),
    ] {
        record = record.with(name, value).shown_if(name, value > 0);
    }
    for (name, value) in [
        ("sent", counters.sent),
        ("acked", counters.acked),
        ("redelivered", counters.redelivered),
        ("dead_lettered", counters.dead_lettered),
        ("expired", counters.expired),
        ("purged", counters.purged),
        ("dead_letters_waiting", queue.dead_letters_waiting),
    ] {
        record = record.with(name, value);
    }

    record = record.with("dead_letter_blocked", queue.dead_letter_blocked.as_str());
    with_settings(record, &queue.attributes.clone().unwrap_or_default(), &queue.overrides)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_queue_shows_its_counters_and_its_attributes_with_units() {
        let attributes = QueueAttributes { lease_s: Some(90), ..QueueAttributes::default() };
        let queue = GetQueueReply {
            queue: "orders".to_owned(),
            shard: 2,
            attributes: Some(attributes),
            counters: Some(tercet_proto::queue::v1::QueueCounters::default()),
            ..GetQueueReply::default()
        };
        let json = queue_record(&queue).json();
        assert_eq!(json["shard"], json!(2));
        assert_eq!((&json["visible"], &json["visibility_timeout_s"]), (&json!(0), &json!(90)));
    }
}
