//! Gives a received message from a topic the form in which SNS delivers it to a queue.
//!
//! A signature costs as much as ten deliveries. So only the leader of the topic signs, right after
//! the publish, and the nodes that answer receives fetch the result.
//!
//! ```text
//!  publish ─> leader of the topic: signs ahead ─> its cache <─ fetch ─ a node's cache <─ receive
//! ```
//! Every node would make the same signature. So a node that does not get it in time signs by
//! itself.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tercet_proto::limits::MAX_REPLY_BYTES;
use tercet_proto::queue::v1::{ContentFormat, Message};
use tercet_proto::sqs::sequence_number;
use tercet_queue_core::limits::MAX_MESSAGE_BYTES_UPPER_BOUND;
use tercet_queue_core::{Publication, TopicAttributes};
use tokio::time::timeout;

use crate::service::convert;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::state::QueueService;
use crate::sns::{
    DEFAULT_REGION, SUBJECT, SignatureInput, SnsNotification, message_uuid, topic_arn,
};

/// How long a receive waits for the leader of a topic. Its leases run meanwhile.
const FETCH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks the leader of a topic for a signature, which is the reply. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct SignRequest {
    #[prost(string, tag = "1")]
    pub(in crate::service) topic: String,
    /// The file name of the key's certificate.
    #[prost(string, tag = "2")]
    certificate: String,
    #[prost(bytes = "bytes", tag = "3")]
    hash: Bytes,
}

/// Whether the notification of `message` fits into a reply.
pub(in crate::service) fn fits_into_notification(message: &Publication) -> bool {
    // The other fields, the headers, and what Base64 adds to binary attributes.
    const OTHER_BYTES: usize = 512 * 1024;

    let mut bodies = message.protocol_bodies.values().chain([&message.body]);
    // A body above the limit is refused for that reason.
    bodies.all(|body| {
        body.len() > MAX_MESSAGE_BYTES_UPPER_BOUND as usize
            || max_json_bytes(body) <= MAX_REPLY_BYTES - OTHER_BYTES
    })
}

/// The most that `body` takes in a JSON string. Invalid UTF-8 becomes U+FFFD.
fn max_json_bytes(body: &[u8]) -> usize {
    let sizes = body.iter().map(|byte| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        ..0x20 => 6,
        0x20..0x80 => 1,
        0x80.. => 3,
    });
    sizes.sum()
}

/// The consumer for whom a notification is written.
pub(crate) struct NotificationReader<'a> {
    /// The queue from which it receives. Its team pays for a signature that this node has to make.
    pub(crate) queue: &'a str,
    pub(crate) region: &'a str,
    /// The URL of the server as the consumer knows it.
    pub(crate) server_url: Option<String>,
}

/// Replaces the body and the attributes of each message by its notification, if it comes from a
/// subscription with that format.
pub(crate) async fn wrap_in_notifications(
    service: &QueueService,
    reader: NotificationReader<'_>,
    messages: &mut [Message],
) -> ServiceResult<()> {
    let wrapped = messages.iter_mut().map(|message| wrap(service, &reader, message));
    try_join_all(wrapped).await.map(drop)
}

async fn wrap(
    service: &QueueService,
    reader: &NotificationReader<'_>,
    message: &mut Message,
) -> ServiceResult<()> {
    let Some(published) = message.published.take_if(|it| it.format() == ContentFormat::Sns) else {
        return Ok(());
    };

    let node = service.node();
    let cluster_id = node.cluster_id().unwrap_or_default();
    let sequence = match published.sequence {
        0 => None,
        sequence => Some(sequence_number(sequence)),
    };
    let notification = SnsNotification {
        message_id: message_uuid(cluster_id, message.enqueued_ms, published.id),
        topic_arn: topic_arn(&published.topic_arn, reader.region, &published.topic),
        subject: message.headers.remove(SUBJECT),
        body: std::mem::take(&mut message.body),
        attributes: message.attributes.drain(..).map(convert::message_attribute).collect(),
        published_ms: message.enqueued_ms,
        sequence,
        signature: convert::signature(published.signature()).unwrap_or_default(),
        subscription: published.subscription,
        announces: None,
        cancel_token: None,
        server_url: reader.server_url.clone(),
    };
    if !node.notifier.can_sign(&notification).await {
        return Err(ServiceError::unknown("the node has not got the signing key yet"));
    }

    let signature = match node.notifier.signature_input(&notification) {
        Some(input) => {
            let fetch = fetch_signature(service, published.topic, reader.queue, &input);
            let Some(signature) = node.notifier.fetched_signatures.get_or(&input, fetch).await
            else {
                return Err(ServiceError::unknown("a signature has failed"));
            };
            Some((signature, input))
        }
        None => None,
    };
    message.body = node.notifier.to_json(&notification, signature).into();
    Ok(())
}

/// Fetches a signature from the leader of the topic. It signs at this node instead if the topic is
/// gone, or if its leader is busy or does not answer.
async fn fetch_signature(
    service: &QueueService,
    topic: String,
    queue: &str,
    input: &SignatureInput,
) -> Option<Bytes> {
    let node = service.node();
    let certificate = input.certificate.clone();
    let request = SignRequest { topic, certificate, hash: input.hash.clone() };

    match timeout(FETCH_TIMEOUT, Box::pin(at_leader(service, request))).await {
        // A slice would keep the buffer of the connection in the cache.
        Ok(Ok(signature)) => Some(Bytes::copy_from_slice(&signature)),
        Ok(Err(_)) | Err(_) => node.notifier.sign(&node.quotas.party_of(queue), input).await,
    }
}

pub(in crate::service) async fn sign_in(
    leader: ShardLeader<'_>,
    call: SignRequest,
) -> ServiceResult<Bytes> {
    let node = leader.service.node();
    // A slice would keep the buffer of the connection in the cache.
    let hash = Bytes::copy_from_slice(&call.hash);
    let input = SignatureInput { certificate: call.certificate, hash };

    let signature =
        node.notifier.sign_unless_busy(&node.quotas.party_of(&call.topic), &input).await;
    signature.ok_or_else(|| {
        ServiceError::not_applied("too many signatures wait, or the node lacks the key")
    })
}

/// A message that was just published.
pub(in crate::service) struct PublishedMessage<'a> {
    pub(in crate::service) topic: &'a str,
    pub(in crate::service) attributes: &'a TopicAttributes,
    pub(in crate::service) message: &'a Publication,
    pub(in crate::service) id: u64,
    pub(in crate::service) sent_ms: u64,
}

/// Starts to make the signature that the consumers of a message will need.
pub(in crate::service) fn sign_ahead(service: &QueueService, published: &PublishedMessage<'_>) {
    let PublishedMessage { topic, attributes, message, id, sent_ms } = *published;
    let node = service.node();
    let subject = message.headers.iter().find(|header| header.name == SUBJECT);
    let body = message.body_for("sqs");

    let notification = SnsNotification {
        message_id: message_uuid(node.cluster_id().unwrap_or_default(), sent_ms, id),
        topic_arn: topic_arn(&attributes.arn, DEFAULT_REGION, topic),
        subject: subject.map(|header| header.value.clone()),
        body: body.slice(..body.len().saturating_sub(message.attribute_bytes as usize)),
        published_ms: sent_ms,
        signature: attributes.signature,
        ..SnsNotification::default()
    };
    node.notifier.sign_ahead(node.quotas.party_of(topic), &notification);
}
