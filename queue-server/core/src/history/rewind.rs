//! Rewinds: acked messages that are retained become visible again.
//!
//! ```text
//!   ack ──> retained ──rewind──> visible, at the old position
//!             └──too old, or the rewind is disabled──> erased
//! ```
//!
//! A client rewinds to a time, but the command contains positions: the API server first looks up,
//! in each lane (an ordered list of messages, see `lanes`), the first position that was enqueued at
//! that time or later. A binary search finds it, because enqueue times never decrease within a
//! lane.

use bytes::Bytes;
use tercet_machine::{Layout, RowSource, Rows, StoreFailure, TimestampMs};

use crate::limits::MAX_REWIND_POSITIONS;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::position::{lane_of, lane_start};
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::ready::lane::OldestMessage;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::storage::keys::{self, pack_of, pack_start};
use crate::storage::packed_messages::MessagePack;
use crate::storage::scan::row_error;

/// The part of a rewind that fits into one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RewindRound {
    /// The positions for [`crate::Command::Rewind`].
    pub positions: Vec<u64>,
    /// Where the next round starts, or `None` if this is the last one.
    pub next: Option<u64>,
}

impl Queue {
    /// For the refusals, see [`crate::Command::Rewind`].
    pub(crate) fn rewind(
        &mut self,
        now: TimestampMs,
        to: TimestampMs,
        positions: &[u64],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::RewindOff.unless(self.definition.attributes.rewind_s > 0)?;
        for seq in positions {
            let row = self.message(*seq, rows);
            Refusal::RewindPositionChanged.unless(row.is_some_and(|row| row.enqueued >= to))?;
        }
        let mut restored: u64 = 0;
        for seq in positions {
            let Some(first) = self.retained.first_from(lane_of(*seq), *seq) else { continue };
            restored = restored.saturating_add(self.restore_retained(first));
            self.record_event(NewEvent::of_queue(now, EventKind::Rewound, first), rows);
        }
        self.counters.totals.rewound = self.counters.totals.rewound.saturating_add(restored);
        Ok(Reply::Rewound { messages: restored })
    }

    /// Makes the retained messages of a lane from `seq` on visible. Returns their number.
    fn restore_retained(&mut self, seq: u64) -> u64 {
        let mut restored: u64 = 0;
        for (start, end) in self.retained.take(seq) {
            let count = end.saturating_sub(start);
            self.index.make_ready(start, end);
            self.lanes.make_visible(start, count, None);
            restored = restored.saturating_add(count);
        }
        restored
    }

    /// Drops the retained message at `seq` and all before it in its lane. If the message has not
    /// expired yet, nothing is dropped. But if such a message is the first retained one of its
    /// lane, its enqueue time is stored, and determines when a tick visits the lane next.
    pub(crate) fn expire_retained(
        &mut self,
        seq: u64,
        enqueued: TimestampMs,
        now: TimestampMs,
    ) -> WorkOutcome {
        if !self.retained.contains(seq) {
            return WorkOutcome::NotDue;
        }
        let is_expired = self.rewind_end(enqueued) <= now;
        let lane = lane_of(seq);
        if !is_expired && self.retained.first_from(lane, 0) != Some(seq) {
            return WorkOutcome::NotDue;
        }
        self.retained.set_oldest(OldestMessage { seq, enqueued });
        if is_expired {
            self.retained.raise_floor(lane, seq.saturating_add(1));
        }
        WorkOutcome::Done
    }
}

impl QueueMachine {
    /// The positions for a command that rewinds `queue` to the time `to`, one for each lane that
    /// has messages to restore. Each is the position of the first message in the lane that was
    /// enqueued at `to` or later, whether that message is retained or not.
    ///
    /// A round looks at [`MAX_REWIND_POSITIONS`] lanes. For the remaining lanes, call this again
    /// with [`RewindRound::next`] as `from`. Do not start from the first lane again: consumers may
    /// have acked the restored messages by then, and these would be restored a second time.
    ///
    /// Reads a few dozen rows for each lane. Errors: the store failed, or a row is damaged.
    pub fn rewind_positions(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        to: TimestampMs,
        from: Option<u64>,
    ) -> Result<RewindRound, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(RewindRound::default()) };
        let mut positions = Vec::new();
        let mut lanes = queue.retained.lanes_from(from.map_or(0, lane_of));
        for lane in lanes.by_ref().take(MAX_REWIND_POSITIONS) {
            let first = first_enqueued_since(rows, queue, lane, to)?;
            positions
                .extend(first.filter(|first| queue.retained.first_from(lane, *first).is_some()));
        }
        Ok(RewindRound { positions, next: lanes.next().map(lane_start) })
    }
}

/// The first message of a lane that was enqueued at `to` or later.
fn first_enqueued_since(
    rows: &dyn RowSource,
    queue: &Queue,
    lane: u32,
    to: TimestampMs,
) -> Result<Option<u64>, StoreFailure> {
    // Binary search. Messages below `low` were enqueued before `to`. Messages from `high` on were
    // enqueued at `to` or later.
    let (mut low, mut earliest_match) = (queue.retained.floor(lane), None);
    let mut high = queue.lanes.get(lane).map_or(low, |lane| lane.watermarks.next);
    while low < high {
        let middle = low.midpoint(high);
        match first_message(rows, queue.id, middle, high)? {
            Some((seq, enqueued)) if enqueued < to => low = seq.saturating_add(1),
            Some((seq, _)) => (high, earliest_match) = (middle, Some(seq)),
            None => high = middle,
        }
    }
    Ok(earliest_match)
}

/// The position and time of the first message within `from..to` that has a row.
fn first_message(
    rows: &dyn RowSource,
    queue: QueueId,
    from: u64,
    to: u64,
) -> Result<Option<(u64, TimestampMs)>, StoreFailure> {
    let unpacked = first_unpacked(rows, queue, (from, to))?;
    let packed = first_packed(rows, queue, (from, to))?;
    Ok(unpacked.into_iter().chain(packed).min())
}

/// As [`first_message`], among the messages that share rows (see `packed_messages`).
fn first_packed(
    rows: &dyn RowSource,
    queue: QueueId,
    (from, to): (u64, u64),
) -> Result<Option<(u64, TimestampMs)>, StoreFailure> {
    let (mut first, mut failure) = (None, None);
    let end = keys::pack(queue, pack_of(to.saturating_sub(1)).saturating_add(1));
    rows.scan(&keys::pack(queue, pack_of(from)), &end, &mut |key, value| {
        let pack = MessagePack::from_bytes(&Bytes::copy_from_slice(value));
        let candidate = pack
            .and_then(|pack| Ok(pack.first_from(from.max(pack_start(keys::read_number(key)?)))));
        match candidate {
            Ok(candidate) => first = candidate.filter(|(seq, _)| *seq < to),
            Err(error) => failure = Some(row_error(key, error)),
        }
        // All messages of the first pack may be before `from`.
        first.is_none() && failure.is_none()
    })?;
    failure.map_or(Ok(first), Err)
}

/// As [`first_message`], among the messages that have a row of their own.
fn first_unpacked(
    rows: &dyn RowSource,
    queue: QueueId,
    (from, to): (u64, u64),
) -> Result<Option<(u64, TimestampMs)>, StoreFailure> {
    let mut first = Ok(None);
    rows.scan(&keys::message(queue, from), &keys::message(queue, to), &mut |key, value| {
        let row = MessageRow::from_bytes(&Bytes::copy_from_slice(value));
        let decoded = row.and_then(|row| Ok(Some((keys::read_number(key)?, row.enqueued))));
        first = decoded.map_err(|error| row_error(key, error));
        false
    })?;
    first
}
