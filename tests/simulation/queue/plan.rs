//! What a seed chooses before its run begins.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::bystander::Hog;
use crate::harness::plan::ClusterPlan;
use crate::harness::server::Server;

/// Something that clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Delays, poison messages and a dead-letter queue.
    DeadLetters,
    Fifo,
    /// A queue with limits, a backoff, pauses and overrides.
    QueueLimits,
    TenantLimits,
    Schedules,
    /// A topic with a filtered queue, an HTTP subscriber, and a subscription whose queue is gone.
    Topics,
    FifoTopics,
    LargeMessages,
    /// A consumer that receives all it can, and deletes nothing until the faults are healed.
    Hoarding,
    Migrations,
    /// Sends with unique keys, in each mode.
    UniqueKeys,
    /// A schedule with an interval, which an operator pauses.
    PausedSchedules,
    /// The cluster key is replaced, and the data key again and again.
    KeyRotations,
    /// A subscription whose creator loses the permission for it, and gets it back.
    Revocations,
    /// Clients of gRPC, with half messages.
    Transactions,
}

impl Feature {
    const ALL: [Self; 15] = [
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
        Self::UniqueKeys,
        Self::PausedSchedules,
        Self::KeyRotations,
        Self::Revocations,
        Self::Transactions,
    ];
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) cluster: ClusterPlan,
    pub(crate) features: Vec<Feature>,
    /// What other teams do to the bystander.
    pub(crate) hogs: Vec<Hog>,
    pub(crate) shrinks_limits: bool,
    /// The attempts that an SDK makes of one call.
    pub(crate) max_attempts: u32,
    /// Whether many clients call one queue at the same moment, so that nodes batch their calls.
    pub(crate) has_crowd: bool,
    /// Whether the retention of a backlog ends during the faults.
    pub(crate) has_expiring_backlog: bool,
}

impl Plan {
    pub(crate) fn random(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let feature_count = rng.random_range(1..=6);
        Self {
            seed,
            cluster: ClusterPlan::random(Server::Queue, 1..=3, &mut rng),
            features: Feature::ALL.sample(&mut rng, feature_count).copied().collect(),
            shrinks_limits: rng.random_bool(0.7),
            max_attempts: if rng.random() { 3 } else { 10 },
            hogs: Hog::ALL.into_iter().filter(|_| rng.random_bool(0.1)).collect(),
            has_crowd: rng.random_bool(0.3),
            has_expiring_backlog: rng.random_bool(0.15),
        }
    }

    /// A random plan without what takes long in a build that is not optimised.
    pub(crate) fn small(seed: u64) -> Self {
        let plan = Self::random(seed);
        Self {
            cluster: plan.cluster.small(1),
            hogs: Vec::new(),
            has_crowd: false,
            has_expiring_backlog: false,
            ..plan
        }
    }

    /// Three nodes without faults, for a bug that shows by itself.
    pub(crate) fn quiet(seed: u64, feature: Feature) -> Self {
        Self {
            cluster: ClusterPlan::quiet(Server::Queue, 1, Duration::from_secs(10)),
            features: vec![feature],
            hogs: Vec::new(),
            shrinks_limits: false,
            has_crowd: false,
            has_expiring_backlog: false,
            ..Self::random(seed)
        }
    }

    /// Three nodes without faults, in three zones so that a tick takes some time.
    pub(crate) fn with_hog(seed: u64, hog: Hog) -> Self {
        let mut plan =
            Self { hogs: vec![hog], shrinks_limits: true, ..Self::quiet(seed, Feature::Fifo) };
        plan.cluster.zones = 3;
        plan.cluster.zone_latency = Duration::from_millis(15);
        plan.cluster.fault_phase = Duration::ZERO;
        plan
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }
}
