//! `tercet queue tail`: shows the traffic of a queue, without receiving anything.
//!
//! It has two sources. A search finds the messages that wait. A message that a consumer takes at
//! once is gone before any search, so with `--follow` the leader reports each delivery too.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use tercet_client::{Client, Message, MessageFilter, MessageState, TailReply};
use tokio::time::sleep;

use crate::error::Error;
use crate::limits::{DELIVERIES_INTERVAL, MAX_MESSAGES_PER_CALL, TAIL_INTERVAL};
use crate::message::{StateOption, search, with_message};
use crate::output::{Output, Record, note};
use crate::units;

/// Arguments of `tercet queue tail`.
#[derive(Debug, clap::Args)]
pub(crate) struct TailOptions {
    /// Name of the queue.
    queue: String,
    /// Begin with the messages that entered the queue at this time or later: an RFC 3339 time, or a
    /// duration before now such as -1h.
    #[arg(long, default_value = "-10m", value_name = "TIME", allow_hyphen_values = true)]
    #[arg(value_parser = units::time_ms)]
    since: u64,
    /// Keep printing each message that waits, and each one that a consumer receives. If deliveries
    /// are missed, a warning says so.
    #[arg(short, long)]
    follow: bool,
}

pub(super) async fn run(
    client: &Client,
    output: Output,
    options: &TailOptions,
) -> Result<(), Error> {
    let queue = options.queue.as_str();
    let tail = Tail { client, queue, output, is_first: Cell::new(true) };

    let result = if options.follow {
        // This comes before the first search, so that no message passes between the two.
        let cursor = client.tail(queue, Bytes::new()).await.map_err(Error::queue(queue))?.next;
        note(&format!(
            "following queue {queue}; a message is shown when it waits, and whenever it is received"
        ));
        tokio::select! {
            result = tail.print_waiting(options) => result,
            result = tail.print_deliveries(cursor) => result,
        }
    } else {
        note("messages that consumers have deleted are not shown; watch new ones with --follow");
        tail.print_waiting(options).await
    };

    match result {
        // The reader has ended, as `head` does.
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

struct Tail<'a> {
    client: &'a Client,
    queue: &'a str,
    output: Output,
    /// Whether the header of the table is still to be printed.
    is_first: Cell<bool>,
}

impl Tail<'_> {
    /// Prints the visible and in-flight messages in the order of their arrival. With `--follow`,
    /// keeps searching from the time of the newest one.
    async fn print_waiting(&self, options: &TailOptions) -> Result<(), Error> {
        let mut since = options.since;
        // Ids of the printed messages that the next search finds again, with the time of their
        // arrival.
        let mut printed: BTreeMap<u64, u64> = BTreeMap::new();
        let mut states = &[StateOption::Visible, StateOption::InFlight][..];

        loop {
            let filter = MessageFilter { arrived_from_ms: since, ..MessageFilter::default() };
            let mut new_messages = BTreeMap::new();
            for peeked in search(self.client, self.queue, states, &filter, usize::MAX).await? {
                let state =
                    if peeked.state() == MessageState::Leased { "in-flight" } else { "visible" };
                let message = peeked.message.unwrap_or_default();
                if printed.insert(message.id, peeked.arrived_ms).is_none() {
                    new_messages
                        .insert((peeked.arrived_ms, message.id), self.record(state, &message));
                }
            }

            self.print(&new_messages.into_values().collect::<Vec<_>>())?;
            if !options.follow {
                return Ok(());
            }

            // Later messages in flight are among the deliveries.
            states = &[StateOption::Visible];
            since = printed.values().copied().max().unwrap_or(since).max(since);
            printed.retain(|_, arrived_ms| *arrived_ms >= since);
            sleep(TAIL_INTERVAL).await;
        }
    }

    /// Prints what consumers receive, from `cursor` on. It ends only with an error.
    async fn print_deliveries(&self, mut cursor: Bytes) -> Result<(), Error> {
        loop {
            let reply =
                self.client.tail(self.queue, cursor).await.map_err(Error::queue(self.queue))?;
            if let Some(warning) = gap_warning(&reply) {
                note(&warning);
            }

            let records = reply.messages.iter().map(|message| self.record("received", message));
            self.print(&records.collect::<Vec<_>>())?;

            if reply.messages.len() < MAX_MESSAGES_PER_CALL {
                sleep(DELIVERIES_INTERVAL).await;
            }
            cursor = reply.next;
        }
    }

    fn record(&self, state: &str, message: &Message) -> Record {
        let id = message.message_id.as_str();
        // Rows are printed at different times, so the column needs a fixed width.
        let record =
            Record::default().with("id", id).with_text("state", state, format!("{state:9}"));
        with_message(record, message)
    }

    fn print(&self, records: &[Record]) -> Result<(), Error> {
        if records.is_empty() {
            return Ok(());
        }
        let printed = self.output.stream(records, self.is_first.replace(false));
        printed.map_err(Error::on(Path::new("standard output")))
    }
}

/// What was missed before the messages of a reply.
fn gap_warning(reply: &TailReply) -> Option<String> {
    if reply.interrupted {
        let warning = "warning: deliveries may have been missed here, because the leader has changed or \
                       this command was held up";
        return Some(warning.to_owned());
    }
    if reply.missed > 0 {
        let missed = reply.missed;
        return Some(format!(
            "warning: {missed} deliveries were missed here, because they came faster than they were printed"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_gap_has_a_warning() {
        for (missed, interrupted, expected) in [
            (0, false, None),
            (7, false, Some("7 deliveries")),
            (0, true, Some("may have been missed")),
        ] {
            let warning = gap_warning(&TailReply { missed, interrupted, ..TailReply::default() });
            assert_eq!(warning.is_some(), expected.is_some());
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
