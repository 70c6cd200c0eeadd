//! Conversion between the messages of the service and the page's JSON.
//!
//! The id of a message is its `MessageId` of SQS. Receipts are omitted, because a receipt is enough
//! to acknowledge a message.

use serde_json::{Value, json};
use tercet_admin::hex::to_hex;
use tercet_proto::admin::v1::{QueueOverview, Role, ShardKind};
use tercet_proto::queue::v1::{
    ContentFormat, DeadLetterCount, FilterScope, GetQueueReply, GetRedriveReply,
    GetSubscriptionReply, MessageEvent, MessageState, Origin, Override, PeekedMessage,
    QueueCounters, SubscriptionState, TopicName, Wait, subscription::Endpoint,
};

use super::attributes;

pub(super) const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped | Role::Unspecified => "stopped",
    }
}

pub(super) const fn kind_name(kind: ShardKind) -> &'static str {
    match kind {
        ShardKind::Directory => "directory",
        ShardKind::Queue => "queues",
        ShardKind::Ledger => "ledger",
        ShardKind::Packets => "packets",
        ShardKind::Unspecified => "",
    }
}

/// The states of messages, as the page calls them.
const STATES: [(&str, MessageState); 5] = [
    ("visible", MessageState::Visible),
    ("leased", MessageState::Leased),
    ("delayed", MessageState::Delayed),
    ("half", MessageState::Half),
    ("rewindable", MessageState::Rewindable),
];

pub(super) fn state(name: &str) -> Option<MessageState> {
    STATES.iter().find(|(known, _)| *known == name).map(|(_, state)| *state)
}

fn state_name(state: MessageState) -> &'static str {
    STATES.iter().find(|(_, known)| *known == state).map_or("", |(name, _)| name)
}

/// The beginning of a body as text, or as hex if it is not printable.
pub(super) fn body(body: &[u8], max_bytes: usize) -> Value {
    match std::str::from_utf8(body) {
        Ok(text) if is_printable(text) => {
            let end = text.floor_char_boundary(max_bytes);
            json!({"text": text.get(..end), "bytes": body.len(), "is_truncated": end < body.len()})
        }
        _ => {
            let end = body.len().min(max_bytes / 2);
            let digits = to_hex(body.get(..end).unwrap_or_default());
            json!({"hex": digits, "bytes": body.len(), "is_truncated": end < body.len()})
        }
    }
}

fn is_printable(text: &str) -> bool {
    text.chars().all(|character| !character.is_control() || matches!(character, '\n' | '\r' | '\t'))
}

/// Where a dead-lettered or redriven message came from, and why it was moved.
fn origin(origin: &Origin) -> Value {
    let reason = match origin.reason() {
        _ if origin.redriven => "redriven",
        DeadLetterCount::Received => "received too often",
        DeadLetterCount::Failed => "failed too often",
        DeadLetterCount::Age => "too old",
        DeadLetterCount::Expired => "expired",
        DeadLetterCount::Unspecified => "moved by an operator",
    };

    json!({
        "queue": origin.queue,
        "is_dead_letter": !origin.redriven,
        "reason": reason,
        "enqueued_ms": origin.enqueued_ms,
        "times_received": origin.times_received,
        "times_failed": origin.times_failed,
        "times_redriven": origin.times_redriven,
    })
}

pub(super) fn wait(wait: &Wait) -> Value {
    let reason = wait.reason().as_str_name().trim_start_matches("WAIT_REASON_");
    json!({
        "reason": reason.to_ascii_lowercase(),
        "text": wait.text,
        "until_ms": wait.until_ms,
        "behind": wait.behind,
    })
}

/// A message with the first bytes of its body.
pub(super) fn message(peeked: &PeekedMessage, max_body_bytes: usize) -> Value {
    let message = peeked.message.clone().unwrap_or_default();
    let attributes = message.attributes.iter().map(|attribute| {
        let value = body(&attribute.value, max_body_bytes);
        json!({"name": attribute.name, "value": value})
    });
    let published = message.published.as_ref().map(|published| {
json!({"topic": published.topic, "id": published.message_id, "tags": published.tags})
});

    json!({
        "id": message.message_id,
        "queue": peeked.queue,
        "state": state_name(peeked.state()),
        "due_ms": peeked.due_ms.max(message.lease_until_ms),
        "wait": peeked.wait.as_ref().map(wait),
        "body": body(&message.body, max_body_bytes),
        "headers": message.headers,
        "attributes": attributes.collect::<Vec<_>>(),
        "enqueued_ms": message.enqueued_ms,
        "first_received_ms": message.first_received_ms,
        "times_received": message.times_received,
        "times_failed": message.times_failed,
        "priority": message.priority,
        "tenant": message.tenant,
        "message_group": message.group,
        "origin": message.origin.as_deref().map(origin),
        "published": published,
    })
}

/// An event of a message. A delivery number that may still be valid is reduced to its last digits:
/// enough to find it in a consumer's log, and not enough to acknowledge with it.
pub(super) fn event(event: &MessageEvent) -> Value {
    let detail = event.detail.to_string();
    let displayed = if event.kind == "received" { mask_digits(&detail) } else { detail };
    json!({
        "at_ms": event.at_ms,
        "kind": event.kind,
        "detail": displayed,
        "queue": event.queue,
        "other_queue": event.other_queue,
    })
}

/// Hides all but the last four digits.
fn mask_digits(digits: &str) -> String {
    let start = digits.len().saturating_sub(4);
    format!("…{}", digits.get(start..).unwrap_or_default())
}

pub(super) fn overview(queue: &QueueOverview) -> Value {
    json!({
        "queue": queue.queue,
        "shard": queue.shard,
        "visible": queue.visible,
        "leased": queue.leased,
        "delayed": queue.delayed,
        "oldest_ms": queue.oldest_ms,
        "sent": queue.sent,
        "acked": queue.acked,
        "redelivered": queue.redelivered,
        "dead_lettered": queue.dead_lettered,
        "paused": queue.paused,
        "blocked_groups": queue.blocked_groups,
        "consumers": queue.consumers,
    })
}

pub(super) fn topic(topic: &TopicName) -> Value {
    json!({
        "topic": topic.topic,
        "shard": topic.shard,
        "published": topic.published,
        "waiting": topic.waiting,
        "subscriptions": topic.subscriptions,
    })
}

fn counters(counters: &QueueCounters) -> Value {
    json!({
        "visible": counters.visible,
        "leased": counters.leased,
        "delayed": counters.delayed,
        "half": counters.half,
        "rewindable": counters.rewindable,
        "sent": counters.sent,
        "received": counters.received,
        "acked": counters.acked,
        "redelivered": counters.redelivered,
        "expired": counters.expired,
        "purged": counters.purged,
        "dead_lettered": counters.dead_lettered,
        "arrived": counters.arrived,
        "redriven": counters.redriven,
        "sent_bytes": counters.sent_bytes,
    })
}

pub(super) fn queue(reply: &GetQueueReply) -> Value {
    json!({
        "queue": reply.queue,
        "shard": reply.shard,
        "attributes": reply.attributes.as_ref().map(attributes::to_json),
        "attribute_fields": attributes::form_fields(),
        "metadata": reply.attributes.as_ref().map(|attributes| &attributes.metadata),
        "overrides": reply.overrides.iter().map(override_entry).collect::<Vec<_>>(),
        "paused": reply.is_paused(""),
        "paused_tenants": reply.paused_tenants(),
        "counters": reply.counters.as_ref().map(counters),
        "created_ms": reply.created_ms,
        "modified_ms": reply.modified_ms,
        "oldest_unconsumed_ms": reply.oldest_unconsumed_ms,
        "dead_letter_blocked": reply.dead_letter_blocked,
        "dead_letters_waiting": reply.dead_letters_waiting,
    })
}

fn override_entry(Override { tenant, name, value, until_ms, .. }: &Override) -> Value {
    json!({"tenant": tenant, "name": name, "value": value, "until_ms": until_ms})
}

/// The progress of a redrive (a job that moves dead letters), or null if the queue has had none.
pub(super) fn redrive(job: &GetRedriveReply) -> Value {
    if job.none {
        return Value::Null;
    }

    json!({
        "is_ended": job.ended,
        "is_stopped": job.stopped || job.failed,
        "is_dry_run": job.dry_run,
        "deletes": job.delete,
        "visible_at_start": job.visible_at_start,
        "scanned": job.scanned,
        "matched": job.matched,
        "moved": job.moved,
        "left_behind": job.left_behind(),
        "blocked": job.blocked,
        "started_ms": job.started_ms,
    })
}

/// The formats of subscriptions, as the page and the command call them.
pub(super) const FORMATS: [(&str, ContentFormat); 4] = [
    ("sns", ContentFormat::Sns),
    ("sns-raw", ContentFormat::SnsRaw),
    ("body", ContentFormat::Simplified),
    ("cmq", ContentFormat::Json),
];

pub(super) fn subscription(name: &str, reply: &GetSubscriptionReply) -> Value {
    let subscription = reply.subscription.clone().unwrap_or_default();
    let filters_body = subscription.filter_scope() == FilterScope::Body;
    let is_confirmed = subscription.state() == SubscriptionState::Confirmed;
    let format = FORMATS.iter().find(|(_, format)| *format == subscription.format());
    let (kind, endpoint) = match subscription.endpoint {
        Some(Endpoint::Queue(queue)) => ("queue", queue),
        Some(Endpoint::Url(url)) => ("url", url),
        None => ("", String::new()),
    };

    json!({
        "name": name,
        "kind": kind,
        "endpoint": endpoint,
        "filters": subscription.filters,
        "filter_policy": subscription.filter_policy,
        "filters_body": filters_body,
        "format": format.map(|(name, _)| name),
        "delivery_policy": reply.delivery_policy,
        "is_confirmed": is_confirmed,
        "dead_letter_queue": subscription.dead_letter_queue,
        "waiting": reply.waiting,
        "given_up": reply.given_up,
        "blocked": reply.blocked,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tercet_proto::queue::v1::Message;

    #[test]
    fn a_body_is_shown_as_text_or_as_hex_and_never_cut_within_a_character() {
        let table = [
            (&b"hello"[..], 10, json!({"text": "hello", "bytes": 5, "is_truncated": false})),
            ("红包".as_bytes(), 4, json!({"text": "红", "bytes": 6, "is_truncated": true})),
            (b"\xff\x00", 10, json!({"hex": "ff00", "bytes": 2, "is_truncated": false})),
            (b"a\x1b[31m", 4, json!({"hex": "611b", "bytes": 6, "is_truncated": true})),
        ];
        for (bytes, max_bytes, expected) in table {
            assert_eq!(body(bytes, max_bytes), expected);
        }
    }

    #[test]
    fn a_message_is_shown_without_its_receipt_and_with_its_message_id() {
        let inner = Message { message_id: "id".into(), receipt: "77".into(), ..Message::default() };
        let displayed =
            message(&PeekedMessage { message: Some(inner), ..PeekedMessage::default() }, 10);
        assert_eq!(displayed["id"], "id");
        assert!(displayed.get("receipt").is_none());
        let received = MessageEvent {
            kind: "received".to_owned(),
            detail: 1_234_567,
            ..MessageEvent::default()
        };
        assert_eq!(event(&received)["detail"], "…4567");
    }
}
