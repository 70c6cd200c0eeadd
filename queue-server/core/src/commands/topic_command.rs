//! Commands for topics and redrives. Topics and subscriptions are managed by name; a topic is
//! published to by its id. "Refuses" lists the variants of [`crate::Refusal`] that a command can
//! return.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{Count as _, TimestampMs};

use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::{QueueId, TopicId};
use crate::model::message::{Header, UniqueMode, size};
use crate::model::message_attributes::plain_len;
use crate::model::redrive::RedriveOptions;
use crate::model::refusal::Refusal;
use crate::model::subscription::{SubscriptionAttributes, SubscriptionChanges};
use crate::model::topic::{Topic, TopicAttributes, TopicChanges};

/// A command for topics or redrives. Each variant documents its reply, and its refusals in order of
/// precedence. Those of [`crate::Command::check_sizes`] come first.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum TopicCommand {
    /// Creates a topic. Reply: `TopicCreated`.
    ///
    /// Refuses: `NameInvalid`, `MaxMessageBytesOutOfRange`, `RetentionOutOfRange`, `ArnInvalid`,
    /// `TopicNotFifo`, `TopicExists`, `TooManyTopics`, `TooMuchMetadata`, `TokenFenced`.
    #[bilrost(tag(20), message)]
    Create {
        /// Its name. A queue may have the same name.
        #[bilrost(1)]
        name: String,
        /// Its attributes.
        #[bilrost(2)]
        attributes: TopicAttributes,
        /// The fencing token from the directory, see [`crate::Assignment`].
        #[bilrost(3)]
        token: u64,
    },
    /// Changes attributes of a topic. Reply: `Done`. A new retention applies to waiting messages,
    /// too.
    ///
    /// Refuses: `NameInvalid`, those of the attributes as for `Create`, `TopicMissing`,
    /// `MetadataChanged`, `TooMuchMetadata`.
    #[bilrost(tag(21), message)]
    Set {
        /// The topic's name.
        #[bilrost(1)]
        name: String,
        /// The changes.
        #[bilrost(2)]
        changes: TopicChanges,
    },
    /// Deletes a topic. Reply: `Done`.
    ///
    /// Refuses: `NameInvalid`, `TopicMissing`, `TopicHasSubscriptions`.
    #[bilrost(tag(22), message)]
    Delete {
        /// The topic's name.
        #[bilrost(1)]
        name: String,
    },
    /// Adds a subscription to a topic. It receives what is published from now on. Reply:
    /// `Subscribed`. An endpoint has only one subscription with a format of SNS.
    ///
    /// Refuses: `NameInvalid`, `DeadLetterQueueMissing`, `ShardOutOfRange`,
    /// `TopicMissing`, `SubscriptionExists`, `TagsOutOfRange` or `BindingKeysOutOfRange`,
    /// `EndpointInvalid`, `EndpointNotFifo`, `NotConfirmable`, `MetadataOutOfRange`,
    /// `EndpointQueueMissing`, `TooManySubscriptions`,
    /// `TooManyFilterPolicies`, `TooMuchMetadata`.
    #[bilrost(tag(23), message)]
    Subscribe {
        /// The topic's name.
        #[bilrost(1)]
        topic: String,
        /// The subscription's name.
        #[bilrost(2)]
        name: String,
        /// Its attributes.
        #[bilrost(3)]
        attributes: SubscriptionAttributes,
        /// The message that tells the subscriber its state, unless that is `Confirmed`.
        #[bilrost(4)]
        notice: Bytes,
    },
    /// Changes attributes of a subscription. Reply: `Done`. Waiting messages go to the new
    /// endpoint, even if they do not match a new filter.
    ///
    /// Refuses: `NameInvalid`, `DeadLetterQueueMissing` (if it is changed), `ShardOutOfRange`,
    /// `TopicMissing`, `SubscriptionMissing`, `SubscriptionExists` if the endpoint would get a
    /// second subscription with a format of SNS, and those of the attributes as for `Subscribe`.
    #[bilrost(tag(24), message)]
    SetSubscription {
        /// The topic's name.
        #[bilrost(1)]
        topic: String,
        /// The subscription's name.
        #[bilrost(2)]
        name: String,
        /// The changes.
        #[bilrost(3)]
        changes: SubscriptionChanges,
        /// As for `Subscribe`, if the changes have a state.
        #[bilrost(4)]
        notice: Bytes,
    },
    /// Removes a subscription from its topic. Reply: `Done`. Its waiting messages are still
    /// delivered, unless it has no dead-letter queue and its deliveries fail for a minute.
    ///
    /// Refuses: `NameInvalid`, `TopicMissing`, `SubscriptionMissing`.
    #[bilrost(tag(25), message)]
    Unsubscribe {
        /// The topic's name.
        #[bilrost(1)]
        topic: String,
        /// The subscription's name.
        #[bilrost(2)]
        name: String,
    },
    /// Copies each message into the queue of each subscription that it matches; all or none. Reply:
    /// `Published`.
    ///
    /// Refuses: `TopicMissing`, `IdempotencyKeyReused`, `BodyTooLarge`, `TopicNotFifo` or
    /// `MessageGroupMissing` or `DedupIdMissing`, `TopicChanged`, `FiltersTooCostly`,
    /// `QueueFull`, `TooManyLanes`,
    /// `PublishTooLarge`, `NumbersExhausted`, `NoSubscription`, `NothingMatches`.
    #[bilrost(tag(26), message)]
    Publish {
        /// The topic.
        #[bilrost(1)]
        topic: TopicId,
        /// The messages in order.
        #[bilrost(2)]
        messages: Vec<Publication>,
        /// How they are published.
        #[bilrost(3)]
        options: PublishOptions,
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
        #[bilrost(1)]
        queue: QueueId,
        /// Which messages, where to, and how fast.
        #[bilrost(2)]
        options: RedriveOptions,
    },
    /// Stops a redrive. Messages that were moved stay where they are. Reply: `Done`.
    ///
    /// Refuses: `QueueMissing`, `RedriveMissing`.
    #[bilrost(tag(28), message)]
    StopRedrive {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The id of the redrive. If it is empty, the running redrive is stopped.
        #[bilrost(2)]
        id: String,
    },
    /// Deletes a subscription with its waiting messages, also one that was removed from its topic.
    /// Reply: `Done`.
    ///
    /// Refuses: `SubscriptionMissing`.
    #[bilrost(tag(29), message)]
    DropSubscription {
        /// Its queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// Pauses or resumes a subscription or a dead-letter policy; see [`crate::Flow`]. Reply:
    /// `Done`.
    ///
    /// Refuses: `QueueMissing` if there is no such flow, `QueueMigrated`, `QueueMigrating`.
    #[bilrost(tag(30), message)]
    PauseFlow {
        /// The queue in which its messages wait.
        #[bilrost(1)]
        queue: QueueId,
        /// False resumes it.
        #[bilrost(2)]
        is_paused: bool,
    },
}

tercet_machine::tagged_enum!(TopicCommand::Delete { name });

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Publication {
    /// The body, followed by the attributes; see [`crate::append_attributes`].
    #[bilrost(1)]
    pub body: Bytes,
    /// Size of the attributes at the end of the body.
    #[bilrost(2)]
    pub attribute_bytes: u32,
    /// The headers.
    #[bilrost(3)]
    pub headers: Vec<Header>,
    /// Tags, for topics that filter by tags.
    #[bilrost(4)]
    pub tags: Vec<String>,
    /// The routing key, for topics that filter by routing keys; may be empty.
    #[bilrost(5)]
    pub routing_key: String,
    /// See [`crate::NewMessage::tenant`].
    #[bilrost(6)]
    pub tenant: String,
    /// Its message group in a FIFO topic.
    #[bilrost(7)]
    pub group: String,
    /// Its deduplication id in a FIFO topic.
    #[bilrost(8)]
    pub dedup_id: String,
    /// Other bodies for the subscribers of `sqs`, `http` or `https`, each followed by the same
    /// attributes.
    #[bilrost(9)]
    pub protocol_bodies: BTreeMap<String, Bytes>,
    /// See [`crate::NewMessage::priority`]. `None` is the default priority.
    #[bilrost(tag(10), encoding(varint))]
    pub priority: Option<u8>,
    /// See [`crate::NewMessage::deliver_at`].
    #[bilrost(11)]
    pub deliver_at: TimestampMs,
    /// See [`crate::NewMessage::unique_key`]. Each subscribed queue checks it for itself.
    #[bilrost(12)]
    pub unique_key: String,
    /// See [`crate::NewMessage::unique_mode`].
    #[bilrost(13)]
    pub unique_mode: UniqueMode,
    /// See [`crate::NewMessage::sealed_size`]. It is that of the largest body.
    #[bilrost(14)]
    pub sealed_size: Option<u32>,
}

/// How messages are published. The leader fills the lists, see
/// [`crate::QueueMachine::endpoint_queues`].
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct PublishOptions {
    /// If the topic remembers this key, the reply is that of the first publish.
    #[bilrost(1)]
    pub key: Option<IdempotencyKey>,
    /// Whether a message that matches no subscription is accepted, and dropped.
    #[bilrost(2)]
    pub allows_unmatched: bool,
    /// The subscriptions whose queues exist in no shard. Their copies become dead letters.
    #[bilrost(3)]
    pub missing: Vec<QueueId>,
    /// The FIFO queues of this shard whose deduplication ids are prefetched. Copies for others are
    /// forwarded by a tick.
    #[bilrost(4)]
    pub deduplicating: Vec<QueueId>,
    /// The subscriptions that get the messages.
    #[bilrost(5)]
    pub matches: Matches,
    /// The subscriptions whose copies only a tick may pass on, because the leader has to check
    /// each.
    #[bilrost(6)]
    pub checked: Vec<QueueId>,
}

/// The result of a topic's filters for the messages of a publish; see [`crate::TopicMatcher`].
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Matches {
    /// The revision of the topic whose filters were used.
    #[bilrost(1)]
    pub revision: u64,
    /// One for each message, unless the matching was too costly.
    #[bilrost(2)]
    pub recipients: Vec<Recipients>,
    /// Whether the matching was given up, because it takes too many steps.
    #[bilrost(3)]
    pub is_too_costly: bool,
}

/// The subscriptions that one message matches.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Recipients {
    /// Their queues.
    #[bilrost(tag(1), encoding(packed))]
    pub queues: Vec<QueueId>,
}

impl Matches {
    /// The copies of all messages together.
    pub(crate) fn copies(&self) -> usize {
        self.recipients.iter().map(|recipients| recipients.queues.len()).sum()
    }

    /// The queues for each of `count` messages. Refuses: `TopicChanged`, `FiltersTooCostly`.
    pub(crate) fn checked(
        &self,
        topic: &Topic,
        count: usize,
    ) -> Result<Vec<Vec<QueueId>>, Refusal> {
        if self.revision != topic.definition.revision {
            return Err(Refusal::TopicChanged);
        }
        if self.is_too_costly || self.recipients.len() != count {
            return Err(Refusal::FiltersTooCostly);
        }

        Ok(self.recipients.iter().map(|recipients| recipients.queues.clone()).collect())
    }
}

impl Publication {
    /// Bytes of its bodies, headers, tags and routing key.
    pub(crate) fn size(&self) -> usize {
        let message_bytes = size(plain_len(&self.body, self.sealed_size), &self.headers);
        let other_body_bytes: usize =
            self.protocol_bodies.values().map(|body| plain_len(body, self.sealed_size)).sum();
        let tag_bytes: usize = self.tags.iter().map(String::len).sum();
        message_bytes.plus(other_body_bytes).plus(tag_bytes).plus(self.routing_key.len())
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.protocol_bodies.values().chain([&self.body])
    }

    /// The body for the subscribers of a protocol, with its attributes.
    #[must_use]
    pub fn body_for(&self, protocol: &str) -> &Bytes {
        self.protocol_bodies.get(protocol).unwrap_or(&self.body)
    }

    /// The most that each of its copies adds towards the limit on lanes.
    pub(crate) fn lanes(&self) -> usize {
        let has_lane = self.priority.is_some() || !self.tenant.is_empty() || !self.group.is_empty();
        usize::from(has_lane).plus(usize::from(!self.unique_key.is_empty()))
    }
}
