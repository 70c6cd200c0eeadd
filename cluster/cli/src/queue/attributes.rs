//! Queue attributes as command-line options and as output fields. An attribute that is not given
//! keeps its value, or gets the default of a new queue.

use std::collections::BTreeMap;

use serde_json::json;
use tercet_client::{
    DeadLetterCount, DeadLetterPolicy, QueueAttributes, QueueBackoff, Rate, TenantLimits,
};
use tercet_proto::controls::{SPELLING_PREFIX, format_count, parse_count};

use super::messages::parse_name_value;
use crate::output::Record;
use crate::units;

/// Turns message tracing on or off.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct TraceOption {
    /// Record the timeline of each message, for `tercet message show`.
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
    /// Maximum number of messages that consumers hold at a time, or none.
    #[arg(long, value_name = "MESSAGES", value_parser = parse_count)]
    max_in_flight: Option<u32>,
    /// Maximum rate of deliveries, such as 10/s, 600/m or 1/5s, or none.
    #[arg(long, value_name = "RATE")]
    max_rate: Option<Rate>,
    /// As --max-in-flight, for each tenant. The tenant of a message is its MessageGroupId.
    #[arg(long, value_name = "MESSAGES", value_parser = parse_count)]
    tenant_max_in_flight: Option<u32>,
    /// As --max-rate, for each tenant.
    #[arg(long, value_name = "RATE")]
    tenant_max_rate: Option<Rate>,
    /// The limits of one tenant, such as 'acme: max-in-flight=2 max-rate=5/s'. They replace its
    /// present limits and its pause; 'acme: default' removes them. Repeatable.
    #[arg(long, value_name = "NAME: LIMITS", value_parser = parse_tenant_limits)]
    tenant_limits: Vec<(String, TenantLimits)>,
    /// The first and the longest wait after a failed delivery, such as 1s..10m, or none. Each wait
    /// is twice as long as the one before.
    #[arg(long, value_name = "MIN..MAX")]
    backoff: Option<QueueBackoff>,
    #[command(flatten)]
    trace: TraceOption,
}

/// Parses `NAME: LIMITS`. Only the name can contain a colon.
fn parse_tenant_limits(text: &str) -> Result<(String, TenantLimits), String> {
    let (name, limits) =
        text.rsplit_once(':').ok_or("write it as 'NAME: max-in-flight=2 max-rate=5/s'")?;
    Ok((name.to_owned(), limits.trim().parse()?))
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
            max_in_flight: options.max_in_flight,
            max_rate: options.max_rate,
            tenant_max_in_flight: options.tenant_max_in_flight,
            tenant_max_rate: options.tenant_max_rate,
            backoff: options.backoff,
            paused: None,
            tenants: options.tenant_limits.into_iter().collect(),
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
    let mut metadata = attributes.metadata.clone();
    metadata.retain(|key, _| !key.starts_with(SPELLING_PREFIX));
    with_controls(record, attributes)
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
        .with_text("metadata", json!(metadata), format_pairs(&metadata, "="))
        .with("trace", attributes.trace)
        .with_text("dead_letter_queue", policy.map(|policy| policy.queue.as_str()), text)
}

/// Adds the attributes that control delivery, in the forms that the options take.
fn with_controls(record: Record, attributes: &QueueAttributes) -> Record {
    let (of_queue, of_tenant) = (attributes.max_in_flight(), attributes.tenant_max_in_flight());
    let tenants = attributes.tenants.iter();
    let tenants: BTreeMap<String, String> =
        tenants.map(|(name, limits)| (name.clone(), limits.to_string())).collect();
    record
        .with("paused", attributes.paused())
        .with_text("max_in_flight", of_queue, format_count(of_queue))
        .with("max_rate", attributes.max_rate.unwrap_or_default().to_string())
        .with_text("tenant_max_in_flight", of_tenant, format_count(of_tenant))
        .with("tenant_max_rate", attributes.tenant_max_rate.unwrap_or_default().to_string())
        .with_text("tenant_limits", json!(tenants), format_pairs(&tenants, ": "))
        .with("backoff", attributes.backoff.unwrap_or_default().to_string())
}

/// Names and values with `separator` between them, or `-` if there are none.
fn format_pairs(pairs: &BTreeMap<String, String>, separator: &str) -> String {
    let pairs: Vec<String> =
        pairs.iter().map(|(name, value)| format!("{name}{separator}{value}")).collect();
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
    fn limits_are_shown_in_the_forms_of_their_options() {
        for (option, value, expected) in [
            ("max-in-flight", "5", Some("5")),
            ("max-in-flight", "none", Some("none")),
            ("max-in-flight", "0", None),
            ("max-rate", "600/60s", Some("600/m")),
            ("tenant-max-in-flight", "2", Some("2")),
            ("tenant-max-rate", "1/5s", Some("1/5s")),
            ("tenant-max-rate", "5", None),
            ("backoff", "1s..600s", Some("1s..10m")),
            ("tenant-limits", "a:b: max-rate=5/s paused", Some("a:b: paused max-rate=5/s")),
            ("tenant-limits", "paused", None),
            ("metadata", "spelling:tercet:paused=FALSE", Some("-")),
        ] {
            let parsed = CommandLine::try_parse_from(["update", &format!("--{option}"), value]);
            let record = parsed.ok().map(|parsed| {
                with_attributes(Record::default(), &QueueAttributes::from(parsed.attributes))
            });
            let shown = record.as_ref().map(|record| record.text(&option.replace('-', "_")));
            assert_eq!(shown, expected, "{option} {value}");
        }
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
