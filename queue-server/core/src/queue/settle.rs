//! Applies the command with which a consumer *settles* a delivery: it acks the message, extends its
//! lease, or nacks it (`Release` in the API). The server also returns messages here that never
//! reached a client.
//!
//! A receipt is valid while the timestamp of the log entry is before the deadline of its lease,
//! regardless of ticks. After the deadline, only `SettleAction::AckLate` and `Return` still have an
//! effect, because they can find the message by its id.
//!
//! Consecutive settlements that do the same to a run of leases are applied in one step.

use tercet_machine::{Context, Rows, TimestampMs};

use crate::collections::packed_map::narrow;
use crate::commands::command::{SettleAction, Settlement};
use crate::limits::{MAX_DELAY_MS, MAX_LEASE_MS, MIN_LAST_LEASE_MS};
use crate::model::attempts::DeliveryAttempts;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::DeliveryNumber;
use crate::model::position::lane_of;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::parts::in_flight::{Lease, LeaseRun};
use crate::parts::ready::message_index::IndexedRun;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;

/// Why a consumer ends a lease without an ack.
#[derive(Clone, Copy, Debug)]
enum NackReason {
    /// It hands the message back, which does not count as a failed attempt.
    Released,
    /// It has failed to process the message.
    Failed,
}

impl Queue {
    /// Retains or erases acked messages, which are neither ready nor leased any more.
    fn finish_ack(&mut self, context: &Context, run: IndexedRun, rows: &mut Rows) {
        let may_retain = self.definition.attributes.rewind_s > 0;
        if !may_retain {
            self.erase_run(run, rows);
        }

        for (seq, id) in run.positions().zip(run.ids()) {
            let is_retained = may_retain && self.retain_or_erase(seq, rows);
            let event = NewEvent::new(context.now, id, EventKind::Acked, u64::from(is_retained));
            self.record_event(event, rows);
        }

        if matches!(self.kind, QueueKind::Pushed { .. }) {
            self.counters.failing = None;
        }
        self.count_departures(Departure::Acked, run.count, context.now);
    }

    /// Keeps an acked message for a rewind, if that is possible. Returns whether it is.
    fn retain_or_erase(&mut self, seq: u64, rows: &mut Rows) -> bool {
        let lane = lane_of(seq);
        let is_retained = !self.lanes.blocks_deferred_lane(lane)
            && self.retained.add(seq, self.lanes.floor(lane));
        if is_retained {
            self.free_unique_key(self.index.id(seq), rows);
        } else {
            self.erase(seq, rows);
        }
        is_retained
    }

    /// Replaces the leases of `messages` by ones with another deadline.
    pub(super) fn set_deadlines(
        &mut self,
        context: &Context,
        leases: LeaseRun,
        messages: IndexedRun,
        rows: &mut Rows,
    ) {
        self.put_leases(leases);
        for id in messages.ids() {
            self.record_event(
                NewEvent::new(context.now, id, EventKind::Extended, leases.first.deadline.0),
                rows,
            );
        }
    }

    /// Ends leases without an ack. Each message gets a backoff of its own, so they are handled one
    /// by one.
    fn nack(
        &mut self,
        context: &Context,
        mut leases: LeaseRun,
        delay_ms: u64,
        reason: NackReason,
        rows: &mut Rows,
    ) {
        let kind = match reason {
            NackReason::Released => EventKind::Nacked,
            NackReason::Failed => {
                leases.first.attempts = leases.first.attempts.fail();
                EventKind::Failed
            }
        };

        for (receipt, lease) in leases.iter() {
            let delay_ms = match reason {
                NackReason::Released => delay_ms,
                NackReason::Failed => {
                    self.record_push_failure(context.now);
                    // A consumer's own delay takes precedence.
                    if delay_ms > 0 { delay_ms } else { self.backoff_ms(context, &lease) }
                }
            };

            self.record_event(
                NewEvent::new(context.now, self.index.id(lease.seq), kind, delay_ms),
                rows,
            );
            self.requeue(context, receipt, lease, delay_ms, rows);
        }
    }

    /// How long the message of a failed delivery waits. One that has used up its attempts does not.
    /// Units: milliseconds.
    pub(super) fn backoff_ms(&self, context: &Context, lease: &Lease) -> u64 {
        if self.has_exhausted_attempts(&lease.attempts) {
            return 0;
        }
        self.definition
            .attributes
            .backoff_in_effect()
            .wait_ms(lease.attempts.failed, context.seed ^ lease.seq)
    }

    /// When a parked message stops waiting: after `wait_ms`, or earlier if its retention ends,
    /// because an expired message must not block its message group.
    ///
    /// The exact expiry is in the message's row, which is not loaded here. So the retention is
    /// counted from the first receive, which gives a time that is never too early.
    fn end_of_wait(
        &self,
        attempts: &DeliveryAttempts,
        now: TimestampMs,
        wait_ms: u64,
    ) -> TimestampMs {
        now.plus(wait_ms).min(self.expiry(attempts.first_received))
    }

    /// Ends a lease of zero duration, as a tick would.
    pub(super) fn expire_at_once(
        &mut self,
        context: &Context,
        receipt: DeliveryNumber,
        rows: &mut Rows,
    ) {
        let Some(lease) = self.leases.get(receipt) else { return };
        let id = self.index.id(lease.seq);
        self.record_event(NewEvent::new(context.now, id, EventKind::LeaseEnded, receipt.0), rows);

        let lease = Lease { attempts: lease.attempts.fail(), ..lease };
        let wait_ms = self.backoff_ms(context, &lease);
        if wait_ms == 0 && !self.moves_after_lease(&lease.attempts) {
            return self.requeue(context, receipt, lease, 0, rows);
        }

        // A dead letter has to stay until the leader has read it for the reply to the receive.
        let until = self.end_of_wait(&lease.attempts, context.now, wait_ms);
        let until = until.max(context.now.plus(MIN_LAST_LEASE_MS));
        self.end_lease(receipt);
        self.park(lease.seq, lease.attempts, Parking::until(until), context.now, rows);
    }

    /// Ends a lease, and makes its message visible after `delay_ms`.
    ///
    /// A message that has used up its attempts is a dead letter instead. Moving it needs its row,
    /// which this command has not prefetched. So it is parked, and the next tick moves it.
    fn requeue(
        &mut self,
        context: &Context,
        receipt: DeliveryNumber,
        Lease { seq, attempts, .. }: Lease,
        delay_ms: u64,
        rows: &mut Rows,
    ) {
        let now = context.now;
        self.end_lease(receipt);

        if self.moves_after_lease(&attempts) {
            self.park(seq, attempts, Parking::dead_letter(now), now, rows);
        } else if delay_ms > 0 {
            let until = self.end_of_wait(&attempts, now, delay_ms);
            self.park(seq, attempts, Parking::until(until), now, rows);
        } else {
            self.make_visible(seq, attempts, None, now, rows);
        }
    }

    /// See [`crate::Command::Settle`]. Each settlement has its own result. During a migration, the
    /// message of a delivery below `awaited_below` may not have arrived yet.
    pub(crate) fn settle(
        &mut self,
        context: &Context,
        settlements: &[Settlement],
        awaited_below: Option<DeliveryNumber>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let mut extended_to = None;
        for settlement in settlements {
            match settlement.action {
                SettleAction::Extend(lease_ms) => {
                    if !(1..=MAX_LEASE_MS).contains(&lease_ms) {
                        return Err(Refusal::LeaseOutOfRange);
                    }
                    extended_to = Some(context.now.plus(lease_ms));
                }
                SettleAction::Nack { delay_ms, .. } if delay_ms > MAX_DELAY_MS => {
                    return Err(Refusal::DelayOutOfRange);
                }
                _ => {}
            }
        }

        let mut results = Vec::with_capacity(settlements.len());
        while let Some(rest @ [next, ..]) = settlements.get(results.len()..) {
            let (result, count) = self.settle_next(context, rest, rows);
            let may_arrive = awaited_below.is_some_and(|number| next.receipt < number);
            let refusal = match result {
                // A consumer takes a missing message for deleted.
                Err(Refusal::MessageMissing) if may_arrive => Some(Refusal::QueueMigrating),
                result => result.err(),
            };
            results.extend(std::iter::repeat_n(refusal, narrow(count)));
        }

        Ok(match extended_to {
            Some(deadline) => Reply::Extended { deadline, results },
            None => Reply::Settled { results },
        })
    }

    /// Applies the first of `settlements`, and those that continue it. Returns their result and
    /// their number.
    fn settle_next(
        &mut self,
        context: &Context,
        settlements: &[Settlement],
        rows: &mut Rows,
    ) -> (Result<(), Refusal>, u64) {
        let next = *settlements.first().expect("a settlement is left");
        if matches!(next.action, SettleAction::SetLease(ms) if ms > MAX_LEASE_MS) {
            return (Err(Refusal::LeaseOutOfRange), 1);
        }

        match self.first_valid_run(settlements, context.now) {
            Some((leases, messages)) => {
                (self.settle_run(context, leases, messages, next.action, rows), leases.count)
            }
            None => (self.settle_late(context, next, rows), 1),
        }
    }

    /// The run of leases to which the first settlements do the same, and its messages. Returns
    /// `None` if the first receipt is not valid.
    fn first_valid_run(
        &self,
        settlements: &[Settlement],
        now: TimestampMs,
    ) -> Option<(LeaseRun, IndexedRun)> {
        let first = settlements.first()?;
        let leases = self.leases.run_from(first.receipt)?;
        if leases.first.is_in_transit || leases.first.deadline <= now {
            return None;
        }

        let messages = self.index.run_at(leases.first.seq, leases.count);
        let matching =
            settlements.iter().zip(0..messages.count).take_while(|(settlement, steps)| {
                settlement.action == first.action
                    && settlement.receipt == first.receipt.plus(*steps)
                    && settlement.message.is_none_or(|id| id == messages.id.plus(*steps))
            });

        match matching.count() as u64 {
            0 => None,
            count => Some((LeaseRun { count, ..leases }, IndexedRun { count, ..messages })),
        }
    }

    /// Refuses: `LeaseTooLong`.
    fn settle_run(
        &mut self,
        context: &Context,
        mut leases: LeaseRun,
        messages: IndexedRun,
        action: SettleAction,
        rows: &mut Rows,
    ) -> Result<(), Refusal> {
        match action {
            SettleAction::Ack | SettleAction::AckLate => {
                self.end_leases(leases);
                self.finish_ack(context, messages, rows);
            }
            SettleAction::SetLease(0) => {
                // Many workers fail a job in this way. But a worker that shuts down also hands back
                // what it has prefetched, so the first time is no failure.
                let is_failure = self.definition.attributes.backoff_in_effect().min_ms > 0
                    && leases.first.attempts.was_nacked_before();
                let reason = if is_failure { NackReason::Failed } else { NackReason::Released };
                self.nack(context, leases, 0, reason, rows);
            }
            SettleAction::SetLease(lease_ms) | SettleAction::Extend(lease_ms) => {
                leases.first = leases.first.with_deadline(context.now.plus(lease_ms));
                let is_limited = matches!(action, SettleAction::SetLease(_));
                if is_limited && u64::from(leases.first.length_ms) > MAX_LEASE_MS {
                    return Err(Refusal::LeaseTooLong);
                }

                self.set_deadlines(context, leases, messages, rows);
            }
            SettleAction::Nack { delay_ms, failed } => {
                let reason = if failed { NackReason::Failed } else { NackReason::Released };
                self.nack(context, leases, delay_ms, reason, rows);
            }
            SettleAction::Reject => {
                leases.first.attempts.is_rejected = self.kind != QueueKind::Named;
                self.nack(context, leases, 0, NackReason::Failed, rows);
            }
            SettleAction::Return => {
                self.refund_deliveries(leases);
                self.end_leases(leases);

                // No dead-letter check is needed: a message returns to the attempts that it had
                // while it was visible.
                let attempts = leases.first.attempts.undo_receive();
                for (seq, id) in messages.positions().zip(messages.ids()) {
                    self.record_event(NewEvent::new(context.now, id, EventKind::Nacked, 0), rows);
                    self.make_visible(seq, attempts, None, context.now, rows);
                }
            }
        }
        Ok(())
    }

    /// Settles a delivery after its lease has ended.
    ///
    /// Refuses: `StaleReceipt`, `LeaseExpired`, `ReceivedAgain`, `MessageMissing`.
    fn settle_late(
        &mut self,
        context: &Context,
        Settlement { receipt, message, action }: Settlement,
        rows: &mut Rows,
    ) -> Result<(), Refusal> {
        let message = message.ok_or(Refusal::StaleReceipt)?;

        // The lease still exists if no tick has ended it yet.
        let lease = self.leases.get(receipt).filter(|lease| self.index.id(lease.seq) == message);
        let receipt_seq = lease.map(|lease| lease.seq);
        let seq = receipt_seq
            .into_iter()
            .chain(self.attempts.positions_of(message))
            .find(|seq| !self.is_dropped(*seq) && !self.leases.is_in_transit(*seq))
            .ok_or(Refusal::MessageMissing)?;

        let lease = lease.filter(|lease| lease.seq == seq);
        if lease.is_none() && !self.is_unleased(seq) {
            if action == SettleAction::Return {
                return self.return_received_again(seq);
            }
            return Err(Refusal::ReceivedAgain);
        }

        let messages = self.index.run_at(seq, 1);
        match (action, lease) {
            (SettleAction::AckLate | SettleAction::Return, Some(lease)) => {
                self.settle_run(context, LeaseRun::single(receipt, lease), messages, action, rows)?;
            }
            (SettleAction::AckLate, None) => {
                self.take_unleased(seq, rows);
                self.finish_ack(context, messages, rows);
            }
            (SettleAction::Return, None) => self.return_expired(context, seq, rows),
            _ => return Err(Refusal::LeaseExpired),
        }
        Ok(())
    }

    /// Takes back an attempt whose lease has expired, as one of zero duration always has. Otherwise
    /// a message that fits into no reply would become a dead letter, although nobody has seen it.
    fn return_expired(&mut self, context: &Context, seq: u64, rows: &mut Rows) {
        let id = self.index.id(seq);
        self.record_event(NewEvent::new(context.now, id, EventKind::Nacked, 0), rows);
        self.refund_expired_delivery(seq);

        let attempts = self.attempts.get(seq).undo_expired_receive();
        if self.is_visible(seq) {
            self.put_attempts(seq, attempts, rows);
        } else {
            self.take_unleased(seq, rows);
            self.make_visible(seq, attempts, None, context.now, rows);
        }
    }

    /// As [`Self::return_expired`], for a message that another receive has leased since. It stays
    /// with that consumer.
    fn return_received_again(&mut self, seq: u64) -> Result<(), Refusal> {
        let (receipt, lease) = self.leases.at_position(seq).ok_or(Refusal::ReceivedAgain)?;
        self.refund_expired_delivery(seq);

        let lease = Lease { attempts: lease.attempts.undo_expired_receive(), ..lease };
        self.put_leases(LeaseRun::single(receipt, lease));
        self.attempts.set_redelivered(seq, self.index.id(seq), lease.attempts.received > 1);
        Ok(())
    }
}
