//! Forwards published messages to the queue that a subscription has as its endpoint. Each
//! subscription buffers its messages in a queue of its own. The publish moves them from there if it
//! can, and otherwise ticks do.
//!
//! Another shard may reject one record and accept the next. So a message group has only one record
//! on its way there, with a batch of its first messages.
//!
//! While the endpoint queue is missing or full, one message is retried after 1 s, 2 s, 4 s and so
//! on, until the topic's retention ends. Then messages expire, or go to the subscription's dead-letter
//! queue. If there is one, they go there after a few seconds already if the endpoint is missing.

use bytes::Bytes;
use tercet_machine::{Context, Rows, StoreFailure, TimestampMs};

use crate::collections::shares::{share_of, with_number_left};
use crate::commands::due_work::{DedupLookup, DueWork};
use crate::commands::outbox_record::TransferCause;
use crate::limits::{
    MAX_FORWARD_BATCH, MAX_FORWARD_BATCH_BYTES, MAX_FORWARD_RETRY_MS, MAX_LANES_PER_TURN,
    MAX_QUOTA_RETRY_MS,
};
use crate::model::address::{BlockedReason, QueueAddress};
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::model::queue_kind::QueueKind;
use crate::model::subscription::SubscriptionEndpoint;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::transfer::body_reader::{BodyForTick, BodyReader};
use crate::transfer::fan_out::OutgoingCopies;
use crate::transfer::local::{LeavingMessage, TransferRoute};

/// A visible or parked message that may have to move to another queue.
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
        outgoing: &mut OutgoingCopies,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let WaitingMessage { seq, row, body } = message;
        let (Some(address), Some(queue)) = (self.endpoint_queue(id), self.live_queue(id)) else {
            return WorkOutcome::NotDue;
        };
        if !queue.can_forward(seq, &row, context.now) || !queue.leads_its_group(seq) {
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
                let TransferRoute::Remote(route) = route else {
                    return self.transfer(context, message, route, rows);
                };

                let shard = route.to.shard;
                let Some(record) = self.put_in_transit(context, message, route, rows) else {
                    return WorkOutcome::NotDue;
                };
                outgoing.add(shard, vec![record]);
                WorkOutcome::Done
            }
            Err(blocked) => {
                self.change_queue(id, |queue| queue.record_forward_failure(context.now, blocked));
                WorkOutcome::Done
            }
        }
    }

    /// Sends the first messages of a message group to an endpoint queue in another shard.
    pub(crate) fn forward_batch(
        &mut self,
        context: &Context,
        id: QueueId,
        copies: Vec<(u64, Bytes)>,
        outgoing: &mut OutgoingCopies,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let Some(address) = self.endpoint_queue(id).cloned() else { return WorkOutcome::NotDue };
        let Some((first, _)) = copies.first() else { return WorkOutcome::NotDue };
        let lane = lane_of(*first);
        let leads_its_group =
            self.live_queue(id).is_some_and(|queue| queue.leads_its_group(*first));
        if !leads_its_group || !self.is_remote(address.target()) {
            return WorkOutcome::NotDue;
        }
        let mut destination = None;
        let mut records = Vec::new();
        for (seq, body) in copies {
            let queue = self.live_queue(id).filter(|it| it.first_visible(lane, 0) == Some(seq));
            let Some((queue, row)) = queue.and_then(|it| Some((it, it.message(seq, rows)?))) else {
                break;
            };
            // `next_forward` is over once the first message blocks the only group.
            let may_follow = !records.is_empty()
                && queue.has_transit_capacity(queue.counters.failing.is_some())
                && !queue.has_expired(seq, &row, context.now);
            if !may_follow && !queue.can_forward(seq, &row, context.now) {
                break;
            }
            let route = self.route(&address.target(), &row, Some(&body), rows);
            let Ok(Some(TransferRoute::Remote(route))) = route else { break };
            destination = Some(route.to);
            let cause = TransferCause::Forward;
            let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
            let Some(record) = self.put_in_transit(context, message, route, rows) else { break };
            records.push(record);
        }
        let Some(to) = destination.filter(|_| !records.is_empty()) else {
            return WorkOutcome::NotDue;
        };
        outgoing.add(to.shard, records);
        WorkOutcome::Done
    }

    /// Gives up a visible message of the subscription's queue `id`: its endpoint queue is missing.
    pub(crate) fn reject_copy(
        &mut self,
        context: &Context,
        id: QueueId,
        copy: WaitingMessage,
        rows: &mut Rows,
    ) {
        let attempts = DeliveryAttempts { failed: 1, is_rejected: true, ..Default::default() };
        self.change_queue(id, |queue| {
            queue.withdraw(copy.seq, rows);
            queue.park(copy.seq, attempts, Parking::dead_letter(context.now), context.now, rows);
        });
        // If the dead-letter queue is in another shard, a tick moves the parked message.
        self.dead_letter(context, id, copy, rows);
    }

    /// The items that forward up to `count` messages of a subscription's queue. Lanes take turns.
    pub(crate) fn find_forwards(
        &self,
        queue: &Queue,
        count: usize,
        bodies: &mut BodyReader,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let Some(address) = self.endpoint_queue(queue.id) else { return Ok(Vec::new()) };
        let is_remote = self.is_remote(address.target());
        let local_target = self.queue_id(&address.queue).filter(|_| !is_remote);
        // After a rejection, one message is enough to see whether the endpoint accepts messages
        // again.
        let mut left = if queue.counters.failing.is_some() { 1 } else { count };
        let lanes = queue.lanes.in_service_order().take(left.min(MAX_LANES_PER_TURN)).collect();
        let mut items = Vec::new();
        for (lane, lanes_left) in with_number_left(lanes) {
            let seqs =
                queue.index.list_ready(queue.visible_span(lane, 0), share_of(left, lanes_left));
            left = left.saturating_sub(seqs.len());
            if is_remote && queue.is_message_group(lane) {
                items.extend(self.forward_batch_item(queue, &seqs, bodies)?);
                continue;
            }
            if is_remote {
                for (seq, row) in
                    seqs.iter().copied().zip(self.messages(bodies.rows(), queue.id, &seqs)?)
                {
                    let Some(row) = row else { continue };
                    let body = match bodies.read_copy(&row)? {
                        BodyForTick::Found(body) => Some(body),
                        BodyForTick::TickFull => return Ok(items),
                        BodyForTick::Missing => continue,
                    };
                    items.push(DueWork::Forward { queue: queue.id, seq, body, lookup: None });
                }
                continue;
            }

            let target = local_target.filter(|_| queue.is_message_group(lane));
            for seq in seqs {
                let mut lookup = None;
                if let Some(target) = target
                    && let Some(row) = self.message(bodies.rows(), queue.id, seq)?
                {
                    lookup =
                        Some(DedupLookup { queue: target, group: row.group, id: row.dedup_id });
                }
                items.push(DueWork::Forward { queue: queue.id, seq, body: None, lookup });
            }
        }
        Ok(items)
    }

    /// The item for as many of `seqs` as fit into one outbox record.
    fn forward_batch_item(
        &self,
        queue: &Queue,
        seqs: &[u64],
        bodies: &mut BodyReader,
    ) -> Result<Option<DueWork>, StoreFailure> {
        let seqs = seqs.get(..MAX_FORWARD_BATCH).unwrap_or(seqs);
        let mut copies = Vec::new();
        let mut bytes = 0_usize;
        for (seq, row) in seqs.iter().zip(self.messages(bodies.rows(), queue.id, seqs)?) {
            let Some(row) = row else { break };
            let row_bytes = bilrost::Message::encoded_len(&row);
            bytes = bytes.saturating_add(row_bytes).saturating_add(row.body_bytes as usize);
            if bytes > MAX_FORWARD_BATCH_BYTES && !copies.is_empty() {
                break;
            }
            let BodyForTick::Found(body) = bodies.read_copy(&row)? else { break };
            copies.push((*seq, body));
        }
        Ok((!copies.is_empty()).then_some(DueWork::ForwardBatch { queue: queue.id, copies }))
    }
}

impl Queue {
    /// Sends the lane of a message that a tick forwards to the back of the line.
    pub(crate) fn end_forward_turn(&mut self, seq: u64) {
        if self.kind == QueueKind::Forwarded && self.lanes.count() > 0 {
            self.counters.next_delivery = self.counters.next_delivery.saturating_add(1);
            self.lanes.deliver(lane_of(seq), 0, self.counters.next_delivery);
        }
    }

    fn can_forward(&self, seq: u64, row: &MessageRow, now: TimestampMs) -> bool {
        self.next_forward().is_some_and(|due| due <= now)
            && self.is_visible(seq)
            && !self.has_expired(seq, row, now)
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
        let max_ms = if blocked == BlockedReason::OverQuota {
            MAX_QUOTA_RETRY_MS
        } else {
            MAX_FORWARD_RETRY_MS
        };
        let wait_ms = 1_000_u64.saturating_mul(2_u64.saturating_pow(earlier_failures)).min(max_ms);
        self.record_failure(now, Some(blocked), now.plus(wait_ms));
    }
}
