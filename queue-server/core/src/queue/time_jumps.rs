//! What a queue does when the time of its shard jumps. See `shard::time_jumps`.

use tercet_machine::{Rows, TimestampMs};

use crate::model::delay::SetBack;
use crate::model::ids::MessageId;
use crate::model::schedule::Schedule;
use crate::parts::half_messages::HalfMessage;
use crate::parts::in_flight::Lease;
use crate::queue::state::Queue;

/// The changes that a jump of the time makes to one queue.
pub(crate) struct TimeJump<'a> {
    queue: &'a mut Queue,
}

impl<'a> TimeJump<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Suspends the schedules that the jump of the time has made overdue.
    pub(crate) fn suspend_schedules(&mut self, jumped_to: TimestampMs, rows: &mut Rows) {
        let overdue =
            self.queue.schedules.iter().filter(|it| it.due().is_some_and(|due| due < jumped_to));
        for schedule in overdue.cloned().collect::<Vec<_>>() {
            self.queue.schedules.put(Schedule { is_suspended: true, ..schedule }, rows);
        }
    }

    /// Resumes the suspended schedules. If the time was set back, it also corrects the timers.
    pub(crate) fn accept_time(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        for mut schedule in self.queue.schedules.iter().cloned().collect::<Vec<_>>() {
            if set_back_ms > 0 && !schedule.is_suspended {
                // Only the leader can compute the next due time.
                schedule.next = Some(now);
                schedule.skips_next = true;
                schedule.revision = schedule.revision.saturating_add(1);
            }
            self.queue.schedules.put(Schedule { is_suspended: false, ..schedule }, rows);
        }

        if set_back_ms > 0 {
            self.set_timers_back(now, set_back_ms, rows);
        }
    }

    fn set_timers_back(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        let set_back = SetBack::new(now, set_back_ms);
        self.set_deadlines_back(now, set_back, rows);
        self.set_overrides_back(now, set_back, rows);
        self.queue.throttle.set_back(set_back_ms);
        self.queue.waiting.parked.set_back(set_back_ms);
        self.queue.waiting.delays.begin_correction(set_back);

        // The windows of deduplication would last for the whole difference, and drop new messages.
        self.queue.dedup.purge();
        self.set_counters_back(now);
    }

    /// Corrects the deadlines of leases and of transaction checks.
    fn set_deadlines_back(&mut self, now: TimestampMs, set_back: SetBack, rows: &mut Rows) {
        let queue = &mut *self.queue;
        // The deadline of a message in transit does not depend on when it left.
        let leases = queue.leases.iter().filter(|(_, lease)| !lease.is_in_transit);
        for (delivery, lease) in leases.collect::<Vec<_>>() {
            queue
                .put_lease(delivery, Lease { deadline: set_back.correct(lease.deadline), ..lease });
        }

        let half_messages = queue.half_messages.iter_from(MessageId(0));
        for (id, half) in half_messages.map(|(id, half)| (id, *half)).collect::<Vec<_>>() {
            let deadline = half.deadline.min(set_back.correct(half.deadline).max(now));
            let first_check = half.first_check.min(deadline);
            queue.put_half(id, HalfMessage { deadline, first_check, ..half }, rows);
        }
    }

    fn set_overrides_back(&mut self, now: TimestampMs, set_back: SetBack, rows: &mut Rows) {
        if self.queue.definition.attributes.next_override_end().is_none() {
            return;
        }

        let overrides = self.queue.definition.attributes.overrides.iter_mut();
        for overridden in overrides.filter(|it| it.since > now) {
            overridden.since = set_back.correct(overridden.since);
            overridden.until = overridden.until.map(|end| set_back.correct(end));
        }
        self.queue.write_definition(rows);
    }

    fn set_counters_back(&mut self, now: TimestampMs) {
        self.queue.counters.set_back_to = if self.queue.count() > 0 { Some(now) } else { None };

        let counters = &mut self.queue.counters;
        counters.dead_letter_retry_at = counters.dead_letter_retry_at.min(now);
        counters.resumed_at = counters.resumed_at.min(now);
        counters.last_expiry = counters.last_expiry.min(now);
        if let Some(failure) = &mut counters.failing {
            failure.since = failure.since.min(now);
            failure.retry = failure.retry.min(now);
        }
    }
}
