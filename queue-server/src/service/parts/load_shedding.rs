//! Sheds the calls of those who cause an overload, in all protocols.
//!
//! A call is shed if both of these are true:
//!
//! - The earlier calls of its key pair take too long; see [`Admission`]. So a key pair that makes
//!   few calls is never shed.
//! - Its team has at least the average number of running calls. That number is the time that the
//!   team's calls take in each second. So a team that only suffers from another one is not shed.
//!
//! Only authenticated calls are counted, so a stranger cannot make the calls of a key pair fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tercet_net::{Admission, RunningCall};
use tercet_queue_directory::Permission;

use crate::service::Caller;
use crate::service::parts::quotas::Quotas;

/// The error text for a call that was shed.
pub(crate) const OVERLOADED: &str =
    "the server is overloaded and has not applied the call; retry later";

/// The kinds of calls, in the order in which they are shed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallClass {
    /// Sends, and all calls that do not consume.
    Other,
    Receive,
    /// Deletes and changes of visibility. Without them, messages are delivered again.
    Settle,
    /// The opening of a stream. It is never shed, because it costs little.
    Stream,
    /// An operator's call. It is never shed, because it may be the remedy.
    Admin,
}

impl CallClass {
    /// The class of an action of SQS or CMQ.
    pub(crate) fn of_action(action: &str) -> Self {
        let action = action.strip_prefix("Batch").unwrap_or(action);
        match action.strip_suffix("Batch").unwrap_or(action) {
            "ReceiveMessage" => Self::Receive,
            "DeleteMessage" | "ChangeMessageVisibility" => Self::Settle,
            _ => Self::Other,
        }
    }

    const fn max_wait(self) -> Option<Duration> {
        match self {
            Self::Other => Some(Duration::from_millis(300)),
            Self::Receive => Some(Duration::from_millis(500)),
            Self::Settle => Some(Duration::from_millis(700)),
            Self::Stream | Self::Admin => None,
        }
    }
}

/// The recent calls of each key pair and team at this node.
pub(crate) struct LoadShedder {
    quotas: Arc<Quotas>,
    by_caller: RwLock<BTreeMap<String, CallerLoad>>,
    node: Arc<NodeLoad>,
    shed_calls: AtomicU64,
    delayed_calls: AtomicU64,
}

struct CallerLoad {
    calls: Admission,
    team: Arc<TeamLoad>,
}

struct TeamLoad {
    name: String,
    running: AtomicU64,
    node: Arc<NodeLoad>,
}

#[derive(Default)]
struct NodeLoad {
    running: AtomicU64,
    /// The teams with running calls.
    active_teams: AtomicU64,
}

/// Counts a call as running until it is dropped.
#[must_use]
pub(crate) struct CountedCall {
    _of_caller: RunningCall,
    team: Arc<TeamLoad>,
}

impl CallerLoad {
    fn begin(&self) -> CountedCall {
        let TeamLoad { running, node, .. } = &*self.team;
        node.running.fetch_add(1, Ordering::Relaxed);
        if running.fetch_add(1, Ordering::Relaxed) == 0 {
            node.active_teams.fetch_add(1, Ordering::Relaxed);
        }

        CountedCall { _of_caller: self.calls.begin(), team: Arc::clone(&self.team) }
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        let TeamLoad { running, node, .. } = &*self.team;
        node.running.fetch_sub(1, Ordering::Relaxed);
        if running.fetch_sub(1, Ordering::Relaxed) == 1 {
            node.active_teams.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl TeamLoad {
    fn is_at_least_average(&self) -> bool {
        let teams = self.node.active_teams.load(Ordering::Relaxed).max(1);
        self.running.load(Ordering::Relaxed) >= self.node.running.load(Ordering::Relaxed) / teams
    }
}

impl LoadShedder {
    pub(in crate::service) fn new(quotas: Arc<Quotas>) -> Self {
        Self {
            quotas,
            by_caller: RwLock::default(),
            node: Arc::default(),
            shed_calls: AtomicU64::default(),
            delayed_calls: AtomicU64::default(),
        }
    }

    /// Whether to refuse a call of the caller with this name, which need not be authenticated yet.
    /// A refusal is counted.
    pub(crate) fn sheds(&self, caller: &str, class: CallClass) -> bool {
        let is_shed = self.is_overloaded(caller, class);
        if is_shed {
            self.shed_calls.fetch_add(1, Ordering::Relaxed);
        }
        is_shed
    }

    /// As [`Self::sheds`], but does not count a refusal.
    pub(crate) fn is_overloaded(&self, caller: &str, class: CallClass) -> bool {
        let Some(max_wait) = class.max_wait() else { return false };
        let by_caller = self.by_caller.read();
        let Some(load) = by_caller.get(caller) else { return false };

        load.team.is_at_least_average() && !load.calls.admits(max_wait)
    }

    /// Delays the refusal of a call that was shed, as backpressure on its caller. This is only for HTTP/1: on
    /// a connection that carries many calls, delayed sends would take the slots of deletes.
    pub(crate) async fn delay_refusal(&self, caller: &str) {
        let delay = self.by_caller.read().get(caller).map(|load| load.calls.refusal_delay());
        if let Some(delay) = delay
            && !delay.is_zero()
        {
            tokio::time::sleep(delay).await;
        }
    }

    /// Counts a call as running until the result is dropped. Long polls must not be counted.
    pub(crate) fn begin(&self, caller: &Caller) -> CountedCall {
        if let Some(load) = self.by_caller.read().get(caller.name()) {
            return load.begin();
        }
        self.begin_first(caller.name(), self.team_of(caller))
    }

    /// Evicts the key pairs of idle teams. They may have been revoked, or given to another team.
    pub(in crate::service) fn prune(&self) {
        self.by_caller.write().retain(|_, load| load.team.running.load(Ordering::Relaxed) > 0);
    }

    fn begin_first(&self, caller: &str, team: String) -> CountedCall {
        let mut by_caller = self.by_caller.write();
        let known = by_caller.values().map(|load| &load.team).find(|known| known.name == team);
        let team = known.cloned().unwrap_or_else(|| {
            let node = Arc::clone(&self.node);
            Arc::new(TeamLoad { name: team, running: AtomicU64::default(), node })
        });

        let load = CallerLoad { calls: Admission::default(), team };
        by_caller.entry(caller.to_owned()).or_insert(load).begin()
    }

    /// The team of a key pair's first grant to receive or send. A caller without one is a team of
    /// its own.
    fn team_of(&self, caller: &Caller) -> String {
        let teams = self.quotas.teams();
        let team = caller.with_pair(|pair| {
            pair.patterns(Permission::Receive)
                .chain(pair.patterns(Permission::Send))
                .find_map(|pattern| teams.of(pattern))
                .map(str::to_owned)
        });

        match team {
            Ok(Some(Some(team))) => team,
            _ => caller.name().to_owned(),
        }
    }

    /// Counts a call that waits for its turn, because of an overload or of its key pair's rate
    /// limit.
    pub(crate) fn count_delayed_call(&self) {
        self.delayed_calls.fetch_add(1, Ordering::Relaxed);
    }

    /// The calls that were delayed since the start.
    pub(crate) fn delayed_calls(&self) -> u64 {
        self.delayed_calls.load(Ordering::Relaxed)
    }

    /// The calls that were shed since the start.
    pub(crate) fn shed_calls(&self) -> u64 {
        self.shed_calls.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Origin;

    #[tokio::test(start_paused = true)]
    async fn sends_are_shed_first_and_deletes_last() {
        let actions = ["SendMessageBatch", "BatchReceiveMessage", "DeleteMessageBatch"];
        let caller = Caller::keyless("busy", Origin::LOCAL);
        let mut seen = Vec::new();
        for backlog in (0..1_000).step_by(50) {
            let (shedder, mut running) = (LoadShedder::new(Arc::default()), Vec::new());
            // One call finishes in each millisecond.
            for ms in 0..1_000 {
                drop(shedder.begin(&caller));
                running.extend((0..backlog).filter(|_| ms == 500).map(|_| shedder.begin(&caller)));
                tokio::time::advance(Duration::from_millis(1)).await;
            }
            seen.push(actions.map(|action| shedder.sheds("busy", CallClass::of_action(action))));
            assert!(!shedder.sheds("other", CallClass::Other));
        }
        seen.dedup();
        assert_eq!(seen, [[false; 3], [true, false, false], [true, true, false], [true; 3]]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_team_that_causes_the_load_is_shed_however_many_key_pairs_it_has() {
        let shedder = LoadShedder::new(Arc::default());
        let mut running = Vec::new();
        for (key, team, calls) in [("a1", "a*", 60), ("a2", "a*", 60), ("b1", "b*", 100)] {
            running.extend((0..calls).map(|_| shedder.begin_first(key, team.to_owned())));
        }
        tokio::time::advance(Duration::from_millis(200)).await;
        let shed = ["a1", "a2", "b1"].map(|key| shedder.sheds(key, CallClass::Other));
        assert_eq!(shed, [true, true, false]);
        running.drain(..120);
        assert!(shedder.sheds("b1", CallClass::Other));
    }
}
