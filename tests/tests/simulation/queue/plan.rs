//! What a seed chooses before its run begins.
//!
//! Each run uses only some features and some kinds of fault. That reaches states which a mix of
//! everything never does, because one part would always disturb another ("swarm testing").

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::nemesis::FaultKind;

/// Something that clients or the operator do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Delays, poison messages and a dead-letter queue.
    DeadLetters,
    Fifo,
    /// A queue with limits, a backoff and pauses.
    QueueLimits,
    TenantLimits,
    Schedules,
    /// A topic with a filtered queue, and with an HTTP subscriber.
    Topics,
    FifoTopics,
    LargeMessages,
    /// A consumer that receives all it can, and deletes nothing until the faults are healed.
    Hoarding,
    Migrations,
    ReplicaMoves,
    LeaderTransfers,
    /// The cluster replaces a node that is down for some seconds.
    NodeReplacement,
}

impl Feature {
    const ALL: [Self; 13] = [
        Self::DeadLetters,
        Self::Fifo,
        Self::QueueLimits,
        Self::TenantLimits,
        Self::Schedules,
        Self::Topics,
        Self::FifoTopics,
        Self::LargeMessages,
        Self::Hoarding,
        Self::Migrations,
        Self::ReplicaMoves,
        Self::LeaderTransfers,
        Self::NodeReplacement,
    ];
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// The nodes have the ids from 1 to this.
    pub(crate) nodes: u64,
    pub(crate) zones: u64,
    /// What a packet between two zones takes.
    pub(crate) zone_latency: Duration,
    /// The shards of queues.
    pub(crate) shards: u32,
    pub(crate) replicas: u32,
    pub(crate) features: Vec<Feature>,
    pub(crate) shrinks_limits: bool,
    /// The attempts that an SDK makes of one call.
    pub(crate) max_attempts: u32,
    pub(crate) faults: Vec<FaultKind>,
    /// The faults that may exist at once.
    pub(crate) max_faults: usize,
    pub(crate) fault_phase: Duration,
}

impl Plan {
    pub(crate) fn random(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = rng.random_range(3..=7);
        let latencies_ms = [0, 0, 0, 0, 1, 1, 1, 2, 15, 100];
        let feature_count = rng.random_range(2..=7);
        let fault_count = rng.random_range(1..=4);
        Self {
            seed,
            nodes,
            zones: if rng.random_bool(0.7) { 3 } else { 1 },
            zone_latency: Duration::from_millis(*latencies_ms.choose(&mut rng).expect("a latency")),
            shards: rng.random_range(1..=3),
            replicas: if nodes >= 5 && rng.random_bool(0.4) { 5 } else { 3 },
            features: Feature::ALL.choose_multiple(&mut rng, feature_count).copied().collect(),
            shrinks_limits: rng.random_bool(0.7),
            max_attempts: if rng.random() { 3 } else { 10 },
            faults: FaultKind::ALL.choose_multiple(&mut rng, fault_count).copied().collect(),
            max_faults: rng.random_range(1..=4),
            fault_phase: Duration::from_secs(rng.random_range(3..=15)),
        }
    }

    /// Three nodes without faults, for a bug that shows by itself.
    pub(crate) fn quiet(seed: u64, feature: Feature) -> Self {
        Self {
            nodes: 3,
            zones: 1,
            shards: 1,
            replicas: 3,
            features: vec![feature],
            shrinks_limits: false,
            faults: Vec::new(),
            fault_phase: Duration::from_secs(10),
            ..Self::random(seed)
        }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn node_ids(&self) -> impl Iterator<Item = u64> + Clone + use<> {
        1..=self.nodes
    }

    pub(crate) const fn zone_of(&self, node: u64) -> u64 {
        node % self.zones
    }
}
