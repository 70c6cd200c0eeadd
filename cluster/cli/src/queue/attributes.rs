//! Queue attributes as command-line options and as output fields. An attribute that is not given
//! keeps its value, or gets the default of a new queue.

use serde_json::json;
use tercet_client::{DeadLetterCount, DeadLetterPolicy, QueueAttributes};

use super::messages::parse_name_value;
use crate::output::Record;
use crate::units;

/// Turns message tracing on or off.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct TraceOption {
    /// Record the timeline of each message, for `tercet message trace`.
    #[arg(long)]
    trace: bool,
    /// Record no timelines.
    #[arg(long, conflicts_with = "trace")]
    no_trace: bool,
}

impl From<TraceOption> for Option<bool> {
    fn from(option: TraceOption) -> Self {
        resolve_flag_pair(option.trace, option.no_trace)
    }
}

/// The value that a pair of flags `--x` and `--no-x` sets, or `None` if neither is given.
pub(crate) fn resolve_flag_pair(is_on: bool, is_off: bool) -> Option<bool> {
    (is_on || is_off).then_some(is_on)
}

/// Attributes of a queue.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AttributeOptions {
    /// Maximum number of messages in the queue. Sends beyond it are refused.
    #[arg(long, value_name = "MESSAGES")]
    max_messages: Option<u64>,
    /// Maximum size of a message: its body and its attributes.
    #[arg(long, value_name = "BYTES")]
    max_message_bytes: Option<u32>,
    /// Default time that a receive waits for the first message, up to 30s.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    wait: Option<u32>,
    /// How long a received message stays invisible by default, up to 12h. With 0s received messages stay visible.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    visibility_timeout: Option<u32>,
    /// Delay of messages that have none of their own, up to 15m.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    delay: Option<u32>,
    /// Messages older than this are deleted.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    retention: Option<u32>,
    /// Acknowledged messages are kept this long for a rewind; 0s keeps none.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    rewind: Option<u32>,
    /// Drop a message if its deduplication id was already sent within this time; 0s turns
    /// deduplication off.
    #[arg(long, value_name = "DURATION", value_parser = units::seconds)]
    dedup_window: Option<u32>,
    /// Compare a deduplication id only within its message group.
    #[arg(long)]
    dedup_per_group: bool,
    /// Compare a deduplication id within the whole queue.
    #[arg(long, conflicts_with = "dedup_per_group")]
    no_dedup_per_group: bool,
    /// Deliver several consecutive messages of a message group in one receive, as the FIFO queues
    /// of SQS do.
    #[arg(long)]
    group_batches: bool,
    /// Deliver the messages of a message group one at a time.
    #[arg(long, conflicts_with = "group_batches")]
    no_group_batches: bool,
    /// Text that is stored with the queue. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    metadata: Vec<(String, String)>,
    /// Queue for messages that were received too often. It must exist already.
    #[arg(long, value_name = "QUEUE", requires = "dead_letter_after")]
    dead_letter_queue: Option<String>,
    /// Receives after which a message goes to the dead-letter queue, as SQS's maxReceiveCount.
    #[arg(long, value_name = "RECEIVES", requires = "dead_letter_queue")]
    dead_letter_after: Option<u32>,
    #[command(flatten)]
    trace: TraceOption,
}

impl From<AttributeOptions> for QueueAttributes {
    fn from(options: AttributeOptions) -> Self {
        let dead_letter = options.dead_letter_queue.zip(options.dead_letter_after);
        let dead_letter = dead_letter.map(|(queue, max_times)| DeadLetterPolicy {
            queue,
            count: DeadLetterCount::Received.into(),
            max_times,
        });
        Self {
            max_messages: options.max_messages,
            poll_wait_s: options.wait,
            lease_s: options.visibility_timeout,
            max_message_bytes: options.max_message_bytes,
            retention_s: options.retention,
            rewind_s: options.rewind,
            dead_letter,
            dedup_window_s: options.dedup_window,
            transaction: None,
            trace: options.trace.into(),
            delay_s: options.delay,
            group_batches: resolve_flag_pair(options.group_batches, options.no_group_batches),
            dedup_per_group: resolve_flag_pair(options.dedup_per_group, options.no_dedup_per_group),
            metadata: options.metadata.into_iter().collect(),
        }
    }
}

/// Adds the attributes of a queue to a record.
pub(super) fn with_attributes(record: Record, attributes: &QueueAttributes) -> Record {
    let policy = attributes.dead_letter.as_ref().filter(|policy| !policy.queue.is_empty());
    let unit = match policy.map(DeadLetterPolicy::count) {
        Some(DeadLetterCount::Received) => "receives",
        Some(DeadLetterCount::Age) => "seconds",
        _ => "failures",
    };
    let text = policy.map_or("-".to_owned(), |policy| {
        format!("{} after {} {unit}", policy.queue, policy.max_times)
    });
    record
        .with("max_messages", attributes.max_messages)
        .with("max_message_bytes", attributes.max_message_bytes)
        .with_seconds("poll_wait_s", attributes.poll_wait_s)
        .with_seconds("visibility_timeout_s", attributes.lease_s)
        .with_seconds("retention_s", attributes.retention_s)
        .with_seconds("rewind_s", attributes.rewind_s)
        .with_seconds("dedup_window_s", attributes.dedup_window_s)
        .with("dedup_per_group", attributes.dedup_per_group)
        .with_seconds("delay_s", attributes.delay_s)
        .with("group_batches", attributes.group_batches)
        .with_text("metadata", json!(attributes.metadata), format_pairs(attributes.metadata.iter()))
        .with("trace", attributes.trace)
        .with_text("dead_letter_queue", policy.map(|policy| policy.queue.as_str()), text)
}

/// `NAME=VALUE, NAME=VALUE`, or `-` if there are none.
fn format_pairs<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let pairs: Vec<String> = pairs.map(|(name, value)| format!("{name}={value}")).collect();
    if pairs.is_empty() { "-".to_owned() } else { pairs.join(", ") }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        attributes: AttributeOptions,
    }

    #[test]
    fn flag_pairs_turn_attributes_on_or_off_or_keep_them() {
        for (line, expected) in [
            ("update", [None, None, None]),
            ("update --dedup-per-group --no-group-batches", [Some(true), Some(false), None]),
            ("update --no-dedup-per-group --trace", [Some(false), None, Some(true)]),
            ("update --group-batches --no-trace", [None, Some(true), Some(false)]),
        ] {
            let parsed = CommandLine::try_parse_from(line.split(' ')).expect("valid flags");
            let set = QueueAttributes::from(parsed.attributes);
            assert_eq!([set.dedup_per_group, set.group_batches, set.trace], expected, "{line}");
        }
    }
}
