//! Matches the messages of a publish with the filters of their topic, at the leader.
//!
//! Most filters take microseconds, and run at once. Costly ones run on the node's pool, where their
//! team pays for the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::ShardId;
use tercet_queue_core::limits::MAX_FILTER_STEPS;
use tercet_queue_core::{Matches, Publication, QueueMachine, Refusal, TopicId, TopicMatcher};
use tercet_replica::RaftGroup;
use tercet_runtime::FairPool;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;

use crate::service::error::{ServiceError, ServiceResult};

/// Matching is stopped after this many steps, about 100 µs, and is started again on the pool.
const MAX_INLINE_STEPS: usize = 4_096;
/// Larger policies of a topic are compiled on the pool.
const MAX_INLINE_POLICY_BYTES: usize = 4_096;
/// How long a call waits for the pool. It is less than the time limit of a forwarded call, so that
/// the caller learns that nothing was applied.
const MAX_POOL_WAIT: Duration = Duration::from_millis(1_500);

/// The compiled filters of the topics that this node publishes to.
pub(in crate::service) struct Matchers {
    pool: Arc<FairPool>,
    topics: Mutex<BTreeMap<(ShardId, TopicId), Arc<TopicEntry>>>,
}

#[derive(Default)]
struct TopicEntry {
    /// It is locked during a compilation, so that each revision is compiled once.
    matcher: tokio::sync::Mutex<Option<Arc<TopicMatcher>>>,
    /// See [`Matchers::pin_subscriptions`].
    subscriptions: Arc<RwLock<()>>,
}

impl Matchers {
    pub(in crate::service) fn new(pool: Arc<FairPool>) -> Self {
        Self { pool, topics: Mutex::default() }
    }

    /// Finds the subscriptions for each message. `party` pays for the time. Refuses:
    /// `TopicMissing`.
    /// Errors: `RateLimited`.
    pub(in crate::service) async fn find_matches(
        &self,
        shard: &RaftGroup<QueueMachine>,
        topic: TopicId,
        party: &str,
        messages: &[Publication],
    ) -> ServiceResult<Matches> {
        let matcher = self.matcher(shard, topic, party).await?;
        let matches = matcher.find_matches(messages, MAX_INLINE_STEPS);
        if !matches.is_too_costly {
            return Ok(matches);
        }

        let messages = messages.to_vec();
        // The other work of the publisher's team must not wait for the filters of its guests.
        let party =
            if matcher.has_guests() { &format!("{party} and its subscribers") } else { party };
        run_on(&self.pool, party, move || {
            matcher.find_matches_with_own_steps(&messages, MAX_FILTER_STEPS)
        })
        .await
    }

    /// Blocks changes of the topic's subscriptions until the guard is dropped. A publish that has
    /// lost a race with such a change calls this before it matches again, so that a series of
    /// changes cannot starve it.
    pub(in crate::service) async fn pin_subscriptions(
        &self,
        shard: ShardId,
        topic: TopicId,
    ) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.entry(shard, topic).subscriptions).read_owned().await
    }

    /// Takes the lock under which the subscriptions of a topic are changed. Keep the guard until
    /// the change is applied.
    pub(in crate::service) async fn begin_change(
        &self,
        shard: ShardId,
        topic: TopicId,
    ) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.entry(shard, topic).subscriptions).write_owned().await
    }

    /// Evicts the topics that were deleted, or whose shard this node does not lead.
    pub(in crate::service) fn prune(
        &self,
        find_shard: impl Fn(ShardId) -> Option<RaftGroup<QueueMachine>>,
    ) {
        let topics: Vec<_> = self.topics.lock().keys().copied().collect();
        for (shard, topic) in topics {
            let is_in_use = match find_shard(shard) {
                Some(replica) if replica.is_leader() => {
                    matches!(replica.with_machine(|it| it.topic_revision(topic)), Ok(Some(_)))
                }
                _ => false,
            };
            if !is_in_use {
                self.topics.lock().remove(&(shard, topic));
            }
        }
    }

    fn entry(&self, shard: ShardId, topic: TopicId) -> Arc<TopicEntry> {
        Arc::clone(self.topics.lock().entry((shard, topic)).or_default())
    }

    /// The compiled filters of the topic's current revision.
    async fn matcher(
        &self,
        shard: &RaftGroup<QueueMachine>,
        topic: TopicId,
        party: &str,
    ) -> ServiceResult<Arc<TopicMatcher>> {
        let entry = self.entry(shard.id(), topic);
        let mut cached = entry.matcher.lock().await;
        let revision = shard.with_machine(|machine| machine.topic_revision(topic))?;
        if let Some(matcher) = cached.as_ref()
            && Some(matcher.revision()) == revision
        {
            return Ok(Arc::clone(matcher));
        }

        let filters = shard.with_machine(|machine| machine.topic_filters(topic))?;
        let filters = filters.ok_or(Refusal::TopicMissing)?;
        let matcher = if filters.policy_bytes() <= MAX_INLINE_POLICY_BYTES {
            filters.compile()
        } else {
            // Without a time limit, because all further publishes need the result.
            self.pool.run(party, move || filters.compile()).await.ok_or_else(pool_failure)?
        };

        Ok(Arc::clone(cached.insert(Arc::new(matcher))))
    }
}

/// Runs the computation of a call on the pool. Errors: `RateLimited` if the earlier computations of
/// `party` take too long.
pub(in crate::service) async fn run_on<T: Send + 'static>(
    pool: &FairPool,
    party: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> ServiceResult<T> {
    let Ok(result) = timeout(MAX_POOL_WAIT, pool.run(party, work)).await else {
        let text = format!(
            "the filters and schedules of {party} need more than their share of the server's time; \
             retry later, or simplify them"
        );
        return Err(ServiceError::RateLimited { text, retry_after: MAX_POOL_WAIT });
    };

    result.ok_or_else(pool_failure)
}

fn pool_failure() -> ServiceError {
    ServiceError::not_applied("a computation has failed; see the server's log")
}
