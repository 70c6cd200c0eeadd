//! Commands for topics and redrives. Topics and subscriptions are managed by name; a topic is
//! published to by its id. "Refuses" lists the variants of [`crate::Refusal`] that a command can
//! return.

use bytes::Bytes;

use crate::model::ids::{QueueId, TopicId};
use crate::model::message::{Header, size};
use crate::model::redrive::RedriveOptions;
use crate::model::subscription::{SubscriptionAttributes, SubscriptionChanges};
use crate::model::topic::{TopicAttributes, TopicChanges};

/// A command for topics or redrives. Each variant documents its reply, and its refusals in order of
/// precedence. Those of [`crate::Command::check_sizes`] come first.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum TopicCommand {
    /// Creates a topic. Reply: `TopicCreated`.
    ///
    /// Refuses: `NameInvalid`, `MaxMessageBytesOutOfRange`, `RetentionOutOfRange`,
    /// `TopicExists`, `TooManyTopics`, `TokenFenced`.
    #[bilrost(tag(20), message)]
    Create {
        /// Its name. A queue may have the same name.
        name: String,
        /// Its attributes.
        attributes: TopicAttributes,
        /// The fencing token from the directory, see [`crate::Assignment`].
        token: u64,
    },
    /// Changes attributes of a topic. Reply: `Done`. A new retention applies to waiting messages,
    /// too.
    ///
    /// Refuses: `NameInvalid`, `MaxMessageBytesOutOfRange`, `RetentionOutOfRange`, `TopicMissing`.
    #[bilrost(tag(21), message)]
    Set {
        /// The topic's name.
        name: String,
        /// The changes.
        changes: TopicChanges,
    },
    /// Deletes a topic. Reply: `Done`.
    ///
    /// Refuses: `NameInvalid`, `TopicMissing`, `TopicHasSubscriptions`.
    #[bilrost(tag(22), message)]
    Delete {
        /// The topic's name.
        name: String,
    },
    /// Adds a subscription to a topic. It receives what is published from now on. Reply:
    /// `Subscribed`.
    ///
    /// Refuses: `NameInvalid`, `DeadLetterQueueMissing`, `ShardOutOfRange`,
    /// `TopicMissing`, `SubscriptionExists`, `TagsOutOfRange` or `BindingKeysOutOfRange`,
    /// `EndpointInvalid`, `EndpointQueueMissing`, `TooManySubscriptions`.
    #[bilrost(tag(23), message)]
    Subscribe {
        /// The topic's name.
        topic: String,
        /// The subscription's name.
        name: String,
        /// Its attributes.
        attributes: SubscriptionAttributes,
    },
    /// Changes attributes of a subscription. Reply: `Done`. Waiting messages go to the new
    /// endpoint, even if they do not match a new filter.
    ///
    /// Refuses: `NameInvalid`, `DeadLetterQueueMissing` (if it is changed), `ShardOutOfRange`,
    /// `TopicMissing`, `SubscriptionMissing`, `TagsOutOfRange` or `BindingKeysOutOfRange`,
    /// `EndpointInvalid`, `EndpointQueueMissing` (if it is changed).
    #[bilrost(tag(24), message)]
    SetSubscription {
        /// The topic's name.
        topic: String,
        /// The subscription's name.
        name: String,
        /// The changes.
        changes: SubscriptionChanges,
    },
    /// Deletes a subscription with its waiting messages. Reply: `Done`.
    ///
    /// Refuses: `NameInvalid`, `TopicMissing`, `SubscriptionMissing`.
    #[bilrost(tag(25), message)]
    Unsubscribe {
        /// The topic's name.
        topic: String,
        /// The subscription's name.
        name: String,
    },
    /// Copies each message into the queue of each subscription that it matches; all or none. Reply:
    /// `Published`.
    ///
    /// Refuses: `TopicMissing`, `BodyTooLarge`, `QueueFull`, `NumbersExhausted`, `NoSubscription`,
    /// `NothingMatches`, `PublishTooLarge`.
    #[bilrost(tag(26), message)]
    Publish {
        /// The topic.
        topic: TopicId,
        /// The messages in order.
        messages: Vec<Publication>,
    },
    /// Starts to move messages of a queue back to where they came from, or to another queue. Reply:
    /// `Done`. Ticks move them.
    ///
    /// Refuses: `QueueMissing`, `HeadersOutOfRange`, `ShardOutOfRange`, `RedriveRunning`,
    /// `RateOutOfRange`, `RedriveToItself`, `RedriveTargetMissing`, `FilterUnusable`,
    /// `RedriveIdOutOfRange`, `QueueMigrating`.
    #[bilrost(tag(27), message)]
    Redrive {
        /// The queue.
        queue: QueueId,
        /// Which messages, where to, and how fast.
        options: RedriveOptions,
    },
    /// Stops a redrive. Messages that were moved stay where they are. Reply: `Done`.
    ///
    /// Refuses: `QueueMissing`, `RedriveMissing`.
    #[bilrost(tag(28), message)]
    StopRedrive {
        /// The queue.
        queue: QueueId,
        /// The id of the redrive. If it is empty, the running redrive is stopped.
        id: String,
    },
    /// As `Publish`, unless a publish to the topic with this key is remembered: then the reply has
    /// the original ids.
    ///
    /// Refuses: as `Publish`. If the key is
    /// remembered: `IdempotencyKeyReused` if the first publish had a different number of messages.
    #[bilrost(tag(29), message)]
    PublishWithKey {
        /// The topic.
        topic: TopicId,
        /// The idempotency key, at most 128 bytes.
        key: String,
        /// The messages in order.
        messages: Vec<Publication>,
    },
}

tercet_machine::tagged_enum!(TopicCommand::Delete { name });

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Publication {
    /// The body, followed by the attributes; see [`crate::append_attributes`].
    pub body: Bytes,
    /// Size of the attributes at the end of the body.
    pub attribute_bytes: u32,
    /// The headers.
    pub headers: Vec<Header>,
    /// Tags, for topics that filter by tags.
    pub tags: Vec<String>,
    /// The routing key, for topics that filter by routing keys; may be empty.
    pub routing_key: String,
}

impl Publication {
    /// Bytes of its body, headers, tags and routing key.
    pub(crate) fn size(&self) -> usize {
        let keys =
            self.tags.iter().map(String::len).fold(self.routing_key.len(), usize::saturating_add);
        size(&self.body, &self.headers).saturating_add(keys)
    }
}
