//! Remembers the limits for which a leader has recently refused calls. The log, health and the
//! inspection of a queue report them.

use std::collections::BTreeMap;
use std::fmt;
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
/// The most entries. Without a limit, refused creations could add any number of names.
const MAX_ENTRIES: usize = 10_000;

/// The refusals that mean a limit of the server, with the cause and the next step.
const LIMITS: [(Refusal, LimitText); 7] = [
    (
        Refusal::TooManyLeased,
        LimitText {
            reason: "too many messages are in flight, so receives get none",
            advice: "delete the received messages, and keep one tenant from taking all with \
                     --tenant-max-in-flight",
        },
    ),
    (
        Refusal::TooManyLanes,
        LimitText {
            reason: "there are too many message groups, tenants and unique keys, so sends with \
                     new ones are refused",
            advice: "consume messages, or run: tercet queue migrate",
        },
    ),
    (
        Refusal::TooManyHalfMessages,
        LimitText {
            reason: "too many half messages wait, so further ones are refused",
            advice: "commit them or roll them back",
        },
    ),
    (
        Refusal::TooManyQueues,
        LimitText { reason: "no queue can be created", advice: "delete some, or add a shard" },
    ),
    (
        Refusal::TooManyTopics,
        LimitText { reason: "no topic can be created", advice: "delete some, or add a shard" },
    ),
    (
        Refusal::TooManySubscriptions,
        LimitText { reason: "no subscription can be added", advice: "remove some" },
    ),
    (
        Refusal::TooMuchMetadata,
        LimitText {
            reason: "tags, filter policies and schedules take too much space",
            advice: "remove some",
        },
    ),
];

/// The cause and the next step for an error that means a limit which users or operators have set.
fn chosen_limit(error: &ServiceError) -> Option<LimitText> {
    Some(match error {
        ServiceError::RateLimited { .. } => LimitText {
            reason: "a quota of sends per second is used up, so sends and schedules are late",
            advice: "see: tercet quota list",
        },
        _ if error.is(ServiceRefusal::StorageQuotaExceeded) => LimitText {
            reason: "a quota of stored bytes is used up, so sends and schedules are refused",
            advice: "see: tercet quota list",
        },
        _ if error.is_refusal(Refusal::QueueFull) => LimitText {
            reason: "the queue is full, so sends and schedules are refused",
            advice: "consume or delete messages, or raise its --max-messages",
        },
        _ if error.is_refusal(Refusal::FiltersTooCostly) => LimitText {
            reason: "the filter policies take too many steps for some messages, so these are \
                     refused",
            advice: "simplify the policies",
        },
        _ => return None,
    })
}

/// What operators read about a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LimitText {
    reason: &'static str,
    advice: &'static str,
}

impl fmt::Display for LimitText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}; {}", self.reason, self.advice)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    shard: ShardId,
    text: LimitText,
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
    /// Records the error of a call, if it means that a limit is reached. `name` returns the queue
    /// or topic.
    pub(in crate::service) fn record(
        &self,
        shard: ShardId,
        error: &ServiceError,
        name: impl FnOnce() -> String,
    ) {
        let server_limit = LIMITS.iter().find(|(limit, _)| error.is_refusal(*limit));
        let (text, is_chosen) = if let Some((_, text)) = server_limit {
            (*text, false)
        } else if let Some(text) = chosen_limit(error) {
            (text, true)
        } else {
            return;
        };
        let key = Key { shard, text, is_chosen, name: name() };

        // A limit is logged only when it is newly reached.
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
        current.iter().filter(|key| key.name == name).map(|key| key.text.to_string()).collect()
    }

    /// All limits that are reached.
    pub(in crate::service) fn list(&self) -> Vec<ReachedLimit> {
        let current = self.current();
        let limits = current.chunk_by(|a, b| a.shard == b.shard && a.text == b.text);

        let reports = limits.map(|keys| ReachedLimit {
            shard: keys[0].shard.0,
            text: keys[0].text.to_string(),
            reason: keys[0].text.reason.to_owned(),
            advice: keys[0].text.advice.to_owned(),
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
