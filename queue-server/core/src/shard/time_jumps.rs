//! What the queues do when the time of their shard jumps; see [`TimeEvent`].
//!
//! After a jump ahead that may be a mistake, the messages from before it do not expire, and overdue
//! schedules do not send. They are *suspended* until an operator accepts the time. After a restore,
//! that applies to all messages and schedules until an operator activates the shard. The server
//! suspends the pushes.
//!
//! When the time is set back, whatever waits for a time that was computed from the wrong one must
//! not wait for the difference as well.

use tercet_machine::{Rows, TimeEvent, TimestampMs};

use crate::queue::state::Queue;
use crate::queue::time_jumps::TimeJump;
use crate::shard::state::Queues;

impl Queues {
    pub(crate) fn apply_time_event(&mut self, now: TimestampMs, event: TimeEvent, rows: &mut Rows) {
        self.change_row(rows, |row| {
            row.suspended_before = match event {
                TimeEvent::Jumped { to } => to,
                TimeEvent::Accepted { .. } => TimestampMs(0),
            };
        });

        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            self.change(id, |queue| match event {
                TimeEvent::Jumped { to } => TimeJump::of(queue).suspend_schedules(to, rows),
                TimeEvent::Accepted { set_back_ms } => {
                    TimeJump::of(queue).accept_time(now, set_back_ms, rows);
                }
            });
        }
    }

    /// Makes [`Self::has_suspended_work`] look for suspended schedules, which a migration has
    /// brought.
    pub(crate) fn note_suspended_schedules(&mut self, rows: &mut Rows) {
        self.change_row(rows, |row| {
            row.suspended_before = row.suspended_before.max(TimestampMs(1));
        });
    }

    /// Whether a message or a schedule waits until an operator accepts the time.
    pub(crate) fn has_suspended_work(&self) -> bool {
        !self.row.is_restored
            && self.row.suspended_before.0 > 0
            && self.by_id.values().any(Queue::has_suspended_work)
    }

    /// Whether the shard was restored from a backup, and an operator has not activated it yet.
    pub(crate) const fn is_restored(&self) -> bool {
        self.row.is_restored
    }

    /// Activates a restored shard. The age of the backup has caused a jump of the time, which this
    /// accepts, too.
    pub(crate) fn end_restore(&mut self, now: TimestampMs, rows: &mut Rows) {
        self.row.is_restored = false;
        self.apply_time_event(now, TimeEvent::Accepted { set_back_ms: 0 }, rows);
    }
}
