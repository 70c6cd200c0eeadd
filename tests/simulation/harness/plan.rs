//! What a seed chooses about a cluster before its run begins.
//!
//! Each run uses only some features and some kinds of fault. That reaches states which a mix of
//! everything never does, because one part would always disturb another ("swarm testing").

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::nemesis::FaultKind;
use super::server::{SUCCESSOR, Server};

/// A way in which the members or the leaders change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    ReplicaMoves,
    /// Also by draining a node.
    LeaderTransfers,
    /// The last node is not among the first members, and is added later.
    NodeAddition,
    /// A queue cluster replaces a node that is down for some seconds.
    NodeReplacement,
    /// The nodes get a release with a higher feature level, one after the other.
    Upgrade,
    /// All nodes have that release from the beginning, except the one that is to be added.
    OutdatedNode,
    /// Node 1 loses its disk, and [`SUCCESSOR`] starts on its host.
    DiskLoss,
}

impl Change {
    /// Those that a seed may choose. The others need a scenario of their own.
    const RANDOM: [Self; 5] = [
        Self::ReplicaMoves,
        Self::LeaderTransfers,
        Self::NodeAddition,
        Self::NodeReplacement,
        Self::Upgrade,
    ];
}

#[derive(Clone, Debug)]
pub(crate) struct ClusterPlan {
    pub(crate) server: Server,
    /// The nodes have the ids from 1 to this.
    pub(crate) nodes: u64,
    pub(crate) zones: u64,
    /// What a packet between two zones takes.
    pub(crate) zone_latency: Duration,
    /// The shards of queues, or the sets of the app. They are numbered from 1.
    pub(crate) units: u32,
    pub(crate) replicas: u64,
    pub(crate) changes: Vec<Change>,
    pub(crate) faults: Vec<FaultKind>,
    /// The faults that may exist at once.
    pub(crate) max_faults: usize,
    pub(crate) fault_phase: Duration,
}

impl ClusterPlan {
    pub(crate) fn random(server: Server, units: RangeInclusive<u32>, rng: &mut StdRng) -> Self {
        let nodes = rng.random_range(3..=7);
        let latencies_ms = [0, 0, 0, 0, 1, 1, 1, 2, 15, 100];
        let fault_count = rng.random_range(1..=4);
        Self {
            server,
            nodes,
            zones: if rng.random_bool(0.7) { 3 } else { 1 },
            zone_latency: Duration::from_millis(*latencies_ms.choose(rng).expect("a latency")),
            units: rng.random_range(units),
            replicas: if nodes >= 5 && rng.random_bool(0.4) { 5 } else { 3 },
            changes: Change::RANDOM.into_iter().filter(|_| rng.random_bool(0.4)).collect(),
            faults: FaultKind::ALL.sample(rng, fault_count).copied().collect(),
            max_faults: rng.random_range(1..=4),
            fault_phase: Duration::from_secs(rng.random_range(3..=15)),
        }
    }

    /// Three nodes without faults.
    pub(crate) const fn quiet(server: Server, units: u32, fault_phase: Duration) -> Self {
        Self {
            server,
            nodes: 3,
            zones: 1,
            zone_latency: Duration::ZERO,
            units,
            replicas: 3,
            changes: Vec::new(),
            faults: Vec::new(),
            max_faults: 2,
            fault_phase,
        }
    }

    /// The same changes and faults, in the smallest cluster and the shortest time.
    pub(crate) fn small(self, units: u32) -> Self {
        Self { nodes: 3, replicas: 3, units, fault_phase: Duration::from_secs(3), ..self }
    }

    pub(crate) fn has(&self, change: Change) -> bool {
        self.changes.contains(&change)
    }

    pub(crate) const fn node_ids(&self) -> RangeInclusive<u64> {
        1..=self.nodes
    }

    /// See [`Change::DiskLoss`]. It is not among [`Self::node_ids`].
    pub(super) fn successor(&self) -> Option<u64> {
        self.has(Change::DiskLoss).then_some(SUCCESSOR)
    }

    /// The node that is not among the first members.
    pub(crate) fn joining_node(&self) -> Option<u64> {
        let has_addition = self.has(Change::NodeAddition) && self.nodes > self.replicas;
        has_addition.then_some(self.nodes).or(self.successor())
    }

    pub(crate) const fn zone_of(&self, node: u64) -> u64 {
        node % self.zones
    }

    /// All shards, beginning with the directory.
    pub(crate) const fn shards(&self) -> RangeInclusive<u32> {
        0..=self.units * self.server.shards_per_unit()
    }

    pub(crate) const fn shards_of(&self, unit: u32) -> RangeInclusive<u32> {
        let count = self.server.shards_per_unit();
        (unit - 1) * count + 1..=unit * count
    }
}
