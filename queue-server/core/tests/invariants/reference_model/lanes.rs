//! Lanes of the reference model: messages with the same priority, tenant and message group, and
//! which lane is next.

use std::collections::{BTreeMap, BTreeSet};

use tercet_queue_core::limits::LANE_NUMBER_BITS;

/// What the messages of a lane have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneKey {
    pub(crate) priority: u8,
    pub(crate) tenant: String,
    /// The message group, or empty if the messages have none.
    pub(crate) group: String,
}

/// The default lane.
pub(crate) fn default_lane() -> LaneKey {
    LaneKey { priority: 4, tenant: String::new(), group: String::new() }
}

#[derive(Clone, Debug)]
struct Lane {
    number: u64,
    last_position: u64,
    /// The value of the delivery counter when the lane was created or last served.
    turn: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Lanes {
    lanes: BTreeMap<LaneKey, Lane>,
    /// The turn of each tenant, by priority and name.
    tenants: BTreeMap<(u8, String), u64>,
    /// The largest position of all removed lanes.
    last_removed_position: u64,
}

impl Lanes {
    pub(crate) fn new() -> Self {
        Self {
            lanes: BTreeMap::from([(
                default_lane(),
                Lane { number: 0, last_position: 0, turn: 0 },
            )]),
            tenants: BTreeMap::from([((4, String::new()), 0)]),
            last_removed_position: 0,
        }
    }

    /// Creates a lane unless it exists. It is served after all others.
    pub(crate) fn open(&mut self, lane_key: &LaneKey, turn: u64) {
        self.tenants.entry((lane_key.priority, lane_key.tenant.clone())).or_insert(turn);
        if !self.lanes.contains_key(lane_key) {
            let number =
                (1..).find(|number| self.lanes.values().all(|lane| lane.number != *number));
            let number = number.expect("numbers are not exhausted");
            self.lanes.insert(
                lane_key.clone(),
                Lane { number, last_position: self.last_removed_position, turn },
            );
        }
    }

    /// Removes all lanes except the default one and those in use.
    pub(crate) fn close_unused(&mut self, used: &BTreeSet<LaneKey>) {
        let is_kept = |lane_key: &LaneKey| *lane_key == default_lane() || used.contains(lane_key);
        for lane in
            self.lanes.iter().filter(|(lane_key, _)| !is_kept(lane_key)).map(|(_, lane)| lane)
        {
            self.last_removed_position = self.last_removed_position.max(lane.last_position);
        }
        self.lanes.retain(|lane_key, _| is_kept(lane_key));
        self.tenants.retain(|tenant, _| {
            self.lanes
                .keys()
                .any(|lane_key| (lane_key.priority, lane_key.tenant.clone()) == *tenant)
        });
    }

    /// The next position of a lane.
    pub(crate) fn next_seq(&mut self, lane_key: &LaneKey) -> u64 {
        let lane = self.lanes.get_mut(lane_key).expect("it was opened");
        lane.last_position += 1;
        lane.number << LANE_NUMBER_BITS | lane.last_position
    }

    /// The lane among `ready` that is served first. Each tenant offers the lane that has waited
    /// longest, and the tenant that has waited longest wins. Ties go to the lower lane number.
    pub(crate) fn next<'a>(&self, ready: &BTreeSet<&'a LaneKey>) -> Option<&'a LaneKey> {
        let tenant_of = |lane_key: &LaneKey| (lane_key.priority, lane_key.tenant.clone());
        let offer = |lane_key: &&LaneKey| {
            let of_tenant = ready.iter().filter(|other| tenant_of(other) == tenant_of(lane_key));
            of_tenant.copied().min_by_key(|key| (self.lanes[*key].turn, self.lanes[*key].number))
        };
        ready.iter().filter_map(offer).min_by_key(|key| {
            (9 - key.priority, self.tenants[&tenant_of(key)], self.lanes[*key].number)
        })
    }

    /// Records that a message of a lane was delivered, which moves the lane and its tenant to the
    /// back.
    pub(crate) fn serve(&mut self, lane_key: &LaneKey, turn: u64) {
        self.lanes.get_mut(lane_key).expect("a message has a lane").turn = turn;
        self.tenants.insert((lane_key.priority, lane_key.tenant.clone()), turn);
    }
}
