//! Parks messages, and ends their wait. See `parts::waiting::parked`.

use std::ops::Range;

use tercet_machine::{Rows, TimestampMs};

use crate::model::attempts::DeliveryAttempts;
use crate::model::position::lane_end;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;

impl Queue {
    /// Parks a message that is neither ready nor leased. One that was purged or has expired
    /// meanwhile is dropped instead.
    pub(super) fn park(
        &mut self,
        seq: u64,
        attempts: DeliveryAttempts,
        parking: Parking,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        if self.is_dropped(seq) {
            return self.drop_message(seq, now, rows);
        }

        self.lanes.park(seq);
        self.put_attempts(seq, attempts, rows);
        self.waiting.parked.add(seq, parking, rows);
    }

    /// Ends the wait of a parked message. The caller decides what happens to it.
    pub(super) fn unpark(&mut self, seq: u64, rows: &mut Rows) {
        self.waiting.parked.remove(seq, rows);
        self.lanes.unpark(seq);
    }

    /// Takes a visible or parked message out of its state. Returns its attempts. The caller decides
    /// what happens to it.
    pub(super) fn take_unleased(&mut self, seq: u64, rows: &mut Rows) -> DeliveryAttempts {
        let attempts = self.attempts.get(seq);
        if self.is_parked(seq) {
            self.unpark(seq, rows);
            self.take_attempts(seq, rows);
        } else {
            self.withdraw(seq, rows);
        }
        attempts
    }

    pub(crate) fn is_parked(&self, seq: u64) -> bool {
        self.waiting.parked.get(seq).is_some()
    }

    /// Whether the message at `seq` is visible or parked.
    pub(crate) fn is_unleased(&self, seq: u64) -> bool {
        self.is_visible(seq) || self.is_parked(seq)
    }

    /// The parked messages of a lane within `seqs`, in order.
    pub(crate) fn parked_in(&self, lane: u32, seqs: Range<u64>) -> impl Iterator<Item = u64> {
        let start = seqs.start.max(self.lanes.purged_below(lane));
        let end = seqs.end.min(lane_end(lane));
        self.waiting.parked.within(start..end)
    }

    /// The first `count` visible or parked messages of a lane within `range`, in order.
    pub(crate) fn list_unleased(&self, lane: u32, range: Range<u64>, count: usize) -> Vec<u64> {
        let Range { start, end } = self.visible_span(lane, range.start);
        let end = end.min(range.end);
        let mut seqs = self.index.list_ready(start.min(end)..end, count);
        seqs.extend(self.parked_in(lane, range).take(count));

        seqs.sort_unstable();
        seqs.truncate(count);
        seqs
    }
}
