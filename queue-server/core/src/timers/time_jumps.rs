//! What the queues do when the time of their shard jumps; see [`TimeEvent`].
//!
//! After a jump ahead that may be a mistake, the messages from before it do not expire, and overdue
//! schedules do not send. This *hold* lasts until an operator accepts the time.
//!
//! When the time is set back, whatever waits for a time that was computed from the wrong one must
//! not wait for the difference as well.

use tercet_machine::{Layout as _, Rows, ServerBug, TimeEvent, TimestampMs};

use crate::delivery::half_messages::HalfMessage;
use crate::delivery::leases::Lease;
use crate::limits::{MAX_CORRECTED_GROUP_DELAY_MS, MAX_SHARD_TIME_DIFFERENCE_MS};
use crate::model::ids::MessageId;
use crate::model::message::{self, MessageRow};
use crate::model::redrive::RedriveJob;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::storage::rows::SetBack;
use crate::timers::due_work::WorkOutcome;
use crate::timers::schedules::Schedule;

/// The due time and the id of a delayed message, by which the rows are sorted.
type DelayPosition = (TimestampMs, MessageId);

/// Far later than any real time, and far from an overflow.
const NEVER: TimestampMs = TimestampMs(u64::MAX / 4);

impl QueueMachine {
    pub(crate) fn apply_time_event(&mut self, now: TimestampMs, event: TimeEvent, rows: &mut Rows) {
        self.row.held_before = match event {
            TimeEvent::Jumped { .. } if ServerBug::HoldsNothing.is_planted() => return,
            TimeEvent::Jumped { to } => to,
            TimeEvent::Accepted { .. } => TimestampMs(0),
        };
        rows.put(keys::machine(), self.row.to_bytes());
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            self.change_queue(id, |queue| match event {
                TimeEvent::Jumped { to } => queue.hold_schedules(to, rows),
                TimeEvent::Accepted { set_back_ms } => queue.accept_time(now, set_back_ms, rows),
            });
        }
        if let TimeEvent::Accepted { set_back_ms: by_ms @ 1.. } = event {
            // The last migration of a queue is the one that has started last.
            let set_back = SetBack::new(now, by_ms);
            for mut migration in self.outgoing.values().cloned().collect::<Vec<_>>() {
                if migration.started > now {
                    migration.started = set_back.correct(migration.started);
                    migration.changed = set_back.correct(migration.changed);
                    self.put_outgoing(migration, rows);
                }
            }
            for (id, job) in self.redrives.clone() {
                let next_step_at = job.next_step_at.min(now);
                self.put_redrive(id, RedriveJob { next_step_at, ..job }, rows);
            }
        }
    }

    /// Makes [`Self::has_held_work`] look for held schedules, which a migration has brought.
    pub(crate) fn begin_hold(&mut self, rows: &mut Rows) {
        self.row.held_before = self.row.held_before.max(TimestampMs(1));
        rows.put(keys::machine(), self.row.to_bytes());
    }

    /// Whether a message or a schedule waits for an operator.
    pub(crate) fn has_held_work(&self) -> bool {
        self.row.held_before.0 > 0 && self.queues.values().any(Queue::has_held_work)
    }
}

impl Queue {
    /// When a message that is there since `since` reaches an age. A held one never does.
    pub(crate) fn time_of_age(&self, since: TimestampMs, age_ms: u64) -> TimestampMs {
        if since < self.counters.held_before { NEVER } else { since.plus(age_ms) }
    }

    /// When the retention of a message ends.
    pub(crate) fn expiry(&self, enqueued: TimestampMs) -> TimestampMs {
        self.time_of_age(enqueued, self.definition.attributes.retention_ms())
    }

    /// When an acked message can no longer be rewound to.
    pub(crate) fn rewind_end(&self, enqueued: TimestampMs) -> TimestampMs {
        self.time_of_age(enqueued, self.definition.attributes.rewind_ms())
    }

    /// Whether a message is a dead letter at `now` because of its age.
    pub(crate) fn is_too_old(&self, enqueued: TimestampMs, now: TimestampMs) -> bool {
        let age_ms = self.definition.attributes.dead_letter_age_ms();
        age_ms.is_some_and(|age_ms| self.time_of_age(enqueued, age_ms) <= now)
    }

    fn has_held_work(&self) -> bool {
        let oldest = [self.lanes.oldest(), self.retained.oldest(), self.half_messages.oldest()];
        !self.definition.is_deleted
            && (oldest.into_iter().flatten().any(|time| time < self.counters.held_before)
                || self.schedules.values().any(|schedule| schedule.is_held))
    }

    fn hold_schedules(&mut self, jumped_to: TimestampMs, rows: &mut Rows) {
        let is_overdue = |schedule: &&Schedule| schedule.next.is_some_and(|next| next < jumped_to);
        for schedule in self.schedules.values().filter(is_overdue).cloned().collect::<Vec<_>>() {
            self.store_schedule(Schedule { is_held: true, ..schedule }, rows);
        }
    }

    fn accept_time(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        for mut schedule in self.schedules.values().cloned().collect::<Vec<_>>() {
            if set_back_ms > 0 && !schedule.is_held {
                // Only the leader can compute the next due time.
                schedule.next = Some(now);
                schedule.skips_next = true;
                schedule.revision = schedule.revision.saturating_add(1);
            }
            self.store_schedule(Schedule { is_held: false, ..schedule }, rows);
        }
        if set_back_ms > 0 {
            self.set_timers_back(now, set_back_ms, rows);
        }
    }

    fn set_timers_back(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        let set_back = SetBack::new(now, set_back_ms);
        // The deadline of a message in transit is the end of its retention.
        let leases = self.leases.iter().filter(|(_, lease)| !lease.is_in_transit);
        for (delivery, lease) in leases.map(|(it, lease)| (it, *lease)).collect::<Vec<_>>() {
            self.put_lease(delivery, Lease { deadline: set_back.correct(lease.deadline), ..lease });
        }
        let half_messages = self.half_messages.iter_from(MessageId(0));
        for (id, half) in half_messages.map(|(id, half)| (id, *half)).collect::<Vec<_>>() {
            let deadline = half.deadline.min(set_back.correct(half.deadline).max(now));
            self.put_half(id, HalfMessage { deadline, ..half }, rows);
        }
        self.set_rate_windows_back(set_back_ms);
        let has_messages = self.count() > 0;
        let counters = &mut self.counters;
        counters.age_retry_at = counters.age_retry_at.min(now);
        if let Some(failure) = &mut counters.failing {
            failure.since = failure.since.min(now);
            failure.retry = failure.retry.min(now);
        }
        // Their windows would last for the whole difference, and drop new messages.
        counters.dedup_ids.purged_below = counters.dedup_ids.next_number;
        counters.set_back_to = has_messages.then_some(now);
        counters.misdated_delays = (self.delays.count() > 0).then_some(set_back);
    }

    /// Sets delays back that began at a wrong time. They were found between `from` and `next`.
    pub(crate) fn correct_delays(
        &mut self,
        generation: u32,
        delayed: &[DelayPosition],
        (from, next): (DelayPosition, Option<DelayPosition>),
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let set_back = self.counters.misdated_delays.filter(|set_back| set_back.unchecked == from);
        let Some(set_back) = set_back else { return WorkOutcome::NotDue };
        self.counters.misdated_delays = next.map(|unchecked| SetBack { unchecked, ..set_back });
        let is_current = generation == self.counters.delay_generation;
        for (due, id) in delayed.iter().filter(|_| is_current) {
            let row = message::read(&keys::delayed(self.id, generation, *due, *id), rows);
            let Some(row) = row.filter(|row| set_back.is_misdated(row, now)) else { continue };
            // The time of the send stays, because it is a part of the `MessageId` of SQS.
            let enqueued = set_back.correct(row.enqueued);
            self.move_delayed(&row, &MessageRow { enqueued, ..row.clone() }, rows);
        }
        WorkOutcome::Done
    }
}

impl SetBack {
    /// A set-back that has ended at `now`.
    const fn new(now: TimestampMs, by_ms: u64) -> Self {
        Self { from: now.plus(by_ms), by_ms, unchecked: (now, MessageId(0)) }
    }

    /// The set-back that another shard had not made when it sent a record, if there is one.
    pub(crate) fn missed_at(sent_at: TimestampMs, now: TimestampMs) -> Option<Self> {
        let ahead_ms = sent_at.since(now);
        (ahead_ms > MAX_SHARD_TIME_DIFFERENCE_MS).then(|| Self::new(now, ahead_ms))
    }

    /// Whether a delay began at the wrong time. A date that the sender has chosen stays.
    pub(crate) fn is_misdated(self, row: &MessageRow, now: TimestampMs) -> bool {
        now < row.sent
            && row.sent <= self.from.min(row.enqueued)
            && row.deliver_at != row.enqueued
            && (row.group.is_empty()
                || row.enqueued.since(row.sent) <= MAX_CORRECTED_GROUP_DELAY_MS)
    }

    /// Whether this due time of a message group is probably one that has yet to be corrected.
    pub(crate) fn will_correct(self, due: TimestampMs) -> bool {
        due >= self.unchecked.0 && due.0.abs_diff(self.from.0) <= MAX_CORRECTED_GROUP_DELAY_MS
    }

    pub(crate) const fn correct(self, time: TimestampMs) -> TimestampMs {
        TimestampMs(time.0.saturating_sub(self.by_ms))
    }
}
