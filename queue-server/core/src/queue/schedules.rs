//! Stores and deletes the schedules of a queue. `shard::schedules` has their rules.

use tercet_machine::Rows;

use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::queue::state::Queue;

impl Queue {
    /// Adds a schedule, or replaces the one with its name.
    pub(crate) fn put_schedule(&mut self, schedule: Schedule, rows: &mut Rows) {
        self.schedules.put(schedule, rows);
    }

    /// Refuses: `ScheduleMissing`.
    pub(crate) fn delete_schedule(&mut self, name: &str, rows: &mut Rows) -> Result<(), Refusal> {
        self.schedules.delete(name, rows)
    }
}
