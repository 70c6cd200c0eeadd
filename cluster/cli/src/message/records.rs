//! Messages as output fields. Every command shows a message by its `MessageId`, as SQS does.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tercet_client::{DeadLetterCount, Message, MessageAttribute, MessageState, Wait};
use tercet_proto::queue::v1::{Origin, PeekedMessage};

use crate::limits::BODY_CHARS_SHOWN;
use crate::output::{Record, without_empty_columns};

/// The rows of a table of messages.
pub(crate) fn peeked_records(messages: &[PeekedMessage]) -> Vec<Record> {
    without_empty_columns(messages.iter().map(peeked_record).collect())
}

/// A message with its queue, its state and the reason why it waits.
pub(super) fn peeked_record(peeked: &PeekedMessage) -> Record {
    let state = match peeked.state() {
        MessageState::Leased => "in-flight".to_owned(),
        state => word(state.as_str_name(), "MESSAGE_STATE_"),
    };

    let record = Record::default()
        .with("id", peeked.message_id.as_str())
        .with("queue", peeked.queue.as_str())
        .wide()
        .with("state", state);
    let message = peeked.message.clone().unwrap_or_default();
    let record = with_wait(record, peeked.wait.as_ref());
    with_message(record.with_time("invisible_until_ms", message.lease_until_ms).wide(), &message)
}

/// The name of a protobuf constant as a word of the command line.
fn word(constant: &str, prefix: &str) -> String {
    constant.trim_start_matches(prefix).to_lowercase().replace('_', "-")
}

/// Why a message or a tenant waits, for scripts.
pub(crate) fn wait_json(wait: &Wait) -> Value {
    let reason = word(wait.reason().as_str_name(), "WAIT_REASON_");
    json!({"reason": reason, "text": wait.text, "until_ms": wait.until_ms, "behind": wait.behind})
}

/// Adds why a message or a tenant waits.
pub(crate) fn with_wait(record: Record, wait: Option<&Wait>) -> Record {
    record.with_text("wait", wait.map(wait_json), wait.map_or("-", |wait| wait.text.as_str()))
}

/// Adds the metadata and the body of a message.
pub(crate) fn with_message(record: Record, message: &Message) -> Record {
    let record = record
        .with_time("sent_ms", message.enqueued_ms)
        .with("received", message.times_received)
        .with("failed", message.times_failed)
        .wide()
        .with("priority", message.priority)
        .wide()
        .with("group", message.group.as_str())
        .with("tenant", message.tenant.as_str());

    let (origin, text) = message.origin.as_deref().map(describe_origin).unzip();
    let record = record
        .with_text("origin", origin, text.unwrap_or_else(|| "-".to_owned()))
        .with("headers", json!(message.headers))
        .wide()
        .shown_if("headers", !message.headers.is_empty());
    with_content(record, &message.attributes, &message.body)
}

/// The queue that a message has left, why it has, and its attempts there.
fn describe_origin(origin: &Origin) -> (Value, String) {
    let queue = &origin.queue;
    let received = origin.times_received;
    let failed = origin.times_failed;
    let (reason, cause) = match origin.reason() {
        DeadLetterCount::Received => ("receives", "received too often"),
        DeadLetterCount::Failed => ("failures", "failed too often"),
        DeadLetterCount::Age => ("age", "too old"),
        DeadLetterCount::Expired => ("expired", "expired"),
        DeadLetterCount::Unspecified => ("moved", "moved by an operator"),
    };

    let text = match (origin.redriven, origin.reason()) {
        (true, DeadLetterCount::Unspecified) => format!("redriven; first in {queue}"),
        (true, _) => format!("redriven; was a dead letter of {queue}: {cause}"),
        (false, DeadLetterCount::Unspecified) => format!("from {queue}: {cause}"),
        (false, _) => format!("dead letter of {queue}: {cause}"),
    };

    let json = json!({
        "queue": queue,
        "reason": reason,
        "received": received,
        "failed": failed,
        "redriven": origin.redriven,
        "times_redriven": origin.times_redriven,
    });
    (json, format!("{text} (received {received}, failed {failed})"))
}

/// Adds attributes and a body. A table shows only the start of a long body.
pub(crate) fn with_content(record: Record, attributes: &[MessageAttribute], body: &[u8]) -> Record {
    let record =
        record.with("attributes", attributes.iter().map(attribute_json).collect::<Vec<_>>()).wide();

    let (name, text) = match std::str::from_utf8(body) {
        Ok(text) => ("body", text.to_owned()),
        Err(_) => ("body_base64", STANDARD.encode(body)),
    };
    let mut preview: String = text.chars().take(BODY_CHARS_SHOWN).collect();
    if preview.len() < text.len() {
        preview += &format!("… ({} bytes)", body.len());
    }
    record.with_text(name, text, preview)
}

fn attribute_json(MessageAttribute { name, data_type, value }: &MessageAttribute) -> Value {
    match std::str::from_utf8(value) {
        Ok(value) => json!({ "name": name, "type": data_type, "value": value }),
        Err(_) => {
            json!({ "name": name, "type": data_type, "value_base64": STANDARD.encode(value) })
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_client::WaitReason;

    use super::*;
    use crate::output::Output;
    use crate::queue::parse_attribute;

    #[test]
    fn bodies_are_complete_in_json_and_truncated_in_tables() {
        let record = |body: &[u8]| with_content(Record::default(), &[], body);
        assert_eq!(record(b"plain").json()["body"], "plain");
        assert_eq!(record(b"\xff\x00").json()["body_base64"], "/wA=");
        assert!(Output::Text.table(&[record(b"\xff\x00")]).ends_with("/wA="));
        let long = record(&[b'x'; 5000]);
        assert_eq!(long.json()["body"].as_str().map(str::len), Some(5000));
        assert!(Output::Text.table(&[long]).ends_with("… (5000 bytes)"));
    }

    #[test]
    fn an_attribute_is_shown_as_it_was_given() {
        for (text, expected) in [
            ("n=a:b=c", json!({ "name": "n", "type": "String", "value": "a:b=c" })),
            ("n:Number.int=4", json!({ "name": "n", "type": "Number.int", "value": "4" })),
        ] {
            assert_eq!(parse_attribute(text).map(|parsed| attribute_json(&parsed)), Ok(expected));
        }
        assert!(parse_attribute("n").is_err());
    }

    #[test]
    fn an_origin_names_the_source_the_reason_and_the_attempts() {
        for (reason, redriven, expected) in [
            (DeadLetterCount::Received, false, "dead letter of jobs: received too often"),
            (DeadLetterCount::Age, true, "redriven; was a dead letter of jobs: too old"),
            (DeadLetterCount::Unspecified, false, "from jobs: moved by an operator"),
            (DeadLetterCount::Unspecified, true, "redriven; first in jobs"),
        ] {
            let origin = Origin {
                queue: "jobs".to_owned(),
                times_received: 5,
                times_failed: 4,
                reason: reason.into(),
                redriven,
                ..Origin::default()
            };
            assert_eq!(describe_origin(&origin).1, format!("{expected} (received 5, failed 4)"));
        }
    }

    #[test]
    fn states_and_waits_have_the_words_of_the_command_line() {
        let wait = Wait { reason: WaitReason::BehindInGroup.into(), ..Wait::default() };
        for (state, wait, expected) in [
            (MessageState::Leased, None, json!(["in-flight", null])),
            (MessageState::Visible, Some(wait), json!(["visible", "behind-in-group"])),
        ] {
            let peeked = PeekedMessage { state: state.into(), wait, ..PeekedMessage::default() };
            let json = peeked_record(&peeked).json();
            assert_eq!(json!([json["state"], json["wait"]["reason"]]), expected);
        }
    }
}
