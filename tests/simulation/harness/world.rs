//! What all tasks of one run share, and the run's report.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use tercet_runtime::simulation::{Host, Network, Process};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::node::Stop;
use super::seeds::Counts;
use super::server::CLIENT_HOST;
use super::system_calls::now;
use super::thread::{simulate, take_panics};

/// How long anything may take that must happen after the faults. TCP may pause for half of it.
const PATIENCE: Duration = Duration::from_secs(90);
/// The same in a run that has had no fault. Health reports a limit for 30 s.
const PATIENCE_WITHOUT_FAULTS: Duration = Duration::from_secs(35);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A panic with this text is a fault that the cluster must survive.
pub(crate) const EXPECTED_PANIC: &str = "an expected panic";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Faults,
    Frozen,
    Healed,
}

/// Waits for a random number of milliseconds.
pub(crate) async fn pause(range_ms: Range<u64>) {
    sleep(Duration::from_millis(rand::random_range(range_ms))).await;
}

pub(crate) struct World {
    pub(crate) network: Network,
    /// The process of everything but the nodes.
    pub(crate) clients: Process,
    /// It has the small files of the nodes.
    pub(crate) folder: PathBuf,
    pub(super) clusters: RefCell<Vec<Rc<Cluster>>>,
    /// The faults that were injected.
    pub(super) fault_count: Cell<u64>,
    phase: watch::Sender<Phase>,
    last_number: Cell<u64>,
    events: RefCell<Vec<String>>,
    violations: RefCell<Vec<String>>,
}

impl World {
    fn new(seed: u64, folder: PathBuf) -> Self {
        let network = Network::new(seed);
        Self {
            clients: Host::new(&network, CLIENT_HOST).start_process(),
            network,
            folder,
            clusters: RefCell::default(),
            fault_count: Cell::default(),
            phase: watch::Sender::new(Phase::Faults),
            last_number: Cell::default(),
            events: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(crate) async fn reach(&self, phase: Phase) {
        let mut current = self.phase.subscribe();
        current.wait_for(|current| *current >= phase).await.expect("the world has the sender");
    }

    pub(crate) fn begin(&self, phase: Phase) {
        self.log(format!("{phase:?}"));
        self.phase.send_replace(phase);
    }

    /// Heals all faults, and waits for the `clients` that end then.
    pub(crate) async fn heal(&self, clients: Vec<JoinHandle<()>>) {
        self.begin(Phase::Healed);
        self.clusters.borrow().iter().for_each(|cluster| cluster.heal_all());
        if timeout(2 * PATIENCE, join_all(clients)).await.is_err() {
            self.report(
                "progress: a call or a change does not succeed after the faults".to_owned(),
            );
        }
    }

    /// A number that no other call returns.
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

    pub(crate) fn has_had_faults(&self) -> bool {
        self.fault_count.get() > 0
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
        timeout(if self.has_had_faults() { PATIENCE } else { PATIENCE_WITHOUT_FAULTS }, result)
            .await
            .ok()
    }

    fn end(&self) {
        self.clients.kill();
        for cluster in self.clusters.take() {
            cluster.nodes().iter().for_each(|node| node.stop(Stop::Kill));
        }
    }
}

/// What the clients of a run have done.
#[derive(Default)]
pub(crate) struct Summary {
    counts: Counts,
    history_hash: u64,
}

impl Summary {
    /// `history` should have all that the clients have seen.
    pub(crate) fn new(counts: Counts, history: &impl Hash) -> Self {
        Self { counts, history_hash: hash(history) }
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The result of a run.
pub(crate) struct Report {
    plan: String,
    /// The faults, and the operator's changes.
    events: Vec<String>,
    pub(crate) violations: Vec<String>,
    pub(crate) counts: Counts,
    /// A hash of the history, with all its times.
    pub(crate) fingerprint: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, events, violations, .. } = self;
        write!(formatter, "{plan}\n{}\n{}", events.join("\n"), violations.join("\n"))
    }
}

/// Calls `run` in the clients' process of a new world. `plan` is only for the report.
pub(crate) fn run_world(
    seed: u64,
    plan: String,
    run: impl AsyncFnOnce(Rc<World>) -> Summary + Send + 'static,
) -> Report {
    // The small files of the nodes are synced, which costs nothing in memory.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.expect("a temporary folder can be made");
    let path = folder.path().to_owned();
    simulate(seed, async move || {
        tracing::info!("{plan}");
        let world = Rc::new(World::new(seed, path));
        // A panic is among the violations.
        let summary = world.clients.run(run(Rc::clone(&world))).await.unwrap_or_default();
        world.end();
        let mut violations = world.violations.take();
        let panics = take_panics().into_iter().filter(|message| !message.contains(EXPECTED_PANIC));
        violations.extend(panics.map(|message| format!("panic: {message}")));
        let events = world.events.take();
        Report {
            plan,
            counts: Counts { faults: world.fault_count.get(), ..summary.counts },
            fingerprint: hash(&(summary.history_hash, &events)),
            events,
            violations,
        }
    })
}
