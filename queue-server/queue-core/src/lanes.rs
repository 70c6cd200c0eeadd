//! The lanes of a queue: messages with the same priority, tenant and message group form a lane and
//! stay in order.
//!
//! ```text
//!  position   lane 24 | number in the lane 40
//!
//!                 floor
//!   stale           │  visible ..... leased (not ready) ..... visible            next
//!  ─────────────────┼─────────────────────────────────────────────────────────────┤    one lane
//! ```
//!
//! A *position* (`seq`) locates a message in its queue. Its upper 24 bits are the number of the
//! lane. So the other data structures work with plain numbers, and a queue with one lane costs
//! nothing extra.
//!
//! Each lane has a *floor*, a position below which all messages count as deleted. A purge or the
//! retention drops a whole backlog at once by raising the floor. The messages below it are *stale*,
//! and later ticks erase them in small steps.
//!
//! Lane 0, the default lane, always exists; its state is in the row of counters. Any other lane is
//! created with its first message and removed with its last. Lane numbers are reused, but positions
//! are not: within a new lane, numbering starts above the highest number that any removed lane has
//! used.
//!
//! Invariant: a message below the floor of its lane never becomes visible again.

use std::collections::{BTreeMap, BTreeSet};

use machine::{DecodeError, Layout, Rows, TimestampMs};

use crate::fair_scheduler::{FairScheduler, ServiceKey};
use crate::ids::QueueId;
use crate::keys;
use crate::lane::{LaneName, LaneSummary, OldestMessage, QueueLane, ServiceTime, Watermarks};
use crate::limits::{LANE_NUMBER_BITS, MAX_LANES, MESSAGE_BITS};
use crate::range_set::RangeSet;

/// The number of the default lane.
pub(crate) const DEFAULT_LANE: u32 = 0;

/// The lane of a position.
pub(crate) fn lane_of(seq: u64) -> u32 {
    u32::try_from(seq >> LANE_NUMBER_BITS).unwrap_or(u32::MAX)
}

/// The first position of a lane.
pub(crate) fn lane_start(lane: u32) -> u64 {
    u64::from(lane) << LANE_NUMBER_BITS
}

/// The first position after a lane.
pub(crate) fn lane_end(lane: u32) -> u64 {
    lane_start(lane).saturating_add(1 << LANE_NUMBER_BITS)
}

/// All lanes of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lanes {
    /// Boxed to save memory: a `BTreeMap` allocates room for eleven values at once, and most queues
    /// have one lane.
    lanes: BTreeMap<u32, Box<QueueLane>>,
    /// Lane numbers by name, for all lanes except the default one.
    by_name: BTreeMap<LaneName, u32>,
    /// Lane numbers in use, without that of the default lane.
    used: RangeSet,
    /// Lanes with visible messages, by the lower bound of when these were enqueued.
    by_age: BTreeSet<(TimestampMs, u32)>,
    scheduler: FairScheduler,
    /// Lanes with messages below their floor.
    stale_lanes: BTreeSet<u32>,
    /// `visible`, `ready` and `stale` are sums over all lanes, see the methods with these names.
    visible: u64,
    ready: u64,
    stale: u64,
    /// The number of the first message in a new lane. It is higher than the number of any message
    /// in a removed lane.
    new_lane_start: u64,
    /// Whether the queue is being migrated to this replication group, and older messages are still
    /// arriving.
    pub(crate) is_arriving: bool,
    /// Whether a receive may take several messages of a message group, see `group_batches`.
    has_batches: bool,
    /// Lanes that have changed since their `max_batch` was computed.
    outdated_batches: BTreeSet<u32>,
    /// Lanes for which the row has to be written or deleted.
    dirty: BTreeSet<u32>,
}

impl Default for Lanes {
    fn default() -> Self {
        let default =
            QueueLane::new(LaneName::default(), Watermarks::starting_at(1), ServiceTime::default());
        let mut scheduler = FairScheduler::default();
        scheduler.insert(DEFAULT_LANE, &default.name, default.served);
        Self {
            scheduler,
            lanes: BTreeMap::from([(DEFAULT_LANE, Box::new(default))]),
            by_name: BTreeMap::new(),
            used: RangeSet::default(),
            by_age: BTreeSet::new(),
            stale_lanes: BTreeSet::new(),
            visible: 0,
            ready: 0,
            stale: 0,
            new_lane_start: 1,
            is_arriving: false,
            has_batches: false,
            outdated_batches: BTreeSet::new(),
            dirty: BTreeSet::new(),
        }
    }
}

impl Lanes {
    /// Messages at or above the floors that are neither leased nor retained. This includes messages
    /// that wait for an earlier one of their message group.
    pub(crate) const fn visible(&self) -> u64 {
        self.visible
    }

    /// Visible messages that one receive could take now.
    pub(crate) const fn ready(&self) -> u64 {
        self.ready
    }

    /// Messages below the floors that have not been erased yet.
    pub(crate) const fn stale(&self) -> u64 {
        self.stale
    }

    /// Whether a receive would return something.
    pub(crate) const fn has_ready(&self) -> bool {
        self.scheduler.has_ready()
    }

    /// The next lane to serve, and whether it is the only one that can be served.
    pub(crate) fn next_to_serve(&self) -> Option<(u32, bool)> {
        self.scheduler.next()
    }

    /// The lanes that can be served, in the order of service.
    pub(crate) fn in_service_order(&self) -> impl Iterator<Item = u32> {
        self.scheduler.in_order()
    }

    /// The sort key of a lane in the order of service. Returns `None` if the lane has nothing to
    /// deliver.
    pub(crate) fn service_key(&self, lane: u32) -> Option<ServiceKey> {
        let state = self.get(lane)?;
        self.scheduler.service_key(lane, &state.name, state.summary().served?)
    }

    /// The watermarks and the service time of the default lane.
    pub(crate) fn default_lane(&self) -> (Watermarks, ServiceTime) {
        let lane = self.get(DEFAULT_LANE);
        lane.map_or((Watermarks::starting_at(1), ServiceTime::default()), |lane| {
            (lane.watermarks, lane.served)
        })
    }

    pub(crate) fn exists(&self, name: &LaneName) -> bool {
        name.is_default() || self.by_name.contains_key(name)
    }

    /// Whether the lane has a free position for a message from another queue. Enough positions stay
    /// reserved for all messages that can still be sent to this queue directly.
    pub(crate) fn has_position_for_transfer(&self, name: &LaneName) -> bool {
        let lane =
            if name.is_default() { Some(DEFAULT_LANE) } else { self.by_name.get(name).copied() };
        let next_number = |lane| {
            self.get(lane)
                .map_or(u64::MAX, |state| state.watermarks.next.saturating_sub(lane_start(lane)))
        };
        lane.map_or(self.new_lane_start, next_number)
            < (1 << LANE_NUMBER_BITS) - (1 << MESSAGE_BITS)
    }

    pub(crate) fn get(&self, lane: u32) -> Option<&QueueLane> {
        self.lanes.get(&lane).map(Box::as_ref)
    }

    /// The numbers of the lanes from `lane` on.
    pub(crate) fn numbers_from(&self, lane: u32) -> impl Iterator<Item = u32> {
        self.lanes.range(lane..).map(|(lane, _)| *lane)
    }

    /// Number of lanes besides the default one.
    pub(crate) const fn count(&self) -> u64 {
        self.used.len()
    }

    /// The position below which no message of `lane` is visible.
    pub(crate) fn floor(&self, lane: u32) -> u64 {
        self.get(lane).map_or(u64::MAX, |state| state.watermarks.floor().max(lane_start(lane)))
    }

    /// The position of the first message in a new lane, without the bits of the lane number.
    pub(crate) const fn new_lane_start(&self) -> u64 {
        self.new_lane_start
    }

    /// Lower bound of when the visible messages were enqueued.
    pub(crate) fn oldest(&self) -> Option<TimestampMs> {
        self.by_age.first().map(|(oldest, _)| *oldest)
    }

    /// Lanes with visible messages, by the lower bound of when these were enqueued.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (TimestampMs, u32)> {
        self.by_age.iter().copied()
    }

    /// The first lane with stale messages.
    pub(crate) fn first_stale(&self) -> Option<u32> {
        self.stale_lanes.first().copied()
    }

    /// The number of the lane `name`, created at the service time `now` if it does not exist.
    ///
    /// Invariant: the caller has checked the limits on lanes.
    pub(crate) fn get_or_create(&mut self, name: &LaneName, now: u64) -> u32 {
        if name.is_default() {
            return DEFAULT_LANE;
        }
        if let Some(lane) = self.by_name.get(name) {
            return *lane;
        }
        let lane = u32::try_from(self.used.first_gap(1)).unwrap_or(u32::MAX);
        assert!(u64::from(lane) <= MAX_LANES, "the caller checks the limit on lanes");
        let next = lane_start(lane).saturating_add(self.new_lane_start);
        let served = self.scheduler.initial_service_time(name, now);
        let is_paused = self.must_wait(name);
        let watermarks = Watermarks::starting_at(next);
        self.insert(
            lane,
            QueueLane { is_paused, ..QueueLane::new(name.clone(), watermarks, served) },
        );
        self.dirty.insert(lane);
        lane
    }

    fn insert(&mut self, lane: u32, state: QueueLane) {
        self.used.insert(u64::from(lane), u64::from(lane).saturating_add(1));
        self.by_name.insert(state.name.clone(), lane);
        self.scheduler.insert(lane, &state.name, state.served);
        self.lanes.insert(lane, Box::new(state));
    }

    /// Keeps a lane alive for a delayed message that will be appended at `due`.
    pub(crate) fn reserve_for_delayed(&mut self, lane: u32, due: TimestampMs) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| lane.last_due = lane.last_due.max(due));
            self.reserve(lane);
        }
    }

    /// Keeps a lane alive for a message that will be appended later.
    pub(crate) fn reserve(&mut self, lane: u32) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| lane.reserved = lane.reserved.saturating_add(1));
        }
    }

    /// Undoes [`Self::reserve`]: the message was appended, or dropped.
    pub(crate) fn release_reservation(&mut self, lane: u32) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| {
                lane.reserved = lane.reserved.saturating_sub(1);
                if lane.reserved == 0 {
                    lane.last_due = TimestampMs(0);
                }
            });
            self.remove_if_empty(lane);
        }
    }

    /// Appends a visible message to a lane. Returns its position.
    pub(crate) fn append(&mut self, lane: u32, enqueued: TimestampMs) -> u64 {
        self.change(lane, |lane| lane.append(enqueued)).unwrap_or_default()
    }

    /// Marks `count` visible messages of a lane as leased, and sets its service time to `now`.
    pub(crate) fn deliver(&mut self, lane: u32, count: u64, now: u64) {
        let name = self.change(lane, |lane| {
            lane.served = ServiceTime { lane: now, tenant: now };
            lane.visible = lane.visible.saturating_sub(count);
            lane.leased = lane.leased.saturating_add(count);
            // The first message of a message group is leased now.
            lane.max_batch = lane.max_batch.and(Some(0));
            lane.name.clone()
        });
        if let Some(name) = name {
            self.scheduler.set_served(&name, now);
        }
    }

    /// Counts the message at `seq` as no longer visible, because it is removed without a lease.
    pub(crate) fn withdraw(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| lane.visible = lane.visible.saturating_sub(1));
    }

    /// Counts the visible message at `seq` as leased, although no consumer has received it.
    pub(crate) fn lease_without_delivery(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| {
            lane.visible = lane.visible.saturating_sub(1);
            lane.leased = lane.leased.saturating_add(1);
        });
    }

    pub(crate) fn set_paused(&mut self, lane: u32, is_paused: bool) {
        self.change(lane, |lane| lane.is_paused = is_paused);
    }

    pub(crate) const fn has_batches(&self) -> bool {
        self.has_batches
    }

    /// Turns group batches on or off for all lanes.
    pub(crate) fn set_batches(&mut self, has_batches: bool) {
        self.has_batches = has_batches;
        let groups = self.by_name.iter().filter(|(name, _)| !name.group.is_empty());
        let groups: Vec<u32> = groups.map(|(_, lane)| *lane).collect();
        if has_batches {
            self.outdated_batches.extend(groups);
        } else {
            groups.into_iter().for_each(|lane| self.set_max_batch(lane, None));
        }
    }

    pub(crate) fn next_outdated_batch(&self) -> Option<u32> {
        self.outdated_batches.first().copied()
    }

    pub(crate) fn set_max_batch(&mut self, lane: u32, max_batch: Option<u64>) {
        // `max_batch` is not stored, so changing it must not mark the lane as dirty.
        let was_dirty = self.dirty.contains(&lane);
        self.change(lane, |lane| lane.max_batch = max_batch);
        if !was_dirty {
            self.dirty.remove(&lane);
        }
        self.outdated_batches.remove(&lane);
    }

    /// Counts the message at `seq` as no longer leased.
    pub(crate) fn end_lease(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| lane.leased = lane.leased.saturating_sub(1));
    }

    /// Counts `count` messages of a lane as visible again. The first of them is at `seq`, and
    /// `enqueued` is its enqueue time, or `None` if its row was not read.
    pub(crate) fn make_visible(&mut self, seq: u64, count: u64, enqueued: Option<TimestampMs>) {
        self.change(lane_of(seq), |lane| {
            lane.visible = lane.visible.saturating_add(count);
            if lane.watermarks.oldest.is_none_or(|oldest| seq < oldest.seq) {
                let enqueued = enqueued.unwrap_or_default();
                lane.watermarks.oldest = Some(OldestMessage { seq, enqueued });
            }
        });
    }

    /// Sets the oldest message of a lane after its row was read.
    pub(crate) fn set_oldest(&mut self, oldest: OldestMessage) {
        self.change(lane_of(oldest.seq), |lane| lane.watermarks.oldest = Some(oldest));
    }

    /// Raises the floor of a lane by calling `raise`. `dropped` is the number of visible messages
    /// that become stale as a result.
    pub(crate) fn raise_floor(
        &mut self,
        lane: u32,
        dropped: u64,
        raise: impl FnOnce(&mut Watermarks),
    ) {
        self.change(lane, |lane| {
            raise(&mut lane.watermarks);
            lane.visible = lane.visible.saturating_sub(dropped);
            lane.stale = lane.stale.saturating_add(dropped);
        });
    }

    /// Drops every visible message, and releases all reservations for delayed and half messages.
    pub(crate) fn purge(&mut self) {
        let numbers: Vec<u32> = self.lanes.keys().copied().collect();
        for lane in numbers {
            let visible = self.get(lane).map_or(0, |lane| lane.visible);
            self.raise_floor(lane, visible, |watermarks| watermarks.purged_below = watermarks.next);
            self.change(lane, |lane| (lane.reserved, lane.last_due) = (0, TimestampMs(0)));
            self.remove_if_empty(lane);
        }
    }

    /// Subtracts `count` messages that are being erased from the stale messages of a lane.
    pub(crate) fn take_stale(&mut self, lane: u32, count: u64) {
        self.change(lane, |lane| lane.stale = lane.stale.saturating_sub(count));
    }

    /// Removes the message at `seq`, which is neither ready nor leased.
    pub(crate) fn remove_message(&mut self, seq: u64) {
        let lane = lane_of(seq);
        self.change(lane, |lane| lane.stored = lane.stored.saturating_sub(1));
        self.remove_if_empty(lane);
    }

    fn remove_if_empty(&mut self, lane: u32) {
        if lane == DEFAULT_LANE || self.get(lane).is_none_or(|lane| !lane.is_empty()) {
            return;
        }
        let Some(state) = self.lanes.remove(&lane) else { return };
        self.by_name.remove(&state.name);
        self.used.take(u64::from(lane), u64::from(lane).saturating_add(1), 1);
        self.new_lane_start =
            self.new_lane_start.max(state.watermarks.next.saturating_sub(lane_start(lane)));
        self.dirty.insert(lane);
        if let Some((successor, served)) = self.scheduler.remove(lane, &state.name, state.served) {
            self.change(successor, |lane| lane.served.tenant = served);
        }
        if !state.name.group.is_empty() && !state.name.is_deferred {
            let deferred = self.by_name.get(&state.name.to_deferred()).copied();
            if let Some(deferred) = deferred {
                self.update_paused(deferred);
            }
        }
    }

    /// Changes a lane, and updates sums and indexes.
    fn change<R>(&mut self, lane: u32, change: impl FnOnce(&mut QueueLane) -> R) -> Option<R> {
        let state = self.lanes.get_mut(&lane)?;
        let before = state.summary();
        let result = change(state);
        let after = state.summary();
        if before.served != after.served {
            self.scheduler.update(lane, &state.name, before.served, after.served);
        }
        if self.has_batches && !state.name.group.is_empty() {
            self.outdated_batches.insert(lane);
        }
        // The default lane is written with the counters.
        if lane != DEFAULT_LANE {
            self.dirty.insert(lane);
        }
        self.update_sums(lane, before, after);
        Some(result)
    }

    fn update_sums(&mut self, lane: u32, before: LaneSummary, after: LaneSummary) {
        self.visible = self.visible.saturating_sub(before.visible).saturating_add(after.visible);
        self.ready = self.ready.saturating_sub(before.ready).saturating_add(after.ready);
        self.stale = self.stale.saturating_sub(before.stale).saturating_add(after.stale);
        if before.oldest != after.oldest {
            before.oldest.map(|oldest| self.by_age.remove(&(oldest, lane)));
            after.oldest.map(|oldest| self.by_age.insert((oldest, lane)));
        }
        if (before.stale > 0) != (after.stale > 0) {
            self.stale_lanes.remove(&lane);
            if after.stale > 0 {
                self.stale_lanes.insert(lane);
            }
        }
    }

    /// Writes the changed lanes.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for lane in std::mem::take(&mut self.dirty) {
            let key = keys::lane(queue, u64::from(lane));
            match self.get(lane) {
                Some(state) => rows.put(key, state.to_bytes()),
                None => rows.delete(key),
            }
        }
    }

    /// Loads the default lane.
    pub(crate) fn load_default(
        &mut self,
        (watermarks, served): (Watermarks, ServiceTime),
        new_lane_start: u64,
    ) {
        self.change(DEFAULT_LANE, |lane| (lane.watermarks, lane.served) = (watermarks, served));
        self.scheduler.insert(DEFAULT_LANE, &LaneName::default(), served);
        self.new_lane_start = new_lane_start;
    }

    /// Loads the row of a lane.
    pub(crate) fn load(&mut self, lane: u64, state: QueueLane) -> Result<(), DecodeError> {
        let number = u32::try_from(lane).unwrap_or(u32::MAX);
        let is_new = !self.lanes.contains_key(&number)
            && !self.by_name.contains_key(&state.name)
            && !state.name.is_default();
        if !is_new || lane > MAX_LANES || lane_of(state.watermarks.next) != number {
            return Err(DecodeError::Invalid("lane"));
        }
        self.insert(number, state);
        Ok(())
    }

    /// Loads the ready positions `from..to` of one lane.
    pub(crate) fn load_ready(&mut self, (from, to): (u64, u64)) -> Result<(), DecodeError> {
        self.load_change(from, |lane| {
            let stale = lane.watermarks.floor().clamp(from, to).saturating_sub(from);
            let count = to.saturating_sub(from);
            lane.stored = lane.stored.saturating_add(count);
            lane.stale = lane.stale.saturating_add(stale);
            lane.visible = lane.visible.saturating_add(count.saturating_sub(stale));
        })
    }

    /// Loads the retained positions `from..to` of one lane.
    pub(crate) fn load_retained(&mut self, (from, to): (u64, u64)) -> Result<(), DecodeError> {
        self.load_change(from, |lane| {
            lane.stored = lane.stored.saturating_add(to.saturating_sub(from));
        })
    }

    /// Loads a leased message.
    pub(crate) fn load_leased(&mut self, seq: u64) -> Result<(), DecodeError> {
        self.load_change(seq, |lane| {
            lane.stored = lane.stored.saturating_add(1);
            lane.leased = lane.leased.saturating_add(1);
        })
    }

    fn load_change(
        &mut self,
        seq: u64,
        change: impl FnOnce(&mut QueueLane),
    ) -> Result<(), DecodeError> {
        let lane = lane_of(seq);
        self.change(lane, change).ok_or(DecodeError::Invalid("lane of a position"))?;
        self.dirty.remove(&lane);
        Ok(())
    }

    /// Sets whether a lane is paused while loading, without marking its row as changed.
    pub(crate) fn load_paused(&mut self, lane: u32, is_paused: bool) {
        self.set_paused(lane, is_paused);
        self.dirty.remove(&lane);
    }
}
