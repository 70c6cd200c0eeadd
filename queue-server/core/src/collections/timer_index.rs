//! Timers by lane, so that lanes take turns when more of them are due than one tick can end.
//!
//! Oldest first would let one tenant's burst delay all later timers. So each lane gets a share of a
//! tick. If too many lanes are due for that, half of those chosen are the ones that became due
//! last: they are the ones without a backlog. Source: the new flows of FQ-CoDel (RFC 8290).

use tercet_machine::{Count as _, TimestampMs};

use crate::collections::packed_map::{PackedMap, PackedSet, narrow};

/// A time in a lane. `number` tells apart the timers with the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    pub(crate) lane: u32,
    pub(crate) due: TimestampMs,
    pub(crate) number: u64,
}

impl Timer {
    fn to_columns(self) -> [u64; 3] {
        [self.lane.into(), self.due.0, self.number]
    }

    fn from_columns([lane, due, number]: [u64; 3]) -> Self {
        Self { lane: narrow(lane), due: TimestampMs(due), number }
    }
}

/// A multiset of timers. Each distinct one takes a few bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimerIndex {
    /// How often each timer is in the set.
    counts: PackedMap<3, 1>,
    /// The first due time and the number of each lane with timers.
    lanes_by_due: PackedSet<2>,
    len: u64,
}

impl TimerIndex {
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// The number of distinct timers.
    pub(crate) const fn entries(&self) -> usize {
        self.counts.len()
    }

    pub(crate) fn count_of(&self, timer: Timer) -> u64 {
        self.counts.get(timer.to_columns()).map_or(0, |[count]| count)
    }

    pub(crate) fn first_due(&self) -> Option<TimestampMs> {
        self.lanes_by_due.first().map(|([due, _], [])| TimestampMs(due))
    }

    /// The distinct timers from `from` on, lane by lane.
    pub(crate) fn iter_from(&self, from: Timer) -> impl Iterator<Item = Timer> {
        self.counts.iter_from(from.to_columns()).map(|(key, _)| Timer::from_columns(key))
    }

    /// The distinct timers of a lane, earliest first.
    pub(crate) fn of_lane(&self, lane: u32) -> impl Iterator<Item = Timer> {
        self.iter_from(Timer { lane, ..Timer::default() })
            .take_while(move |timer| timer.lane == lane)
    }

    /// The lanes with timers, the one with the earliest timer first.
    pub(crate) fn lanes(&self) -> impl Iterator<Item = u32> {
        self.lanes_by_due.iter().map(|([_, lane], [])| narrow(lane))
    }

    /// Up to `count` lanes with a timer that is due at `now`. Those that became due last are first.
    pub(crate) fn due_lanes(&self, now: TimestampMs, count: usize) -> Vec<u32> {
        let due = self.lanes_by_due.both_ends_up_to([now.0, u64::MAX], count);
        due.into_iter().map(|[_, lane]| narrow(lane)).collect()
    }

    /// Adds a timer `count` times. The sums saturate, because `count` may come from a damaged row.
    pub(crate) fn add(&mut self, timer: Timer, count: u64) {
        let before = self.lane_key(timer.lane);
        self.counts.insert(timer.to_columns(), [self.count_of(timer).saturating_add(count)]);
        self.len = self.len.saturating_add(count);

        let key = [timer.due.0, timer.lane.into()];
        let earliest = before.map_or(key, |before| before.min(key));
        self.lanes_by_due.replace(before, Some(earliest));
    }

    /// Removes a timer once, if it is in the set.
    pub(crate) fn remove(&mut self, timer: Timer) {
        let Some(left) = self.count_of(timer).checked_sub(1) else { return };
        self.len.decrease(1);
        if left > 0 {
            self.counts.insert(timer.to_columns(), [left]);
            return;
        }

        let before = self.lane_key(timer.lane);
        self.counts.remove(timer.to_columns());
        self.lanes_by_due.replace(before, self.lane_key(timer.lane));
    }

    /// The key of a lane in `lanes_by_due`, if it has timers.
    fn lane_key(&self, lane: u32) -> Option<[u64; 2]> {
        self.of_lane(lane).next().map(|first| [first.due.0, lane.into()])
    }
}
