//! Queries for topics and subscriptions. They are answered from memory, without reading rows.

use tercet_machine::{Count as _, TimestampMs};

use crate::model::address::BlockedReason;
use crate::model::ids::{QueueId, TopicId};
use crate::model::queue_kind::QueueKind;
use crate::model::retry::RetryStrategy;
use crate::model::secret::EncryptedSecret;
use crate::model::subscription::{
    DeliveryFailure, NotifyFormat, SubscriptionAttributes, SubscriptionState,
};
use crate::model::topic::{Topic, TopicAttributes};
use crate::model::totals::QueueTotals;
use crate::queue::state::Queue;
use crate::queue::status::{MessageCounts, QueueStatus};
use crate::shard::state::Queues;
use crate::topic::state::Topics;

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
    /// The queue that stores its messages.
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

impl Topics {
    /// The subscriptions of a topic, sorted by name, each with the queue that stores its messages.
    pub(crate) fn subscription_names(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (QueueId, &str)> {
        let subscriptions = self.get(topic).into_iter().flat_map(|topic| &topic.subscriptions);
        subscriptions.map(|(name, id)| (*id, name.as_str()))
    }

    /// The queues that the subscriptions of a topic forward to.
    pub(crate) fn endpoint_queues<'a>(
        &'a self,
        queues: &'a Queues,
        topic: TopicId,
    ) -> impl Iterator<Item = EndpointQueue<'a>> {
        self.subscription_names(topic).filter_map(|(subscription, _)| {
            let name = self.endpoint_queue(subscription)?.queue.as_str();
            let attributes = &self.subscription(subscription)?.attributes;
            Some(EndpointQueue {
                subscription,
                name,
                local: queues.id_of(name),
                is_optional: attributes.strategy == RetryStrategy::DeliveryPolicy,
                format: attributes.format,
            })
        })
    }

    pub(crate) fn status(&self, queues: &Queues, id: TopicId) -> Option<TopicStatus> {
        let topic @ Topic { definition, subscriptions } = self.get(id)?;
        let waiting =
            subscriptions.values().filter_map(|queue| queues.live(*queue)).map(Queue::count);

        Some(TopicStatus {
            topic: id,
            name: definition.name.clone(),
            attributes: definition.attributes.clone(),
            created: definition.created,
            modified: definition.modified,
            subscriptions: subscriptions.len(),
            published: queues.live(id.queue())?.totals().sent,
            pending: self.count_in_state(topic, SubscriptionState::Pending),
            cancelled: self.count_in_state(topic, SubscriptionState::Cancelled),
            waiting: waiting.fold(0, u64::plus),
        })
    }

    fn count_in_state(&self, topic: &Topic, state: SubscriptionState) -> usize {
        self.subscriptions_of(topic).filter(|it| it.state == state).count()
    }

    pub(crate) fn subscription_status(
        &self,
        queues: &Queues,
        id: QueueId,
    ) -> Option<SubscriptionStatus> {
        let subscription = self.subscription(id)?;
        let queue = queues.live(id)?;
        // The queue of a subscription never migrates, so no messages are arriving.
        let status = QueueStatus::of(queue, 0);

        Some(SubscriptionStatus {
            queue: id,
            topic: subscription.topic,
            topic_name: queue.topic_name().to_owned(),
            max_message_bytes: status.attributes.max_message_bytes,
            name: subscription.name.clone(),
            attributes: subscription.attributes.clone(),
            is_paused: status.attributes.is_flow_paused,
            created: subscription.created,
            modified: subscription.modified,
            former_secret: subscription.former_secret.clone(),
            counts: status.counts,
            totals: status.totals,
            failing: queue.delivery_failure(),
            dead_letter_blocked: status.dead_letter_blocked,
        })
    }

    /// The subscriptions with messages for an HTTP endpoint, except those that are paused.
    pub(crate) fn pushable(&self, queues: &Queues) -> Vec<PushBacklog> {
        let mut backlogs = Vec::new();
        for queue in self.subscription_queues().filter_map(|id| queues.live(id)) {
            let is_pushed = matches!(queue.kind(), QueueKind::Pushed { .. });
            let ready = queue.parts().lanes.visible();
            if is_pushed && !queue.is_paused_subscription() && ready > 0 {
                backlogs.push(PushBacklog { queue: queue.id(), ready });
            }
        }
        backlogs
    }

    /// Whether a push to an HTTP subscriber is due or running.
    pub(crate) fn has_pushes(&self, queues: &Queues) -> bool {
        if !queues.is_restored() && !self.pushable(queues).is_empty() {
            return true;
        }

        let mut live = self.subscription_queues().filter_map(|id| queues.live(id));
        live.any(|queue| queue.usage().in_flight > 0)
    }
}
