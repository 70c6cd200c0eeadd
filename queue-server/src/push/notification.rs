//! The headers and the body of the POST to a subscriber, in the formats of CMQ and of SNS.
//!
//! Each has two formats: the bare message body, and a JSON envelope around it.
//!
//! Values from the publisher are validated before they become headers.

use bytes::Bytes;
use http::HeaderValue;
use serde::Serialize;
use tercet_queue_core::Header;

use super::signature::{secret_for, signatures};
use crate::sns::SnsNotification;

/// CMQ's account id. A cluster has no accounts.
const TOPIC_OWNER: u64 = 0;

/// The user agents, which subscribers may check.
const CMQ_USER_AGENT: &str = "Qcloud Notification Service Agent";
const SNS_USER_AGENT: &str = "Amazon Simple Notification Service Agent";

/// What is posted.
#[derive(Debug, Default)]
pub(super) struct Post {
    pub(super) headers: Vec<(&'static str, Vec<u8>)>,
    pub(super) body: Bytes,
}

/// The headers of a push in a format of SNS.
pub(super) fn sns_headers(
    notification: &SnsNotification,
    is_raw: bool,
    content_type: String,
) -> Vec<(&'static str, Vec<u8>)> {
    let mut headers = vec![
        ("content-type", content_type.into()),
        ("user-agent", SNS_USER_AGENT.into()),
        ("x-amz-sns-message-type", notification.kind().into()),
        ("x-amz-sns-message-id", notification.message_id.clone().into()),
        ("x-amz-sns-topic-arn", notification.topic_arn.clone().into()),
    ];

    if notification.kind() != "SubscriptionConfirmation" {
        headers.push(("x-amz-sns-subscription-arn", notification.subscription_arn().into()));
    }
    if is_raw {
        headers.push(("x-amz-sns-rawdelivery", "true".into()));
    }
    headers
}

/// One message for one subscriber, in a format of CMQ.
#[derive(Clone, Debug)]
pub(super) struct Notification {
    pub(super) topic: String,
    pub(super) subscription: String,
    /// The message id that was returned to the publisher.
    pub(super) message_id: u64,
    pub(super) tags: Vec<String>,
    pub(super) headers: Vec<Header>,
    /// Milliseconds since the Unix epoch.
    pub(super) published_ms: u64,
    pub(super) body: Bytes,
    /// Whether the body is sent without the JSON envelope.
    pub(super) is_simplified: bool,
}

#[derive(Serialize)]
struct Envelope<'a> {
    #[serde(rename = "TopicOwner")]
    topic_owner: u64,
    #[serde(rename = "topicName")]
    topic: &'a str,
    #[serde(rename = "subscriptionName")]
    subscription: &'a str,
    #[serde(rename = "msgId")]
    message_id: String,
    #[serde(rename = "msgBody")]
    body: std::borrow::Cow<'a, str>,
    /// Seconds since the Unix epoch.
    #[serde(rename = "publishTime")]
    published_s: u64,
}

impl Notification {
    /// Those of the `stored` secrets that may sign this message.
    pub(super) fn usable_secrets(&self, stored: &[String]) -> Vec<String> {
        let id = self.webhook_id();
        let signature = self.header("publisher-signature").unwrap_or_default();
        let usable = stored.iter().filter_map(|it| secret_for(it, &id, &self.body, signature));
        usable.map(str::to_owned).collect()
    }

    /// The POST at this time, signed with `secrets`.
    pub(super) fn to_post(&self, secrets: &[String], now_s: u64) -> Post {
        let id = self.message_id.to_string();
        let webhook_id = self.webhook_id();
        let body = self.content();

        let mut headers = vec![
            ("content-type", self.content_type().as_bytes().to_vec()),
            ("user-agent", CMQ_USER_AGENT.into()),
            ("x-cmq-request-id", id.clone().into()),
            ("x-cmq-message-id", id.into()),
            ("webhook-signature", signatures(secrets, &webhook_id, now_s, &body).into()),
            ("webhook-id", webhook_id.into()),
            ("webhook-timestamp", now_s.to_string().into()),
        ];
        if let Some(tags) = self.tag_header() {
            headers.push(("x-cmq-message-tag", tags.as_bytes().to_vec()));
        }

        Post { headers, body }
    }

    /// The content that is posted. In JSON, invalid UTF-8 is replaced; SIMPLIFIED keeps all bytes.
    fn content(&self) -> Bytes {
        if self.is_simplified {
            return self.body.clone();
        }

        let envelope = Envelope {
            topic_owner: TOPIC_OWNER,
            topic: &self.topic,
            subscription: &self.subscription,
            message_id: self.message_id.to_string(),
            body: String::from_utf8_lossy(&self.body),
            published_s: self.published_ms / 1_000,
        };
        // Serializing strings and numbers cannot fail.
        serde_json::to_vec(&envelope).map(Bytes::from).unwrap_or_default()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        header.map(|header| header.value.as_str())
    }

    /// The id by which a subscriber recognizes a repeat. A publisher that may publish an event
    /// twice sets its own. That id must not contain the dot, which separates the parts that are
    /// signed.
    fn webhook_id(&self) -> String {
        match self.header("webhook-id") {
            Some(id) if is_valid_webhook_id(id) => id.to_owned(),
            _ => self.message_id.to_string(),
        }
    }

    /// The publisher's type for a bare body, and otherwise the one that CMQ sends.
    fn content_type(&self) -> HeaderValue {
        if self.is_simplified
            && let Some(published) = self.header("content-type")
            && let Ok(content_type) = HeaderValue::from_str(published)
        {
            return content_type;
        }
        HeaderValue::from_static("text/plain")
    }

    /// The tags as one header value. Returns `None` if there are no tags, or if a tag is not valid
    /// in a header.
    fn tag_header(&self) -> Option<HeaderValue> {
        if self.tags.is_empty() {
            return None;
        }
        HeaderValue::from_bytes(self.tags.join(", ").as_bytes()).ok()
    }
}

fn is_valid_webhook_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notification(body: &'static [u8]) -> Notification {
        Notification {
            topic: "MyTopic".to_owned(),
            subscription: "mysubscription".to_owned(),
            message_id: 6_942_316_962,
            tags: vec!["a".to_owned(), "b".to_owned()],
            headers: Vec::new(),
            published_ms: 11_203_432_999,
            body: Bytes::from_static(body),
            is_simplified: false,
        }
    }

    #[test]
    fn a_json_notification_has_the_fields_that_cmq_defines() {
        let expected = r#"{"TopicOwner":0,"topicName":"MyTopic","subscriptionName":"mysubscription","msgId":"6942316962","msgBody":"test \"message\"","publishTime":11203432}"#;
        assert_eq!(notification(b"test \"message\"").content(), expected);
    }

    #[test]
    fn a_push_is_signed_over_its_id_time_and_content() {
        let secrets = [crate::push::generate_secret()];
        let Post { headers, body } = notification(b"hello").to_post(&secrets, 77);
        for (name, value) in [
            ("webhook-id", "6942316962".to_owned()),
            ("webhook-timestamp", "77".to_owned()),
            ("webhook-signature", signatures(&secrets, "6942316962", 77, &body)),
        ] {
            assert!(headers.contains(&(name, value.into())), "{name}");
        }
    }

    #[test]
    fn a_simplified_notification_is_the_unchanged_body() {
        let body = b"\xff\x00bytes";
        assert_eq!(Notification { is_simplified: true, ..notification(body) }.content(), &body[..]);
    }

    #[test]
    fn the_publisher_sets_id_and_content_type_if_they_are_valid() {
        for (id, content_type, is_simplified, expected) in [
            ("evt_1", "application/json", true, ("evt_1", "application/json")),
            ("evt_1", "application/json", false, ("evt_1", "text/plain")),
            ("evt.1", "a\r\nx-evil: 1", true, ("6942316962", "text/plain")),
        ] {
            let headers = [("webhook-id", id), ("Content-Type", content_type)]
                .map(|(name, value)| Header { name: name.to_owned(), value: value.to_owned() });
            let push =
                Notification { headers: headers.into(), is_simplified, ..notification(b"x") };
            assert_eq!(push.webhook_id(), expected.0);
            assert_eq!(push.content_type(), expected.1);
        }
    }

    #[test]
    fn tags_become_one_header_if_all_are_valid() {
        let with_tags = |tags: &[&str]| Notification {
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..notification(b"x")
        };
        assert_eq!(with_tags(&["a", "b"]).tag_header().expect("a header"), "a, b");
        assert_eq!(with_tags(&[]).tag_header(), None);
        assert_eq!(with_tags(&["a\r\nx-evil: 1"]).tag_header(), None);
    }
}
