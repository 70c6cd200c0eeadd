//! Decides which lane of a queue is served next, that is, from which lane a receive takes its next
//! message. A *lane* is the ordered list of the messages that have the same priority, tenant and
//! message group (see `lanes`). Lanes are identified by `u32` numbers.
//!
//! ```text
//!  highest priority ──> tenant served longest ago ──> its lane served longest ago ──> first message
//! ```
//!
//! The *service time* of a lane or tenant is when it was last served. It is a logical time: the
//! value of the queue's delivery counter. A lane or tenant that is new or was just served goes to
//! the back, so each waits for at most one round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::lane::{LaneName, ServiceTime};
use crate::limits::MAX_PRIORITY;

/// The lanes of one tenant with one priority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TenantLanes {
    served: u64,
    lanes: BTreeSet<u32>,
    /// Lanes that can be served now, by when they were last served.
    ready: BTreeSet<(u64, u32)>,
}

/// The reverse of a priority: 0 is served first.
type Rank = u8;

/// The sort key of a lane in the order of service: its rank, the service time of its tenant, the
/// tenant's name, the service time of the lane, and the lane's number.
pub(crate) type ServiceKey = (Rank, u64, Arc<str>, u64, u32);

/// The order in which the lanes of a queue are served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FairScheduler {
    /// Boxed to save memory: a `BTreeMap` allocates room for eleven values at once, and most queues
    /// have one tenant.
    tenants: BTreeMap<(Rank, Arc<str>), Box<TenantLanes>>,
    /// Tenants with a lane that can be served now, in the order of service.
    ready: BTreeSet<(Rank, u64, Arc<str>)>,
    /// The number of lanes that can be served now, over all tenants.
    ready_lanes: u64,
}

fn rank(name: &LaneName) -> Rank {
    MAX_PRIORITY.saturating_sub(name.priority)
}

impl FairScheduler {
    pub(crate) const fn has_ready(&self) -> bool {
        self.ready_lanes > 0
    }

    /// The next lane, and whether it is the only one that can be served.
    pub(crate) fn next(&self) -> Option<(u32, bool)> {
        let (rank, _, tenant) = self.ready.first()?;
        let tenant = self.tenants.get(&(*rank, Arc::clone(tenant)))?;
        tenant.ready.first().map(|(_, lane)| (*lane, self.ready_lanes == 1))
    }

    /// The lanes that can be served, in the order of service.
    pub(crate) fn in_order(&self) -> impl Iterator<Item = u32> {
        let tenants = self
            .ready
            .iter()
            .filter_map(|(rank, _, tenant)| self.tenants.get(&(*rank, Arc::clone(tenant))));
        tenants.flat_map(|tenant| tenant.ready.iter().map(|(_, lane)| *lane))
    }

    /// The sort key of a lane that was last served at `served`.
    pub(crate) fn service_key(
        &self,
        lane: u32,
        name: &LaneName,
        served: u64,
    ) -> Option<ServiceKey> {
        let key = (rank(name), Arc::clone(&name.tenant));
        let tenant_served = self.tenants.get(&key)?.served;
        Some((key.0, tenant_served, key.1, served, lane))
    }

    /// The service time of a lane that is created at `now`.
    pub(crate) fn initial_service_time(&self, name: &LaneName, now: u64) -> ServiceTime {
        let has_tenant = self.tenants.contains_key(&(rank(name), Arc::clone(&name.tenant)));
        ServiceTime { lane: now, tenant: if has_tenant { 0 } else { now } }
    }

    /// Adds a lane that is not ready.
    pub(crate) fn insert(&mut self, lane: u32, name: &LaneName, served: ServiceTime) {
        self.change(name, |tenant| {
            tenant.lanes.insert(lane);
            tenant.served = tenant.served.max(served.tenant);
        });
    }

    /// Removes a lane that is not ready. A tenant has no row, so its service time is stored in the
    /// row of one of its lanes. If that was the removed lane, returns another lane of the tenant
    /// together with the time, and the caller stores the time in that lane.
    pub(crate) fn remove(
        &mut self,
        lane: u32,
        name: &LaneName,
        served: ServiceTime,
    ) -> Option<(u32, u64)> {
        let key = (rank(name), Arc::clone(&name.tenant));
        let tenant = self.tenants.get_mut(&key)?;
        tenant.lanes.remove(&lane);
        let successor = tenant.lanes.first().map(|successor| (*successor, tenant.served));
        if successor.is_none() {
            self.tenants.remove(&key);
        }
        successor.filter(|(_, tenant_served)| served.tenant == *tenant_served)
    }

    /// Moves a lane in the order of service. `before` and `after` are its old and new service time,
    /// or `None` while it has nothing to deliver.
    pub(crate) fn update(
        &mut self,
        lane: u32,
        name: &LaneName,
        before: Option<u64>,
        after: Option<u64>,
    ) {
        self.change(name, |tenant| {
            before.map(|served| tenant.ready.remove(&(served, lane)));
            after.map(|served| tenant.ready.insert((served, lane)));
        });
        let (removed, added) = (u64::from(before.is_some()), u64::from(after.is_some()));
        self.ready_lanes = self.ready_lanes.saturating_sub(removed).saturating_add(added);
    }

    /// Records that a lane of the tenant was served at `now`.
    pub(crate) fn set_served(&mut self, name: &LaneName, now: u64) {
        self.change(name, |tenant| tenant.served = now);
    }

    /// Changes the tenant of the lane `name`, and updates its place among the ready tenants.
    fn change(&mut self, name: &LaneName, change: impl FnOnce(&mut TenantLanes)) {
        let rank = rank(name);
        let tenant = self.tenants.entry((rank, Arc::clone(&name.tenant))).or_default();
        let served_if_ready =
            |tenant: &TenantLanes| (!tenant.ready.is_empty()).then_some(tenant.served);
        let before = served_if_ready(tenant);
        change(tenant);
        let after = served_if_ready(tenant);
        if before != after {
            before.map(|served| self.ready.remove(&(rank, served, Arc::clone(&name.tenant))));
            after.map(|served| self.ready.insert((rank, served, Arc::clone(&name.tenant))));
        }
    }
}
