//! Finds the oldest messages of a queue, and counts those beyond an age.

use std::collections::BTreeMap;
use std::ops::Range;

use tercet_machine::{Count as _, StoreFailure, TimestampMs};

use crate::history::peek::QueueReader;
use crate::limits::{MAX_LIST_ITEMS, MAX_SEARCH_ROWS};
use crate::model::position::lane_of;
use crate::parts::throttle::ReachedLimit;
use crate::queue::state::QueueParts;

/// The most lanes of a queue in which old messages are counted.
const MAX_COUNTED_LANES: usize = 1_000;

/// A number of messages that may be too low, because not all lanes were looked at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldMessages {
    pub(crate) count: u64,
    pub(crate) is_exact: bool,
}

impl QueueReader<'_> {
    /// When the oldest visible, leased or parked message was enqueued.
    pub(crate) fn oldest_unconsumed(self) -> Result<Option<TimestampMs>, StoreFailure> {
        let queue = self.queue;
        let QueueParts { lanes, leases, parked, .. } = queue.parts();

        // Within a lane, the first position is the oldest.
        let mut first_leased: BTreeMap<u32, u64> = BTreeMap::new();
        for seq in leases.iter().map(|(_, lease)| lease.seq).filter(|seq| !queue.is_dropped(*seq)) {
            let first = first_leased.entry(lane_of(seq)).or_insert(seq);
            *first = seq.min(*first);
        }
        let first_leased = first_leased.into_values().take(MAX_SEARCH_ROWS);
        let first_parked =
            parked.lanes().filter_map(|lane| parked.within(queue.visible_span(lane, 0)).next());
        let seqs: Vec<u64> = first_leased.chain(first_parked.take(MAX_SEARCH_ROWS)).collect();

        let invisible = queue.read_messages(self.rows, &seqs)?;
        let oldest = invisible.into_iter().flatten().map(|row| row.enqueued).min();
        self.min_with_oldest_visible(oldest, lanes.by_age().take(MAX_SEARCH_ROWS))
    }

    /// When the oldest visible message was enqueued.
    pub(crate) fn oldest_visible(self) -> Result<Option<TimestampMs>, StoreFailure> {
        self.min_with_oldest_visible(None, self.queue.parts().lanes.by_age().take(MAX_LIST_ITEMS))
    }

    /// As [`Self::oldest_visible`], without the messages of paused tenants.
    pub(crate) fn oldest_unpaused(self) -> Result<Option<TimestampMs>, StoreFailure> {
        let lanes = self.queue.parts().lanes.by_age().take(MAX_LIST_ITEMS);
        let unpaused = lanes
            .filter(|(_, lane)| self.reached_tenant_limit(*lane) != Some(ReachedLimit::Paused));
        self.min_with_oldest_visible(None, unpaused)
    }

    /// Returns the enqueue time of the oldest visible message, or `oldest` if that is earlier.
    /// `lanes` are sorted by the earliest time that a message in them may have.
    fn min_with_oldest_visible(
        self,
        mut oldest: Option<TimestampMs>,
        lanes: impl Iterator<Item = (TimestampMs, u32)>,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        for (bound, lane) in lanes {
            // No message in the remaining lanes is older than this bound.
            if oldest.is_some_and(|oldest| oldest <= bound) {
                break;
            }

            let Some(seq) = self.queue.first_visible(lane, 0) else { continue };
            let enqueued = self.message(seq)?.map(|row| row.enqueued);
            oldest = oldest.into_iter().chain(enqueued).min();
        }
        Ok(oldest)
    }

    /// Counts the visible messages that are at least `age_ms` old at `now`.
    pub(crate) fn count_older(
        self,
        age_ms: u64,
        now: TimestampMs,
    ) -> Result<OldMessages, StoreFailure> {
        let queue = self.queue;
        let mut lanes =
            queue.parts().lanes.by_age().take_while(|(oldest, _)| oldest.plus(age_ms) <= now);

        let mut count: u64 = 0;
        for (_, lane) in lanes.by_ref().take(MAX_COUNTED_LANES) {
            let Some(first) = queue.first_visible(lane, 0) else { continue };
            if !self.is_older(first, age_ms, now)? {
                continue;
            }

            let last = last_match(
                first..queue.next_position(lane),
                |seq| queue.first_visible(lane, seq),
                |seq| self.is_older(seq, age_ms, now),
            )?;
            count.increase(queue.count_visible(first, last.plus(1)));
        }
        Ok(OldMessages { count, is_exact: lanes.next().is_none() })
    }

    fn is_older(self, seq: u64, age_ms: u64, now: TimestampMs) -> Result<bool, StoreFailure> {
        Ok(self.message(seq)?.is_some_and(|row| row.enqueued.plus(age_ms) <= now))
    }
}

/// Binary search for the last position within `seqs` that matches. The first must match, and
/// all matching positions must precede the others. `first_from` finds the first message from a
/// position on.
pub(crate) fn last_match(
    seqs: Range<u64>,
    first_from: impl Fn(u64) -> Option<u64>,
    matches: impl Fn(u64) -> Result<bool, StoreFailure>,
) -> Result<u64, StoreFailure> {
    let Range { start: mut last, mut end } = seqs;
    while last.plus(1) < end {
        let middle = last.midpoint(end);
        match first_from(middle).filter(|seq| *seq < end) {
            Some(seq) if matches(seq)? => last = seq,
            _ => end = middle,
        }
    }
    Ok(last)
}
