//! The commands of `tercet queue` that send and receive messages, and `peek`, which shows messages
//! without receiving them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tercet_client::{Client, Message, MessageAttribute, NewMessage, Receive};
use tokio::time::Instant;

use crate::error::Error;
use crate::limits::{FULL_SEND_BYTES, MAX_MESSAGES_PER_CALL};
use crate::message::{StateOption, peeked_records, with_message};
use crate::names::group_or_tenant;
use crate::output::{Output, Record, note};
use crate::units::{self, millis};

/// The type of an attribute for which none is given.
pub(crate) const DEFAULT_ATTRIBUTE_TYPE: &str = "String";

/// Bodies of new messages.
#[derive(Debug, clap::Args)]
pub(crate) struct Bodies {
    /// Bodies, one for each message. By default standard input is read as one body.
    bodies: Vec<String>,
    /// Read the body from a file.
    #[arg(long, value_name = "FILE", conflicts_with = "bodies")]
    file: Option<PathBuf>,
    /// Send each line of the file or of standard input as a message. Empty lines are skipped.
    #[arg(long, conflicts_with = "bodies")]
    lines: bool,
}

impl Bodies {
    /// Fails if several bodies would share a deduplication id, because only the first would be
    /// kept.
    pub(crate) fn check_dedup_id(&self, dedup_id: &str) -> Result<(), Error> {
        if self.bodies.len() > 1 && !dedup_id.is_empty() {
            let reason = "--dedup-id identifies one message; send each body with its own id";
            return Err(Error::Other(reason.to_owned()));
        }
        Ok(())
    }

    /// Passes all bodies to `send`, as many at a time as fit into a call, and returns the ids of
    /// the messages.
    pub(crate) async fn send<F>(self, send: impl Fn(Vec<Bytes>) -> F) -> Result<Vec<String>, Error>
    where
        F: Future<Output = Result<Vec<String>, Error>>,
    {
        let mut ids = Vec::new();
        if !self.bodies.is_empty() {
            for batch in self.bodies.chunks(MAX_MESSAGES_PER_CALL) {
                let sent = send(batch.iter().cloned().map(Bytes::from).collect()).await;
                ids.extend(sent.map_err(|error| with_sent_count(ids.len(), error))?);
            }
            return Ok(ids);
        }

        let name = self.file.as_deref().unwrap_or(Path::new("standard input"));
        let input: Box<dyn Read> = match &self.file {
            Some(file) => Box::new(File::open(file).map_err(Error::on(file))?),
            None => Box::new(io::stdin().lock()),
        };
        let mut input = BufReader::new(input);

        if !self.lines {
            let mut body = Vec::new();
            input.read_to_end(&mut body).map_err(Error::on(name))?;
            return send(vec![Bytes::from(body)]).await;
        }

        let mut batch: Vec<Bytes> = Vec::new();
        loop {
            let mut line = Vec::new();
            let read = input.read_until(b'\n', &mut line).map_err(Error::on(name));
            let is_end = read.map_err(|error| with_sent_count(ids.len(), error))? == 0;
            if line.last() == Some(&b'\n') {
                line.pop();
            }
            if !line.is_empty() {
                batch.push(Bytes::from(line));
            }

            // If the input buffer is empty, the next read may block, so the batch is sent before it
            // is full.
            let should_send = input.buffer().is_empty()
                || batch.len() == MAX_MESSAGES_PER_CALL
                || batch.iter().map(Bytes::len).sum::<usize>() >= FULL_SEND_BYTES;
            if !batch.is_empty() && (should_send || is_end) {
                let sent = send(std::mem::take(&mut batch)).await;
                ids.extend(sent.map_err(|error| with_sent_count(ids.len(), error))?);
            }
            if is_end {
                return Ok(ids);
            }
        }
    }
}

/// Adds to an error how many messages were sent before it.
fn with_sent_count(sent: usize, error: Error) -> Error {
    if sent == 0 {
        return error;
    }
    Error::Other(format!("{error}; {sent} messages were sent before this one"))
}

/// An argument lacks its `=`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write it as NAME=VALUE")]
pub(crate) struct NotNameValue;

/// Parses `NAME=VALUE`.
pub(crate) fn parse_name_value(text: &str) -> Result<(String, String), NotNameValue> {
    let (name, value) = text.split_once('=').ok_or(NotNameValue)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses an attribute, `NAME=VALUE` or `NAME:TYPE=VALUE`.
pub(crate) fn parse_attribute(text: &str) -> Result<MessageAttribute, NotNameValue> {
    parse_name_value(text).map(|(name, value)| attribute(&name, value))
}

/// The attribute `NAME` or `NAME:TYPE` with this value.
pub(crate) fn attribute(name: &str, value: String) -> MessageAttribute {
    let (name, data_type) = name.split_once(':').unwrap_or((name, DEFAULT_ATTRIBUTE_TYPE));
    MessageAttribute { name: name.to_owned(), data_type: data_type.to_owned(), value: value.into() }
}

/// Arguments of `tercet queue send`.
#[derive(Debug, clap::Args)]
pub(crate) struct SendOptions {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    bodies: Bodies,
    /// Time before the messages can be received [default: the queue's delay].
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    delay: Option<Duration>,
    /// Header of the messages, which only consumers of gRPC see. Repeatable.
    #[arg(long = "header", hide_short_help = true, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    headers: Vec<(String, String)>,
    /// Attribute of the messages, as consumers of SQS see it. TYPE is String by default.
    /// tercet.priority, tercet.deliver-at, tercet.unique-key and tercet.unique-mode control the
    /// delivery. Repeatable.
    #[arg(long = "attribute", value_name = "NAME[:TYPE]=VALUE", value_parser = parse_attribute)]
    attributes: Vec<MessageAttribute>,
    /// Priority, 0 to 9; higher ones are delivered first [default: 4].
    #[arg(long)]
    priority: Option<u32>,
    /// MessageGroupId, as in SQS. A FIFO queue delivers a group in order; a standard queue serves
    /// the groups, its tenants, in turn.
    #[arg(long, default_value = "", hide_default_value = true)]
    group: String,
    /// Deduplication id of a single message. The queue keeps one message with it per deduplication
    /// window.
    #[arg(long, default_value = "", hide_default_value = true, conflicts_with = "lines")]
    dedup_id: String,
}

pub(super) async fn send(
    client: &Client,
    output: Output,
    options: SendOptions,
) -> Result<(), Error> {
    let SendOptions { queue, bodies, delay, headers, attributes, priority, group, dedup_id } =
        options;
    let (group, tenant) = group_or_tenant(&queue, group);

    bodies.check_dedup_id(&dedup_id)?;
    if !dedup_id.is_empty() {
        let attributes = client.get_queue(&queue).await.map_err(Error::queue(&queue))?.attributes;
        if attributes.unwrap_or_default().dedup_window_s() == 0 {
            return Err(Error::InvalidArgument(format!(
                "queue {queue} does not deduplicate, so --dedup-id has no effect; turn it on with: \
                 tercet queue update {queue} --dedup-window 5m"
            )));
        }
    }

    let template = NewMessage {
        delay_ms: delay.map(millis),
        headers: headers.into_iter().collect(),
        attributes,
        tenant,
        priority,
        group,
        dedup_id,
        ..NewMessage::default()
    };

    let ids = bodies.send(|batch| {
        let messages = batch.into_iter().map(|body| NewMessage { body, ..template.clone() });
        let sent = client.send(&queue, messages.collect());
        async {
            let sent = sent.await.map_err(Error::queue(&queue))?;
            let ids = sent.message_ids;
            for id in sent.duplicates.iter().filter_map(|index| ids.get(*index as usize)) {
                note(&format!("a duplicate of message {id} was not stored again"));
            }
            Ok(ids)
        }
    });
    print_sent(output, "queue", &queue, &ids.await?);
    Ok(())
}

/// Prints what was sent to a queue or a topic.
pub(crate) fn print_sent(output: Output, kind: &'static str, name: &str, ids: &[String]) {
    let text = match ids {
        [id] => format!("message {id} sent to {kind} {name}"),
        ids => format!("{} messages sent to {kind} {name}", ids.len()),
    };
    output.result(&text, &Record::default().with(kind, name).with("ids", ids));
}

/// Arguments of `tercet queue receive`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReceiveOptions {
    /// Name of the queue.
    queue: String,
    /// Maximum number of messages.
    #[arg(short = 'n', long, default_value_t = 1, value_name = "MESSAGES")]
    count: usize,
    /// Time to wait for the first message.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = units::duration)]
    wait: Duration,
    /// How long the messages stay invisible [default: that of the queue].
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    visibility_timeout: Option<Duration>,
    /// Acknowledge the messages after they are printed.
    #[arg(long)]
    ack: bool,
    /// Print only the bodies, one per line.
    #[arg(long)]
    raw: bool,
}

/// Receives and prints messages. Returns `false` if there were none. Fails if an
/// acknowledgement is refused.
pub(super) async fn receive(
    client: &Client,
    output: Output,
    options: &ReceiveOptions,
) -> Result<bool, Error> {
    if options.raw && output == Output::Json {
        return Err(Error::InvalidArgument("--raw prints no JSON; leave out -o json".to_owned()));
    }

    let queue = &options.queue;
    let until = Instant::now() + options.wait;
    let mut received = 0;
    while received < options.count {
        let wait =
            if received == 0 { until.duration_since(Instant::now()) } else { Duration::ZERO };
        let request = Receive {
            max_messages: (options.count - received).min(MAX_MESSAGES_PER_CALL),
            wait,
            lease: options.visibility_timeout,
            ..Receive::default()
        };
        let messages = client.receive(queue, request).await.map_err(Error::queue(queue))?;
        if messages.is_empty() {
            // One call waits at most 30 seconds, so a longer `--wait` needs several calls.
            if received == 0 && Instant::now() < until {
                continue;
            }
            break;
        }

        let printed = if options.raw {
            print_bodies(&messages)
        } else {
            let records: Vec<Record> = messages.iter().map(received_record).collect();
            output.stream(&records, received == 0)
        };

        // A message that was not printed must not be acknowledged.
        printed.map_err(Error::on(Path::new("standard output")))?;
        if options.ack {
            let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
            let refused = receipts.len() - super::ack(client, queue, &receipts).await?;
            if refused > 0 {
                return Err(Error::Other(format!(
                    "{refused} of the printed messages were not acknowledged, and may be delivered \
                     again; use a longer --visibility-timeout"
                )));
            }
        }
        received += messages.len();
    }
    Ok(received > 0)
}

fn received_record(message: &Message) -> Record {
    let record = Record::default()
        .with("id", message.message_id.as_str())
        .with("receipt_handle", message.receipt.as_str());
    with_message(record, message).with_time("invisible_until_ms", message.lease_until_ms).wide()
}

fn print_bodies(messages: &[Message]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    for message in messages {
        stdout.write_all(&message.body)?;
        stdout.write_all(b"\n")?;
    }
    stdout.flush()
}

/// Arguments of `tercet queue peek`.
#[derive(Debug, clap::Args)]
pub(crate) struct PeekOptions {
    /// Name of the queue.
    queue: String,
    /// State of the messages.
    #[arg(long, value_enum, default_value_t)]
    state: StateOption,
    /// Maximum number of messages.
    #[arg(short = 'n', long, default_value_t = 20, value_name = "MESSAGES")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=128))]
    count: u32,
}

pub(super) async fn peek(
    client: &Client,
    output: Output,
    options: &PeekOptions,
) -> Result<(), Error> {
    let page = client.peek(&options.queue, options.state.into(), &[], options.count).await;
    let page = page.map_err(Error::queue(&options.queue))?;
    output.list(&peeked_records(&page.messages));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn bodies_come_from_arguments_files_and_lines() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("bodies");
        let lines: String = (0..300).map(|line| format!("line {line}\n\n")).collect();
        std::fs::write(&file, &lines).expect("the file is written");
        let file = || Some(file.clone());
        let table = [
            (Bodies { bodies: vec!["a".to_owned(), "b".to_owned()], file: None, lines: false }, 2),
            (Bodies { bodies: vec![], file: file(), lines: false }, 1),
            (Bodies { bodies: vec![], file: file(), lines: true }, 300),
        ];
        for (bodies, expected) in table {
            let sent = RefCell::new(Vec::new());
            let ids = bodies.send(|batch| {
                assert!(batch.len() <= MAX_MESSAGES_PER_CALL);
                let ids = vec![String::new(); batch.len()];
                sent.borrow_mut().extend(batch);
                std::future::ready(Ok(ids))
            });
            assert_eq!(ids.await.expect("they are sent").len(), expected);
            assert!(sent.borrow().iter().all(|body| !body.is_empty()));
        }
    }

    #[tokio::test]
    async fn long_lines_are_sent_in_batches_that_fit_into_a_call() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let line = format!("{}\n", "x".repeat(200_000));
        std::fs::write(&file, line.repeat(130)).expect("the file is written");
        let bodies = Bodies { bodies: vec![], file: Some(file.path().to_owned()), lines: true };
        let ids = bodies.send(|batch| {
            let bytes: usize = batch.iter().map(Bytes::len).sum();
            assert!(bytes <= tercet_proto::limits::MAX_BODY_BYTES_PER_CALL, "{bytes}");
            std::future::ready(Ok(vec![String::new(); batch.len()]))
        });
        assert_eq!(ids.await.expect("they are sent").len(), 130);
    }

    #[test]
    fn several_bodies_cannot_share_a_deduplication_id() {
        for (count, dedup_id, is_allowed) in [(1, "d", true), (2, "", true), (2, "d", false)] {
            let bodies = Bodies { bodies: vec!["a".to_owned(); count], file: None, lines: false };
            assert_eq!(bodies.check_dedup_id(dedup_id).is_ok(), is_allowed, "{count} {dedup_id}");
        }
    }
}
