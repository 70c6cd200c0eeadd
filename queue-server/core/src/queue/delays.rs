//! Adds delayed messages, and ends their delays. See `parts::waiting::delays`.

use tercet_machine::{Rows, TimestampMs};

use crate::model::delay::DelayKey;
use crate::model::event::{EventKind, NewEvent};
use crate::model::message::MessageRow;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::unique_keys::HolderPlace;
use crate::parts::waiting::delays::DelayCorrection;
use crate::queue::state::Queue;

impl Queue {
    /// Stores a message that becomes visible at `row.enqueued`.
    pub(crate) fn add_delayed(&mut self, row: &MessageRow, rows: &mut Rows) {
        let lane = self.get_or_create_lane_for(row);
        self.waiting.delays.add(lane, row, rows);
        self.lanes.reserve_for_delayed(lane, row.enqueued);
        self.claim_unique_key(row, HolderPlace::Delayed { lane, due: row.enqueued }, rows);
    }

    /// The row of a delayed message that was not purged. Invariant: it was prefetched.
    pub(crate) fn delayed_message(&self, key: DelayKey, rows: &Rows) -> Option<MessageRow> {
        self.waiting.delays.get(key, rows).filter(|_| !self.waiting.delays.is_purged(key))
    }

    /// Makes a delayed message visible if it is due, or erases it if it was purged.
    pub(crate) fn end_delay(
        &mut self,
        key: DelayKey,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let Some(row) = self.waiting.delays.get(key, rows) else { return WorkOutcome::NotDue };
        if self.waiting.delays.is_purged(key) {
            self.waiting.delays.remove(key, rows);
            self.discard(key.id, rows);
            return WorkOutcome::Done;
        }
        if key.due > now {
            return WorkOutcome::NotDue;
        }
        self.make_due(key, row, now, rows);
        WorkOutcome::Readied(self.id)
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
        self.lanes.release_reservation(key.lane);
        self.record_event(NewEvent::new(now, key.id, EventKind::Visible, seq), rows);
        seq
    }

    /// Removes a delayed message with its body.
    pub(crate) fn erase_delayed(&mut self, key: DelayKey, rows: &mut Rows) {
        self.waiting.delays.remove(key, rows);
        self.discard(key.id, rows);
        self.lanes.release_reservation(key.lane);
    }

    /// Sets delays back that began at a wrong time. They were found between `from` and `next`.
    pub(crate) fn correct_delays(
        &mut self,
        delayed: &[DelayKey],
        from: DelayKey,
        next: Option<DelayKey>,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let correction = self.waiting.delays.correction().filter(|it| it.unchecked == from);
        let Some(DelayCorrection { set_back, .. }) = correction else { return WorkOutcome::NotDue };
        self.waiting.delays.advance_correction(next);
        for key in delayed {
            let row = self.delayed_message(*key, rows);
            let Some(row) = row.filter(|row| set_back.is_misdated(row, now)) else { continue };
            self.waiting.delays.remove(*key, rows);
            self.lanes.forget_last_due(key.lane, key.due);
            // The time of the send stays, because it is a part of the `MessageId` of SQS.
            self.add_delayed(&MessageRow { enqueued: set_back.correct(key.due), ..row }, rows);
            self.lanes.release_reservation(key.lane);
        }
        WorkOutcome::Done
    }
}
