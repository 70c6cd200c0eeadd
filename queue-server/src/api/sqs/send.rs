//! SQS's SendMessage and SendMessageBatch. The valid entries of a batch become one send of the
//! service.

use bytes::Bytes;
use futures::TryFutureExt as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tercet_proto::controls::DELIVER_AT;
use tercet_proto::queue::v1::{MessageAttribute, NewMessage, SendReply, SendRequest};
use tercet_proto::sqs::TRACE_HEADER;
use tercet_proto::sqs::sequence_number;
use tercet_queue_core::limits::MAX_DELAY_MS;
use tercet_queue_core::{Refusal, is_fifo};

use super::actions::SqsCall;
use super::batch::{Batch, BatchResult, EntryIds, check_batch_bytes, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::message_attributes::{
    AttributeValue, attributes_md5, body_md5, message_bytes, parse_attributes, parse_trace_header,
};
use super::params::{Entries, Number, Text};
use super::queue_attributes::{MAX_DELAY_S, MAX_MESSAGE_BYTES, has_content_deduplication};
use super::response::find_invalid_char;
use super::signature::header;
use crate::service::{MessageControls, ServiceError, ServiceResult};

/// The parameters of a send, or of one entry of a batch.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SendParams {
    pub(super) queue_url: Option<String>,
    id: Option<String>,
    message_body: Text,
    delay_seconds: Number,
    message_attributes: Entries<AttributeValue>,
    message_system_attributes: Entries<AttributeValue>,
    message_group_id: Text,
    message_deduplication_id: Text,
}

/// The result for one message.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SentMessage {
    #[serde(flatten)]
    checksums: Checksums,
    #[serde(flatten)]
    stored: StoredMessage,
}

#[derive(Serialize)]
struct Checksums {
    #[serde(rename = "MD5OfMessageBody")]
    body: String,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    attributes: Option<String>,
    #[serde(rename = "MD5OfMessageSystemAttributes", skip_serializing_if = "Option::is_none")]
    system_attributes: Option<String>,
}

/// A valid message, and the checksums for its result.
struct ValidMessage {
    message: NewMessage,
    checksums: Checksums,
}

/// The id of a stored message, and its sequence number in a FIFO queue or topic.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StoredMessage {
    pub(super) message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sequence_number: Option<String>,
}

/// The `MessageId` and the sequence number of each message in the reply to a send or publish.
pub(super) fn stored_messages(message_ids: Vec<String>, sequences: &[u64]) -> Vec<StoredMessage> {
    let stored = message_ids.into_iter().enumerate().map(|(index, message_id)| StoredMessage {
        message_id,
        sequence_number: sequences.get(index).copied().map(sequence_number),
    });
    stored.collect()
}

/// Whether every entry of a call has a message group id, and a deduplication id.
struct FifoIds {
    has_groups: bool,
    has_dedup_ids: bool,
}

impl ValidMessage {
    fn bytes(&self) -> usize {
        message_bytes(&self.message.body, &self.message.attributes)
    }
}

impl FifoIds {
    fn of(entries: &[SendParams]) -> Self {
        Self {
            has_groups: entries.iter().all(|entry| entry.message_group_id.get().is_some()),
            has_dedup_ids: entries
                .iter()
                .all(|entry| entry.message_deduplication_id.get().is_some()),
        }
    }
}

impl SqsCall<'_> {
    pub(super) async fn send_message(
        &self,
        queue: &str,
        params: SendParams,
    ) -> SqsResult<SentMessage> {
        let fifo_ids = FifoIds::of(std::slice::from_ref(&params));
        let ValidMessage { message, checksums } = self.parse_message(params, queue)?;
        self.check_fifo_ids(queue, fifo_ids).await?;

        let sent = self.send(queue, vec![message]).await;
        if sent.as_ref().is_err_and(is_too_large) {
            return Err(too_long(self.read_attributes(queue).await?.max_message_bytes()));
        }

        let stored = sent?.pop().ok_or_else(|| ServiceError::unknown("the send returned no id"))?;
        Ok(SentMessage { checksums, stored })
    }

    pub(super) async fn send_message_batch(
        &self,
        queue: &str,
        params: Batch<SendParams>,
    ) -> SqsResult<BatchResult<SentMessage>> {
        let mut entries = params.entries.unwrap_or_default();
        let ids = EntryIds::take(&mut entries, self.action, |entry| &mut entry.id)?;
        let fifo_ids = FifoIds::of(&entries);

        let mut entries: Vec<_> =
            entries.into_iter().map(|entry| self.parse_message(entry, queue)).collect();
        let bytes = entries.iter().flatten().map(ValidMessage::bytes).sum();
        check_batch_bytes(bytes, MAX_MESSAGE_BYTES)?;
        // For a batch, AWS reports a missing group id as an invalid value.
        self.check_fifo_ids(queue, fifo_ids).await.map_err(|error| match error.kind {
            SqsErrorKind::MissingParameter => SqsError::invalid(error.message),
            _ => error,
        })?;

        let mut sent = self.send_entries(queue, &entries).await;

        // One message that is too large fails the whole send. Only then is the queue's size limit
        // read, to mark such entries as failed and send the others again. The read also reports a
        // missing queue if no entry is valid.
        if sent.as_ref().is_err_and(is_too_large) || entries.iter().all(Result::is_err) {
            let max_bytes = self.read_attributes(queue).await?.max_message_bytes();
            for entry in &mut entries {
                if entry.as_ref().is_ok_and(|message| message.bytes() > max_bytes as usize) {
                    *entry = Err(SqsError::invalid(format!(
                        "One or more parameters cannot be validated. Reason: Message must be \
                         shorter than {max_bytes} bytes."
                    )));
                }
            }
            sent = self.send_entries(queue, &entries).await;
        }

        let results = merge_results(entries, sent?, |valid: ValidMessage, stored| {
            Ok(SentMessage { checksums: valid.checksums, stored })
        });
        Ok(ids.result(results))
    }

    /// Sends the valid entries.
    async fn send_entries(
        &self,
        queue: &str,
        entries: &[SqsResult<ValidMessage>],
    ) -> ServiceResult<Vec<StoredMessage>> {
        if entries.iter().all(Result::is_err) {
            return Ok(Vec::new());
        }

        let messages = entries.iter().flatten().map(|valid| valid.message.clone()).collect();
        self.send(queue, messages).await
    }

    /// Stores all messages or none.
    fn send(
        &self,
        queue: &str,
        messages: Vec<NewMessage>,
    ) -> impl Future<Output = ServiceResult<Vec<StoredMessage>>> {
        let idempotency_key = self.key_of_send();
        let request = SendRequest { request: None, queue: queue.into(), messages, idempotency_key };
        self.call(request).map_ok(|SendReply { message_ids, sequences, .. }| {
            stored_messages(message_ids, &sequences)
        })
    }

    /// Each message of a FIFO queue needs a group, and a deduplication id unless the queue derives
    /// it from the body.
    async fn check_fifo_ids(&self, queue: &str, ids: FifoIds) -> SqsResult<()> {
        if !is_fifo(queue) {
            return Ok(());
        }

        if !ids.has_groups {
            return Err(SqsError::missing("MessageGroupId"));
        }

        if ids.has_dedup_ids || has_content_deduplication(&self.read_attributes(queue).await?) {
            return Ok(());
        }
        Err(SqsError::invalid(
            "The queue should either have ContentBasedDeduplication enabled or \
             MessageDeduplicationId provided explicitly",
        ))
    }

    /// The message header that stores a trace: the `given` one of the message, or else that of the
    /// request.
    pub(super) fn trace_header(
        &self,
        given: Option<String>,
    ) -> SqsResult<Option<(String, String)>> {
        let trace = given.unwrap_or_else(|| header(self.parts, "x-amzn-trace-id").to_owned());
        if trace.is_empty() {
            return Ok(None);
        }

        if trace.len() > tercet_queue_core::limits::MAX_HEADER_VALUE_BYTES {
            return Err(SqsError::invalid_value(TRACE_HEADER, trace, "It is too long."));
        }
        Ok(Some((TRACE_HEADER.to_owned(), trace)))
    }

    fn parse_message(&self, params: SendParams, queue: &str) -> SqsResult<ValidMessage> {
        let body = parse_body(params.message_body.into_string())?;
        let reason = "DelaySeconds must be >= 0 and <= 900.";
        let delay_s = params.delay_seconds.within("DelaySeconds", 0..=MAX_DELAY_S, reason)?;
        let attributes = parse_attributes(params.message_attributes)?;
        self.check_controls(&attributes, is_fifo(queue))?;
        let trace = parse_trace_header(params.message_system_attributes)?;
        let group =
            parse_token(&params.message_group_id, "MessageGroupId")?.unwrap_or_default().to_owned();
        let dedup_id = parse_token(&params.message_deduplication_id, "MessageDeduplicationId")?;

        let checksums = Checksums {
            body: body_md5(&body),
            attributes: attributes_md5(&attributes),
            system_attributes: attributes_md5(trace.as_slice()),
        };

        let mut message = NewMessage { body, attributes, ..NewMessage::default() };
        let trace = trace.map(|trace| String::from_utf8_lossy(&trace.value).into_owned());
        message.headers.extend(self.trace_header(trace)?);

        let wrong_type = "The request include parameter that is not valid for this queue type.";
        if is_fifo(queue) {
            if let Some(delay_s @ 1..) = delay_s {
                return Err(SqsError::invalid_value("DelaySeconds", delay_s, wrong_type));
            }
            message.dedup_id = match dedup_id {
                Some(id) => id.to_owned(),
                None => const_hex::encode(Sha256::digest(&message.body)),
            };
            message.group = group;
        } else {
            if let Some(id) = dedup_id {
                return Err(SqsError::invalid_value("MessageDeduplicationId", id, wrong_type));
            }
            message.delay_ms = delay_s.map(|delay_s| u64::from(delay_s) * 1_000);
            // In a standard queue, the group id selects the tenant for fair delivery, not an order.
            message.tenant = group;
        }
        Ok(ValidMessage { message, checksums })
    }

    /// Checks the attributes `tercet.*`. The service does so too, but would refuse a whole batch.
    pub(super) fn check_controls(
        &self,
        attributes: &[MessageAttribute],
        is_fifo: bool,
    ) -> SqsResult<()> {
        let controls = MessageControls::parse(attributes, is_fifo).map_err(ServiceError::from)?;

        let deliver_at = controls.deliver_at.0;
        if deliver_at > MAX_DELAY_MS
            && deliver_at - MAX_DELAY_MS > self.service.node().replica().clock().now_ms()
        {
            return Err(SqsError::invalid(format!(
                "the attribute {DELIVER_AT} is more than 400 days ahead"
            )));
        }
        Ok(())
    }
}

fn parse_body(body: String) -> SqsResult<Bytes> {
    match find_invalid_char(&body) {
        None if body.is_empty() => Err(SqsError::missing("MessageBody")),
        None => Ok(body.into()),
        Some(character) => Err(SqsErrorKind::InvalidMessageContents.because(format!(
            "Invalid binary character '#x{:X}' was found in the message body, the set of allowed \
             characters is #x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to \
             #x10FFFF",
            u32::from(character)
        ))),
    }
}

/// Parses a message group id, a deduplication id or a receive attempt id, which have the same
/// rules.
pub(super) fn parse_token<'a>(token: &'a Text, name: &str) -> SqsResult<Option<&'a str>> {
    let Some(token) = token.get() else { return Ok(None) };

    let is_valid =
        (1..=128).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_valid {
        let reason = format!(
            "{name} can only include alphanumeric and punctuation characters. 1 to 128 in \
             length."
        );
        return Err(SqsError::invalid_value(name, token, &reason));
    }
    Ok(Some(token))
}

fn is_too_large(error: &ServiceError) -> bool {
    error.is_refusal(Refusal::BodyTooLarge)
}

pub(super) fn too_long(max_bytes: u32) -> SqsError {
    SqsError::invalid(format!(
        "One or more parameters are invalid. Reason: Message must be shorter than {max_bytes} \
         bytes."
    ))
}
