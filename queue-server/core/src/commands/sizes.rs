//! The checks of a command that need no state: its sizes and counts.
//!
//! The server makes them before it proposes a command, and `apply` before any other work. So the
//! cost of a command is bounded by the limits, and not by the size of a request.

use bytes::Bytes;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::{Publication, TopicCommand};
use crate::limits::{
    MAX_BATCH, MAX_DEDUP_ID_BYTES, MAX_FILTER_POLICY_BYTES, MAX_MESSAGE_BYTES_UPPER_BOUND,
    MAX_MESSAGE_GROUP_BYTES, MAX_METADATA_BYTES_PER_QUEUE, MAX_METADATA_BYTES_PER_SUBSCRIPTION,
    MAX_METADATA_KEYS, MAX_OVERRIDES, MAX_PREFETCHED_COPIES, MAX_PRIORITY, MAX_PUBLISH_COPIES,
    MAX_REWIND_POSITIONS, MAX_SEND_BYTES, MAX_SMALL_COMMAND_BYTES, MAX_SUBSCRIPTIONS_PER_TOPIC,
    MAX_TENANT_BYTES, MAX_TENANTS_WITH_LIMITS, MAX_TICK_ITEMS,
};
use crate::model::attributes::AttributeChanges;
use crate::model::filter::keys::{check_tags, is_routing_key};
use crate::model::message::{Header, headers_fit};
use crate::model::message_attributes::{check_body, plain_len};
use crate::model::refusal::Refusal;
use crate::model::subscription::SubscriptionEndpoint;
use crate::model::topic::{TopicAttributes, TopicChanges};

/// A change of metadata may remove all keys, set as many new ones, and name the old values.
const MAX_CHANGED_KEYS: usize = 3 * MAX_METADATA_KEYS;
const MAX_CHANGE_BYTES: usize = 3 * MAX_METADATA_BYTES_PER_QUEUE + MAX_SMALL_COMMAND_BYTES;
/// The encoding of a message's attributes adds less than this to their size.
const ATTRIBUTE_FRAMING_BYTES: usize = 1_024;

impl Command {
    /// Refuses a command that exceeds a limit whatever the state. These refusals precede all others.
    pub fn check_sizes(&self) -> Result<(), Refusal> {
        let fits = |limit| bilrost::Message::encoded_len(self) <= limit;
        match self {
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                check_send(messages)
            }
            Self::Topic(TopicCommand::Publish { messages, options, .. }) => {
                check_publish(messages)?;
                let copies = options.deduplicating.len().saturating_mul(messages.len());
                Refusal::CommandTooLarge.unless(
                    copies <= MAX_PREFETCHED_COPIES
                        && options.missing.len().max(options.checked.len())
                            <= MAX_SUBSCRIPTIONS_PER_TOPIC,
                )?;
                Refusal::PublishTooLarge.unless(options.matches.copies() <= MAX_PUBLISH_COPIES)
            }
            Self::Receive { count, .. }
            | Self::ReceiveWithKey { count, .. }
            | Self::TakeTransactionChecks { count, .. } => check_count(*count),
            Self::Settle { settlements, .. } => check_count(settlements.len()),
            Self::Merged { commands } => check_merged(commands),
            Self::Confirm { ids, .. } => check_count(ids.len()),
            Self::Rewind { positions, .. } => {
                Refusal::CountOutOfRange.unless(positions.len() <= MAX_REWIND_POSITIONS)
            }
            Self::Tick { items } => Refusal::CountOutOfRange.unless(items.len() <= MAX_TICK_ITEMS),
            Self::ChangeMessage { change, .. } => {
                let body_bytes = change.body_bytes().min(MAX_MESSAGE_BYTES_UPPER_BOUND as usize);
                Refusal::CommandTooLarge
                    .unless(fits(body_bytes.saturating_add(MAX_SMALL_COMMAND_BYTES)))?;
                change.check()
            }
            Self::PutSchedule { schedule, .. } => {
                schedule.check()?;
                check_labels("", &schedule.group, "")?;
                Refusal::CommandTooLarge.unless(fits(MAX_SMALL_COMMAND_BYTES))
            }
            Self::RunSchedule { run, .. } => check_send(std::slice::from_ref(&run.message)),
            Self::CreateQueue { attributes, .. } => {
                Refusal::MetadataOutOfRange.unless(attributes.metadata.is_valid())?;
                Refusal::TenantLimitsOutOfRange
                    .unless(attributes.tenants.len() <= MAX_TENANTS_WITH_LIMITS)?;
                let bytes = attributes.metadata_bytes().saturating_add(MAX_SMALL_COMMAND_BYTES);
                Refusal::CommandTooLarge.unless(fits(bytes.min(MAX_CHANGE_BYTES)))
            }
            Self::Topic(TopicCommand::Create {
                attributes: TopicAttributes { metadata, .. },
                ..
            }) => {
                Refusal::MetadataOutOfRange.unless(metadata.is_valid())?;
                let bytes = metadata.bytes().saturating_add(MAX_SMALL_COMMAND_BYTES);
                Refusal::CommandTooLarge.unless(fits(bytes))
            }
            Self::SetQueueAttributes { changes, .. }
                if changes.overrides.len().max(changes.removed_overrides.len()) > MAX_OVERRIDES =>
            {
                Err(Refusal::OverrideOutOfRange)
            }
            Self::SetQueueAttributes {
                changes: AttributeChanges { metadata, expected_metadata, .. },
                ..
            }
            | Self::Topic(TopicCommand::Set {
                changes: TopicChanges { metadata, expected_metadata, .. },
                ..
            }) => {
                let keys = metadata.len().saturating_add(expected_metadata.len());
                Refusal::MetadataOutOfRange.unless(keys <= MAX_CHANGED_KEYS)?;
                Refusal::CommandTooLarge.unless(fits(MAX_CHANGE_BYTES))
            }
            Self::Topic(TopicCommand::Subscribe { attributes, .. }) => {
                Refusal::CommandTooLarge.unless(fits(subscription_bytes(&attributes.filter_policy)))
            }
            Self::Topic(TopicCommand::SetSubscription { changes, .. }) => {
                let policy = changes.filter_policy.as_deref().unwrap_or_default();
                Refusal::CommandTooLarge.unless(fits(subscription_bytes(policy)))
            }
            Self::DeleteQueue { .. }
            | Self::Purge { .. }
            | Self::DeleteSchedule { .. }
            | Self::PauseSchedule { .. }
            | Self::ResumeSchedule { .. }
            | Self::MigrateQueue { .. }
            | Self::CancelMigration { .. }
            | Self::Topic(_) => Refusal::CommandTooLarge.unless(fits(MAX_SMALL_COMMAND_BYTES)),
        }
    }
}

/// Together, merged commands are no larger than one of them may be.
fn check_merged(commands: &[Command]) -> Result<(), Refusal> {
    let mut first_queue = None;
    let mut total: usize = 0;
    let mut bytes: usize = 0;
    for command in commands {
        let (queue, count) = match command {
            Command::Send { queue, messages } | Command::SendWithKey { queue, messages, .. } => {
                bytes = messages.iter().map(NewMessage::size).fold(bytes, usize::saturating_add);
                (queue, messages.len())
            }
            Command::Receive { queue, count, .. }
            | Command::ReceiveWithKey { queue, count, .. } => {
                (queue, usize::try_from(*count).unwrap_or(usize::MAX))
            }
            Command::Settle { queue, settlements } => (queue, settlements.len()),
            _ => return Err(Refusal::CountOutOfRange),
        };
        total = total.saturating_add(count);
        Refusal::CountOutOfRange.unless(*first_queue.get_or_insert(queue) == queue)?;
        check_count(total).and(command.check_sizes())?;
    }
    check_count(total)?;
    Refusal::SendTooLarge.unless(bytes <= MAX_SEND_BYTES)
}

/// The size limit of a command that sets the attributes of a subscription.
fn subscription_bytes(filter_policy: &str) -> usize {
    const OTHER_BYTES: usize = 2 * MAX_METADATA_BYTES_PER_SUBSCRIPTION + MAX_SMALL_COMMAND_BYTES;
    filter_policy.len().min(MAX_FILTER_POLICY_BYTES).saturating_add(OTHER_BYTES)
}

fn check_count(count: impl TryInto<usize>) -> Result<(), Refusal> {
    let count = count.try_into().unwrap_or(usize::MAX);
    Refusal::CountOutOfRange.unless((1..=MAX_BATCH).contains(&count))
}

fn check_id(id: &str) -> Result<(), Refusal> {
    Refusal::DedupIdOutOfRange.unless(id.len() <= MAX_DEDUP_ID_BYTES)
}

/// Checks the size of a batch, then each message, then the bytes of all.
fn check_batch<M>(
    messages: &[M],
    check: impl Fn(&M) -> Result<(), Refusal>,
    bytes: impl Fn(&M) -> usize,
) -> Result<(), Refusal> {
    check_count(messages.len())?;
    messages.iter().filter_map(|message| check(message).err()).min().map_or(Ok(()), Err)?;
    let bytes = messages.iter().map(bytes).fold(0, usize::saturating_add);
    Refusal::SendTooLarge.unless(bytes <= MAX_SEND_BYTES)
}

fn check_content(
    body: &Bytes,
    attribute_bytes: u32,
    sealed_size: Option<u32>,
    headers: &[Header],
) -> Result<(), Refusal> {
    let max_bytes = MAX_MESSAGE_BYTES_UPPER_BOUND;
    Refusal::BodyTooLarge.unless(
        plain_len(body, sealed_size) <= ATTRIBUTE_FRAMING_BYTES.saturating_add(max_bytes as usize),
    )?;
    check_body(body, attribute_bytes, sealed_size, max_bytes)?;
    Refusal::HeadersOutOfRange.unless(headers_fit(headers))
}

fn check_labels(tenant: &str, group: &str, dedup_id: &str) -> Result<(), Refusal> {
    Refusal::TenantOutOfRange.unless(tenant.len() <= MAX_TENANT_BYTES)?;
    Refusal::MessageGroupOutOfRange.unless(group.len() <= MAX_MESSAGE_GROUP_BYTES)?;
    check_id(dedup_id)
}

fn check_send(messages: &[NewMessage]) -> Result<(), Refusal> {
    let check = |message: &NewMessage| {
        check_content(
            &message.body,
            message.attribute_bytes,
            message.sealed_size,
            &message.headers,
        )?;
        Refusal::PriorityOutOfRange.unless(message.priority <= MAX_PRIORITY)?;
        check_id(&message.unique_key)?;
        check_labels(&message.tenant, &message.group, &message.dedup_id)
    };
    check_batch(messages, check, NewMessage::size)
}

fn check_publish(messages: &[Publication]) -> Result<(), Refusal> {
    let check = |message: &Publication| {
        let is_protocol = |name: &String| SubscriptionEndpoint::PROTOCOLS.contains(&name.as_str());
        Refusal::ProtocolUnknown.unless(message.protocol_bodies.keys().all(is_protocol))?;
        for body in message.bodies() {
            check_content(body, message.attribute_bytes, message.sealed_size, &message.headers)?;
        }
        check_labels(&message.tenant, &message.group, &message.dedup_id)?;
        Refusal::PriorityOutOfRange.unless(message.priority <= Some(MAX_PRIORITY))?;
        check_id(&message.unique_key)?;
        check_tags(&message.tags)?;
        Refusal::RoutingKeyOutOfRange.unless(is_routing_key(&message.routing_key))
    };
    check_batch(messages, check, Publication::size)
}
