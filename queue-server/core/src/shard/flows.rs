//! Describes the flow out of a queue; see [`Flow`].

use crate::model::flow::Flow;
use crate::model::ids::QueueId;
use crate::model::subscription::{Subscription, SubscriptionEndpoint};
use crate::shard::state::Queues;

impl Queues {
    /// The flow out of a live queue, if it has one. `subscription` is the one that the queue
    /// belongs to.
    pub(crate) fn flow_of<'a>(
        &'a self,
        id: QueueId,
        subscription: Option<&'a Subscription>,
    ) -> Option<Flow<'a>> {
        let queue = self.live(id)?;
        let attributes = queue.attributes();
        let source = queue.topic_name();
        let of_queue = Flow {
            creator: &attributes.dead_letter_creator,
            is_paused: attributes.is_flow_paused,
            counted_as: source,
            source,
            subscription: None,
            endpoint: None,
            dead_letters: attributes.dead_letter_queue(),
        };

        let Some(subscription) = subscription else {
            return of_queue.dead_letters.map(|_| of_queue);
        };
        let endpoint = match &subscription.attributes.endpoint {
            SubscriptionEndpoint::Queue(address) => Some(address.queue.as_str()),
            SubscriptionEndpoint::Http { .. } => None,
        };
        Some(Flow {
            creator: &subscription.attributes.creator,
            counted_as: match endpoint {
                Some(_) => source,
                None => subscription.attributes.subscriber(source),
            },
            subscription: Some(&subscription.name),
            endpoint,
            ..of_queue
        })
    }
}
