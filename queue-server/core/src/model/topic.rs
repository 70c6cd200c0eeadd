//! Topics: a published message is copied into the queue of each matching subscription.
//!
//! ```text
//!  publish ──> topic ──> matching subscriptions ──> a copy in each queue ──> forward, or push
//! ```
//!
//! The queue of a subscription is like any other, but clients cannot address it by name. A topic
//! has such a queue, too, which assigns ids and deduplicates, and never stores a message.

use std::collections::BTreeMap;

use tercet_machine::{Tagged, TimestampMs};

use crate::limits::{
    IDEMPOTENCY_WINDOW_S, MAX_ARN_BYTES, MAX_MESSAGE_BYTES_LOWER_BOUND,
    MAX_MESSAGE_BYTES_UPPER_BOUND, MAX_PUBLICATION_BYTES_DEFAULT, MAX_TOPIC_RETENTION_S,
    MIN_RETENTION_S,
};
use crate::model::attributes::Attributes;
use crate::model::filter::keys::FilterKind;
use crate::model::ids::QueueId;
use crate::model::metadata::Metadata;
use crate::model::names::is_fifo;
use crate::model::refusal::Refusal;

/// The attributes of a topic.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TopicAttributes {
    /// Largest message: its body and its attributes.
    #[bilrost(1)]
    pub max_message_bytes: u32,
    /// How long a message waits for its delivery. Units: seconds.
    #[bilrost(2)]
    pub retention_s: u32,
    /// How subscriptions select messages. Cannot be changed.
    #[bilrost(3)]
    pub filter: FilterKind,
    /// Whether the queues of its subscriptions record the events of their messages.
    #[bilrost(4)]
    pub trace: bool,
    /// Key-value pairs that clients store with the topic.
    #[bilrost(5)]
    pub metadata: Metadata,
    /// Its name in SNS, with the region and account of its creator. May be empty.
    #[bilrost(6)]
    pub arn: String,
    /// How its notifications of SNS are signed.
    #[bilrost(7)]
    pub signature: SignatureVersion,
    /// Whether a FIFO topic derives a missing deduplication id from the body. The server does that.
    #[bilrost(8)]
    pub content_dedup: bool,
    /// Whether a FIFO topic compares a deduplication id only within its message group.
    #[bilrost(9)]
    pub dedup_per_group: bool,
}

/// How a notification of SNS is signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Enumeration)]
pub enum SignatureVersion {
    /// RSA with SHA-1.
    #[default]
    Sha1 = 1,
    /// RSA with SHA-256.
    Sha256 = 2,
    /// Not at all.
    Unsigned = 3,
}

bilrost::empty_state_via_for_overwrite!(SignatureVersion);

/// Changes to the attributes of a topic. A field that is `None` leaves its attribute unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct TopicChanges {
    /// See [`TopicAttributes::max_message_bytes`].
    #[bilrost(1)]
    pub max_message_bytes: Option<u32>,
    /// See [`TopicAttributes::retention_s`].
    #[bilrost(2)]
    pub retention_s: Option<u32>,
    /// See [`TopicAttributes::trace`].
    #[bilrost(3)]
    pub trace: Option<bool>,
    /// See [`crate::AttributeChanges::metadata`].
    #[bilrost(tag(4), encoding(map<general, tercet_machine::Nested>))]
    pub metadata: BTreeMap<String, Option<String>>,
    /// See [`crate::AttributeChanges::expected_metadata`].
    #[bilrost(5)]
    pub expected_metadata: BTreeMap<String, String>,
    /// See [`TopicAttributes::arn`].
    #[bilrost(6)]
    pub arn: Option<String>,
    /// See [`TopicAttributes::signature`].
    #[bilrost(7)]
    pub signature: Option<SignatureVersion>,
    /// See [`TopicAttributes::content_dedup`].
    #[bilrost(8)]
    pub content_dedup: Option<bool>,
    /// See [`TopicAttributes::dedup_per_group`].
    #[bilrost(9)]
    pub dedup_per_group: Option<bool>,
}

/// The state of a topic that only management commands change.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TopicDefinition {
    /// The topic's name.
    #[bilrost(1)]
    pub(crate) name: String,
    #[bilrost(2)]
    pub(crate) attributes: TopicAttributes,
    #[bilrost(3)]
    pub(crate) created: TimestampMs,
    #[bilrost(4)]
    pub(crate) modified: TimestampMs,
    /// Rises whenever one of its subscriptions is added, changed or removed. It starts at the time
    /// of the creation, so a later topic with the same id does not repeat one.
    #[bilrost(5)]
    pub(crate) revision: u64,
}

impl Tagged for TopicDefinition {}

/// One topic in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) definition: TopicDefinition,
    /// Its subscriptions by name. Each is identified by the queue that stores its copies.
    pub(crate) subscriptions: BTreeMap<String, QueueId>,
}

impl Default for TopicAttributes {
    fn default() -> Self {
        Self {
            max_message_bytes: MAX_PUBLICATION_BYTES_DEFAULT,
            retention_s: MAX_TOPIC_RETENTION_S,
            filter: FilterKind::Tags,
            trace: false,
            metadata: Metadata::default(),
            arn: String::new(),
            signature: SignatureVersion::Sha1,
            content_dedup: false,
            dedup_per_group: false,
        }
    }
}

impl TopicAttributes {
    /// Checks the attributes of the topic `name`. Refuses, in this order:
    /// `MaxMessageBytesOutOfRange`, `RetentionOutOfRange`, `MetadataOutOfRange`, `ArnInvalid`,
    /// `TopicNotFifo`.
    pub fn check(&self, name: &str) -> Result<(), Refusal> {
        let message_bytes_range = MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND;
        if !message_bytes_range.contains(&self.max_message_bytes) {
            return Err(Refusal::MaxMessageBytesOutOfRange);
        }
        if !(MIN_RETENTION_S..=MAX_TOPIC_RETENTION_S).contains(&self.retention_s) {
            return Err(Refusal::RetentionOutOfRange);
        }
        if !self.metadata.is_valid() {
            return Err(Refusal::MetadataOutOfRange);
        }
        if !self.arn.is_empty() && !is_arn_of(&self.arn, name) {
            return Err(Refusal::ArnInvalid);
        }

        let deduplicates = self.content_dedup || self.dedup_per_group;
        if deduplicates && !is_fifo(name) {
            return Err(Refusal::TopicNotFifo);
        }
        Ok(())
    }

    /// These attributes with `changes` applied.
    #[must_use]
    pub fn changed(&self, changes: TopicChanges) -> Self {
        Self {
            max_message_bytes: changes.max_message_bytes.unwrap_or(self.max_message_bytes),
            retention_s: changes.retention_s.unwrap_or(self.retention_s),
            filter: self.filter,
            trace: changes.trace.unwrap_or(self.trace),
            metadata: self.metadata.changed(changes.metadata),
            arn: changes.arn.unwrap_or_else(|| self.arn.clone()),
            signature: changes.signature.unwrap_or(self.signature),
            content_dedup: changes.content_dedup.unwrap_or(self.content_dedup),
            dedup_per_group: changes.dedup_per_group.unwrap_or(self.dedup_per_group),
        }
    }

    /// The attributes of the topic's own queue. SNS deduplicates for five minutes.
    pub(crate) fn queue_attributes(&self) -> Attributes {
        Attributes {
            dedup_window_s: IDEMPOTENCY_WINDOW_S,
            dedup_per_group: self.dedup_per_group,
            ..Attributes::default()
        }
    }
}

/// Whether `arn` is a valid ARN for the topic `name`.
fn is_arn_of(arn: &str, name: &str) -> bool {
    // The cluster signs the ARN, so it must not name another topic.
    let fields: Vec<&str> = arn.splitn(6, ':').collect();
    let names_topic = matches!(fields[..], ["arn", _, "sns", _, _, resource] if resource == name);

    // It also becomes part of links.
    let is_url_safe =
        arn.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":-_.".contains(&byte));

    names_topic && is_url_safe && arn.len() <= MAX_ARN_BYTES
}

impl Topic {
    pub(crate) const fn new(definition: TopicDefinition) -> Self {
        Self { definition, subscriptions: BTreeMap::new() }
    }
}
