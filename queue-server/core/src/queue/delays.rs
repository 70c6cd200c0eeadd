//! Adds delayed messages, and ends their delays. See `parts::waiting::delays`.

use tercet_machine::{Rows, TimestampMs};

use crate::model::delay::DelayKey;
use crate::model::event::{EventKind, NewEvent};
use crate::model::message::MessageRow;
use crate::parts::unique_keys::OwnerPlace;
use crate::queue::state::Queue;

impl Queue {
    /// Stores a message that becomes visible at `row.enqueued`.
    pub(super) fn add_delayed(&mut self, row: &MessageRow, rows: &mut Rows) {
        let lane = self.get_or_create_lane_for(row);
        self.waiting.delays.add(lane, row, rows);
        self.lanes.reserve_for_delayed(lane, row.enqueued);
        self.claim_unique_key(row, OwnerPlace::Delayed { lane, due: row.enqueued }, rows);
    }

    /// The row of a delayed message that was not purged. Invariant: it was prefetched.
    pub(super) fn delayed_message(&self, key: DelayKey, rows: &Rows) -> Option<MessageRow> {
        let row = self.waiting.delays.get(key, rows)?;
        if self.waiting.delays.is_purged(key) { None } else { Some(row) }
    }

    /// Makes a delayed message visible at `now`. Returns its position.
    pub(crate) fn make_due(
        &mut self,
        key: DelayKey,
        row: MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> u64 {
        self.waiting.delays.remove(key, rows);
        let seq = self.append(&MessageRow { enqueued: now, ..row }, rows);
        self.lanes.cancel_reservation(key.lane);
        self.record_event(NewEvent::new(now, key.id, EventKind::Visible, seq), rows);
        seq
    }

    /// Removes a delayed message with its body.
    pub(super) fn erase_delayed(&mut self, key: DelayKey, rows: &mut Rows) {
        self.waiting.delays.remove(key, rows);
        self.discard(key.id, rows);
        self.lanes.cancel_reservation(key.lane);
    }
}
