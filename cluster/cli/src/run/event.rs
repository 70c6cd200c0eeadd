//! The event that a handler gets, and what its response means.
//!
//! Source: "Using Lambda with Amazon SQS" and "Handling errors for an SQS event source in Lambda"
//! in the Lambda Developer Guide.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use md5::{Digest as _, Md5};
use serde_json::{Value, json};
use tercet_admin::hex::to_hex;
use tercet_client::{Message, MessageAttribute};
use tercet_proto::sqs::{Source, arn, is_binary, system_attributes};

use super::error::HandlerError;

/// The JSON event for a batch of messages.
pub(super) fn encode(source: Source<'_>, messages: &[Message]) -> Bytes {
    let records: Vec<Value> = messages.iter().map(|message| record(source, message)).collect();
    json!({"Records": records}).to_string().into()
}

fn record(source: Source<'_>, message: &Message) -> Value {
    let body = String::from_utf8_lossy(&message.body);
    let attributes = message.attributes.iter().map(|it| (&it.name, attribute_value(it)));
    json!({
        "messageId": message.message_id,
        "receiptHandle": message.receipt,
        "md5OfBody": to_hex(&Md5::digest(body.as_bytes())),
        "body": body,
        "attributes": system_attributes(source, message).collect::<BTreeMap<_, _>>(),
        "messageAttributes": attributes.collect::<BTreeMap<_, _>>(),
        "eventSource": "aws:sqs",
        "eventSourceARN": arn("sqs", source.region, source.queue),
        "awsRegion": source.region,
    })
}

fn attribute_value(MessageAttribute { data_type, value, .. }: &MessageAttribute) -> Value {
    let mut encoded =
        json!({"dataType": data_type, "stringListValues": [], "binaryListValues": []});
    if is_binary(data_type) {
        encoded["binaryValue"] = BASE64_STANDARD.encode(value).into();
    } else {
        encoded["stringValue"] = String::from_utf8_lossy(value).into();
    }
    encoded
}

/// The indexes of the messages that a response reports as failed. A response without
/// `batchItemFailures` reports none. Fails if the response or its list is invalid; the caller then
/// counts all messages as failed.
pub(super) fn reported_failures(
    messages: &[Message],
    response: &[u8],
) -> Result<BTreeSet<usize>, HandlerError> {
    let response: Value = match serde_json::from_slice(response) {
        Ok(response) => response,
        // Plain text, such as "OK", is a success. Anything else may have been meant to name
        // failures.
        Err(_) if str::from_utf8(response).is_ok_and(|text| !text.contains('{')) => Value::Null,
        Err(error) => return Err(HandlerError::ResponseNotJson(error)),
    };
    let items = match &response["batchItemFailures"] {
        Value::Null => return Ok(BTreeSet::new()),
        items => items.as_array().ok_or(HandlerError::FailuresNotList)?,
    };

    let ids = messages.iter().map(|message| message.message_id.as_str());
    let indexes: BTreeMap<&str, usize> = ids.zip(0..).collect();
    let failures = items.iter().map(|item| {
        let index = item["itemIdentifier"].as_str().and_then(|id| indexes.get(id));
        index.copied().ok_or(HandlerError::UnknownItem)
    });
    failures.collect()
}

/// The receipts of the messages to delete. One that follows a failed message of its group is not
/// deleted, so that the group stays in order.
pub(super) fn succeeded<'a>(messages: &'a [Message], failures: &BTreeSet<usize>) -> Vec<&'a str> {
    let mut failed_groups = BTreeSet::new();
    let mut receipts = Vec::new();
    for (index, message) in messages.iter().enumerate() {
        if failures.contains(&index) {
            failed_groups.insert(&message.group);
        } else if message.group.is_empty() || !failed_groups.contains(&message.group) {
            receipts.push(message.receipt.as_str());
        }
    }
    receipts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(groups: &[&str]) -> Vec<Message> {
        let message = |(id, group): (u64, &&str)| Message {
            message_id: id.to_string(),
            receipt: id.to_string(),
            group: (*group).to_owned(),
            ..Message::default()
        };
        (1..).zip(groups).map(message).collect()
    }

    #[test]
    fn a_response_names_failures_or_none_or_is_invalid() {
        let messages = messages(&["", ""]);
        let second = &messages[1].message_id;
        let listing = |item: Value| json!({"batchItemFailures": [item]}).to_string();
        for (response, expected) in [
            (String::new(), Some(vec![])),
            ("null".to_owned(), Some(vec![])),
            ("\"done\"".to_owned(), Some(vec![])),
            (r#"{"batchItemFailures": []}"#.to_owned(), Some(vec![])),
            (listing(json!({"itemIdentifier": second})), Some(vec![1])),
            (listing(json!({"itemIdentifier": "other"})), None),
            (listing(json!({"id": second})), None),
            (r#"{"batchItemFailures": "all"}"#.to_owned(), None),
            (r#"{"batchItemFailures": [], "mean": NaN}"#.to_owned(), None),
            (r#"Warning: {"batchItemFailures": []}"#.to_owned(), None),
            ("OK".to_owned(), Some(vec![])),
        ] {
            let failures = reported_failures(&messages, response.as_bytes());
            assert_eq!(failures.ok().map(Vec::from_iter), expected, "{response}");
        }
    }

    #[test]
    fn a_failure_returns_the_later_messages_of_its_group() {
        let messages = messages(&["a", "a", "b", "a", "a", "", ""]);
        assert_eq!(succeeded(&messages, &[1, 4, 5].into()), ["1", "3", "7"]);
    }
}
