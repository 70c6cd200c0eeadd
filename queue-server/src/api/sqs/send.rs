//! SQS's SendMessage and SendMessageBatch. The valid entries of a batch become one send of the
//! service.

use bytes::Bytes;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tercet_proto::queue::v1::{NewMessage, SendRequest};
use tercet_queue_core::{Refusal, is_fifo};

use super::actions::SqsCall;
use super::batch::{SqsBatch, check_batch_bytes, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::ids::{message_uuid, sequence_number};
use super::message_attributes::{
    TRACE_HEADER, attributes_md5, body_md5, message_bytes, parse_attributes, parse_trace_header,
};
use super::queue_attributes::{MAX_DELAY_S, MAX_MESSAGE_BYTES, has_content_deduplication};
use super::request::SqsParams;
use super::response::is_xml_char;
use crate::service::{ServiceError, ServiceRefusal, ServiceResult};

/// A valid message, and the checksums for its result.
#[derive(Clone)]
struct ValidMessage {
    message: NewMessage,
    result: Value,
}

impl ValidMessage {
    fn bytes(&self) -> usize {
        message_bytes(&self.message.body, &self.message.attributes)
    }
}

impl SqsCall<'_> {
    pub(super) async fn send_message(&self, queue: &str) -> SqsResult<Value> {
        let message = self.parse_message(self.params, queue)?;
        self.check_fifo_ids(queue, &[self.params]).await?;
        let sent = self.send(queue, vec![message], self.idempotency_key.to_owned()).await;
        if sent.as_ref().is_err_and(is_too_large) {
            return Err(too_long(self.read_attributes(queue).await?.max_message_bytes()));
        }
        sent?.pop().ok_or_else(|| ServiceError::unknown("the send returned no id").into())
    }

    pub(super) async fn send_message_batch(&self, queue: &str) -> SqsResult<Value> {
        let batch = SqsBatch::parse(self.params, "SendMessageBatch")?;
        let mut entries: Vec<_> =
            batch.entries.iter().map(|entry| self.parse_message(*entry, queue)).collect();
        let bytes = entries.iter().flatten().map(ValidMessage::bytes).sum();
        check_batch_bytes(bytes, MAX_MESSAGE_BYTES)?;
        self.check_fifo_ids(queue, &batch.entries).await.map_err(|error| match error.kind {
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
        Ok(batch.result(merge_results(entries, sent?.into_iter().map(Ok))))
    }

    /// Sends the valid entries.
    async fn send_entries(
        &self,
        queue: &str,
        entries: &[SqsResult<ValidMessage>],
    ) -> ServiceResult<Vec<Value>> {
        let messages: Vec<ValidMessage> = entries.iter().flatten().cloned().collect();
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        match self.send(queue, messages.clone(), self.idempotency_key.to_owned()).await {
            Err(error) if error.is(ServiceRefusal::SeveralPartitions) => {}
            sent => return sent,
        }
        // The messages belong to several partitions, so they are sent one by one, without an
        // idempotency key. This happens only in FIFO queues, where deduplication ids make a retry
        // safe.
        let mut results = Vec::new();
        for message in messages {
            let sent = self.send(queue, vec![message], String::new()).await;
            results.extend(sent.map_err(ServiceError::after_change)?);
        }
        Ok(results)
    }

    /// Stores all messages or none, and returns the result of each.
    async fn send(
        &self,
        queue: &str,
        messages: Vec<ValidMessage>,
        idempotency_key: String,
    ) -> ServiceResult<Vec<Value>> {
        let (messages, mut results): (Vec<_>, Vec<_>) =
            messages.into_iter().map(|valid| (valid.message, valid.result)).unzip();
        let request = SendRequest { request: None, queue: queue.into(), messages, idempotency_key };
        let reply = self.call(request).await?;
        results.truncate(reply.ids.len());
        for (result, id) in results.iter_mut().zip(reply.ids) {
            result["MessageId"] = message_uuid(id).into();
        }
        for (result, sequence) in results.iter_mut().zip(reply.sequences) {
            result["SequenceNumber"] = sequence_number(sequence).into();
        }
        Ok(results)
    }

    /// Each message of a FIFO queue needs a group, and a deduplication id unless the queue derives
    /// it from the body.
    async fn check_fifo_ids(&self, queue: &str, entries: &[SqsParams<'_>]) -> SqsResult<()> {
        if !is_fifo(queue) {
            return Ok(());
        }
        let all_have = |name: &str| entries.iter().all(|entry| entry.has(name));
        if !all_have("MessageGroupId") {
            return Err(SqsError::missing("MessageGroupId"));
        }
        if all_have("MessageDeduplicationId")
            || has_content_deduplication(&self.read_attributes(queue).await?)
        {
            return Ok(());
        }
        Err(SqsError::invalid(
            "The queue should either have ContentBasedDeduplication enabled or \
             MessageDeduplicationId provided explicitly",
        ))
    }

    fn parse_message(&self, params: SqsParams<'_>, queue: &str) -> SqsResult<ValidMessage> {
        let body = parse_body(params, "MessageBody")?;
        let reason = "DelaySeconds must be >= 0 and <= 900.";
        let delay_s = params.number("DelaySeconds", 0..=MAX_DELAY_S, reason)?;
        let attributes = parse_attributes(params)?;
        let trace = parse_trace_header(params)?;
        let group = parse_token(params, "MessageGroupId")?.unwrap_or_default().to_owned();
        let dedup_id = parse_token(params, "MessageDeduplicationId")?;
        let result = json!({
            "MD5OfMessageBody": body_md5(&body),
            "MD5OfMessageAttributes": attributes_md5(&attributes),
            "MD5OfMessageSystemAttributes": attributes_md5(trace.as_slice()),
        });
        let mut message = NewMessage { body, attributes, ..NewMessage::default() };
        let trace = trace.map(|trace| String::from_utf8_lossy(&trace.value).into_owned());
        let trace = trace.unwrap_or_else(|| self.trace_header.to_owned());
        if trace.len() > tercet_queue_core::limits::MAX_HEADER_VALUE_BYTES {
            return Err(SqsError::invalid_value(TRACE_HEADER, trace, "It is too long."));
        }
        if !trace.is_empty() {
            message.headers.insert(TRACE_HEADER.to_owned(), trace);
        }
        let wrong_type = "The request include parameter that is not valid for this queue type.";
        if is_fifo(queue) {
            if let Some(delay_s @ 1..) = delay_s {
                return Err(SqsError::invalid_value("DelaySeconds", delay_s, wrong_type));
            }
            let content_hash = || format!("{:x}", Sha256::digest(&message.body));
            message.dedup_id = dedup_id.map_or_else(content_hash, str::to_owned);
            message.group = group;
        } else {
            if let Some(id) = dedup_id {
                return Err(SqsError::invalid_value("MessageDeduplicationId", id, wrong_type));
            }
            message.delay_ms = delay_s.map(|delay_s| u64::from(delay_s) * 1_000);
            // In a standard queue, the group id selects the tenant for fair delivery, not an order.
            message.tenant = group;
        }
        Ok(ValidMessage { message, result })
    }
}

pub(super) fn parse_body(params: SqsParams<'_>, name: &str) -> SqsResult<Bytes> {
    let body = params.required(name)?;
    match body.chars().find(|character| !is_xml_char(*character)) {
        None => Ok(Bytes::copy_from_slice(body.as_bytes())),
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
pub(super) fn parse_token<'a>(params: SqsParams<'a>, name: &str) -> SqsResult<Option<&'a str>> {
    let is_valid = |token: &str| {
        (1..=128).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match params.text(name)? {
        Some(token) if !is_valid(token) => Err(SqsError::invalid_value(
            name,
            token,
            &format!(
                "{name} can only include alphanumeric and punctuation characters. 1 to 128 in \
                 length."
            ),
        )),
        token => Ok(token),
    }
}

fn is_too_large(error: &ServiceError) -> bool {
    *error == Refusal::BodyTooLarge.into()
}

pub(super) fn too_long(max_bytes: u32) -> SqsError {
    SqsError::invalid(format!(
        "One or more parameters are invalid. Reason: Message must be shorter than {max_bytes} \
         bytes."
    ))
}
