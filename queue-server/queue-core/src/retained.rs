//! Retained messages: acked messages that are kept for a while, so that a rewind can make them
//! visible again.
//!
//! ```text
//!                 floor
//!   stale           │  retained ... retained ....... (visible, leased) ... retained   next
//!  ─────────────────┼─────────────────────────────────────────────────────────────┤    one lane
//! ```
//!
//! Their rows and bodies stay unchanged, and they do not count as messages of the queue. They are
//! tracked for each *lane*, an ordered list of messages (see `lanes`). Each lane has a *floor*, a
//! position below which its retained messages count as deleted. Disabling the rewind, a purge and
//! the age limit drop any number of them at once by raising the floor. The messages below it are
//! *stale*, and are erased later in small steps.

use std::collections::{BTreeMap, BTreeSet};

use machine::{DecodeError, Layout, Rows, TimestampMs};

use crate::ids::QueueId;
use crate::keys;
use crate::lane::OldestMessage;
use crate::lanes::{lane_end, lane_of, lane_start};
use crate::message_index::{page_of, write_ranges};
use crate::range_set::RangeSet;

/// The retained messages of one lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Layout)]
#[layout(version = 1)]
pub(crate) struct RetainedLane {
    /// No message below this position can be restored.
    floor: u64,
    /// A lower bound for the position and the enqueue time of the messages that can be restored.
    /// The time is 0 until the next tick has read it from the row of the message.
    oldest: OldestMessage,
    /// Messages that can be restored.
    #[layout(skip)]
    len: u64,
    /// Messages below the floor.
    #[layout(skip)]
    stale: u64,
}

/// The retained messages of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedMessages {
    /// The positions of all retained messages, including stale ones.
    positions: RangeSet,
    /// Lanes with retained messages.
    lanes: BTreeMap<u32, RetainedLane>,
    /// Lanes with messages that can be restored, by the lower bound of when these were enqueued.
    by_age: BTreeSet<(TimestampMs, u32)>,
    stale_lanes: BTreeSet<u32>,
    stale: u64,
    dirty_pages: BTreeSet<u64>,
    dirty_lanes: BTreeSet<u32>,
}

impl RetainedMessages {
    /// Messages that can be restored.
    pub(crate) const fn len(&self) -> u64 {
        self.positions.len().saturating_sub(self.stale)
    }

    /// Messages below the floors that have not been erased yet.
    pub(crate) const fn stale(&self) -> u64 {
        self.stale
    }

    /// The number of position ranges in memory.
    pub(crate) fn ranges(&self) -> usize {
        self.positions.ranges()
    }

    /// Lanes with messages that can be restored, by the lower bound of when these were enqueued.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (TimestampMs, u32)> {
        self.by_age.iter().copied()
    }

    /// Lower bound of when the messages that can be restored were enqueued.
    pub(crate) fn oldest(&self) -> Option<TimestampMs> {
        self.by_age.first().map(|(oldest, _)| *oldest)
    }

    pub(crate) fn lanes(&self) -> impl Iterator<Item = u32> {
        self.lanes.keys().copied()
    }

    /// The position below which no message of `lane` can be restored.
    pub(crate) fn floor(&self, lane: u32) -> u64 {
        self.lanes.get(&lane).map_or(lane_start(lane), |lane| lane.floor)
    }

    /// The first message of `lane` from `seq` on that can be restored.
    pub(crate) fn first_from(&self, lane: u32, seq: u64) -> Option<u64> {
        self.positions.first_from(seq.max(self.floor(lane))).filter(|seq| *seq < lane_end(lane))
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        seq >= self.floor(lane_of(seq)) && self.positions.contains(seq)
    }

    /// Up to `count` messages that can be restored, from `seq` on, lane by lane.
    pub(crate) fn list(&self, seq: u64, count: usize) -> Vec<u64> {
        let mut listed = Vec::new();
        for lane in self.lanes.range(lane_of(seq)..).map(|(lane, _)| *lane) {
            let span = (seq.max(self.floor(lane)), lane_end(lane));
            listed.append(&mut self.positions.list(span, count.saturating_sub(listed.len())));
        }
        listed
    }

    /// Adds an acked message. A lane has two floors: `floor` for all its messages (see `lanes`),
    /// and one for its retained messages. Returns false, and adds nothing, if the message is below
    /// either.
    pub(crate) fn add(&mut self, seq: u64, floor: u64) -> bool {
        let lane = lane_of(seq);
        if seq < floor.max(self.floor(lane)) {
            return false;
        }
        let oldest = OldestMessage { seq, enqueued: TimestampMs(0) };
        self.lanes.entry(lane).or_insert(RetainedLane { floor, oldest, len: 0, stale: 0 });
        self.positions.insert(seq, seq.saturating_add(1));
        self.dirty_pages.insert(page_of(seq));
        self.change(lane, |lane| {
            if lane.len == 0 || seq < lane.oldest.seq {
                lane.oldest = oldest;
            }
            lane.len = lane.len.saturating_add(1);
        });
        true
    }

    /// Removes all messages of a lane from `seq` on that can be restored. Returns their ranges.
    pub(crate) fn take(&mut self, seq: u64) -> Vec<(u64, u64)> {
        let lane = lane_of(seq);
        let ranges = self.positions.take_ranges(seq.max(self.floor(lane)), lane_end(lane));
        let mut count: u64 = 0;
        for (start, end) in &ranges {
            self.dirty_pages.extend(page_of(*start)..=page_of(end.saturating_sub(1)));
            count = count.saturating_add(end.saturating_sub(*start));
        }
        self.change(lane, |lane| lane.len = lane.len.saturating_sub(count));
        ranges
    }

    /// Removes up to `count` stale messages.
    pub(crate) fn take_stale(&mut self, count: usize) -> Vec<u64> {
        let mut seqs = Vec::new();
        while let Some(lane) = self.stale_lanes.first().copied().filter(|_| seqs.len() < count) {
            let remaining = count.saturating_sub(seqs.len());
            let stale = self.positions.take(lane_start(lane), self.floor(lane), remaining);
            self.dirty_pages.extend(stale.iter().map(|seq| page_of(*seq)));
            let removed = u64::try_from(stale.len()).unwrap_or(u64::MAX);
            self.change(lane, |lane| lane.stale = lane.stale.saturating_sub(removed));
            seqs.extend(stale);
        }
        seqs
    }

    /// Sets the oldest message of a lane after its row was read.
    pub(crate) fn set_oldest(&mut self, oldest: OldestMessage) {
        self.change(lane_of(oldest.seq), |lane| lane.oldest = oldest);
    }

    /// Drops the messages of a lane below `floor`.
    pub(crate) fn raise_floor(&mut self, lane: u32, floor: u64) {
        let dropped = self.positions.count_within(self.floor(lane), floor);
        self.change(lane, |lane| {
            lane.floor = lane.floor.max(floor);
            lane.len = lane.len.saturating_sub(dropped);
            lane.stale = lane.stale.saturating_add(dropped);
        });
    }

    /// Drops all messages.
    pub(crate) fn drop_all(&mut self) {
        let lanes: Vec<u32> = self.lanes().collect();
        for lane in lanes {
            // Raise the floor only above the last retained message, not to the end of the lane, so
            // that later messages can still be retained when they are acked.
            let last = self.positions.last_below(lane_end(lane));
            self.raise_floor(lane, last.unwrap_or_default().saturating_add(1));
        }
    }

    /// Changes a lane, and updates sums and indexes.
    fn change(&mut self, lane: u32, change: impl FnOnce(&mut RetainedLane)) {
        let Some(state) = self.lanes.get_mut(&lane) else { return };
        let before = *state;
        change(state);
        let after = *state;
        self.by_age.remove(&(before.oldest.enqueued, lane));
        if after.len > 0 {
            self.by_age.insert((after.oldest.enqueued, lane));
        }
        self.stale = self.stale.saturating_sub(before.stale).saturating_add(after.stale);
        if after.stale > 0 {
            self.stale_lanes.insert(lane)
        } else {
            self.stale_lanes.remove(&lane)
        };
        if after.len == 0 && after.stale == 0 {
            self.lanes.remove(&lane);
        }
        let is_row_changed = (before.floor, before.oldest) != (after.floor, after.oldest);
        if is_row_changed || !self.lanes.contains_key(&lane) || before.len == 0 {
            self.dirty_lanes.insert(lane);
        }
    }

    /// Writes the changed pages and lanes.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for page in std::mem::take(&mut self.dirty_pages) {
            write_ranges(&self.positions, page, keys::retained(queue, page), rows);
        }
        for lane in std::mem::take(&mut self.dirty_lanes) {
            let key = keys::retained_lane(queue, u64::from(lane));
            match self.lanes.get(&lane) {
                Some(state) => rows.put(key, state.to_bytes()),
                None => rows.delete(key),
            }
        }
    }

    /// Loads the row of a lane.
    pub(crate) fn load_lane(&mut self, lane: u64, state: RetainedLane) -> Result<(), DecodeError> {
        let lane = u32::try_from(lane).map_err(|_| DecodeError::Invalid("lane"))?;
        self.lanes.insert(lane, state);
        Ok(())
    }

    /// Loads the retained positions `from..to` of one lane.
    pub(crate) fn load(&mut self, (from, to): (u64, u64)) -> Result<(), DecodeError> {
        let lane = lane_of(from);
        let floor = self
            .lanes
            .get(&lane)
            .map(|lane| lane.floor)
            .ok_or(DecodeError::Invalid("lane of a retained message"))?;
        let stale = floor.clamp(from, to).saturating_sub(from);
        self.positions.insert(from, to);
        self.change(lane, |lane| {
            lane.stale = lane.stale.saturating_add(stale);
            lane.len = lane.len.saturating_add(to.saturating_sub(from).saturating_sub(stale));
        });
        self.dirty_lanes.remove(&lane);
        Ok(())
    }
}
