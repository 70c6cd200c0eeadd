//! `tercet message`: finds, shows and changes single messages. A message is named by
//! the `MessageId` that SQS clients see. All messages of a tenant are deleted or moved by a
//! redrive.

mod records;
mod search;
mod tenant;

use std::path::Path;

use clap::Subcommand;
use serde_json::json;
use tercet_client::{
    ChangeMessagesRequest, Client, Error as ClientError, ExplainReply, MessageChange, MessageEvent,
    MessageResult,
};
use tercet_proto::ids::{parse_message_id, parse_uuid};
use tercet_proto::queue::v1::PeekedMessage;

use self::records::peeked_record;
pub(crate) use self::records::{peeked_records, wait_json, with_content, with_message, with_wait};
use self::search::SearchOptions;
pub(crate) use self::search::{StateOption, search};
use self::tenant::TenantOptions;
use crate::error::Error;
use crate::limits::MAX_MESSAGES_PER_CALL;
use crate::output::{Confirmation, Output, Record, note, out};
use crate::target::CommonOptions;

/// Commands of `tercet message`.
#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Find messages in all states, without receiving them. Exits with 1 if none matches.
    #[command(after_help = "Examples:
  tercet message search orders --attribute customer=acme
  tercet message search orders --min-received 5 --state in-flight --ids")]
    Search(SearchOptions),
    /// Find a message by its id, with or without its queue. It shows where the message is, why it
    /// waits, and what happened to it. Exits with 1 if nothing is known.
    #[command(
        allow_missing_positional = true,
        after_help = "Examples:
  tercet message show bb1a05ba-0100-4c1e-9f3a-000100000007
  tercet message show orders bb1a05ba-0100-4c1e-9f3a-000100000007"
    )]
    Show {
        /// The queue in which the message is, or to which it was sent [default: any that you may
        /// manage].
        queue: Option<String>,
        /// Its MessageId.
        id: String,
    },
    /// Delete messages by their ids, also if they are delayed or in flight, or all of a tenant.
    /// Exits with 1 if any is refused.
    #[command(after_help = "Examples:
  tercet message delete orders bb1a05ba-0100-4c1e-9f3a-000100000007
  tercet message delete orders --group acme
  tercet message search orders --attribute customer=acme -n 0 --ids | tercet message delete orders -")]
    Delete {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        tenant: TenantOptions,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Make messages visible now. Dead letters return to their queues. Exits with 1 if any is
    /// refused.
    #[command(
        after_help = "Example: tercet message retry dead bb1a05ba-0100-4c1e-9f3a-000100000007"
    )]
    Retry(Selection),
    /// Move messages to another queue by their ids, or all of a tenant. Exits with 1 if any is
    /// refused.
    #[command(after_help = "Examples:
  tercet message move orders bb1a05ba-0100-4c1e-9f3a-000100000007 --to dead
  tercet message move orders --group acme --to parked")]
    Move {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        tenant: TenantOptions,
        /// The queue that they go to.
        #[arg(long, value_name = "QUEUE")]
        to: String,
    },
    /// Commit undecided half messages in place of their producer, so that they are delivered. Exits
    /// with 1 if any is refused.
    #[command(
        after_help = "Example: tercet message search orders --state half -n 0 --ids | tercet message commit orders -"
    )]
    Commit(Selection),
    /// Roll undecided half messages back in place of their producer, so that they are never
    /// delivered. Exits with 1 if any is refused.
    #[command(
        after_help = "Example: tercet message rollback orders bb1a05ba-0100-4c1e-9f3a-000100000007"
    )]
    Rollback(Selection),
}

/// Messages of one queue.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// The queue in which the messages are now.
    queue: String,
    /// Their MessageIds, or - to read them from standard input.
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: MessageCommand) -> Result<bool, Error> {
    let client = options.cluster.queue_client().await?;
    let output = options.output;

    let (selection, change, target) = match command {
        MessageCommand::Search(search) => return search::run(&client, output, search).await,
        MessageCommand::Show { queue, id } => return show(&client, output, queue, &id).await,
        MessageCommand::Delete { selection, tenant, confirmation } if tenant.is_given() => {
            return tenant.delete(&client, output, selection.queue, confirmation).await;
        }
        MessageCommand::Move { selection, tenant, to } if tenant.is_given() => {
            return tenant.move_to(&client, output, selection.queue, to).await;
        }
        MessageCommand::Delete { selection, .. } => {
            (selection, MessageChange::Delete, String::new())
        }
        MessageCommand::Retry(selection) => (selection, MessageChange::Retry, String::new()),
        MessageCommand::Move { selection, to, .. } => (selection, MessageChange::Move, to),
        MessageCommand::Commit(selection) => (selection, MessageChange::Commit, String::new()),
        MessageCommand::Rollback(selection) => (selection, MessageChange::Rollback, String::new()),
    };

    let ids = read_ids(&selection.ids, std::io::stdin())?;
    let request = ChangeMessagesRequest {
        queue: selection.queue,
        change: change.into(),
        target,
        allow_all_refused: true,
        ..ChangeMessagesRequest::default()
    };
    let change_batch = async |ids: &[String]| {
        client.change_messages(ChangeMessagesRequest { ids: ids.to_vec(), ..request.clone() }).await
    };

    let (records, result) = change_messages(&request, &ids, change_batch).await;
    if result.is_ok() || !records.is_empty() {
        output.list(&records);
    }
    result
}

/// Replaces `-` by the words of `input`. Fails if any id is invalid, so that nothing is changed.
fn read_ids(arguments: &[String], mut input: impl std::io::Read) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    for argument in arguments {
        if argument == "-" {
            let text = std::io::read_to_string(&mut input);
            let text = text.map_err(Error::on(Path::new("standard input")))?;
            ids.extend(text.split_whitespace().map(str::to_owned));
        } else {
            ids.push(argument.clone());
        }
    }

    for id in &ids {
        parse_id(id)?;
    }
    Ok(ids)
}

/// The number of a message within its cluster. Errors: `InvalidArgument`.
fn parse_id(id: &str) -> Result<u64, Error> {
    parse_message_id(id).map_err(|error| Error::InvalidArgument(error.to_string()))
}

/// Changes the messages batch by batch. Returns the records to print, also after a failure, and
/// whether no message was refused.
///
/// A batch with an unknown outcome does not end the work, because a change of the leader is enough
/// to cause one.
async fn change_messages(
    request: &ChangeMessagesRequest,
    ids: &[String],
    change_batch: impl AsyncFn(&[String]) -> Result<Vec<MessageResult>, ClientError>,
) -> (Vec<Record>, Result<bool, Error>) {
    let mut records = Vec::new();
    let mut are_all_changed = true;
    let mut lost_reply = None;

    for batch in ids.chunks(MAX_MESSAGES_PER_CALL) {
        match change_batch(batch).await {
            Ok(results) => {
                are_all_changed &= results.iter().all(|result| result.refusal == 0);
                records.extend(results.iter().map(|it| result_record(request.change(), it)));
            }
            Err(ClientError::Unknown { reason, .. }) => {
                records.extend(batch.iter().map(|id| unresolved_record(id, "unknown")));
                lost_reply = Some(reason);
            }
            Err(error) => {
                // If the first call fails, the error says it all.
                if !records.is_empty() {
                    let rest = &ids[records.len()..];
                    records.extend(rest.iter().map(|id| unresolved_record(id, "not changed")));
                }
                return (records, Err(Error::queue(&request.queue)(error)));
            }
        }
    }

    let Some(reason) = lost_reply else { return (records, Ok(are_all_changed)) };
    let mut text = format!(
        "the messages that are listed as unknown may have been changed: {reason}. Repeat the \
         command with their ids; those that have left the queue are then refused"
    );
    if request.change() == MessageChange::Retry {
        text.push_str(
            ". If a consumer of this queue has received one since, the repeat ends the lease; \
             check with: tercet message show QUEUE ID",
        );
    }
    (records, Err(Error::Other(text)))
}

/// The record of a message for which the server has given no result.
fn unresolved_record(id: &str, text: &str) -> Record {
    Record::default()
        .with("id", id)
        .with("result", text)
        .with("refusal", json!(null))
        .wide()
        .with("moved_to", "")
        .wide()
}

fn result_record(change: MessageChange, result: &MessageResult) -> Record {
    let text = match (result.refusal, change, result.moved_to.as_str()) {
        (1.., ..) => format!("refused: {}", result.text),
        (0, MessageChange::Delete, _) => "deleted".to_owned(),
        (0, MessageChange::Commit, _) => "committed".to_owned(),
        (0, MessageChange::Rollback, _) => "rolled back".to_owned(),
        (0, _, "") => "visible".to_owned(),
        (0, _, queue) => format!("moved to {queue}"),
    };
    Record::default()
        .with("id", result.id.as_str())
        .with("result", text)
        .with("refusal", result.refusal)
        .wide()
        .with("moved_to", result.moved_to.as_str())
        .wide()
}

/// Prints where a message is and what happened to it. Returns `false` if nothing is known about it.
async fn show(
    client: &Client,
    output: Output,
    queue: Option<String>,
    id: &str,
) -> Result<bool, Error> {
    let number = parse_id(id)?;
    let queue = match queue {
        Some(queue) => Some(queue),
        None => client.find_message(number).await.map_err(Error::call("message show"))?,
    };
    let Some(queue) = queue.as_deref() else {
        print_not_found(output, id);
        return Ok(false);
    };

    let mut reply = client.explain(queue, number).await.map_err(Error::queue(queue))?;
    if reply.message.is_none() {
        reply.message = find_in_other_shard(client, queue, number, &reply.events).await;
    }

    // The message of another cluster, or from before a restore, may have had the same number.
    if parse_uuid(id).is_some()
        && let Some(found) = &reply.message
        && !found.message_id.eq_ignore_ascii_case(id)
    {
        reply = ExplainReply { complete: true, ..ExplainReply::default() };
    }

    let message = reply.message.as_ref().map(peeked_record);
    let events: Vec<Record> = reply.events.iter().map(event_record).collect();
    let is_known = message.is_some() || !events.is_empty();
    if output == Output::Json {
        let json = json!({
            "message": message.map(|message| message.json()),
            "events": events.iter().map(Record::json).collect::<Vec<_>>(),
            "complete": reply.complete,
        });
        out(&json.to_string());
        return Ok(is_known);
    }

    match message {
        Some(message) => output.details(&message),
        None => out(&format!("message {id} is not in queue {queue}")),
    }
    if events.is_empty() {
        out(&format!("no timeline; trace new messages with: tercet queue update {queue} --trace"));
    } else {
        out("");
        output.list(&events);
    }
    if !reply.complete {
        out("the timeline is not complete");
    }
    Ok(is_known)
}

fn print_not_found(output: Output, id: &str) {
    let record = Record::default()
        .with("message", json!(null))
        .with("events", json!([]))
        .with("complete", true);
    output.result(&format!("message {id} is in no queue that you may manage"), &record);

    note("a message that was deleted is found only if its queue has --trace");
    note(
        "the copies of a published message have other ids than Publish returns; find them with: tercet message search QUEUE --body TEXT",
    );
}

/// A lookup covers one shard. This one asks the queue to which the message has moved last, or else
/// the dead-letter queue. A failure is ignored, because the key pair may not cover that queue.
async fn find_in_other_shard(
    client: &Client,
    queue: &str,
    id: u64,
    events: &[MessageEvent],
) -> Option<PeekedMessage> {
    let other = match events.last().filter(|event| !event.other_queue.is_empty()) {
        Some(event) => event.other_queue.clone(),
        None => client.get_queue(queue).await.ok()?.attributes?.dead_letter?.queue,
    };
    client.explain(&other, id).await.ok()?.message
}

fn event_record(event: &MessageEvent) -> Record {
    Record::default()
        .with_time("at_ms", event.at_ms)
        .with("event", event.kind.as_str())
        .with("detail", event.detail.to_string())
        .with("queue", event.queue.as_str())
        .with("other_queue", event.other_queue.as_str())
}

#[cfg(test)]
mod tests {
    use tercet_proto::queue::v1::RequestId;

    use super::*;

    #[test]
    fn ids_come_from_arguments_and_from_standard_input() {
        for (arguments, input, expected) in [
            ("1 2", "3", Some("1 2")),
            ("1 - 4", "2\n\n3\n", Some("1 2 3 4")),
            ("-", "", Some("")),
            ("1 -", "ID STATE", None),
            ("orders", "", None),
        ] {
            let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
            let ids = read_ids(&arguments, input.as_bytes()).ok().map(|ids| ids.join(" "));
            assert_eq!(ids.as_deref(), expected, "{arguments:?}");
        }
    }

    #[tokio::test]
    async fn every_id_is_listed_whatever_becomes_of_its_batch() {
        let unknown =
            || ClientError::Unknown { request: RequestId::default(), reason: String::new() };
        let not_applied = || ClientError::NotApplied { reason: String::new() };
        let ids: Vec<String> = (0..3 * MAX_MESSAGES_PER_CALL).map(|id| id.to_string()).collect();

        // The second batch fails.
        let cases: [(fn() -> ClientError, _); 2] = [
            (unknown, ["visible", "unknown", "visible"]),
            (not_applied, ["visible", "not changed", "not changed"]),
        ];
        for (failure, expected) in cases {
            let change_batch = async |batch: &[String]| {
                if batch[0] == ids[MAX_MESSAGES_PER_CALL] {
                    return Err(failure());
                }
                Ok(vec![MessageResult::default(); batch.len()])
            };

            let request = ChangeMessagesRequest::default();
            let (records, result) = change_messages(&request, &ids, change_batch).await;
            assert!(result.is_err() && records.len() == ids.len(), "{result:?}");

            let batches = records.chunks(MAX_MESSAGES_PER_CALL);
            assert_eq!(batches.map(|batch| batch[0].text("result")).collect::<Vec<_>>(), expected);
        }
    }

    #[tokio::test]
    async fn only_a_retry_warns_of_its_repeat() {
        let lose_reply = async |_: &[String]| {
            Err(ClientError::Unknown { request: RequestId::default(), reason: String::new() })
        };

        for (change, warns) in [(MessageChange::Retry, true), (MessageChange::Move, false)] {
            let request =
                ChangeMessagesRequest { change: change.into(), ..ChangeMessagesRequest::default() };
            let (_, result) = change_messages(&request, &["1".to_owned()], lose_reply).await;

            let advice = result.expect_err("the outcome is unknown").to_string();
            assert_eq!(advice.contains("ends the lease"), warns, "{advice}");
        }
    }

    #[test]
    fn a_result_says_what_became_of_the_message() {
        for (change, refusal, moved_to, expected) in [
            (MessageChange::Delete, 0, "", "deleted"),
            (MessageChange::Retry, 0, "", "visible"),
            (MessageChange::Retry, 0, "jobs", "moved to jobs"),
            (MessageChange::Move, 7, "", "refused: full"),
        ] {
            let (text, moved_to) = ("full".to_owned(), moved_to.to_owned());
            let result = MessageResult { id: "1".to_owned(), refusal, text, moved_to };
            assert_eq!(result_record(change, &result).text("result"), expected);
        }
    }
}
