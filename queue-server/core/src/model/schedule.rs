//! A schedule sends a message to its queue at every due time.

use bytes::Bytes;
use tercet_machine::{Tagged, TimestampMs};

use crate::limits::{MAX_SCHEDULE_BYTES, SCHEDULE_OVERHEAD_BYTES};
use crate::model::flow::Creator;
use crate::model::message_attributes::{MessageAttribute, plain_len, split_stored};
use crate::model::names::{is_fifo, is_queue_name};
use crate::model::refusal::Refusal;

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
    /// An operator has paused it. It stays so when it is replaced.
    pub is_paused: bool,
    /// See [`crate::NewMessage::sealed_size`].
    pub sealed_size: Option<u32>,
    /// Who has put it last.
    pub creator: Creator,
}

impl Tagged for Schedule {}

impl Schedule {
    /// Splits its opened body into the template and the attributes.
    #[must_use]
    pub fn split_body(&self, opened: Bytes) -> (Bytes, Vec<MessageAttribute>) {
        split_stored(opened, self.attribute_bytes)
    }

    /// Whether it has a message to send at `now`.
    #[must_use]
    pub fn is_due(&self, now: TimestampMs) -> bool {
        self.due().is_some_and(|due| due <= now)
    }

    /// When it sends next, unless it waits for an operator.
    #[must_use]
    pub fn due(&self) -> Option<TimestampMs> {
        self.next.filter(|_| !self.is_held && !self.is_paused)
    }

    /// What it counts towards the metadata of its shard.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.name, &self.cron, &self.time_zone, &self.group].map(String::len);
        let body = plain_len(&self.body, self.sealed_size).saturating_add(SCHEDULE_OVERHEAD_BYTES);
        texts.into_iter().fold(body, usize::saturating_add)
    }

    /// Refuses: `NameInvalid`, `ScheduleOutOfRange`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(&self.name) && !is_fifo(&self.name))?;
        Refusal::ScheduleOutOfRange
            .unless(plain_len(&self.body, self.sealed_size) <= MAX_SCHEDULE_BYTES)
    }
}
