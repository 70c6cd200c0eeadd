//! Batching. Concurrent calls of one type for one queue go to its leader as one call, and become
//! one command. An SDK sends, receives and deletes one message at a time, so a busy queue has many
//! such calls.
//!
//! ```text
//!  call ─┬─ few calls of its queue are running ─────────────────────────────> unbatched to the leader
//!        └─ batch ──> one call, one command ─┬─ its own reply or refusal           ^
//!                                            └─ batch refused, or no message ──────┘
//! ```
//!
//! There is no linger time: a batch collects calls only while its task yields once. A call that has
//! to wait for messages, or to follow a queue that has migrated, is retried unbatched. The leader
//! runs an unbatched call as a batch of one. In the log, the commands of a larger batch are one
//! `Command::Merged`.
//!
//! Invariant: a call is retried unbatched only if the batch has not applied it, or if it is
//! repeatable.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use tercet_proto::Message;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::{NameKind, QueueId};
use tercet_replica::Retries;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::forwarding::{
    LEADER_TIMEOUT, after_lost_answer, at_leader_within, needs_other_route,
};
use crate::service::leader::leader_call::{LeaderCall, ReplyFuture};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::batchers::{BatchOutcome, Batcher, Batchers, Member, RunningCall};
use crate::service::parts::call_log::followed_call;
use crate::service::parts::peer_calls::{decode_answer, encode_error};
use crate::service::state::QueueService;

/// A heavier call gains little from batching, and is sent unbatched. See [`Batchable::weight`].
const MAX_WEIGHT: usize = 16;

/// The result of each call of a batch, in their order. A call without one has changed nothing.
pub(in crate::service) type Results<C> = Vec<Option<ServiceResult<<C as RequestMessage>::Reply>>>;

/// The result of a batch of one call.
pub(in crate::service) fn only_result<R>(
    mut results: Vec<Option<ServiceResult<R>>>,
) -> ServiceResult<R> {
    results.pop().flatten().expect("a single command has a reply")
}

/// A call for a queue that can share a command with others of its type. Its [`Batch`] must be in
/// the list of `register_calls`.
pub(in crate::service) trait Batchable: LeaderCall {
    /// The name under which a batch is forwarded.
    const BATCH_NAME: &'static str;

    fn batcher(batchers: &Batchers) -> &Batcher<Self>;

    /// How much of a batch the call takes, which is at least the number of its messages. `None`
    /// means that it cannot be batched. A batch weighs at most `MAX_BATCH`.
    ///
    /// Invariant: either all calls of this type that have a weight are idempotent, or none is.
    fn weight(&self) -> Option<usize>;

    /// Runs a batch. There may be fewer results than calls. After a refusal, nothing has changed.
    fn run_batch_at_leader(
        calls: &[Self],
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> impl Future<Output = ServiceResult<Results<Self>>> + Send;

    /// Adds a call that has ended in its batch to the request counters of its queue.
    fn count(&self, leader: ShardLeader<'_>, queue: QueueId);
}

/// Calls for one queue. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct Batch<C: Message + Default> {
    #[prost(message, repeated, tag = "1")]
    calls: Vec<C>,
}

/// [`Results`], encoded for the node that has forwarded the batch.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct BatchReply<R: Message + Default> {
    #[prost(message, repeated, tag = "1")]
    results: Vec<CallResult<R>>,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
struct CallResult<R: Message + Default> {
    #[prost(message, optional, tag = "1")]
    reply: Option<R>,
    /// As in the answer to a forwarded call.
    #[prost(bytes = "bytes", optional, tag = "2")]
    error: Option<Bytes>,
}

impl<R: Message + Default> CallResult<R> {
    fn new(result: Option<ServiceResult<R>>) -> Self {
        match result.transpose() {
            Ok(reply) => Self { reply, error: None },
            Err(error) => Self { reply: None, error: Some(encode_error(error)) },
        }
    }

    fn into_result(self) -> Option<ServiceResult<R>> {
        if let Some(reply) = self.reply {
            return Some(Ok(reply));
        }
        let error = decode_answer(self.error?).err()?;
        Some(Err(error))
    }
}

impl<C: Batchable> RequestMessage for Batch<C> {
    type Reply = BatchReply<C::Reply>;

    const NAME: &'static str = C::BATCH_NAME;
}

impl<C: Batchable> LeaderCall for Batch<C> {
    fn target(&self) -> Option<(NameKind, &str)> {
        self.calls.first()?.target()
    }

    fn is_idempotent(&self) -> bool {
        self.calls.iter().all(C::is_idempotent)
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        async move { self.attempt_at_leader(leader).await }.boxed()
    }

    async fn attempt_at_leader(&self, leader: ShardLeader<'_>) -> ServiceResult<Self::Reply> {
        let (_, name) = self.target().ok_or(ServiceError::not_applied("the batch is empty"))?;
        let (queue, _) = leader.resolve_ids(name, None).await?;

        let mut uncounted = UncountedCalls { calls: &self.calls, leader, queue };
        let results = C::run_batch_at_leader(&self.calls, leader, queue).await;
        // A call that is retried unbatched is counted by that retry.
        match &results {
            Err(error) if !is_refused(error) => {}
            _ => uncounted.calls = &[],
        }
        let results = results?;

        for (call, result) in self.calls.iter().zip(&results) {
            if result.is_some() {
                call.count(leader, queue);
            }
        }
        Ok(BatchReply { results: results.into_iter().map(CallResult::new).collect() })
    }
}

/// Counts its calls when it is dropped. So a batch is counted even if it fails or is cancelled.
struct UncountedCalls<'a, C: Batchable> {
    calls: &'a [C],
    leader: ShardLeader<'a>,
    queue: QueueId,
}

impl<C: Batchable> Drop for UncountedCalls<'_, C> {
    fn drop(&mut self) {
        self.calls.iter().for_each(|call| call.count(self.leader, self.queue));
    }
}

/// Whether a batch was refused as a whole. The cause may be a single call, or their number.
const fn is_refused(error: &ServiceError) -> bool {
    matches!(error, ServiceError::Refused { .. } | ServiceError::RateLimited { .. })
}

/// Runs a call at the leader of its queue. It joins a batch if many such calls are running.
pub(in crate::service) async fn at_leader_batched<C: Batchable>(
    service: &QueueService,
    mut call: C,
) -> ServiceResult<C::Reply> {
    let running = begin(service, &call);
    let mut retries = Retries::within(LEADER_TIMEOUT);

    if let Some((running, weight)) = &running
        && running.should_batch()
    {
        let (caller, result) = oneshot::channel();
        if let Some(queue) = running.join(Member { call, weight: *weight, caller }) {
            // The batch gets its own task, because a caller's task may be cancelled, or block on
            // its connection.
            tercet_runtime::spawn(run_next_batches::<C>(service.clone(), queue));
        }

        (call, retries) = match result.await {
            Ok(BatchOutcome::Done(result)) => return result,
            Ok(BatchOutcome::RetryUnbatched(call, retries)) => (call, retries),
            Err(_) => return Err(ServiceError::unknown("the call ended without an answer")),
        };
    }

    at_leader_within(service, &mut call, &mut retries).await
}

/// Counts a call as running, and returns its weight. Returns `None` if it cannot be batched.
fn begin<'a, C: Batchable>(
    service: &'a QueueService,
    call: &C,
) -> Option<(RunningCall<'a, C>, usize)> {
    // The duplicates of `--chaos`, the spans of a trace and the debug log all work on single calls.
    if service.duplicates().is_some()
        || tercet_proto::traces::traceparent().is_some()
        || followed_call().is_some()
    {
        return None;
    }

    let weight = call.weight()?;
    if !(1..=MAX_WEIGHT).contains(&weight) {
        return None;
    }

    let (_, queue) = call.target()?;
    Some((C::batcher(service.batchers()).begin(queue), weight))
}

async fn run_next_batches<C: Batchable>(service: QueueService, queue: Arc<str>) {
    // Lets the other tasks that are ready run first, so that their calls can join.
    yield_now().await;

    let batches = C::batcher(service.batchers()).take_batches(&queue);
    join_all(batches.into_iter().map(|members| run_batch(&service, members))).await;
}

/// Runs one batch, and tells each caller its result, or that it has to retry unbatched.
async fn run_batch<C: Batchable>(service: &QueueService, members: Vec<Member<C>>) {
    let (calls, mut callers): (Vec<_>, Vec<_>) =
        members.into_iter().map(|member| (member.call, member.caller)).unzip();
    let mut batch = Batch { calls };
    let mut retries = Retries::within(LEADER_TIMEOUT);
    let began = Instant::now();

    let all_callers_gone = async {
        for caller in &mut callers {
            caller.closed().await;
        }
    };
    let results = tokio::select! {
        biased;
        results = ask_leader(service, &mut batch, &mut retries) => results,
        () = all_callers_gone => return,
    };

    let mut results = results.into_iter();
    for (mut call, caller) in batch.calls.into_iter().zip(callers) {
        let result = match results.next().flatten() {
            Some(Err(error)) if retries.is_in_doubt() => Some(Err(after_lost_answer(error))),
            Some(Err(error)) if needs_other_route(&error) => None,
            result => result,
        };
        let outcome = match result {
            Some(result) => BatchOutcome::Done(result),
            None => {
                call.shorten_wait(began.elapsed());
                BatchOutcome::RetryUnbatched(call, retries.clone())
            }
        };

        // The caller may have been cancelled meanwhile, which can happen to an unbatched call too.
        let _ = caller.send(outcome);
    }
}

/// Runs a batch at its leader. A batch of one call is not sent, so that call runs unbatched.
async fn ask_leader<C: Batchable>(
    service: &QueueService,
    batch: &mut Batch<C>,
    retries: &mut Retries,
) -> Results<C> {
    if batch.calls.len() == 1 {
        return Vec::new();
    }

    let error = match at_leader_within(service, batch, retries).await {
        Ok(reply) => return reply.results.into_iter().map(CallResult::into_result).collect(),
        Err(error) => error,
    };

    // After a lost answer, even a refusal is reported as an unknown outcome. Idempotent calls can
    // still be retried then.
    let retries_unbatched = is_refused(&error)
        || (retries.is_in_doubt() && batch.is_idempotent() && retries.pause().await);
    if retries_unbatched {
        return Vec::new();
    }
    batch.calls.iter().map(|_| Some(Err(error.clone()))).collect()
}

#[cfg(test)]
mod tests;
