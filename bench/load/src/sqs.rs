//! A client of SQS and SNS that behaves as an AWS SDK behind a load balancer, and costs little
//! enough that the servers are what gets measured.
//!
//! Requests are signed with Signature Version 4. All attempts of a call have the same
//! `amz-sdk-invocation-id`, and each goes to the next node that is ready.

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tercet_tls::Connector;
use tokio::time::sleep;

use crate::http::{self, ConnectionPool, HttpError, HttpResponse};

/// The id and the secret of the key pair that a local cluster without keys accepts.
pub const LOCAL_KEY: (&str, &str) = ("AKIDlocal", "local");
const REGION: &str = "us-east-1";
/// Attempts of one call, as with `AWS_MAX_ATTEMPTS=10`.
const MAX_ATTEMPTS: u32 = 10;
/// The longest pause before the second attempt. It doubles with each attempt.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// Interval and timeout of the readiness checks, as in `docs/operate/load-balancer.md`.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SqsCallError {
    /// No attempt had an effect.
    Refused(String),
    /// An attempt may have had an effect.
    Unknown(String),
}

impl fmt::Display for SqsCallError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => write!(formatter, "refused: {reason}"),
            Self::Unknown(reason) => write!(formatter, "outcome unknown: {reason}"),
        }
    }
}

/// A message in SendMessage or SendMessageBatch.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct OutgoingMessage<'a> {
    /// The body.
    pub message_body: &'a str,
    /// The delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_seconds: Option<u64>,
    /// The message group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group_id: Option<&'a str>,
    /// The deduplication id, in a FIFO queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_deduplication_id: Option<&'a str>,
}

/// A message in the reply to ReceiveMessage.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct IncomingMessage {
    /// The id that the queue assigned.
    pub message_id: String,
    /// Names this delivery in DeleteMessage.
    pub receipt_handle: String,
    /// The body.
    pub body: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveResponse {
    #[serde(default)]
    messages: Vec<IncomingMessage>,
}

/// The parameters of an action on one queue.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct QueueRequest<'a, T> {
    queue_url: &'a str,
    #[serde(flatten)]
    parameters: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveParameters {
    max_number_of_messages: u32,
    wait_time_seconds: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteParameters<'a> {
    receipt_handle: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SendResponse {
    message_id: String,
}

/// The result of a successful entry of DeleteMessageBatch.
#[derive(Deserialize)]
struct DeleteResponse {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BatchParameters<T> {
    entries: Vec<BatchEntry<T>>,
}

/// An entry of a batch, or its result. The id is the index of the entry.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BatchEntry<T> {
    id: String,
    #[serde(flatten)]
    fields: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BatchResponse<T> {
    #[serde(default = "Vec::new")]
    successful: Vec<BatchEntry<T>>,
    #[serde(default)]
    failed: Vec<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AwsService {
    /// The JSON protocol.
    Sqs,
    /// The query protocol.
    Sns,
}

impl AwsService {
    const fn name(self) -> &'static str {
        match self {
            Self::Sqs => "sqs",
            Self::Sns => "sns",
        }
    }
}

/// What all attempts of a call have in common.
struct Invocation<'a> {
    service: AwsService,
    action: &'a str,
    body: &'a str,
    id: u128,
    /// How long the server may wait before it responds.
    wait: Duration,
    /// Counts from 0.
    attempt: u32,
}

struct HttpNode {
    pool: ConnectionPool,
    is_ready: AtomicBool,
}

/// A client of all nodes of a cluster. All tasks of a load share it. Each call in flight has a
/// connection of its own.
pub struct SqsClient {
    connector: Connector,
    nodes: Vec<HttpNode>,
    next_node: AtomicUsize,
    key_id: String,
    secret: String,
    /// The signing key of each service, with the day on which it is valid.
    signing_keys: [Mutex<Option<(String, hmac::Key)>>; 2],
    attempt_timeout: Duration,
}

impl fmt::Debug for SqsClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.pool.address()).collect();
        formatter.debug_struct("SqsClient").field("nodes", &addresses).finish_non_exhaustive()
    }
}

impl SqsClient {
    /// A client of the nodes with these HTTP addresses; there must be at least one. An attempt is
    /// given up after `attempt_timeout` plus the wait of a long poll.
    #[must_use]
    pub fn new(
        addresses: Vec<String>,
        key_id: &str,
        secret: &str,
        attempt_timeout: Duration,
    ) -> Self {
        let node = |address| HttpNode { pool: ConnectionPool::new(address), is_ready: true.into() };
        Self {
            connector: Connector::default(),
            nodes: addresses.into_iter().map(node).collect(),
            next_node: AtomicUsize::new(0),
            key_id: key_id.to_owned(),
            secret: secret.to_owned(),
            signing_keys: Default::default(),
            attempt_timeout,
        }
    }

    /// Opens connections with this connector, which may use TLS. The default is plain HTTP.
    #[must_use]
    pub fn with_connector(self, connector: Connector) -> Self {
        Self { connector, ..self }
    }

    /// Checks `/readyz` of each node until it is dropped. Meanwhile calls avoid nodes that fail it.
    pub async fn watch_readiness(&self) {
        join_all(self.nodes.iter().map(|node| async move {
            loop {
                let is_ready = probe(&self.connector, node.pool.address()).await;
                node.is_ready.store(is_ready, Ordering::Relaxed);
                node.pool.close_idle();
                sleep(READINESS_INTERVAL).await;
            }
        }))
        .await;
    }

    /// Creates a queue, and returns its URL.
    pub async fn create_queue(
        &self,
        name: &str,
        attributes: &Value,
    ) -> Result<String, SqsCallError> {
        let request = json!({"QueueName": name, "Attributes": attributes});
        text_field(&self.call("CreateQueue", &request).await?, "QueueUrl")
    }

    /// Deletes a queue.
    pub async fn delete_queue(&self, url: &str) -> Result<(), SqsCallError> {
        self.call::<IgnoredAny>("DeleteQueue", &json!({"QueueUrl": url})).await.map(drop)
    }

    /// The number of messages in a queue: visible, in flight and delayed.
    pub async fn message_count(&self, url: &str) -> Result<u64, SqsCallError> {
        let names =
            ["", "NotVisible", "Delayed"].map(|end| format!("ApproximateNumberOfMessages{end}"));
        let request = json!({"QueueUrl": url, "AttributeNames": names});
        let reply: Value = self.call("GetQueueAttributes", &request).await?;
        let count = |name: &String| {
            text_field(&reply["Attributes"], name)?.parse::<u64>().map_err(|_| missing(name))
        };
        names.iter().map(count).sum()
    }

    /// Sends a message, and returns its id.
    pub async fn send(
        &self,
        url: &str,
        message: &OutgoingMessage<'_>,
    ) -> Result<String, SqsCallError> {
        let request = QueueRequest { queue_url: url, parameters: message };
        Ok(self.call::<SendResponse>("SendMessage", &request).await?.message_id)
    }

    /// Sends up to ten messages, and returns their ids. Fails unless all are accepted.
    pub async fn send_batch(
        &self,
        url: &str,
        messages: Vec<OutgoingMessage<'_>>,
    ) -> Result<Vec<String>, SqsCallError> {
        let results: Vec<SendResponse> = self.call_batch("SendMessageBatch", url, messages).await?;
        Ok(results.into_iter().map(|result| result.message_id).collect())
    }

    /// Receives with a long poll. Also returns when the successful attempt began: no visibility
    /// timeout of the messages began earlier.
    pub async fn receive(
        &self,
        url: &str,
        max_messages: u32,
        wait: Duration,
    ) -> Result<(Vec<IncomingMessage>, Instant), SqsCallError> {
        let parameters = ReceiveParameters {
            max_number_of_messages: max_messages,
            wait_time_seconds: wait.as_secs(),
        };
        let request = to_json(&QueueRequest { queue_url: url, parameters })?;
        let (body, began) = self.invoke(AwsService::Sqs, "ReceiveMessage", &request, wait).await?;
        Ok((parse_json::<ReceiveResponse>(&body)?.messages, began))
    }

    /// Deletes a message.
    pub async fn delete(&self, url: &str, receipt_handle: &str) -> Result<(), SqsCallError> {
        let request =
            QueueRequest { queue_url: url, parameters: DeleteParameters { receipt_handle } };
        self.call::<IgnoredAny>("DeleteMessage", &request).await.map(drop)
    }

    /// Deletes up to ten messages. Fails unless all are deleted.
    pub async fn delete_batch(
        &self,
        url: &str,
        messages: &[IncomingMessage],
    ) -> Result<(), SqsCallError> {
        let entries = messages
            .iter()
            .map(|message| DeleteParameters { receipt_handle: &message.receipt_handle });
        let entries = entries.collect();
        self.call_batch::<_, DeleteResponse>("DeleteMessageBatch", url, entries).await.map(drop)
    }

    /// Creates a topic, and returns its ARN.
    pub async fn create_topic(&self, name: &str) -> Result<String, SqsCallError> {
        let is_fifo = name.ends_with(".fifo").to_string();
        let parameters = [
            ("Name", name),
            ("Attributes.entry.1.key", "FifoTopic"),
            ("Attributes.entry.1.value", &is_fifo),
        ];
        let xml = self.call_sns("CreateTopic", &parameters).await?;
        let arn = xml.split_once("<TopicArn>").and_then(|(_, rest)| rest.split_once('<'));
        arn.map(|(arn, _)| arn.to_owned()).ok_or_else(|| missing("TopicArn"))
    }

    /// Subscribes the queue of this name to a topic, with raw message delivery. Its filter rejects
    /// the decoys of [`Self::publish`].
    pub async fn subscribe(&self, topic_arn: &str, queue: &str) -> Result<(), SqsCallError> {
        let parameters = [
            ("TopicArn", topic_arn),
            ("Protocol", "sqs"),
            ("Endpoint", &queue_arn(queue)),
            ("Attributes.entry.1.key", "RawMessageDelivery"),
            ("Attributes.entry.1.value", "true"),
            ("Attributes.entry.2.key", "FilterPolicy"),
            ("Attributes.entry.2.value", r#"{"kind": [{"anything-but": "decoy"}]}"#),
        ];
        self.call_sns("Subscribe", &parameters).await.map(drop)
    }

    /// Publishes a message in a batch with a decoy, which no subscriber may get.
    pub async fn publish(
        &self,
        topic_arn: &str,
        message: &OutgoingMessage<'_>,
    ) -> Result<(), SqsCallError> {
        let mut parameters = vec![("TopicArn".to_owned(), topic_arn.to_owned())];
        for (number, kind, body) in [(1, "decoy", "decoy"), (2, "real", message.message_body)] {
            let dedup_id = message.message_deduplication_id.map(|id| format!("{kind}-{id}"));
            let entry = [
                ("Id", Some(kind)),
                ("Message", Some(body)),
                ("MessageGroupId", message.message_group_id),
                ("MessageDeduplicationId", dedup_id.as_deref()),
                ("MessageAttributes.entry.1.Name", Some("kind")),
                ("MessageAttributes.entry.1.Value.DataType", Some("String")),
                ("MessageAttributes.entry.1.Value.StringValue", Some(kind)),
            ];
            let flatten = |(name, value): (&str, Option<&str>)| {
                Some((
                    format!("PublishBatchRequestEntries.member.{number}.{name}"),
                    value?.to_owned(),
                ))
            };
            parameters.extend(entry.into_iter().filter_map(flatten));
        }
        let parameters: Vec<_> =
            parameters.iter().map(|(name, value)| (&**name, &**value)).collect();
        self.call_sns("PublishBatch", &parameters).await.map(drop)
    }

    /// Calls any action of SQS that does not wait.
    pub async fn call<R: DeserializeOwned>(
        &self,
        action: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<R, SqsCallError> {
        parse_json(
            &self.invoke(AwsService::Sqs, action, &to_json(request)?, Duration::ZERO).await?.0,
        )
    }

    /// Makes one attempt of an action that does not wait, at a random node. `body` is encoded JSON.
    pub async fn call_once(&self, action: &str, body: &str) -> Result<HttpResponse, HttpError> {
        let (service, id, wait) = (AwsService::Sqs, rand::random(), Duration::ZERO);
        let node = self.choose_node(rand::random_range(0..self.nodes.len()));
        self.attempt(node, &Invocation { service, action, body, id, wait, attempt: 0 }).await
    }

    /// Returns the results in the order of the entries. If an entry fails, the outcome of the call
    /// is unknown, because the others may have succeeded.
    async fn call_batch<T: Serialize + Sync, R: DeserializeOwned>(
        &self,
        action: &str,
        url: &str,
        entries: Vec<T>,
    ) -> Result<Vec<R>, SqsCallError> {
        let count = entries.len();
        let entry = |(index, fields): (usize, T)| BatchEntry { id: index.to_string(), fields };
        let parameters =
            BatchParameters { entries: entries.into_iter().enumerate().map(entry).collect() };
        let response: BatchResponse<R> =
            self.call(action, &QueueRequest { queue_url: url, parameters }).await?;
        response.in_order(count).map_err(|text| SqsCallError::Unknown(format!("{action}: {text}")))
    }

    /// Calls any action of SNS, and returns the XML of its response.
    pub async fn call_sns(
        &self,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<String, SqsCallError> {
        let mut form = format!("Action={action}&Version=2010-03-31");
        for (name, value) in parameters {
            // Writing to a string cannot fail.
            let _ = write!(form, "&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
        let (xml, _) = self.invoke(AwsService::Sns, action, &form, Duration::ZERO).await?;
        Ok(String::from_utf8_lossy(&xml).into_owned())
    }

    /// Makes attempts until one succeeds. Returns its response and the time at which it began.
    async fn invoke(
        &self,
        service: AwsService,
        action: &str,
        body: &str,
        wait: Duration,
    ) -> Result<(Bytes, Instant), SqsCallError> {
        let id = rand::random();
        let mut index = self.next_node.fetch_add(1, Ordering::Relaxed);
        let (mut may_have_happened, mut reason) = (false, String::new());
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                let longest = MAX_BACKOFF.min(FIRST_BACKOFF * (1 << (attempt - 1)));
                sleep(longest.mul_f64(rand::random())).await;
            }
            let (node, began) = (self.choose_node(index), Instant::now());
            index = index.wrapping_add(1);
            match self.attempt(node, &Invocation { service, action, body, id, wait, attempt }).await
            {
                Ok(HttpResponse { status: 200, body }) => return Ok((body, began)),
                Ok(HttpResponse { status, body }) => {
                    reason = format!("{status} {}", String::from_utf8_lossy(&body));
                    // Status 503 means that the call was not applied.
                    may_have_happened |= status >= 500 && status != 503;
                    if status < 500 && !reason.contains("Throttl") {
                        break;
                    }
                }
                Err(error) => {
                    may_have_happened |= !matches!(error, HttpError::NotSent(_));
                    reason = format!("{}: {error}", node.pool.address());
                }
            }
        }
        let reason = format!("{action}: {reason}");
        Err(if may_have_happened {
            SqsCallError::Unknown(reason)
        } else {
            SqsCallError::Refused(reason)
        })
    }

    /// Consecutive indexes select the ready nodes in turn, or all nodes if none is ready.
    fn choose_node(&self, index: usize) -> &HttpNode {
        let ready = || self.nodes.iter().filter(|node| node.is_ready.load(Ordering::Relaxed));
        let chosen = ready().nth(index % ready().count().max(1));
        chosen.unwrap_or(&self.nodes[index % self.nodes.len()])
    }

    async fn attempt(
        &self,
        node: &HttpNode,
        call: &Invocation<'_>,
    ) -> Result<HttpResponse, HttpError> {
        let request = self.signed_request(node.pool.address(), call, SystemTime::now());
        node.pool.call(&self.connector, &request, self.attempt_timeout, call.wait).await
    }

    fn signed_request(&self, host: &str, call: &Invocation<'_>, now: SystemTime) -> String {
        let Invocation { service, action, body, id, .. } = *call;
        let time = humantime::format_rfc3339_seconds(now).to_string().replace(['-', ':'], "");
        let (signed, headers) = match service {
            AwsService::Sqs => (
                "content-type;host;x-amz-date;x-amz-target",
                format!(
                    "content-type:application/x-amz-json-1.0\nhost:{host}\nx-amz-date:{time}\n\
                     x-amz-target:AmazonSQS.{action}\n"
                ),
            ),
            AwsService::Sns => (
                "content-type;host;x-amz-date",
                format!(
                    "content-type:application/x-www-form-urlencoded\nhost:{host}\n\
                     x-amz-date:{time}\n"
                ),
            ),
        };
        let day = &time[.."yyyymmdd".len()];
        let scope = format!("{day}/{REGION}/{}/aws4_request", service.name());
        let canonical = sha256(&format!("POST\n/\n\n{headers}\n{signed}\n{}", sha256(body)));
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{canonical}");
        let signature = hex(hmac::sign(&self.signing_key(service, day), text.as_bytes()).as_ref());
        format!(
            "POST / HTTP/1.1\r\n{}amz-sdk-invocation-id: {id:032x}\r\namz-sdk-request: attempt={}\r\n\
             authorization: AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={signed}, \
             Signature={signature}\r\ncontent-length: {}\r\n\r\n{body}",
            headers.replace('\n', "\r\n"),
            call.attempt + 1,
            self.key_id,
            body.len()
        )
    }

    fn signing_key(&self, service: AwsService, day: &str) -> hmac::Key {
        let mut cached = self.signing_keys[service as usize].lock();
        if let Some((_, key)) = cached.as_ref().filter(|(valid_on, _)| valid_on == day) {
            return key.clone();
        }
        let mut key = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{}", self.secret).as_bytes());
        for part in [day, REGION, service.name(), "aws4_request"] {
            key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        *cached = Some((day.to_owned(), key.clone()));
        key
    }
}

impl<T> BatchResponse<T> {
    fn in_order(mut self, count: usize) -> Result<Vec<T>, String> {
        let index = |entry: &BatchEntry<T>| entry.id.parse::<usize>().ok();
        self.successful.sort_by_key(index);
        if !self.successful.iter().map(index).eq((0..count).map(Some)) {
            return Err(format!("not all entries succeeded: {}", Value::from(self.failed)));
        }
        Ok(self.successful.into_iter().map(|entry| entry.fields).collect())
    }
}

/// The ARN of the queue of this name.
#[must_use]
pub fn queue_arn(name: &str) -> String {
    format!("arn:aws:sqs:{REGION}:000000000000:{name}")
}

/// Whether the node with this HTTP address passes its readiness probe.
pub async fn is_ready(address: &str) -> bool {
    probe(&Connector::default(), address).await
}

async fn probe(connector: &Connector, address: &str) -> bool {
    let response = http::get(connector, address, "/readyz", READINESS_INTERVAL).await;
    response.is_ok_and(|response| response.status == 200)
}

fn to_json(request: &impl Serialize) -> Result<String, SqsCallError> {
    serde_json::to_string(request).map_err(|error| SqsCallError::Refused(error.to_string()))
}

fn parse_json<R: DeserializeOwned>(body: &[u8]) -> Result<R, SqsCallError> {
    // A result without fields may have no body, as at ElasticMQ.
    let body = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| SqsCallError::Unknown(error.to_string()))
}

fn text_field(reply: &Value, name: &str) -> Result<String, SqsCallError> {
    reply[name].as_str().map(str::to_owned).ok_or_else(|| missing(name))
}

fn missing(name: &str) -> SqsCallError {
    SqsCallError::Unknown(format!("the response has no valid {name}"))
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// The node and the invocation id of each attempt.
    type Attempts = Arc<Mutex<Vec<(usize, String)>>>;

    /// Two nodes that respond with these statuses in turn. Status 0 closes the connection instead.
    async fn nodes(statuses: &[u16]) -> (SqsClient, Attempts) {
        let statuses = Arc::new(Mutex::new(VecDeque::from(statuses.to_vec())));
        let (attempts, mut addresses) = (Attempts::default(), Vec::new());
        for node in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            addresses.push(listener.local_addr().expect("its address").to_string());
            let (statuses, attempts) = (Arc::clone(&statuses), Arc::clone(&attempts));
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let mut request = Vec::with_capacity(4096);
                    stream.read_buf(&mut request).await.expect("a request");
                    let request = String::from_utf8_lossy(&request).into_owned();
                    let id = request.lines().find(|line| line.starts_with("amz-sdk-invocation"));
                    attempts.lock().push((node, id.expect("an id").to_owned()));
                    let status = statuses.lock().pop_front().expect("no further attempt");
                    let response = format!(
                        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{{}}"
                    );
                    if status != 0 {
                        stream.write_all(response.as_bytes()).await.expect("it is sent");
                    }
                }
            });
        }
        (SqsClient::new(addresses, "id", "secret", Duration::from_secs(60)), attempts)
    }

    #[tokio::test]
    async fn attempts_keep_their_id_change_the_node_and_decide_the_outcome() {
        let table: [(&[u16], &str); 5] = [
            (&[500, 0, 503, 200], "ok"),
            (&[400], "refused"),
            (&[503, 400], "refused"),
            (&[500, 400], "unknown"),
            (&[0, 503, 400], "unknown"),
        ];
        for (statuses, expected) in table {
            let (client, attempts) = nodes(statuses).await;
            let outcome = match client.delete("url", "handle").await {
                Ok(()) => "ok",
                Err(SqsCallError::Refused(_)) => "refused",
                Err(SqsCallError::Unknown(_)) => "unknown",
            };
            let attempts = attempts.lock();
            assert_eq!((outcome, attempts.len()), (expected, statuses.len()), "{statuses:?}");
            assert!(attempts.windows(2).all(|two| two[0].0 != two[1].0 && two[0].1 == two[1].1));
        }
    }

    #[test]
    fn batch_succeeds_only_with_a_result_for_each_entry() {
        let sent = |id: &str| json!({"Id": id, "MessageId": format!("m{id}")});
        let table = [
            (json!({"Successful": [sent("1"), sent("0")]}), Some("m0 m1")),
            (json!({"Successful": [sent("0")], "Failed": [{"Id": "1"}]}), None),
            (json!({"Successful": [sent("0"), sent("0")]}), None),
            (json!({}), None),
        ];
        for (json, expected) in table {
            let response = BatchResponse::<SendResponse>::deserialize(&json).expect("a response");
            let ids = response.in_order(2).map(|results| {
                results.into_iter().map(|result| result.message_id).collect::<Vec<_>>().join(" ")
            });
            assert_eq!(ids.ok().as_deref(), expected, "{json}");
        }
    }

    #[tokio::test]
    async fn node_that_is_not_ready_gets_no_calls_and_each_call_has_a_new_id() {
        let (client, attempts) = nodes(&[200, 200]).await;
        client.nodes[0].is_ready.store(false, Ordering::Relaxed);
        for _ in 0..2 {
            client.delete("url", "handle").await.expect("it succeeds");
        }
        let attempts = attempts.lock();
        assert!(attempts.iter().all(|(node, _)| *node == 1) && attempts[0].1 != attempts[1].1);
    }
}
