//! The lanes of a queue by number and by name, packed to a few dozen bytes each.
//!
//! A lane that has changed is likely to change again. So it stays unpacked until there are too many
//! such lanes, or until its queue is no longer among the busy ones, see `busy_queues`.
//!
//! A purge does not visit the lanes. It starts a new *generation*, and a lane of an earlier
//! generation is purged whenever it is read. That gives the same result at any later time, because
//! a lane moves to the current generation with its next change.

use std::collections::BTreeMap;

use tercet_machine::{Count as _, TimestampMs};

use crate::collections::packed_map::{PackedMap, narrow};
use crate::collections::range_set::RangeSet;
use crate::model::name_hash::NameHash;
use crate::model::position::{OldestMessage, lane_start};
use crate::parts::ready::lane::{LaneName, QueueLane, ServiceTime, Watermarks};

const NAME_COLUMNS: usize = 6;
const LANE_COLUMNS: usize = 23;
/// When this many lanes are unpacked, all are packed. They take about 1 MiB.
const MAX_UNPACKED_LANES: usize = 4_096;

/// The state of a lane, with its number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberedLane {
    pub(crate) number: u32,
    pub(crate) state: QueueLane,
}

/// The state of each lane of one queue. Tables are equal whichever lanes are unpacked.
#[derive(Clone, Debug, Default)]
pub(crate) struct LaneTable {
    lanes: PackedMap<1, LANE_COLUMNS>,
    /// Newer than `lanes`.
    unpacked: BTreeMap<u32, Box<QueueLane>>,
    /// Lane numbers by name. The lanes of a tenant are neighbours.
    by_name: PackedMap<NAME_COLUMNS, 1>,
    numbers: RangeSet,
    /// [`QueueLane::max_batch`] of the lanes in which it is not 0. Each of them has a lease.
    max_batches: BTreeMap<u32, u64>,
    generation: u32,
}

impl PartialEq for LaneTable {
    fn eq(&self, other: &Self) -> bool {
        let mut lanes = self.by_name.iter().map(|(_, [lane])| narrow(lane));
        self.by_name == other.by_name
            && self.numbers == other.numbers
            && self.max_batches == other.max_batches
            && self.generation == other.generation
            && lanes.all(|lane| self.get_as_stored(lane) == other.get_as_stored(lane))
    }
}

impl Eq for LaneTable {}

impl LaneTable {
    pub(crate) const fn generation(&self) -> u32 {
        self.generation
    }

    /// Starts a generation, which purges all lanes of earlier ones.
    pub(crate) fn start_generation(&mut self, generation: u32) {
        self.generation = generation;
        self.max_batches.clear();
    }

    /// The numbers of all lanes.
    pub(crate) const fn numbers(&self) -> &RangeSet {
        &self.numbers
    }

    pub(crate) fn find(&self, name: &LaneName) -> Option<u32> {
        self.by_name.get(name_columns(name)).map(|[lane]| narrow(lane))
    }

    pub(crate) fn get(&self, lane: u32) -> Option<QueueLane> {
        let mut state = self.get_as_stored(lane)?;
        if state.generation != self.generation {
            state.purge();
        }
        state.max_batch = self.max_batches.get(&lane).copied().unwrap_or(0);
        Some(state)
    }

    /// A lane as it was last changed, without the effect of later purges.
    pub(crate) fn get_as_stored(&self, lane: u32) -> Option<QueueLane> {
        if let Some(state) = self.unpacked.get(&lane) {
            return Some(**state);
        }
        self.lanes.get([lane.into()]).map(|columns| from_columns(lane, columns))
    }

    /// The lanes with the priority and the tenant of `name`. The first of them stores the service
    /// time of the tenant. If one has no message group, that is the first.
    pub(crate) fn lanes_of_tenant(&self, name: &LaneName) -> impl Iterator<Item = u32> + use<'_> {
        let tenant @ [priority, high, low] = name.tenant_key();
        let lanes = self.by_name.iter_from([priority, high, low, 0, 0, 0]);
        lanes.take_while(move |(name, _)| name.starts_with(&tenant)).map(|(_, [lane])| narrow(lane))
    }

    /// The first of [`Self::lanes_of_tenant`], for the tenant of `lane`, whose state is `state`.
    pub(crate) fn first_of_tenant(&self, lane: u32, state: &QueueLane) -> NumberedLane {
        // A lane without a message group is the first itself.
        if state.name.has_group()
            && let Some(first) = self.lanes_of_tenant(&state.name).next()
            && let Some(first_state) = self.get(first)
        {
            return NumberedLane { number: first, state: first_state };
        }
        NumberedLane { number: lane, state: *state }
    }

    /// Adds a lane. Invariant: its number and its name are not in use.
    pub(crate) fn insert(&mut self, lane: u32, state: &QueueLane) {
        self.numbers.update(lane, false, true);
        self.by_name.insert(name_columns(&state.name), [lane.into()]);
        self.put(lane, state);
    }

    /// Replaces the state of a lane. Invariant: its name stays.
    pub(crate) fn put(&mut self, lane: u32, state: &QueueLane) {
        if self.unpacked.len() >= MAX_UNPACKED_LANES {
            self.pack();
        }

        let stored = QueueLane { max_batch: 0, ..*state };
        let unpacked = self.unpacked.entry(lane);
        unpacked.and_modify(|old| **old = stored).or_insert_with(|| Box::new(stored));

        match state.max_batch {
            0 => self.max_batches.remove(&lane),
            max_batch => self.max_batches.insert(lane, max_batch),
        };
    }

    /// Whether any lane but the default one may be unpacked.
    pub(crate) fn has_unpacked(&self) -> bool {
        self.unpacked.len() > 1
    }

    /// Packs the changed lanes.
    pub(crate) fn pack(&mut self) {
        for (lane, state) in std::mem::take(&mut self.unpacked) {
            self.lanes.insert([lane.into()], to_columns(lane, &state));
        }
    }

    pub(crate) fn remove(&mut self, lane: u32, name: &LaneName) {
        self.numbers.update(lane, true, false);
        self.by_name.remove(name_columns(name));
        self.lanes.remove([lane.into()]);
        self.unpacked.remove(&lane);
        self.max_batches.remove(&lane);
    }
}

fn name_columns(name: &LaneName) -> [u64; NAME_COLUMNS] {
    let [priority, tenant_high, tenant_low] = name.tenant_key();
    let NameHash { high, low } = name.group;
    [priority, tenant_high, tenant_low, high.into(), low, name.is_deferred.into()]
}

/// Converts a position up to `next` to its distance from the position after `next`, which is a
/// small number, or back. 0 means no position, and stays 0.
const fn mirror(number: u64, next: u64) -> u64 {
    if number == 0 { 0 } else { next.wrapping_add(1).wrapping_sub(number) }
}

fn to_columns(lane: u32, state: &QueueLane) -> [u64; LANE_COLUMNS] {
    let [priority, tenant_high, tenant_low, group_high, group_low, is_deferred] =
        name_columns(&state.name);
    let Watermarks { next, purged_below, expired_below, oldest } = state.watermarks;

    [
        priority,
        tenant_high,
        tenant_low,
        group_high,
        group_low,
        is_deferred,
        next.minus(lane_start(lane)),
        mirror(purged_below, next),
        mirror(expired_below, next),
        oldest.map_or(0, |oldest| mirror(oldest.seq, next)),
        oldest.map_or(0, |oldest| oldest.enqueued.0),
        state.served.lane,
        state.served.tenant,
        state.reserved,
        state.last_due.0,
        state.generation.into(),
        state.awaits_arrival.into(),
        state.stored,
        state.visible,
        state.stale,
        state.leased,
        state.parked,
        state.is_paused.into(),
    ]
}

fn from_columns(lane: u32, columns: [u64; LANE_COLUMNS]) -> QueueLane {
    let [priority, tenant_high, tenant_low, group_high, group_low, is_deferred, rest @ ..] =
        columns;
    let [next, purged_below, expired_below, oldest, enqueued, rest @ ..] = rest;
    let [served, tenant_served, reserved, last_due, generation, awaits_arrival, rest @ ..] = rest;
    let [stored, visible, stale, leased, parked, is_paused] = rest;

    let next = lane_start(lane).plus(next);
    let oldest = match mirror(oldest, next) {
        0 => None,
        seq => Some(OldestMessage { seq, enqueued: TimestampMs(enqueued) }),
    };

    QueueLane {
        name: LaneName {
            priority: narrow(priority),
            tenant: NameHash { high: narrow(tenant_high), low: tenant_low },
            group: NameHash { high: narrow(group_high), low: group_low },
            is_deferred: is_deferred != 0,
        },
        watermarks: Watermarks {
            next,
            purged_below: mirror(purged_below, next),
            expired_below: mirror(expired_below, next),
            oldest,
        },
        served: ServiceTime { lane: served, tenant: tenant_served },
        reserved,
        last_due: TimestampMs(last_due),
        generation: narrow(generation),
        awaits_arrival: awaits_arrival != 0,
        stored,
        visible,
        stale,
        leased,
        parked,
        is_paused: is_paused != 0,
        max_batch: 0,
    }
}
