//! The lanes of a queue: messages with the same priority, tenant and message group form a lane and
//! stay in order.
//!
//! ```text
//!  position   lane 25 | number in the lane 39
//!
//!                 floor
//!   stale           │  visible ..... leased (not ready) ..... visible            next
//!  ─────────────────┼─────────────────────────────────────────────────────────────┤    one lane
//! ```
//!
//! A *position* (`seq`) locates a message in its queue. Its upper 25 bits are the number of the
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
//! A queue can have millions of lanes. So everything that is kept for each lane is packed (see
//! `packed_map`), and no command visits all lanes: what concerns them all is done in steps.
//!
//! Invariant: a message below the floor of its lane never becomes visible again.

use std::collections::BTreeSet;

use tercet_machine::{Count as _, DecodeError, Layout, Rows, TimestampMs};

use crate::collections::packed_map::{PackedSet, narrow};
use crate::collections::range_set::RangeSet;
use crate::limits::{LANE_NUMBER_BITS, MAX_LANES, MESSAGE_BITS, max_lanes_per_step};
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::name_hash::NameHash;
use crate::model::position::{DEFAULT_LANE, OldestMessage, lane_of, lane_start};
use crate::parts::ready::fair_scheduler::FairScheduler;
use crate::parts::ready::lane::{LaneName, LaneSummary, QueueLane, ServiceTime, Watermarks};
use crate::parts::ready::lane_table::LaneTable;
use crate::storage::keys;

/// What [`Lanes`] keeps in the row of counters: the default lane, and what all lanes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct LanesSummary {
    #[bilrost(1)]
    watermarks: Watermarks,
    #[bilrost(2)]
    served: ServiceTime,
    #[bilrost(3)]
    new_lane_start: u64,
    #[bilrost(4)]
    hash_key: u64,
    #[bilrost(5)]
    generation: u32,
}

/// All lanes of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lanes {
    table: LaneTable,
    /// The key of the hashes of tenants and message groups, see [`NameHash`].
    hash_key: u64,
    active: ActiveLanes,
    /// Lanes that a tick has to visit, see [`LaneSummary::needs_erasing`].
    stale_lanes: RangeSet,
    /// See [`Self::stale`].
    stale: u64,
    /// Deferred lanes that were not resumed after their migration yet.
    awaiting_arrival: PackedSet<1>,
    /// The number of the first message in a new lane. It is higher than the number of any message
    /// in a removed lane.
    new_lane_start: u64,
    /// Whether the queue is being migrated to this shard, and older messages are still
    /// arriving.
    pub(super) is_arriving: bool,
    /// Whether a receive may take several messages of a message group, see `group_batches`.
    has_batches: bool,
    /// Lanes that have changed since their `max_batch` was computed.
    outdated_batches: BTreeSet<u32>,
    /// Lanes for which the row has to be written or deleted.
    dirty: BTreeSet<u32>,
}

/// The sums and indexes of the lanes with visible messages. A purge forgets them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ActiveLanes {
    /// By whether they are deferred, and by number.
    by_number: PackedSet<2>,
    /// Those that can be served, by the lower bound of when their visible messages were enqueued,
    /// and by number.
    ready_by_age: PackedSet<2>,
    /// The others: message groups that wait for an earlier message.
    blocked_by_age: PackedSet<2>,
    scheduler: FairScheduler,
    /// The sums of the fields of [`LaneSummary`] with these names.
    visible: u64,
    ready: u64,
    ready_in_batches: u64,
}

impl ActiveLanes {
    /// Updates the sums and all indexes but the scheduler, after a change of `lane`.
    fn update(&mut self, lane: u32, before: LaneSummary, after: LaneSummary) {
        self.visible = self.visible.minus(before.visible).plus(after.visible);
        self.ready = self.ready.minus(before.ready).plus(after.ready);
        self.ready_in_batches =
            self.ready_in_batches.minus(before.ready_in_batches).plus(after.ready_in_batches);

        self.ready_by_age.replace(before.ready_age_key(lane), after.ready_age_key(lane));
        self.blocked_by_age.replace(before.blocked_age_key(lane), after.blocked_age_key(lane));
        self.by_number.replace(before.number_key(lane), after.number_key(lane));
    }
}

/// The keys of a lane in the indexes of [`Lanes`]. Each is `None` if the lane is not in that index.
impl LaneSummary {
    fn ready_age_key(self, lane: u32) -> Option<[u64; 2]> {
        let oldest = self.oldest?;
        if self.ready > 0 { Some([oldest.0, lane.into()]) } else { None }
    }

    fn blocked_age_key(self, lane: u32) -> Option<[u64; 2]> {
        let oldest = self.oldest?;
        if self.ready == 0 { Some([oldest.0, lane.into()]) } else { None }
    }

    fn number_key(self, lane: u32) -> Option<[u64; 2]> {
        if self.visible > 0 { Some([self.is_deferred.into(), lane.into()]) } else { None }
    }

    fn arrival_key(self, lane: u32) -> Option<[u64; 1]> {
        if self.awaits_arrival { Some([lane.into()]) } else { None }
    }
}

fn ages_in(index: &PackedSet<2>) -> impl Iterator<Item = (TimestampMs, u32)> {
    index.iter().map(|([oldest, lane], [])| (TimestampMs(oldest), narrow(lane)))
}

/// Merges two sorted iterators into one.
fn merge_sorted<T: Ord>(
    first: impl Iterator<Item = T>,
    second: impl Iterator<Item = T>,
) -> impl Iterator<Item = T> {
    let mut first = first.peekable();
    let mut second = second.peekable();
    std::iter::from_fn(move || {
        let lower = first.next_if(|item| second.peek().is_none_or(|other| item < other));
        lower.or_else(|| second.next())
    })
}

impl Default for Lanes {
    fn default() -> Self {
        let default =
            QueueLane::new(LaneName::default(), Watermarks::starting_at(1), ServiceTime::default());
        let mut table = LaneTable::default();
        table.insert(DEFAULT_LANE, &default);
        Self {
            table,
            hash_key: 0,
            active: ActiveLanes::default(),
            stale_lanes: RangeSet::default(),
            stale: 0,
            awaiting_arrival: PackedSet::default(),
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
        self.active.visible
    }

    /// Visible messages that one receive could take now.
    pub(crate) const fn ready(&self) -> u64 {
        if self.has_batches { self.active.ready_in_batches } else { self.active.ready }
    }

    /// Messages below the floors that have not been erased yet.
    pub(crate) const fn stale(&self) -> u64 {
        self.stale
    }

    /// Whether a receive would return something.
    pub(crate) const fn has_ready(&self) -> bool {
        self.active.scheduler.has_ready()
    }

    /// The next lane to serve, and whether it is the only one that can be served.
    pub(crate) fn next_to_serve(&self) -> Option<(u32, bool)> {
        self.active.scheduler.next()
    }

    /// The lanes that can be served, in the order of service.
    pub(crate) fn in_service_order(&self) -> impl Iterator<Item = u32> {
        self.active.scheduler.in_order(&self.table)
    }

    /// Marks tenants as throttled. Call it before [`Self::finish_loading`].
    pub(crate) fn load_throttled(&mut self, tenants: impl Iterator<Item = NameHash>) {
        for tenant in tenants {
            self.active.scheduler.load_throttled(tenant);
        }
    }

    pub(crate) fn set_throttled(&mut self, tenant: NameHash, is_throttled: bool) {
        self.active.scheduler.set_throttled(&self.table, tenant, is_throttled);
    }

    pub(crate) fn summary(&self) -> LanesSummary {
        let default = self.get(DEFAULT_LANE).expect("the default lane always exists");
        LanesSummary {
            watermarks: default.watermarks,
            served: default.served,
            new_lane_start: self.new_lane_start,
            hash_key: self.hash_key,
            generation: self.generation(),
        }
    }

    pub(crate) const fn hash_key(&self) -> u64 {
        self.hash_key
    }

    /// Invariant: no message has a tenant or a message group yet.
    pub(crate) const fn set_hash_key(&mut self, hash_key: u64) {
        self.hash_key = hash_key;
    }

    /// The name of the regular lane for this priority, tenant and message group.
    pub(crate) fn name(&self, priority: u8, tenant: &str, group: &str) -> LaneName {
        LaneName {
            priority,
            tenant: NameHash::new(self.hash_key, tenant),
            group: NameHash::new(self.hash_key, group),
            is_deferred: false,
        }
    }

    /// The name of the regular lane for a message.
    pub(crate) fn name_of(&self, row: &MessageRow) -> LaneName {
        self.name(row.priority, &row.tenant, &row.group)
    }

    pub(crate) fn exists(&self, name: &LaneName) -> bool {
        self.table.find(name).is_some()
    }

    /// Whether the lane exists, and is not paused.
    pub(super) fn is_served(&self, name: &LaneName) -> bool {
        let Some(lane) = self.table.find(name) else { return false };
        self.get(lane).is_some_and(|state| !state.is_paused)
    }

    /// Whether the lane has a free position for a message from another queue. Enough positions stay
    /// reserved for all messages that can still be sent to this queue directly.
    pub(crate) fn has_position_for_transfer(&self, name: &LaneName) -> bool {
        const FIRST_RESERVED_NUMBER: u64 = (1 << LANE_NUMBER_BITS) - (1 << MESSAGE_BITS);

        let next_number = match self.table.find(name) {
            Some(lane) => {
                let Some(state) = self.get(lane) else { return false };
                state.watermarks.next.minus(lane_start(lane))
            }
            None => self.new_lane_start,
        };
        next_number < FIRST_RESERVED_NUMBER
    }

    pub(crate) fn get(&self, lane: u32) -> Option<QueueLane> {
        self.table.get(lane)
    }

    /// The deferred or the regular lanes with visible messages, from `lane` on.
    pub(crate) fn visible_lanes(&self, is_deferred: bool, lane: u32) -> impl Iterator<Item = u32> {
        let kind = u64::from(is_deferred);
        let lanes = self.active.by_number.iter_from([kind, lane.into()]);
        lanes.take_while(move |([other, _], [])| *other == kind).map(|([_, lane], [])| narrow(lane))
    }

    /// All lanes with visible messages, from `lane` on.
    pub(crate) fn visible_from(&self, lane: u32) -> impl Iterator<Item = u32> {
        merge_sorted(self.visible_lanes(false, lane), self.visible_lanes(true, lane))
    }

    /// Number of lanes besides the default one, which always exists.
    pub(crate) fn count(&self) -> u64 {
        self.table.numbers().len().minus(1)
    }

    /// How often the queue was purged, see `lane_table`.
    pub(crate) const fn generation(&self) -> u32 {
        self.table.generation()
    }

    /// The position below which no message of `lane` is visible.
    pub(crate) fn floor(&self, lane: u32) -> u64 {
        self.get(lane).map_or(u64::MAX, |state| state.watermarks.floor().max(lane_start(lane)))
    }

    /// The position below which the messages of `lane` were purged.
    pub(crate) fn purged_below(&self, lane: u32) -> u64 {
        self.get(lane).map_or(u64::MAX, |state| state.watermarks.purged_below.max(lane_start(lane)))
    }

    /// Lower bound of when the visible messages were enqueued.
    pub(crate) fn oldest(&self) -> Option<TimestampMs> {
        let firsts = [self.active.ready_by_age.first(), self.active.blocked_by_age.first()];
        firsts.into_iter().flatten().map(|([oldest, _], [])| TimestampMs(oldest)).min()
    }

    /// Lanes with visible messages, by the lower bound of when these were enqueued.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (TimestampMs, u32)> {
        merge_sorted(self.ready_by_age(), ages_in(&self.active.blocked_by_age))
    }

    /// As [`Self::by_age`], without the message groups that wait for an earlier message.
    pub(crate) fn ready_by_age(&self) -> impl Iterator<Item = (TimestampMs, u32)> {
        ages_in(&self.active.ready_by_age)
    }

    /// The first lane that has stale messages, or was not visited since a purge.
    pub(crate) fn first_stale(&self) -> Option<u32> {
        self.stale_lanes.first_from(0).map(narrow)
    }

    /// The first deferred lane that was not resumed after its migration yet.
    pub(crate) fn first_awaiting_arrival(&self) -> Option<u32> {
        self.awaiting_arrival.first().map(|([lane], [])| narrow(lane))
    }

    /// The number of the lane `name`, created at the service time `now` if it does not exist.
    ///
    /// Invariant: the caller has checked the limits on lanes.
    pub(crate) fn get_or_create(&mut self, name: &LaneName, now: u64) -> u32 {
        if let Some(lane) = self.table.find(name) {
            return lane;
        }

        let lane = u32::try_from(self.table.numbers().first_gap(1)).unwrap_or(u32::MAX);
        assert!(u64::from(lane) <= MAX_LANES, "the caller checks the limit on lanes");
        let watermarks = Watermarks::starting_at(lane_start(lane).plus(self.new_lane_start));

        // The new lane needs the service time of its tenant if it becomes the tenant's first lane.
        let first = self.table.lanes_of_tenant(name).next().and_then(|first| self.get(first));
        let tenant = match first {
            None => now,
            Some(first) if *name < first.name => first.served.tenant,
            Some(_) => 0,
        };
        let state = QueueLane {
            generation: self.generation(),
            awaits_arrival: name.is_deferred,
            is_paused: name.is_deferred,
            ..QueueLane::new(*name, watermarks, ServiceTime { lane: now, tenant })
        };

        self.table.insert(lane, &state);
        self.update_indexes(lane, LaneSummary::default(), state.summary(self.generation()));
        self.dirty.insert(lane);
        lane
    }

    /// Keeps a lane alive for a delayed message that will be appended at `due`.
    pub(crate) fn reserve_for_delayed(&mut self, lane: u32, due: TimestampMs) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| lane.last_due = lane.last_due.max(due));
            self.reserve(lane);
        }
    }

    /// Call this before a delayed message gets an earlier time than `due`.
    pub(crate) fn forget_last_due(&mut self, lane: u32, due: TimestampMs) {
        if lane != DEFAULT_LANE && self.get(lane).is_some_and(|lane| lane.last_due == due) {
            self.change(lane, |lane| lane.last_due = TimestampMs(0));
        }
    }

    /// Keeps a lane alive for a message that will be appended later.
    pub(crate) fn reserve(&mut self, lane: u32) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| lane.reserved.increase(1));
        }
    }

    /// Undoes [`Self::reserve`]: the message was appended, or dropped.
    pub(crate) fn cancel_reservation(&mut self, lane: u32) {
        if lane != DEFAULT_LANE {
            self.change(lane, |lane| {
                lane.reserved.decrease(1);
                if lane.reserved == 0 {
                    lane.last_due = TimestampMs(0);
                }
            });
            self.remove_if_empty(lane);
        }
    }

    /// Appends visible messages to a lane. Returns the position of the first.
    pub(crate) fn append(&mut self, lane: u32, count: u64, enqueued: TimestampMs) -> u64 {
        self.change(lane, |lane| lane.append(count, enqueued)).unwrap_or_default()
    }

    /// Marks `count` visible messages of a lane as leased, and sets its service time to `now`. With
    /// no messages, the lane only goes to the back of the line.
    pub(crate) fn deliver(&mut self, lane: u32, count: u64, now: u64) {
        let Some(state) = self.get(lane) else { return };
        let first = self.table.first_of_tenant(lane, &state).number;

        self.change(lane, |state| {
            state.served.lane = now;
            if first == lane {
                state.served.tenant = now;
            }
            state.visible.decrease(count);
            state.leased.increase(count);
            // The first message of a message group is leased now.
            state.max_batch = 0;
        });

        // The service time of a tenant is stored in its first lane.
        if first != lane {
            self.change(first, |first| first.served.tenant = now);
        }
    }

    /// Counts the message at `seq` as no longer visible, because it is removed without a lease.
    pub(crate) fn withdraw(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| lane.visible.decrease(1));
    }

    /// Counts the message at `seq`, which is neither ready nor parked, as leased.
    pub(crate) fn start_lease(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| lane.leased.increase(1));
    }

    pub(crate) const fn has_batches(&self) -> bool {
        self.has_batches
    }

    /// Whether a lane is that of a message group that is delivered in batches.
    pub(crate) fn is_batched(&self, lane: u32) -> bool {
        self.has_batches && self.get(lane).is_some_and(|lane| lane.name.has_group())
    }

    /// Turns group batches on or off. That changes only the lanes with leases, `leased_lanes`.
    pub(crate) fn set_batches(
        &mut self,
        has_batches: bool,
        leased_lanes: impl Iterator<Item = u32>,
    ) {
        self.has_batches = has_batches;
        self.outdated_batches.extend(leased_lanes);
    }

    pub(crate) fn next_outdated_batch(&self) -> Option<u32> {
        self.outdated_batches.first().copied()
    }

    /// Sets [`QueueLane::max_batch`].
    pub(crate) fn set_max_batch(&mut self, lane: u32, max_batch: u64) {
        if self.get(lane).is_some_and(|state| state.max_batch != max_batch) {
            // `max_batch` is not stored, so changing it must not mark the lane as dirty.
            let was_dirty = self.dirty.contains(&lane);
            self.change(lane, |lane| lane.max_batch = max_batch);
            if !was_dirty {
                self.dirty.remove(&lane);
            }
        }
        self.outdated_batches.remove(&lane);
    }

    /// Counts the `count` messages from `seq` on as no longer leased.
    pub(crate) fn end_leases(&mut self, seq: u64, count: u64) {
        self.change(lane_of(seq), |lane| lane.leased.decrease(count));
    }

    /// Counts the message at `seq`, which is neither ready nor leased, as parked.
    pub(crate) fn park(&mut self, seq: u64) {
        self.change(lane_of(seq), QueueLane::add_parked);
    }

    /// Counts the message at `seq` as no longer parked.
    pub(crate) fn unpark(&mut self, seq: u64) {
        self.change(lane_of(seq), |lane| {
            lane.leased.decrease(1);
            lane.parked.decrease(1);
        });
    }

    /// Counts `count` messages of a lane as visible again. The first of them is at `seq`, and
    /// `enqueued` is its enqueue time, or `None` if its row was not read.
    pub(crate) fn make_visible(&mut self, seq: u64, count: u64, enqueued: Option<TimestampMs>) {
        self.change(lane_of(seq), |lane| {
            lane.visible.increase(count);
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
            lane.visible.decrease(dropped);
            lane.stale.increase(dropped);
        });
    }

    /// Drops every visible message and the `parked` ones, and cancels all reservations for delayed
    /// and half messages.
    pub(crate) fn purge(&mut self, parked: u64) {
        self.table.start_generation(self.generation().wrapping_add(1));
        let ActiveLanes { visible, mut scheduler, .. } = std::mem::take(&mut self.active);
        scheduler.clear();
        self.active.scheduler = scheduler;

        self.stale.increase(visible.plus(parked));
        self.stale_lanes = self.table.numbers().clone();

        // This is the first step; ticks visit the remaining lanes. It includes the default lane,
        // whose generation is therefore not stored.
        for lane in self.stale_lanes.list(0, u64::MAX, max_lanes_per_step()) {
            self.take_stale(narrow(lane), 0);
        }
    }

    /// Subtracts `count` messages that are being erased from the stale messages of a lane. Removes
    /// the lane if a purge has left nothing in it.
    pub(crate) fn take_stale(&mut self, lane: u32, count: u64) {
        self.change(lane, |lane| lane.stale.decrease(count));
        self.remove_if_empty(lane);
    }

    /// Removes the `count` messages from `seq` on, which are neither ready nor leased.
    pub(crate) fn remove_messages(&mut self, seq: u64, count: u64) {
        let lane = lane_of(seq);
        self.change(lane, |lane| lane.stored.decrease(count));
        self.remove_if_empty(lane);
    }

    fn remove_if_empty(&mut self, lane: u32) {
        if lane == DEFAULT_LANE {
            return;
        }
        let Some(state) = self.get(lane).filter(QueueLane::is_unused) else { return };

        // The first lane of a tenant passes the tenant's service time on to the second.
        if let Some(successor) = self.successor_as_first(lane, &state.name) {
            self.change(successor, |lane| lane.served.tenant = state.served.tenant);
        }

        self.table.remove(lane, &state.name);
        self.update_indexes(lane, state.summary(self.generation()), LaneSummary::default());
        let next_number = state.watermarks.next.minus(lane_start(lane));
        self.new_lane_start = self.new_lane_start.max(next_number);
        self.dirty.insert(lane);

        // A deferred lane that has waited for this one can be served now, unless messages are still
        // arriving.
        if state.name.has_group()
            && !state.name.is_deferred
            && let Some(deferred) = self.table.find(&state.name.to_deferred())
        {
            self.change(deferred, |lane| lane.is_paused = lane.awaits_arrival);
        }
    }

    /// If `lane` is the first lane of its tenant, returns the second.
    fn successor_as_first(&self, lane: u32, name: &LaneName) -> Option<u32> {
        let mut lanes = self.table.lanes_of_tenant(name);
        if lanes.next() != Some(lane) {
            return None;
        }
        lanes.next()
    }

    /// Changes a lane, and updates sums and indexes.
    pub(super) fn change<R>(
        &mut self,
        lane: u32,
        change: impl FnOnce(&mut QueueLane) -> R,
    ) -> Option<R> {
        let before = self.get(lane)?;
        let generation = self.generation();
        let mut after = QueueLane { generation, ..before };
        let result = change(&mut after);

        self.active.scheduler.update(&self.table, lane, &before, &after);
        self.table.put(lane, &after);

        if self.has_batches && after.name.has_group() && (after.leased > 0 || after.max_batch > 0) {
            self.outdated_batches.insert(lane);
        }
        // The default lane is written with the counters.
        if lane != DEFAULT_LANE {
            self.dirty.insert(lane);
        }

        self.update_indexes(lane, before.summary(generation), after.summary(generation));
        Some(result)
    }

    /// Updates the sums and all indexes but the scheduler.
    fn update_indexes(&mut self, lane: u32, before: LaneSummary, after: LaneSummary) {
        self.active.update(lane, before, after);
        self.stale = self.stale.minus(before.stale).plus(after.stale);
        self.awaiting_arrival.replace(before.arrival_key(lane), after.arrival_key(lane));
        self.stale_lanes.update(lane, before.needs_erasing, after.needs_erasing);
    }

    /// Writes the changed lanes.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for lane in std::mem::take(&mut self.dirty) {
            let key = keys::lane(queue, u64::from(lane));
            match self.table.get_as_stored(lane) {
                Some(state) => rows.put(key, state.to_bytes()),
                None => rows.delete(key),
            }
        }
    }

    /// Loads the default lane, and what all lanes share.
    pub(crate) fn load_summary(&mut self, summary: LanesSummary) {
        let LanesSummary { watermarks, served, new_lane_start, hash_key, generation } = summary;
        let default = QueueLane::new(LaneName::default(), watermarks, served);
        self.table.start_generation(generation);
        self.table.put(DEFAULT_LANE, &QueueLane { generation, ..default });
        self.new_lane_start = new_lane_start;
        self.hash_key = hash_key;
    }

    /// Loads the row of a lane. Call [`Self::finish_loading`] after all rows.
    pub(crate) fn load(&mut self, lane: u64, state: &QueueLane) -> Result<(), DecodeError> {
        let number = u32::try_from(lane).unwrap_or(u32::MAX);
        let is_new = !self.table.numbers().contains(lane) && !self.exists(&state.name);
        if !is_new || lane > MAX_LANES || lane_of(state.watermarks.next) != number {
            return Err(DecodeError::Invalid("lane"));
        }

        self.table.insert(number, state);
        Ok(())
    }

    /// Loads the ready positions `from..to` of one lane.
    pub(crate) fn load_ready(&mut self, from: u64, to: u64) -> Result<(), DecodeError> {
        self.load_change(from, |lane| {
            let count = to.minus(from);
            let stale = lane.watermarks.floor().clamp(from, to).minus(from);
            lane.stored.increase(count);
            lane.stale.increase(stale);
            lane.visible.increase(count.minus(stale));
        })
    }

    /// Loads the retained positions `from..to` of one lane.
    pub(crate) fn load_retained(&mut self, from: u64, to: u64) -> Result<(), DecodeError> {
        self.load_change(from, |lane| lane.stored.increase(to.minus(from)))
    }

    /// Loads a leased message.
    pub(crate) fn load_leased(&mut self, seq: u64) -> Result<(), DecodeError> {
        self.load_change(seq, |lane| {
            lane.stored.increase(1);
            lane.leased.increase(1);
        })
    }

    /// Loads a parked message.
    pub(crate) fn load_parked(&mut self, seq: u64) -> Result<(), DecodeError> {
        self.load_change(seq, |lane| {
            lane.stored.increase(1);
            if seq < lane.watermarks.purged_below {
                lane.stale.increase(1);
            } else {
                lane.add_parked();
            }
        })
    }

    /// Changes the lane of `seq` while rows are loaded. The sums and indexes are built afterwards.
    fn load_change(
        &mut self,
        seq: u64,
        change: impl FnOnce(&mut QueueLane),
    ) -> Result<(), DecodeError> {
        let lane = lane_of(seq);
        let state = self.table.get_as_stored(lane);
        let mut state = state.ok_or(DecodeError::Invalid("lane of a position"))?;

        change(&mut state);
        self.table.put(lane, &state);
        Ok(())
    }

    /// Builds the sums and indexes, after all rows are loaded. `is_arriving` is whether a migration
    /// is incoming.
    pub(crate) fn finish_loading(&mut self, is_arriving: bool) {
        self.is_arriving = is_arriving;
        let numbers = self.table.numbers().clone();

        for lane in numbers.iter().map(narrow) {
            if let Some(state) = self.table.get_as_stored(lane)
                && state.name.is_deferred
            {
                let is_paused = state.awaits_arrival || self.exists(&state.name.to_regular());
                self.table.put(lane, &QueueLane { is_paused, ..state });
            }

            let Some(state) = self.get(lane) else { continue };
            self.update_indexes(lane, LaneSummary::default(), state.summary(self.generation()));
            self.active.scheduler.load_lane(lane, &state);
        }

        let mut last_tenant = None;
        for lane in numbers.iter().map(narrow) {
            let Some(state) = self.get(lane) else { continue };
            // In a FIFO queue all lanes have one tenant, which need not be added each time.
            let tenant = Some(state.name.tenant_key());
            if tenant != last_tenant {
                last_tenant = tenant;
                self.active.scheduler.load_tenant(self.table.first_of_tenant(lane, &state));
            }
        }
    }

    /// Whether [`Self::pack`] would free memory.
    pub(crate) fn has_unpacked(&self) -> bool {
        self.table.has_unpacked()
    }

    /// Packs the lanes that have changed, see `lane_table`.
    pub(crate) fn pack(&mut self) {
        self.table.pack();
    }
}
