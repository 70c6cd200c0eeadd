//! Schedules: each sends a message to its queue at every due time.
//!
//! The leader evaluates the cron expression, and puts the message and the following due time into
//! the command. The state machine only compares the due time with the stored one and replaces it, in
//! the entry that stores the message. So each due time sends once, whichever leader proposes it.

use tercet_machine::{Context, Rows, TimestampMs};

use crate::commands::command::{NewMessage, ScheduleRun};
use crate::limits::MAX_SCHEDULES_PER_QUEUE;
use crate::model::ids::QueueId;
use crate::model::message_attributes::check_body;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::schedule::Schedule;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;

impl QueueMachine {
    /// The schedules of a queue, by name.
    pub fn schedules(&self, queue: QueueId) -> impl Iterator<Item = &Schedule> {
        self.live_queue(queue).into_iter().flat_map(|queue| queue.schedules.iter())
    }

    /// The queues with a schedule that is due at `now`, with their names.
    pub fn queues_with_due_schedules(
        &self,
        now: TimestampMs,
    ) -> impl Iterator<Item = (QueueId, &str)> {
        let is_due = move |queue: &&Queue| {
            !self.row.is_restored
                && queue.schedules.iter().any(|schedule| schedule.is_due(now))
                && self.queue_id(&queue.definition.name) == Some(queue.id)
        };
        self.queues.values().filter(is_due).map(|queue| (queue.id, queue.definition.name.as_str()))
    }

    /// Checks the size of a message that a schedule would send. Refuses: as a send of it.
    pub fn check_scheduled_size(
        &self,
        queue: QueueId,
        message: &NewMessage,
    ) -> Result<(), Refusal> {
        self.attributes(queue)
            .map_or(Ok(()), |attributes| message.check_body(attributes.max_message_bytes))
    }

    /// For the refusals, see [`crate::Command::PutSchedule`].
    pub(crate) fn put_schedule(
        &mut self,
        context: &Context,
        id: QueueId,
        schedule: Schedule,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = self.live_queue(id).ok_or_else(|| self.refusal_for_missing(id))?;
        let max_bytes = queue.definition.attributes.max_message_bytes;
        check_body(&schedule.body, schedule.attribute_bytes, schedule.sealed_size, max_bytes)?;
        let old = queue.schedules.get(&schedule.name);
        Refusal::ScheduleOutOfRange
            .unless(old.is_some() || queue.schedules.len() < MAX_SCHEDULES_PER_QUEUE)?;
        self.check_metadata_capacity(old.map_or(0, Schedule::bytes), schedule.bytes())?;
        let has_same_times =
            |old: &&Schedule| (&old.cron, &old.time_zone) == (&schedule.cron, &schedule.time_zone);
        let kept = old.filter(has_same_times);
        let next = kept.map_or(schedule.next, |old| old.next);
        let is_held = kept.is_some_and(|old| old.is_held);
        let skips_next = kept.is_some_and(|old| old.skips_next);
        let last = old.and_then(|old| old.last);
        // A schedule that is deleted and created again does not repeat a revision.
        let revision = old.map_or(context.now.0, |old| old.revision.saturating_add(1));
        let is_paused = old.is_some_and(|old| old.is_paused);
        let schedule =
            Schedule { next, last, revision, is_held, skips_next, is_paused, ..schedule };
        self.change_queue(id, |queue| queue.schedules.put(schedule, rows));
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::PauseSchedule`].
    pub(crate) fn pause_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let schedule = Schedule { is_paused: true, ..self.find_schedule(id, name)?.clone() };
        self.change_queue(id, |queue| queue.schedules.put(schedule, rows));
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::ResumeSchedule`].
    pub(crate) fn resume_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        revision: u64,
        next: Option<TimestampMs>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let old = self.find_schedule(id, name)?.clone();
        if !old.is_paused {
            return Ok(Reply::Done);
        }
        Refusal::ScheduleNotDue.unless(old.revision == revision)?;
        let revision = revision.saturating_add(1);
        let schedule =
            Schedule { next, revision, is_held: false, skips_next: false, is_paused: false, ..old };
        self.change_queue(id, |queue| queue.schedules.put(schedule, rows));
        Ok(Reply::Done)
    }

    /// Refuses: `QueueMissing`, `QueueMigrated`, `ScheduleMissing`.
    pub fn find_schedule(&self, id: QueueId, name: &str) -> Result<&Schedule, Refusal> {
        let queue = self.live_queue(id).ok_or_else(|| self.refusal_for_missing(id))?;
        queue.schedules.get(name).ok_or(Refusal::ScheduleMissing)
    }

    /// For the refusals, see [`crate::Command::RunSchedule`].
    pub(crate) fn run_schedule(
        &mut self,
        context: &Context,
        id: QueueId,
        ScheduleRun { name, revision, next, message }: ScheduleRun,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = self.live_queue(id).ok_or_else(|| self.refusal_for_missing(id))?;
        let is_due = |schedule: &&Schedule| {
            schedule.revision == revision
                && schedule.is_due(context.now)
                && next.is_none_or(|next| schedule.next < Some(next))
        };
        let old = queue.schedules.get(&name).filter(is_due).cloned();
        let old = old.ok_or(Refusal::ScheduleNotDue)?;
        let (reply, last) = if old.skips_next {
            (Reply::Done, old.last)
        } else {
            (self.send(context, id, None, vec![message], rows)?, old.next)
        };
        let revision = revision.saturating_add(1);
        let schedule = Schedule { next, last, revision, skips_next: false, ..old };
        self.change_queue(id, |queue| queue.schedules.put(schedule, rows));
        Ok(reply)
    }
}
