//! Enforces the limits of a queue and of its tenants: `throttle` counts, and the scheduler of the
//! lanes leaves out the tenants that have reached a limit.

use tercet_machine::TimestampMs;

use crate::collections::packed_map::narrow;
use crate::limits::{READY_LANES_COUNTED, max_in_flight_per_queue};
use crate::model::name_hash::NameHash;
use crate::model::position::lane_of;
use crate::parts::in_flight::{LeaseRun, Leases};
use crate::parts::ready::lanes::Lanes;
use crate::parts::throttle::WHOLE_QUEUE;
use crate::parts::throttle::windows::RateWindow;
use crate::queue::state::Queue;

impl Queue {
    /// The tenant of a lane, if tenants have limits.
    pub(crate) fn limited_tenant(&self, lane: u32) -> Option<NameHash> {
        if !self.throttle.has_tenant_limits() {
            return None;
        }

        let tenant = self.lanes.get(lane)?.name.tenant_or_group();
        if tenant == WHOLE_QUEUE { None } else { Some(tenant) }
    }

    /// How many more messages may be in flight, whatever the attributes of the queue say.
    pub(crate) fn in_flight_capacity(&self) -> u64 {
        max_in_flight_per_queue().saturating_sub(self.leases.leased_to_consumers())
    }

    /// How many messages the attributes let one receive take now. With limits for tenants it is an
    /// estimate, which is 0 only if there is none.
    pub(crate) fn ready(&self) -> u64 {
        let ready = if self.throttle.may_throttle_tenants() {
            let lanes = self.lanes.in_service_order().take(READY_LANES_COUNTED);
            lanes.map(|lane| self.ready_in(lane)).sum()
        } else {
            self.lanes.ready()
        };
        ready.min(self.throttle.headroom(WHOLE_QUEUE))
    }

    fn ready_in(&self, lane: u32) -> u64 {
        let ready = self.lanes.get(lane).map_or(0, |it| it.ready(self.lanes.has_batches()));
        match self.limited_tenant(lane) {
            Some(tenant) => ready.min(self.throttle.headroom(tenant)),
            None => ready,
        }
    }

    /// How many of `wanted` messages the limits allow from a lane at `now`.
    pub(super) fn allowed(&mut self, lane: u32, wanted: usize, now: TimestampMs) -> usize {
        let mut allowed = wanted;
        for subject in self.subjects_of(lane) {
            self.throttle.end_slots(subject, now);
            self.update_throttled(subject);
            allowed = allowed.min(self.throttle.headroom(subject).try_into().unwrap_or(usize::MAX));
        }
        allowed
    }

    /// Counts deliveries towards the rates.
    pub(super) fn count_deliveries(&mut self, run: LeaseRun, now: TimestampMs) {
        for subject in self.subjects_of(lane_of(run.first.seq)) {
            self.throttle.count_deliveries(subject, run.count, now);
            self.update_throttled(subject);
        }
    }

    /// Takes deliveries that never reached a consumer out of the rates.
    pub(super) fn refund_deliveries(&mut self, run: LeaseRun) {
        let leased_at = run.first.deadline.minus(run.first.length_ms.into());
        for subject in self.subjects_of(lane_of(run.first.seq)) {
            self.throttle.refund_deliveries(subject, narrow(run.count), leased_at);
            self.update_throttled(subject);
        }
    }

    /// As [`Self::refund_deliveries`], for the message at `seq`, whose lease has ended. The time of
    /// its delivery has gone with the lease. But the leader returns a message right after its
    /// receive, so the latest delivery is taken back instead.
    pub(super) fn refund_expired_delivery(&mut self, seq: u64) {
        for subject in self.subjects_of(lane_of(seq)) {
            self.throttle.refund_latest_delivery(subject);
            self.update_throttled(subject);
        }
    }

    /// Counts messages as in flight, or as no longer in flight.
    pub(super) fn count_in_flight(&mut self, run: LeaseRun, is_in_flight: bool) {
        for subject in self.subjects_of(lane_of(run.first.seq)) {
            self.throttle.count_in_flight(subject, run.count, is_in_flight);
            self.update_throttled(subject);
        }
    }

    /// Removes a limited number of windows, because the queue is migrated or deleted.
    pub(super) fn take_windows(&mut self) -> Vec<RateWindow> {
        let taken = self.throttle.take_windows();
        for window in &taken {
            self.update_throttled(window.subject());
        }
        taken
    }

    /// Adds a window that a migration has brought.
    pub(super) fn add_window(&mut self, window: RateWindow) {
        let subject = window.subject();
        self.throttle.add_window(window);
        self.update_throttled(subject);
    }

    /// Updates the state after the limits were set. It visits every lease.
    pub(super) fn apply_limits(&mut self) {
        let in_flight = tenants_in_flight(&self.leases, &self.lanes);
        let changed = self.throttle.set_limits(
            &self.definition.attributes.in_effect(),
            self.lanes.hash_key(),
            in_flight,
        );
        for subject in changed {
            self.update_throttled(subject);
        }
    }

    /// Call this after the leases and windows are loaded, and before the lanes are put in order.
    pub(super) fn load_limits(&mut self) {
        let in_flight = tenants_in_flight(&self.leases, &self.lanes);
        self.throttle.load_limits(
            &self.definition.attributes.in_effect(),
            self.lanes.hash_key(),
            in_flight,
        );

        let tenants = self.throttle.subjects().filter(|subject| *subject != WHOLE_QUEUE);
        self.lanes.load_throttled(tenants.filter(|tenant| self.throttle.headroom(*tenant) == 0));
    }

    fn subjects_of(&self, lane: u32) -> impl Iterator<Item = NameHash> + use<> {
        self.throttle.subjects_of(self.limited_tenant(lane).unwrap_or(WHOLE_QUEUE))
    }

    pub(super) fn update_throttled(&mut self, subject: NameHash) {
        if subject != WHOLE_QUEUE {
            self.lanes.set_throttled(subject, self.throttle.headroom(subject) == 0);
        }
    }
}

/// The tenant of each message that is leased to a consumer.
fn tenants_in_flight(leases: &Leases, lanes: &Lanes) -> impl Iterator<Item = NameHash> {
    let in_flight = leases.iter().filter(|(_, lease)| !lease.is_in_transit);
    in_flight.filter_map(|(_, lease)| Some(lanes.get(lane_of(lease.seq))?.name.tenant_or_group()))
}
