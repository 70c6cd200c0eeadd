//! The limits on messages in flight and on the rate of deliveries, and pauses.
//!
//! A limit has a *subject*: the queue, or one tenant. The tenant of a message without one is its
//! message group, because SQS's `MessageGroupId` names either. A tenant that may not get another
//! message is *throttled*: the scheduler skips it, so it costs the other tenants nothing.

pub(crate) mod windows;

use std::collections::BTreeMap;

use tercet_machine::{Count as _, Rows, TimestampMs};

use crate::limits::max_lanes_per_step;
use crate::model::attributes::Attributes;
use crate::model::controls::Rate;
use crate::model::ids::QueueId;
use crate::model::name_hash::NameHash;
use crate::parts::throttle::windows::{RateWindow, RateWindows};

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

/// The limits of one subject. A count of 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SubjectLimits {
    max_in_flight: u32,
    rate: Rate,
    is_paused: bool,
}

/// How many more deliveries one limit allows.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    remaining: u64,
    limit: ReachedLimit,
}

/// What [`Throttle`] keeps in the row of counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ThrottleSummary {
    #[bilrost(1)]
    set_back_ms: u64,
    #[bilrost(2)]
    outdated_from: Option<NameHash>,
}

/// The limits of one queue, and how far they are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Throttle {
    has_tenant_limits: bool,
    /// The limits of the tenants that are not in `own_limits`.
    tenant_limits: SubjectLimits,
    /// Those of the whole queue, and of [`crate::Attributes::tenants`].
    own_limits: BTreeMap<NameHash, SubjectLimits>,
    /// The number of consumers' leases, by subject. Tenants count only if they have limits.
    in_flight: BTreeMap<NameHash, u64>,
    windows: RateWindows,
    /// The windows from this subject on may still have a former rate of the tenants.
    outdated_from: Option<NameHash>,
}

impl Throttle {
    pub(crate) fn new(queue: QueueId, summary: ThrottleSummary) -> Self {
        Self {
            has_tenant_limits: false,
            tenant_limits: SubjectLimits::default(),
            own_limits: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            windows: RateWindows::new(queue, summary.set_back_ms),
            outdated_from: summary.outdated_from,
        }
    }

    pub(crate) const fn summary(&self) -> ThrottleSummary {
        let set_back_ms = self.windows.set_back_ms();
        ThrottleSummary { set_back_ms, outdated_from: self.outdated_from }
    }

    /// Whether any tenant may be throttled. After its limit was removed, that lasts until a tick
    /// has updated its window.
    pub(crate) const fn may_throttle_tenants(&self) -> bool {
        self.has_tenant_limits || self.outdated_from.is_some()
    }

    pub(crate) const fn has_tenant_limits(&self) -> bool {
        self.has_tenant_limits
    }

    /// The number of rate windows.
    pub(crate) const fn windows(&self) -> u64 {
        self.windows.len()
    }

    /// When [`Self::step`] has work next.
    pub(crate) fn next_due(&self) -> Option<TimestampMs> {
        if self.outdated_from.is_some() {
            return Some(TimestampMs(0));
        }
        self.windows.next_due()
    }

    /// How many more messages a subject may get now.
    pub(crate) fn headroom(&self, subject: NameHash) -> u64 {
        self.tightest_limit(subject).map_or(u64::MAX, |tightest| tightest.remaining)
    }

    /// The limit of a subject that allows no further delivery, if there is one.
    pub(crate) fn reached_limit(&self, subject: NameHash) -> Option<ReachedLimit> {
        let tightest = self.tightest_limit(subject)?;
        if tightest.remaining == 0 { Some(tightest.limit) } else { None }
    }

    /// All subjects that may have reached a limit. Some occur twice.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = NameHash> {
        let counted = self.own_limits.keys().chain(self.in_flight.keys()).copied();
        counted.chain(self.windows.subjects_from(WHOLE_QUEUE))
    }

    /// Takes the limits from the attributes of a queue, and counts its messages in flight anew.
    /// `leased_tenants` has the tenant of each message that is leased to a consumer.
    pub(crate) fn load_limits(
        &mut self,
        attributes: &Attributes,
        hash_key: u64,
        leased_tenants: impl Iterator<Item = NameHash>,
    ) {
        self.has_tenant_limits = attributes.has_tenant_limits();
        self.tenant_limits = SubjectLimits {
            max_in_flight: attributes.tenant_max_in_flight,
            rate: attributes.tenant_max_rate,
            is_paused: false,
        };

        self.own_limits.clear();
        for (name, own) in &attributes.tenants {
            let limits = SubjectLimits {
                max_in_flight: own.max_in_flight.unwrap_or(attributes.tenant_max_in_flight),
                rate: own.max_rate.unwrap_or(attributes.tenant_max_rate),
                is_paused: own.is_paused,
            };
            self.own_limits.insert(NameHash::new(hash_key, name), limits);
        }

        let of_queue = SubjectLimits {
            max_in_flight: attributes.max_in_flight,
            rate: attributes.max_rate,
            is_paused: attributes.is_paused,
        };
        self.own_limits.insert(WHOLE_QUEUE, of_queue);

        self.in_flight.clear();
        for tenant in leased_tenants {
            for subject in self.subjects_of(tenant) {
                self.count_in_flight(subject, 1, true);
            }
        }
    }

    /// As [`Self::load_limits`], for a change. Returns the subjects whose headroom may have
    /// changed. Of the windows it updates a limited number, and [`Self::step`] the rest.
    pub(crate) fn set_limits(
        &mut self,
        attributes: &Attributes,
        hash_key: u64,
        leased_tenants: impl Iterator<Item = NameHash>,
    ) -> Vec<NameHash> {
        let former_rate = self.tenant_limits.rate;
        let mut changed: Vec<NameHash> = self.own_limits.keys().copied().collect();
        changed.extend(self.in_flight.keys());

        self.load_limits(attributes, hash_key, leased_tenants);
        changed.extend(self.own_limits.keys().chain(self.in_flight.keys()));
        for subject in &changed {
            self.update_window_rate(*subject);
        }

        if self.tenant_limits.rate != former_rate {
            self.outdated_from = Some(WHOLE_QUEUE);
            changed.append(&mut self.update_outdated_windows());
        }
        changed
    }

    /// The subjects whose limits apply to a message of `tenant`, which may be the empty name.
    pub(crate) fn subjects_of(&self, tenant: NameHash) -> impl Iterator<Item = NameHash> + use<> {
        let is_limited = self.has_tenant_limits && tenant != WHOLE_QUEUE;
        let limited_tenant = if is_limited { Some(tenant) } else { None };
        limited_tenant.into_iter().chain([WHOLE_QUEUE])
    }

    /// Counts messages as leased to a consumer, or as no longer leased.
    pub(crate) fn count_in_flight(&mut self, subject: NameHash, messages: u64, is_leased: bool) {
        let count = self.in_flight.entry(subject).or_default();
        if is_leased {
            count.increase(messages);
        } else {
            count.decrease(messages);
        }

        if *count == 0 {
            self.in_flight.remove(&subject);
        }
    }

    /// Counts deliveries towards the rate of a subject.
    pub(crate) fn count_deliveries(&mut self, subject: NameHash, count: u64, now: TimestampMs) {
        if self.limits_of(subject).rate.count > 0 {
            self.change_window(subject, |window| (0..count).for_each(|_| window.add_delivery(now)));
        }
    }

    /// Takes back deliveries that were counted at `time`.
    pub(crate) fn refund_deliveries(&mut self, subject: NameHash, count: u32, time: TimestampMs) {
        if self.limits_of(subject).rate.count > 0 {
            self.change_window(subject, |window| window.remove_deliveries(count, time));
        }
    }

    /// Takes back the delivery that was counted last.
    pub(crate) fn refund_latest_delivery(&mut self, subject: NameHash) {
        if self.limits_of(subject).rate.count > 0 {
            self.change_window(subject, RateWindow::remove_latest_delivery);
        }
    }

    /// Removes the slots of a subject that have ended by `now`.
    pub(crate) fn end_slots(&mut self, subject: NameHash, now: TimestampMs) {
        if self.windows() > 0 {
            self.change_window(subject, |window| window.end_slots(now));
        }
    }

    /// Visits a limited number of the windows that are due or outdated. Returns their subjects, or
    /// `None` if nothing was due.
    pub(crate) fn step(&mut self, now: TimestampMs) -> Option<Vec<NameHash>> {
        if self.next_due()? > now {
            return None;
        }

        let mut subjects = self.windows.list_due(now, max_lanes_per_step());
        for subject in &subjects {
            self.end_slots(*subject, now);
        }

        subjects.append(&mut self.update_outdated_windows());
        Some(subjects)
    }

    /// Makes all slots end earlier, because the time was set back.
    pub(crate) const fn set_back(&mut self, by_ms: u64) {
        self.windows.set_back(by_ms);
    }

    /// Removes a limited number of windows, because the queue is migrated or deleted.
    pub(crate) fn take_windows(&mut self) -> Vec<RateWindow> {
        let subjects = self.windows.subjects_from(WHOLE_QUEUE).take(max_lanes_per_step());
        let taken: Vec<RateWindow> =
            subjects.filter_map(|subject| self.windows.get(subject)).collect();
        for window in &taken {
            self.windows.put(RateWindow::new(window.subject(), window.rate()));
        }
        taken
    }

    /// Adds a window that a migration has brought.
    pub(crate) fn add_window(&mut self, migrated: RateWindow) {
        self.change_window(migrated.subject(), |window| window.merge(migrated));
    }

    /// Loads a row.
    pub(crate) fn load_window(&mut self, window: &RateWindow) {
        self.windows.load(window);
    }

    pub(crate) fn write(&mut self, rows: &mut Rows) {
        self.windows.write(rows);
    }

    fn limits_of(&self, subject: NameHash) -> SubjectLimits {
        self.own_limits.get(&subject).copied().unwrap_or(self.tenant_limits)
    }

    /// The limit that allows a subject the fewest further deliveries.
    fn tightest_limit(&self, subject: NameHash) -> Option<Allowance> {
        let limits = self.limits_of(subject);
        if limits.is_paused {
            return Some(Allowance { remaining: 0, limit: ReachedLimit::Paused });
        }

        let by_count = self.in_flight_allowance(subject, limits.max_in_flight);
        let by_rate = self.rate_allowance(subject, limits.rate);
        by_count.into_iter().chain(by_rate).min_by_key(|allowance| allowance.remaining)
    }

    fn in_flight_allowance(&self, subject: NameHash, max_in_flight: u32) -> Option<Allowance> {
        if max_in_flight == 0 {
            return None;
        }

        // The limit may have been lowered below what is in flight.
        let in_flight = self.in_flight.get(&subject).copied().unwrap_or(0);
        let remaining = u64::from(max_in_flight).saturating_sub(in_flight);
        Some(Allowance { remaining, limit: ReachedLimit::InFlight(max_in_flight) })
    }

    /// A window that exists applies its own rate, until a tick has updated it to `rate`.
    fn rate_allowance(&self, subject: NameHash, rate: Rate) -> Option<Allowance> {
        let window = self.window_or_empty(subject, rate);
        if window.rate().count == 0 {
            return None;
        }

        let remaining = u64::from(window.rate().count).saturating_sub(window.count());
        let limit = ReachedLimit::Rate(window.rate(), window.due().unwrap_or_default());
        Some(Allowance { remaining, limit })
    }

    fn window_or_empty(&self, subject: NameHash, rate: Rate) -> RateWindow {
        self.windows.get(subject).unwrap_or_else(|| RateWindow::new(subject, rate))
    }

    /// Changes the window of a subject, and gives it the current rate.
    fn change_window(&mut self, subject: NameHash, change: impl FnOnce(&mut RateWindow)) {
        let rate = self.limits_of(subject).rate;
        let mut window = self.window_or_empty(subject, rate);
        window.set_rate(rate);
        change(&mut window);
        self.windows.put(window);
    }

    fn update_window_rate(&mut self, subject: NameHash) {
        self.change_window(subject, |_| {});
    }

    /// Gives the current rate to a limited number of outdated windows. Returns their subjects.
    fn update_outdated_windows(&mut self) -> Vec<NameHash> {
        let Some(from) = self.outdated_from else { return Vec::new() };

        let mut outdated = self.windows.subjects_from(from);
        let subjects: Vec<NameHash> = outdated.by_ref().take(max_lanes_per_step()).collect();
        self.outdated_from = outdated.next();
        drop(outdated);

        for subject in &subjects {
            self.update_window_rate(*subject);
        }
        subjects
    }
}
