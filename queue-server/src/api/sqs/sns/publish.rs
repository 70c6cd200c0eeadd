//! Publish and PublishBatch.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_MESSAGE_ATTRIBUTES;
use tercet_queue_core::{Refusal, is_fifo};
use tercet_queue_directory::Permission;

use super::{invalid, parse_topic};
use crate::api::sqs::actions::{CALL_TIMEOUT, SqsCall, with_timeout};
use crate::api::sqs::batch::{BatchResult, EntryIds, check_batch_bytes, merge_results};
use crate::api::sqs::errors::{SqsError, SqsErrorKind, SqsResult, echo};
use crate::api::sqs::message_attributes::{
    AttributeValue, check_name, message_bytes, parse_attribute,
};
use crate::api::sqs::params::{Entries, Text};
use crate::api::sqs::request::decode_json;
use crate::api::sqs::send::{StoredMessage, parse_token, stored_messages};
use crate::service::{self, ServiceError};
use crate::sns::SUBJECT;

const MAX_SUBJECT_CHARS: usize = 100;

/// The parameters of a publish, of a batch, or of one of its entries.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PublishParams {
    topic_arn: Text,
    target_arn: Text,
    phone_number: Text,
    entries: Option<Vec<PublishParams>>,
    id: Option<String>,
    message: Text,
    message_structure: Text,
    message_group_id: Text,
    message_deduplication_id: Text,
    subject: Text,
    message_attributes: Entries<AttributeValue>,
}

impl SqsCall<'_> {
    pub(super) async fn publish(&self, params: PublishParams) -> SqsResult<StoredMessage> {
        let topic = self.topic_to_publish(&params).await?;
        let message = self.parse_publication(params, &topic)??;
        let stored = self.publish_all(topic, vec![message]).await?.pop();
        Ok(stored.ok_or_else(|| ServiceError::unknown("the publish returned no id"))?)
    }

    pub(super) async fn publish_batch(&self, mut params: PublishParams) -> SqsResult<Value> {
        let topic = self.topic_to_publish(&params).await?;
        let max_bytes =
            with_timeout(CALL_TIMEOUT, service::topic_size_limit(self.service, &topic)).await?;

        let mut entries = params.entries.take().unwrap_or_default();
        let ids = EntryIds::take(&mut entries, self.action, |entry| &mut entry.id)?;
        let entries = entries.into_iter().map(|entry| self.parse_publication(entry, &topic));
        let entries = entries.collect::<SqsResult<Vec<_>>>()?;
        let messages: Vec<NewPublication> = entries.iter().flatten().cloned().collect();
        let bytes =
            messages.iter().map(|message| message_bytes(&message.body, &message.attributes)).sum();
        check_batch_bytes(bytes, max_bytes)?;

        let stored =
            if messages.is_empty() { vec![] } else { self.publish_all(topic, messages).await? };
        let results = merge_results(entries, stored, |_, stored| Ok(stored));

        // Unlike SQS, SNS sends empty lists.
        let BatchResult { failed, successful } = ids.result_with(results, SqsErrorKind::sns_code);
        Ok(json!({"Failed": failed, "Successful": successful}))
    }

    async fn topic_to_publish(&self, params: &PublishParams) -> SqsResult<String> {
        if params.phone_number.non_empty().is_some() {
            return Err(invalid("PhoneNumber Reason: Tercet sends no SMS"));
        }

        let topic =
            parse_topic("TopicArn", params.topic_arn.non_empty().or(params.target_arn.get()))?;
        self.authorize(Permission::Send, &topic).await?;
        Ok(topic)
    }

    /// As at AWS, messages without a subscriber are accepted and dropped.
    async fn publish_all(
        &self,
        topic: String,
        messages: Vec<NewPublication>,
    ) -> SqsResult<Vec<StoredMessage>> {
        let idempotency_key = self.key_of_send();
        let request = PublishRequest {
            request: None,
            topic,
            messages,
            idempotency_key,
            allow_unmatched: true,
        };

        match self.call(request).await {
            Ok(PublishReply { message_ids, sequences, .. }) => {
                Ok(stored_messages(message_ids, &sequences))
            }
            Err(error) if error.is_refusal(Refusal::BodyTooLarge) => {
                Err(invalid("Message too long"))
            }
            Err(error) if error == Refusal::DedupIdMissing.into() => Err(invalid(
                "The topic should either have ContentBasedDeduplication enabled or \
                 MessageDeduplicationId provided explicitly",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// The inner error fails only this entry of a batch, and the outer one the whole call.
    fn parse_publication(
        &self,
        params: PublishParams,
        topic: &str,
    ) -> SqsResult<SqsResult<NewPublication>> {
        let (body, protocol_bodies) =
            parse_bodies(params.message.into_string(), &params.message_structure)?;
        let group =
            parse_token(&params.message_group_id, "MessageGroupId")?.unwrap_or_default().to_owned();
        let dedup_id = parse_token(&params.message_deduplication_id, "MessageDeduplicationId")?
            .unwrap_or_default()
            .to_owned();

        // In a standard topic, the group id selects the tenant for fair delivery, not an order.
        let (tenant, group) = if is_fifo(topic) {
            if group.is_empty() {
                return Err(invalid("The MessageGroupId parameter is required for FIFO topics"));
            }
            (String::new(), group)
        } else {
            if !dedup_id.is_empty() {
                return Err(invalid(
                    "MessageDeduplicationId Reason: The request includes MessageDeduplicationId \
                     parameter that is not valid for this topic type",
                ));
            }
            (group, String::new())
        };

        let attributes = parse_attributes(params.message_attributes)?;
        if let Err(error) = self.check_controls(&attributes, is_fifo(topic)) {
            return Ok(Err(error));
        }

        let mut headers = BTreeMap::from_iter(self.trace_header(None)?);
        if let Some(subject) = params.subject.get() {
            if !(1..=MAX_SUBJECT_CHARS).contains(&subject.chars().count())
                || subject.contains(char::is_control)
            {
                return Ok(Err(invalid(SUBJECT)));
            }
            headers.insert(SUBJECT.to_owned(), subject.to_owned());
        }

        Ok(Ok(NewPublication {
            body,
            protocol_bodies,
            attributes,
            headers,
            tenant,
            group,
            dedup_id,
            ..Default::default()
        }))
    }
}

/// Returns the default body, and the bodies for single protocols.
fn parse_bodies(message: String, structure: &Text) -> SqsResult<(Bytes, BTreeMap<String, Bytes>)> {
    if message.is_empty() {
        return Err(invalid("Empty message"));
    }
    match structure.non_empty() {
        None => return Ok((message.into(), BTreeMap::new())),
        Some("json") => {}
        Some(_) => return Err(invalid("MessageStructure Reason: its only valid value is json")),
    }

    let Entries(mut entries) = decode_json::<Entries<Value>>(message.as_bytes())
        .map_err(|_| invalid("Message Structure - JSON message body failed to parse"))?;
    let body = take_body(&mut entries, "default")
        .ok_or_else(|| invalid("Message Structure - No default entry in JSON message body"))?;

    let mut protocol_bodies = BTreeMap::new();
    for protocol in ["sqs", "http", "https"] {
        if let Some(body) = take_body(&mut entries, protocol) {
            protocol_bodies.insert(protocol.to_owned(), body);
        }
    }
    Ok((body, protocol_bodies))
}

/// Removes the body for `protocol`. Anything but a non-empty string counts as absent.
fn take_body(entries: &mut BTreeMap<String, Value>, protocol: &str) -> Option<Bytes> {
    match entries.remove(protocol) {
        Some(Value::String(text)) if !text.is_empty() => Some(text.into()),
        _ => None,
    }
}

/// The rules are those of SQS, but stricter for names and labels, and with other codes.
fn parse_attributes(
    Entries(attributes): Entries<AttributeValue>,
) -> SqsResult<Vec<MessageAttribute>> {
    if attributes.len() > MAX_MESSAGE_ATTRIBUTES {
        return Err(SqsErrorKind::ParameterValueInvalid
            .because(format!("A message can have at most {MAX_MESSAGE_ATTRIBUTES} attributes.")));
    }

    attributes.into_iter().map(|(name, value)| parse_sns_attribute(&name, value)).collect()
}

fn parse_sns_attribute(name: &str, value: AttributeValue) -> SqsResult<MessageAttribute> {
    let Some(data_type) = &value.data_type else {
        return Err(SqsErrorKind::Validation
            .because(format!("The message attribute '{}' must have a DataType.", echo(name))));
    };
    if !name.is_ascii() || data_type.ends_with('.') {
        return Err(SqsErrorKind::ParameterValueInvalid.because(format!(
            "The message attribute '{}' has an invalid name or type.",
            echo(name)
        )));
    }

    let parsed = check_name(name).and_then(|()| parse_attribute(name, value));
    parsed.map_err(|SqsError { message, .. }| SqsErrorKind::ParameterValueInvalid.because(message))
}
