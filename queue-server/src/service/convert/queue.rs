//! Converts queues and their messages between protobuf and the state machine's types.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_proto::queue::v1::{self as wire, MessageState, PeekedMessage};
use tercet_queue_core::limits::{MAX_FIRST_CHECK_S, MIN_FIRST_CHECK_S, PRIORITY_DEFAULT};
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, BlockedReason, DeadLetterCount, DeadLetterPolicy,
    DeliveryAttempts, Header, LeasedMessage, MessageAttribute, MessageCounts, MessageRow,
    MessageView, NewMessage, PeekState, QueueTotals, Refusal, TransactionPolicy, Wait,
    append_attributes,
};

use super::controls::{
    InvalidControl, MessageControls, WaitTexts, rate, tenant_limits, wire_rate, wire_tenant_limits,
};
use super::public_ids::add_message_id;
use super::topic::{wire_format, wire_signature};

pub(crate) fn message_attribute(wire: wire::MessageAttribute) -> MessageAttribute {
    let wire::MessageAttribute { name, data_type, value } = wire;
    MessageAttribute { name, data_type, value }
}

pub(crate) fn wire_message_attribute(attribute: MessageAttribute) -> wire::MessageAttribute {
    let MessageAttribute { name, data_type, value } = attribute;
    wire::MessageAttribute { name, data_type, value }
}

/// Sets the keys of `set`, and removes the keys of `remove`.
pub(crate) fn metadata_changes(
    set: BTreeMap<String, String>,
    remove: Vec<String>,
) -> BTreeMap<String, Option<String>> {
    let set = set.into_iter().map(|(key, value)| (key, Some(value)));
    set.chain(remove.into_iter().map(|key| (key, None))).collect()
}

/// Appends the attributes to the body, because they are stored together. Returns the result, and
/// how many of its bytes are attributes.
pub(crate) fn stored_body(body: Bytes, attributes: Vec<wire::MessageAttribute>) -> (Bytes, u32) {
    append_attributes(body, attributes.into_iter().map(message_attribute))
}

/// Checks and converts a message of a send. `is_fifo` is whether it is for a FIFO queue.
pub(crate) fn new_message(
    message: wire::NewMessage,
    is_fifo: bool,
) -> Result<NewMessage, InvalidControl> {
    let MessageControls { priority, deliver_at, unique_key, unique_mode } =
        MessageControls::parse(&message.attributes, is_fifo)?;

    let priority_field = message.priority.map(|priority| u8::try_from(priority).unwrap_or(u8::MAX));
    if let (Some(field), Some(attribute)) = (priority_field, priority)
        && field != attribute
    {
        return Err(InvalidControl::ConflictingPriorities);
    }
    if message.half && (!message.dedup_id.is_empty() || !unique_key.is_empty()) {
        return Err(InvalidControl::DeduplicatedHalfMessage);
    }
    if let Some(seconds) = message.first_check_s
        && (!message.half || !(MIN_FIRST_CHECK_S..=MAX_FIRST_CHECK_S).contains(&seconds))
    {
        return Err(InvalidControl::FirstCheck(seconds));
    }

    let headers = message.headers.into_iter().map(|(name, value)| Header { name, value });
    let (body, attribute_bytes) = stored_body(message.body, message.attributes);
    Ok(NewMessage {
        body,
        attribute_bytes,
        delay_ms: message.delay_ms,
        headers: headers.collect(),
        priority: priority_field.or(priority).unwrap_or(PRIORITY_DEFAULT),
        tenant: message.tenant,
        group: message.group,
        dedup_id: message.dedup_id,
        is_half: message.half,
        deliver_at,
        unique_key,
        unique_mode: unique_mode.unwrap_or_default(),
        sealed_size: None,
        first_check_s: message.first_check_s,
    })
}

const fn wire_dead_letter_count(count: DeadLetterCount) -> wire::DeadLetterCount {
    match count {
        DeadLetterCount::Expired => wire::DeadLetterCount::Expired,
        DeadLetterCount::Age => wire::DeadLetterCount::Age,
        DeadLetterCount::Received => wire::DeadLetterCount::Received,
        DeadLetterCount::Failed => wire::DeadLetterCount::Failed,
    }
}

/// A message as it is stored, without its UUID and its lease.
pub(crate) fn stored_message(
    stored: MessageRow,
    attempts: DeliveryAttempts,
    body: Bytes,
) -> wire::Message {
    let (body, attributes) = stored.split_body(body);

    let origin = stored.origin.map(|origin| wire::Origin {
        queue: origin.name,
        queue_id: origin.queue.0,
        enqueued_ms: origin.enqueued.0,
        times_received: origin.attempts.received,
        times_failed: origin.attempts.failed,
        reason: origin
            .reason
            .map_or(wire::DeadLetterCount::Unspecified, wire_dead_letter_count)
            .into(),
        times_redriven: origin.redriven,
        redriven: origin.is_redriven,
        first_received_ms: origin.attempts.first_received.0,
    });
    let published = stored.published.map(|published| wire::Published {
        topic: published.topic,
        id: published.id.0,
        message_id: String::new(),
        tags: published.tags,
        format: wire_format(published.format).into(),
        sequence: published.sequence,
        topic_arn: published.topic_arn,
        subscription: published.subscription,
        signature: wire_signature(published.signature).into(),
    });

    wire::Message {
        id: stored.id.0,
        message_id: String::new(),
        receipt: String::new(),
        delivery_number: 0,
        body,
        headers: stored.headers.into_iter().map(|header| (header.name, header.value)).collect(),
        enqueued_ms: stored.sent.0,
        first_received_ms: attempts.first_received.0,
        lease_until_ms: 0,
        times_received: attempts.received,
        times_failed: attempts.failed,
        origin: origin.map(Box::new),
        priority: u32::from(stored.priority),
        tenant: stored.tenant,
        group: stored.group,
        published: published.map(Box::new),
        attributes: attributes.into_iter().map(wire_message_attribute).collect(),
        dedup_id: stored.dedup_id,
        sequence: stored.sequence,
    }
}

/// A message under a lease.
pub(crate) fn delivered_message(
    delivery: &LeasedMessage,
    stored: MessageRow,
    body: Bytes,
) -> wire::Message {
    wire::Message {
        delivery_number: delivery.receipt.0,
        lease_until_ms: delivery.deadline.0,
        ..stored_message(stored, delivery.attempts, body)
    }
}

/// Where a message was found.
#[derive(Clone, Copy)]
pub(crate) struct MessagePlace<'a> {
    pub(crate) queue: &'a str,
    pub(crate) state: MessageState,
}

/// A message that was read without being received. `peeked.until` is the end of the lease of a
/// leased message, and the due time of a delayed or half (uncommitted) message.
pub(crate) fn peeked_message(
    peeked: MessageView,
    MessagePlace { queue, state }: MessagePlace<'_>,
    texts: WaitTexts,
    wait: Option<Wait>,
    body: Bytes,
) -> PeekedMessage {
    let arrived_ms = peeked.message.enqueued.0;
    let until = peeked.until.map_or(0, |until| until.0);
    let mut message = stored_message(peeked.message, peeked.attempts, body);
    add_message_id(&mut message, texts.cluster_id);
    let message_id = message.message_id.clone();

    if state == MessageState::Leased {
        message.lease_until_ms = until;
    }
    let due_ms = match state {
        MessageState::Leased | MessageState::Delayed | MessageState::Half => until,
        MessageState::Visible | MessageState::Rewindable | MessageState::Unspecified => 0,
    };

    let wait = wait.map(|wait| texts.describe(wait));
    let queue = queue.to_owned();
    PeekedMessage {
        message: Some(message),
        state: state.into(),
        due_ms,
        message_id,
        wait,
        queue,
        arrived_ms,
    }
}

pub(crate) const fn peek_state(state: MessageState) -> Option<PeekState> {
    match state {
        MessageState::Visible => Some(PeekState::Visible),
        MessageState::Leased => Some(PeekState::Leased),
        MessageState::Delayed => Some(PeekState::Delayed),
        MessageState::Half => Some(PeekState::Half),
        MessageState::Rewindable => Some(PeekState::Rewindable),
        MessageState::Unspecified => None,
    }
}

/// Why messages cannot move to their target queue. The text is empty if they are not blocked.
pub(crate) fn blocked_text(blocked: Option<BlockedReason>) -> String {
    blocked.map_or_else(String::new, |blocked| blocked.to_string())
}

pub(crate) const fn counters(counts: &MessageCounts, totals: &QueueTotals) -> wire::QueueCounters {
    wire::QueueCounters {
        visible: counts.visible,
        leased: counts.leased,
        delayed: counts.delayed,
        sent: totals.sent,
        received: totals.received,
        acked: totals.acked,
        redelivered: totals.redelivered,
        expired: totals.expired,
        purged: totals.purged,
        dead_lettered: totals.dead_lettered,
        sent_bytes: totals.sent_bytes,
        arrived: totals.arrived,
        half: counts.half,
        rolled_back: totals.rolled_back,
        conflicting_decisions: totals.conflicting_decisions,
        rewindable: counts.rewindable,
        rewound: totals.rewound,
        redriven: totals.redriven,
        arriving: counts.arriving,
        deleted: totals.deleted,
        replaced: totals.replaced,
        forwarded: totals.forwarded,
        given_up: totals.given_up,
        lost: totals.lost,
    }
}

pub(crate) fn receipt_result(refusal: Option<Refusal>, lease_until_ms: u64) -> wire::ReceiptResult {
    match refusal {
        None => wire::ReceiptResult { lease_until_ms, ..wire::ReceiptResult::default() },
        Some(refusal) => wire::ReceiptResult {
            refusal: refusal.number().into(),
            text: refusal.to_string(),
            lease_until_ms: 0,
        },
    }
}

/// An empty queue name means that there is no policy. Fails if the policy does not specify what is
/// counted.
fn dead_letter_policy(wire: &wire::DeadLetterPolicy) -> Result<Option<DeadLetterPolicy>, Refusal> {
    if wire.queue.is_empty() {
        return Ok(None);
    }

    let count = match wire.count() {
        wire::DeadLetterCount::Received => DeadLetterCount::Received,
        wire::DeadLetterCount::Failed => DeadLetterCount::Failed,
        wire::DeadLetterCount::Age => DeadLetterCount::Age,
        wire::DeadLetterCount::Unspecified | wire::DeadLetterCount::Expired => {
            return Err(Refusal::DeadLetterLimitOutOfRange);
        }
    };

    Ok(Some(DeadLetterPolicy {
        shard: None,
        queue: wire.queue.clone(),
        count,
        limit: wire.max_times,
    }))
}

/// A `first_check_s` of 0 means that there is no policy.
const fn transaction_policy(wire: wire::TransactionPolicy) -> Option<TransactionPolicy> {
    if wire.first_check_s == 0 {
        return None;
    }
    Some(TransactionPolicy { first_check_s: wire.first_check_s, max_checks: wire.max_checks })
}

/// The changes to the attributes of a queue. Absent fields stay unchanged.
pub(crate) fn changes(wire: &wire::QueueAttributes) -> Result<AttributeChanges, Refusal> {
    Ok(AttributeChanges {
        max_messages: wire.max_messages,
        polling_wait_s: wire.poll_wait_s,
        visibility_timeout_s: wire.lease_s,
        max_message_bytes: wire.max_message_bytes,
        retention_s: wire.retention_s,
        drop_expired: wire.drop_expired,
        rewind_s: wire.rewind_s,
        dead_letter: wire.dead_letter.as_ref().map(dead_letter_policy).transpose()?,
        dedup_window_s: wire.dedup_window_s,
        transaction: wire.transaction.map(transaction_policy),
        trace: wire.trace,
        delay_s: wire.delay_s,
        group_batches: wire.group_batches,
        dedup_per_group: wire.dedup_per_group,
        metadata: metadata_changes(wire.metadata.clone(), Vec::new()),
        expected_metadata: BTreeMap::new(),
        max_in_flight: wire.max_in_flight,
        max_rate: wire.max_rate.map(rate),
        tenant_max_in_flight: wire.tenant_max_in_flight,
        tenant_max_rate: wire.tenant_max_rate.map(rate),
        backoff: wire.backoff.map(|wire::Backoff { min_ms, max_ms }| Backoff { min_ms, max_ms }),
        is_paused: wire.paused,
        tenants: wire.tenants.iter().map(|(name, it)| (name.clone(), tenant_limits(*it))).collect(),
        overrides: Vec::new(),
        removed_overrides: Vec::new(),
        dead_letter_creator: None,
        is_flow_paused: None,
    })
}

pub(crate) fn wire_attributes(attributes: &Attributes) -> wire::QueueAttributes {
    let Backoff { min_ms, max_ms } = attributes.backoff;
    let tenants = attributes.tenants.iter();
    wire::QueueAttributes {
        max_messages: Some(attributes.max_messages),
        poll_wait_s: Some(attributes.polling_wait_s),
        lease_s: Some(attributes.visibility_timeout_s),
        max_message_bytes: Some(attributes.max_message_bytes),
        retention_s: Some(attributes.retention_s),
        drop_expired: Some(attributes.drop_expired),
        rewind_s: Some(attributes.rewind_s),
        dead_letter: attributes.dead_letter.as_ref().map(|policy| wire::DeadLetterPolicy {
            queue: policy.queue.clone(),
            count: wire_dead_letter_count(policy.count).into(),
            max_times: policy.limit,
        }),
        dedup_window_s: Some(attributes.dedup_window_s),
        transaction: attributes.transaction.map(|policy| wire::TransactionPolicy {
            first_check_s: policy.first_check_s,
            max_checks: policy.max_checks,
        }),
        trace: Some(attributes.trace),
        delay_s: Some(attributes.delay_s),
        group_batches: Some(attributes.group_batches),
        dedup_per_group: Some(attributes.dedup_per_group),
        metadata: attributes.metadata.entries().clone(),
        max_in_flight: Some(attributes.max_in_flight),
        max_rate: Some(wire_rate(attributes.max_rate)),
        tenant_max_in_flight: Some(attributes.tenant_max_in_flight),
        tenant_max_rate: Some(wire_rate(attributes.tenant_max_rate)),
        backoff: Some(wire::Backoff { min_ms, max_ms }),
        paused: Some(attributes.is_paused),
        tenants: tenants.map(|(name, it)| (name.clone(), wire_tenant_limits(*it))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use tercet_queue_core::Departure;

    use super::*;

    #[test]
    fn the_counters_have_each_reason_to_leave_under_its_name() {
        let totals = QueueTotals {
            acked: 1,
            forwarded: 2,
            dead_lettered: 3,
            redriven: 4,
            expired: 5,
            given_up: 6,
            purged: 7,
            deleted: 8,
            replaced: 9,
            rolled_back: 10,
            lost: 11,
            ..QueueTotals::default()
        };
        let expected = Departure::ALL.map(|reason| (reason.name(), totals.left(reason)));
        assert_eq!(counters(&MessageCounts::default(), &totals).left(), expected);
    }
}
