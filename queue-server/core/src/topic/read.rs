//! Queries for topics and subscriptions. They are answered from memory, without reading rows. Each
//! subscription has a queue that buffers its copies of the published messages, and is identified by
//! the id of that queue.

use tercet_machine::TimestampMs;

use crate::model::address::BlockedReason;
use crate::model::ids::{QueueId, TopicId};
use crate::model::queue_kind::QueueKind;
use crate::model::secret::EncryptedSecret;
use crate::model::subscription::{DeliveryFailure, SubscriptionAttributes};
use crate::model::topic::{Topic, TopicAttributes};
use crate::model::totals::QueueTotals;
use crate::queue::read::MessageCounts;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;

/// The status of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStatus {
    /// Its id.
    pub topic: TopicId,
    /// Its name.
    pub name: String,
    /// Its attributes.
    pub attributes: TopicAttributes,
    /// When it was created.
    pub created: TimestampMs,
    /// When its attributes were last changed.
    pub modified: TimestampMs,
    /// Number of its subscriptions.
    pub subscriptions: usize,
    /// Messages published so far.
    pub published: u64,
    /// Copies made of them.
    pub copies: u64,
    /// Copies that are not delivered yet.
    pub waiting: u64,
}

/// The status of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionStatus {
    /// The queue that holds its messages.
    pub queue: QueueId,
    /// Its topic.
    pub topic: TopicId,
    /// Its name.
    pub name: String,
    /// Its attributes.
    pub attributes: SubscriptionAttributes,
    /// When it was created.
    pub created: TimestampMs,
    /// When its attributes were last changed.
    pub modified: TimestampMs,
    /// The secret before the last change, and until when pushes are signed with it, too.
    pub former_secret: Option<(EncryptedSecret, TimestampMs)>,
    /// Messages that are not delivered yet, by state.
    pub counts: MessageCounts,
    /// The cumulative counters of its queue.
    pub totals: QueueTotals,
    /// Since when and why deliveries fail, or `None` if no delivery has failed since the last
    /// successful one.
    pub failing: Option<DeliveryFailure>,
    /// Set if its dead-letter queue was missing or full at the last attempt.
    pub dead_letter_blocked: Option<BlockedReason>,
}

/// A subscription with messages to push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushBacklog {
    /// The queue to receive from.
    pub queue: QueueId,
    /// Number of messages that are ready there.
    pub ready: u64,
}

impl QueueMachine {
    /// The id of the topic `name`.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.topics.names.get(name).copied()
    }

    /// All topics, sorted by name.
    pub fn topic_names(&self) -> impl Iterator<Item = (TopicId, &str)> {
        self.topics.names.iter().map(|(name, id)| (*id, name.as_str()))
    }

    /// The subscriptions of a topic, sorted by name, each with the queue that holds its messages.
    pub fn subscription_names(&self, topic: TopicId) -> impl Iterator<Item = (QueueId, &str)> {
        let topic = self.topics.by_id.get(&topic);
        let subscriptions = topic.into_iter().flat_map(|topic| &topic.subscriptions);
        subscriptions.map(|(name, id)| (*id, name.as_str()))
    }

    /// The queue that holds the messages of a subscription.
    #[must_use]
    pub fn subscription_queue(&self, topic: TopicId, name: &str) -> Option<QueueId> {
        self.topics.by_id.get(&topic)?.subscriptions.get(name).copied()
    }

    /// The status of a topic.
    #[must_use]
    pub fn topic_status(&self, id: TopicId) -> Option<TopicStatus> {
        let Topic { definition, counters, subscriptions } = self.topics.by_id.get(&id)?;
        let waiting =
            subscriptions.values().filter_map(|queue| self.live_queue(*queue)).map(Queue::count);
        Some(TopicStatus {
            topic: id,
            name: definition.name.clone(),
            attributes: definition.attributes,
            created: definition.created,
            modified: definition.modified,
            subscriptions: subscriptions.len(),
            published: counters.published(),
            copies: counters.copies,
            waiting: waiting.fold(0, u64::saturating_add),
        })
    }

    /// The status of the subscription with the queue `queue`. For the time of its oldest waiting
    /// message, see [`Self::oldest_visible`].
    #[must_use]
    pub fn subscription_status(&self, queue: QueueId) -> Option<SubscriptionStatus> {
        let subscription = self.topics.subscriptions.get(&queue)?;
        let status = self.status(queue)?;
        Some(SubscriptionStatus {
            queue,
            topic: subscription.topic,
            name: subscription.name.clone(),
            attributes: subscription.attributes.clone(),
            created: subscription.created,
            modified: subscription.modified,
            former_secret: subscription.former_secret.clone(),
            counts: status.counts,
            totals: status.totals,
            failing: self.live_queue(queue).and_then(|queue| queue.counters.failing),
            dead_letter_blocked: status.dead_letter_blocked,
        })
    }

    /// The secrets with which pushes are signed.
    pub fn push_secrets(&self) -> impl Iterator<Item = &EncryptedSecret> {
        let attributes =
            self.topics.subscriptions.values().map(|subscription| &subscription.attributes);
        let pushed =
            attributes.filter(|attributes| attributes.queue_kind() != QueueKind::Forwarded);
        pushed.map(|attributes| &attributes.secret)
    }

    /// The subscriptions with messages that can be pushed now.
    #[must_use]
    pub fn pushable(&self) -> Vec<PushBacklog> {
        let push_queue = |id: &QueueId| {
            self.live_queue(*id).filter(|queue| matches!(queue.kind, QueueKind::Pushed { .. }))
        };
        let to_backlog =
            |queue: &Queue| PushBacklog { queue: queue.id, ready: queue.lanes.visible() };
        let backlogs = self.topics.subscriptions.keys().filter_map(push_queue).map(to_backlog);
        backlogs.filter(|backlog| backlog.ready > 0).collect()
    }
}
