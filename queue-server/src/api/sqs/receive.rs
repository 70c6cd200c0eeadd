//! SQS's ReceiveMessage. Its visibility timeout is the duration of a lease in the service.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::queue::v1::{Message, ReceiveRequest};
use tercet_queue_core::{Refusal, is_fifo, split_partition_name};
use tokio::time::{Instant, sleep};

use super::actions::{CALL_TIMEOUT, SqsCall, with_timeout};
use super::errors::SqsResult;
use super::ids::{ACCOUNT, ReceiptHandle, message_uuid, sequence_number};
use super::message_attributes::{
    TRACE_HEADER, attributes_md5, attributes_tree, body_md5, message_text, select_attributes,
};
use super::queue_attributes::{MAX_VISIBILITY_S, MAX_WAIT_S};
use super::request::SqsParams;
use super::send::parse_token;
use crate::service::{ServiceError, ServiceResult};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl SqsCall<'_> {
    /// If the client disconnects, this future is dropped, and the service puts any messages that it
    /// has leased back into the queue.
    pub(super) async fn receive_message(&self, queue: &str) -> SqsResult<Value> {
        let params = self.params;
        let reason = "Must be between 1 and 10, if provided.";
        let max_messages = params.number("MaxNumberOfMessages", 1..=10, reason)?.unwrap_or(1);
        let lease_ms = parse_visibility_ms(params)?;
        let reason = "Must be >= 0 and <= 20, if provided.";
        let wait_ms = params.number("WaitTimeSeconds", 0..=MAX_WAIT_S, reason)?.map(|s| s * 1_000);
        let system_attribute_names =
            [params.texts("MessageSystemAttributeNames")?, params.texts("AttributeNames")?]
                .concat();
        let attribute_names = params.texts("MessageAttributeNames")?;
        let attempt_id =
            if is_fifo(queue) { parse_token(params, "ReceiveRequestAttemptId")? } else { None };
        let request = ReceiveRequest {
            request: None,
            queue: queue.to_owned(),
            max_messages,
            wait_ms,
            lease_ms,
            idempotency_key: attempt_id.unwrap_or_default().to_owned(),
        };
        let messages = match self.receive_with_retries(request).await {
            // At the limit of messages in flight, a FIFO queue returns none instead of an error.
            Err(error) if is_fifo(queue) && error == Refusal::TooManyLeased.into() => Vec::new(),
            received => received?,
        };
        let to_json =
            |message| self.message_json(queue, message, &system_attribute_names, &attribute_names);
        Ok(json!({"Messages": messages.into_iter().map(to_json).collect::<Value>()}))
    }

    /// Retries a receive that fails, for example during a change of leader. An AWS SDK would retry
    /// by itself, but Celery's workers poll without an SDK and exit on a server error. If a failed
    /// attempt has leased messages, they become visible again when their leases end.
    async fn receive_with_retries(
        &self,
        mut request: ReceiveRequest,
    ) -> ServiceResult<Vec<Message>> {
        let mut deadline = None;
        loop {
            let wait = Duration::from_millis(request.wait_ms.unwrap_or(MAX_WAIT_MS).into());
            let call = self.service.call(self.caller, request.clone());
            match with_timeout(CALL_TIMEOUT + wait, call).await {
                Ok(reply) => return Ok(reply.messages),
                Err(error @ ServiceError::Refused { .. }) => return Err(error),
                Err(error)
                    if Instant::now() >= *deadline.get_or_insert(Instant::now() + CALL_TIMEOUT) =>
                {
                    return Err(error);
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
            // Another long poll could exceed the client's timeout.
            request.wait_ms = Some(0);
        }
    }

    fn message_json(
        &self,
        queue: &str,
        message: Message,
        system_attribute_names: &[&str],
        attribute_names: &[&str],
    ) -> Value {
        let is_selected = |name: &str| {
            system_attribute_names.iter().any(|selected| ["All", name].contains(selected))
        };
        let system_attributes: Value = self
            .system_attributes(queue, &message)
            .into_iter()
            .filter(|(name, value)| !value.is_empty() && is_selected(name))
            .collect();
        let (body, attributes) = match self.notification(&message) {
            Some(notification) => (notification, Vec::new()),
            None => (
                message_text(&message.body),
                select_attributes(message.attributes, attribute_names),
            ),
        };
        let handle = ReceiptHandle { receipt: message.receipt, message_id: message.id };
        json!({
            "MessageId": message_uuid(message.id),
            "ReceiptHandle": handle.encode(queue),
            "MD5OfBody": body_md5(body.as_bytes()),
            "Body": body,
            "Attributes": system_attributes,
            "MD5OfMessageAttributes": attributes_md5(&attributes),
            "MessageAttributes": attributes_tree(&attributes),
        })
    }

    /// The system attributes of a message. Absent ones have an empty value.
    fn system_attributes(&self, queue: &str, message: &Message) -> Vec<(&'static str, String)> {
        // Only a dead letter has an origin here. Its receive count includes its source queue's.
        let origin = message.origin.as_ref().filter(|origin| !origin.redriven);
        let earlier_receives = origin.map_or(0, |origin| origin.times_received);
        let receives = message.times_received.saturating_add(earlier_receives);
        let source = origin.map(|origin| self.queue_arn(split_partition_name(&origin.queue).0));
        // A standard queue stores `MessageGroupId` as the tenant.
        let group = if message.group.is_empty() { &message.tenant } else { &message.group };
        let mut attributes = vec![
            ("SenderId", ACCOUNT.to_owned()),
            ("SentTimestamp", message.enqueued_ms.to_string()),
            ("ApproximateFirstReceiveTimestamp", message.first_received_ms.to_string()),
            ("ApproximateReceiveCount", receives.to_string()),
            (TRACE_HEADER, message.headers.get(TRACE_HEADER).cloned().unwrap_or_default()),
            ("DeadLetterQueueSourceArn", source.unwrap_or_default()),
            ("MessageGroupId", group.clone()),
        ];
        if is_fifo(queue) {
            let dedup_id =
                if origin.is_some() { message_uuid(message.id) } else { message.dedup_id.clone() };
            attributes.push(("MessageDeduplicationId", dedup_id));
            attributes.push(("SequenceNumber", sequence_number(message.sequence)));
        }
        attributes
    }
}

pub(super) fn parse_visibility_ms(params: SqsParams<'_>) -> SqsResult<Option<u64>> {
    let reason = "Must be >= 0 and <= 43200, if provided.";
    let seconds = params.number("VisibilityTimeout", 0..=MAX_VISIBILITY_S, reason)?;
    Ok(seconds.map(|seconds| u64::from(seconds) * 1_000))
}
