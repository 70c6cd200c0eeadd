//! Forwards published messages to the queue that a subscription has as its endpoint. Each
//! subscription buffers its messages in a queue of its own. The publish moves them from there if it
//! can, and otherwise ticks do.
//!
//! Another shard may reject a message and accept the next. So a message group has only one message
//! on its way there.
//!
//! While the endpoint queue is missing or full, one message is retried after 1 s, 2 s, 4 s and so
//! on. The number of retries is not limited, but messages expire with the topic's retention.

use bytes::Bytes;
use tercet_machine::{Context, Rows, TimestampMs};

use crate::delivery::leases::Lease;
use crate::limits::MAX_FORWARD_RETRY_MS;
use crate::model::address::{BlockedReason, QueueAddress};
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::subscription::SubscriptionEndpoint;
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::timers::due_work::WorkOutcome;
use crate::transfer::dead_letter::EndedLease;
use crate::transfer::local::{LeavingMessage, TransferRoute};
use crate::transfer::remote::TransferCause;

/// A visible message that may have to move to another queue.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    pub(crate) seq: u64,
    pub(crate) row: MessageRow,
    /// The body, if the message goes to another shard.
    pub(crate) body: Option<Bytes>,
}

impl QueueMachine {
    /// The queue to which messages of `queue` are forwarded. Returns `None` if they are pushed over
    /// HTTP, or if `queue` does not belong to a subscription.
    pub(crate) fn endpoint_queue(&self, queue: QueueId) -> Option<&QueueAddress> {
        match &self.topics.subscriptions.get(&queue)?.attributes.endpoint {
            SubscriptionEndpoint::Queue(address) => Some(address),
            SubscriptionEndpoint::Http { .. } => None,
        }
    }

    /// Moves a message from the subscription's queue `id` to the endpoint queue, if that is due.
    /// `prefetched` has the queues in which the command can look up the message's deduplication id.
    pub(crate) fn forward(
        &mut self,
        context: &Context,
        id: QueueId,
        message: WaitingMessage,
        prefetched: &[QueueId],
        rows: &mut Rows,
    ) -> WorkOutcome {
        let WaitingMessage { seq, row, body } = message;
        let (Some(address), Some(queue)) = (self.endpoint_queue(id), self.live_queue(id)) else {
            return WorkOutcome::NotDue;
        };
        let is_due = queue.next_forward().is_some_and(|due| due <= context.now);
        let is_expired = queue.expiry(row.enqueued) <= context.now;
        if !is_due || is_expired || !queue.is_visible(seq) || !queue.leads_its_group(seq) {
            return WorkOutcome::NotDue;
        }
        match self.route(&address.target(), &row, body.as_ref(), rows) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(TransferRoute::Local(target)))
                if !row.dedup_id.is_empty() && !prefetched.contains(&target) =>
            {
                WorkOutcome::NotDue
            }
            Ok(Some(route)) => {
                let cause = TransferCause::Forward;
                let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
                self.transfer(context, message, route, rows)
            }
            Err(blocked) => {
                self.change_queue(id, |queue| queue.record_forward_failure(context.now, blocked));
                WorkOutcome::Done
            }
        }
    }

    /// Gives up a visible message of the subscription's queue `id`: its endpoint queue is missing.
    pub(crate) fn reject_copy(
        &mut self,
        context: &Context,
        id: QueueId,
        WaitingMessage { seq, row, body }: WaitingMessage,
        rows: &mut Rows,
    ) {
        let attempts = DeliveryAttempts { failed: 1, is_rejected: true, ..Default::default() };
        let lease = Lease { is_parked: true, ..Lease::new(seq, attempts, context.now, 0) };
        let park = |queue: &mut Queue| {
            let delivery = queue.take_without_delivery(seq)?;
            queue.start_lease(delivery, lease);
            Some(delivery)
        };
        // If the dead-letter queue is in another shard, a tick moves the parked message.
        if let Some(delivery) = self.change_queue(id, park).flatten() {
            self.dead_letter(context, id, EndedLease { delivery, lease, row, body }, rows);
        }
    }
}

impl Queue {
    /// Up to `count` messages that can be forwarded now, in order.
    pub(crate) fn next_forwards(&self, is_remote: bool, count: usize) -> Vec<u64> {
        let of_lane = |lane| {
            let count = if is_remote && self.is_message_group(lane) { 1 } else { count };
            self.index.list_ready(self.visible_span(lane, 0), count)
        };
        self.lanes.in_service_order().flat_map(of_lane).take(count).collect()
    }

    /// Whether no earlier message of the same message group is still in this queue.
    fn leads_its_group(&self, seq: u64) -> bool {
        let lane = lane_of(seq);
        self.lanes.get(lane).is_none_or(|state| {
            !state.name.has_group()
                || (state.leased == 0 && self.first_visible(lane, 0) == Some(seq))
        })
    }

    /// Records that the endpoint did not accept a message, and doubles the time until the next
    /// attempt.
    pub(crate) fn record_forward_failure(&mut self, now: TimestampMs, blocked: BlockedReason) {
        let earlier_failures = self.counters.failing.map_or(0, |failure| failure.times);
        let wait_ms = 1_000_u64
            .saturating_mul(2_u64.saturating_pow(earlier_failures))
            .min(MAX_FORWARD_RETRY_MS);
        self.record_failure(now, Some(blocked), now.plus(wait_ms));
    }
}
