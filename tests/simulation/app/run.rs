//! One run, from the start of the nodes to the verdict.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::{join, try_join, try_join_all};
use rand::seq::IteratorRandom as _;
use redpacket_packets::SetId;

use super::history::AppHistory;
use super::ledger_workload::{self, Payer};
use super::packet_workload::{self, Phones};
use super::plan::Plan;
use super::probes::Probes;
use super::{final_state, invariants};
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::inject_faults;
use crate::harness::operator;
use crate::harness::seeds::Counts;
use crate::harness::world::{Phase, Report, Summary, World, run_world};

/// What the clients of a run share.
pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) world: Rc<World>,
    pub(crate) app: Rc<Cluster>,
    pub(crate) queue: Rc<Cluster>,
    pub(crate) history: RefCell<AppHistory>,
}

impl Run {
    pub(crate) fn random_set(&self) -> SetId {
        self.plan.sets().choose(&mut rand::rng()).expect("there is a set")
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.world.phase() == Phase::Healed
    }

    pub(crate) async fn set_up(self: &Rc<Self>) -> Result<(Phones, Probes), String> {
        try_join(self.app.wait_until_healthy(), self.queue.wait_until_healthy()).await?;
        let payer = Payer::new(self);
        try_join_all(self.plan.sets().map(|set| payer.open_accounts(set))).await?;
        try_join(Phones::register(self), Probes::create(self)).await
    }

    /// Returns what the journals have, unless they cannot be read.
    async fn run_phases(
        self: &Rc<Self>,
        nemesis: impl AsyncFnOnce(&Cluster),
    ) -> Result<Counts, String> {
        let (phones, probes) = self.set_up().await.map_err(|error| format!("set-up: {error}"))?;
        let watchers = phones.watch();
        self.world.begin(Phase::Faults);
        let mut clients = ledger_workload::start(self);
        clients.extend(packet_workload::start(&Rc::new(phones)));
        clients.extend([&self.app, &self.queue].into_iter().flat_map(operator::start));
        join(nemesis(&self.app), inject_faults(&self.queue)).await;

        self.world.begin(Phase::Frozen);
        probes.check().await;

        self.world.heal(clients).await;
        let is_idle = async || final_state::check_idle(self).await.ok();
        if self.world.wait_for(is_idle).await.is_none() {
            let work = final_state::check_idle(self).await.err().unwrap_or_default();
            self.world.report(format!("progress: work is still pending after the faults: {work}"));
        }
        join(self.app.check_recovery(), self.queue.check_recovery()).await;
        for watcher in watchers {
            watcher.check().await;
        }

        let state = final_state::read_all(self).await?;
        let history = self.history.borrow();
        invariants::check(&history, &state).into_iter().for_each(|it| self.world.report(it));
        Ok(Counts { unknown: history.unknown_outcomes(), ..state.counts() })
    }
}

/// Runs a plan. `prepare` is called on the run's thread before a node starts. `nemesis` gets the
/// payment nodes, and the faults that it leaves are frozen.
pub(crate) fn run_plan(
    plan: Plan,
    prepare: impl FnOnce() + Send + 'static,
    nemesis: impl AsyncFnOnce(&Cluster) + Send + 'static,
) -> Report {
    run_world(plan.seed, format!("{plan:?}"), async move |world| {
        if plan.shrinks_limits {
            tercet_machine::shrink_limits(plan.seed);
        }
        prepare();
        let run = Rc::new(Run {
            app: Cluster::start(&world, plan.app.clone()),
            queue: Cluster::start(&world, plan.queue.clone()),
            plan,
            world,
            history: RefCell::default(),
        });
        let counts = run.run_phases(nemesis).await.unwrap_or_else(|violation| {
            run.world.report(violation);
            Counts::default()
        });
        Summary::new(counts, &format!("{:?}", run.history.borrow()))
    })
}
