//! *Parked* messages keep their positions, but are neither ready nor in flight. So a message in
//! backoff still blocks its message group, and returns to its place.
//!
//! Each has a row. They also have a packed index in memory, of about twelve bytes each, because an
//! ack or a receive reads no rows.
//!
//! A purge only forgets the timers. The positions stay until ticks erase their messages.

use std::ops::Range;

use tercet_machine::{Count as _, Layout as _, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::PackedMap;
use crate::collections::shares::{share_of, with_number_left};
use crate::collections::timer_index::{Timer, TimerIndex};
use crate::limits::MAX_LANES_PER_TURN;
use crate::model::ids::QueueId;
use crate::model::position::{join_position, lane_of, split_position};
use crate::storage::keys;

/// What a parked message waits for. It is also its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Parking {
    /// Whether it waits for the dead-letter queue, and not for a time.
    #[bilrost(1)]
    pub is_dead_letter: bool,
    /// When its wait ends, or since when it is a dead letter.
    #[bilrost(2)]
    pub time: TimestampMs,
}

impl Tagged for Parking {}

impl Parking {
    pub(crate) const fn until(time: TimestampMs) -> Self {
        Self { is_dead_letter: false, time }
    }

    pub(crate) const fn dead_letter(now: TimestampMs) -> Self {
        Self { is_dead_letter: true, time: now }
    }

    fn timer(self, seq: u64) -> Timer {
        let [_, number] = split_position(seq);
        Timer { lane: lane_of(seq), due: self.time, number }
    }
}

/// What [`ParkedMessages`] keeps in the row of counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ParkedSummary {
    /// The sum of all steps by which the time was set back. Stored times include it, so that such a
    /// step need not rewrite them.
    #[bilrost(1)]
    set_back_ms: u64,
}

/// The parked messages of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParkedMessages {
    queue: QueueId,
    summary: ParkedSummary,
    /// The stored [`Parking`] of each message, also of purged ones.
    by_position: PackedMap<2, 2>,
    timers: TimerIndex,
    dead_letters: TimerIndex,
}

fn position_of(timer: Timer) -> u64 {
    join_position([timer.lane.into(), timer.number])
}

impl ParkedMessages {
    pub(super) fn new(queue: QueueId, summary: ParkedSummary) -> Self {
        Self {
            queue,
            summary,
            by_position: PackedMap::default(),
            timers: TimerIndex::default(),
            dead_letters: TimerIndex::default(),
        }
    }

    pub(super) const fn summary(&self) -> ParkedSummary {
        self.summary
    }

    pub(crate) const fn len(&self) -> u64 {
        self.timers.len().saturating_add(self.dead_letters.len())
    }

    pub(crate) const fn dead_letters(&self) -> u64 {
        self.dead_letters.len()
    }

    /// When the next wait for a time ends.
    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        self.timers.first_due().map(|due| self.present_time(due))
    }

    /// What the message at `seq` waits for, if it is parked and was not purged.
    pub(crate) fn get(&self, seq: u64) -> Option<Parking> {
        let stored = self.stored(seq)?;
        let is_purged = self.index_of(stored).count_of(stored.timer(seq)) == 0;
        if is_purged {
            return None;
        }
        Some(Parking { time: self.present_time(stored.time), ..stored })
    }

    /// The positions within `seqs` in order, with those of purged messages.
    pub(crate) fn within(&self, seqs: Range<u64>) -> impl Iterator<Item = u64> {
        let all = self.by_position.iter_from(split_position(seqs.start));
        all.map(|(position, _)| join_position(position)).take_while(move |seq| *seq < seqs.end)
    }

    /// The lanes with parked messages. A lane may occur twice.
    pub(crate) fn lanes(&self) -> impl Iterator<Item = u32> {
        self.dead_letters.lanes().chain(self.timers.lanes())
    }

    /// The messages after the given one: first the dead letters, then the others, each lane by
    /// lane.
    pub(crate) fn after(
        &self,
        last: Option<(u64, Parking)>,
    ) -> impl Iterator<Item = (u64, Parking)> {
        let mut next = Timer::default();
        let mut is_past_dead_letters = false;
        if let Some((seq, parking)) = last {
            let last = Parking { time: self.stored_time(parking.time), ..parking }.timer(seq);
            next = Timer { number: last.number.plus(1), ..last };
            is_past_dead_letters = !parking.is_dead_letter;
        }

        let (dead_letters, first_timer) = if is_past_dead_letters {
            (None, next)
        } else {
            (Some(self.dead_letters.iter_from(next)), Timer::default())
        };
        let dead_letters = dead_letters.into_iter().flatten();
        let timers = self.timers.iter_from(first_timer);

        dead_letters.chain(timers).map(position_of).filter_map(|seq| Some((seq, self.get(seq)?)))
    }

    /// Up to `count` messages whose time has come at `now`. Lanes take turns.
    pub(crate) fn list_due(&self, now: TimestampMs, count: usize) -> Vec<u64> {
        list_in_turn(&self.timers, self.stored_time(now), count)
    }

    /// Up to `count` dead letters. Lanes take turns.
    pub(crate) fn list_dead_letters(&self, count: usize) -> Vec<u64> {
        list_in_turn(&self.dead_letters, TimestampMs(u64::MAX), count)
    }

    /// Invariant: the message is not parked yet.
    pub(crate) fn add(&mut self, seq: u64, parking: Parking, rows: &mut Rows) {
        let stored = Parking { time: self.stored_time(parking.time), ..parking };
        rows.put(keys::parked(self.queue, seq), stored.to_bytes());
        self.load(seq, stored, false);
    }

    /// Removes a message, which may have been purged.
    pub(crate) fn remove(&mut self, seq: u64, rows: &mut Rows) {
        let Some(stored) = self.stored(seq) else { return };
        self.by_position.remove(split_position(seq));
        self.index_of_mut(stored).remove(stored.timer(seq));
        rows.delete(keys::parked(self.queue, seq));
    }

    pub(super) fn purge(&mut self) {
        self.timers = TimerIndex::default();
        self.dead_letters = TimerIndex::default();
    }

    /// Makes all waits end earlier, because the time was set back.
    pub(crate) const fn set_back(&mut self, by_ms: u64) {
        self.summary.set_back_ms = self.summary.set_back_ms.saturating_add(by_ms);
    }

    /// Loads a row.
    pub(crate) fn load(&mut self, seq: u64, stored: Parking, is_purged: bool) {
        self.by_position.insert(split_position(seq), [stored.is_dead_letter.into(), stored.time.0]);
        if !is_purged {
            self.index_of_mut(stored).add(stored.timer(seq), 1);
        }
    }

    fn stored(&self, seq: u64) -> Option<Parking> {
        let [is_dead_letter, time] = self.by_position.get(split_position(seq))?;
        Some(Parking { is_dead_letter: is_dead_letter != 0, time: TimestampMs(time) })
    }

    const fn index_of(&self, parking: Parking) -> &TimerIndex {
        if parking.is_dead_letter { &self.dead_letters } else { &self.timers }
    }

    const fn index_of_mut(&mut self, parking: Parking) -> &mut TimerIndex {
        if parking.is_dead_letter { &mut self.dead_letters } else { &mut self.timers }
    }

    const fn stored_time(&self, time: TimestampMs) -> TimestampMs {
        time.plus(self.summary.set_back_ms)
    }

    const fn present_time(&self, stored: TimestampMs) -> TimestampMs {
        TimestampMs(stored.0.saturating_sub(self.summary.set_back_ms))
    }
}

/// The positions of up to `count` timers that are due by `until`. Each lane gets a share of
/// `count`.
fn list_in_turn(index: &TimerIndex, until: TimestampMs, count: usize) -> Vec<u64> {
    let mut seqs = Vec::new();
    let lanes = index.due_lanes(until, count.min(MAX_LANES_PER_TURN));
    for (lane, lanes_left) in with_number_left(lanes) {
        let due = index.of_lane(lane).take_while(|timer| timer.due <= until);
        let share = share_of(count.minus(seqs.len()), lanes_left);
        seqs.extend(due.take(share).map(position_of));
    }
    seqs
}
