//! Queries for topics and subscriptions. They are answered from memory, without reading rows. Each
//! subscription has a queue that buffers its copies of the published messages, and is identified by
//! the id of that queue.

use tercet_machine::TimestampMs;

use crate::model::address::BlockedReason;
use crate::model::ids::{QueueId, TopicId};
use crate::model::queue_kind::QueueKind;
use crate::model::retry::RetryStrategy;
use crate::model::secret::EncryptedSecret;
use crate::model::subscription::NotifyFormat;
use crate::model::subscription::{DeliveryFailure, SubscriptionAttributes, SubscriptionState};
use crate::model::topic::{Topic, TopicAttributes};
use crate::model::totals::QueueTotals;
use crate::queue::state::Queue;
use crate::shard::read::MessageCounts;
use crate::shard::state::QueueMachine;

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
    /// Subscriptions that wait for their confirmation.
    pub pending: usize,
    /// Subscriptions that their subscribers have cancelled.
    pub cancelled: usize,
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
    /// The name of its topic.
    pub topic_name: String,
    /// The size limit of its topic.
    pub max_message_bytes: u32,
    /// Its name.
    pub name: String,
    /// Its attributes.
    pub attributes: SubscriptionAttributes,
    /// See [`crate::Flow::is_paused`].
    pub is_paused: bool,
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

/// A queue that a subscription forwards to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndpointQueue<'a> {
    /// The queue of the subscription.
    pub subscription: QueueId,
    /// The name of the endpoint queue.
    pub name: &'a str,
    /// Its id, if it is in this shard.
    pub local: Option<QueueId>,
    /// Whether messages are given up while it does not exist. Otherwise they wait for it.
    pub is_optional: bool,
    /// The form in which its consumers get a message.
    pub format: NotifyFormat,
}

impl QueueMachine {
    /// The attributes of a topic.
    #[must_use]
    pub fn topic_attributes(&self, topic: TopicId) -> Option<&TopicAttributes> {
        self.topics.by_id.get(&topic).map(|topic| &topic.definition.attributes)
    }

    /// The queues that the subscriptions of a topic forward to.
    pub fn endpoint_queues(&self, topic: TopicId) -> impl Iterator<Item = EndpointQueue<'_>> {
        self.subscription_names(topic).filter_map(|(subscription, _)| {
            let name = self.endpoint_queue(subscription)?.queue.as_str();
            let attributes = &self.topics.subscriptions.get(&subscription)?.attributes;
            Some(EndpointQueue {
                subscription,
                name,
                local: self.queue_id(name),
                is_optional: attributes.strategy == RetryStrategy::DeliveryPolicy,
                format: attributes.format,
            })
        })
    }

    /// The attributes of the subscription with the queue `queue`.
    #[must_use]
    pub fn subscription_attributes(&self, queue: QueueId) -> Option<&SubscriptionAttributes> {
        self.topics.subscriptions.get(&queue).map(|subscription| &subscription.attributes)
    }

    /// The id of the topic `name`.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.topics.names.get(name).copied()
    }

    /// The queues of all subscriptions, also of removed ones that still have messages.
    pub fn subscription_queues(&self) -> impl Iterator<Item = QueueId> {
        self.topics.subscriptions.keys().copied()
    }

    /// Whether a push to an HTTP subscriber is due or running.
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        let is_running = |queue: &Queue| queue.leases.held_by_consumers() > 0;
        (!self.row.is_restored && !self.pushable().is_empty())
            || self.subscription_queues().filter_map(|id| self.live_queue(id)).any(is_running)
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
        let topic @ Topic { definition, subscriptions } = self.topics.by_id.get(&id)?;
        let count = |state| self.subscriptions_of(topic).filter(|it| it.state == state).count();
        let waiting =
            subscriptions.values().filter_map(|queue| self.live_queue(*queue)).map(Queue::count);
        Some(TopicStatus {
            topic: id,
            name: definition.name.clone(),
            attributes: definition.attributes.clone(),
            created: definition.created,
            modified: definition.modified,
            subscriptions: subscriptions.len(),
            published: self.live_queue(id.queue())?.counters.totals.sent,
            pending: count(SubscriptionState::Pending),
            cancelled: count(SubscriptionState::Cancelled),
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
            topic_name: self.live_queue(queue)?.topic_name().to_owned(),
            max_message_bytes: status.attributes.max_message_bytes,
            name: subscription.name.clone(),
            attributes: subscription.attributes.clone(),
            is_paused: status.attributes.is_flow_paused,
            created: subscription.created,
            modified: subscription.modified,
            former_secret: subscription.former_secret.clone(),
            counts: status.counts,
            totals: status.totals,
            failing: self.live_queue(queue).and_then(|queue| queue.counters.failing),
            dead_letter_blocked: status.dead_letter_blocked,
        })
    }

    /// The subscriptions with messages that can be pushed now, unless the shard is held after a restore.
    /// The caller checks that, because the machine learns of a restore only with the first command.
    #[must_use]
    pub fn pushable(&self) -> Vec<PushBacklog> {
        let push_queue = |id: &QueueId| {
            self.live_queue(*id).filter(|queue| {
                matches!(queue.kind, QueueKind::Pushed { .. }) && !queue.is_paused_subscription()
            })
        };
        let to_backlog =
            |queue: &Queue| PushBacklog { queue: queue.id, ready: queue.lanes.visible() };
        let backlogs = self.topics.subscriptions.keys().filter_map(push_queue).map(to_backlog);
        backlogs.filter(|backlog| backlog.ready > 0).collect()
    }
}
