//! Makes retained messages visible again. `history::rewind` finds their positions.

use tercet_machine::{Count as _, Rows, TimestampMs};

use crate::model::event::{EventKind, NewEvent};
use crate::model::position::lane_of;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::queue::state::Queue;

impl Queue {
    /// For the refusals, see [`crate::Command::Rewind`].
    pub(crate) fn rewind(
        &mut self,
        now: TimestampMs,
        to: TimestampMs,
        positions: &[u64],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if self.definition.attributes.rewind_s == 0 {
            return Err(Refusal::RewindOff);
        }

        for seq in positions {
            let row = self.message(*seq, rows);
            if row.is_none_or(|row| row.enqueued < to) {
                return Err(Refusal::RewindPositionChanged);
            }
        }

        let mut restored: u64 = 0;
        for seq in positions {
            let Some(first) = self.retained.first_from(lane_of(*seq), *seq) else { continue };
            restored.increase(self.restore_retained(first));
            self.record_event(NewEvent::of_queue(now, EventKind::Rewound, first), rows);
        }

        self.counters.totals.rewound.increase(restored);
        Ok(Reply::Rewound { messages: restored })
    }

    /// Makes the retained messages of a lane from `seq` on visible. Returns their number.
    fn restore_retained(&mut self, seq: u64) -> u64 {
        let mut restored: u64 = 0;
        for (start, end) in self.retained.take(seq) {
            let count = end.minus(start);
            self.index.make_ready(start, end);
            self.lanes.make_visible(start, count, None);
            restored.increase(count);
        }
        restored
    }
}
