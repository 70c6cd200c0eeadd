//! Dead letters: a message that could not be consumed, or that is too old, moves to the queue of
//! its dead-letter policy.
//!
//! If that queue does not accept it, the message stays in its source queue: a visible message stays
//! visible, and a leased message is *parked*, which means that it stays invisible under a lease
//! that no consumer holds (see `leases`). The move is retried later, and the status of the source
//! queue shows the reason.

use bytes::Bytes;
use tercet_machine::{Context, Rows, ShardId, TimestampMs};

use crate::delivery::leases::Lease;
use crate::limits::{
    DEAD_LETTER_RETRY_MS, DEAD_LETTER_RETRY_MS_PER_LEASE, MIN_DEAD_LETTER_RETRY_MS,
};
use crate::model::address::BlockedReason;
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::DeadLetterCount;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::{MessageRow, Origin};
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::timers::due_work::WorkOutcome;
use crate::transfer::forward::WaitingMessage;
use crate::transfer::local::LeavingMessage;
use crate::transfer::remote::TransferCause;

/// A lease that has ended, and its message.
#[derive(Debug)]
pub(crate) struct EndedLease {
    pub(crate) delivery: DeliveryNumber,
    pub(crate) lease: Lease,
    pub(crate) row: MessageRow,
    /// The body, if the message goes to another shard.
    pub(crate) body: Option<Bytes>,
}

impl QueueMachine {
    /// Moves the message of an ended lease to the dead-letter queue. If the queue belongs to a
    /// subscription that has no dead-letter queue, the message is dropped.
    pub(crate) fn dead_letter(
        &mut self,
        context: &Context,
        id: QueueId,
        ended: EndedLease,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let EndedLease { delivery, lease, mut row, body } = ended;
        let Some(queue) = self.live_queue(id) else { return WorkOutcome::NotDue };
        let Some(policy) = queue.definition.attributes.dead_letter.clone() else {
            return self.give_up(id, delivery, lease.seq, rows);
        };
        let address = policy.address();
        if self.is_remote(address.target()) && !self.can_transfer_from(queue) {
            return self.park(context.now, id, delivery, lease);
        }
        let reason = queue.dead_letter_reason(&lease.attempts, policy.count);
        row.origin = Some(queue.origin(context.shard, &row, lease.attempts, Some(reason)));
        match self.route(&address.target(), &row, body.as_ref(), rows) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(route)) => {
                let (seq, lease) = (lease.seq, Some((delivery, lease.attempts)));
                let cause = TransferCause::DeadLetter(reason);
                let message = LeavingMessage { queue: id, seq, lease, row, cause };
                self.transfer(context, message, route, rows)
            }
            Err(blocked_reason) => {
                self.change_queue(id, |queue| {
                    queue.record_dead_letter_blocked(context.now, blocked_reason);
                    let retry_at = queue.dead_letter_retry_at(context.now);
                    let kind = EventKind::DeadLetterBlocked;
                    queue.record_event(NewEvent::new(context.now, row.id, kind, retry_at.0), rows);
                });
                self.park(context.now, id, delivery, lease)
            }
        }
    }

    /// Keeps a dead letter in its queue until the move is retried.
    fn park(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        delivery: DeliveryNumber,
        lease: Lease,
    ) -> WorkOutcome {
        self.change_queue(id, |queue| {
            let deadline = queue.dead_letter_retry_at(now);
            queue.put_lease(delivery, Lease { deadline, is_parked: true, ..lease });
        });
        WorkOutcome::Done
    }

    /// Drops a message that a subscription could not deliver, and counts it.
    fn give_up(
        &mut self,
        id: QueueId,
        delivery: DeliveryNumber,
        seq: u64,
        rows: &mut Rows,
    ) -> WorkOutcome {
        self.change_queue(id, |queue| {
            queue.end_lease(delivery);
            queue.erase(seq, rows);
            queue.counters.totals.given_up = queue.counters.totals.given_up.saturating_add(1);
        });
        WorkOutcome::Done
    }

    /// Moves a visible message to the dead-letter queue if it is too old.
    pub(crate) fn dead_letter_by_age(
        &mut self,
        context: &Context,
        id: QueueId,
        message: WaitingMessage,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let (now, WaitingMessage { seq, mut row, body }) = (context.now, message);
        let Some(queue) = self.live_queue(id) else { return WorkOutcome::NotDue };
        let attributes = &queue.definition.attributes;
        let is_due = queue.is_too_old(row.enqueued, now)
            && queue.counters.age_retry_at <= now
            && queue.is_visible(seq);
        let Some(policy) = attributes.dead_letter.clone().filter(|_| is_due) else {
            return WorkOutcome::NotDue;
        };
        let address = policy.address();
        let retry_at = queue.dead_letter_retry_at(now);
        if self.is_remote(address.target()) && !self.can_transfer_from(queue) {
            self.change_queue(id, |queue| queue.counters.age_retry_at = retry_at);
            return WorkOutcome::Done;
        }
        row.origin =
            Some(queue.origin(context.shard, &row, queue.attempts(seq), Some(policy.count)));
        match self.route(&address.target(), &row, body.as_ref(), rows) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(route)) => {
                let cause = TransferCause::DeadLetter(policy.count);
                let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
                self.transfer(context, message, route, rows)
            }
            Err(blocked_reason) => {
                self.change_queue(id, |queue| {
                    queue.record_dead_letter_blocked(now, blocked_reason);
                    queue.counters.age_retry_at = retry_at;
                });
                WorkOutcome::Done
            }
        }
    }
}

impl Queue {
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
        }
    }

    /// When a dead letter that cannot move now is tried again. A dead-letter queue that is being
    /// consumed accepts a message now and then, and so keeps the delay short.
    pub(crate) fn dead_letter_retry_at(&self, now: TimestampMs) -> TimestampMs {
        let since = self.counters.dead_letter_blocked_since;
        let blocked_ms = self.counters.dead_letter_blocked.map_or(0, |_| now.since(since));
        let leases = self.leases.len();
        let delay_ms = blocked_ms.max(leases.saturating_mul(DEAD_LETTER_RETRY_MS_PER_LEASE));
        now.plus(delay_ms.clamp(MIN_DEAD_LETTER_RETRY_MS, DEAD_LETTER_RETRY_MS))
    }

    /// Stores why a dead letter could not move, and since when.
    pub(crate) fn record_dead_letter_blocked(&mut self, now: TimestampMs, reason: BlockedReason) {
        if self.counters.dead_letter_blocked.replace(reason).is_none() {
            self.counters.dead_letter_blocked_since = now;
        }
    }

    /// When the next visible message becomes a dead letter because of its age, or when a blocked
    /// move is retried.
    pub(crate) fn next_dead_letter_by_age(&self) -> Option<TimestampMs> {
        let age_ms = self.definition.attributes.dead_letter_age_ms()?;
        let oldest = self.lanes.oldest().filter(|_| !self.is_transit_full())?;
        Some(self.time_of_age(oldest, age_ms).max(self.counters.age_retry_at))
    }
}
