//! Responses as JSON, in the spelling and with the types that the SDKs need.
//!
//! Ids and handles are strings of digits, because some clients read numbers as doubles; counts,
//! sizes and seconds are numbers. Some fields appear twice, because clients disagree about their
//! spelling: `docs/decisions/protocols.md` lists these fields.

use serde_json::{Map, Value, json};
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;

use crate::api::cmq::{CmqError, DueTransactionCheck};

/// The fields of a response. [`body`] adds `requestId`, and reports success unless the fields
/// already have `code` and `message`, as those of a failed batch do.
pub(super) type Fields = Map<String, Value>;

/// A queue, topic or subscription in a list.
pub(super) struct ListItem {
    pub(super) id: String,
    pub(super) name: String,
    /// Its other fields.
    pub(super) fields: Fields,
}

/// The body of a response.
pub(super) fn body(outcome: Result<Fields, CmqError>, request_id: &str) -> String {
    let mut fields = outcome.unwrap_or_else(|error| failed(&error));
    fields.entry("code").or_insert_with(|| json!(0));
    fields.entry("message").or_insert_with(|| json!(""));
    fields.insert("requestId".to_owned(), json!(request_id));
    Value::Object(fields).to_string()
}

pub(super) fn failed(error: &CmqError) -> Fields {
    object(json!({ "code": error.code, "message": error.message() }))
}

pub(super) fn object(value: Value) -> Fields {
    match value {
        Value::Object(fields) => fields,
        _ => Fields::new(),
    }
}

const fn seconds(ms: u64) -> u64 {
    ms / 1_000
}

/// The id that clients see. `kind` is `queue`, `topic` or `subsc`.
pub(super) fn id(kind: &str, shard: u32, number: u32) -> String {
    format!("{kind}-{shard:02x}{number:05x}")
}

pub(super) fn queue(queue: &GetQueueReply) -> Fields {
    let attributes = queue.attributes.clone().unwrap_or_default();
    let counters = queue.counters.unwrap_or_default();
    let mut fields = object(json!({
        "queueId": id("queue", queue.shard, queue.queue_id),
        "queueName": queue.queue,
        "maxMsgHeapNum": attributes.max_messages(),
        "pollingWaitSeconds": attributes.poll_wait_s(),
        "visibilityTimeout": attributes.lease_s(),
        "maxMsgSize": attributes.max_message_bytes(),
        "msgRetentionSeconds": attributes.retention_s(),
        "createTime": seconds(queue.created_ms),
        "lastModifyTime": seconds(queue.modified_ms),
        "activeMsgNum": counters.visible,
        "inactiveMsgNum": counters.leased,
        "delayMsgNum": counters.delayed,
        "rewindMsgNum": counters.rewindable,
        "rewindmsgNum": counters.rewindable,
        "rewindSeconds": attributes.rewind_s(),
        "minMsgTime": seconds(queue.oldest_visible_ms),
        "trace": attributes.trace(),
        "transaction": u8::from(attributes.transaction.is_some()),
    }));

    if let Some(policy) = &attributes.dead_letter {
        let (number, limit) = match policy.count() {
            DeadLetterCount::Age => (1, "maxTimeToLive"),
            // A policy that counts failures, set over another protocol, is also shown like this.
            _ => (0, "maxReceiveCount"),
        };
        fields.insert("deadLetterQueueName".to_owned(), json!(policy.queue));
        fields.insert("policy".to_owned(), json!(number));
        fields.insert(limit.to_owned(), json!(policy.max_times));
    }
    if let Some(policy) = attributes.transaction {
        fields.insert("firstQueryInterval".to_owned(), json!(policy.first_check_s));
        fields.insert("maxQueryCount".to_owned(), json!(policy.max_checks));
    }
    fields
}

/// One page of a list of `total` items. `kind` is `queue`, `topic` or `subscription`.
pub(super) fn list(kind: &str, total: u32, items: Vec<ListItem>) -> Fields {
    let items: Vec<Value> = items
        .into_iter()
        .map(|ListItem { id, name, mut fields }| {
            fields.insert(format!("{kind}Id"), json!(id));
            fields.insert(format!("{kind}Name"), json!(name));
            Value::Object(fields)
        })
        .collect();
    object(json!({ "totalCount": total, format!("{kind}List"): items }))
}

pub(super) fn sent(ids: &[u64]) -> Fields {
    object(json!({ "msgId": ids.first().copied().unwrap_or(0).to_string() }))
}

pub(super) fn batch_sent(ids: &[u64]) -> Fields {
    let list: Vec<Value> = ids.iter().map(|id| json!({ "msgId": id.to_string() })).collect();
    object(json!({ "msgList": list }))
}

/// A received message. Bytes that are not UTF-8 are replaced: the protocol carries text only.
pub(super) fn message(message: &Message) -> Fields {
    let mut fields = object(json!({
        "msgBody": String::from_utf8_lossy(&message.body),
        "msgId": message.id.to_string(),
        "receiptHandle": message.delivery_number.to_string(),
        "enqueueTime": seconds(message.enqueued_ms),
        "firstDequeueTime": seconds(message.first_received_ms),
        "nextVisibleTime": seconds(message.lease_until_ms),
        "dequeueCount": message.times_received,
    }));

    if let Some(origin) = &message.origin {
        fields.insert("originalQueueName".to_owned(), json!(origin.queue));
        fields.insert("originalEnqueueTime".to_owned(), json!(seconds(origin.enqueued_ms)));
        fields.insert("originalDequeueCount".to_owned(), json!(origin.times_received));
    }
    fields
}

pub(super) fn messages(messages: &[Message]) -> Fields {
    let list: Vec<Value> = messages.iter().map(|item| Value::Object(message(item))).collect();
    object(json!({ "msgInfoList": list }))
}

/// The response to a batch in which some or all items failed. `error` is the error of the whole
/// batch, `errors` has the id and the error of each failed item, and `key` is the name of the field
/// for that id.
pub(super) fn batch_failure(error: &CmqError, key: &str, errors: &[(u64, CmqError)]) -> Fields {
    let mut list = Vec::with_capacity(errors.len());
    for (id, item_error) in errors {
        let mut item = failed(item_error);
        item.insert(key.to_owned(), json!(id.to_string()));
        list.push(Value::Object(item));
    }

    let mut fields = failed(error);
    fields.insert("errorList".to_owned(), json!(list));
    fields
}

pub(super) fn topic(topic: &GetTopicReply) -> Fields {
    let attributes = topic.attributes.clone().unwrap_or_default();
    object(json!({
        "topicId": id("topic", topic.shard, topic.topic_id),
        "topicName": topic.topic,
        "msgCount": topic.waiting,
        "maxMsgSize": attributes.max_message_bytes(),
        "msgRetentionSeconds": attributes.retention_s(),
        "createTime": seconds(topic.created_ms),
        "lastModifyTime": seconds(topic.modified_ms),
        "filterType": if topic.filter() == FilterKind::Routing { 2 } else { 1 },
    }))
}

/// The protocol and the endpoint of a subscription.
pub(super) fn endpoint(subscription: &Subscription) -> (&'static str, &str) {
    match &subscription.endpoint {
        Some(Endpoint::Queue(queue)) => ("queue", queue),
        Some(Endpoint::Url(url)) => ("http", url),
        None => ("", ""),
    }
}

pub(super) fn subscription(
    topic: &GetTopicReply,
    name: &str,
    reply: &GetSubscriptionReply,
) -> Fields {
    let subscription = reply.subscription.clone().unwrap_or_default();
    let (protocol, endpoint) = endpoint(&subscription);
    let strategy = match subscription.strategy() {
        RetryStrategy::Backoff | RetryStrategy::DeliveryPolicy => "BACKOFF_RETRY",
        RetryStrategy::ExponentialDecay | RetryStrategy::Unspecified => "EXPONENTIAL_DECAY_RETRY",
    };
    // A queue endpoint is always shown as SIMPLIFIED, the only format that CMQ allows for it. The
    // stored format may be JSON, because the SDKs send that with every update.
    let is_json = protocol == "http" && subscription.format() == ContentFormat::Json;

    let (tags, keys) = match topic.filter() {
        FilterKind::Routing => (Vec::new(), subscription.filters.clone()),
        FilterKind::Tags | FilterKind::Unspecified => (subscription.filters.clone(), Vec::new()),
    };

    object(json!({
        "subscriptionId": id("subsc", topic.shard, reply.subscription_id),
        "subscriptionName": name,
        "endpoint": endpoint,
        "protocol": protocol,
        "protocal": protocol,
        "notifyStrategy": strategy,
        "notifyContentFormat": if is_json { "JSON" } else { "SIMPLIFIED" },
        // CMQ has the id of an account here; a cluster has one owner.
        "topicOwner": "0",
        "createTime": seconds(reply.created_ms),
        "lastModifyTime": seconds(reply.modified_ms),
        "msgCount": reply.waiting,
        "filterTag": tags,
        "filterTags": tags,
        "bindingKey": keys,
        "bindindKey": keys,
    }))
}

pub(super) fn transaction_checks(checks: &[DueTransactionCheck]) -> Fields {
    let list: Vec<Value> = checks
        .iter()
        .map(|check| json!({ "queueName": check.queue, "msgId": check.id.to_string() }))
        .collect();
    object(json!({ "msgList": list }))
}

/// The events of a message.
pub(super) fn trace(events: &[MessageEvent]) -> Fields {
    let list: Vec<Value> = events.iter().map(trace_event).collect();
    object(json!({ "traceList": list }))
}

/// The name of the event is converted to CMQ's style: `lease-ended` becomes `LeaseEnded`.
fn trace_event(event: &MessageEvent) -> Value {
    let name: String = event.kind.split('-').map(capitalize).collect();
    json!({ "event": name, "time": event.at_ms, "text": event.detail.to_string() })
}

fn capitalize(word: &str) -> String {
    let (first, rest) = word.split_at(word.len().min(1));
    first.to_ascii_uppercase() + rest
}
