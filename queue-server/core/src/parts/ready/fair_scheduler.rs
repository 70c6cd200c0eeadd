//! Decides which lane of a queue is served next, that is, from which lane a receive takes its next
//! message. Lanes are identified by `u32` numbers.
//!
//! ```text
//!  highest priority ──> tenant served longest ago ──> its lane served longest ago ──> first message
//! ```
//!
//! The *service time* of a lane or tenant is when it was last served. It is a logical time: the
//! value of the queue's delivery counter. A lane or tenant that is new or was just served goes to
//! the back, so each waits for at most one round. Among equal times, the lower lane number is
//! first.
//!
//! A tenant has no state of its own, because in a fair queue most tenants have a single lane. Its
//! service time is in its first lane (see `lane_table`).

use tercet_machine::Count as _;

use crate::collections::packed_map::{PackedSet, narrow};
use crate::limits::MAX_PRIORITY;
use crate::model::name_hash::NameHash;
use crate::parts::ready::lane::{LaneName, QueueLane};
use crate::parts::ready::lane_table::{LaneTable, NumberedLane};

/// The sort key of a tenant in the order of service: the reverse of its priority, its service time,
/// and the number of its next lane.
type TenantKey = [u64; 3];

/// The sort key of a lane with a message group: its priority, the two parts of its tenant's hash,
/// its service time, and its number.
type GroupKey = [u64; 5];

/// The order in which the lanes of a queue are served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FairScheduler {
    /// Tenants with a lane that can be served now, by their [`TenantKey`].
    tenants: PackedSet<3>,
    /// The lanes of message groups that can be served now, by their [`GroupKey`]. A tenant has at
    /// most one other lane, which is its first.
    groups: PackedSet<5>,
    /// The number of lanes that can be served now, over all tenants.
    ready_lanes: u64,
    /// The tenants that are skipped, see `throttle`. Their lanes still count in `ready_lanes`.
    throttled: PackedSet<2>,
}

impl FairScheduler {
    pub(crate) const fn has_ready(&self) -> bool {
        self.tenants.len() > 0
    }

    fn is_throttled(&self, tenant: NameHash) -> bool {
        self.throttled.get(tenant.to_columns()).is_some()
    }

    /// Marks a tenant as throttled. Invariant: no lane was loaded yet.
    pub(crate) fn load_throttled(&mut self, tenant: NameHash) {
        self.throttled.insert(tenant.to_columns(), []);
    }

    /// Forgets all lanes, for a purge.
    pub(crate) fn clear(&mut self) {
        *self = Self { throttled: std::mem::take(&mut self.throttled), ..Self::default() };
    }

    /// Whether a lane is skipped because its message group counts as a throttled tenant. A real
    /// tenant is skipped as a whole, however many lanes it has.
    fn is_throttled_group(&self, name: &LaneName) -> bool {
        name.tenant == NameHash::default() && self.is_throttled(name.group)
    }

    /// The key of a lane in [`Self::groups`], if it belongs there.
    fn group_key(&self, lane: u32, state: &QueueLane) -> Option<GroupKey> {
        if !state.name.has_group() || self.is_throttled_group(&state.name) {
            return None;
        }

        let [priority, high, low] = state.name.tenant_key();
        Some([priority, high, low, state.turn()?, lane.into()])
    }

    /// Takes a tenant out of the order of service, or puts it back at its former place.
    pub(crate) fn set_throttled(
        &mut self,
        table: &LaneTable,
        tenant: NameHash,
        is_throttled: bool,
    ) {
        if self.is_throttled(tenant) == is_throttled {
            return;
        }

        // The keys depend on what is throttled, so the old ones are computed before the change.
        let lanes = lanes_affected_by_throttling(table, tenant);
        let old_keys: Vec<_> = lanes
            .iter()
            .map(|lane| (self.group_key(lane.number, &lane.state), self.tenant_key_of(table, lane)))
            .collect();

        if is_throttled {
            self.throttled.insert(tenant.to_columns(), []);
        } else {
            self.throttled.remove(tenant.to_columns());
        }

        // The key of a tenant depends on `groups`, so those are updated first.
        for (lane, (old_group_key, _)) in lanes.iter().zip(&old_keys) {
            self.groups.replace(*old_group_key, self.group_key(lane.number, &lane.state));
        }
        for (lane, (_, old_tenant_key)) in lanes.iter().zip(old_keys) {
            self.tenants.replace(old_tenant_key, self.tenant_key_of(table, lane));
        }
    }

    /// The next lane, and whether it is the only one that can be served.
    pub(crate) fn next(&self) -> Option<(u32, bool)> {
        self.tenants.first().map(|([.., lane], [])| (narrow(lane), self.ready_lanes == 1))
    }

    /// The lanes that can be served, in the order of service.
    pub(crate) fn in_order(&self, table: &LaneTable) -> impl Iterator<Item = u32> {
        let first_lanes = self.tenants.iter().filter_map(|([.., lane], [])| {
            let lane = narrow(lane);
            Some(table.first_of_tenant(lane, &table.get(lane)?))
        });
        first_lanes.flat_map(|first| self.lanes_in_order(first))
    }

    /// The lanes of a tenant that can be served, in the order of service. `first` is its first
    /// lane.
    fn lanes_in_order(&self, first: NumberedLane) -> impl Iterator<Item = u32> {
        let tenant @ [priority, high, low] = first.state.name.tenant_key();
        let groups = self.groups.iter_from([priority, high, low, 0, 0]);
        let groups = groups.take_while(move |(key, [])| key.starts_with(&tenant));
        let mut groups = groups.map(|([.., served, lane], [])| (served, narrow(lane))).peekable();

        // The lane without a message group is not in `groups`. It is merged in by its service time.
        let mut ungrouped = if first.state.name.has_group() {
            None
        } else {
            first.state.turn().map(|served| (served, first.number))
        };

        std::iter::from_fn(move || {
            let earlier = groups.next_if(|group| ungrouped.is_none_or(|other| *group < other));
            earlier.or_else(|| ungrouped.take()).map(|(_, lane)| lane)
        })
    }

    /// The sort key of the tenant with this first lane. Returns `None` if it is throttled, or has
    /// nothing to deliver.
    fn tenant_key(&self, first: NumberedLane) -> Option<TenantKey> {
        if self.is_throttled(first.state.name.tenant) {
            return None;
        }

        let next = self.lanes_in_order(first).next()?;
        let rank = MAX_PRIORITY.saturating_sub(first.state.name.priority);
        Some([rank.into(), first.state.served.tenant, next.into()])
    }

    /// As [`Self::tenant_key`], given any lane of the tenant.
    fn tenant_key_of(&self, table: &LaneTable, lane: &NumberedLane) -> Option<TenantKey> {
        self.tenant_key(table.first_of_tenant(lane.number, &lane.state))
    }

    /// Moves a lane and its tenant in the order of service. `table` still has the state `before`.
    pub(crate) fn update(
        &mut self,
        table: &LaneTable,
        lane: u32,
        before: &QueueLane,
        after: &QueueLane,
    ) {
        if before.turn() == after.turn() && before.served.tenant == after.served.tenant {
            return;
        }

        let mut first = table.first_of_tenant(lane, before);
        let tenant_before = self.tenant_key(first);

        self.groups.replace(self.group_key(lane, before), self.group_key(lane, after));
        if first.number == lane {
            first.state = *after;
        }
        self.tenants.replace(tenant_before, self.tenant_key(first));

        if before.turn().is_some() {
            self.ready_lanes.decrease(1);
        }
        if after.turn().is_some() {
            self.ready_lanes.increase(1);
        }
    }

    /// Adds a loaded lane. Call [`Self::load_tenant`] for its tenant afterwards.
    pub(crate) fn load_lane(&mut self, lane: u32, state: &QueueLane) {
        self.groups.replace(None, self.group_key(lane, state));
        if state.turn().is_some() {
            self.ready_lanes.increase(1);
        }
    }

    /// Adds the tenant with this first lane, after all its lanes were added.
    pub(crate) fn load_tenant(&mut self, first: NumberedLane) {
        self.tenants.replace(None, self.tenant_key(first));
    }
}

/// The lanes whose keys change if `tenant` is throttled. At each priority, these are the first lane
/// of that tenant, and the regular and the deferred lane of a message group that counts as that
/// tenant.
fn lanes_affected_by_throttling(table: &LaneTable, tenant: NameHash) -> Vec<NumberedLane> {
    let numbers = (0..=MAX_PRIORITY).flat_map(|priority| {
        let name = LaneName { priority, ..LaneName::default() };
        let as_group = LaneName { group: tenant, ..name };
        let first = table.lanes_of_tenant(&LaneName { tenant, ..name }).next();
        [first, table.find(&as_group), table.find(&as_group.to_deferred())]
    });
    numbers
        .flatten()
        .filter_map(|number| Some(NumberedLane { number, state: table.get(number)? }))
        .collect()
}
