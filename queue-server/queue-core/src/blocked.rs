//! Messages that another queue does not accept, for alerts and metrics. Reads no rows.

use machine::TimestampMs;

use crate::address::BlockedReason;
use crate::queue::Queue;
use crate::queue_machine::QueueMachine;
use crate::subscription::SubscriptionEndpoint;

/// Messages that cannot enter another queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedMessages {
    /// The topic, if they wait in a subscription.
    pub topic: Option<String>,
    /// The queue or subscription in which they wait.
    pub name: String,
    /// The queue that does not accept them.
    pub target: String,
    /// Why it does not.
    pub reason: BlockedReason,
    /// Since when.
    pub since: TimestampMs,
    /// Their number.
    pub waiting: u64,
}

impl QueueMachine {
    /// All blocked messages, longest blocked first.
    #[must_use]
    pub fn blocked(&self) -> Vec<BlockedMessages> {
        let live = self.queues.keys().filter_map(|id| self.live(*id));
        let mut blocked: Vec<BlockedMessages> = live
            .flat_map(|queue| [self.blocked_dead_letters(queue), self.blocked_copies(queue)])
            .flatten()
            .collect();
        blocked.sort_by_key(|blocked| blocked.since);
        blocked
    }

    fn blocked_dead_letters(&self, queue: &Queue) -> Option<BlockedMessages> {
        let reason = queue.counters.dead_letter_blocked?;
        let blocked = queue.blocked_dead_letters();
        let target = queue.definition.attributes.dead_letter.as_ref()?.queue.clone();
        let (topic, name) = self.topic_and_name(queue);
        let (since, waiting) = (blocked.since, blocked.waiting);
        Some(BlockedMessages { topic, name, target, reason, since, waiting })
    }

    /// Copies that a subscription cannot forward.
    fn blocked_copies(&self, queue: &Queue) -> Option<BlockedMessages> {
        let failing = queue.counters.failing?;
        let endpoint = &self.topics.subscriptions.get(&queue.id)?.attributes.endpoint;
        let SubscriptionEndpoint::Queue(address) = endpoint else { return None };
        let (topic, name) = self.topic_and_name(queue);
        Some(BlockedMessages {
            topic,
            name,
            target: address.queue.clone(),
            reason: failing.blocked?,
            since: failing.since,
            waiting: queue.count(),
        })
    }

    /// The topic of a subscription's queue, and the name of the queue or subscription.
    fn topic_and_name(&self, queue: &Queue) -> (Option<String>, String) {
        let Some(subscription) = self.topics.subscriptions.get(&queue.id) else {
            return (None, queue.definition.name.clone());
        };
        let topic = self.topics.by_id.get(&subscription.topic);
        (topic.map(|topic| topic.definition.name.clone()), subscription.name.clone())
    }
}
