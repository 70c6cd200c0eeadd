//! The events of a queue: how they are numbered, and how old ones are erased.
//!
//! ```text
//!        erased        floor                      next
//!  ────────┼─────────────┼──────────────────────────┤
//!  (gone)  │  (dropped)  │        readable          │      dropped events are erased in steps
//! ```
//!
//! Events below the *floor* are dropped: they cannot be read any more, and later ticks erase their
//! rows. When a queue has too many events, the floor is raised. Only these numbers are in memory,
//! not the events.

use std::ops::Range;

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, RowSource, Rows, StoreFailure, Tagged, TimestampMs};

use crate::limits::{EVENT_RETENTION_MS, MAX_ERASED_EVENTS, MAX_EVENTS_PER_QUEUE};
use crate::model::event::NewEvent;
use crate::model::ids::QueueId;
use crate::model::work_outcome::WorkOutcome;
use crate::storage::keys;
use crate::storage::scan::scan_rows;

/// The range of event numbers that one queue has in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct EventLog {
    /// The number of the next event.
    #[bilrost(1)]
    next: u64,
    /// Events below this number are dropped.
    #[bilrost(2)]
    floor: u64,
    /// Events below this number are erased.
    #[bilrost(3)]
    erased: u64,
    /// Lower bound of the time of every event that is not erased.
    #[bilrost(4)]
    oldest: TimestampMs,
}

impl Tagged for EventLog {}

impl EventLog {
    /// Whether the rows of all events are erased.
    pub(crate) const fn is_erased(&self) -> bool {
        self.erased >= self.next
    }

    /// When the next event has to be erased. Time 0 means at once.
    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        if self.is_erased() {
            return None;
        }

        let has_dropped = self.erased < self.floor;
        if has_dropped { Some(TimestampMs(0)) } else { Some(self.oldest.plus(EVENT_RETENTION_MS)) }
    }

    /// Records an event of `queue`.
    pub(crate) fn append(&mut self, queue: QueueId, event: NewEvent, rows: &mut Rows) {
        if self.is_erased() {
            self.oldest = event.time;
        }

        let number = self.next;
        self.next.increase(1);
        self.floor = self.floor.max(self.next.saturating_sub(MAX_EVENTS_PER_QUEUE));

        rows.put(keys::event(queue, number), event.to_bytes());
        rows.put(keys::event_index(event.id, queue, number), tercet_machine::Key::new());
        rows.put(keys::event_log(queue), self.to_bytes());
    }

    /// Drops all events when the queue is deleted.
    pub(crate) fn drop_all(&mut self, queue: QueueId, rows: &mut Rows) {
        if !self.is_erased() {
            self.floor = self.next;
            rows.put(keys::event_log(queue), self.to_bytes());
        }
    }

    /// The numbers of the events that were not dropped.
    pub(crate) const fn kept(&self) -> Range<u64> {
        self.floor..self.next
    }

    /// The range for [`Self::erase`]: the first events that are dropped or too old, and the first
    /// that stays. Errors: the store failed, or a row is damaged.
    pub(crate) fn list_due(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        now: TimestampMs,
    ) -> Result<(u64, u64), StoreFailure> {
        let end = self.erased.plus(MAX_ERASED_EVENTS).min(self.next);
        let mut to = self.erased;
        scan_rows(rows, &keys::event(queue, self.erased), &keys::event(queue, end), |_, value| {
            to.increase(1);
            let event = NewEvent::from_bytes(&Bytes::copy_from_slice(value))?;
            Ok(to <= self.floor || event.time.plus(EVENT_RETENTION_MS) <= now)
        })?;
        Ok((self.erased, to))
    }

    /// Erases the events `numbers`, up to the first one that is neither dropped nor too old. The
    /// time of that event becomes `oldest`. Invariant: their rows were prefetched.
    pub(crate) fn erase(
        &mut self,
        queue: QueueId,
        numbers: Range<u64>,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let from = numbers.start;
        if from != self.erased {
            return WorkOutcome::NotDue;
        }

        let before = *self;
        let to = numbers.end.min(from.plus(MAX_ERASED_EVENTS)).min(self.next);
        for number in from..to {
            let key = keys::event(queue, number);
            let event = rows
                .get(&key)
                .and_then(|row| NewEvent::from_bytes(row).ok())
                .expect("the row of an event exists and can be decoded");

            self.oldest = event.time;
            if number >= self.floor && event.time.plus(EVENT_RETENTION_MS) > now {
                break;
            }

            rows.delete(key);
            rows.delete(keys::event_index(event.id, queue, number));
            self.erased = number.plus(1);
        }

        self.floor = self.floor.max(self.erased);
        rows.put(keys::event_log(queue), self.to_bytes());
        if *self == before { WorkOutcome::NotDue } else { WorkOutcome::Done }
    }
}
