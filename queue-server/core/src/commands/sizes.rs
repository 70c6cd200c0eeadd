//! The checks of a command that need no state: its sizes and counts.
//!
//! The server makes them before it proposes a command, and `apply` before any other work. So the
//! cost of a command is bounded by the limits, and not by the size of a request.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::Count as _;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::{Publication, PublishOptions, TopicCommand};
use crate::limits::{
    MAX_BATCH, MAX_DEDUP_ID_BYTES, MAX_FILTER_POLICY_BYTES, MAX_MESSAGE_BYTES_UPPER_BOUND,
    MAX_MESSAGE_GROUP_BYTES, MAX_METADATA_BYTES_PER_QUEUE, MAX_METADATA_BYTES_PER_SUBSCRIPTION,
    MAX_METADATA_KEYS, MAX_OVERRIDES, MAX_PREFETCHED_COPIES, MAX_PRIORITY, MAX_PUBLISH_COPIES,
    MAX_REWIND_POSITIONS, MAX_SEND_BYTES, MAX_SMALL_COMMAND_BYTES, MAX_SUBSCRIPTIONS_PER_TOPIC,
    MAX_TENANT_BYTES, MAX_TENANTS_WITH_LIMITS, MAX_TICK_ITEMS,
};
use crate::model::filter::keys::{check_tags, is_routing_key};
use crate::model::message::{Header, headers_fit};
use crate::model::message_attributes::{check_body, plain_len};
use crate::model::refusal::Refusal;
use crate::model::subscription::SubscriptionEndpoint;

/// A change of metadata may remove all keys, set as many new ones, and name the old values.
const MAX_CHANGED_KEYS: usize = 3 * MAX_METADATA_KEYS;
const MAX_CHANGE_BYTES: usize = 3 * MAX_METADATA_BYTES_PER_QUEUE + MAX_SMALL_COMMAND_BYTES;
/// The encoding of a message's attributes adds less than this to their size.
const ATTRIBUTE_FRAMING_BYTES: usize = 1_024;

impl Command {
    /// Refuses a command that exceeds a limit whatever the state. These refusals precede all
    /// others.
    ///
    /// Refuses: with the refusal of the limit that is exceeded, such as `CountOutOfRange`,
    /// `BodyTooLarge` or `SendTooLarge`; with `CommandTooLarge` if it has none of its own.
    pub fn check_sizes(&self) -> Result<(), Refusal> {
        match self {
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                check_send(messages)
            }
            Self::Receive { count, .. }
            | Self::ReceiveWithKey { count, .. }
            | Self::TakeTransactionChecks { count, .. } => check_count(*count),
            Self::Settle { settlements, .. } => check_count(settlements.len()),
            Self::Merged { commands } => check_merged(commands),
            Self::Confirm { ids, .. } => check_count(ids.len()),
            Self::Rewind { positions, .. } => check_at_most(positions.len(), MAX_REWIND_POSITIONS),
            Self::Tick { items } => check_at_most(items.len(), MAX_TICK_ITEMS),
            Self::ChangeMessage { change, .. } => {
                let body_bytes = change.body_bytes().min(MAX_MESSAGE_BYTES_UPPER_BOUND as usize);
                self.check_encoded_len(body_bytes.plus(MAX_SMALL_COMMAND_BYTES))?;
                change.check()
            }
            Self::PutSchedule { schedule, .. } => {
                schedule.check()?;
                check_labels("", &schedule.group, "")?;
                self.check_encoded_len(MAX_SMALL_COMMAND_BYTES)
            }
            Self::RunSchedule { run, .. } => check_send(std::slice::from_ref(&run.message)),
            Self::CreateQueue { attributes, .. } => {
                if !attributes.metadata.is_valid() {
                    return Err(Refusal::MetadataOutOfRange);
                }
                if attributes.tenants.len() > MAX_TENANTS_WITH_LIMITS {
                    return Err(Refusal::TenantLimitsOutOfRange);
                }

                let max_bytes = attributes.metadata_bytes().plus(MAX_SMALL_COMMAND_BYTES);
                self.check_encoded_len(max_bytes.min(MAX_CHANGE_BYTES))
            }
            Self::SetQueueAttributes { changes, .. } => {
                if changes.overrides.len().max(changes.removed_overrides.len()) > MAX_OVERRIDES {
                    return Err(Refusal::OverrideOutOfRange);
                }
                check_changed_keys(&changes.metadata, &changes.expected_metadata)?;
                self.check_encoded_len(MAX_CHANGE_BYTES)
            }
            Self::Topic(command) => self.check_topic_sizes(command),
            // All other commands are small, such as a purge. One with a list or a body needs an
            // arm.
            _ => self.check_encoded_len(MAX_SMALL_COMMAND_BYTES),
        }
    }

    /// Finds the first message of a send or publish that has caused this `refusal` of
    /// [`Self::check_sizes`]. Returns its index and the number of messages, or `None` if the
    /// refusal is about the command as a whole.
    #[must_use]
    pub fn find_refused_message(&self, refusal: Refusal) -> Option<(usize, usize)> {
        match self {
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                find_refused(messages, check_message, refusal)
            }
            Self::Topic(TopicCommand::Publish { messages, .. }) => {
                find_refused(messages, check_publication, refusal)
            }
            _ => None,
        }
    }

    /// [`Self::check_sizes`] for the topic command that this command wraps.
    fn check_topic_sizes(&self, command: &TopicCommand) -> Result<(), Refusal> {
        match command {
            TopicCommand::Publish { messages, options, .. } => check_publish(messages, options),
            TopicCommand::Create { attributes, .. } => {
                if !attributes.metadata.is_valid() {
                    return Err(Refusal::MetadataOutOfRange);
                }
                self.check_encoded_len(attributes.metadata.bytes().plus(MAX_SMALL_COMMAND_BYTES))
            }
            TopicCommand::Set { changes, .. } => {
                check_changed_keys(&changes.metadata, &changes.expected_metadata)?;
                self.check_encoded_len(MAX_CHANGE_BYTES)
            }
            TopicCommand::Subscribe { attributes, .. } => {
                self.check_encoded_len(subscription_bytes(&attributes.filter_policy))
            }
            TopicCommand::SetSubscription { changes, .. } => {
                let policy = changes.filter_policy.as_deref().unwrap_or_default();
                self.check_encoded_len(subscription_bytes(policy))
            }
            _ => self.check_encoded_len(MAX_SMALL_COMMAND_BYTES),
        }
    }

    fn check_encoded_len(&self, max_bytes: usize) -> Result<(), Refusal> {
        if bilrost::Message::encoded_len(self) > max_bytes {
            return Err(Refusal::CommandTooLarge);
        }
        Ok(())
    }
}

/// Together, merged commands are no larger than one of them may be, and they are for one queue.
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
        if *first_queue.get_or_insert(queue) != queue {
            return Err(Refusal::CountOutOfRange);
        }

        total = total.saturating_add(count);
        check_count(total)?;
        command.check_sizes()?;
    }

    // This refuses an empty list.
    check_count(total)?;
    if bytes > MAX_SEND_BYTES {
        return Err(Refusal::SendTooLarge);
    }
    Ok(())
}

/// The size limit of a command that sets the attributes of a subscription.
fn subscription_bytes(filter_policy: &str) -> usize {
    const OTHER_BYTES: usize = 2 * MAX_METADATA_BYTES_PER_SUBSCRIPTION + MAX_SMALL_COMMAND_BYTES;
    filter_policy.len().min(MAX_FILTER_POLICY_BYTES).plus(OTHER_BYTES)
}

fn check_changed_keys(
    changed: &BTreeMap<String, Option<String>>,
    expected: &BTreeMap<String, String>,
) -> Result<(), Refusal> {
    if changed.len().plus(expected.len()) > MAX_CHANGED_KEYS {
        return Err(Refusal::MetadataOutOfRange);
    }
    Ok(())
}

/// Checks the number of messages or receipts in a batch, which must not be empty.
fn check_count(count: impl TryInto<usize>) -> Result<(), Refusal> {
    let count = count.try_into().unwrap_or(usize::MAX);
    if !(1..=MAX_BATCH).contains(&count) {
        return Err(Refusal::CountOutOfRange);
    }
    Ok(())
}

fn check_at_most(count: usize, max: usize) -> Result<(), Refusal> {
    if count > max {
        return Err(Refusal::CountOutOfRange);
    }
    Ok(())
}

/// Checks a deduplication id or a unique key.
fn check_id(id: &str) -> Result<(), Refusal> {
    if id.len() > MAX_DEDUP_ID_BYTES {
        return Err(Refusal::DedupIdOutOfRange);
    }
    Ok(())
}

/// Checks the size of a batch, then each message, then the bytes of all.
fn check_batch<M>(
    messages: &[M],
    check: impl Fn(&M) -> Result<(), Refusal>,
    bytes: impl Fn(&M) -> usize,
) -> Result<(), Refusal> {
    check_count(messages.len())?;

    // The refusal with the lowest number is returned, whichever message has caused it.
    if let Some(refusal) = messages.iter().filter_map(|message| check(message).err()).min() {
        return Err(refusal);
    }

    if messages.iter().map(bytes).fold(0, usize::saturating_add) > MAX_SEND_BYTES {
        return Err(Refusal::SendTooLarge);
    }
    Ok(())
}

/// See [`Command::find_refused_message`].
fn find_refused<M>(
    messages: &[M],
    check: impl Fn(&M) -> Result<(), Refusal>,
    refusal: Refusal,
) -> Option<(usize, usize)> {
    check_count(messages.len()).ok()?;
    let index = messages.iter().position(|message| check(message) == Err(refusal))?;
    Some((index, messages.len()))
}

fn check_content(
    body: &Bytes,
    attribute_bytes: u32,
    sealed_size: Option<u32>,
    headers: &[Header],
) -> Result<(), Refusal> {
    const MAX_STORED_BYTES: usize =
        MAX_MESSAGE_BYTES_UPPER_BOUND as usize + ATTRIBUTE_FRAMING_BYTES;

    // This bounds the work of `check_body`, which decodes the attributes.
    if plain_len(body, sealed_size) > MAX_STORED_BYTES {
        return Err(Refusal::BodyTooLarge);
    }
    check_body(body, attribute_bytes, sealed_size, MAX_MESSAGE_BYTES_UPPER_BOUND)?;

    if !headers_fit(headers) {
        return Err(Refusal::HeadersOutOfRange);
    }
    Ok(())
}

fn check_labels(tenant: &str, group: &str, dedup_id: &str) -> Result<(), Refusal> {
    if tenant.len() > MAX_TENANT_BYTES {
        return Err(Refusal::TenantOutOfRange);
    }
    if group.len() > MAX_MESSAGE_GROUP_BYTES {
        return Err(Refusal::MessageGroupOutOfRange);
    }
    check_id(dedup_id)
}

fn check_send(messages: &[NewMessage]) -> Result<(), Refusal> {
    check_batch(messages, check_message, NewMessage::size)
}

fn check_message(message: &NewMessage) -> Result<(), Refusal> {
    check_content(&message.body, message.attribute_bytes, message.sealed_size, &message.headers)?;

    if message.priority > MAX_PRIORITY {
        return Err(Refusal::PriorityOutOfRange);
    }
    check_id(&message.unique_key)?;
    check_labels(&message.tenant, &message.group, &message.dedup_id)
}

fn check_publish(messages: &[Publication], options: &PublishOptions) -> Result<(), Refusal> {
    check_batch(messages, check_publication, Publication::size)?;

    let prefetched_copies = options.deduplicating.len().saturating_mul(messages.len());
    let subscriptions = options.missing.len().max(options.checked.len());
    if prefetched_copies > MAX_PREFETCHED_COPIES || subscriptions > MAX_SUBSCRIPTIONS_PER_TOPIC {
        return Err(Refusal::CommandTooLarge);
    }

    if options.matches.copies() > MAX_PUBLISH_COPIES {
        return Err(Refusal::PublishTooLarge);
    }
    Ok(())
}

fn check_publication(message: &Publication) -> Result<(), Refusal> {
    for protocol in message.protocol_bodies.keys() {
        if !SubscriptionEndpoint::PROTOCOLS.contains(&protocol.as_str()) {
            return Err(Refusal::ProtocolUnknown);
        }
    }
    for body in message.bodies() {
        check_content(body, message.attribute_bytes, message.sealed_size, &message.headers)?;
    }

    check_labels(&message.tenant, &message.group, &message.dedup_id)?;
    if message.priority.is_some_and(|priority| priority > MAX_PRIORITY) {
        return Err(Refusal::PriorityOutOfRange);
    }
    check_id(&message.unique_key)?;

    check_tags(&message.tags)?;
    if !is_routing_key(&message.routing_key) {
        return Err(Refusal::RoutingKeyOutOfRange);
    }
    Ok(())
}
