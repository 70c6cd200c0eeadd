//! Decides which lane of a queue is served next, that is, from which lane a receive takes its next
//! message. Lanes are identified by `u32` numbers.
//!
//! ```text
//!  highest priority ──> tenant served longest ago ──> its lane served longest ago ──> first message
//! ```
//!
//! The *service time* of a lane or tenant is when it was last served. It is a logical time: the
//! value of the queue's delivery counter. A lane or tenant that is new or was just served goes to
//! the back, so each waits for at most one round. Among equal times, the lower lane number is first.
//!
//! A tenant has no state of its own, because in a fair queue most tenants have a single lane. Its
//! service time is in its first lane (see `lane_table`).

use crate::collections::packed_map::{PackedSet, narrow};
use crate::limits::MAX_PRIORITY;
use crate::order::lane::QueueLane;
use crate::order::lane_table::LaneTable;

/// The sort key of a tenant in the order of service: the reverse of its priority, its service time,
/// and the number of its next lane.
type TenantKey = [u64; 3];

/// The sort key of a lane in the order of service: that of its tenant, the service time of the
/// lane, and the lane's number.
pub(crate) type ServiceKey = (TenantKey, u64, u32);

/// The order in which the lanes of a queue are served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FairScheduler {
    /// Tenants with a lane that can be served now, by their [`TenantKey`].
    tenants: PackedSet<3>,
    /// The lanes of message groups that can be served now, by priority and tenant, service time and
    /// number. A tenant has at most one other lane, which is its first.
    groups: PackedSet<5>,
    /// The number of lanes that can be served now, over all tenants.
    ready_lanes: u64,
}

/// The key of a lane in [`FairScheduler::groups`], if it belongs there.
fn group_key(lane: u32, state: &QueueLane) -> Option<[u64; 5]> {
    let [priority, high, low] = state.name.tenant_key();
    let served = state.turn().filter(|_| state.name.has_group())?;
    Some([priority, high, low, served, lane.into()])
}

impl FairScheduler {
    pub(crate) const fn has_ready(&self) -> bool {
        self.ready_lanes > 0
    }

    /// The next lane, and whether it is the only one that can be served.
    pub(crate) fn next(&self) -> Option<(u32, bool)> {
        self.tenants.first().map(|([.., lane], [])| (narrow(lane), self.ready_lanes == 1))
    }

    /// The lanes that can be served, in the order of service.
    pub(crate) fn in_order(&self, table: &LaneTable) -> impl Iterator<Item = u32> {
        let first_lanes = self.tenants.iter().filter_map(|([.., lane], [])| {
            Some(table.first_of_tenant(narrow(lane), &table.get(narrow(lane))?))
        });
        first_lanes.flat_map(|first| self.lanes_in_order(first))
    }

    /// The sort key of a lane. Returns `None` if the lane has nothing to deliver.
    pub(crate) fn service_key(&self, table: &LaneTable, lane: u32) -> Option<ServiceKey> {
        let state = table.get(lane)?;
        Some((self.tenant_key(table.first_of_tenant(lane, &state))?, state.turn()?, lane))
    }

    /// The lanes of a tenant that can be served, in the order of service. The argument is its first
    /// lane.
    fn lanes_in_order(&self, (first, state): (u32, QueueLane)) -> impl Iterator<Item = u32> {
        let tenant @ [priority, high, low] = state.name.tenant_key();
        let groups = self.groups.iter_from([priority, high, low, 0, 0]);
        let groups = groups.take_while(move |(key, [])| key.starts_with(&tenant));
        let mut groups = groups.map(|([.., served, lane], [])| (served, narrow(lane))).peekable();
        let mut ungrouped =
            state.turn().filter(|_| !state.name.has_group()).map(|served| (served, first));
        std::iter::from_fn(move || {
            let earlier = groups.next_if(|group| ungrouped.is_none_or(|other| *group < other));
            earlier.or_else(|| ungrouped.take()).map(|(_, lane)| lane)
        })
    }

    /// The sort key of the tenant with this first lane. Returns `None` if it has nothing to
    /// deliver.
    fn tenant_key(&self, first: (u32, QueueLane)) -> Option<TenantKey> {
        let rank = MAX_PRIORITY.saturating_sub(first.1.name.priority);
        let next = self.lanes_in_order(first).next()?;
        Some([rank.into(), first.1.served.tenant, next.into()])
    }

    /// Moves a lane and its tenant in the order of service. `table` still has the state `before`.
    pub(crate) fn update(
        &mut self,
        table: &LaneTable,
        lane: u32,
        before: &QueueLane,
        after: &QueueLane,
    ) {
        if (before.turn(), before.served.tenant) == (after.turn(), after.served.tenant) {
            return;
        }
        let first = table.first_of_tenant(lane, before);
        let tenant_before = self.tenant_key(first);
        self.groups.replace(group_key(lane, before), group_key(lane, after));
        let tenant_after = self.tenant_key(if first.0 == lane { (lane, *after) } else { first });
        self.tenants.replace(tenant_before, tenant_after);
        let (removed, added) = (before.turn().is_some(), after.turn().is_some());
        self.ready_lanes =
            self.ready_lanes.saturating_sub(removed.into()).saturating_add(added.into());
    }

    /// Adds a loaded lane. Call [`Self::load_tenant`] for its tenant afterwards.
    pub(crate) fn load_lane(&mut self, lane: u32, state: &QueueLane) {
        self.groups.replace(None, group_key(lane, state));
        self.ready_lanes = self.ready_lanes.saturating_add(state.turn().is_some().into());
    }

    /// Adds the tenant with this first lane, after all its lanes were added.
    pub(crate) fn load_tenant(&mut self, first: (u32, QueueLane)) {
        self.tenants.replace(None, self.tenant_key(first));
    }
}
