//! The recent deliveries of the queue and of its tenants, for their rates.
//!
//! A rate is a sliding window, and not a token bucket, which would allow twice the count within one
//! period. Deliveries that are close in time share a *slot*, which counts until one period after
//! the last of them. Slots end in commands, so what is throttled does not depend on a clock.
//!
//! Each window has a row. In memory, one with a single slot takes about 35 bytes.

use std::collections::BTreeSet;

use tercet_machine::{Layout as _, Rows, Tagged, TimestampMs};

use crate::collections::packed_map::{PackedMap, PackedSet, narrow};
use crate::limits::RATE_SLOTS;
use crate::model::controls::Rate;
use crate::model::ids::QueueId;
use crate::model::name_hash::NameHash;
use crate::storage::keys;

/// Deliveries from the time `first` to the time `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct Slot {
    #[bilrost(1)]
    first: TimestampMs,
    #[bilrost(2)]
    last: TimestampMs,
    #[bilrost(3)]
    count: u32,
}

/// The recent deliveries of one subject, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct RateWindow {
    #[bilrost(1)]
    subject: NameHash,
    #[bilrost(2)]
    slots: Vec<Slot>,
    /// The rate that applies to it. After a change of the limits, ticks update it.
    #[bilrost(3)]
    rate: Rate,
}

impl Tagged for RateWindow {}

impl RateWindow {
    pub(super) const fn new(subject: NameHash, rate: Rate) -> Self {
        Self { subject, slots: Vec::new(), rate }
    }

    pub(crate) const fn subject(&self) -> NameHash {
        self.subject
    }

    pub(super) const fn rate(&self) -> Rate {
        self.rate
    }

    pub(super) const fn set_rate(&mut self, rate: Rate) {
        self.rate = rate;
    }

    pub(super) fn count(&self) -> u64 {
        self.slots.iter().map(|slot| u64::from(slot.count)).sum()
    }

    /// When a tick has to visit it: to allow deliveries again if it is full, else to remove it.
    pub(super) fn due(&self) -> Option<TimestampMs> {
        let is_full = self.rate.count > 0 && self.count() >= self.rate.count.into();
        let slot = if is_full { self.slots.first() } else { self.slots.last() };
        slot.map(|slot| slot.last.plus(self.rate.period_ms()))
    }

    pub(super) fn add_delivery(&mut self, now: TimestampMs) {
        // The number of slots is capped. After a change to a shorter period, new slots would
        // otherwise pile up behind those of the former one.
        let has_all_slots = self.slots.len() as u64 > RATE_SLOTS;
        let slot_ms = self.rate.period_ms().div_ceil(RATE_SLOTS);

        match self.slots.last_mut() {
            Some(slot) if has_all_slots || now < slot.first.plus(slot_ms) => {
                slot.last = slot.last.max(now);
                // A migration may have brought a slot with any count.
                slot.count = slot.count.saturating_add(1);
            }
            _ => self.slots.push(Slot { first: now, last: now, count: 1 }),
        }
    }

    /// Takes back deliveries that were added at `time`, if their slot still counts.
    pub(super) fn remove_deliveries(&mut self, count: u32, time: TimestampMs) {
        let slot = self.slots.iter_mut().find(|slot| (slot.first..=slot.last).contains(&time));
        if let Some(slot) = slot {
            // The rate may have been set after some of them.
            slot.count = slot.count.saturating_sub(count);
        }
        self.slots.retain(|slot| slot.count > 0);
    }

    pub(super) fn remove_latest_delivery(&mut self) {
        if let Some(&Slot { last, .. }) = self.slots.last() {
            self.remove_deliveries(1, last);
        }
    }

    /// Removes the slots that have ended by `now`.
    pub(super) fn end_slots(&mut self, now: TimestampMs) {
        self.slots.retain(|slot| now < slot.last.plus(self.rate.period_ms()));
    }

    /// Adds the deliveries of another window of the same subject.
    pub(super) fn merge(&mut self, other: Self) {
        self.slots.extend(other.slots);
        self.slots.sort_by_key(|slot| slot.last);
    }

    fn map_times(mut self, map: impl Fn(TimestampMs) -> TimestampMs) -> Self {
        for slot in &mut self.slots {
            slot.first = map(slot.first);
            slot.last = map(slot.last);
        }
        self
    }

    fn due_key(&self) -> Option<[u64; 3]> {
        let [high, low] = self.subject.to_columns();
        self.due().map(|due| [due.0, high, low])
    }

    /// The entry of a slot in [`RateWindows::slots`].
    fn entry(&self, index: usize) -> Option<([u64; 3], [u64; 5])> {
        let Slot { first, last, count } = *self.slots.get(index)?;
        let [high, low] = self.subject.to_columns();
        let Rate { count: rate, period_s } = self.rate;
        let value = [first.0, last.since(first), count.into(), rate.into(), period_s.into()];
        Some(([high, low, index as u64], value))
    }
}

/// The windows of one queue. None of them is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RateWindows {
    queue: QueueId,
    /// The sum of all steps by which the time was set back. Stored times include it, so that such a
    /// step need not rewrite them.
    set_back_ms: u64,
    /// By subject and index.
    slots: PackedMap<3, 5>,
    /// The due time and the subject of each window.
    by_due: PackedSet<3>,
    /// The windows for which the row has to be written or deleted.
    dirty: BTreeSet<NameHash>,
}

impl RateWindows {
    pub(super) fn new(queue: QueueId, set_back_ms: u64) -> Self {
        Self {
            queue,
            set_back_ms,
            slots: PackedMap::default(),
            by_due: PackedSet::default(),
            dirty: BTreeSet::new(),
        }
    }

    pub(super) const fn len(&self) -> u64 {
        self.by_due.len() as u64
    }

    pub(super) const fn set_back_ms(&self) -> u64 {
        self.set_back_ms
    }

    pub(super) const fn set_back(&mut self, by_ms: u64) {
        self.set_back_ms = self.set_back_ms.saturating_add(by_ms);
    }

    pub(super) fn get(&self, subject: NameHash) -> Option<RateWindow> {
        Some(self.stored(subject)?.map_times(|time| self.present_time(time)))
    }

    /// The subjects from `from` on, in order.
    pub(super) fn subjects_from(&self, from: NameHash) -> impl Iterator<Item = NameHash> {
        let [high, low] = from.to_columns();
        let first_slots =
            self.slots.iter_from([high, low, 0]).filter(|([.., index], _)| *index == 0);
        first_slots.map(|([subject @ .., _], _)| NameHash::from_columns(subject))
    }

    pub(super) fn next_due(&self) -> Option<TimestampMs> {
        self.by_due.first().map(|([due, ..], [])| self.present_time(TimestampMs(due)))
    }

    /// Up to `count` subjects whose windows are due at `now`. If there are more, half of these are
    /// the ones that became due last, so that a burst does not delay all later tenants.
    pub(super) fn list_due(&self, now: TimestampMs, count: usize) -> Vec<NameHash> {
        let until = [now.plus(self.set_back_ms).0, u64::MAX, u64::MAX];
        let due = self.by_due.both_ends_up_to(until, count).into_iter();
        due.map(|[_, subject @ ..]| NameHash::from_columns(subject)).collect()
    }

    /// Replaces the window of a subject. An empty one is removed.
    pub(super) fn put(&mut self, window: RateWindow) {
        let subject = window.subject;
        let stored = window.map_times(|time| time.plus(self.set_back_ms));
        if self.load(&stored) {
            self.dirty.insert(subject);
        }
    }

    /// Loads a row. Returns whether that has changed anything.
    pub(super) fn load(&mut self, after: &RateWindow) -> bool {
        let before = self.stored(after.subject);
        let before = before.unwrap_or_else(|| RateWindow::new(after.subject, after.rate));

        for index in 0..before.slots.len().max(after.slots.len()) {
            match (before.entry(index), after.entry(index)) {
                (old, new) if old == new => {}
                (_, Some((key, value))) => self.slots.insert(key, value),
                (Some((key, _)), None) => self.slots.remove(key),
                (None, None) => {}
            }
        }

        self.by_due.replace(before.due_key(), after.due_key());
        before != *after
    }

    pub(super) fn write(&mut self, rows: &mut Rows) {
        for subject in std::mem::take(&mut self.dirty) {
            let key = keys::rate_window(self.queue, subject);
            match self.stored(subject) {
                Some(window) => rows.put(key, window.to_bytes()),
                None => rows.delete(key),
            }
        }
    }

    fn stored(&self, subject: NameHash) -> Option<RateWindow> {
        let [high, low] = subject.to_columns();
        let entries = self.slots.iter_from([high, low, 0]);
        let entries = entries.take_while(|(key, _)| key.starts_with(&[high, low]));

        let mut window = RateWindow::new(subject, Rate::default());
        for (_, [first, length_ms, count, rate, period_s]) in entries {
            let first = TimestampMs(first);
            window.slots.push(Slot { first, last: first.plus(length_ms), count: narrow(count) });
            window.rate = Rate { count: narrow(rate), period_s: narrow(period_s) };
        }

        if window.slots.is_empty() { None } else { Some(window) }
    }

    const fn present_time(&self, stored: TimestampMs) -> TimestampMs {
        TimestampMs(stored.0.saturating_sub(self.set_back_ms))
    }
}
