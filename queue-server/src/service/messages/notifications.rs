//! Gives a received message from a topic the form in which SNS delivers it to a queue.

use tercet_proto::queue::v1::{ContentFormat, Message};
use tercet_proto::sqs::sequence_number;

use crate::service::convert;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::state::QueueService;
use crate::sns::{SUBJECT, SnsNotification, message_uuid, topic_arn};

/// The consumer for whom a notification is written.
pub(crate) struct NotificationReader<'a> {
    /// The queue from which it receives. Its team pays for the signature.
    pub(crate) queue: &'a str,
    pub(crate) region: &'a str,
    /// The URL of the server as the consumer knows it.
    pub(crate) server_url: Option<String>,
}

/// Replaces the body and the attributes of a message by its notification, if it comes from a
/// subscription with that format.
pub(crate) async fn wrap_in_notification(
    service: &QueueService,
    reader: NotificationReader<'_>,
    message: &mut Message,
) -> ServiceResult<()> {
    let Some(published) = message.published.take_if(|it| it.format() == ContentFormat::Sns) else {
        return Ok(());
    };
    let node = service.node();
    let cluster_id = node.cluster_id().unwrap_or_default();
    let notification = SnsNotification {
        message_id: message_uuid(cluster_id, message.enqueued_ms, published.id),
        topic_arn: topic_arn(&published.topic_arn, reader.region, &published.topic),
        subject: message.headers.remove(SUBJECT),
        body: std::mem::take(&mut message.body),
        attributes: message.attributes.drain(..).map(convert::message_attribute).collect(),
        published_ms: message.enqueued_ms,
        sequence: (published.sequence > 0).then(|| sequence_number(published.sequence)),
        signature: convert::signature(published.signature()).unwrap_or_default(),
        subscription: published.subscription,
        announces: None,
        cancel_token: None,
        server_url: reader.server_url,
    };
    let written = node.notifier.write(&node.quotas.party_of(reader.queue), notification).await;
    message.body = written.ok_or_else(|| ServiceError::unknown("a signature has failed"))?.into();
    Ok(())
}
