//! The ages of messages, and what a queue does when the time of its shard jumps (see `time_jumps`).

use tercet_machine::{Layout as _, Rows, TimestampMs};

use crate::model::delay::SetBack;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::model::queue_kind::QueueKind;
use crate::model::schedule::Schedule;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::half_messages::HalfMessage;
use crate::parts::in_flight::Lease;
use crate::parts::ready::lane::OldestMessage;
use crate::queue::state::Queue;
use crate::storage::keys;

/// Far later than any real time, and far from an overflow.
const NEVER: TimestampMs = TimestampMs(u64::MAX / 4);

impl Queue {
    /// When a message that is there since `since` reaches an age. A held one never does.
    ///
    /// In a subscription that was paused, or a queue whose paused policy was removed, the age counts from then.
    ///
    /// Invariant: an older message never reaches an age later than a newer one.
    pub(crate) fn time_of_age(&self, since: TimestampMs, age_ms: u64) -> TimestampMs {
        if since < self.counters.held_before || self.is_paused_subscription() {
            return NEVER;
        }
        since.max(self.counters.resumed_at).plus(age_ms)
    }

    /// Whether this is the queue of a subscription that keeps all its messages until it is resumed.
    pub(crate) fn is_paused_subscription(&self) -> bool {
        self.definition.attributes.is_flow_paused && self.kind != QueueKind::Named
    }

    /// When the retention of a message ends. A paused policy drops nothing, because its dead letters wait here.
    pub(crate) fn expiry(&self, enqueued: TimestampMs) -> TimestampMs {
        if self.definition.attributes.is_flow_paused && self.definition.attributes.drop_expired {
            return NEVER;
        }
        self.time_of_age(enqueued, self.definition.attributes.retention_ms())
    }

    /// Whether messages become dead letters at the end of the retention. Those of a subscription that was
    /// removed do not wait for ever for its dead-letter queue.
    pub(crate) const fn expires_to_dead_letters(&self) -> bool {
        self.definition.attributes.expires_to_dead_letters() && self.end.is_none()
    }

    /// When a message is deleted because of its age.
    fn deletion_time(&self, row: &MessageRow) -> TimestampMs {
        if self.expires_to_dead_letters() && !row.has_expired_before() {
            return NEVER;
        }
        self.expiry(row.enqueued)
    }

    /// When a message in transit no longer waits for the answer of the other shard.
    pub(crate) fn transit_deadline(&self, enqueued: TimestampMs) -> TimestampMs {
        if self.expires_to_dead_letters() { NEVER } else { self.expiry(enqueued) }
    }

    /// When the next visible messages are deleted together because of their age.
    pub(crate) fn next_expiry(&self) -> Option<TimestampMs> {
        if self.expires_to_dead_letters() {
            return None;
        }
        Some(self.expiry(self.lanes.oldest()?))
    }

    /// Whether the message at `seq` was dropped, or has to be deleted at `now` because of its age.
    pub(crate) fn has_expired(&self, seq: u64, row: &MessageRow, now: TimestampMs) -> bool {
        self.is_dropped(seq) || self.deletion_time(row) <= now
    }

    /// When an acked message can no longer be rewound to.
    pub(crate) fn rewind_end(&self, enqueued: TimestampMs) -> TimestampMs {
        self.time_of_age(enqueued, self.definition.attributes.rewind_ms())
    }

    /// Whether a message is a dead letter at `now` because of its age.
    pub(crate) fn is_too_old(&self, enqueued: TimestampMs, now: TimestampMs) -> bool {
        let age_ms = self.dead_letter_age_ms();
        age_ms.is_some_and(|age_ms| self.time_of_age(enqueued, age_ms) <= now)
    }

    pub(crate) fn has_held_work(&self) -> bool {
        let oldest = [self.lanes.oldest(), self.retained.oldest()];
        !self.definition.is_deleted
            && (oldest.into_iter().flatten().any(|time| time < self.counters.held_before)
                || self.schedules.iter().any(|schedule| schedule.is_held))
    }

    pub(crate) fn hold_schedules(&mut self, jumped_to: TimestampMs, rows: &mut Rows) {
        let is_overdue = |schedule: &&Schedule| schedule.due().is_some_and(|due| due < jumped_to);
        for schedule in self.schedules.iter().filter(is_overdue).cloned().collect::<Vec<_>>() {
            self.schedules.put(Schedule { is_held: true, ..schedule }, rows);
        }
    }

    pub(crate) fn accept_time(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        for mut schedule in self.schedules.iter().cloned().collect::<Vec<_>>() {
            if set_back_ms > 0 && !schedule.is_held {
                // Only the leader can compute the next due time.
                schedule.next = Some(now);
                schedule.skips_next = true;
                schedule.revision = schedule.revision.saturating_add(1);
            }
            self.schedules.put(Schedule { is_held: false, ..schedule }, rows);
        }
        if set_back_ms > 0 {
            self.set_timers_back(now, set_back_ms, rows);
        }
    }

    fn set_timers_back(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        let set_back = SetBack::new(now, set_back_ms);
        // The deadline of a message in transit does not depend on when it left.
        let leases = self.leases.iter().filter(|(_, lease)| !lease.is_in_transit);
        for (delivery, lease) in leases.collect::<Vec<_>>() {
            self.put_lease(delivery, Lease { deadline: set_back.correct(lease.deadline), ..lease });
        }
        let half_messages = self.half_messages.iter_from(MessageId(0));
        for (id, half) in half_messages.map(|(id, half)| (id, *half)).collect::<Vec<_>>() {
            let deadline = half.deadline.min(set_back.correct(half.deadline).max(now));
            let first_check = half.first_check.min(deadline);
            self.put_half(id, HalfMessage { deadline, first_check, ..half }, rows);
        }
        if self.definition.attributes.next_override_end().is_some() {
            let overrides = self.definition.attributes.overrides.iter_mut();
            for overridden in overrides.filter(|it| it.since > now) {
                overridden.since = set_back.correct(overridden.since);
                overridden.until = overridden.until.map(|end| set_back.correct(end));
            }
            rows.put(keys::definition(self.id), self.definition.to_bytes());
        }
        self.throttle.set_back(set_back_ms);
        self.waiting.parked.set_back(set_back_ms);
        self.waiting.delays.begin_correction(set_back);
        // Their windows would last for the whole difference, and drop new messages.
        self.dedup.purge();
        let has_messages = self.count() > 0;
        let counters = &mut self.counters;
        counters.dead_letter_retry_at = counters.dead_letter_retry_at.min(now);
        counters.resumed_at = counters.resumed_at.min(now);
        counters.last_expiry = counters.last_expiry.min(now);
        if let Some(failure) = &mut counters.failing {
            failure.since = failure.since.min(now);
            failure.retry = failure.retry.min(now);
        }
        counters.set_back_to = has_messages.then_some(now);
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
        if !self.is_visible(seq) {
            return WorkOutcome::NotDue;
        }
        let is_expired = self.expiry(enqueued) <= now && !self.expires_to_dead_letters();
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
            self.count_departures(Departure::Expired, expired, now);
            self.record_event(NewEvent::of_queue(now, EventKind::Expired, floor), rows);
        }
        WorkOutcome::Done
    }
}
