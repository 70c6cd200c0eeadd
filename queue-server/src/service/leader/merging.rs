//! Calls for one queue that reach this node together go to its leader as one call, and become one
//! command. An SDK sends, receives and deletes one message at a time, so a busy queue has many of them.
//!
//! ```text
//!  call ─┬─ few calls of its queue are running ─────────────────────────────> alone to the leader
//!        └─ group ──> one call, one command ─┬─ served: its own reply             ^
//!                                            └─ refused, or no message for it ────┘
//! ```
//!
//! A group waits for no timer, only for the other tasks that are ready to run. It takes the usual way of
//! a call and no other. Long polls, and the errors that concern one call, are left to the way alone.
//!
//! Invariant: a call goes on alone only if the group has not applied it, or if it is repeatable.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use tercet_machine::ServerBug;
use tercet_proto::Message;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::{NameKind, QueueId};
use tercet_replica::Retries;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::forwarding::{LEADER_TIMEOUT, at_leader_within};
use crate::service::leader::leader_call::{LeaderCall, ReplyFuture};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::mergers::{GroupResult, Member, Merger, Mergers, RunningCall};
use crate::service::state::QueueService;

/// A heavier call gains little, and stays alone. See [`Mergeable::weight`].
const MAX_WEIGHT: usize = 16;

/// The reply to each call of a group, in their order. A call without one has changed nothing.
pub(in crate::service) type Replies<C> = Vec<Option<<C as RequestMessage>::Reply>>;

/// A call for a queue that can share a command with others of its type. Its [`Group`] must be in the
/// list `LEADER_CALLS`.
pub(in crate::service) trait Mergeable: LeaderCall {
    /// The name under which a group is forwarded.
    const GROUP_NAME: &'static str;

    fn merger(mergers: &Mergers) -> &Merger<Self>;

    /// At least the number of its messages, or `None` if it cannot be merged. A group weighs at most
    /// `MAX_BATCH`. Either all calls with a weight are idempotent, or none.
    fn weight(&self) -> Option<usize>;

    /// Runs a group. The replies may end early. After a refusal, nothing has changed.
    fn run_together(
        calls: Vec<Self>,
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> impl Future<Output = ServiceResult<Replies<Self>>> + Send;
}

/// Calls for one queue. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct Group<C: Message + Default> {
    #[prost(message, repeated, tag = "1")]
    calls: Vec<C>,
}

/// [`Replies`], on their way back.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(in crate::service) struct GroupReply<R: Message + Default> {
    #[prost(message, repeated, tag = "1")]
    replies: Vec<OptionalReply<R>>,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
struct OptionalReply<R: Message + Default> {
    #[prost(message, optional, tag = "1")]
    reply: Option<R>,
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
        let run = async move {
            let (_, name) = self.target().ok_or(ServiceError::not_applied("the group is empty"))?;
            let (queue, _) = leader.resolve_ids(name, None).await?;
            let replies = C::run_together(self.calls, leader, queue).await?;
            Ok(GroupReply {
                replies: replies.into_iter().map(|reply| OptionalReply { reply }).collect(),
            })
        };
        run.boxed()
    }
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
    // Chaos and the spans of a trace belong to single calls.
    if service.duplicates().is_some() || tercet_proto::traces::traceparent().is_some() {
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
    let (calls, callers): (Vec<_>, Vec<_>) =
        members.into_iter().map(|member| (member.call, member.caller)).unzip();
    let mut group = Group { calls };
    let mut retries = Retries::within(LEADER_TIMEOUT);
    let result = match group.calls.len() {
        1 => Ok(GroupReply::default()),
        _ => at_leader_within(service, &mut group, &mut retries).await,
    };
    let (mut replies, failure) = match result {
        Ok(reply) => (reply.replies, None),
        // It may be due to one call, or to their number.
        Err(ServiceError::Refused { .. } | ServiceError::RateLimited { .. }) => (Vec::new(), None),
        Err(error) => (Vec::new(), Some(error)),
    };
    if ServerBug::MixesUpMergedCalls.is_planted() {
        replies.reverse();
    }
    let mut replies = replies.into_iter();
    for (mut call, caller) in group.calls.into_iter().zip(callers) {
        let result = match (replies.next().and_then(|it| it.reply), &failure) {
            (Some(reply), _) => GroupResult::Done(Ok(reply)),
            (None, Some(error)) => GroupResult::Done(Err(error.clone())),
            (None, None) => {
                if retries.is_in_doubt() {
                    // This marks it as a retry.
                    call.shorten_wait(Duration::ZERO);
                }
                GroupResult::Alone(call, retries.clone())
            }
        };
        // The caller may have gone meanwhile. So may that of a call that is alone.
        let _ = caller.send(result);
    }
}

#[cfg(test)]
mod tests;
