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
use tercet_machine::{Count as _, Layout as _, RowSource, StoreFailure, TimestampMs};

use crate::history::peek::QueueReader;
use crate::limits::MAX_REWIND_POSITIONS;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::position::{lane_of, lane_start};
use crate::queue::state::Queue;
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

impl QueueReader<'_> {
    /// See [`crate::QueueMachine::rewind_positions`].
    pub(crate) fn rewind_positions(
        self,
        to: TimestampMs,
        from: Option<u64>,
    ) -> Result<RewindRound, StoreFailure> {
        let Self { queue, rows } = self;
        let retained = queue.parts().retained;

        let mut positions = Vec::new();
        let mut lanes = retained.lanes_from(from.map_or(0, lane_of));
        for lane in lanes.by_ref().take(MAX_REWIND_POSITIONS) {
            if let Some(first) = first_enqueued_since(rows, queue, lane, to)?
                && retained.first_from(lane, first).is_some()
            {
                positions.push(first);
            }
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
    let mut low = queue.parts().retained.floor(lane);
    let mut high = queue.parts().lanes.get(lane).map_or(low, |lane| lane.watermarks.next);

    let mut earliest_match = None;
    while low < high {
        let middle = low.midpoint(high);
        match first_message(rows, queue.id(), middle, high)? {
            Some((seq, enqueued)) if enqueued < to => low = seq.plus(1),
            Some((seq, _)) => {
                high = middle;
                earliest_match = Some(seq);
            }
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
    let unpacked = first_unpacked(rows, queue, from, to)?;
    let packed = first_packed(rows, queue, from, to)?;
    Ok(unpacked.into_iter().chain(packed).min())
}

/// As [`first_message`], among the messages that share rows (see `packed_messages`).
fn first_packed(
    rows: &dyn RowSource,
    queue: QueueId,
    from: u64,
    to: u64,
) -> Result<Option<(u64, TimestampMs)>, StoreFailure> {
    let start = keys::pack(queue, pack_of(from));
    let end = keys::pack(queue, pack_of(to.saturating_sub(1)).plus(1));

    let mut first = None;
    let mut failure = None;
    rows.scan(&start, &end, &mut |key, value| {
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

    match failure {
        Some(failure) => Err(failure),
        None => Ok(first),
    }
}

/// As [`first_message`], among the messages that have a row of their own.
fn first_unpacked(
    rows: &dyn RowSource,
    queue: QueueId,
    from: u64,
    to: u64,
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
