//! Finds the flows of a shard, and pauses them; see [`Flow`].

use tercet_machine::{Rows, TimestampMs};

use crate::model::flow::Flow;
use crate::model::ids::QueueId;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::shard::state::QueueMachine;

impl QueueMachine {
    /// The flow out of a queue, or out of the queue of a subscription.
    #[must_use]
    pub fn flow_of(&self, id: QueueId) -> Option<Flow<'_>> {
        let queue = self.live_queue(id)?;
        let attributes = &queue.definition.attributes;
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

        let Some(subscription) = self.topics.subscriptions.get(&id) else {
            return of_queue.dead_letters.map(|_| of_queue);
        };
        let endpoint = self.endpoint_queue(id).map(|address| address.queue.as_str());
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

    /// For the refusals, see [`crate::TopicCommand::PauseFlow`].
    pub(crate) fn pause_flow(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        is_paused: bool,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if self.flow_of(id).ok_or(Refusal::QueueMissing)?.is_paused == is_paused {
            return Ok(Reply::Done);
        }
        if self.is_migrating_away(id) {
            return Err(Refusal::QueueMigrating);
        }

        self.change_queue(id, |queue| {
            let mut attributes = queue.definition.attributes.clone();
            attributes.is_flow_paused = is_paused;
            queue.redefine(now, attributes, rows);

            queue.unblock_dead_letters();
            queue.counters.failing = None;
            // In other queues, what is past its retention becomes a dead letter.
            if queue.kind != QueueKind::Named || queue.definition.attributes.drop_expired {
                queue.counters.resumed_at = now;
            }
        });
        Ok(Reply::Done)
    }

    /// All flows, each with the queue in which its messages wait.
    pub fn flows(&self) -> impl Iterator<Item = (QueueId, Flow<'_>)> {
        self.queues.keys().filter_map(|id| Some((*id, self.flow_of(*id)?)))
    }
}
