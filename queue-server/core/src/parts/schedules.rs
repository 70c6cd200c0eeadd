//! The schedules of a queue. Each has a row, and all are in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{Layout as _, Rows};

use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::storage::keys;

/// The schedules of one queue, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Schedules {
    queue: QueueId,
    by_name: BTreeMap<String, Schedule>,
}

impl Schedules {
    pub(crate) const fn new(queue: QueueId) -> Self {
        Self { queue, by_name: BTreeMap::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Schedule> {
        self.by_name.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Schedule> {
        self.by_name.values()
    }

    /// Adds a schedule, or replaces the one with its name.
    pub(crate) fn put(&mut self, mut schedule: Schedule, rows: &mut Rows) {
        // A slice would keep its whole log entry in memory.
        schedule.body = Bytes::copy_from_slice(&schedule.body);
        rows.put(keys::schedule(self.queue, &schedule.name), schedule.to_bytes());
        self.load(schedule);
    }

    /// Deletes a schedule. Refuses: `ScheduleMissing`.
    pub(crate) fn delete(&mut self, name: &str, rows: &mut Rows) -> Result<(), Refusal> {
        self.by_name.remove(name).ok_or(Refusal::ScheduleMissing)?;
        rows.delete(keys::schedule(self.queue, name));
        Ok(())
    }

    /// Removes up to `count` schedules, because the queue is migrated or deleted.
    pub(crate) fn take(&mut self, count: usize, rows: &mut Rows) -> Vec<Schedule> {
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some((name, schedule)) = self.by_name.pop_first()
        {
            rows.delete(keys::schedule(self.queue, &name));
            taken.push(schedule);
        }
        taken
    }

    pub(crate) fn load(&mut self, schedule: Schedule) {
        self.by_name.insert(schedule.name.clone(), schedule);
    }
}
