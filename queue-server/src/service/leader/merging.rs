//! Calls for one queue that reach this node together go to its leader as one call, and become one
//! command. An SDK sends, receives and deletes one message at a time, so a busy queue has many of them.
//!
//! ```text
//!  call ─┬─ few calls of its queue are running ─────────────────────────────> alone to the leader
//!        └─ group ──> one call, one command ─┬─ its own reply or refusal           ^
//!                                            └─ group refused, or no message ──────┘
//! ```
//!
//! A group waits for no timer, only for the other tasks that are ready to run. A call that has to wait for
//! messages, or to follow a queue that has moved, leaves its group. The leader runs a single call as a batch of one.
//!
//! Invariant: a call goes on alone only if the group has not applied it, or if it is repeatable.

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
use crate::service::parts::call_log::followed_call;
use crate::service::parts::mergers::{GroupResult, Member, Merger, Mergers, RunningCall};
use crate::service::parts::peer_calls::{decode_answer, encode_error};
use crate::service::state::QueueService;

/// A heavier call gains little, and stays alone. See [`Mergeable::weight`].
const MAX_WEIGHT: usize = 16;

/// The result of each call of a group, in their order. A call without one has changed nothing.
pub(in crate::service) type Results<C> = Vec<Option<ServiceResult<<C as RequestMessage>::Reply>>>;

/// The result of a batch of one call.
pub(in crate::service) fn only_result<R>(
    mut results: Vec<Option<ServiceResult<R>>>,
) -> ServiceResult<R> {
    results.pop().flatten().expect("a single command has a reply")
}

/// A call for a queue that can share a command with others of its type. Its [`Group`] must be in the
/// list of `register_calls`.
pub(in crate::service) trait Mergeable: LeaderCall {
    /// The name under which a group is forwarded.
    const GROUP_NAME: &'static str;

    fn merger(mergers: &Mergers) -> &Merger<Self>;

    /// At least the number of its messages, or `None` if it cannot be merged. A group weighs at most
    /// `MAX_BATCH`. Either all calls with a weight are idempotent, or none.
    fn weight(&self) -> Option<usize>;

    /// Runs a group. The results may end early. After a refusal, nothing has changed.
    fn run_together(
        calls: &[Self],
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> impl Future<Output = ServiceResult<Results<Self>>> + Send;

    /// Adds a call that has ended in its group to the request counters of its queue.
    fn count(&self, leader: ShardLeader<'_>, queue: QueueId);
}

/// Calls for one queue. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct Group<C: Message + Default> {
    #[prost(message, repeated, tag = "1")]
    calls: Vec<C>,
}

/// [`Results`], on their way back.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct GroupReply<R: Message + Default> {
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
        self.reply.map(Ok).or_else(|| decode_answer(self.error?).err().map(Err))
    }
}

impl<C: Mergeable> RequestMessage for Group<C> {
    type Reply = GroupReply<C::Reply>;

    const NAME: &'static str = C::GROUP_NAME;
}

impl<C: Mergeable> LeaderCall for Group<C> {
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
        let (_, name) = self.target().ok_or(ServiceError::not_applied("the group is empty"))?;
        let (queue, _) = leader.resolve_ids(name, None).await?;
        let mut uncounted = UncountedCalls { calls: &self.calls, leader, queue };
        let results = C::run_together(&self.calls, leader, queue).await;
        // A call that goes on alone is counted then.
        if results.as_ref().err().is_none_or(is_refused) {
            uncounted.calls = &[];
        }
        let results = results?;
        for (call, _) in self.calls.iter().zip(&results).filter(|(_, result)| result.is_some()) {
            call.count(leader, queue);
        }
        Ok(GroupReply { results: results.into_iter().map(CallResult::new).collect() })
    }
}

/// Counts its calls when it is dropped. So a group is counted also if it fails, or is given up.
struct UncountedCalls<'a, C: Mergeable> {
    calls: &'a [C],
    leader: ShardLeader<'a>,
    queue: QueueId,
}

impl<C: Mergeable> Drop for UncountedCalls<'_, C> {
    fn drop(&mut self) {
        self.calls.iter().for_each(|call| call.count(self.leader, self.queue));
    }
}

/// Whether a group was refused. That may be due to one call, or to their number.
const fn is_refused(error: &ServiceError) -> bool {
    matches!(error, ServiceError::Refused { .. } | ServiceError::RateLimited { .. })
}

/// Runs a call at the leader of its queue, with others if there are many.
pub(in crate::service) async fn at_leader_merged<C: Mergeable>(
    service: &QueueService,
    mut call: C,
) -> ServiceResult<C::Reply> {
    let running = begin(service, &call);
    let mut retries = Retries::within(LEADER_TIMEOUT);
    if let Some((running, weight)) = &running
        && running.should_merge()
    {
        let (caller, result) = oneshot::channel();
        if let Some(queue) = running.join(Member { call, weight: *weight, caller }) {
            // Not in the task of a caller, which may be cancelled or wait for its connection.
            tercet_runtime::spawn(run_next_groups::<C>(service.clone(), queue));
        }
        (call, retries) = match result.await {
            Ok(GroupResult::Done(result)) => return result,
            Ok(GroupResult::Alone(call, retries)) => (call, retries),
            Err(_) => return Err(ServiceError::unknown("the call ended without an answer")),
        };
    }
    at_leader_within(service, &mut call, &mut retries).await
}

/// Counts a call as running, and returns its weight. Returns `None` if it cannot be merged.
fn begin<'a, C: Mergeable>(
    service: &'a QueueService,
    call: &C,
) -> Option<(RunningCall<'a, C>, usize)> {
    // Chaos, the spans of a trace and the lines of `debug` belong to single calls.
    if service.duplicates().is_some()
        || tercet_proto::traces::traceparent().is_some()
        || followed_call().is_some()
    {
        return None;
    }
    let weight = call.weight().filter(|weight| (1..=MAX_WEIGHT).contains(weight))?;
    let (_, queue) = call.target()?;
    Some((C::merger(service.mergers()).begin(queue), weight))
}

async fn run_next_groups<C: Mergeable>(service: QueueService, queue: Arc<str>) {
    yield_now().await;
    let groups = C::merger(service.mergers()).take_groups(&queue);
    join_all(groups.into_iter().map(|members| run_group(&service, members))).await;
}

async fn run_group<C: Mergeable>(service: &QueueService, members: Vec<Member<C>>) {
    let (calls, mut callers): (Vec<_>, Vec<_>) =
        members.into_iter().map(|member| (member.call, member.caller)).unzip();
    let mut group = Group { calls };
    let mut retries = Retries::within(LEADER_TIMEOUT);
    let began = Instant::now();
    let all_gone = async {
        for caller in &mut callers {
            caller.closed().await;
        }
    };
    let results = tokio::select! {
        biased;
        results = ask_together(service, &mut group, &mut retries) => results,
        () = all_gone => return,
    };
    let mut results = results.into_iter();
    for (mut call, caller) in group.calls.into_iter().zip(callers) {
        let result = match results.next().flatten() {
            Some(Err(error)) if retries.is_in_doubt() => Some(Err(after_lost_answer(error))),
            Some(Err(error)) if needs_other_route(&error) => None,
            result => result,
        };
        let result = result.map_or_else(
            || {
                call.shorten_wait(began.elapsed());
                GroupResult::Alone(call, retries.clone())
            },
            GroupResult::Done,
        );
        // The caller may have gone meanwhile. So may that of a call that is alone.
        let _ = caller.send(result);
    }
}

/// Runs a group at its leader, unless it has only one call.
async fn ask_together<C: Mergeable>(
    service: &QueueService,
    group: &mut Group<C>,
    retries: &mut Retries,
) -> Results<C> {
    if group.calls.len() == 1 {
        return Vec::new();
    }
    let error = match at_leader_within(service, group, retries).await {
        Ok(reply) => return reply.results.into_iter().map(CallResult::into_result).collect(),
        Err(error) => error,
    };
    // After a lost answer a refusal looks unknown.
    let goes_on_alone = is_refused(&error)
        || (retries.is_in_doubt() && group.is_idempotent() && retries.pause().await);
    group.calls.iter().map(|_| (!goes_on_alone).then(|| Err(error.clone()))).collect()
}

#[cfg(test)]
mod tests;
