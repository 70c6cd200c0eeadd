//! Queue attributes as command-line options and as output fields. An attribute that is not given
//! keeps its value, or gets the default of a new queue.
//!
//! The attributes with a single value follow from [`ATTRIBUTES`].

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::json;
use tercet_client::{DeadLetterCount, DeadLetterPolicy, QueueAttributes, TenantLimits};
use tercet_proto::attributes::{ATTRIBUTES, Attribute, Field, Value};
use tercet_proto::controls::SPELLING_PREFIX;

use super::messages::parse_name_value;
use crate::error::Cause;
use crate::output::Record;

/// Why the value of an option is invalid.
#[derive(Debug, thiserror::Error)]
enum OptionError {
    #[error(transparent)]
    Value(Cause),
    #[error("write it as 'NAME: max-in-flight=2 max-rate=5/s'")]
    TenantMissing,
}

impl OptionError {
    fn value(cause: impl Into<Cause>) -> Self {
        Self::Value(cause.into())
    }
}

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
    if is_on || is_off { Some(is_on) } else { None }
}

/// Attributes of a queue.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AttributeOptions {
    #[command(flatten)]
    single_values: SingleValueOptions<false>,
    /// The limits of one tenant, such as 'acme: max-in-flight=2 max-rate=5/s'. They replace its
    /// present limits; 'acme: default' removes them. Repeatable.
    #[arg(long, value_name = "NAME: LIMITS", value_parser = parse_tenant_limits)]
    tenant_limits: Vec<(String, TenantLimits)>,
    /// Queue for messages that were received too often. It must exist already.
    #[arg(long, alias = "dlq", value_name = "QUEUE", requires = "dead_letter_after")]
    dead_letter_queue: Option<String>,
    /// Receives after which a message goes to the dead-letter queue, as SQS's maxReceiveCount.
    #[arg(
        long,
        alias = "max-receive-count",
        value_name = "RECEIVES",
        requires = "dead_letter_queue"
    )]
    dead_letter_after: Option<u32>,
    /// Text that is stored with the queue. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    metadata: Vec<(String, String)>,
}

/// One option for each of [`ATTRIBUTES`], or only for those that can be overridden, and the
/// attributes that they have set.
#[derive(Clone, Debug, Default)]
pub(super) struct SingleValueOptions<const ONLY_OVERRIDES: bool> {
    given: Box<QueueAttributes>,
}

impl<const ONLY_OVERRIDES: bool> SingleValueOptions<ONLY_OVERRIDES> {
    pub(super) const fn given(&self) -> &QueueAttributes {
        &self.given
    }

    fn attributes() -> impl Iterator<Item = &'static Attribute> {
        // `queue pause` is the one way to pause.
        let options = ATTRIBUTES.iter().filter(|attribute| attribute.name != "paused");
        options.filter(|attribute| attribute.can_be_overridden() || !ONLY_OVERRIDES)
    }
}

impl<const ONLY_OVERRIDES: bool> clap::Args for SingleValueOptions<ONLY_OVERRIDES> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::attributes().flat_map(options_for))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const ONLY_OVERRIDES: bool> clap::FromArgMatches for SingleValueOptions<ONLY_OVERRIDES> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = Self::default();
        options.update_from_arg_matches(matches)?;
        Ok(options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for attribute in Self::attributes() {
            if let Some(text) = given_text(attribute, matches) {
                attribute.set(&mut self.given, &text).expect("the option has checked its value");
            }
        }
        Ok(())
    }
}

/// The option `--NAME VALUE`, or for a switch the flags `--NAME` and `--no-NAME`.
fn options_for(attribute: &'static Attribute) -> Vec<Arg> {
    let option = Arg::new(attribute.name).long(attribute.name).help(attribute.help);
    // Only users of CMQ need it.
    let option = option.hide_short_help(attribute.name == "rewind");

    let value_name = match attribute.field {
        Field::Messages(_) | Field::Limit(_) => "MESSAGES",
        Field::Bytes(_) => "BYTES",
        Field::Seconds(_) => "DURATION",
        Field::Rate(_) => "RATE",
        Field::Backoff(_) => "MIN..MAX",
        Field::Switch { off_help, .. } => {
            let off = Arg::new(off_name(attribute)).long(off_name(attribute)).help(off_help);
            let flags = [option, off.conflicts_with(attribute.name)];
            return flags.map(|flag| flag.action(ArgAction::SetTrue)).into();
        }
    };

    vec![option.value_name(value_name).value_parser(|text: &str| checked(attribute, text))]
}

fn off_name(attribute: &Attribute) -> String {
    format!("no-{}", attribute.name)
}

/// Returns `text` if it is a value of the attribute.
fn checked(attribute: &Attribute, text: &str) -> Result<String, OptionError> {
    attribute.set(&mut QueueAttributes::default(), text).map_err(OptionError::value)?;
    Ok(text.to_owned())
}

/// The value that the command line has for an attribute.
fn given_text(attribute: &Attribute, matches: &ArgMatches) -> Option<String> {
    if !matches!(attribute.field, Field::Switch { .. }) {
        return matches.get_one::<String>(attribute.name).cloned();
    }

    let is_on = matches.get_flag(attribute.name);
    let is_off = matches.get_flag(&off_name(attribute));
    resolve_flag_pair(is_on, is_off).map(|is_on| is_on.to_string())
}

/// Parses `NAME: LIMITS`. Only the name can contain a colon.
fn parse_tenant_limits(text: &str) -> Result<(String, TenantLimits), OptionError> {
    let (name, limits) = text.rsplit_once(':').ok_or(OptionError::TenantMissing)?;
    let limits = limits.trim().parse::<TenantLimits>().map_err(OptionError::value)?;
    Ok((name.to_owned(), limits))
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
            dead_letter,
            metadata: options.metadata.into_iter().collect(),
            tenants: options.tenant_limits.into_iter().collect(),
            ..*options.single_values.given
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
    let policy_text = match policy {
        Some(policy) => format!("{} after {} {unit}", policy.queue, policy.max_times),
        None => "-".to_owned(),
    };

    let transactions = attributes.transaction.map(|policy| {
        format!(
            "first check after {}s, slowest after {} checks",
            policy.first_check_s, policy.max_checks
        )
    });

    let mut metadata = attributes.metadata.clone();
    metadata.retain(|key, _| !key.starts_with(SPELLING_PREFIX));
    let tenants = attributes.tenants.iter();
    let tenants: BTreeMap<String, String> =
        tenants.map(|(name, limits)| (name.clone(), limits.to_string())).collect();

    ATTRIBUTES
        .iter()
        .fold(record, |record, attribute| with_single_value(record, attribute, attributes))
        .shown_if("rewind_s", attributes.rewind_s() > 0)
        .with("transactions", transactions.as_deref())
        .shown_if("transactions", transactions.is_some())
        .with_text("tenant_limits", json!(tenants), format_pairs(&tenants, ": "))
        .with_text("dead_letter_queue", policy.map(|policy| policy.queue.as_str()), policy_text)
        .with_text("metadata", json!(metadata), format_pairs(&metadata, "="))
}

/// Adds one attribute. Its text has the form that its option takes.
fn with_single_value(record: Record, attribute: &Attribute, queue: &QueueAttributes) -> Record {
    let name = attribute.json_name;
    match attribute.get(queue) {
        None => record.with(name, serde_json::Value::Null),
        Some(Value::Number(number)) => record.with(name, number),
        Some(Value::Seconds(seconds)) => record.with_seconds(name, Some(seconds)),
        Some(limit @ Value::Limit(count)) => record.with_text(name, count, limit.to_string()),
        Some(Value::Text(text)) => record.with(name, text),
        Some(Value::Switch(is_on)) => record.with(name, is_on),
    }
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
