//! Schedules: each sends a message to its queue at every due time.
//!
//! The leader evaluates the cron expression, and puts the message and the following due time into
//! the command. The state machine only compares the due time with the stored one and replaces it,
//! in the entry that stores the message. So each due time sends once, whichever leader proposes it.

use tercet_machine::{Context, Rows, TimestampMs};

use crate::commands::command::ScheduleRun;
use crate::limits::MAX_SCHEDULES_PER_QUEUE;
use crate::model::ids::QueueId;
use crate::model::message_attributes::check_body;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::schedule::Schedule;
use crate::queue::state::Queue;
use crate::shard::state::Queues;

impl Queues {
    /// The queues with a schedule that is due at `now`. A restored shard has none until it is
    /// activated.
    pub(crate) fn with_due_schedules(&self, now: TimestampMs) -> impl Iterator<Item = &Queue> {
        self.iter().filter(move |queue| {
            !self.row.is_restored
                && queue.parts().schedules.iter().any(|schedule| schedule.is_due(now))
                && self.id_of(queue.name()) == Some(queue.id())
        })
    }

    /// Refuses: `QueueMissing`, `ScheduleMissing`.
    pub(crate) fn find_schedule(&self, id: QueueId, name: &str) -> Result<&Schedule, Refusal> {
        let queue = self.live(id).ok_or(Refusal::QueueMissing)?;
        queue.parts().schedules.get(name).ok_or(Refusal::ScheduleMissing)
    }

    /// Checks that a queue can take a schedule. Returns the bytes of the schedule that it would
    /// replace.
    ///
    /// Refuses: `QueueMissing`, `ScheduleOutOfRange`, and as a send of its message.
    pub(crate) fn check_schedule(
        &self,
        id: QueueId,
        schedule: &Schedule,
    ) -> Result<usize, Refusal> {
        let queue = self.live(id).ok_or(Refusal::QueueMissing)?;
        let max_bytes = queue.attributes().max_message_bytes;
        check_body(&schedule.body, schedule.attribute_bytes, schedule.sealed_size, max_bytes)?;

        let schedules = queue.parts().schedules;
        match schedules.get(&schedule.name) {
            Some(old) => Ok(old.bytes()),
            None if schedules.len() < MAX_SCHEDULES_PER_QUEUE => Ok(0),
            None => Err(Refusal::ScheduleOutOfRange),
        }
    }

    /// Adds or replaces a schedule that [`Self::check_schedule`] has accepted.
    pub(crate) fn put_schedule(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        schedule: Schedule,
        rows: &mut Rows,
    ) {
        let old = self.find_schedule(id, &schedule.name).ok();
        let last = old.and_then(|old| old.last);
        let is_paused = old.is_some_and(|old| old.is_paused);
        // A schedule that is deleted and created again does not repeat a revision.
        let revision = old.map_or(now.0, |old| old.revision.saturating_add(1));

        // If the times stay the same, so does the next run.
        let kept =
            old.filter(|old| old.cron == schedule.cron && old.time_zone == schedule.time_zone);
        let next = kept.map_or(schedule.next, |old| old.next);
        let is_suspended = kept.is_some_and(|old| old.is_suspended);
        let skips_next = kept.is_some_and(|old| old.skips_next);

        let schedule =
            Schedule { next, last, revision, is_suspended, skips_next, is_paused, ..schedule };
        self.change(id, |queue| queue.put_schedule(schedule, rows));
    }

    /// For the refusals, see [`crate::Command::PauseSchedule`].
    pub(crate) fn pause_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let schedule = Schedule { is_paused: true, ..self.find_schedule(id, name)?.clone() };
        self.change(id, |queue| queue.put_schedule(schedule, rows));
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
        if old.revision != revision {
            return Err(Refusal::ScheduleNotDue);
        }

        let revision = revision.saturating_add(1);
        let schedule = Schedule {
            next,
            revision,
            is_suspended: false,
            skips_next: false,
            is_paused: false,
            ..old
        };
        self.change(id, |queue| queue.put_schedule(schedule, rows));
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::RunSchedule`].
    pub(crate) fn run_schedule(
        &mut self,
        context: &Context,
        id: QueueId,
        ScheduleRun { name, revision, next, message }: ScheduleRun,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = self.live(id).ok_or(Refusal::QueueMissing)?;
        let old = queue.parts().schedules.get(&name).ok_or(Refusal::ScheduleNotDue)?;
        let advances = next.is_none_or(|next| old.next < Some(next));
        if old.revision != revision || !old.is_due(context.now) || !advances {
            return Err(Refusal::ScheduleNotDue);
        }
        let old = old.clone();

        let (reply, last) = if old.skips_next {
            (Reply::Done, old.last)
        } else {
            (self.send(context, id, None, vec![message], rows)?, old.next)
        };

        let revision = revision.saturating_add(1);
        let schedule = Schedule { next, last, revision, skips_next: false, ..old };
        self.change(id, |queue| queue.put_schedule(schedule, rows));
        Ok(reply)
    }
}
