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
//! *stale*, and are erased later in small steps. To drop those of all lanes, a new generation
//! starts, as in `lane_table`.

use std::collections::BTreeSet;

use tercet_machine::{Count as _, DecodeError, Layout, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::{PackedMap, PackedSet, narrow};
use crate::collections::range_set::RangeSet;
use crate::limits::max_lanes_per_step;
use crate::model::ids::QueueId;
use crate::model::position::{OldestMessage, lane_end, lane_of, lane_start};
use crate::storage::keys;
use crate::storage::pages::{page_of, write_ranges};

/// The retained messages of one lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
#[bilrost(default_per_field)]
pub(crate) struct RetainedLane {
    /// No message below this position can be restored.
    #[bilrost(1)]
    floor: u64,
    /// A lower bound for the position and the enqueue time of the messages that can be restored.
    /// The time is 0 until the next tick has read it from the row of the message.
    #[bilrost(2)]
    oldest: OldestMessage,
    /// The generation in which the lane was last changed.
    #[bilrost(3)]
    generation: u32,
    /// Messages that can be restored.
    #[bilrost(ignore)]
    len: u64,
    /// Messages below the floor.
    #[bilrost(ignore)]
    stale: u64,
}

impl Tagged for RetainedLane {}

impl RetainedLane {
    /// The key of this lane in [`RetainedMessages::by_age`], if it has messages that can be
    /// restored.
    fn age_key(self, lane: u32) -> Option<[u64; 2]> {
        if self.len == 0 {
            return None;
        }
        Some([self.oldest.enqueued.0, lane.into()])
    }
}

/// The retained messages of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedMessages {
    /// The positions of all retained messages, including stale ones.
    positions: RangeSet,
    /// The [`RetainedLane`] of each lane with retained messages, and the numbers of these lanes.
    lanes: PackedMap<1, 6>,
    numbers: RangeSet,
    /// The lanes with messages that can be restored.
    restorable: RangeSet,
    /// The same lanes, by the lower bound of when these messages were enqueued.
    by_age: PackedSet<2>,
    stale_lanes: RangeSet,
    stale: u64,
    /// The messages of a lane from an earlier generation are all dropped.
    generation: u32,
    dirty_pages: BTreeSet<u64>,
    dirty_lanes: BTreeSet<u32>,
}

impl RetainedMessages {
    /// No messages. `generation` is that from the row of counters.
    pub(crate) fn new(generation: u32) -> Self {
        Self { generation, ..Self::default() }
    }

    pub(crate) const fn generation(&self) -> u32 {
        self.generation
    }

    /// Messages that can be restored.
    pub(crate) const fn len(&self) -> u64 {
        debug_assert!(self.stale <= self.positions.len(), "each stale message has a position");
        self.positions.len().saturating_sub(self.stale)
    }

    /// Messages below the floors that have not been erased yet.
    pub(crate) const fn stale(&self) -> u64 {
        self.stale
    }

    /// The number of position ranges in memory.
    pub(crate) const fn ranges(&self) -> usize {
        self.positions.ranges()
    }

    /// Lanes with messages that can be restored, by the lower bound of when these were enqueued.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (TimestampMs, u32)> {
        self.by_age.iter().map(|([oldest, lane], [])| (TimestampMs(oldest), narrow(lane)))
    }

    /// Lower bound of when the messages that can be restored were enqueued.
    pub(crate) fn oldest(&self) -> Option<TimestampMs> {
        self.by_age.first().map(|([oldest, _], [])| TimestampMs(oldest))
    }

    /// The lanes with messages that can be restored, from `lane` on.
    pub(crate) fn lanes_from(&self, lane: u32) -> impl Iterator<Item = u32> {
        self.restorable.within(lane.into(), u64::MAX).flat_map(|(from, to)| from..to).map(narrow)
    }

    /// A lane as it was last changed, without the effect of later generations.
    fn get_as_stored(&self, lane: u32) -> Option<RetainedLane> {
        let [floor, oldest, enqueued, generation, len, stale] = self.lanes.get([lane.into()])?;
        let start = lane_start(lane);
        let oldest = OldestMessage { seq: start.plus(oldest), enqueued: TimestampMs(enqueued) };
        Some(RetainedLane {
            floor: start.plus(floor),
            oldest,
            generation: narrow(generation),
            len,
            stale,
        })
    }

    fn put(&mut self, lane: u32, state: RetainedLane) {
        let RetainedLane { floor, oldest, generation, len, stale } = state;

        // Positions are packed relative to the lane. Those of a damaged row may lie before it.
        let start = lane_start(lane);
        let floor = floor.saturating_sub(start);
        let oldest_number = oldest.seq.saturating_sub(start);

        let columns = [floor, oldest_number, oldest.enqueued.0, generation.into(), len, stale];
        self.lanes.insert([lane.into()], columns);
    }

    /// A lane as it is now: if it is from an earlier generation, all its messages are stale.
    fn get(&self, lane: u32) -> Option<RetainedLane> {
        let state = self.get_as_stored(lane)?;
        if state.generation == self.generation {
            return Some(state);
        }

        // The floor rises only above the last retained message, not to the end of the lane, so that
        // later messages can still be retained when they are acked.
        let end = self.positions.last_below(lane_end(lane)).unwrap_or_default().plus(1);
        let stale = state.stale.plus(state.len);
        Some(RetainedLane { floor: state.floor.max(end), len: 0, stale, ..state })
    }

    /// Moves a lane to the current generation. Call it before its positions change.
    fn update_generation(&mut self, lane: u32) {
        if self.get_as_stored(lane).is_some_and(|state| state.generation != self.generation) {
            self.change(lane, |_| {});
        }
    }

    /// The position below which no message of `lane` can be restored.
    pub(crate) fn floor(&self, lane: u32) -> u64 {
        self.get(lane).map_or(lane_start(lane), |lane| lane.floor)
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
        let ranges = self
            .lanes_from(lane_of(seq))
            .flat_map(|lane| self.positions.within(seq.max(self.floor(lane)), lane_end(lane)));
        ranges.flat_map(|(start, end)| start..end).take(count).collect()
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
        if !self.numbers.contains(lane.into()) {
            self.numbers.update(lane, false, true);
            self.put(
                lane,
                RetainedLane { floor, oldest, generation: self.generation, len: 0, stale: 0 },
            );
        }

        self.update_generation(lane);
        self.positions.insert(seq, seq.plus(1));
        self.dirty_pages.insert(page_of(seq));
        self.change(lane, |lane| {
            if lane.len == 0 || seq < lane.oldest.seq {
                lane.oldest = oldest;
            }
            lane.len.increase(1);
        });
        true
    }

    /// Removes all messages of a lane from `seq` on that can be restored. Returns their ranges.
    pub(crate) fn take(&mut self, seq: u64) -> Vec<(u64, u64)> {
        let lane = lane_of(seq);
        self.update_generation(lane);

        let ranges = self.positions.take_ranges(seq.max(self.floor(lane)), lane_end(lane));

        let mut count: u64 = 0;
        for (start, end) in &ranges {
            self.dirty_pages.extend(page_of(*start)..=page_of(end.minus(1)));
            count.increase(end.minus(*start));
        }

        self.change(lane, |lane| lane.len.decrease(count));
        ranges
    }

    /// Removes up to `count` stale messages, from a limited number of lanes.
    pub(crate) fn take_stale(&mut self, count: usize) -> Vec<u64> {
        let mut seqs = Vec::new();
        for _ in 0..max_lanes_per_step() {
            if seqs.len() >= count {
                break;
            }
            let Some(lane) = self.stale_lanes.first_from(0).map(narrow) else { break };
            self.update_generation(lane);

            let remaining = count.minus(seqs.len());
            let stale = self.positions.take(lane_start(lane), self.floor(lane), remaining);
            self.dirty_pages.extend(stale.iter().map(|seq| page_of(*seq)));

            let removed = u64::try_from(stale.len()).unwrap_or(u64::MAX);
            self.change(lane, |lane| lane.stale.decrease(removed));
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
            lane.len.decrease(dropped);
            lane.stale.increase(dropped);
        });
    }

    /// Drops all messages.
    pub(crate) fn drop_all(&mut self) {
        if self.len() == 0 {
            return;
        }

        self.generation = self.generation.wrapping_add(1);
        self.restorable = RangeSet::default();
        self.by_age = PackedSet::default();
        self.stale_lanes = self.numbers.clone();
        self.stale = self.positions.len();
    }

    /// Changes a lane, and updates sums and indexes.
    fn change(&mut self, lane: u32, change: impl FnOnce(&mut RetainedLane)) {
        let Some(before) = self.get(lane) else { return };
        let mut after = RetainedLane { generation: self.generation, ..before };
        change(&mut after);
        self.update_indexes(lane, before, after);

        let is_removed = after.len == 0 && after.stale == 0;
        if is_removed {
            self.lanes.remove([lane.into()]);
            self.numbers.update(lane, true, false);
        } else {
            self.put(lane, after);
        }

        let is_row_changed = (before.floor, before.oldest) != (after.floor, after.oldest);
        // A lane of an earlier generation has no message that can be restored.
        if is_row_changed || is_removed || before.len == 0 {
            self.dirty_lanes.insert(lane);
        }
    }

    fn update_indexes(&mut self, lane: u32, before: RetainedLane, after: RetainedLane) {
        self.by_age.replace(before.age_key(lane), after.age_key(lane));
        self.restorable.update(lane, before.len > 0, after.len > 0);
        self.stale_lanes.update(lane, before.stale > 0, after.stale > 0);
        self.stale = self.stale.minus(before.stale).plus(after.stale);
    }

    /// Writes the changed pages and lanes.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for page in std::mem::take(&mut self.dirty_pages) {
            write_ranges(&self.positions, page, keys::retained(queue, page), rows);
        }

        for lane in std::mem::take(&mut self.dirty_lanes) {
            let key = keys::retained_lane(queue, u64::from(lane));
            match self.get_as_stored(lane) {
                Some(state) => rows.put(key, state.to_bytes()),
                None => rows.delete(key),
            }
        }
    }

    /// Loads the row of a lane. Call [`Self::finish_loading`] after all rows.
    pub(crate) fn load_lane(&mut self, lane: u64, state: RetainedLane) -> Result<(), DecodeError> {
        let lane = u32::try_from(lane).map_err(|_| DecodeError::Invalid("lane"))?;
        self.numbers.update(lane, false, true);
        self.put(lane, state);
        Ok(())
    }

    /// Loads the retained positions `from..to` of one lane.
    pub(crate) fn load(&mut self, from: u64, to: u64) -> Result<(), DecodeError> {
        let lane = lane_of(from);
        let state = self.get_as_stored(lane);
        let mut state = state.ok_or(DecodeError::Invalid("lane of a retained message"))?;

        let stale = state.floor.clamp(from, to).minus(from);
        state.stale.increase(stale);
        state.len.increase(to.minus(from).minus(stale));

        self.positions.insert(from, to);
        self.put(lane, state);
        Ok(())
    }

    /// Builds the sums and indexes, after all rows are loaded.
    pub(crate) fn finish_loading(&mut self) {
        let numbers = self.numbers.clone();
        for lane in numbers.iter().map(narrow) {
            let Some(state) = self.get(lane) else { continue };
            self.update_indexes(lane, RetainedLane { len: 0, stale: 0, ..state }, state);
        }
    }
}
