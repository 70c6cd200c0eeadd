//! The attributes of a queue that have a single value, as one table. The CLI's flags and output,
//! the keys of a definitions file, the console's form and the tags of SQS are all derived from it.
//!
//! The dead-letter and transaction policies, the limits of single tenants and the metadata have
//! several values, so each of these tools has its own form for them.

use std::fmt::{self, Display};
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use crate::controls::{SettingError, format_count, parse_count, parse_seconds};
use crate::queue::v1::{Backoff, QueueAttributes, Rate};

/// One attribute of a queue.
#[derive(Debug)]
pub struct Attribute {
    /// Its name as a flag, in a definitions file and in a tag.
    pub name: &'static str,
    /// Its name in JSON, which ends with its unit.
    pub json_name: &'static str,
    /// Its name in the console.
    pub label: &'static str,
    /// The help of its flag.
    pub help: &'static str,
    /// Its value in a new standard queue. See also [`defaults`].
    pub default: &'static str,
    /// Whether SQS has it as the tag `tercet:NAME`.
    pub is_tag: bool,
    /// The kind of its value, and where that is stored.
    pub field: Field,
}

/// Selects a field of [`QueueAttributes`].
pub type Selector<T> = fn(&mut QueueAttributes) -> &mut Option<T>;

/// A field of [`QueueAttributes`], by the kind of its value.
#[derive(Debug)]
pub enum Field {
    /// A number of messages.
    Messages(Selector<u64>),
    /// A number of bytes.
    Bytes(Selector<u32>),
    /// A duration, written as `30s` or `4d`.
    Seconds(Selector<u32>),
    /// A number of messages from 1 on, or `none`.
    Limit(Selector<u32>),
    /// A rate such as `10/s`, or `none`.
    Rate(Selector<Rate>),
    /// A backoff such as `1s..10m`, or `none`.
    Backoff(Selector<Backoff>),
    /// `true` or `false`.
    Switch {
        /// The field.
        select: Selector<bool>,
        /// The help of the flag `--no-NAME`.
        off_help: &'static str,
    },
}

/// All attributes with a single value, in the order in which they are shown.
pub static ATTRIBUTES: &[Attribute] = &[
    Attribute {
        name: "visibility-timeout",
        json_name: "visibility_timeout_s",
        label: "Visibility timeout",
        help: "How long a received message stays invisible by default, up to 12h. With 0s \
               received messages stay visible",
        default: "30s",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.lease_s),
    },
    Attribute {
        name: "delay",
        json_name: "delay_s",
        label: "Delivery delay",
        help: "Delay of messages that have none of their own, up to 15m",
        default: "0s",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.delay_s),
    },
    Attribute {
        name: "wait",
        json_name: "poll_wait_s",
        label: "Receive wait time",
        help: "Default time that a receive waits for the first message, up to 30s",
        default: "0s",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.poll_wait_s),
    },
    Attribute {
        name: "retention",
        json_name: "retention_s",
        label: "Retention",
        help: "Messages older than this become dead letters, or are deleted if the queue has no \
               dead-letter queue; at most 15d",
        default: "4d",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.retention_s),
    },
    Attribute {
        name: "drop-expired",
        json_name: "drop_expired",
        label: "Delete expired messages despite a dead-letter queue",
        help: "Delete messages at the end of the retention even if there is a dead-letter queue, as SQS does",
        default: "false",
        is_tag: true,
        field: Field::Switch {
            select: |queue| &mut queue.drop_expired,
            off_help: "Move messages to the dead-letter queue at the end of the retention",
        },
    },
    Attribute {
        name: "rewind",
        json_name: "rewind_s",
        label: "Rewind",
        help: "Acknowledged messages are kept this long for a rewind; 0s keeps none",
        default: "0s",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.rewind_s),
    },
    Attribute {
        name: "max-message-bytes",
        json_name: "max_message_bytes",
        label: "Maximum message size",
        help: "Maximum size of a message: its body and its attributes",
        default: "1048576",
        is_tag: false,
        field: Field::Bytes(|queue| &mut queue.max_message_bytes),
    },
    Attribute {
        name: "max-messages",
        json_name: "max_messages",
        label: "Maximum number of messages",
        help: "Maximum number of messages in the queue. Sends beyond it are refused",
        default: "100000000",
        is_tag: false,
        field: Field::Messages(|queue| &mut queue.max_messages),
    },
    Attribute {
        name: "dedup-window",
        json_name: "dedup_window_s",
        label: "Deduplication window",
        help: "Drop a message if its deduplication id was already sent within this time; 0s turns \
               deduplication off",
        default: "0s",
        is_tag: false,
        field: Field::Seconds(|queue| &mut queue.dedup_window_s),
    },
    Attribute {
        name: "dedup-per-group",
        json_name: "dedup_per_group",
        label: "Deduplicate within each group",
        help: "Compare a deduplication id only within its message group",
        default: "false",
        is_tag: false,
        field: Field::Switch {
            select: |queue| &mut queue.dedup_per_group,
            off_help: "Compare a deduplication id within the whole queue",
        },
    },
    Attribute {
        name: "group-batches",
        json_name: "group_batches",
        label: "Several messages of a group in one receive",
        help: "Deliver several consecutive messages of a message group in one receive, as the \
               FIFO queues of SQS do",
        default: "false",
        is_tag: false,
        field: Field::Switch {
            select: |queue| &mut queue.group_batches,
            off_help: "Deliver the messages of a message group one at a time",
        },
    },
    Attribute {
        name: "trace",
        json_name: "trace",
        label: "Record message timelines",
        help: "Record the timeline of each message, for `tercet message show`",
        default: "false",
        is_tag: false,
        field: Field::Switch { select: |queue| &mut queue.trace, off_help: "Record no timelines" },
    },
    Attribute {
        name: "max-in-flight",
        json_name: "max_in_flight",
        label: "Maximum in flight",
        help: "Maximum number of messages that consumers hold at a time, or none",
        default: "none",
        is_tag: true,
        field: Field::Limit(|queue| &mut queue.max_in_flight),
    },
    Attribute {
        name: "max-rate",
        json_name: "max_rate",
        label: "Maximum rate",
        help: "Maximum rate of deliveries, such as 10/s, 600/m or 1/5s, or none",
        default: "none",
        is_tag: true,
        field: Field::Rate(|queue| &mut queue.max_rate),
    },
    Attribute {
        name: "tenant-max-in-flight",
        json_name: "tenant_max_in_flight",
        label: "In flight for each tenant",
        help: "As --max-in-flight, for each tenant. The tenant of a message is its MessageGroupId",
        default: "none",
        is_tag: true,
        field: Field::Limit(|queue| &mut queue.tenant_max_in_flight),
    },
    Attribute {
        name: "tenant-max-rate",
        json_name: "tenant_max_rate",
        label: "Rate for each tenant",
        help: "As --max-rate, for each tenant",
        default: "none",
        is_tag: true,
        field: Field::Rate(|queue| &mut queue.tenant_max_rate),
    },
    Attribute {
        name: "backoff",
        json_name: "backoff",
        label: "Backoff",
        help: "The first and the longest wait after a failed delivery, such as 1s..10m, or none. \
               Each wait is twice as long as the one before",
        default: "none",
        is_tag: true,
        field: Field::Backoff(|queue| &mut queue.backoff),
    },
    Attribute {
        name: "paused",
        json_name: "paused",
        label: "Paused",
        help: "Deliver no messages. During an incident, use `tercet queue pause` instead",
        default: "false",
        is_tag: true,
        field: Field::Switch { select: |queue| &mut queue.paused, off_help: "Deliver messages" },
    },
];

const OVERRIDABLE: [&str; 7] = [
    "retention",
    "max-in-flight",
    "max-rate",
    "tenant-max-in-flight",
    "tenant-max-rate",
    "backoff",
    "paused",
];

/// The deduplication window of a new FIFO queue.
const FIFO_DEDUP_WINDOW_S: u32 = 300;

/// The attributes that the server gives a new queue.
#[must_use]
pub fn defaults(is_fifo: bool) -> QueueAttributes {
    let mut queue = QueueAttributes::default();
    for attribute in ATTRIBUTES {
        attribute.set(&mut queue, attribute.default).expect("the table has valid defaults");
    }

    if is_fifo {
        queue.dedup_window_s = Some(FIFO_DEDUP_WINDOW_S);
        queue.group_batches = Some(true);
    }
    queue
}

/// The attributes that SQS has as tags.
pub fn tag_attributes() -> impl Iterator<Item = &'static Attribute> {
    ATTRIBUTES.iter().filter(|attribute| attribute.is_tag)
}

/// The attributes that an operator can override.
pub fn overridable_attributes() -> impl Iterator<Item = &'static Attribute> {
    ATTRIBUTES.iter().filter(|attribute| attribute.can_be_overridden())
}

/// The value of an attribute. It prints in the form that [`Attribute::set`] takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A number of messages or bytes.
    Number(u64),
    /// A duration.
    Seconds(u32),
    /// A limit on messages; 0 is none.
    Limit(u32),
    /// A rate or a backoff.
    Text(String),
    /// On or off.
    Switch(bool),
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Seconds(seconds) => {
                humantime::format_duration(Duration::from_secs((*seconds).into())).fmt(f)
            }
            Self::Limit(count) => format_count(*count).fmt(f),
            Self::Text(text) => text.fmt(f),
            Self::Switch(is_on) => is_on.fmt(f),
        }
    }
}

impl Attribute {
    /// The attribute with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        ATTRIBUTES.iter().find(|attribute| attribute.name == name)
    }

    /// Whether an operator can override it.
    #[must_use]
    pub fn can_be_overridden(&self) -> bool {
        OVERRIDABLE.contains(&self.name)
    }

    /// Its value in `queue`, or `None` if its field is absent.
    #[must_use]
    pub fn get(&self, queue: &QueueAttributes) -> Option<Value> {
        let queue = &mut single_values(queue);
        Some(match self.field {
            Field::Messages(select) => Value::Number((*select(queue))?),
            Field::Bytes(select) => Value::Number((*select(queue))?.into()),
            Field::Seconds(select) => Value::Seconds((*select(queue))?),
            Field::Limit(select) => Value::Limit((*select(queue))?),
            Field::Rate(select) => Value::Text((*select(queue))?.to_string()),
            Field::Backoff(select) => Value::Text((*select(queue))?.to_string()),
            Field::Switch { select, .. } => Value::Switch((*select(queue))?),
        })
    }

    /// Parses `text` and sets the attribute in `queue`. Only the server checks the range of the
    /// value.
    ///
    /// Errors: `text` does not have the form of this attribute's [`Field`].
    pub fn set(&self, queue: &mut QueueAttributes, text: &str) -> Result<(), SettingError> {
        match self.field {
            Field::Messages(select) => *select(queue) = Some(parse_number(text)?),
            Field::Bytes(select) => *select(queue) = Some(parse_number(text)?),
            Field::Seconds(select) => *select(queue) = Some(parse_seconds(text)?),
            Field::Limit(select) => *select(queue) = Some(parse_count(text)?),
            Field::Rate(select) => *select(queue) = Some(text.parse()?),
            Field::Backoff(select) => *select(queue) = Some(text.parse()?),
            Field::Switch { select, .. } => *select(queue) = Some(parse_switch(text)?),
        }
        Ok(())
    }

    /// Copies the attribute from `other`, if it is absent in `queue`.
    pub fn fill_from(&self, queue: &mut QueueAttributes, other: &QueueAttributes) {
        if let (None, Some(value)) = (self.get(queue), self.get(other)) {
            self.set(queue, &value.to_string()).expect("a printed value can be parsed");
        }
    }
}

/// A copy with only the attributes of the table. It allocates nothing.
#[must_use]
pub fn single_values(queue: &QueueAttributes) -> QueueAttributes {
    let QueueAttributes { dead_letter, transaction, metadata, tenants, .. } =
        QueueAttributes::default();
    QueueAttributes { dead_letter, transaction, metadata, tenants, ..*queue }
}

fn parse_number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, SettingError> {
    text.parse().map_err(|cause| SettingError::Number { text: text.to_owned(), cause })
}

fn parse_switch(text: &str) -> Result<bool, SettingError> {
    text.to_ascii_lowercase().parse().map_err(|_| SettingError::Switch(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// The fields that have several values.
    const NOT_IN_THE_TABLE: [&str; 4] = ["dead_letter", "transaction", "metadata", "tenants"];

    /// The number of the field that an attribute sets.
    fn field_number(attribute: &Attribute) -> i32 {
        let mut queue = QueueAttributes::default();
        attribute.set(&mut queue, attribute.default).expect("a valid default");
        let key = prost::encoding::decode_key(&mut &queue.encode_to_vec()[..]);
        let (number, _) = key.expect("one field is set");
        i32::try_from(number).expect("a small number")
    }

    #[test]
    fn each_field_of_the_schema_is_in_the_table_once() {
        let schema = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).expect("it decodes");
        let mut messages = schema.file.iter().flat_map(|file| &file.message_type);
        let message = messages.find(|message| message.name() == "QueueAttributes");
        for field in &message.expect("the schema has the message").field {
            let rows = ATTRIBUTES.iter().filter(|row| field_number(row) == field.number());
            let expected = usize::from(!NOT_IN_THE_TABLE.contains(&field.name()));
            assert_eq!(rows.count(), expected, "rows for {} in ATTRIBUTES", field.name());
        }
    }

    #[test]
    fn printed_values_can_be_set_again() {
        let mut queue = defaults(true);
        for (name, text) in [("retention", "100h 5s"), ("max-in-flight", "7"), ("max-rate", "1/5s")]
        {
            Attribute::named(name).expect("it exists").set(&mut queue, text).expect("it is valid");
        }
        let mut copy = QueueAttributes::default();
        ATTRIBUTES.iter().for_each(|attribute| attribute.fill_from(&mut copy, &queue));
        assert_eq!(copy, queue);
    }
}
