//! Forwards messages from the queue of a subscription to the queue of its endpoint.
//!
//! While that queue is missing or full, one message is tried again after 1 s, 2 s, 4 s and so on.
//! No message is given up; it expires with the topic's retention.

use bytes::Bytes;
use machine::{Context, Rows, TimestampMs};

use crate::address::{BlockedReason, QueueAddress};
use crate::due_work::WorkOutcome;
use crate::ids::QueueId;
use crate::limits::MAX_FORWARD_RETRY_MS;
use crate::message::MessageRow;
use crate::queue::Queue;
use crate::queue_machine::QueueMachine;
use crate::remote_transfer::TransferCause;
use crate::subscription::SubscriptionEndpoint;
use crate::transfer::LeavingMessage;

/// A visible message that may have to move to another queue.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    pub(crate) seq: u64,
    pub(crate) row: MessageRow,
    /// The body, if the message goes to another replication group.
    pub(crate) body: Option<Bytes>,
}

impl QueueMachine {
    /// The queue to which messages of `queue` are forwarded. `None`: they are pushed, or it is not
    /// the queue of a subscription.
    pub(crate) fn endpoint_queue(&self, queue: QueueId) -> Option<&QueueAddress> {
        match &self.topics.subscriptions.get(&queue)?.attributes.endpoint {
            SubscriptionEndpoint::Queue(address) => Some(address),
            SubscriptionEndpoint::Http { .. } => None,
        }
    }

    pub(crate) fn forward(
        &mut self,
        context: &Context,
        id: QueueId,
        message: WaitingMessage,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let WaitingMessage { seq, row, body } = message;
        let (Some(address), Some(queue)) = (self.endpoint_queue(id), self.live(id)) else {
            return WorkOutcome::NotDue;
        };
        let is_due = queue.next_forward().is_some_and(|due| due <= context.now);
        let is_expired =
            row.enqueued.plus(queue.definition.attributes.retention_ms()) <= context.now;
        if !is_due || is_expired || !queue.is_visible(seq) {
            return WorkOutcome::NotDue;
        }
        match self.route(&address.target(), &row, body.as_ref()) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(route)) => {
                let cause = TransferCause::Forward;
                let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
                self.transfer(context, message, route, rows)
            }
            Err(blocked) => {
                self.change(id, |queue| queue.note_forward_failure(context.now, blocked));
                WorkOutcome::Done
            }
        }
    }
}

impl Queue {
    /// The endpoint did not accept a message. The time until the next attempt doubles.
    pub(crate) fn note_forward_failure(&mut self, now: TimestampMs, blocked: BlockedReason) {
        let former = self.counters.failing.map_or(0, |failing| failing.times);
        let wait_ms =
            1_000_u64.saturating_mul(2_u64.saturating_pow(former)).min(MAX_FORWARD_RETRY_MS);
        self.note_failure(now, Some(blocked), now.plus(wait_ms));
    }
}
