//! One run, from the start of the nodes to the verdict.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;

use super::balancer::Balancer;
use super::history::{History, Outcome};
use super::notifications::Notifications;
use super::plan::{Feature, Plan};
use super::probes::Probes;
use super::queues::{self, Queue};
use super::sdk::Sdk;
use super::{books, bystander, encryption, invariants, schedules, subscriber, workload};
use crate::harness::cluster::Cluster;
use crate::harness::operator;
use crate::harness::seeds::Counts;
use crate::harness::world::{Phase, Report, Summary, World, run_world};

/// What the clients of a run share.
pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) world: Rc<World>,
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) history: RefCell<History>,
    /// The token that was last pushed to the subscriber.
    pub(crate) confirmation_token: RefCell<Option<String>>,
    /// The id of the key pair that has subscribed [`Queue::Guest`].
    pub(crate) guest_key: RefCell<String>,
    pub(crate) notifications: Notifications,
    balancer: Balancer,
}

impl Run {
    fn start(plan: Plan, world: Rc<World>) -> Rc<Self> {
        // Without a majority of right clocks, a new leader's time lags by what its last entry took.
        let time_tolerance = Duration::from_millis(100) + plan.cluster.zone_latency * 4;
        if plan.has(Feature::KeyRotations) {
            encryption::create_cluster_key(&world);
        }
        let run = Rc::new(Self {
            cluster: Cluster::start(&world, plan.cluster.clone()),
            balancer: Balancer::new(&plan.cluster),
            plan,
            world,
            history: RefCell::new(History { time_tolerance, ..History::default() }),
            confirmation_token: RefCell::default(),
            guest_key: RefCell::default(),
            notifications: Notifications::default(),
        });
        run.world.clients.run(subscriber::serve(Rc::clone(&run)));
        let shared = Rc::clone(&run);
        run.world.clients.run(async move { shared.balancer.check_nodes().await });
        run
    }

    /// A client behind the load balancer.
    pub(crate) fn sdk(&self) -> Sdk<'_> {
        Sdk::new(&self.balancer, self.plan.max_attempts)
    }

    async fn set_up(&self) -> Result<Probes, String> {
        self.cluster.wait_until_healthy().await?;
        if self.plan.has(Feature::KeyRotations) {
            encryption::add_cluster_key(self).await?;
        }
        self.world.wait_for(async || self.balancer.is_any_up().then_some(())).await;
        if self.plan.has_expiring_backlog {
            books::age_backlog(self).await.ok_or("the backlog cannot be sent")?;
        }
        queues::create_all(self).await?;
        let probes = Probes::create(self).await?;
        for queue in Queue::of(&self.plan).filter(|queue| queue.has_schedule()) {
            schedules::put(self, queue).await;
        }
        Ok(probes)
    }

    /// The queues that have messages, or that do not say.
    async fn unfinished_queues(&self) -> Vec<&'static str> {
        let names =
            ["", "NotVisible", "Delayed"].map(|it| format!("ApproximateNumberOfMessages{it}"));
        let mut unfinished = Vec::new();
        for queue in Queue::of(&self.plan).map(Queue::name) {
            let parameters = json!({"AttributeNames": names});
            let reply = self.sdk().sqs("GetQueueAttributes", queue, parameters).await.json();
            if names.iter().any(|name| reply["Attributes"][name] != "0") {
                unfinished.push(queue);
            }
        }
        unfinished
    }

    /// Waits until the consumers have all messages. What they lack afterwards is lost.
    async fn drain(&self) {
        let is_drained = async || {
            let has_all = invariants::outstanding(&self.history.borrow()).is_empty();
            (has_all && self.unfinished_queues().await.is_empty()).then_some(())
        };
        if self.world.wait_for(is_drained).await.is_none() {
            for queue in self.unfinished_queues().await {
                self.world.report(format!("progress: {queue} does not drain after the faults"));
            }
        }
    }

    async fn run_phases(self: &Rc<Self>, nemesis: impl AsyncFnOnce(&Cluster)) {
        let probes = match self.set_up().await {
            Ok(probes) => probes,
            Err(error) => return self.world.report(format!("set-up: {error}")),
        };
        self.world.begin(Phase::Faults);
        let mut tasks = workload::start(self);
        bystander::check(self).await;
        tasks.extend(operator::start(&self.cluster));
        nemesis(&self.cluster).await;

        self.world.begin(Phase::Frozen);
        encryption::check_disks(self);
        probes.check(self).await;

        self.world.heal(tasks).await;
        self.drain().await;
        books::check(self).await;
        self.cluster.check_recovery().await;
        self.notifications.check_signatures(self).await;
    }

    fn check_history(&self) -> Summary {
        let mut history = self.history.take();
        history.may_have_time_jumps = self.cluster.may_have_time_jumps();
        history.time_tolerance += self.cluster.possible_time_lag.get();
        history.sent.iter().for_each(|sent| tracing::info!("{sent:?}"));
        history.deliveries.iter().for_each(|delivery| tracing::info!("{delivery:?}"));
        invariants::check(&history).into_iter().for_each(|it| self.world.report(it));
        let count = |outcome| history.sent.iter().filter(|it| it.call.outcome == outcome).count();
        let counts = Counts {
            confirmed: count(Outcome::Applied) as u64,
            delivered: history.deliveries.len() as u64,
            unknown: count(Outcome::Unknown) as u64,
            ..Counts::default()
        };
        Summary::new(counts, &history)
    }
}

/// Runs a plan. `prepare` is called on the run's thread before a node starts. The faults that
/// `nemesis` leaves are frozen.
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
        let run = Run::start(plan, world);
        run.run_phases(nemesis).await;
        run.check_history()
    })
}
