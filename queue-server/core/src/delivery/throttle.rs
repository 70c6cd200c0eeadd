//! Enforces the limits on messages in flight and on the rate of deliveries, and pauses.
//!
//! A limit has a *subject*: the queue, or one tenant. The tenant of a message without one is its
//! message group, because SQS's `MessageGroupId` names either. A tenant that may not get another
//! message is *throttled*: the scheduler leaves it out, so it costs the other tenants nothing.
//!
//! A rate is a sliding window, and not a token bucket, which would allow twice the count within one
//! period. Deliveries that are close in time share a *slot*, which counts until one period after
//! the last of them. Slots end in commands, so what is throttled does not depend on a clock.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Count as _, Layout, Rows, Tagged, TimestampMs};

use crate::limits::{RATE_SLOTS, READY_LANES_COUNTED, max_lanes_per_step};
use crate::model::controls::{Rate, TenantLimits};
use crate::model::ids::QueueId;
use crate::order::lane::NameHash;
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::storage::keys;
use crate::timers::due_work::WorkOutcome;

/// The subject that stands for the whole queue: the hash of the empty name.
pub(crate) const WHOLE_QUEUE: NameHash = NameHash { high: 0, low: 0 };

/// The limit that allows no further delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReachedLimit {
    /// A pause.
    Paused,
    /// This many messages are in flight.
    InFlight(u32),
    /// This rate is used up until this time.
    Rate(Rate, TimestampMs),
}

/// Deliveries from the time `first` to the time `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct Slot {
    first: TimestampMs,
    last: TimestampMs,
    count: u32,
}

/// The recent deliveries of one subject, oldest first. It has a row.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct RateWindow {
    subject: NameHash,
    slots: Vec<Slot>,
    /// The time under which it is in [`Throttle::by_due`].
    #[bilrost(ignore)]
    due: TimestampMs,
}

impl Tagged for RateWindow {}

impl Default for RateWindow {
    fn default() -> Self {
        Self { subject: WHOLE_QUEUE, slots: Vec::new(), due: TimestampMs(0) }
    }
}

impl RateWindow {
    fn count(&self) -> u64 {
        self.slots.iter().map(|slot| u64::from(slot.count)).sum()
    }

    /// When a tick has to visit it: to allow deliveries again if it is full, else to remove it.
    fn next_due(&self, rate: Rate) -> TimestampMs {
        let is_full = rate.count > 0 && self.count() >= rate.count.into();
        let slot = if is_full { self.slots.first() } else { self.slots.last() };
        slot.map_or(TimestampMs(0), |slot| slot.last.plus(rate.period_ms()))
    }
}

/// What a queue needs for its limits. It is empty in a queue without them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Throttle {
    has_tenant_limits: bool,
    /// [`crate::Attributes::tenants`] by hash.
    overrides: BTreeMap<NameHash, TenantLimits>,
    /// The leases that consumers hold, by tenant. Empty unless `has_tenant_limits`.
    in_flight: BTreeMap<NameHash, u64>,
    windows: BTreeMap<NameHash, RateWindow>,
    by_due: BTreeSet<(TimestampMs, NameHash)>,
    /// The windows for which the row has to be written or deleted.
    dirty: BTreeSet<NameHash>,
}

impl Throttle {
    /// The number of rate windows.
    pub(crate) fn windows(&self) -> u64 {
        self.windows.len() as u64
    }

    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Loads a row. Call [`Queue::apply_limits`] after all rows.
    pub(crate) fn load(&mut self, window: RateWindow) {
        self.windows.insert(window.subject, window);
    }

    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for subject in std::mem::take(&mut self.dirty) {
            let key = keys::rate_window(queue, subject);
            match self.windows.get(&subject) {
                Some(window) => rows.put(key, window.to_bytes()),
                None => rows.delete(key),
            }
        }
    }
}

impl Queue {
    /// The limit on messages in flight, the rate and the pause of a subject.
    fn limits_of(&self, subject: NameHash) -> (u32, Rate, bool) {
        let attributes = &self.definition.attributes;
        if subject == WHOLE_QUEUE {
            return (attributes.max_in_flight, attributes.max_rate, attributes.is_paused);
        }
        let own = self.throttle.overrides.get(&subject).copied().unwrap_or_default();
        (
            own.max_in_flight.unwrap_or(attributes.tenant_max_in_flight),
            own.max_rate.unwrap_or(attributes.tenant_max_rate),
            own.is_paused,
        )
    }

    /// How many more messages a subject may get now, and its tightest limit.
    fn headroom(&self, subject: NameHash) -> (u64, Option<ReachedLimit>) {
        let (max_in_flight, rate, is_paused) = self.limits_of(subject);
        let by_count = (max_in_flight > 0).then(|| {
            let in_flight = match subject {
                WHOLE_QUEUE => self.leases.held_by_consumers(),
                tenant => self.throttle.in_flight.get(&tenant).copied().unwrap_or(0),
            };
            let room = u64::from(max_in_flight).saturating_sub(in_flight);
            (room, Some(ReachedLimit::InFlight(max_in_flight)))
        });
        let by_rate = (rate.count > 0).then(|| {
            let window = self.throttle.windows.get(&subject);
            let (used, due) = window.map_or((0, TimestampMs(0)), |it| (it.count(), it.due));
            (u64::from(rate.count).saturating_sub(used), Some(ReachedLimit::Rate(rate, due)))
        });
        let by_pause = is_paused.then_some((0, Some(ReachedLimit::Paused)));
        let tightest = [by_pause, by_count, by_rate].into_iter().flatten().min_by_key(|it| it.0);
        tightest.unwrap_or((u64::MAX, None))
    }

    /// The limit of a subject that allows no further delivery, if there is one.
    pub(crate) fn reached_limit(&self, subject: NameHash) -> Option<ReachedLimit> {
        let (room, limit) = self.headroom(subject);
        limit.filter(|_| room == 0)
    }

    /// The tenant of a lane, if tenants have limits.
    pub(crate) fn limited_tenant(&self, lane: u32) -> Option<NameHash> {
        let lane = self.throttle.has_tenant_limits.then(|| self.lanes.get(lane)).flatten()?;
        Some(lane.name.tenant_or_group()).filter(|tenant| *tenant != WHOLE_QUEUE)
    }

    /// How many messages one receive could take now. With limits for tenants it is an estimate,
    /// which is 0 only if there is none.
    pub(crate) fn ready(&self) -> u64 {
        let of_lane = |lane: u32| {
            let ready = self.lanes.get(lane).map_or(0, |it| it.ready(self.lanes.has_batches()));
            self.limited_tenant(lane).map_or(ready, |tenant| ready.min(self.headroom(tenant).0))
        };
        let ready = match self.throttle.has_tenant_limits {
            true => self.lanes.in_service_order().take(READY_LANES_COUNTED).map(of_lane).sum(),
            false => self.lanes.ready(),
        };
        ready.min(self.headroom(WHOLE_QUEUE).0)
    }

    /// How many of `wanted` messages the limits allow from a lane at `now`.
    pub(crate) fn allowed(&mut self, lane: u32, wanted: usize, now: TimestampMs) -> usize {
        let mut allowed = wanted;
        for subject in self.limited_tenant(lane).into_iter().chain([WHOLE_QUEUE]) {
            self.end_slots(subject, now);
            allowed = allowed.min(self.headroom(subject).0.try_into().unwrap_or(usize::MAX));
        }
        allowed
    }

    /// Counts a delivery of the message at `seq` towards the rates.
    pub(crate) fn count_delivery(&mut self, seq: u64, now: TimestampMs) {
        for subject in self.limited_tenant(lane_of(seq)).into_iter().chain([WHOLE_QUEUE]) {
            let (_, rate @ Rate { count: 1.., .. }, _) = self.limits_of(subject) else { continue };
            self.change_window(subject, |slots| {
                // A shorter period would otherwise add slots to those of the former one.
                let is_last = slots.len() as u64 > RATE_SLOTS;
                let is_open = |slot: &&mut Slot| {
                    is_last || now < slot.first.plus(rate.period_ms().div_ceil(RATE_SLOTS))
                };
                match slots.last_mut().filter(is_open) {
                    Some(slot) => {
                        slot.last = slot.last.max(now);
                        slot.count = slot.count.saturating_add(1);
                    }
                    None => slots.push(Slot { first: now, last: now, count: 1 }),
                }
            });
        }
    }

    /// Counts the message at `seq` as held by a consumer, or as no longer held.
    pub(crate) fn count_in_flight(&mut self, seq: u64, is_held: bool) {
        let Some(tenant) = self.limited_tenant(lane_of(seq)) else { return };
        let count = self.throttle.in_flight.entry(tenant).or_default();
        if is_held {
            *count = count.saturating_add(1);
        } else {
            count.decrease(1);
        }
        if *count == 0 {
            self.throttle.in_flight.remove(&tenant);
        }
        self.update_throttled(tenant);
    }

    fn update_throttled(&mut self, subject: NameHash) {
        if subject != WHOLE_QUEUE {
            self.lanes.set_throttled(subject, self.headroom(subject).0 == 0);
        }
    }

    fn change_window(&mut self, subject: NameHash, change: impl FnOnce(&mut Vec<Slot>)) {
        let (_, rate, _) = self.limits_of(subject);
        let Throttle { windows, by_due, dirty, .. } = &mut self.throttle;
        let window = windows.entry(subject).or_insert(RateWindow { subject, ..Default::default() });
        by_due.remove(&(window.due, subject));
        change(&mut window.slots);
        window.due = window.next_due(rate);
        if window.slots.is_empty() {
            windows.remove(&subject);
        } else {
            by_due.insert((window.due, subject));
        }
        dirty.insert(subject);
        self.update_throttled(subject);
    }

    /// Removes the slots of a subject that have ended by `now`.
    fn end_slots(&mut self, subject: NameHash, now: TimestampMs) {
        let Some(window) = self.throttle.windows.get(&subject) else { return };
        let period_ms = self.limits_of(subject).1.period_ms();
        let lasts = |slot: &Slot| now < slot.last.plus(period_ms);
        if !window.slots.iter().all(lasts) {
            self.change_window(subject, |slots| slots.retain(lasts));
        }
    }

    /// Visits a limited number of the windows that are due.
    pub(crate) fn end_due_slots(&mut self, now: TimestampMs) -> WorkOutcome {
        let due = self.throttle.by_due.iter().take_while(|(due, _)| *due <= now);
        let due: Vec<NameHash> = due.take(max_lanes_per_step()).map(|(_, it)| *it).collect();
        due.iter().for_each(|subject| self.end_slots(*subject, now));
        if due.is_empty() { WorkOutcome::NotDue } else { WorkOutcome::Readied(self.id) }
    }

    pub(crate) fn set_rate_windows_back(&mut self, set_back_ms: u64) {
        for subject in self.throttle.windows.keys().copied().collect::<Vec<_>>() {
            self.change_window(subject, |slots| {
                for slot in slots {
                    slot.first.0 = slot.first.0.saturating_sub(set_back_ms);
                    slot.last.0 = slot.last.0.saturating_sub(set_back_ms);
                }
            });
        }
    }

    /// Removes up to `count` windows, because the queue is migrated or deleted.
    pub(crate) fn take_windows(&mut self, count: usize) -> Vec<RateWindow> {
        let taken: Vec<RateWindow> = self.throttle.windows.values().take(count).cloned().collect();
        taken.iter().for_each(|window| self.change_window(window.subject, Vec::clear));
        taken
    }

    /// Adds a window that a migration has brought.
    pub(crate) fn add_window(&mut self, window: RateWindow) {
        self.change_window(window.subject, |slots| *slots = window.slots);
    }

    /// Updates the state after the limits were set or loaded. It visits every lease and window.
    pub(crate) fn apply_limits(&mut self) {
        let attributes = &self.definition.attributes;
        let by_hash = |(name, limits): (&String, &TenantLimits)| {
            (NameHash::new(self.lanes.hash_key, name), *limits)
        };
        self.throttle.overrides = attributes.tenants.iter().map(by_hash).collect();
        self.throttle.has_tenant_limits = attributes.has_tenant_limits();
        let mut in_flight: BTreeMap<NameHash, u64> = BTreeMap::new();
        let held = self.leases.iter().filter(|(_, lease)| !lease.is_parked);
        for tenant in held.filter_map(|(_, lease)| self.limited_tenant(lane_of(lease.seq))) {
            let count = in_flight.entry(tenant).or_default();
            *count = count.saturating_add(1);
        }
        self.throttle.in_flight = in_flight;
        let mut windows = std::mem::take(&mut self.throttle.windows);
        for window in windows.values_mut() {
            window.due = window.next_due(self.limits_of(window.subject).1);
        }
        self.throttle.by_due = windows.values().map(|it| (it.due, it.subject)).collect();
        self.throttle.windows = windows;
        let Throttle { overrides, in_flight, windows, .. } = &self.throttle;
        let tenants = overrides.keys().chain(in_flight.keys()).chain(windows.keys());
        let tenants: BTreeSet<NameHash> = tenants.chain(self.lanes.throttled()).copied().collect();
        tenants.into_iter().for_each(|tenant| self.update_throttled(tenant));
    }
}
