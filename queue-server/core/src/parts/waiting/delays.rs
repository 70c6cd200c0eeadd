//! Messages that were sent with a delay. They get a position only when it ends.
//!
//! A delay can last 400 days, and a queue can contain millions of delayed messages. So they stay on
//! disk, sorted by lane and time. In memory is only how many are due in each lane at each time.
//!
//! A purge drops all of them at once, by starting a new *generation* of keys. A count from an old
//! generation is deleted when the first of its messages is erased.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, RowSource, Rows, StoreFailure, Tagged, TimestampMs};

use crate::collections::shares::{share_of, with_number_left};
use crate::collections::timer_index::{Timer, TimerIndex};
use crate::limits::MAX_LANES_PER_TURN;
use crate::model::delay::{DelayKey, SetBack};
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::{self, MessageRow};
use crate::storage::keys;
use crate::storage::scan::{row_error, scan_rows};

/// What [`Delays`] keeps in the row of counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DelaySummary {
    /// The number of purges that dropped delayed messages.
    #[bilrost(1)]
    generation: u32,
    /// Messages of earlier generations that have not been erased yet.
    #[bilrost(2)]
    stale: u64,
    #[bilrost(3)]
    correction: Option<DelayCorrection>,
}

/// A set-back of the time, until the delays that began at the wrong time are corrected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DelayCorrection {
    #[bilrost(1)]
    pub(crate) set_back: SetBack,
    /// The key from which the messages have yet to be checked. A corrected one moves before it, so
    /// none is corrected twice.
    #[bilrost(2)]
    pub(crate) unchecked: DelayKey,
}

/// How many delays of a lane end at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DelayCountRow {
    #[bilrost(1)]
    generation: u32,
    #[bilrost(2)]
    count: u64,
}

impl Tagged for DelayCountRow {}

/// The delayed messages of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Delays {
    queue: QueueId,
    summary: DelaySummary,
    timers: TimerIndex,
    /// The counts for which the row has to be written or deleted.
    dirty: BTreeSet<Timer>,
}

const fn timer_of(key: DelayKey) -> Timer {
    Timer { lane: key.lane, due: key.due, number: 0 }
}

impl Delays {
    pub(super) fn new(queue: QueueId, summary: DelaySummary) -> Self {
        Self { queue, summary, timers: TimerIndex::default(), dirty: BTreeSet::new() }
    }

    pub(super) const fn summary(&self) -> DelaySummary {
        self.summary
    }

    pub(crate) const fn len(&self) -> u64 {
        self.timers.len()
    }

    /// Purged messages that have not been erased yet.
    pub(crate) const fn stale(&self) -> u64 {
        self.summary.stale
    }

    /// The number of counts in memory.
    pub(crate) const fn due_times(&self) -> usize {
        self.timers.entries()
    }

    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        self.timers.first_due()
    }

    pub(crate) const fn is_purged(&self, key: DelayKey) -> bool {
        key.generation != self.summary.generation
    }

    /// The key of a message that was not purged.
    pub(crate) const fn key_of(&self, lane: u32, due: TimestampMs, id: MessageId) -> DelayKey {
        DelayKey { generation: self.summary.generation, lane, due, id }
    }

    /// Stores a message that is appended to `lane` at `row.enqueued`.
    pub(crate) fn add(&mut self, lane: u32, row: &MessageRow, rows: &mut Rows) {
        let key = self.key_of(lane, row.enqueued, row.id);
        rows.put(keys::delayed(self.queue, key), row.to_bytes());
        rows.put(keys::delayed_by_id(self.queue, row.id.0), key.to_bytes());

        self.timers.add(timer_of(key), 1);
        self.dirty.insert(timer_of(key));
    }

    /// The row of a message, which may have been purged. Invariant: it was prefetched.
    pub(crate) fn get(&self, key: DelayKey, rows: &Rows) -> Option<MessageRow> {
        message::read(&keys::delayed(self.queue, key), rows)
    }

    /// Removes a message, which may have been purged. Its body stays. Invariant: it exists.
    pub(crate) fn remove(&mut self, key: DelayKey, rows: &mut Rows) {
        rows.delete(keys::delayed(self.queue, key));
        rows.delete(keys::delayed_by_id(self.queue, key.id.0));

        if self.is_purged(key) {
            self.summary.stale.decrease(1);
        } else {
            self.timers.remove(timer_of(key));
        }
        self.dirty.insert(timer_of(key));
    }

    pub(super) fn purge(&mut self) {
        let dropped = std::mem::take(&mut self.timers).len();
        if dropped > 0 {
            self.summary.stale.increase(dropped);
            self.summary.generation = self.summary.generation.saturating_add(1);
        }
        self.summary.correction = None;
    }

    pub(crate) const fn correction(&self) -> Option<DelayCorrection> {
        self.summary.correction
    }

    /// Records that the time was set back. Ticks then correct the delays that began at the wrong
    /// time.
    pub(crate) fn begin_correction(&mut self, set_back: SetBack) {
        let unchecked = DelayKey::first_of(self.summary.generation);
        self.summary.correction =
            if self.len() > 0 { Some(DelayCorrection { set_back, unchecked }) } else { None };
    }

    /// Continues the correction at `unchecked`, or ends it.
    pub(crate) fn advance_correction(&mut self, unchecked: Option<DelayKey>) {
        self.summary.correction = match (self.summary.correction, unchecked) {
            (Some(correction), Some(unchecked)) => {
                Some(DelayCorrection { unchecked, ..correction })
            }
            _ => None,
        };
    }

    /// The value that `due`, the last due time of a message group, will have after the running
    /// correction.
    pub(crate) fn corrected(&self, lane: u32, due: TimestampMs) -> TimestampMs {
        let Some(DelayCorrection { set_back, unchecked }) = self.summary.correction else {
            return due;
        };
        let is_unchecked = (lane, due) >= (unchecked.lane, unchecked.due);
        if is_unchecked && set_back.is_near(due) { set_back.correct(due) } else { due }
    }

    /// Up to `count` messages that are due at `now`. Lanes take turns, and each keeps its order.
    pub(crate) fn list_due(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
        count: usize,
    ) -> Result<Vec<DelayKey>, StoreFailure> {
        let mut due = Vec::new();
        let lanes = self.timers.due_lanes(now, count.min(MAX_LANES_PER_TURN));
        for (lane, lanes_left) in with_number_left(lanes) {
            let Some(first) = self.timers.of_lane(lane).next() else { continue };
            let from = self.first_key_of(first);
            let to = DelayKey { due: now.plus(1), ..from };
            let share = share_of(count.minus(due.len()), lanes_left);
            due.append(&mut self.list(rows, from, to, share)?);
        }
        Ok(due)
    }

    /// The first `count` messages, lane by lane.
    pub(crate) fn list_first(
        &self,
        rows: &dyn RowSource,
        count: usize,
    ) -> Result<Vec<DelayKey>, StoreFailure> {
        let Some(from) = self.first_key() else { return Ok(Vec::new()) };
        self.list(rows, from, self.end_key(), count)
    }

    /// Up to `count` purged messages.
    pub(crate) fn list_stale(
        &self,
        rows: &dyn RowSource,
        count: usize,
    ) -> Result<Vec<DelayKey>, StoreFailure> {
        self.list(rows, DelayKey::default(), DelayKey::first_of(self.summary.generation), count)
    }

    /// Up to `count` messages with their rows, from the key `from` on.
    pub(crate) fn read_from(
        &self,
        rows: &dyn RowSource,
        from: DelayKey,
        count: usize,
    ) -> Result<Vec<(DelayKey, MessageRow)>, StoreFailure> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let Some(first) = self.first_key() else { return Ok(Vec::new()) };

        let from = keys::delayed(self.queue, from.max(first));
        let to = keys::delayed(self.queue, self.end_key());
        let mut messages = Vec::new();
        if from < to {
            scan_rows(rows, &from, &to, |key, value| {
                let row = MessageRow::from_bytes(&Bytes::copy_from_slice(value))?;
                messages.push((keys::read_delayed(key)?, row));
                Ok(messages.len() < count)
            })?;
        }
        Ok(messages)
    }

    /// The key of the message `id`, unless it was purged.
    pub(crate) fn find(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
    ) -> Result<Option<DelayKey>, StoreFailure> {
        if self.len() == 0 {
            return Ok(None);
        }

        let by_id = keys::delayed_by_id(self.queue, id.0);
        let Some(row) = rows.get(&by_id)? else { return Ok(None) };
        let key = DelayKey::from_bytes(&row).map_err(|error| row_error(&by_id, error))?;
        if self.is_purged(key) { Ok(None) } else { Ok(Some(key)) }
    }

    /// A lower bound of the keys. A scan that begins there has to skip few deleted rows.
    fn first_key(&self) -> Option<DelayKey> {
        self.timers.iter_from(Timer::default()).next().map(|first| self.first_key_of(first))
    }

    fn first_key_of(&self, Timer { lane, due, .. }: Timer) -> DelayKey {
        DelayKey { lane, due, ..DelayKey::first_of(self.summary.generation) }
    }

    fn end_key(&self) -> DelayKey {
        DelayKey::first_of(self.summary.generation.saturating_add(1))
    }

    /// The first `count` keys within `from..to`.
    fn list(
        &self,
        rows: &dyn RowSource,
        from: DelayKey,
        to: DelayKey,
        count: usize,
    ) -> Result<Vec<DelayKey>, StoreFailure> {
        if count == 0 {
            return Ok(Vec::new());
        }

        let from = keys::delayed(self.queue, from);
        let to = keys::delayed(self.queue, to);
        let mut found = Vec::new();
        scan_rows(rows, &from, &to, |key, _| {
            found.push(keys::read_delayed(key)?);
            Ok(found.len() < count)
        })?;
        Ok(found)
    }

    /// Writes the changed counts.
    pub(super) fn write(&mut self, rows: &mut Rows) {
        for timer in std::mem::take(&mut self.dirty) {
            let key = keys::delays(self.queue, timer.lane, timer.due);
            let generation = self.summary.generation;
            match self.timers.count_of(timer) {
                0 => rows.delete(key),
                count => rows.put(key, DelayCountRow { generation, count }.to_bytes()),
            }
        }
    }

    /// Loads a count, unless it is from an old generation.
    pub(crate) fn load(&mut self, lane: u32, due: TimestampMs, row: DelayCountRow) {
        if row.generation == self.summary.generation {
            self.timers.add(Timer { lane, due, number: 0 }, row.count);
        }
    }
}
