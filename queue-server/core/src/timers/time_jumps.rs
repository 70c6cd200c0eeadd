//! What the queues do when the time of their shard jumps; see [`TimeEvent`].
//!
//! After a jump ahead that may be a mistake, the messages from before it do not expire, and overdue
//! schedules do not send. This *hold* lasts until an operator accepts the time.
//!
//! When the time is set back, whatever waits for a time that was computed from the wrong one must
//! not wait for the difference as well.

use tercet_machine::{Layout as _, Rows, TimeEvent, TimestampMs};

use crate::model::delay::SetBack;
use crate::model::redrive::RedriveJob;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::storage::keys;

impl QueueMachine {
    pub(crate) fn apply_time_event(&mut self, now: TimestampMs, event: TimeEvent, rows: &mut Rows) {
        self.row.held_before = match event {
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

    /// Whether a message or a schedule waits until an operator accepts the time.
    pub(crate) fn has_held_work(&self) -> bool {
        !self.row.is_restored
            && self.row.held_before.0 > 0
            && self.queues.values().any(Queue::has_held_work)
    }
}
