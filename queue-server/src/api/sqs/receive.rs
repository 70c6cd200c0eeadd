//! SQS's ReceiveMessage. Its visibility timeout is the duration of a lease in the service.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use serde::{Deserialize, Serialize, Serializer, ser};
use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::queue::v1::{Message, ReceiveRequest};
use tercet_proto::sqs::{self, MAX_RECEIVED_MESSAGES, Source};
use tercet_queue_core::NameKind;
use tercet_queue_core::{Refusal, is_fifo};
use tokio::time::{Instant, sleep};

use super::actions::{CALL_TIMEOUT, SqsCall, with_timeout};
use super::errors::SqsResult;
use super::message_attributes::{
    AttributeValue, attribute_values, attributes_md5, body_md5, message_text, select_attributes,
};
use super::params::{Number, Text, texts};
use super::queue_attributes::{MAX_VISIBILITY_S, MAX_WAIT_S};
use super::send::parse_token;
use crate::service::{self, NotificationReader, ServiceError, ServiceResult};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ReceiveParams {
    pub(super) queue_url: Option<String>,
    max_number_of_messages: Number,
    visibility_timeout: Number,
    wait_time_seconds: Number,
    attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    message_attribute_names: Option<Vec<String>>,
    receive_request_attempt_id: Text,
}

impl ReceiveParams {
    pub(super) fn wait_ms(&self) -> SqsResult<Option<u32>> {
        let reason = "Must be >= 0 and <= 20, if provided.";
        let seconds = self.wait_time_seconds.within("WaitTimeSeconds", 0..=MAX_WAIT_S, reason)?;
        Ok(seconds.map(|seconds| seconds * 1_000))
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ReceiveResult {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<ReceivedMessage>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReceivedMessage {
    message_id: String,
    receipt_handle: String,
    #[serde(rename = "MD5OfBody")]
    body_md5: String,
    body: BodyText,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    message_attributes_md5: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<String, AttributeValue>,
}

/// A body that is valid text for SQS. Usually it shares the bytes of the message.
struct BodyText(Bytes);

impl BodyText {
    fn new(body: Bytes) -> Self {
        match message_text(&body) {
            Cow::Borrowed(_) => Self(body),
            Cow::Owned(repaired) => Self(repaired.into()),
        }
    }
}

impl Serialize for BodyText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(str::from_utf8(&self.0).map_err(ser::Error::custom)?)
    }
}

impl SqsCall<'_> {
    /// If the client disconnects, this future is dropped. Leased messages then wait for the retry
    /// of an AWS SDK. For any other client the service puts them back into the queue.
    pub(super) async fn receive_message(
        &self,
        queue: &str,
        params: ReceiveParams,
    ) -> SqsResult<ReceiveResult> {
        let reason = "Must be between 1 and 10, if provided.";
        let max_messages = params
            .max_number_of_messages
            .within("MaxNumberOfMessages", 1..=MAX_RECEIVED_MESSAGES, reason)?
            .unwrap_or(1);
        let lease_ms = parse_visibility_ms(&params.visibility_timeout)?;
        let wait_ms = self.wait_left_ms(queue, params.wait_ms()?);
        let attempt_id = if is_fifo(queue) {
            parse_token(&params.receive_request_attempt_id, "ReceiveRequestAttemptId")?
        } else {
            None
        };

        // A short poll counts as load while it runs. A long poll mostly waits, so it does not.
        let is_short_poll = wait_ms.or_else(|| self.default_wait_ms(queue)) == Some(0);
        let _running = if is_short_poll {
            Some(self.service.count_as_load(self.caller, NameKind::Queue, queue))
        } else {
            None
        };

        // Each attempt builds its own request, which saves the first one a clone.
        let request = || ReceiveRequest {
            request: None,
            queue: queue.to_owned(),
            max_messages,
            wait_ms,
            lease_ms,
            idempotency_key: match attempt_id {
                Some(id) => id.to_owned(),
                None => self.idempotency_key(),
            },
            first_attempt: attempt_id.is_none() && self.is_first_attempt(),
            ..ReceiveRequest::default()
        };

        let received = match self.chaos {
            None => self.receive_with_retries(request).await,
            Some(chaos) => chaos.receive(self, request(), is_short_poll).boxed().await,
        };
        let mut messages = match received {
            // At the limit of messages in flight, a FIFO queue returns none instead of an error.
            Err(error) if is_fifo(queue) && error.is_refusal(Refusal::TooManyLeased) => Vec::new(),
            // A test server was reset during the poll.
            Err(_) if self.service.resets().count() != self.earlier_resets => Vec::new(),
            received => received?,
        };

        if messages.iter().any(|message| message.published.is_some()) {
            let reader = NotificationReader {
                queue,
                region: self.region,
                server_url: Some(self.server_url()),
            };
            service::wrap_in_notifications(self.service, reader, &mut messages).boxed().await?;
        }

        let system_attribute_names =
            [texts(&params.message_system_attribute_names), texts(&params.attribute_names)]
                .concat();
        let attribute_names = texts(&params.message_attribute_names);
        let messages = messages.into_iter().map(|message| {
            self.received_message(queue, message, &system_attribute_names, &attribute_names)
        });
        Ok(ReceiveResult { messages: messages.collect() })
    }

    /// The queue's wait time, if this node knows it.
    pub(super) fn default_wait_ms(&self, queue: &str) -> Option<u32> {
        service::local_default_wait_s(self.service, queue).map(|seconds| seconds * 1_000)
    }

    /// Subtracts the time spent waiting for admission from the wait time. A long poll keeps at
    /// least 1 ms, so that it stays a long poll: at a limit of the queue, a long poll waits, but a
    /// short poll is refused.
    fn wait_left_ms(&self, queue: &str, given_ms: Option<u32>) -> Option<u32> {
        if self.throttled_for.is_zero() {
            return given_ms;
        }

        let wait_ms = given_ms.or_else(|| self.default_wait_ms(queue))?;
        if wait_ms == 0 {
            return Some(0);
        }

        let waited_ms = u32::try_from(self.throttled_for.as_millis()).unwrap_or(u32::MAX);
        Some(wait_ms.saturating_sub(waited_ms).max(1))
    }

    /// Retries a receive that fails, for example during a change of leader. An AWS SDK would retry
    /// by itself, but Celery's workers poll without an SDK and exit on a server error. Without a
    /// key, the messages of a failed attempt become visible again when their leases end.
    pub(super) async fn receive_with_retries(
        &self,
        new_request: impl Fn() -> ReceiveRequest,
    ) -> ServiceResult<Vec<Message>> {
        let mut request = new_request();
        let mut deadline = None;
        loop {
            let wait = Duration::from_millis(request.wait_ms.unwrap_or(MAX_WAIT_MS).into());
            match with_timeout(CALL_TIMEOUT + wait, self.service.call(self.caller, request)).await {
                Ok(reply) => return Ok(reply.messages),
                Err(error @ ServiceError::Refused { .. }) => return Err(error),
                Err(error) => {
                    // The time for retries begins with the first failure.
                    let now = Instant::now();
                    if now >= *deadline.get_or_insert(now + CALL_TIMEOUT) {
                        return Err(error);
                    }
                }
            }

            sleep(RETRY_PAUSE).await;
            request = new_request();
            // Another full wait could exceed the client's timeout. But a long poll must not become
            // a short poll, which a limit would refuse.
            request.wait_ms = Some(request.wait_ms.unwrap_or(1).min(1));
            request.first_attempt = false;
        }
    }

    fn received_message(
        &self,
        queue: &str,
        message: Message,
        system_attribute_names: &[&str],
        attribute_names: &[&str],
    ) -> ReceivedMessage {
        let mut system_attributes = BTreeMap::new();
        if !system_attribute_names.is_empty() {
            let all = sqs::system_attributes(Source { queue, region: self.region }, &message);
            system_attributes
                .extend(all.filter(|(name, _)| is_selected(system_attribute_names, name)));
        }

        let body = BodyText::new(message.body);
        let attributes = select_attributes(message.attributes, attribute_names);
        ReceivedMessage {
            message_id: message.message_id,
            receipt_handle: message.receipt,
            body_md5: body_md5(&body.0),
            body,
            attributes: system_attributes,
            message_attributes_md5: attributes_md5(&attributes),
            message_attributes: attribute_values(attributes),
        }
    }
}

/// Whether a list of system attribute names selects `name`. Celery spells the wildcard "ALL".
fn is_selected(selection: &[&str], name: &str) -> bool {
    selection.iter().any(|selected| ["All", "ALL", name].contains(selected))
}

/// Parses the parameter `VisibilityTimeout`, which is in seconds, into milliseconds.
pub(super) fn parse_visibility_ms(seconds: &Number) -> SqsResult<Option<u64>> {
    let reason = "Must be >= 0 and <= 43200, if provided.";
    let seconds = seconds.within("VisibilityTimeout", 0..=MAX_VISIBILITY_S, reason)?;
    Ok(seconds.map(|seconds| u64::from(seconds) * 1_000))
}
