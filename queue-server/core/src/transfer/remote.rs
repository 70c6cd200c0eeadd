//! Transfers to queues of other shards. A *transfer* moves one message to another queue
//! (see `local`). To another shard it goes as an outbox record, and it is *in transit* until
//! that shard has accepted or rejected it. Meanwhile a lease without a consumer keeps it invisible.
//!
//! ```text
//!  in its queue ──sent──> in transit ──accepted──> removed from the source queue
//!                             └────────rejected──> stays in the source queue, is retried
//! ```
//!
//! The message keeps its position until the other shard has answered. So its queue
//! still counts it, can record why it was rejected, and can retry it under the policy that is
//! current then. The body is stored in one shard at a time; it travels with the record and comes
//! back with a rejection.
//!
//! While the target rejects dead letters or forwarded messages, only one is sent at a time. A
//! redrive pauses after a rejection instead.

use bytes::Bytes;
use tercet_machine::{Context, Destination, Layout, OutboxStream, Rows, ShardId, TimestampMs};

use crate::commands::outbox_record::{OutboxRecord, TransferCause, TransferSource};
use crate::limits::{MAX_ACCEPTED_PER_RECORD, max_in_transit};
use crate::model::address::BlockedReason;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{MessageRow, keep_body};
use crate::parts::in_flight::Lease;
use crate::parts::unique_keys::HolderPlace;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;

impl QueueMachine {
    /// Answers that a message was accepted.
    pub(crate) fn accept_transfer(
        &mut self,
        context: &Context,
        stream: OutboxStream,
        source: TransferSource,
        rows: &mut Rows,
    ) {
        if source.shard == context.shard {
            return self.finish_transfer(context, source, rows);
        }
        let to = Destination { shard: source.shard, stream };
        // Consecutive acceptances are batched into one outbox record.
        if let Some(last_record) = rows.last_post(to)
            && let Ok(OutboxRecord::Accepted(mut sources)) = OutboxRecord::from_bytes(last_record)
            && sources.len() < MAX_ACCEPTED_PER_RECORD
        {
            sources.push(source);
            *last_record = OutboxRecord::Accepted(sources).to_bytes();
            return;
        }
        rows.post(to, OutboxRecord::Accepted(vec![source]).to_bytes());
    }

    /// Answers that a message was rejected, and sends its body back.
    pub(crate) fn reject_transfer(
        &mut self,
        context: &Context,
        stream: OutboxStream,
        source: TransferSource,
        reason: BlockedReason,
        body: Bytes,
        rows: &mut Rows,
    ) {
        if source.shard == context.shard {
            return self.undo_transfer(context, source, reason, body, rows);
        }
        let to = Destination { shard: source.shard, stream };
        rows.post(to, OutboxRecord::Rejected { source, reason, body }.to_bytes());
    }

    /// Removes a message that another shard has accepted. Does nothing if the message
    /// is no longer in transit, because it has expired or was erased with its queue.
    pub(crate) fn finish_transfer(
        &mut self,
        context: &Context,
        source: TransferSource,
        rows: &mut Rows,
    ) {
        self.change_queue(source.queue, |queue| queue.finish_transfer(context, source, rows));
        self.forget_if_erased(source.queue, rows);
    }

    /// Takes back a message that another shard has rejected.
    pub(crate) fn undo_transfer(
        &mut self,
        context: &Context,
        source: TransferSource,
        reason: BlockedReason,
        body: Bytes,
        rows: &mut Rows,
    ) {
        let returned = self.change_queue(source.queue, |queue| {
            queue.undo_transfer(context.now, source, reason, body, rows)
        });
        if let Some(seq) = returned.flatten()
            && source.cause == TransferCause::Redrive
        {
            self.resume_redrive(context.now, source, seq, reason, rows);
        }
    }

    /// Whether a dead letter of `queue` may be sent to another shard now. A queue that
    /// is being migrated sends none, since the migration waits for the messages in transit.
    pub(crate) fn can_transfer_from(&self, queue: &Queue) -> bool {
        queue.can_send_dead_letter() && !self.is_migrating_away(queue.id)
    }
}

impl Queue {
    /// Whether the limit on messages in transit is reached.
    pub(crate) fn is_transit_full(&self) -> bool {
        self.leases.in_transit() >= max_in_transit() as u64
    }

    /// Whether one more message may be sent to another shard. While the target rejects
    /// messages (`is_rejecting`), only one may be in transit.
    pub(crate) fn has_transit_capacity(&self, is_rejecting: bool) -> bool {
        if is_rejecting { self.leases.in_transit() == 0 } else { !self.is_transit_full() }
    }

    /// Puts the message at `seq` in transit. `delivery` is its lease, or `None` if it is visible or
    /// parked. Returns the number of the lease that holds it in transit, or `None` if all delivery
    /// numbers are used up.
    pub(crate) fn begin_transfer(
        &mut self,
        seq: u64,
        delivery: Option<DeliveryNumber>,
        enqueued: TimestampMs,
        to: ShardId,
        rows: &mut Rows,
    ) -> Option<DeliveryNumber> {
        let (delivery, attempts) = if let Some(delivery) = delivery {
            (delivery, self.leases.get(delivery)?.attempts)
        } else {
            let delivery = DeliveryNumber::from_count(self.id, self.counters.next_delivery)?;
            self.counters.next_delivery = self.counters.next_delivery.saturating_add(1);
            let attempts = self.take_unleased(seq, rows);
            self.lanes.start_lease(seq);
            (delivery, attempts)
        };
        let deadline = self.transit_deadline(enqueued);
        self.start_lease(
            delivery,
            Lease { seq, deadline, attempts, length_ms: to.0, is_in_transit: true },
        );
        rows.drop_body(self.index.id(seq).body());
        Some(delivery)
    }

    fn transit_lease(&self, source: TransferSource) -> Option<Lease> {
        self.leases.get(source.delivery).filter(|lease| lease.is_in_transit)
    }

    fn finish_transfer(&mut self, context: &Context, source: TransferSource, rows: &mut Rows) {
        let Some(lease) = self.transit_lease(source) else { return };
        let id = self.index.id(lease.seq);
        self.count_transfer(context.now, id, source.cause, QueueId::default(), rows);
        self.erase_leased(source.delivery, rows);
    }

    /// Takes back a rejected message. Returns its position, if it still has one.
    fn undo_transfer(
        &mut self,
        now: TimestampMs,
        source: TransferSource,
        reason: BlockedReason,
        body: Bytes,
        rows: &mut Rows,
    ) -> Option<u64> {
        let lease = self.transit_lease(source).filter(|_| !self.definition.is_deleted)?;
        let seq = lease.seq;
        let id = self.index.id(seq);
        keep_body(id, source.content, body, rows);
        match source.cause {
            TransferCause::DeadLetter(_) => {
                self.record_dead_letter_blocked(id, reason, now, rows);
                if self.has_exhausted_attempts(&lease.attempts) {
                    self.end_lease(source.delivery);
                    self.park(seq, lease.attempts, Parking::dead_letter(now), now, rows);
                    return Some(seq);
                }
            }
            // All messages that were in transit at the first rejection come back, too. Together
            // they count as one failure.
            TransferCause::Forward
                if self.counters.failing.is_none_or(|failure| failure.retry <= now) =>
            {
                self.record_forward_failure(now, reason);
            }
            TransferCause::Move { seq: moved, due }
                if moved == seq && now < due && !self.is_dropped(seq) =>
            {
                let row = MessageRow { enqueued: due, ..self.message(seq, rows)? };
                self.end_lease(source.delivery);
                self.add_delayed(&row, rows);
                self.remove_without_body(seq, rows);
                let lane = self.get_or_create_lane_for(&row);
                self.claim_unique_key(&row, HolderPlace::Delayed { lane, due }, rows);
                self.record_event(NewEvent::new(now, id, EventKind::Delayed, due.0), rows);
                return None;
            }
            TransferCause::Forward | TransferCause::Redrive | TransferCause::Move { .. } => {}
        }
        self.end_lease(source.delivery);
        self.make_visible(seq, lease.attempts, None, now, rows);
        Some(seq)
    }

    /// Counts a message that was transferred. `target` is the queue that it moved to, or 0 if that
    /// is in another shard.
    pub(crate) fn count_transfer(
        &mut self,
        now: TimestampMs,
        id: MessageId,
        cause: TransferCause,
        target: QueueId,
        rows: &mut Rows,
    ) {
        match cause {
            TransferCause::DeadLetter(reason) => {
                self.count_departures(Departure::DeadLettered, 1, now);
                self.counters.dead_letter_blocked = None;
                let event = NewEvent::new(now, id, EventKind::DeadLettered, reason as u64);
                self.record_event(event.with_other(target), rows);
            }
            TransferCause::Forward => {
                self.count_departures(Departure::Forwarded, 1, now);
                self.counters.failing = None;
            }
            TransferCause::Redrive | TransferCause::Move { .. } => {
                self.count_departures(Departure::Redriven, 1, now);
                let kind = if cause == TransferCause::Redrive {
                    EventKind::Redriven
                } else {
                    EventKind::Moved
                };
                let event = NewEvent::new(now, id, kind, 0);
                self.record_event(event.with_other(target), rows);
            }
        }
    }
}
