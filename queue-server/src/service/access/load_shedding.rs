//! Sheds the calls of a key pair while its earlier ones take too long; see [`Admission`].
//!
//! Each key pair has its own counts, so one that makes few calls is never shed. Only authenticated
//! calls are counted, so a stranger cannot make the calls of a key pair fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tercet_net::{Admission, RunningCall};
use tercet_queue_directory::limits::MAX_KEY_PAIRS;

use crate::service::Caller;

/// With this many entries, most are of revoked key pairs, and all are forgotten.
const MAX_ENTRIES: usize = 2 * MAX_KEY_PAIRS;

/// The error text for a call that was shed.
pub(crate) const OVERLOADED: &str =
    "the server is overloaded and has not applied the call; retry later";

/// The kinds of calls, in the order in which they are shed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallClass {
    /// Sends, and all calls that do not consume.
    Other,
    Receive,
    /// Deletes and changes of visibility. Without them, messages are delivered again.
    Settle,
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

    fn max_wait(self) -> Duration {
        Duration::from_millis(match self {
            Self::Other => 300,
            Self::Receive => 500,
            Self::Settle => 700,
        })
    }
}

/// The recent calls of each key pair at this node.
#[derive(Default)]
pub(crate) struct LoadShedder {
    by_caller: RwLock<BTreeMap<String, Admission>>,
    shed_calls: AtomicU64,
}

impl LoadShedder {
    /// Whether to refuse a call of the caller with this name, which need not be proved yet.
    pub(crate) fn sheds(&self, caller: &str, class: CallClass) -> bool {
        let is_shed =
            self.by_caller.read().get(caller).is_some_and(|calls| !calls.admits(class.max_wait()));
        if is_shed {
            self.shed_calls.fetch_add(1, Ordering::Relaxed);
        }
        is_shed
    }

    /// Counts a call that is no long poll.
    pub(crate) fn begin(&self, caller: &Caller) -> RunningCall {
        if let Some(calls) = self.by_caller.read().get(caller.name()) {
            return calls.begin();
        }
        let mut by_caller = self.by_caller.write();
        if by_caller.len() >= MAX_ENTRIES {
            by_caller.clear();
        }
        by_caller.entry(caller.name().to_owned()).or_default().begin()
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
            let (shedder, mut running) = (LoadShedder::default(), Vec::new());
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
}
