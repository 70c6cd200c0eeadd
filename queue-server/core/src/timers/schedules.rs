//! Schedules: each sends a message to its queue at every due time.
//!
//! The leader evaluates the cron expression, and puts the message and the following due time into
//! the command. The state machine only compares the due time with the stored one and replaces it, in
//! the entry that stores the message. So each due time sends once, whichever leader proposes it.

use bytes::Bytes;
use tercet_machine::{Context, Layout, Rows, Tagged, TimestampMs};

use crate::commands::command::NewMessage;
use crate::commands::reply::Reply;
use crate::limits::{MAX_SCHEDULE_BYTES, MAX_SCHEDULES_PER_QUEUE, SCHEDULE_OVERHEAD_BYTES};
use crate::model::ids::QueueId;
use crate::model::message_attributes::{MessageAttribute, check_body, split_stored};
use crate::model::names::{is_fifo, is_queue_name};
use crate::model::refusal::Refusal;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;

/// A schedule, and its row.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Schedule {
    /// Its name within the queue.
    pub name: String,
    /// The cron expression, which the state machine does not interpret.
    pub cron: String,
    /// The name of its time zone, likewise.
    pub time_zone: String,
    /// The template of the body, followed by the attributes; see [`crate::append_attributes`].
    pub body: Bytes,
    /// Size of the attributes at the end of the body.
    pub attribute_bytes: u32,
    /// The message group or the tenant of its messages, or empty.
    pub group: String,
    /// The next due time, if there is one.
    pub next: Option<TimestampMs>,
    /// The last due time for which it has sent. The state machine sets it.
    pub last: Option<TimestampMs>,
    /// Rises whenever the schedule is replaced or has sent. The state machine sets it.
    pub revision: u64,
    /// It was overdue after a jump of the time, and waits for an operator. The state machine sets
    /// this.
    pub is_held: bool,
    /// The time was set back, so `next` is only when the real due time is computed again. The state
    /// machine sets this.
    pub skips_next: bool,
}

impl Tagged for Schedule {}

/// The message of a schedule for its next due time.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ScheduleRun {
    /// The schedule's name.
    pub name: String,
    /// The [`Schedule::revision`] that the leader has read.
    pub revision: u64,
    /// The due time after this one, if there is one.
    pub next: Option<TimestampMs>,
    /// The message.
    pub message: NewMessage,
}

impl Schedule {
    /// The template of the body, and the attributes.
    #[must_use]
    pub fn split_body(&self) -> (Bytes, Vec<MessageAttribute>) {
        split_stored(self.body.clone(), self.attribute_bytes)
    }

    fn is_due(&self, now: TimestampMs) -> bool {
        !self.is_held && self.next.is_some_and(|next| next <= now)
    }

    /// What it counts towards the metadata of its shard.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.name, &self.cron, &self.time_zone, &self.group].map(String::len);
        let body = self.body.len().saturating_add(SCHEDULE_OVERHEAD_BYTES);
        texts.into_iter().fold(body, usize::saturating_add)
    }

    /// Refuses: `NameInvalid`, `ScheduleOutOfRange`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(&self.name) && !is_fifo(&self.name))?;
        Refusal::ScheduleOutOfRange.unless(self.body.len() <= MAX_SCHEDULE_BYTES)
    }
}

impl Queue {
    pub(crate) fn store_schedule(&mut self, mut schedule: Schedule, rows: &mut Rows) {
        // A slice would keep its whole log entry in memory.
        schedule.body = Bytes::copy_from_slice(&schedule.body);
        rows.put(keys::schedule(self.id, &schedule.name), schedule.to_bytes());
        self.schedules.insert(schedule.name.clone(), schedule);
    }

    /// For the refusals, see [`crate::Command::DeleteSchedule`].
    pub(crate) fn delete_schedule(
        &mut self,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        self.schedules.remove(name).ok_or(Refusal::ScheduleMissing)?;
        rows.delete(keys::schedule(self.id, name));
        Ok(Reply::Done)
    }

    /// Removes up to `count` schedules, because the queue is migrated or deleted.
    pub(crate) fn take_schedules(&mut self, count: usize, rows: &mut Rows) -> Vec<Schedule> {
        let taken: Vec<_> = std::iter::from_fn(|| self.schedules.pop_first()).take(count).collect();
        taken.iter().for_each(|(name, _)| rows.delete(keys::schedule(self.id, name)));
        taken.into_iter().map(|(_, schedule)| schedule).collect()
    }
}

impl QueueMachine {
    /// The schedules of a queue, by name.
    pub fn schedules(&self, queue: QueueId) -> impl Iterator<Item = &Schedule> {
        self.live_queue(queue).into_iter().flat_map(|queue| queue.schedules.values())
    }

    /// The schedules that are due at `now`, with the id and the name of their queues.
    pub fn due_schedules(
        &self,
        now: TimestampMs,
    ) -> impl Iterator<Item = (QueueId, &str, &Schedule)> {
        let queues = self.queues.values().filter(|queue| !queue.schedules.is_empty());
        let named = queues.filter(|queue| self.queue_id(&queue.definition.name) == Some(queue.id));
        named.flat_map(move |queue| {
            let due = queue.schedules.values().filter(move |schedule| schedule.is_due(now));
            due.map(|schedule| (queue.id, queue.definition.name.as_str(), schedule))
        })
    }

    /// Checks the size of a message that a schedule would send. Refuses: as a send of it.
    pub fn check_scheduled_size(
        &self,
        queue: QueueId,
        message: &NewMessage,
    ) -> Result<(), Refusal> {
        self.attributes(queue).map_or(Ok(()), |attributes| {
            check_body(&message.body, message.attribute_bytes, attributes.max_message_bytes)
        })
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
        check_body(&schedule.body, schedule.attribute_bytes, max_bytes)?;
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
        let schedule = Schedule { next, last, revision, is_held, skips_next, ..schedule };
        self.change_queue(id, |queue| queue.store_schedule(schedule, rows));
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
        self.change_queue(id, |queue| queue.store_schedule(schedule, rows));
        Ok(reply)
    }
}
