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
use crate::model::name_hash::NameHash;
use crate::parts::ready::lane::{LaneName, QueueLane};
use crate::parts::ready::lane_table::LaneTable;

/// The sort key of a tenant in the order of service: the reverse of its priority, its service time,
/// and the number of its next lane.
type TenantKey = [u64; 3];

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
    /// The tenants that are left out, see `throttle`. Their lanes still count in `ready_lanes`.
    throttled: PackedSet<2>,
}

impl FairScheduler {
    pub(crate) const fn has_ready(&self) -> bool {
        self.tenants.len() > 0
    }

    fn is_throttled(&self, tenant: NameHash) -> bool {
        self.throttled.get(tenant.to_columns()).is_some()
    }

    /// Leaves a tenant out. Invariant: no lane was loaded yet.
    pub(crate) fn load_throttled(&mut self, tenant: NameHash) {
        self.throttled.insert(tenant.to_columns(), []);
    }

    /// Forgets all lanes, for a purge.
    pub(crate) fn clear(&mut self) {
        *self = Self { throttled: std::mem::take(&mut self.throttled), ..Self::default() };
    }

    /// Whether a lane is left out because its message group counts as a throttled tenant. A tenant
    /// of its own is left out as a whole, however many lanes it has.
    fn is_throttled_group(&self, name: &LaneName) -> bool {
        name.tenant == NameHash::default() && self.is_throttled(name.group)
    }

    /// The key of a lane in [`Self::groups`], if it belongs there.
    fn group_key(&self, lane: u32, state: &QueueLane) -> Option<[u64; 5]> {
        let [priority, high, low] = state.name.tenant_key();
        let is_listed = state.name.has_group() && !self.is_throttled_group(&state.name);
        Some([priority, high, low, state.turn().filter(|_| is_listed)?, lane.into()])
    }

    /// Leaves a tenant out of the order of service, or takes it in again at its former place.
    pub(crate) fn set_throttled(
        &mut self,
        table: &LaneTable,
        tenant: NameHash,
        is_throttled: bool,
    ) {
        if self.is_throttled(tenant) == is_throttled {
            return;
        }
        let lanes = (0..=MAX_PRIORITY).flat_map(|priority| {
            let name = LaneName { priority, ..LaneName::default() };
            let as_group = LaneName { group: tenant, ..name };
            let first = table.lanes_of_tenant(&LaneName { tenant, ..name }).next();
            [first, table.find(&as_group), table.find(&as_group.to_deferred())]
        });
        let lanes: Vec<_> = lanes.flatten().filter_map(|it| Some((it, table.get(it)?))).collect();
        let keys_of = |scheduler: &Self, (lane, state): &(u32, QueueLane)| {
            let first = table.first_of_tenant(*lane, state);
            (scheduler.group_key(*lane, state), scheduler.tenant_key(first))
        };
        let before: Vec<_> = lanes.iter().map(|lane| keys_of(self, lane)).collect();
        match is_throttled {
            true => self.throttled.insert(tenant.to_columns(), []),
            false => self.throttled.remove(tenant.to_columns()),
        }
        for ((lane, state), (group_key, _)) in lanes.iter().zip(&before) {
            self.groups.replace(*group_key, self.group_key(*lane, state));
        }
        for (lane, (_, tenant_key)) in lanes.iter().zip(before) {
            self.tenants.replace(tenant_key, keys_of(self, lane).1);
        }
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
        let is_served = !self.is_throttled(first.1.name.tenant);
        let next = self.lanes_in_order(first).next().filter(|_| is_served)?;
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
        self.groups.replace(self.group_key(lane, before), self.group_key(lane, after));
        let tenant_after = self.tenant_key(if first.0 == lane { (lane, *after) } else { first });
        self.tenants.replace(tenant_before, tenant_after);
        let (removed, added) = (before.turn().is_some(), after.turn().is_some());
        self.ready_lanes =
            self.ready_lanes.saturating_sub(removed.into()).saturating_add(added.into());
    }

    /// Adds a loaded lane. Call [`Self::load_tenant`] for its tenant afterwards.
    pub(crate) fn load_lane(&mut self, lane: u32, state: &QueueLane) {
        self.groups.replace(None, self.group_key(lane, state));
        self.ready_lanes = self.ready_lanes.saturating_add(state.turn().is_some().into());
    }

    /// Adds the tenant with this first lane, after all its lanes were added.
    pub(crate) fn load_tenant(&mut self, first: (u32, QueueLane)) {
        self.tenants.replace(None, self.tenant_key(first));
    }
}
