//! Applies a *tick*: the command that does all work that depends on time. It ends expired leases
//! and delays, moves dead letters, drops messages that have outlived the retention, and erases the
//! rows of dropped messages.
//!
//! The leader selects the items (see `work_finder`). Other commands may be applied before the tick,
//! so each item is checked again here, and does nothing if it is no longer due.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{Context, Count as _, Rows, TimestampMs};

use crate::commands::reply::Reply;
use crate::delivery::leases::Lease;
use crate::limits::MAX_TICK_ITEMS;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::{self, MessageRow};
use crate::model::refusal::Refusal;
use crate::order::lane::OldestMessage;
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::timers::due_work::{DueWork, WorkOutcome};
use crate::transfer::dead_letter::EndedLease;
use crate::transfer::forward::WaitingMessage;

/// A delayed message: its row, and the components of its key.
struct DelayedMessage {
    generation: u32,
    due: TimestampMs,
    row: MessageRow,
}

impl QueueMachine {
    /// For the refusals, see [`crate::Command::Tick`].
    pub(crate) fn tick(
        &mut self,
        context: &Context,
        items: Vec<DueWork>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::CountOutOfRange.unless((1..=MAX_TICK_ITEMS).contains(&items.len()))?;
        let mut applied: u32 = 0;
        let mut readied = BTreeSet::new();
        for item in items {
            let outcomes = match item {
                DueWork::Redrive { queue, batch } => self.redrive(context, queue, batch, rows),
                item => vec![self.apply_item(context, item, rows)],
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
        Ok(Reply::Ticked { applied, readied: readied.into_iter().collect() })
    }

    /// Applies any item but a redrive.
    fn apply_item(&mut self, context: &Context, item: DueWork, rows: &mut Rows) -> WorkOutcome {
        let now = context.now;
        let row = match &item {
            DueWork::Delay { queue, generation, due, id } => {
                message::read(&keys::delayed(*queue, *generation, *due, *id), rows)
            }
            item => {
                item.position().and_then(|(queue, seq)| self.queues.get(&queue)?.message(seq, rows))
            }
        };
        let outcome = match (item, row) {
            (DueWork::Migrate { queue, batch }, _) => {
                Some(self.send_migration_batch(context, queue, batch, rows))
            }
            (DueWork::DedupPacks { queue, packs }, _) => {
                Some(self.end_dedup_packs(now, queue, &packs, rows))
            }
            (DueWork::Lease { queue, delivery, seq, body }, Some(row)) => {
                self.end_expired_lease(context, (queue, delivery, seq), (row, body), rows)
            }
            (DueWork::Forward { queue, seq, body, lookup }, Some(row)) => {
                let lookup = lookup.filter(|it| (&it.group, &it.id) == (&row.group, &row.dedup_id));
                let (message, target) =
                    (WaitingMessage { seq, row, body }, lookup.map(|it| it.queue));
                Some(self.forward(context, queue, message, target.as_slice(), rows))
            }
            (DueWork::EndSubscription { queue }, _) => {
                Some(self.end_subscription(now, queue, rows))
            }
            (DueWork::Delay { queue, generation, due, .. }, Some(row)) => {
                let message = DelayedMessage { generation, due, row };
                let outcome = self.change_queue(queue, |queue| queue.end_delay(message, now, rows));
                self.forget_if_erased(queue, rows);
                outcome
            }
            (DueWork::Expire { queue, seq }, Some(row)) => {
                self.change_queue(queue, |queue| queue.expire(seq, row.enqueued, now, rows))
            }
            (DueWork::ExpireRetained { queue, seq }, Some(row)) => {
                self.change_queue(queue, |queue| queue.expire_retained(seq, row.enqueued, now))
            }
            (DueWork::DeadLetterByAge { queue, seq, body }, Some(row)) => Some(
                self.dead_letter_by_age(context, queue, WaitingMessage { seq, row, body }, rows),
            ),
            (DueWork::HalfMessage { queue, id }, _) => {
                self.change_queue(queue, |queue| queue.expire_half(id, now, rows))
            }
            (DueWork::Events { queue, from, to }, _) => {
                let erase = |queue: &mut Queue| queue.events.erase(queue.id, (from, to), now, rows);
                let outcome = self.change_queue(queue, erase);
                self.forget_if_erased(queue, rows);
                outcome
            }
            (DueWork::Erase { queue }, _) => {
                let outcome = self.change_queue(queue, |queue| queue.erase_batch(rows));
                self.forget_if_erased(queue, rows);
                outcome
            }
            (DueWork::ResumeLanes { queue }, _) => self.change_queue(queue, Queue::resume_lanes),
            (DueWork::RateSlots { queue }, _) => {
                self.change_queue(queue, |queue| queue.end_due_slots(now))
            }
            (DueWork::CorrectDelays { queue, generation, delayed, from, next }, _) => self
                .change_queue(queue, |queue| {
                    queue.correct_delays(generation, &delayed, (from, next), now, rows)
                }),
            (DueWork::Redrive { .. }, _) | (_, None) => None,
        };
        outcome.unwrap_or(WorkOutcome::NotDue)
    }

    /// Ends a lease if it still exists and has expired.
    fn end_expired_lease(
        &mut self,
        context: &Context,
        (queue, delivery, seq): (QueueId, DeliveryNumber, u64),
        (row, body): (MessageRow, Option<Bytes>),
        rows: &mut Rows,
    ) -> Option<WorkOutcome> {
        let lease = self.live_queue(queue).and_then(|queue| queue.leases.get(delivery)).copied();
        let lease = lease.filter(|lease| lease.seq == seq && lease.deadline <= context.now)?;
        Some(self.end_lease(context, queue, EndedLease { delivery, lease, row, body }, rows))
    }

    /// Ends an expired lease: its message is dropped, dead-lettered, or made visible again.
    fn end_lease(
        &mut self,
        context: &Context,
        id: QueueId,
        mut ended: EndedLease,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let now = context.now;
        let Some(queue) = self.live_queue(id) else { return WorkOutcome::NotDue };
        // A parked lease has no consumer, so its end is not a failed delivery. If the message was
        // released as failed, that was counted at the release.
        let was_held_by_consumer = !ended.lease.is_parked;
        if was_held_by_consumer {
            ended.lease.attempts = ended.lease.attempts.fail();
        }
        let (seq, attempts, enqueued) = (ended.lease.seq, ended.lease.attempts, ended.row.enqueued);
        let expiry = queue.expiry(enqueued);
        let is_expired = queue.is_dropped(seq) || expiry <= now;
        let is_dead_letter = queue.moves_after_lease(&attempts, ended.lease.is_parked)
            || queue.is_too_old(enqueued, now);
        if ended.lease.is_in_transit && !is_expired {
            // The retention was extended while the message was in transit.
            let lease = Lease { deadline: expiry, ..ended.lease };
            self.change_queue(id, |queue| queue.put_lease(ended.delivery, lease));
            return WorkOutcome::Done;
        }
        if was_held_by_consumer {
            let event = NewEvent::new(now, ended.row.id, EventKind::LeaseEnded, ended.delivery.0);
            self.change_queue(id, |queue| queue.record_event(event, rows));
        }
        if !is_expired && is_dead_letter {
            return self.dead_letter(context, id, ended, rows);
        }
        let became_visible = self.change_queue(id, |queue| {
            let backoff_ms = queue.backoff_ms(context, &ended.lease);
            if was_held_by_consumer && !is_expired && backoff_ms > 0 {
                let deadline = now.plus(backoff_ms).min(expiry);
                queue.put_lease(ended.delivery, Lease { deadline, is_parked: true, ..ended.lease });
                return false;
            }
            if was_held_by_consumer {
                queue.record_push_failure(now);
            }
            queue.end_lease(ended.delivery);
            if is_expired {
                queue.drop_message(seq, now, rows);
            }
            !is_expired && queue.make_visible(seq, attempts, Some(enqueued), now, rows)
        });
        if became_visible == Some(true) { WorkOutcome::Readied(id) } else { WorkOutcome::Done }
    }
}

impl Queue {
    /// Resumes further deferred lanes, see `deferred_lanes`.
    fn resume_lanes(&mut self) -> WorkOutcome {
        if !self.lanes.has_lanes_to_resume() {
            return WorkOutcome::NotDue;
        }
        self.lanes.resume_deferred();
        WorkOutcome::Readied(self.id)
    }

    /// Makes a delayed message visible if it is due, or erases it if it was purged.
    fn end_delay(
        &mut self,
        message: DelayedMessage,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let DelayedMessage { generation, due, row } = message;
        // A purge starts a new generation, so a message of an older generation was purged.
        if generation < self.counters.delay_generation {
            self.counters.stale_delays.decrease(1);
            self.delays.mark_span_changed(due);
            self.delete_delayed_rows(generation, &row, rows);
            self.discard(row.id, rows);
            return WorkOutcome::Done;
        }
        if due > now {
            return WorkOutcome::NotDue;
        }
        self.make_due(&row, now, rows);
        WorkOutcome::Readied(self.id)
    }

    /// Expires the visible message at `seq` and all before it in its lane. If the message has not
    /// expired yet, nothing is dropped. But if such a message is the first visible one of its lane
    /// (see `lanes`), its enqueue time is stored, and determines when a tick visits the lane next.
    fn expire(
        &mut self,
        seq: u64,
        enqueued: TimestampMs,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if !self.is_visible(seq) {
            return WorkOutcome::NotDue;
        }
        let is_expired = self.expiry(enqueued) <= now;
        let lane = lane_of(seq);
        if !is_expired && self.first_visible(lane, 0) != Some(seq) {
            return WorkOutcome::NotDue;
        }
        self.lanes.set_oldest(OldestMessage { seq, enqueued });
        if is_expired {
            let floor = seq.saturating_add(1);
            let expired = self.index.count_ready((self.lanes.floor(lane), floor));
            self.lanes.raise_floor(lane, expired, |watermarks| watermarks.expired_below = floor);
            self.retained.raise_floor(lane, floor);
            self.counters.totals.expired = self.counters.totals.expired.saturating_add(expired);
            self.record_event(NewEvent::of_queue(now, EventKind::Expired, floor), rows);
        }
        WorkOutcome::Done
    }
}
