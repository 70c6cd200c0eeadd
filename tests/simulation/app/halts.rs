//! A replica that halts, because `apply` panics.

use std::cell::Cell;
use std::time::Duration;

use redpacket_ledger::{Command, LedgerMachine, Reply};
use tercet_machine::{Context, Interceptor, Machine as _, Rows, intercept};
use tercet_runtime::simulation::Process;
use tokio::time::sleep;

use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::http_client::check_ready_at;
use crate::harness::server::Server;
use crate::harness::world::EXPECTED_PANIC;

thread_local! {
    /// The node on which [`Panics`] does.
    static PANICKING_NODE: Cell<Option<u64>> = const { Cell::new(None) };
}

struct Panics;

impl Interceptor<LedgerMachine> for Panics {
    fn apply(
        &self,
        machine: &mut LedgerMachine,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Reply {
        let host = Process::current().map(|process| process.host().address());
        let is_affected = PANICKING_NODE.get().is_some_and(|it| Some(Server::App.host(it)) == host);
        assert!(!is_affected, "{EXPECTED_PANIC}");
        machine.apply(context, command, rows)
    }
}

/// The node reads its own replicas, and passes the calls of a set on only if one is damaged.
#[test]
fn a_node_whose_only_ledger_has_panicked_is_not_ready() {
    let halt_node = async |cluster: &Cluster| {
        PANICKING_NODE.set(Some(3));
        sleep(Duration::from_secs(10)).await;
        for path in ["/readyz", "/readyz?set=0"] {
            let readiness = check_ready_at(Server::App.http_address(3), path).await;
            if readiness.is_ok() {
                cluster.world.report(format!("false readiness: {path} succeeds"));
            }
        }

        PANICKING_NODE.set(None);
        cluster.wait_until_healthy().await.expect("a snapshot repairs the replica");
    };

    let mut plan = Plan::quiet(1);
    plan.app.units = 1;
    let report = run_plan(plan, || intercept(Panics), halt_node);
    assert!(report.violations.is_empty(), "{report}");
}
