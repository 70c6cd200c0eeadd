//! Finds the flows of a shard; see [`Flow`].

use crate::model::flow::Flow;
use crate::model::ids::QueueId;
use crate::shard::state::QueueMachine;

impl QueueMachine {
    /// The flow out of a queue, or out of the queue of a subscription.
    #[must_use]
    pub fn flow_of(&self, id: QueueId) -> Option<Flow<'_>> {
        let queue = self.live_queue(id)?;
        if let Some(subscription) = self.topics.subscriptions.get(&id) {
            return Some(subscription.attributes.flow(queue.topic_name(), &subscription.name));
        }
        let attributes = &queue.definition.attributes;
        Some(Flow {
            creator: &attributes.dead_letter_creator,
            source: &queue.definition.name,
            subscription: None,
            endpoint: None,
            dead_letters: Some(&attributes.dead_letter.as_ref()?.queue),
        })
    }

    /// All flows, each with the queue in which its messages wait.
    pub fn flows(&self) -> impl Iterator<Item = (QueueId, Flow<'_>)> {
        self.queues.keys().filter_map(|id| Some((*id, self.flow_of(*id)?)))
    }
}
