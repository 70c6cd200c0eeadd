//! What a queue does when a message leaves it for another queue, or arrives from one. The module
//! `transfer` decides where a message goes, and carries it between shards.

use bytes::Bytes;
use tercet_machine::{Context, Count as _, Rows, ShardId, TimestampMs};

use crate::commands::outbox_record::{TransferCause, TransferSource};
use crate::limits::{DOUBTFUL_TRANSIT_MS, max_in_transit};
use crate::model::address::BlockedReason;
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::DeadLetterCount;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{MessageRow, Origin, keep_body};
use crate::model::position::lane_of;
use crate::model::queue_kind::QueueKind;
use crate::model::reply::Accepted;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::parts::in_flight::Lease;
use crate::parts::unique_keys::OwnerPlace;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;

/// A message that leaves its queue.
#[derive(Debug)]
pub(crate) struct LeavingMessage {
    pub(crate) queue: QueueId,
    pub(crate) seq: u64,
    /// The lease that ends with the transfer. It is `None` if the message is visible or parked.
    pub(crate) lease: Option<DeliveryNumber>,
    /// The row for the target.
    pub(crate) row: MessageRow,
    pub(crate) cause: TransferCause,
}

impl Queue {
    /// Whether a message from another queue fits in now. `free_lanes` is how many lanes the shard
    /// may still create.
    pub(crate) fn accepts_transfer(&self, row: &MessageRow, free_lanes: u64) -> bool {
        // Its key may belong to a message that a migration has not brought yet.
        let must_wait = self.lanes.is_arriving() && row.is_checked_for_uniqueness();
        self.count() < self.definition.attributes.max_messages
            && self.has_lane_for(row, free_lanes)
            && !must_wait
    }

    /// The record of where a message came from, for a message that leaves this queue. `reason` is
    /// why it is a dead letter, or `None` if a redrive moves it.
    pub(crate) fn origin(
        &self,
        shard: ShardId,
        row: &MessageRow,
        attempts: DeliveryAttempts,
        reason: Option<DeadLetterCount>,
    ) -> Origin {
        Origin {
            shard,
            queue: self.id,
            name: self.definition.name.clone(),
            enqueued: row.enqueued,
            attempts,
            reason,
            redriven: row.origin.as_ref().map_or(0, |origin| origin.redriven),
            is_redriven: false,
            has_expired_before: reason == Some(DeadLetterCount::Expired)
                || row.has_expired_before(),
        }
    }

    /// The number of messages that wait for the answer of another shard.
    pub(crate) fn in_transit(&self) -> u64 {
        self.leases.in_transit()
    }

    /// Whether the limit on messages in transit is reached.
    pub(crate) fn is_transit_full(&self) -> bool {
        self.leases.in_transit() >= max_in_transit() as u64
    }

    /// Whether one more message may be sent to another shard. While the target rejects
    /// messages (`is_rejecting`), only one may be in transit.
    pub(crate) fn has_transit_capacity(&self, is_rejecting: bool) -> bool {
        if is_rejecting { self.leases.in_transit() == 0 } else { !self.is_transit_full() }
    }
}

/// The changes that a transfer makes to the queue that a message leaves or enters.
pub(crate) struct Transit<'a> {
    queue: &'a mut Queue,
}

impl<'a> Transit<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Adds a transferred message. `source` is the queue that it left, or 0 if it came from another
    /// shard. A forwarded message is new here: it is deduplicated and numbered like a sent one.
    pub(crate) fn arrive(
        &mut self,
        now: TimestampMs,
        source: QueueId,
        cause: TransferCause,
        mut row: MessageRow,
        rows: &mut Rows,
    ) {
        let id = row.id;
        let is_new = cause == TransferCause::Forward;
        let key = if is_new { self.queue.dedup_key(&row.group, &row.dedup_id) } else { None };
        if is_new && let Some(original) = self.original_of_forwarded(&row, key.as_ref(), now, rows)
        {
            rows.drop_body(id.body());
            self.queue.record_event(NewEvent::new(now, original.id, EventKind::Duplicate, 0), rows);
            return;
        }

        self.queue.counters.totals.arrived.increase(1);
        if is_new {
            self.queue.remove_replaced(&row, now, rows);
        }

        // A dead letter of a subscription has no number yet.
        if is_new || row.sequence == 0 {
            row.sequence = self.queue.last_sequence(&row.group);
        }
        if let Some(key) = key {
            let accepted = Accepted { id, sequence: row.sequence, sent: row.sent };
            self.queue.remember_result(key, FirstResult::Message(accepted), now, rows);
        }

        let event = NewEvent::new(now, id, EventKind::Arrived, 0).with_other(source);
        self.queue.enqueue(&mut [row], None, event, rows);
    }

    /// The message that a forwarded one repeats, by its deduplication id or its unique key.
    fn original_of_forwarded(
        &self,
        row: &MessageRow,
        key: Option<&DedupKey>,
        now: TimestampMs,
        rows: &Rows,
    ) -> Option<Accepted> {
        // Messages that were published far apart can wait in a subscription, and arrive together.
        let window_ms =
            u64::from(self.queue.definition.attributes.dedup_window_s).saturating_mul(1_000);
        if let Some(key) = key
            && let Some(FirstResult::Message(original)) =
                self.queue.dedup.first_result(key, now, rows)
            && original.sent.0.abs_diff(row.sent.0) < window_ms
        {
            return Some(original);
        }

        self.queue.original_of_copy(row, now)
    }

    /// Removes a message that moves to the queue `target` of this shard. Its body stays.
    pub(crate) fn depart(
        &mut self,
        now: TimestampMs,
        message: &LeavingMessage,
        target: QueueId,
        rows: &mut Rows,
    ) {
        if let Some(delivery) = message.lease {
            self.queue.end_lease(delivery);
        } else {
            self.queue.take_unleased(message.seq, rows);
        }

        self.count_transfer(now, message.row.id, message.cause, target, rows);
        self.queue.remove_without_body(message.seq, rows);
    }

    /// Puts the message at `seq` in transit. `delivery` is its lease, or `None` if it is visible or
    /// parked. Returns the number of the lease that keeps it invisible, or `None` if all delivery
    /// numbers are used up.
    pub(crate) fn begin_transfer(
        &mut self,
        seq: u64,
        delivery: Option<DeliveryNumber>,
        enqueued: TimestampMs,
        to: ShardId,
        rows: &mut Rows,
    ) -> Option<DeliveryNumber> {
        let queue = &mut *self.queue;
        let (delivery, attempts) = if let Some(delivery) = delivery {
            (delivery, queue.leases.get(delivery)?.attempts)
        } else {
            let delivery = queue.next_receipt()?;
            queue.counters.next_delivery = queue.counters.next_delivery.saturating_add(1);
            let attempts = queue.take_unleased(seq, rows);
            queue.lanes.start_lease(seq);
            (delivery, attempts)
        };

        let deadline = queue.transit_deadline(enqueued);
        queue.start_lease(
            delivery,
            Lease { seq, deadline, attempts, length_ms: to.0, is_in_transit: true },
        );
        rows.drop_body(queue.index.id(seq).body());
        Some(delivery)
    }

    fn transit_lease(&self, source: TransferSource) -> Option<Lease> {
        self.queue.leases.get(source.delivery).filter(|lease| lease.is_in_transit)
    }

    /// Removes a message that another shard has accepted, unless it is no longer in transit.
    pub(crate) fn finish_transfer(
        &mut self,
        context: &Context,
        source: TransferSource,
        rows: &mut Rows,
    ) {
        let Some(lease) = self.transit_lease(source) else { return };

        let id = self.queue.index.id(lease.seq);
        self.count_transfer(context.now, id, source.cause, QueueId::default(), rows);
        self.queue.erase_leased(source.delivery, rows);
    }

    /// Takes back a rejected message. Returns its position, if it still has one.
    pub(crate) fn undo_transfer(
        &mut self,
        now: TimestampMs,
        source: TransferSource,
        reason: BlockedReason,
        body: Bytes,
        rows: &mut Rows,
    ) -> Option<u64> {
        if self.queue.definition.is_deleted {
            return None;
        }
        let lease = self.transit_lease(source)?;

        let seq = lease.seq;
        let id = self.queue.index.id(seq);
        keep_body(id, source.content, body, rows);

        match source.cause {
            TransferCause::DeadLetter(_) => {
                self.queue.record_dead_letter_blocked(id, reason, now, rows);
                if self.queue.has_exhausted_attempts(&lease.attempts) {
                    self.queue.end_lease(source.delivery);
                    self.queue.park(seq, lease.attempts, Parking::dead_letter(now), now, rows);
                    return Some(seq);
                }
            }
            // All messages that were in transit at the first rejection come back, too. Together
            // they count as one failure.
            TransferCause::Forward
                if self.queue.counters.failing.is_none_or(|failure| failure.retry <= now) =>
            {
                self.queue.record_forward_failure(now, reason);
            }
            // A delayed message that an operator tried to move goes back to its delay.
            TransferCause::Move { seq: moved, due }
                if moved == seq && now < due && !self.queue.is_dropped(seq) =>
            {
                let row = MessageRow { enqueued: due, ..self.queue.message(seq, rows)? };
                self.queue.end_lease(source.delivery);
                self.queue.add_delayed(&row, rows);
                self.queue.remove_without_body(seq, rows);

                let lane = self.queue.get_or_create_lane_for(&row);
                self.queue.claim_unique_key(&row, OwnerPlace::Delayed { lane, due }, rows);
                self.queue.record_event(NewEvent::new(now, id, EventKind::Delayed, due.0), rows);
                return None;
            }
            TransferCause::Forward | TransferCause::Redrive | TransferCause::Move { .. } => {}
        }

        self.queue.end_lease(source.delivery);
        self.queue.make_visible(seq, lease.attempts, None, now, rows);
        Some(seq)
    }

    /// Limits the wait for the answers to the transfers that are on their way to `peer`, or to any
    /// shard. After a recovery such an answer may never come.
    pub(crate) fn doubt_transfers(&mut self, now: TimestampMs, peer: Option<ShardId>) {
        // The lease of a message in transit stores the target shard in place of its length.
        let leases = self.queue.leases.iter().filter(|(_, lease)| {
            lease.is_in_transit && peer.is_none_or(|peer| peer.0 == lease.length_ms)
        });

        let length_ms = DOUBTFUL_TRANSIT_MS;
        let deadline = now.plus(length_ms.into());
        for (delivery, lease) in leases.collect::<Vec<_>>() {
            self.queue.put_lease(delivery, Lease { deadline, length_ms, ..lease });
        }
    }

    /// Counts a message that was transferred. `target` is the queue that it moved to, or 0 if that
    /// is in another shard.
    fn count_transfer(
        &mut self,
        now: TimestampMs,
        id: MessageId,
        cause: TransferCause,
        target: QueueId,
        rows: &mut Rows,
    ) {
        let queue = &mut *self.queue;
        match cause {
            TransferCause::DeadLetter(reason) => {
                queue.count_departures(Departure::DeadLettered, 1, now);
                queue.counters.dead_letter_blocked = None;
                let event = NewEvent::new(now, id, EventKind::DeadLettered, reason as u64);
                queue.record_event(event.with_other(target), rows);
            }
            TransferCause::Forward => {
                queue.count_departures(Departure::Forwarded, 1, now);
                queue.counters.failing = None;
            }
            TransferCause::Redrive | TransferCause::Move { .. } => {
                queue.count_departures(Departure::Redriven, 1, now);
                let kind = if cause == TransferCause::Redrive {
                    EventKind::Redriven
                } else {
                    EventKind::Moved
                };
                let event = NewEvent::new(now, id, kind, 0);
                queue.record_event(event.with_other(target), rows);
            }
        }
    }

    /// Makes a dead letter of the visible copy at `seq`, because the endpoint queue of its
    /// subscription is missing.
    pub(crate) fn reject_copy(&mut self, seq: u64, now: TimestampMs, rows: &mut Rows) {
        let attempts = DeliveryAttempts { failed: 1, is_rejected: true, ..Default::default() };
        self.queue.withdraw(seq, rows);
        self.queue.park(seq, attempts, Parking::dead_letter(now), now, rows);
    }

    /// Ends the wait of a dead letter that has nowhere to go: it has expired, or the policy has
    /// changed, or its subscription has no dead-letter queue.
    pub(crate) fn end_dead_letter(
        &mut self,
        seq: u64,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        let attempts = queue.take_unleased(seq, rows);
        if queue.has_expired(seq, row, now) {
            queue.drop_message(seq, now, rows);
        } else if queue.has_exhausted_attempts(&attempts) {
            queue.erase(seq, rows);
            queue.count_departures(Departure::GivenUp, 1, now);
        } else {
            queue.make_visible(seq, attempts, Some(row.enqueued), now, rows);
            return WorkOutcome::Readied(queue.id);
        }
        WorkOutcome::Done
    }

    /// Sends the lane of a message that a tick forwards to the back of the line.
    pub(crate) fn end_forward_turn(&mut self, seq: u64) {
        let queue = &mut *self.queue;
        if queue.kind == QueueKind::Forwarded && queue.lanes.count() > 0 {
            queue.counters.next_delivery = queue.counters.next_delivery.saturating_add(1);
            queue.lanes.deliver(lane_of(seq), 0, queue.counters.next_delivery);
        }
    }
}
