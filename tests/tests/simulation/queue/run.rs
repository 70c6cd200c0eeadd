//! One run, from the start of the nodes to the verdict.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tercet_proto::admin::v1::StateHashRequest;
use tercet_runtime::simulation::{Host, Network, Process};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::admin::{self, ClusterStatus};
use super::balancer::Balancer;
use super::cluster::{CLIENT_HOST, Machine, Stop, manage_services};
use super::history::{History, Outcome};
use super::liveness::Probes;
use super::nemesis::Faults;
use super::plan::{Feature, Plan};
use super::queues::{self, Queue};
use super::sdk::Sdk;
use super::system_calls::now;
use super::thread::{simulate, take_panics};
use super::{invariants, operator, subscriber, workload};
use crate::seeds::Counts;

/// How long anything may take that must happen without faults. TCP may pause for half of it.
const PATIENCE: Duration = Duration::from_secs(90);
/// A panic with this text is a fault that the cluster must survive.
pub(crate) const EXPECTED_PANIC: &str = "an expected panic";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Faults,
    Frozen,
    Healed,
}

/// What the tasks of a run share.
pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) network: Network,
    /// The process of everything but the nodes.
    pub(crate) clients: Process,
    pub(crate) history: RefCell<History>,
    /// The token that was last pushed to the subscriber.
    pub(crate) confirmation_token: RefCell<Option<String>>,
    machines: Vec<Machine>,
    balancer: Balancer,
    phase: watch::Sender<Phase>,
    last_number: Cell<u64>,
    events: RefCell<Vec<String>>,
    violations: RefCell<Vec<String>>,
}

impl Run {
    fn new(plan: Plan, folder: &Path) -> Self {
        let network = Network::new(plan.seed);
        // Without a majority of right clocks, a new leader's time lags by what its last entry took.
        let time_tolerance = Duration::from_millis(100) + plan.zone_latency * 4;
        Self {
            clients: Host::new(&network, CLIENT_HOST).start_process(),
            machines: plan.node_ids().map(|id| Machine::new(&plan, id, &network, folder)).collect(),
            balancer: Balancer::new(&plan),
            plan,
            network,
            history: RefCell::new(History { time_tolerance, ..History::default() }),
            confirmation_token: RefCell::default(),
            phase: watch::Sender::new(Phase::Faults),
            last_number: Cell::new(0),
            events: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    pub(crate) fn machines(&self) -> &[Machine] {
        &self.machines
    }

    pub(crate) fn machine(&self, node: u64) -> &Machine {
        self.machines.iter().find(|machine| machine.node == node).expect("the node exists")
    }

    /// A client behind the load balancer.
    pub(crate) fn sdk(&self) -> Sdk<'_> {
        Sdk::new(&self.balancer, self.plan.max_attempts)
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(crate) async fn reach(&self, phase: Phase) {
        let mut current = self.phase.subscribe();
        current.wait_for(|current| *current >= phase).await.expect("the run has the sender");
    }

    fn begin(&self, phase: Phase) {
        self.log(format!("{phase:?}"));
        self.phase.send_replace(phase);
    }

    /// The number of a new message.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.update(|number| number + 1);
        self.last_number.get()
    }

    /// Adds a line to the report of a failed run.
    pub(crate) fn log(&self, event: impl fmt::Display) {
        tracing::info!("{event}");
        self.events.borrow_mut().push(format!("{:>7} ms  {event}", now().as_millis()));
    }

    /// Records a violation. It begins with a label and a colon.
    pub(crate) fn report(&self, violation: String) {
        tracing::error!("{violation}");
        self.violations.borrow_mut().push(violation);
    }

    /// Polls until there is a result, or for [`PATIENCE`].
    pub(crate) async fn wait_for<T>(&self, poll: impl AsyncFn() -> Option<T>) -> Option<T> {
        let result = async {
            loop {
                if let Some(result) = poll().await {
                    return result;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(PATIENCE, result).await.ok()
    }

    async fn wait_until_healthy(&self) -> Result<(), String> {
        let is_healthy = async || {
            let is_up = self.balancer.are_all_up();
            (is_up && ClusterStatus::read(&self.plan).await.health().is_healthy()).then_some(())
        };
        if self.wait_for(is_healthy).await.is_some() {
            return Ok(());
        }
        let reasons = ClusterStatus::read(&self.plan).await.health().reasons;
        Err(format!("the nodes do not become ready and healthy: {reasons:?}"))
    }

    async fn set_up(&self) -> Result<Probes, String> {
        self.wait_until_healthy().await?;
        queues::create_all(self).await?;
        let probes = Probes::create(self).await?;
        if self.plan.has(Feature::Schedules) {
            workload::create_schedule(self).await;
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
        if self.wait_for(is_drained).await.is_none() {
            for queue in self.unfinished_queues().await {
                self.report(format!("progress: {queue} does not drain after the faults"));
            }
        }
    }

    /// Returns the shards whose replicas are not known to be equal.
    async fn differing_shards(&self) -> Vec<u32> {
        let request = StateHashRequest::default();
        let replies = join_all(self.plan.node_ids().map(|node| admin::call(node, &request))).await;
        let mut states: BTreeMap<u32, BTreeSet<_>> = BTreeMap::new();
        for hash in replies.into_iter().flatten().flat_map(|reply| reply.hashes) {
            states.entry(hash.shard).or_default().insert((hash.index, hash.hash));
        }
        let shards = 0..=self.plan.shards;
        shards.filter(|shard| states.get(shard).is_none_or(|states| states.len() > 1)).collect()
    }

    async fn compare_replicas(&self) {
        let are_equal = async || self.differing_shards().await.is_empty().then_some(());
        if self.wait_for(are_equal).await.is_none() {
            let shards = self.differing_shards().await;
            self.report(format!("replicas: those of the shards {shards:?} differ"));
        }
    }

    async fn run_phases(self: Rc<Self>, nemesis: impl AsyncFnOnce(&Self) -> Faults) {
        self.clients.run(manage_services(Rc::clone(&self)));
        self.clients.run(subscriber::serve(Rc::clone(&self)));
        let run = Rc::clone(&self);
        self.clients.run(async move { run.balancer.check_nodes().await });
        let probes = match self.set_up().await {
            Ok(probes) => probes,
            Err(error) => return self.report(format!("set-up: {error}")),
        };
        self.begin(Phase::Faults);
        let sources = workload::start(&self);
        self.clients.run(operator::operate(Rc::clone(&self)));
        let faults = nemesis(&self).await;

        self.begin(Phase::Frozen);
        // Clients cannot sign their calls for a cluster that has started with a wrong time.
        if !self.history.borrow().may_have_time_jumps || !faults.has_other_time_than_clients() {
            probes.check(&self, &faults).await;
        }

        self.begin(Phase::Healed);
        Faults::default().apply(&self);
        self.clients.run(operator::accept_time(Rc::clone(&self)));
        if timeout(2 * PATIENCE, join_all(sources)).await.is_err() {
            self.report("progress: a client's call does not succeed after the faults".to_owned());
        }
        self.drain().await;
        if let Err(error) = self.wait_until_healthy().await {
            self.report(format!("progress: {error}"));
        }
        self.compare_replicas().await;
    }

    fn into_report(self: Rc<Self>) -> Report {
        let mut violations = self.violations.take();
        let panics = take_panics().into_iter().filter(|message| !message.contains(EXPECTED_PANIC));
        violations.extend(panics.map(|message| format!("panic: {message}")));
        let history = self.history.take();
        violations.extend(invariants::check(&history));
        let events = self.events.take();
        let mut fingerprint = DefaultHasher::new();
        (&history, &events).hash(&mut fingerprint);
        let count = |outcome| history.sent.iter().filter(|it| it.call.outcome == outcome).count();
        Report {
            plan: self.plan.clone(),
            counts: Counts {
                confirmed: count(Outcome::Applied) as u64,
                delivered: history.deliveries.len() as u64,
                unknown: count(Outcome::Unknown) as u64,
                faults: events.iter().filter(|event| event.contains(" inject ")).count() as u64,
            },
            fingerprint: fingerprint.finish(),
            events,
            violations,
        }
    }
}

/// The result of a run.
pub(crate) struct Report {
    pub(crate) plan: Plan,
    pub(crate) violations: Vec<String>,
    /// The faults, and the operator's changes.
    pub(crate) events: Vec<String>,
    pub(crate) counts: Counts,
    /// A hash of the history, with all its times.
    pub(crate) fingerprint: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, events, violations, .. } = self;
        write!(formatter, "{plan:?}\n{}\n{}", events.join("\n"), violations.join("\n"))
    }
}

/// Runs a plan. `prepare` is called on the run's thread before a node starts. `nemesis` returns the
/// faults that are frozen.
pub(crate) fn run_plan(
    plan: Plan,
    prepare: impl FnOnce() + Send,
    nemesis: impl AsyncFnOnce(&Run) -> Faults + Send + 'static,
) -> Report {
    // The small files of the nodes are synced, which costs nothing in memory.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.expect("a temporary folder can be made");
    let path = folder.path();
    simulate(plan.seed, async move || {
        if plan.shrinks_limits {
            tercet_machine::shrink_limits(plan.seed);
        }
        prepare();
        let run = Rc::new(Run::new(plan, path));
        // A panic is among the violations.
        let _ = run.clients.run(Rc::clone(&run).run_phases(nemesis)).await;
        run.clients.kill();
        run.machines().iter().for_each(|machine| machine.stop(Stop::Kill));
        run.into_report()
    })
}
