//! Remembers the limits for which a leader has recently refused calls. The log, health and the
//! inspection of a queue report them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::ReachedLimit;
use tercet_queue_core::Refusal;
use tokio::time::Instant;

use crate::service::error::{ServiceError, ServiceRefusal};

/// A limit counts as reached for this long after a refusal. It is longer than a long poll.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// The most names that are reported for one limit of a shard.
const MAX_REPORTED_NAMES: usize = 10;
/// The most entries. Creations that are refused bring new names without end.
const MAX_ENTRIES: usize = 10_000;

/// The refusals that mean a limit of the server, with the cause and the next step.
const LIMITS: [(Refusal, &str); 7] = [
    (
        Refusal::TooManyLeased,
        "too many messages are in flight, so receives get none; delete the received messages, and \
         keep one tenant from taking all with --tenant-max-in-flight",
    ),
    (
        Refusal::TooManyLanes,
        "there are too many message groups, tenants and unique keys, so sends with new ones are \
         refused; consume messages, or run: tercet queue migrate",
    ),
    (
        Refusal::TooManyHalfMessages,
        "too many half messages wait, so further ones are refused; commit them or roll them back",
    ),
    (Refusal::TooManyQueues, "no queue can be created; delete some, or add a shard"),
    (Refusal::TooManyTopics, "no topic can be created; delete some, or add a shard"),
    (Refusal::TooManySubscriptions, "no subscription can be added; remove some"),
    (
        Refusal::TooMuchMetadata,
        "tags, filter policies and schedules take too much space; remove some",
    ),
];

/// The same for an error that means a limit which users or operators have chosen.
fn chosen_limit(error: &ServiceError) -> Option<&'static str> {
    Some(match error {
        ServiceError::RateLimited { .. } => {
            "a quota of sends per second is used up, so sends and schedules are late; see: tercet \
             quota list"
        }
        _ if error.is(ServiceRefusal::StorageQuotaExceeded) => {
            "a quota of stored bytes is used up, so sends and schedules are refused; see: tercet \
             quota list"
        }
        _ if error.is_refusal(Refusal::QueueFull) => {
            "the queue is full, so sends and schedules are refused; consume or delete messages, or \
             raise its --max-messages"
        }
        _ if error.is_refusal(Refusal::FiltersTooCostly) => {
            "the filter policies take too many steps for some messages, so these are refused; \
             simplify the policies"
        }
        _ => return None,
    })
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    shard: ShardId,
    text: &'static str,
    is_chosen: bool,
    /// Of the queue or topic.
    name: String,
}

/// The time of the last refusal, for each limit and name.
#[derive(Default)]
pub(in crate::service) struct ReachedLimits {
    refused: Mutex<BTreeMap<Key, Instant>>,
}

impl ReachedLimits {
    /// Records the error of a call, if it means a limit. `name` gives the queue or topic.
    pub(in crate::service) fn record(
        &self,
        shard: ShardId,
        error: &ServiceError,
        name: impl FnOnce() -> String,
    ) {
        let of_server = LIMITS.iter().find(|(limit, _)| error.is_refusal(*limit));
        let Some(text) = of_server.map(|(_, text)| *text).or_else(|| chosen_limit(error)) else {
            return;
        };
        let key = Key { shard, text, is_chosen: of_server.is_none(), name: name() };
        let mut refused = self.refused.lock();
        match refused.get(&key) {
            Some(last) if last.elapsed() < REPORTED_FOR => {}
            None if refused.len() >= MAX_ENTRIES => return,
            _ => tracing::warn!(shard = shard.0, name = key.name, "a limit is reached: {text}"),
        }
        refused.insert(key, Instant::now());
    }

    /// The limits that a queue has reached.
    pub(in crate::service) fn of(&self, name: &str) -> Vec<String> {
        let current = self.current();
        current.iter().filter(|key| key.name == name).map(|key| key.text.to_owned()).collect()
    }

    /// All limits that are reached.
    pub(in crate::service) fn list(&self) -> Vec<ReachedLimit> {
        let current = self.current();
        let limits = current.chunk_by(|a, b| a.shard == b.shard && a.text == b.text);
        let reports = limits.map(|keys| ReachedLimit {
            shard: keys[0].shard.0,
            text: keys[0].text.to_owned(),
            chosen: keys[0].is_chosen,
            names: keys.iter().take(MAX_REPORTED_NAMES).map(|key| key.name.clone()).collect(),
        });
        reports.collect()
    }

    /// Forgets the limits of a queue that was purged or deleted.
    pub(in crate::service) fn forget(&self, name: &str) {
        self.refused.lock().retain(|key, _| key.name != name);
    }

    /// Forgets the limits that have caused no refusal for a while.
    pub(in crate::service) fn prune(&self) {
        self.refused.lock().retain(|_, last| last.elapsed() < REPORTED_FOR);
    }

    fn current(&self) -> Vec<Key> {
        self.prune();
        self.refused.lock().keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_limit_is_reported_until_its_refusals_have_ended() {
        let limits = ReachedLimits::default();
        limits.record(ShardId(1), &Refusal::QueueMissing.into(), || "missing".to_owned());
        for number in 0..20 {
            limits.record(ShardId(1), &Refusal::QueueFull.into(), || format!("q{number}"));
        }
        let names: Vec<_> = limits.list().iter().map(|limit| limit.names.len()).collect();
        assert_eq!(names, [MAX_REPORTED_NAMES]);
        assert_eq!([limits.of("q19").len(), limits.of("missing").len()], [1, 0]);
        tokio::time::advance(REPORTED_FOR).await;
        assert_eq!(limits.list(), []);
    }

    #[tokio::test]
    async fn a_chosen_limit_is_told_apart_from_one_of_the_server() {
        for (error, is_chosen) in [
            (ServiceError::from(Refusal::TooManyLeased), false),
            (Refusal::QueueFull.into(), true),
            (ServiceRefusal::StorageQuotaExceeded.into(), true),
            (ServiceError::RateLimited { text: String::new(), retry_after: REPORTED_FOR }, true),
        ] {
            let limits = ReachedLimits::default();
            limits.record(ShardId(1), &error, || "jobs".to_owned());
            assert_eq!(limits.list().pop().map(|limit| limit.chosen), Some(is_chosen), "{error}");
            limits.forget("jobs");
            assert_eq!(limits.list(), []);
        }
    }
}
