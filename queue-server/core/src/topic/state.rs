//! The topics and subscriptions of a shard in memory.
//!
//! Each topic has a queue with its own id, which assigns message ids and remembers deduplication
//! ids. Each subscription has a queue that buffers its copies, and is identified by the id of that
//! queue.

use std::collections::BTreeMap;

use tercet_machine::{
    Context, Count as _, DecodeError, Layout as _, LoadError, RowSource, Rows, TimestampMs,
    scan_kind,
};

use crate::limits::MAX_METADATA_BYTES;
use crate::migration::state::Migrations;
use crate::model::address::QueueAddress;
use crate::model::attributes::Attributes;
use crate::model::ids::{QueueId, TopicId};
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::model::subscription::{
    Subscription, SubscriptionAttributes, SubscriptionEnd, SubscriptionEndpoint,
};
use crate::model::topic::{Topic, TopicDefinition};
use crate::queue::load::QueueRole;
use crate::queue::state::Queue;
use crate::shard::state::Queues;
use crate::storage::keys;
use crate::transfer::redrive_job::Redrives;

const UNKNOWN_TOPIC: DecodeError = DecodeError::Invalid("topic of a row");

/// All topics of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topics {
    pub(super) by_id: BTreeMap<TopicId, Topic>,
    /// The ids of the topics by name.
    pub(super) names: BTreeMap<String, TopicId>,
    /// All subscriptions, by the queue that stores their copies.
    pub(super) subscriptions: BTreeMap<QueueId, Subscription>,
}

/// Applies the commands for topics and subscriptions. It borrows what they change for one command.
pub(crate) struct TopicCommands<'a> {
    pub(super) topics: &'a mut Topics,
    pub(super) queues: &'a mut Queues,
    pub(super) migrations: &'a Migrations,
    redrives: &'a mut Redrives,
}

impl Topics {
    /// Errors: the store failed, or a row is damaged or was written by a newer release.
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut topics = Self::default();
        scan_kind(rows, keys::TOPIC, &mut |mut key, value| {
            let id = TopicId::decode(&mut key)?;
            let topic = Topic::new(TopicDefinition::from_bytes(value)?);
            topics.names.insert(topic.definition.name.clone(), id);
            topics.by_id.insert(id, topic);
            key.end()
        })?;

        scan_kind(rows, keys::SUBSCRIPTION, &mut |mut key, value| {
            let queue = QueueId::decode(&mut key)?;
            let subscription = Subscription::from_bytes(value)?;
            if subscription.end != Some(SubscriptionEnd::WhenDrained) {
                let topic = topics.by_id.get_mut(&subscription.topic).ok_or(UNKNOWN_TOPIC)?;
                topic.subscriptions.insert(subscription.name.clone(), queue);
            }
            topics.subscriptions.insert(queue, subscription);
            key.end()
        })?;
        Ok(topics)
    }

    /// Completes the role of a queue that is being loaded, if it belongs to a topic or a
    /// subscription.
    pub(crate) fn complete_role(&self, id: QueueId, role: QueueRole) -> QueueRole {
        if let Some(subscription) = self.subscription(id) {
            return QueueRole {
                kind: subscription.attributes.queue_kind(),
                end: subscription.end,
                ..role
            };
        }
        if self.by_id.contains_key(&TopicId(id.0)) {
            return QueueRole { kind: QueueKind::Topic, ..role };
        }
        role
    }

    pub(crate) fn get(&self, id: TopicId) -> Option<&Topic> {
        self.by_id.get(&id)
    }

    pub(crate) fn id_of(&self, name: &str) -> Option<TopicId> {
        self.names.get(name).copied()
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&Topic> {
        self.get(self.id_of(name)?)
    }

    pub(crate) const fn names(&self) -> &BTreeMap<String, TopicId> {
        &self.names
    }

    /// The subscription that a queue belongs to.
    pub(crate) fn subscription(&self, queue: QueueId) -> Option<&Subscription> {
        self.subscriptions.get(&queue)
    }

    /// The queues of all subscriptions, also of removed ones that still have messages.
    pub(crate) fn subscription_queues(&self) -> impl ExactSizeIterator<Item = QueueId> {
        self.subscriptions.keys().copied()
    }

    /// The queue that stores the messages of a subscription.
    pub(crate) fn subscription_queue(&self, topic: TopicId, name: &str) -> Option<QueueId> {
        self.get(topic)?.subscriptions.get(name).copied()
    }

    pub(super) fn subscriptions_of<'a>(
        &'a self,
        topic: &'a Topic,
    ) -> impl Iterator<Item = &'a SubscriptionAttributes> {
        let queues = topic.subscriptions.values();
        queues.filter_map(|queue| Some(&self.subscription(*queue)?.attributes))
    }

    /// The queue to which messages of `queue` are forwarded. Returns `None` if they are pushed over
    /// HTTP, or if `queue` does not belong to a subscription.
    pub(crate) fn endpoint_queue(&self, queue: QueueId) -> Option<&QueueAddress> {
        match &self.subscription(queue)?.attributes.endpoint {
            SubscriptionEndpoint::Queue(address) => Some(address),
            SubscriptionEndpoint::Http { .. } => None,
        }
    }

    /// See [`SubscriptionAttributes::subscriber`]. Returns `None` unless the queue is a
    /// subscription's.
    pub(crate) fn subscriber_of<'a>(&'a self, queue: &'a Queue) -> Option<&'a str> {
        Some(self.subscription(queue.id())?.attributes.subscriber(queue.topic_name()))
    }

    /// The bytes of the metadata of a queue, or of the topic or subscription that it belongs to.
    pub(crate) fn metadata_bytes(&self, queue: &Queue) -> usize {
        if let Some(subscription) = self.subscription(queue.id()) {
            return subscription.attributes.metadata_bytes();
        }
        if let Some(topic) = self.get(TopicId(queue.id().0)) {
            return topic.definition.attributes.metadata.bytes();
        }

        let schedules = queue.parts().schedules.iter().map(Schedule::bytes);
        schedules.fold(queue.attributes().metadata_bytes(), usize::plus)
    }

    /// Checks the limit on the metadata of all queues, topics and subscriptions, for a change from
    /// `before` to `after` bytes. Refuses: `TooMuchMetadata`.
    pub(crate) fn check_metadata_capacity(
        &self,
        queues: &Queues,
        before: usize,
        after: usize,
    ) -> Result<(), Refusal> {
        if after <= before {
            return Ok(());
        }

        let sizes = queues.iter().map(|queue| self.metadata_bytes(queue));
        if sizes.fold(after.minus(before), usize::plus) > MAX_METADATA_BYTES {
            return Err(Refusal::TooMuchMetadata);
        }
        Ok(())
    }
}

impl<'a> TopicCommands<'a> {
    pub(crate) const fn new(
        topics: &'a mut Topics,
        queues: &'a mut Queues,
        migrations: &'a Migrations,
        redrives: &'a mut Redrives,
    ) -> Self {
        Self { topics, queues, migrations, redrives }
    }

    /// Adds an empty queue for a topic or a subscription.
    pub(super) fn add_queue(
        &mut self,
        context: &Context,
        name: String,
        attributes: Attributes,
        rows: &mut Rows,
    ) -> QueueId {
        let id = self.queues.assign_id(&self.migrations.reserved_ids(), rows);
        self.queues.add(context, id, name, attributes, rows);
        id
    }

    /// Deletes the queue of a topic or a subscription.
    pub(super) fn remove_queue(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        // The row that gave it its kind is gone, so it would be loaded as an ordinary queue.
        self.queues.change(id, |queue| queue.set_kind(QueueKind::Named, None));
        self.redrives.forget(id, rows);
        self.queues.remove(now, id, rows);
    }
}
