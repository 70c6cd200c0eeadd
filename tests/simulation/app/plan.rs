//! What a seed chooses before its run begins.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use redpacket_packets::SetId;

use crate::harness::nemesis::FaultKind;
use crate::harness::plan::ClusterPlan;
use crate::harness::server::{QUEUE_NODES_OF_APP, Server};

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) app: ClusterPlan,
    pub(crate) queue: ClusterPlan,
    pub(crate) shrinks_limits: bool,
}

impl Plan {
    pub(crate) fn random(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut app = ClusterPlan::random(Server::App, 2..=4, &mut rng);
        let mut queue = ClusterPlan {
            nodes: QUEUE_NODES_OF_APP,
            ..ClusterPlan::quiet(Server::Queue, 1, app.fault_phase)
        };
        if rng.random() {
            queue.faults = ClusterPlan::random(Server::Queue, 1..=1, &mut rng).faults;
        }
        // It needs the clocks of all machines, and so of both clusters.
        for plan in [&mut app, &mut queue] {
            plan.faults.retain(|kind| *kind != FaultKind::LateStart);
        }
        Self { seed, app, queue, shrinks_limits: rng.random_bool(0.7) }
    }

    /// A random plan without what takes long in a build that is not optimised.
    pub(crate) fn small(seed: u64) -> Self {
        let plan = Self::random(seed);
        Self { app: plan.app.small(2), queue: plan.queue.small(1), ..plan }
    }

    /// Two sets on three nodes without faults, for a bug that shows by itself.
    pub(crate) const fn quiet(seed: u64) -> Self {
        Self {
            seed,
            app: ClusterPlan::quiet(Server::App, 2, Duration::from_secs(3)),
            queue: ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO),
            shrinks_limits: false,
        }
    }

    pub(crate) fn sets(&self) -> impl Iterator<Item = SetId> + use<> {
        (0..u16::try_from(self.app.units).expect("a few sets")).map(SetId)
    }
}
