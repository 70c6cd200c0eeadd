//! The items of a tick that concern one queue: they end leases and waits, expire messages, and
//! erase rows.
//!
//! Other commands may have been applied since the leader selected an item, so each one is checked
//! again.

use std::ops::Range;

use tercet_machine::{Context, Count as _, Rows, TimestampMs};

use crate::limits::{DOUBTFUL_TRANSIT_MS, MAX_ERASED_MESSAGES, max_lanes_per_step};
use crate::model::address::BlockedReason;
use crate::model::attempts::DeliveryAttempts;
use crate::model::delay::DelayKey;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::DeliveryNumber;
use crate::model::message::MessageRow;
use crate::model::position::{OldestMessage, lane_of, lane_start};
use crate::model::work_outcome::WorkOutcome;
use crate::parts::in_flight::Lease;
use crate::parts::waiting::delays::DelayCorrection;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;
use crate::storage::keys::DedupPack;

/// The changes that the items of a tick make to one queue.
pub(crate) struct TickWork<'a> {
    queue: &'a mut Queue,
}

impl<'a> TickWork<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Records why the leader lets no copies, or no dead letters, leave.
    pub(crate) fn block(
        &mut self,
        reason: BlockedReason,
        is_forward: bool,
        now: TimestampMs,
    ) -> WorkOutcome {
        if is_forward {
            self.queue.record_forward_failure(now, reason);
        } else {
            self.queue.block_dead_letters(reason, now);
        }
        WorkOutcome::Done
    }

    /// Ends a lease if it still exists and has expired. That counts as a failed delivery.
    pub(crate) fn end_expired_lease(
        &mut self,
        context: &Context,
        delivery: DeliveryNumber,
        seq: u64,
        row: &MessageRow,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let now = context.now;
        let lease =
            self.queue.leases.get(delivery).filter(|it| it.seq == seq && it.deadline <= now);
        let Some(lease) = lease else { return WorkOutcome::NotDue };
        if lease.is_in_transit {
            self.end_transit(delivery, lease, row, now, rows);
            return WorkOutcome::Done;
        }

        let attempts = lease.attempts.fail();
        self.queue
            .record_event(NewEvent::new(now, row.id, EventKind::LeaseEnded, delivery.0), rows);
        self.queue.end_lease(delivery);

        if self.queue.moves_after_lease(&attempts) || self.queue.is_too_old(row.enqueued, now) {
            return self.put_back(seq, attempts, Some(Parking::dead_letter(now)), row, now, rows);
        }

        self.queue.record_push_failure(now);
        let parking = match self.queue.backoff_ms(context, &Lease { attempts, ..lease }) {
            0 => None,
            backoff_ms => {
                Some(Parking::until(now.plus(backoff_ms).min(self.queue.expiry(row.enqueued))))
            }
        };
        self.put_back(seq, attempts, parking, row, now, rows)
    }

    /// Handles a message in transit whose deadline has passed without an answer of the other shard.
    fn end_transit(
        &mut self,
        delivery: DeliveryNumber,
        lease: Lease,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        let queue = &mut *self.queue;
        let deadline = queue.transit_deadline(row.enqueued);
        if queue.is_dropped(lease.seq) || deadline <= now {
            queue.count_dropped(lease.seq, now, rows);
            queue.erase_leased(delivery, rows);
        } else if lease.length_ms == DOUBTFUL_TRANSIT_MS {
            // No answer has come after a recovery, and the body is not here.
            queue.count_departures(Departure::Lost, 1, now);
            queue.erase_leased(delivery, rows);
        } else {
            // The retention was extended while the message was in transit.
            queue.put_lease(delivery, Lease { deadline, ..lease });
        }
    }

    /// Ends the wait of a parked message if its time has come.
    pub(crate) fn wake(
        &mut self,
        seq: u64,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        if queue.waiting.parked.get(seq).is_none_or(|it| it.is_dead_letter || it.time > now) {
            return WorkOutcome::NotDue;
        }

        let attempts = queue.attempts.get(seq);
        queue.unpark(seq, rows);

        let is_dead_letter =
            queue.has_exhausted_attempts(&attempts) || queue.is_too_old(row.enqueued, now);
        let parking = if is_dead_letter { Some(Parking::dead_letter(now)) } else { None };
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
        let queue = &mut *self.queue;
        if queue.has_expired(seq, row, now) {
            queue.drop_message(seq, now, rows);
        } else if let Some(parking) = parking {
            queue.park(seq, attempts, parking, now, rows);
        } else {
            queue.make_visible(seq, attempts, Some(row.enqueued), now, rows);
            return WorkOutcome::Readied(queue.id);
        }
        WorkOutcome::Done
    }

    /// Deletes those of `packs` whose deduplication ids have all ended.
    pub(crate) fn end_dedup_packs(
        &mut self,
        packs: &[DedupPack],
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let until = self.queue.dedup_expiry_time(now);
        let mut outcome = WorkOutcome::NotDue;
        for pack in packs {
            if matches!(self.queue.dedup.end_pack(*pack, until, rows), WorkOutcome::Done) {
                outcome = WorkOutcome::Done;
            }
        }
        outcome
    }

    /// Erases the recorded events with these numbers, if they are old enough.
    pub(crate) fn erase_events(
        &mut self,
        numbers: Range<u64>,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        self.queue.events.erase(self.queue.id, numbers, now, rows)
    }

    /// Resumes further deferred lanes, see `deferred_lanes`.
    pub(crate) fn resume_lanes(&mut self) -> WorkOutcome {
        if !self.queue.lanes.has_lanes_to_resume() {
            return WorkOutcome::NotDue;
        }

        self.queue.lanes.resume_deferred();
        WorkOutcome::Readied(self.queue.id)
    }

    /// See [`crate::DueWork::MissingBody`].
    pub(crate) fn drop_without_body(
        &mut self,
        seq: u64,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        if queue.is_unleased(seq) {
            queue.take_unleased(seq, rows);
            queue.erase(seq, rows);
        } else if let Some((delivery, lease)) = queue.leases.at_position(seq)
            && !lease.is_in_transit
        {
            queue.erase_leased(delivery, rows);
        } else {
            return WorkOutcome::NotDue;
        }

        queue.count_departures(Departure::Lost, 1, now);
        WorkOutcome::Readied(queue.id)
    }

    /// Expires the visible message at `seq` and all before it in its lane. If the message has not
    /// expired yet, nothing is dropped. But if such a message is the first visible one of its lane
    /// (see `lanes`), its enqueue time is stored, and determines when a tick visits the lane next.
    pub(crate) fn expire(
        &mut self,
        seq: u64,
        enqueued: TimestampMs,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        if !queue.is_visible(seq) {
            return WorkOutcome::NotDue;
        }

        let is_expired = queue.expiry(enqueued) <= now && !queue.expires_to_dead_letters();
        let lane = lane_of(seq);
        if !is_expired && queue.first_visible(lane, 0) != Some(seq) {
            return WorkOutcome::NotDue;
        }

        queue.lanes.set_oldest(OldestMessage { seq, enqueued });
        if is_expired {
            let floor = seq.saturating_add(1);
            let expired = queue.index.count_ready(queue.lanes.floor(lane)..floor);
            queue.lanes.raise_floor(lane, expired, |watermarks| watermarks.expired_below = floor);
            queue.retained.raise_floor(lane, floor);
            queue.count_departures(Departure::Expired, expired, now);
            queue.record_event(NewEvent::of_queue(now, EventKind::Expired, floor), rows);
        }
        WorkOutcome::Done
    }

    /// Drops the retained message at `seq` and all before it in its lane. If the message has not
    /// expired yet, nothing is dropped. But if such a message is the first retained one of its
    /// lane, its enqueue time is stored, and determines when a tick visits the lane next.
    pub(crate) fn expire_retained(
        &mut self,
        seq: u64,
        enqueued: TimestampMs,
        now: TimestampMs,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        if !queue.retained.contains(seq) {
            return WorkOutcome::NotDue;
        }

        let is_expired = queue.rewind_end(enqueued) <= now;
        let lane = lane_of(seq);
        if !is_expired && queue.retained.first_from(lane, 0) != Some(seq) {
            return WorkOutcome::NotDue;
        }

        queue.retained.set_oldest(OldestMessage { seq, enqueued });
        if is_expired {
            queue.retained.raise_floor(lane, seq.saturating_add(1));
        }
        WorkOutcome::Done
    }

    /// Makes a delayed message visible if it is due, or erases it if it was purged.
    pub(crate) fn end_delay(
        &mut self,
        key: DelayKey,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        let Some(row) = queue.waiting.delays.get(key, rows) else {
            return WorkOutcome::NotDue;
        };
        if queue.waiting.delays.is_purged(key) {
            queue.waiting.delays.remove(key, rows);
            queue.discard(key.id, rows);
            return WorkOutcome::Done;
        }

        if key.due > now {
            return WorkOutcome::NotDue;
        }
        queue.make_due(key, row, now, rows);
        WorkOutcome::Readied(queue.id)
    }

    /// Sets delays back that began at a wrong time. They were found between `from` and `next`.
    pub(crate) fn correct_delays(
        &mut self,
        delayed: &[DelayKey],
        from: DelayKey,
        next: Option<DelayKey>,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let queue = &mut *self.queue;
        let correction = queue.waiting.delays.correction().filter(|it| it.unchecked == from);
        let Some(DelayCorrection { set_back, .. }) = correction else { return WorkOutcome::NotDue };
        queue.waiting.delays.advance_correction(next);

        for key in delayed {
            let Some(row) = queue.delayed_message(*key, rows) else { continue };
            if !set_back.is_misdated(&row, now) {
                continue;
            }

            queue.waiting.delays.remove(*key, rows);
            queue.lanes.forget_last_due(key.lane, key.due);
            // The time of the send stays, because it is a part of the `MessageId` of SQS.
            queue.add_delayed(&MessageRow { enqueued: set_back.correct(key.due), ..row }, rows);
            queue.lanes.cancel_reservation(key.lane);
        }
        WorkOutcome::Done
    }

    /// Visits a limited number of the windows that are due.
    pub(crate) fn end_due_slots(&mut self, now: TimestampMs) -> WorkOutcome {
        let Some(subjects) = self.queue.throttle.step(now) else { return WorkOutcome::NotDue };
        for subject in subjects {
            self.queue.update_throttled(subject);
        }
        WorkOutcome::Readied(self.queue.id)
    }

    /// Removes the overrides whose time is over.
    pub(crate) fn end_overrides(&mut self, now: TimestampMs, rows: &mut Rows) -> WorkOutcome {
        let queue = &mut *self.queue;
        if queue.definition.attributes.next_override_end().is_none_or(|end| end > now) {
            return WorkOutcome::NotDue;
        }

        queue.definition.attributes.overrides.retain(|it| it.until.is_none_or(|end| end > now));
        queue.apply_limits();
        queue.write_definition(rows);
        WorkOutcome::Readied(queue.id)
    }

    /// Erases a limited number of dropped messages. If the queue is deleted, it also erases those
    /// in transit, and windows of rates.
    pub(crate) fn erase_batch(&mut self, rows: &mut Rows) -> WorkOutcome {
        let has_stale_lanes = self.queue.lanes.first_stale().is_some();
        let mut stale = self.take_stale(MAX_ERASED_MESSAGES, rows);
        let mut retained = self.queue.retained.take_stale(MAX_ERASED_MESSAGES.minus(stale.len()));
        stale.append(&mut retained);

        let mut leased = Vec::new();
        let mut windows = 0;
        if self.queue.definition.is_deleted {
            leased = self.queue.list_leases(MAX_ERASED_MESSAGES.minus(stale.len()), |_| true);
            windows = self.queue.take_windows().len();
        }

        if !has_stale_lanes && stale.is_empty() && leased.is_empty() && windows == 0 {
            return WorkOutcome::NotDue;
        }

        for seq in stale {
            self.queue.erase(seq, rows);
        }
        for (delivery, _) in leased {
            self.queue.erase_leased(delivery, rows);
        }
        WorkOutcome::Done
    }

    /// Takes up to `count` messages below the floors out of the ready and the parked ones,
    /// from a limited number of lanes.
    fn take_stale(&mut self, count: usize, rows: &mut Rows) -> Vec<u64> {
        let queue = &mut *self.queue;
        let mut seqs = Vec::new();
        for _ in 0..max_lanes_per_step() {
            let Some(lane) = queue.lanes.first_stale() else { break };
            if seqs.len() >= count {
                break;
            }

            let start = lane_start(lane);
            let wanted = count.minus(seqs.len());
            let mut stale = queue.index.take_ready(start..queue.lanes.floor(lane), wanted);

            let purged = queue.waiting.parked.within(start..queue.lanes.purged_below(lane));
            for seq in purged.take(wanted.minus(stale.len())).collect::<Vec<_>>() {
                queue.waiting.parked.remove(seq, rows);
                stale.push(seq);
            }

            queue.lanes.take_stale(lane, stale.len() as u64);
            seqs.extend(stale);
        }
        seqs
    }
}
