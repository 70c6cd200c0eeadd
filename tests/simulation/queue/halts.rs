//! Replicas that halt, because `apply` panics.

use tercet_machine::intercept;
use tercet_queue_core::QueueMachine;

use super::plan::{Feature, Plan};
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::inject_faults;
use crate::harness::node::Stop;
use crate::harness::panics::{PANICKING_NODES, Panics};
use crate::harness::server::Server;

/// A panic in `apply` halts a replica. Once the nodes start with a fix, all invariants must hold.
#[test]
fn nothing_is_lost_while_replicas_are_halted() {
    let cases: [&[u64]; 2] = [&[1, 2, 3], &[2]];
    for (seed, nodes) in (1..).zip(cases) {
        let mut plan = Plan::quiet(seed, Feature::Fifo);
        plan.cluster.faults = Plan::random(seed).cluster.faults;
        let nemesis = async move |cluster: &Cluster| {
            PANICKING_NODES.set(nodes);
            inject_faults(cluster).await;
            PANICKING_NODES.set(&[]);
            cluster.heal_all();
            cluster.nodes().iter().for_each(|node| node.stop(Stop::Kill));
        };
        let bug = Panics { server: Server::Queue, every: 20 };
        let report = run_plan(plan, || intercept::<QueueMachine>(bug), nemesis);
        assert!(report.violations.is_empty(), "{report}");
    }
}
