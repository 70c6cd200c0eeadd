//! The events of a queue: how they are numbered, and how old ones are erased.
//!
//! ```text
//!        erased        floor                      next
//!  ────────┼─────────────┼──────────────────────────┤
//!  (gone)  │  (dropped)  │        readable          │      dropped events are erased in steps
//! ```
//!
//! Events below the *floor* are dropped: they cannot be read any more, and later ticks erase their
//! rows. When a queue has too many events, the floor is raised. Memory holds only these numbers,
//! not the events.

use tercet_machine::{Layout, Rows, Tagged, TimestampMs};

use crate::limits::{EVENT_RETENTION_MS, MAX_ERASED_EVENTS, MAX_EVENTS_PER_QUEUE};
use crate::model::event::NewEvent;
use crate::model::ids::QueueId;
use crate::storage::keys;
use crate::timers::due_work::WorkOutcome;

/// The range of event numbers that one queue has in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct EventLog {
    /// The number of the next event.
    pub(crate) next: u64,
    /// Events below this number are dropped.
    pub(crate) floor: u64,
    /// Events below this number are erased.
    pub(crate) erased: u64,
    /// Lower bound of the time of every event that is not erased.
    pub(crate) oldest: TimestampMs,
}

impl Tagged for EventLog {}

impl EventLog {
    /// Whether the rows of all events are erased.
    pub(crate) const fn is_erased(&self) -> bool {
        self.erased >= self.next
    }

    /// When the next event has to be erased. Time 0 means at once.
    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        let has_dropped = self.erased < self.floor;
        (!self.is_erased()).then(|| {
            if has_dropped { TimestampMs(0) } else { self.oldest.plus(EVENT_RETENTION_MS) }
        })
    }

    /// Records an event of `queue`.
    pub(crate) fn append(&mut self, queue: QueueId, event: NewEvent, rows: &mut Rows) {
        if self.is_erased() {
            self.oldest = event.time;
        }
        let number = self.next;
        self.next = number.saturating_add(1);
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

    /// Erases the events `from..to`, up to the first one that is neither dropped nor too old. The
    /// time of that event becomes `oldest`. Invariant: the rows `from..to` were prefetched.
    pub(crate) fn erase(
        &mut self,
        queue: QueueId,
        (from, to): (u64, u64),
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if from != self.erased {
            return WorkOutcome::NotDue;
        }
        let before = *self;
        let to = to.min(from.saturating_add(MAX_ERASED_EVENTS)).min(self.next);
        for number in from..to {
            let key = keys::event(queue, number);
            let event = rows.get(&key).map(NewEvent::from_bytes).and_then(Result::ok);
            assert!(event.is_some(), "the row of an event exists and can be decoded");
            let Some(event) = event else { break };
            self.oldest = event.time;
            if number >= self.floor && event.time.plus(EVENT_RETENTION_MS) > now {
                break;
            }
            rows.delete(key);
            rows.delete(keys::event_index(event.id, queue, number));
            self.erased = number.saturating_add(1);
        }
        self.floor = self.floor.max(self.erased);
        rows.put(keys::event_log(queue), self.to_bytes());
        if *self == before { WorkOutcome::NotDue } else { WorkOutcome::Done }
    }
}
