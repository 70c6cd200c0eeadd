//! Delayed messages in memory: how many there are, and when the next of them may be due.
//!
//! A delay can last 400 days, and a queue can hold millions of delayed messages. So they stay
//! on disk, and memory holds only a count for each span: a time bucket of about a second.
//!
//! The key of a delayed message contains an *generation*. A purge drops all delayed messages at once by
//! starting a new generation and forgetting the spans. The row of a span from an old generation is deleted
//! when the first of its messages is erased.

use std::collections::BTreeSet;

use tercet_machine::{Count as _, Layout, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::{PackedMap, narrow};
use crate::limits::DELAY_SPAN_BITS;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::storage::keys;

/// The delayed messages of one queue, counted by spans of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DelayedCounts {
    /// The number of messages that are due in each span.
    spans: PackedMap<1, 1>,
    count: u64,
    /// The spans for which the row has to be written or deleted.
    dirty: BTreeSet<u64>,
}

impl DelayedCounts {
    /// Number of delayed messages.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// The number of spans in memory.
    pub(crate) const fn spans(&self) -> usize {
        self.spans.len()
    }

    /// Lower bound of when the next message is due. It is early by less than a span.
    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        self.spans.first().map(|([span], _)| TimestampMs(span << DELAY_SPAN_BITS))
    }

    pub(crate) fn add(&mut self, due: TimestampMs) {
        let span = due.0 >> DELAY_SPAN_BITS;
        self.load(span, 1);
        self.dirty.insert(span);
    }

    pub(crate) fn remove(&mut self, due: TimestampMs) {
        let span = due.0 >> DELAY_SPAN_BITS;
        self.dirty.insert(span);
        self.count.decrease(1);
        match self.spans.get([span]) {
            Some([count]) if count > 1 => self.spans.insert([span], [count.saturating_sub(1)]),
            _ => self.spans.remove([span]),
        }
    }

    /// Forgets all spans: a new generation begins. Returns the number of messages.
    pub(crate) fn clear(&mut self) -> u64 {
        self.spans = PackedMap::default();
        std::mem::take(&mut self.count)
    }

    /// Marks the span of `due` as changed after a purged message was erased, so that the outdated
    /// row of that span is deleted or replaced.
    pub(crate) fn mark_span_changed(&mut self, due: TimestampMs) {
        self.dirty.insert(due.0 >> DELAY_SPAN_BITS);
    }

    /// Adds messages to the count of a span, without marking its row as changed.
    pub(crate) fn load(&mut self, span: u64, added: u32) {
        let count = self.spans.get([span]).map_or(0, |[count]| narrow::<u32>(count));
        self.spans.insert([span], [count.saturating_add(added).into()]);
        self.count = self.count.saturating_add(u64::from(added));
    }

    /// Writes the changed spans.
    pub(crate) fn write(&mut self, queue: QueueId, generation: u32, rows: &mut Rows) {
        for span in std::mem::take(&mut self.dirty) {
            let key = keys::delays(queue, span);
            match self.spans.get([span]).map(|[count]| narrow(count)) {
                Some(count) => rows.put(key, DelaySpanRow { generation, count }.to_bytes()),
                None => rows.delete(key),
            }
        }
    }
}

/// How many delays end within a span. A row from an old generation is ignored when loading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DelaySpanRow {
    pub(crate) generation: u32,
    pub(crate) count: u32,
}

impl Tagged for DelaySpanRow {}

/// The components of a delayed message's key, under its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DelayedIdRow {
    pub(crate) generation: u32,
    pub(crate) due: TimestampMs,
}

impl Tagged for DelayedIdRow {}

impl Queue {
    /// Stores a message that becomes visible at `row.enqueued`.
    pub(crate) fn add_delayed(&mut self, row: &MessageRow, rows: &mut Rows) {
        let (generation, due) = (self.counters.delay_generation, row.enqueued);
        rows.put(keys::delayed(self.id, generation, due, row.id), row.to_bytes());
        rows.put(
            keys::delayed_by_id(self.id, row.id.0),
            DelayedIdRow { generation, due }.to_bytes(),
        );
        self.delays.add(due);
        let lane = self.get_or_create_lane_for(row);
        self.lanes.reserve_for_delayed(lane, due);
    }

    pub(crate) fn delete_delayed_rows(&self, generation: u32, row: &MessageRow, rows: &mut Rows) {
        rows.delete(keys::delayed(self.id, generation, row.enqueued, row.id));
        rows.delete(keys::delayed_by_id(self.id, row.id.0));
    }

    /// Replaces a delayed message by one with another due time.
    pub(crate) fn move_delayed(&mut self, old: &MessageRow, new: &MessageRow, rows: &mut Rows) {
        self.delays.remove(old.enqueued);
        self.delete_delayed_rows(self.counters.delay_generation, old, rows);
        let lane = self.get_or_create_lane_for(old);
        self.lanes.forget_last_due(lane, old.enqueued);
        self.add_delayed(new, rows);
        self.lanes.release_reservation(lane);
    }

    /// Makes a delayed message visible at `now`. Returns its position.
    pub(crate) fn make_due(&mut self, row: &MessageRow, now: TimestampMs, rows: &mut Rows) -> u64 {
        self.delays.remove(row.enqueued);
        self.delete_delayed_rows(self.counters.delay_generation, row, rows);
        let seq = self.append(&MessageRow { enqueued: now, ..row.clone() }, rows);
        self.lanes.release_reservation(lane_of(seq));
        self.record_event(NewEvent::new(now, row.id, EventKind::Visible, seq), rows);
        seq
    }

    /// Removes a delayed message with its body.
    pub(crate) fn erase_delayed(&mut self, row: &MessageRow, rows: &mut Rows) {
        self.delays.remove(row.enqueued);
        self.delete_delayed_rows(self.counters.delay_generation, row, rows);
        self.discard(row.id, rows);
        let lane = self.get_or_create_lane_for(row);
        self.lanes.release_reservation(lane);
    }
}
