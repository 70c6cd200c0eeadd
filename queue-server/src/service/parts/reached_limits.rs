//! Remembers the limits for which a leader has recently refused calls. The log, health and the
//! inspection of a queue report them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{ServerBug, ShardId};
use tercet_proto::admin::v1::ReachedLimit;
use tercet_queue_core::Refusal;
use tokio::time::Instant;

use crate::service::error::ServiceError;

/// A limit counts as reached for this long after a refusal. It is longer than a long poll.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// The most names that are reported for one limit of a shard.
const MAX_REPORTED_NAMES: usize = 10;
/// The most entries. Creations that are refused bring new names without end.
const MAX_ENTRIES: usize = 10_000;

/// The refusals that mean a limit of the server, with the cause and the next step.
const LIMITS: [(Refusal, &str); 8] = [
    (
        Refusal::TooManyLeased,
        "too many messages are in flight, so receives get none; delete the received messages",
    ),
    (Refusal::QueueFull, "a queue is full, so sends are refused; consume its messages"),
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

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    shard: ShardId,
    text: &'static str,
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
        let Some((_, text)) = LIMITS.iter().find(|(limit, _)| error.is_refusal(*limit)) else {
            return;
        };
        if ServerBug::HidesLimits.is_planted() {
            return;
        }
        let key = Key { shard, text, name: name() };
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
            names: keys.iter().take(MAX_REPORTED_NAMES).map(|key| key.name.clone()).collect(),
        });
        reports.collect()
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
}
