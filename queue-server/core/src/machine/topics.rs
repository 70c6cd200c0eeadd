//! The queries about topics and subscriptions. They are answered from memory, without reading rows.

use crate::machine::state::QueueMachine;
use crate::model::ids::{QueueId, TopicId};
use crate::model::subscription::SubscriptionAttributes;
use crate::model::topic::TopicAttributes;
use crate::topic::matcher::TopicFilters;
use crate::topic::read::{EndpointQueue, PushBacklog, SubscriptionStatus, TopicStatus};

impl QueueMachine {
    /// The attributes of a topic.
    #[must_use]
    pub fn topic_attributes(&self, topic: TopicId) -> Option<&TopicAttributes> {
        self.topics.get(topic).map(|topic| &topic.definition.attributes)
    }

    /// The queues that the subscriptions of a topic forward to.
    pub fn endpoint_queues(&self, topic: TopicId) -> impl Iterator<Item = EndpointQueue<'_>> {
        self.topics.endpoint_queues(&self.queues, topic)
    }

    /// The attributes of the subscription with the queue `queue`.
    #[must_use]
    pub fn subscription_attributes(&self, queue: QueueId) -> Option<&SubscriptionAttributes> {
        self.topics.subscription(queue).map(|subscription| &subscription.attributes)
    }

    /// The id of the topic `name`.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.topics.id_of(name)
    }

    /// The queues of all subscriptions, also of removed ones that still have messages.
    pub fn subscription_queues(&self) -> impl Iterator<Item = QueueId> {
        self.topics.subscription_queues()
    }

    /// Whether a push to an HTTP subscriber is due or running.
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        self.topics.has_pushes(&self.queues)
    }

    /// All topics, sorted by name.
    pub fn topic_names(&self) -> impl Iterator<Item = (TopicId, &str)> {
        self.topics.names().iter().map(|(name, id)| (*id, name.as_str()))
    }

    /// The subscriptions of a topic, sorted by name, each with the queue that stores its messages.
    pub fn subscription_names(&self, topic: TopicId) -> impl Iterator<Item = (QueueId, &str)> {
        self.topics.subscription_names(topic)
    }

    /// The queue that stores the messages of a subscription.
    #[must_use]
    pub fn subscription_queue(&self, topic: TopicId, name: &str) -> Option<QueueId> {
        self.topics.subscription_queue(topic, name)
    }

    /// The status of a topic.
    #[must_use]
    pub fn topic_status(&self, id: TopicId) -> Option<TopicStatus> {
        self.topics.status(&self.queues, id)
    }

    /// The status of the subscription with the queue `queue`. For the time of its oldest waiting
    /// message, see [`Self::oldest_visible`].
    #[must_use]
    pub fn subscription_status(&self, queue: QueueId) -> Option<SubscriptionStatus> {
        self.topics.subscription_status(&self.queues, queue)
    }

    /// The subscriptions with messages that can be pushed now, unless pushes are suspended after a
    /// restore. The caller checks that, because the machine learns of a restore only with the first
    /// command.
    #[must_use]
    pub fn pushable(&self) -> Vec<PushBacklog> {
        self.topics.pushable(&self.queues)
    }

    /// The revision of a topic, which rises with each change of its subscriptions.
    #[must_use]
    pub fn topic_revision(&self, topic: TopicId) -> Option<u64> {
        Some(self.topics.get(topic)?.definition.revision)
    }

    /// The filters of a topic, or `None` if it does not exist.
    #[must_use]
    pub fn topic_filters(&self, topic: TopicId) -> Option<TopicFilters> {
        self.topics.filters(topic)
    }
}
