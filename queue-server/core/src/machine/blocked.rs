//! Lists blocked messages, for alerts and metrics. A message is *blocked* if it has to move to
//! another queue that is missing or full. It is either a dead letter, or a published message that a
//! subscription forwards to a queue. The list is built from memory, without reading rows.

use tercet_machine::TimestampMs;

use crate::machine::state::QueueMachine;
use crate::model::address::BlockedReason;
use crate::queue::state::Queue;
use crate::queue::status::BlockedDeadLetters;

/// Messages that cannot enter another queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedMessages {
    /// The topic, if they wait in a subscription.
    pub topic: Option<String>,
    /// The queue or subscription in which they wait.
    pub name: String,
    /// The queue that does not accept them.
    pub target: String,
    /// Why the target does not accept them.
    pub reason: BlockedReason,
    /// When the target first rejected a message.
    pub since: TimestampMs,
    /// The number of messages that wait.
    pub waiting: u64,
}

impl QueueMachine {
    /// All blocked messages, longest blocked first.
    #[must_use]
    pub fn blocked(&self) -> Vec<BlockedMessages> {
        let mut blocked: Vec<BlockedMessages> = self
            .queues
            .iter_live()
            .flat_map(|queue| [self.blocked_dead_letters(queue), self.blocked_copies(queue)])
            .flatten()
            .collect();
        blocked.sort_by_key(|blocked| blocked.since);
        blocked
    }

    fn blocked_dead_letters(&self, queue: &Queue) -> Option<BlockedMessages> {
        let reason = queue.dead_letter_blocked()?;
        let BlockedDeadLetters { since, waiting } = BlockedDeadLetters::of(queue);
        let target = queue.attributes().dead_letter.as_ref()?.queue.clone();
        let (topic, name) = self.topic_and_name(queue);
        Some(BlockedMessages { topic, name, target, reason, since, waiting })
    }

    /// The published messages that a subscription cannot forward to its target queue.
    fn blocked_copies(&self, queue: &Queue) -> Option<BlockedMessages> {
        let failure = queue.delivery_failure()?;
        let address = self.topics.endpoint_queue(queue.id())?;
        let (topic, name) = self.topic_and_name(queue);

        Some(BlockedMessages {
            topic,
            name,
            target: address.queue.clone(),
            reason: failure.blocked?,
            since: failure.since,
            waiting: queue.count(),
        })
    }

    /// Returns the name of the topic and of the subscription if `queue` belongs to a subscription.
    /// Otherwise returns no topic, and the name of the queue.
    fn topic_and_name(&self, queue: &Queue) -> (Option<String>, String) {
        let Some(subscription) = self.topics.subscription(queue.id()) else {
            return (None, queue.name().to_owned());
        };
        (Some(queue.topic_name().to_owned()), subscription.name.clone())
    }
}
