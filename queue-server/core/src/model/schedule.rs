//! A schedule sends a message to its queue at every due time.

use bytes::Bytes;
use tercet_machine::{Count as _, Tagged, TimestampMs};

use crate::limits::{MAX_SCHEDULE_BYTES, SCHEDULE_OVERHEAD_BYTES};
use crate::model::flow::Creator;
use crate::model::message_attributes::{MessageAttribute, plain_len, split_stored};
use crate::model::names::{is_fifo, is_queue_name};
use crate::model::refusal::Refusal;

/// A schedule, and its row.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Schedule {
    /// Its name within the queue.
    #[bilrost(1)]
    pub name: String,
    /// The cron expression, which the state machine does not interpret.
    #[bilrost(2)]
    pub cron: String,
    /// The name of its time zone, likewise.
    #[bilrost(3)]
    pub time_zone: String,
    /// The template of the body, followed by the attributes; see [`crate::append_attributes`].
    #[bilrost(4)]
    pub body: Bytes,
    /// Size of the attributes at the end of the body.
    #[bilrost(5)]
    pub attribute_bytes: u32,
    /// The message group or the tenant of its messages, or empty.
    #[bilrost(6)]
    pub group: String,
    /// The next due time, if there is one.
    #[bilrost(7)]
    pub next: Option<TimestampMs>,
    /// The last due time for which it has sent. The state machine sets it.
    #[bilrost(8)]
    pub last: Option<TimestampMs>,
    /// Rises whenever the schedule is replaced or has sent. The state machine sets it.
    #[bilrost(9)]
    pub revision: u64,
    /// It was overdue after a jump of the time, and is suspended until an operator resumes it. The
    /// state machine sets this.
    #[bilrost(10)]
    pub is_suspended: bool,
    /// The time was set back, so `next` is only when the real due time is computed again. The state
    /// machine sets this.
    #[bilrost(11)]
    pub skips_next: bool,
    /// An operator has paused it. It stays so when it is replaced.
    #[bilrost(12)]
    pub is_paused: bool,
    /// See [`crate::NewMessage::sealed_size`].
    #[bilrost(13)]
    pub sealed_size: Option<u32>,
    /// Who has created or last replaced it.
    #[bilrost(14)]
    pub creator: Creator,
}

impl Tagged for Schedule {}

impl Schedule {
    /// Splits its decrypted body into the template and the attributes.
    #[must_use]
    pub fn split_body(&self, opened: Bytes) -> (Bytes, Vec<MessageAttribute>) {
        split_stored(opened, self.attribute_bytes)
    }

    /// Whether it has a message to send at `now`.
    #[must_use]
    pub fn is_due(&self, now: TimestampMs) -> bool {
        self.due().is_some_and(|due| due <= now)
    }

    /// When it sends next, unless it is suspended or paused.
    #[must_use]
    pub fn due(&self) -> Option<TimestampMs> {
        if self.is_suspended || self.is_paused { None } else { self.next }
    }

    /// What it counts towards the metadata of its shard. Units: bytes.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.name, &self.cron, &self.time_zone, &self.group].map(String::len);
        let body = plain_len(&self.body, self.sealed_size).plus(SCHEDULE_OVERHEAD_BYTES);
        texts.into_iter().fold(body, usize::plus)
    }

    /// Refuses: `NameInvalid`, `ScheduleOutOfRange`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if !is_queue_name(&self.name) || is_fifo(&self.name) {
            return Err(Refusal::NameInvalid);
        }
        if plain_len(&self.body, self.sealed_size) > MAX_SCHEDULE_BYTES {
            return Err(Refusal::ScheduleOutOfRange);
        }
        Ok(())
    }
}
