//! Replicas that halt, because `apply` panics.

use std::cell::Cell;

use tercet_machine::{Context, Interceptor, Machine as _, Rows, intercept};
use tercet_queue_core::{Command, QueueMachine, Reply};
use tercet_runtime::simulation::Process;

use super::plan::{Feature, Plan};
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::inject_faults;
use crate::harness::node::Stop;
use crate::harness::server::Server;
use crate::harness::world::EXPECTED_PANIC;

thread_local! {
    /// The nodes on which [`Panics`] does.
    static PANICKING_NODES: Cell<&'static [u64]> = const { Cell::new(&[]) };
}

struct Panics;

impl Interceptor<QueueMachine> for Panics {
    fn apply(
        &self,
        machine: &mut QueueMachine,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Reply {
        let host = Process::current().map(|process| process.host().address());
        let mut hosts = PANICKING_NODES.get().iter().map(|node| Server::Queue.host(*node));
        let is_affected = hosts.any(|it| Some(it) == host);
        assert!(!is_affected || !context.index.0.is_multiple_of(20), "{EXPECTED_PANIC}");
        machine.apply(context, command, rows)
    }
}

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
        let report = run_plan(plan, || intercept(Panics), nemesis);
        assert!(report.violations.is_empty(), "{report}");
    }
}
