//! `tercet message search`, and the search that `tercet queue tail` uses too.

use std::collections::BTreeSet;

use bytes::Bytes;
use clap::ValueEnum;
use tercet_client::{Client, MessageFilter, MessageState, SearchRequest};
use tercet_proto::queue::v1::PeekedMessage;

use super::records::peeked_records;
use crate::error::Error;
use crate::limits::LIST_PAGE_SIZE;
use crate::output::{Output, note, out};
use crate::queue::parse_name_value;
use crate::units;

/// State of the messages to show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum StateOption {
    /// Received and not acknowledged yet.
    InFlight,
    /// Neither in flight nor delayed. A limit or a message group may hold them back.
    #[default]
    Visible,
    /// Waiting for the end of a delay or a backoff.
    Delayed,
    /// Sent in a transaction of CMQ or gRPC that is not committed.
    Half,
    /// Acknowledged, and kept for a rewind.
    Rewindable,
}

impl From<StateOption> for MessageState {
    fn from(state: StateOption) -> Self {
        match state {
            StateOption::Visible => Self::Visible,
            StateOption::InFlight => Self::Leased,
            StateOption::Delayed => Self::Delayed,
            StateOption::Half => Self::Half,
            StateOption::Rewindable => Self::Rewindable,
        }
    }
}

/// Arguments of `tercet message search`.
#[derive(Debug, clap::Args)]
pub(crate) struct SearchOptions {
    /// Name of the queue.
    queue: String,
    /// Only messages with this attribute. Repeatable.
    #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = parse_name_value)]
    attributes: Vec<(String, String)>,
    /// Only messages with this text in their bodies.
    #[arg(long, value_name = "TEXT")]
    body: Option<String>,
    /// Only messages with this MessageGroupId: the message group in a FIFO queue, the tenant in a
    /// standard queue.
    #[arg(long)]
    group: Option<String>,
    /// Only dead letters of this queue.
    #[arg(long, value_name = "QUEUE")]
    from: Option<String>,
    /// Only messages sent at this time or later: an RFC 3339 time, or a duration before now such as
    /// -1h.
    #[arg(long, value_name = "TIME", value_parser = units::time_ms, allow_hyphen_values = true)]
    since: Option<u64>,
    /// Only messages that were received at least so many times.
    #[arg(long, value_name = "RECEIVES")]
    min_received: Option<u32>,
    /// Only messages in this state. Repeatable [default: all states].
    #[arg(long = "state", value_name = "STATE", value_enum)]
    states: Vec<StateOption>,
    /// Maximum number of messages; 0 = all.
    #[arg(short = 'n', long, default_value_t = 100, value_name = "MESSAGES")]
    count: usize,
    /// Print only the ids, one per line.
    #[arg(long)]
    ids: bool,
}

/// Prints the matching messages. Returns `false` if there are none.
pub(super) async fn run(
    client: &Client,
    output: Output,
    options: SearchOptions,
) -> Result<bool, Error> {
    if options.ids && output == Output::Json {
        return Err(Error::InvalidArgument("--ids prints no JSON; leave out -o json".to_owned()));
    }

    let filter = MessageFilter {
        attributes: options.attributes.into_iter().collect(),
        body_contains: options.body.unwrap_or_default().into(),
        origin_queue: options.from.unwrap_or_default(),
        sent_from_ms: options.since.unwrap_or_default(),
        min_times_received: options.min_received.unwrap_or_default(),
        ..crate::names::filter_by_group(&options.queue, options.group.unwrap_or_default())
    };
    let states =
        if options.states.is_empty() { StateOption::value_variants() } else { &options.states };
    let count = if options.count == 0 { usize::MAX } else { options.count };
    let mut found = search(client, &options.queue, states, &filter, count).await?;

    let has_more = found.len() > count;
    found.truncate(count);
    if options.ids {
        found.iter().for_each(|peeked| out(&peeked.message_id));
    } else {
        output.list(&peeked_records(&found));
    }
    if has_more {
        note(&format!("more than {count} messages match; print all with -n 0"));
    }
    Ok(!found.is_empty())
}

/// The matching messages in these states. The search ends as soon as it has more than `count`. A
/// message that changes its state meanwhile can be missed, but is never returned twice.
pub(crate) async fn search(
    client: &Client,
    queue: &str,
    states: &[StateOption],
    filter: &MessageFilter,
    count: usize,
) -> Result<Vec<PeekedMessage>, Error> {
    let mut found = Vec::new();
    let mut ids = BTreeSet::new();

    for state in states {
        let mut cursor = Bytes::new();
        while found.len() <= count {
            let request = SearchRequest {
                queue: queue.to_owned(),
                state: MessageState::from(*state).into(),
                filter: Some(filter.clone()),
                after: cursor,
                limit: LIST_PAGE_SIZE,
            };
            let page = client.search(request).await.map_err(Error::queue(queue))?;

            for peeked in page.messages {
                if ids.insert(peeked.message_id.clone()) {
                    found.push(peeked);
                }
            }
            if page.next.is_empty() {
                break;
            }
            cursor = page.next;
        }
    }
    Ok(found)
}
