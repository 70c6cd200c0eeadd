//! Topics: a published message is copied into the queue of each matching subscription.
//!
//! ```text
//!  publish ──> topic ──> matching subscriptions ──> a copy in each queue ──> forward, or push
//! ```
//!
//! A topic stores no message. The queue of a subscription is like any other, but clients cannot
//! address it by name.

use std::collections::BTreeMap;

use tercet_machine::{Tagged, TimestampMs};

use crate::limits::{
    MAX_MESSAGE_BYTES_DEFAULT, MAX_MESSAGE_BYTES_LOWER_BOUND, MAX_MESSAGE_BYTES_UPPER_BOUND,
    MAX_TOPIC_RETENTION_S, MIN_RETENTION_S,
};
use crate::model::filter::FilterKind;
use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;

/// The attributes of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TopicAttributes {
    /// Largest message: its body and its attributes.
    pub max_message_bytes: u32,
    /// How long a message waits for its delivery. Units: seconds.
    pub retention_s: u32,
    /// How subscriptions select messages. Cannot be changed.
    pub filter: FilterKind,
    /// Whether the queues of its subscriptions record the events of their messages.
    pub trace: bool,
}

/// Changes to the attributes of a topic. A field that is `None` leaves its attribute unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct TopicChanges {
    /// See [`TopicAttributes::max_message_bytes`].
    pub max_message_bytes: Option<u32>,
    /// See [`TopicAttributes::retention_s`].
    pub retention_s: Option<u32>,
    /// See [`TopicAttributes::trace`].
    pub trace: Option<bool>,
}

/// The state of a topic that only management commands change.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TopicDefinition {
    /// The topic's name.
    pub(crate) name: String,
    pub(crate) attributes: TopicAttributes,
    pub(crate) created: TimestampMs,
    pub(crate) modified: TimestampMs,
}

impl Tagged for TopicDefinition {}

/// The state of a topic that changes with every publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TopicCounters {
    /// The counter from which the next message id is built.
    pub(crate) next_message: u64,
    /// Copies made for subscriptions.
    pub(crate) copies: u64,
    /// How far `next_message` was advanced without a publish, see `advance_ids` and `id_pool`.
    pub(crate) skipped: u64,
}

impl Tagged for TopicCounters {}

/// One topic in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) definition: TopicDefinition,
    pub(crate) counters: TopicCounters,
    /// Its subscriptions by name. Each is identified by the queue that holds its copies.
    pub(crate) subscriptions: BTreeMap<String, QueueId>,
}

impl Default for TopicAttributes {
    fn default() -> Self {
        Self {
            max_message_bytes: MAX_MESSAGE_BYTES_DEFAULT,
            retention_s: MAX_TOPIC_RETENTION_S,
            filter: FilterKind::Tags,
            trace: false,
        }
    }
}

impl TopicAttributes {
    /// Refuses, in this order: `MaxMessageBytesOutOfRange`, `RetentionOutOfRange`.
    pub fn check(&self) -> Result<(), Refusal> {
        let message_bytes_range = MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND;
        Refusal::MaxMessageBytesOutOfRange
            .unless(message_bytes_range.contains(&self.max_message_bytes))?;
        Refusal::RetentionOutOfRange
            .unless((MIN_RETENTION_S..=MAX_TOPIC_RETENTION_S).contains(&self.retention_s))
    }

    /// These attributes with `changes` applied.
    #[must_use]
    pub fn changed(&self, changes: TopicChanges) -> Self {
        Self {
            max_message_bytes: changes.max_message_bytes.unwrap_or(self.max_message_bytes),
            retention_s: changes.retention_s.unwrap_or(self.retention_s),
            filter: self.filter,
            trace: changes.trace.unwrap_or(self.trace),
        }
    }
}

impl Topic {
    pub(crate) const fn new(definition: TopicDefinition) -> Self {
        let counters = TopicCounters { next_message: 1, copies: 0, skipped: 0 };
        Self { definition, counters, subscriptions: BTreeMap::new() }
    }
}

impl TopicCounters {
    /// Advances the message counter without a publish.
    pub(crate) const fn skip_to(&mut self, count: u64) {
        self.skipped = count.saturating_sub(1).saturating_sub(self.published());
        self.next_message = count;
    }

    /// Messages published so far.
    pub(crate) const fn published(&self) -> u64 {
        self.next_message.saturating_sub(1).saturating_sub(self.skipped)
    }
}
