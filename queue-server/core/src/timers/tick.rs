//! Applies a *tick*: the command that does all work that depends on time. It ends expired leases
//! and delays, moves dead letters, drops messages that have outlived the retention, and erases the
//! rows of dropped messages.
//!
//! The leader selects the items (see `work_finder`). Other commands may be applied before the tick,
//! so each item is checked again here, and does nothing if it is no longer due.

use std::collections::BTreeSet;

use tercet_machine::{Context, Rows, TimestampMs};

use crate::commands::due_work::DueWork;
use crate::limits::{DOUBTFUL_TRANSIT_MS, MAX_TICK_ITEMS};
use crate::model::address::BlockedReason;
use crate::model::attempts::DeliveryAttempts;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::in_flight::Lease;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::storage::keys::DedupPack;
use crate::transfer::fan_out::OutgoingCopies;
use crate::transfer::forward::WaitingMessage;

impl QueueMachine {
    /// For the refusals, see [`crate::Command::Tick`].
    pub(crate) fn tick(
        &mut self,
        context: &Context,
        mut items: Vec<DueWork>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::CountOutOfRange.unless((1..=MAX_TICK_ITEMS).contains(&items.len()))?;
        self.fill_in_bodies(&mut items, rows);

        let mut outgoing = OutgoingCopies::default();
        let mut applied: u32 = 0;
        let mut readied = BTreeSet::new();
        let mut blocked = BTreeSet::new();
        for item in items {
            if let DueWork::Block { queue, is_forward: false, .. } = item {
                blocked.insert(queue);
            }
            let outcomes = match item {
                DueWork::Redrive { queue, batch } => self.redrive(context, queue, batch, rows),
                item => vec![self.apply_item(context, item, &blocked, &mut outgoing, rows)],
            };
            for outcome in &outcomes {
                if let WorkOutcome::Readied(queue) = outcome {
                    readied.insert(*queue);
                }
            }
            let has_changed =
                outcomes.iter().any(|outcome| !matches!(outcome, WorkOutcome::NotDue));
            applied = applied.saturating_add(u32::from(has_changed));
        }

        outgoing.post(rows);
        Ok(Reply::Ticked { applied, readied: readied.into_iter().collect() })
    }

    /// Applies any item but a redrive. The `blocked` queues keep their dead letters.
    fn apply_item(
        &mut self,
        context: &Context,
        item: DueWork,
        blocked: &BTreeSet<QueueId>,
        outgoing: &mut OutgoingCopies,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let now = context.now;
        let row = item.position().and_then(|(id, seq)| self.queues.get(&id)?.message(seq, rows));
        match (item, row) {
            (DueWork::Lease { queue, delivery, seq }, Some(row)) => {
                let outcome = self.change_live(queue, |it| {
                    it.end_expired_lease(context, delivery, seq, &row, rows)
                });
                if blocked.contains(&queue) {
                    return outcome;
                }
                self.move_if_dead_letter(
                    context,
                    queue,
                    WaitingMessage { seq, row, body: None },
                    rows,
                )
                .unwrap_or(outcome)
            }
            (DueWork::Wake { queue, seq }, Some(row)) => {
                let outcome = self.change_live(queue, |it| it.wake(seq, &row, now, rows));
                if blocked.contains(&queue) {
                    return outcome;
                }
                self.move_if_dead_letter(
                    context,
                    queue,
                    WaitingMessage { seq, row, body: None },
                    rows,
                )
                .unwrap_or(outcome)
            }
            (DueWork::DeadLetter { queue, seq, body }, Some(row)) => {
                self.dead_letter(context, queue, WaitingMessage { seq, row, body }, rows)
            }
            (DueWork::Forward { queue, seq, body, lookup }, Some(row)) => {
                let lookup = lookup.filter(|it| (&it.group, &it.id) == (&row.group, &row.dedup_id));
                let target = lookup.map(|it| it.queue);
                self.change_queue(queue, |queue| queue.end_forward_turn(seq));
                self.forward(
                    context,
                    queue,
                    WaitingMessage { seq, row, body },
                    target.as_slice(),
                    outgoing,
                    rows,
                )
            }
            (DueWork::ForwardBatch { queue, copies }, _) => {
                if let Some((seq, _)) = copies.first() {
                    self.change_queue(queue, |queue| queue.end_forward_turn(*seq));
                }
                self.forward_batch(context, queue, copies, outgoing, rows)
            }
            (DueWork::Migrate { queue, batch }, _) => {
                self.send_migration_batch(context, queue, batch, rows)
            }
            (DueWork::MissingBody { queue, seq }, _) => {
                self.change_live(queue, |it| it.drop_without_body(seq, now, rows))
            }
            (DueWork::EndSubscription { queue }, _) => self.end_subscription(now, queue, rows),
            (DueWork::Expire { queue, seq }, Some(row)) => {
                self.change_any(queue, rows, |it, rows| it.expire(seq, row.enqueued, now, rows))
            }
            (DueWork::ExpireRetained { queue, seq }, Some(row)) => {
                self.change_any(queue, rows, |it, _| it.expire_retained(seq, row.enqueued, now))
            }
            (DueWork::Delay { queue, key }, _) => {
                self.change_any(queue, rows, |it, rows| it.end_delay(key, now, rows))
            }
            (DueWork::CorrectDelays { queue, delayed, from, next }, _) => {
                self.change_any(queue, rows, |it, rows| {
                    it.correct_delays(&delayed, from, next, now, rows)
                })
            }
            (DueWork::DedupPacks { queue, packs }, _) => {
                self.change_any(queue, rows, |it, rows| it.end_dedup_packs(&packs, now, rows))
            }
            (DueWork::Events { queue, from, to }, _) => self
                .change_any(queue, rows, |it, rows| it.events.erase(queue, (from, to), now, rows)),
            (DueWork::Erase { queue }, _) => self.change_any(queue, rows, Queue::erase_batch),
            (DueWork::ResumeLanes { queue }, _) => {
                self.change_any(queue, rows, |it, _| it.resume_lanes())
            }
            (DueWork::EndOverrides { queue }, _) => {
                self.change_live(queue, |it| it.end_overrides(now, rows))
            }
            (DueWork::Block { queue, reason, is_forward }, _) => {
                self.change_live(queue, |it| it.block(reason, is_forward, now))
            }
            (DueWork::RateSlots { queue }, _) => {
                self.change_any(queue, rows, |it, _| it.end_due_slots(now))
            }
            (DueWork::Redrive { .. }, _) | (_, None) => WorkOutcome::NotDue,
        }
    }

    /// Applies an item to a queue that is neither deleted nor migrated.
    fn change_live(
        &mut self,
        id: QueueId,
        apply: impl FnOnce(&mut Queue) -> WorkOutcome,
    ) -> WorkOutcome {
        let is_live = self.live_queue(id).is_some();
        is_live.then(|| self.change_queue(id, apply)).flatten().unwrap_or(WorkOutcome::NotDue)
    }

    /// Applies an item to any queue. It may erase the last remains of a deleted one.
    fn change_any(
        &mut self,
        id: QueueId,
        rows: &mut Rows,
        apply: impl FnOnce(&mut Queue, &mut Rows) -> WorkOutcome,
    ) -> WorkOutcome {
        let outcome = self.change_queue(id, |queue| apply(queue, rows));
        self.forget_if_erased(id, rows);
        outcome.unwrap_or(WorkOutcome::NotDue)
    }

    /// Moves a message that is parked as a dead letter, if that needs no further tick. Returns `None`
    /// if nothing has changed.
    fn move_if_dead_letter(
        &mut self,
        context: &Context,
        id: QueueId,
        message: WaitingMessage,
        rows: &mut Rows,
    ) -> Option<WorkOutcome> {
        self.live_queue(id)?.waiting.parked.get(message.seq).filter(|it| it.is_dead_letter)?;
        Some(self.dead_letter(context, id, message, rows))
            .filter(|it| !matches!(it, WorkOutcome::NotDue))
    }
}

impl Queue {
    /// Records why the leader lets no copies, or no dead letters, leave.
    fn block(&mut self, reason: BlockedReason, is_forward: bool, now: TimestampMs) -> WorkOutcome {
        if is_forward {
            self.record_forward_failure(now, reason);
        } else {
            self.block_dead_letters(reason, now);
        }
        WorkOutcome::Done
    }

    /// Ends a lease if it still exists and has expired. That counts as a failed delivery.
    fn end_expired_lease(
        &mut self,
        context: &Context,
        delivery: DeliveryNumber,
        seq: u64,
        row: &MessageRow,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let now = context.now;
        let lease = self.leases.get(delivery).filter(|it| it.seq == seq && it.deadline <= now);
        let Some(lease) = lease else { return WorkOutcome::NotDue };
        let expiry = self.expiry(row.enqueued);
        if lease.is_in_transit {
            let deadline = self.transit_deadline(row.enqueued);
            if self.is_dropped(seq) || deadline <= now {
                self.count_dropped(seq, now, rows);
                self.erase_leased(delivery, rows);
            } else if lease.length_ms == DOUBTFUL_TRANSIT_MS {
                // No answer has come after a recovery, and the body is not here.
                self.count_departures(Departure::Lost, 1, now);
                self.erase_leased(delivery, rows);
            } else {
                // The retention was extended while the message was in transit.
                self.put_lease(delivery, Lease { deadline, ..lease });
            }
            return WorkOutcome::Done;
        }
        let attempts = lease.attempts.fail();
        self.record_event(NewEvent::new(now, row.id, EventKind::LeaseEnded, delivery.0), rows);
        self.end_lease(delivery);
        let backoff_ms = self.backoff_ms(context, &Lease { attempts, ..lease });
        let parking = if self.moves_after_lease(&attempts) || self.is_too_old(row.enqueued, now) {
            Some(Parking::dead_letter(now))
        } else {
            self.record_push_failure(now);
            (backoff_ms > 0).then(|| Parking::until(now.plus(backoff_ms).min(expiry)))
        };
        self.put_back(seq, attempts, parking, row, now, rows)
    }

    /// Ends the wait of a parked message if its time has come.
    fn wake(
        &mut self,
        seq: u64,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if self.waiting.parked.get(seq).is_none_or(|it| it.is_dead_letter || it.time > now) {
            return WorkOutcome::NotDue;
        }
        let attempts = self.attempts.get(seq);
        self.unpark(seq, rows);
        let is_dead_letter =
            self.has_exhausted_attempts(&attempts) || self.is_too_old(row.enqueued, now);
        let parking = is_dead_letter.then_some(Parking::dead_letter(now));
        self.put_back(seq, attempts, parking, row, now, rows)
    }

    /// Parks a message that is neither ready, leased nor parked, or else makes it visible. It is
    /// dropped if it has expired.
    fn put_back(
        &mut self,
        seq: u64,
        attempts: DeliveryAttempts,
        parking: Option<Parking>,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if self.has_expired(seq, row, now) {
            self.drop_message(seq, now, rows);
        } else if let Some(parking) = parking {
            self.park(seq, attempts, parking, now, rows);
        } else {
            self.make_visible(seq, attempts, Some(row.enqueued), now, rows);
            return WorkOutcome::Readied(self.id);
        }
        WorkOutcome::Done
    }

    fn end_dedup_packs(
        &mut self,
        packs: &[DedupPack],
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let until = self.dedup_expiry_time(now);
        let mut outcome = WorkOutcome::NotDue;
        for pack in packs {
            if matches!(self.dedup.end_pack(*pack, until, rows), WorkOutcome::Done) {
                outcome = WorkOutcome::Done;
            }
        }
        outcome
    }

    /// Resumes further deferred lanes, see `deferred_lanes`.
    fn resume_lanes(&mut self) -> WorkOutcome {
        if !self.lanes.has_lanes_to_resume() {
            return WorkOutcome::NotDue;
        }
        self.lanes.resume_deferred();
        WorkOutcome::Readied(self.id)
    }
}
