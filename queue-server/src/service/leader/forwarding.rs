//! Runs each call at the leader of the shard that contains its queue or topic.
//!
//! ```text
//!  at_leader(request) ──> route ──> ask the shard's leader ─┬─ this node ────> run_at_leader
//!                           ^                               └─ another node ─> forward
//!                           └── retry if the queue has migrated
//! ```
//!
//! [`tercet_replica::RaftNode::ask_leader`] finds the leader, and retries when it changes. An
//! answer can be *lost* on the way: the old leader may have applied the call.
//!
//! Invariant: after a lost answer only a repeatable call is sent again, only to the same shard, and
//! any failure of it has an unknown outcome.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tercet_machine::ShardId;
use tercet_proto::queue::v1 as wire;
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::{NameKind, QueueMachine, Refusal};
use tercet_replica::{
    ErrorClass, Leader, LeaderMessage, LeaderRequest, NoResponse, RaftGroup, Retries,
};
use tokio::time::{Instant, sleep};

use crate::service::access::author::Author;
use crate::service::access::caller::Caller;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::leader_call::{AnyCall, AnyReply, LeaderCall, WithAuthor};
use crate::service::leader::shard_leader::{ShardLeader, moved_to};
use crate::service::parts::call_log;
use crate::service::parts::peer_calls::{decode_answer, unanswered};
use crate::service::parts::router::Shard;
use crate::service::state::QueueService;

/// How long a call waits for a leader.
pub(in crate::service) const LEADER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The timeout of a forwarded call, in addition to its own wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often an overdue call at this node checks whether the shard's writes have stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The extra time that an overdue call gets while the shard's writes still make progress.
const SLOW_LEADER_GRACE: Duration = Duration::from_secs(6);
/// The timeout of a forwarded call that is sent after [`LEADER_TIMEOUT`] has run out. It is shorter
/// than [`RESPONSE_TIMEOUT`], so that a call fails within five seconds.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a forwarded call still waits for a deposed leader. One that is alive answers by then.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(100);
/// A rewind takes several commands if the queue has very many lanes (its sub-queues by priority,
/// tenant and message group).
pub(in crate::service) const REWIND_TIMEOUT: Duration = Duration::from_secs(10);
/// A membership change takes two log entries, and the leader must first contact the new member.
pub(in crate::service) const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(9);

/// Runs a call at the leader of the shard that its queue or topic is in.
pub(in crate::service) async fn at_leader<C: LeaderCall>(
    service: &QueueService,
    mut call: C,
) -> ServiceResult<C::Reply> {
    at_leader_within(service, &mut call, &mut Retries::within(LEADER_TIMEOUT)).await
}

/// As [`at_leader`], for a call that may have had earlier attempts.
pub(super) async fn at_leader_within<C: LeaderCall>(
    service: &QueueService,
    call: &mut C,
    retries: &mut Retries,
) -> ServiceResult<C::Reply> {
    follow_route(service, call, retries).await?.of::<C>()
}

/// Runs a call at the leader of this shard.
pub(in crate::service) async fn in_shard<C: LeaderCall>(
    service: &QueueService,
    shard: ShardId,
    call: &C,
) -> ServiceResult<C::Reply> {
    let shard = service.router().shard(shard);
    let mut retries = Retries::within(LEADER_TIMEOUT);
    ask_leader(service, &shard, &mut call.clone(), &mut retries).await?.of::<C>()
}

/// As [`in_shard`], with one attempt at the last known leader.
pub(in crate::service) async fn at_leader_of<C: LeaderCall>(
    service: &QueueService,
    shard: ShardId,
    call: &C,
) -> ServiceResult<C::Reply> {
    let shard = service.router().shard(shard);
    ask_leader(service, &shard, &mut call.clone(), &mut Retries::none()).await?.of::<C>()
}

/// Asks the leader of the call's shard, and follows the queue or topic if it is in another shard by
/// now.
async fn follow_route(
    service: &QueueService,
    call: &mut dyn AnyCall,
    retries: &mut Retries,
) -> ServiceResult<AnyReply> {
    let mut shard = shard_of(service, call).await?;
    loop {
        let error = match ask_leader(service, &shard, call, retries).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };

        // Boxed, so that the future of a call stays small.
        shard = Box::pin(next_shard(service, shard.id(), call, error, retries)).await?;
    }
}

/// Decides whether a call that has failed in `shard` is retried in another shard. Returns that
/// shard after a backoff, or the error if there is no retry.
async fn next_shard(
    service: &QueueService,
    shard: ShardId,
    call: &dyn AnyCall,
    mut error: ServiceError,
    retries: &mut Retries,
) -> ServiceResult<Shard> {
    // After a lost answer, only the same shard can tell whether the call was applied.
    if retries.is_in_doubt() {
        return Err(error);
    }

    if error.is_missing() {
        let (kind, name) = target_of(call);
        let has_request_id = call.request_id().is_some();
        error = confirm_missing(service, shard, kind, name, has_request_id, error).await;
    }
    if !is_misrouted(&error, call.request_id()) || !retries.pause().await {
        return Err(error);
    }

    match error {
        ServiceError::Migrated { shard: Some(shard) } => Ok(service.router().shard(ShardId(shard))),
        _ => shard_of(service, call).await,
    }
}

async fn ask_leader(
    service: &QueueService,
    shard: &Shard,
    call: &mut dyn AnyCall,
    retries: &mut Retries,
) -> ServiceResult<AnyReply> {
    let mut request = ShardRequest { service, shard, call };
    let reply = service.node().replica().ask_leader(shard.id(), &mut request, retries).await;

    if matches!(reply, Ok(_) | Err(ServiceError::Refused { .. })) {
        service.leaderless_shards().remove(shard.id());
    }

    match reply {
        Err(error) if retries.is_in_doubt() => Err(after_lost_answer(error)),
        reply => reply,
    }
}

/// The shard for a call. If the queue has migrated, a retry still goes to the shard of its
/// request id, because only that shard has the result of the earlier attempt.
async fn shard_of(service: &QueueService, call: &dyn AnyCall) -> ServiceResult<Shard> {
    let (kind, name) = target_of(call);
    if kind == NameKind::Queue
        && let Some(request) = call.request_id()
        && let Some(shard) = former_shard(service, request, name)
    {
        return Ok(shard);
    }

    Ok(service.router().resolve(kind, name).await?.shard)
}

/// The shard of a request id, if `queue` may have migrated out of it.
fn former_shard(service: &QueueService, request: wire::RequestId, queue: &str) -> Option<Shard> {
    if !(1..=service.node().replica().shard_count()).contains(&request.shard) {
        return None;
    }

    let shard = service.router().shard(ShardId(request.shard));
    match shard.with_machine(|machine| machine.migrated_queue_id(queue).is_some()) {
        Some(false) => None,
        // A node without a replica cannot check for a migration. The shard's leader does.
        Some(true) | None => Some(shard),
    }
}

/// The fast path for clients that connect to leaders directly. Returns the call's shard, or
/// `None` if the call needs the usual routing, for example because its queue has migrated.
pub(in crate::service) fn direct_shard(
    service: &QueueService,
    call: &dyn AnyCall,
) -> ServiceResult<Option<Shard>> {
    let (kind, name) = target_of(call);
    let Some(route) = service.router().resolve_locally(kind, name)? else { return Ok(None) };

    let is_shard_of_request = call.request_id().is_none_or(|id| id.shard == route.shard.id().0);
    if !is_shard_of_request {
        // The call is routed to the shard of its request id.
        return Ok(None);
    }
    Ok(Some(route.shard))
}

fn target_of(call: &dyn AnyCall) -> (NameKind, &str) {
    call.target().expect("a call that is routed by name has a target")
}

/// Runs a call at this node, which leads its shard. `wait` is how long the call may block on
/// purpose, as in a long poll.
///
/// Errors: `Unknown` if the call is overdue, and the shard has stalled or the grace period is over
/// too.
pub(in crate::service) async fn with_deadline<T>(
    shard: &RaftGroup<QueueMachine>,
    wait: Duration,
    call: impl Future<Output = ServiceResult<T>>,
) -> ServiceResult<T> {
    let overdue = async {
        sleep(RESPONSE_TIMEOUT + wait).await;
        let deadline = Instant::now() + SLOW_LEADER_GRACE;
        while shard.is_leader() && !shard.status().health.is_stalled && Instant::now() < deadline {
            sleep(STALL_CHECK_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        reply = call => reply,
        () = overdue => Err(ServiceError::unknown("the writes of the shard do not complete")),
    }
}

/// A call on its way to the leader of one shard.
struct ShardRequest<'a> {
    service: &'a QueueService,
    shard: &'a Shard,
    call: &'a mut dyn AnyCall,
}

impl LeaderRequest for ShardRequest<'_> {
    type Reply = AnyReply;
    type Error = ServiceError;

    async fn run_here(&self, _: Duration) -> Option<ServiceResult<AnyReply>> {
        let shard = self.shard.led()?;
        let call = self.call.run_here(ShardLeader { service: self.service, shard });
        Some(with_deadline(shard, self.call.wait(), call).await)
    }

    fn message(&self, time_left: Duration) -> LeaderMessage {
        let timeout = RESPONSE_TIMEOUT.min(time_left.saturating_add(LATE_RESPONSE_TIMEOUT));
        let call = self.call.encode(self.shard.id());
        let level = self.service.node().replica().feature_level();
        LeaderMessage::forwarded_call(level, call, timeout + self.call.wait(), DEPOSED_LEADER_GRACE)
    }

    fn decode_response(&self, leader: &Leader, answer: Bytes) -> ServiceResult<AnyReply> {
        if let Some(id) = call_log::followed_call() {
            let request_id = id.text();
            tracing::debug!(target: call_log::TARGET, request_id, leader = leader.address, "the leader has answered");
        }
        decode_answer(answer).map(AnyReply::Encoded)
    }

    fn error_for(&self, reason: NoResponse) -> ServiceError {
        if !reason.is_lost() {
            self.service.leaderless_shards().insert(self.shard.id());
        }
        unanswered(reason)
    }

    fn classify(error: &ServiceError) -> ErrorClass {
        match error {
            ServiceError::NotLeader { .. } => ErrorClass::NotLeader,
            ServiceError::Unknown { .. } => ErrorClass::Unknown,
            _ => ErrorClass::Final,
        }
    }

    fn may_pause(&mut self) -> bool {
        self.service.leaderless_shards().insert(self.shard.id());
        true
    }

    fn is_repeatable(&self) -> bool {
        self.call.is_repeatable()
    }

    fn wait(&self) -> Duration {
        self.call.wait()
    }

    fn shorten_wait(&mut self, waited: Duration) {
        self.call.shorten_wait(waited);
    }
}

/// Whether a call was not applied and belongs in another shard. The state machine's refusal
/// `QueueMigrated` is retried only for a call without a request id. A caller with a request id gets
/// the refusal, because it needs a session in the new shard.
fn is_misrouted(error: &ServiceError, request: Option<wire::RequestId>) -> bool {
    match error {
        ServiceError::Migrated { .. } => true,
        ServiceError::Refused { number, .. } => {
            *number == Refusal::QueueMigrated.number() && request.is_none()
        }
        _ => false,
    }
}

/// Whether a call without a request id was not applied, and may succeed in another shard.
pub(super) fn needs_other_route(error: &ServiceError) -> bool {
    error.is_missing() || is_misrouted(error, None)
}

/// Makes the outcome of an error unknown, because an earlier attempt of the call may have been
/// applied.
pub(super) fn after_lost_answer(error: ServiceError) -> ServiceError {
    match error {
        ServiceError::Refused { text, .. } => {
            ServiceError::unknown(format!("an answer was lost, and then: {text}"))
        }
        error => error.after_change(),
    }
}

/// Checks the directory after `shard` has refused a call with `missing`. Returns that refusal,
/// unless the route was stale: the name was freed, and belongs to another shard now.
pub(in crate::service) async fn confirm_missing(
    service: &QueueService,
    shard: ShardId,
    kind: NameKind,
    name: &str,
    has_request_id: bool,
    missing: ServiceError,
) -> ServiceError {
    match service.router().resolve_fresh(kind, name).await {
        Ok(route) if route.shard.id() != shard => moved_to(route.shard.id(), has_request_id),
        Err(error) if !error.is_missing() => error,
        Ok(_) | Err(_) => missing,
    }
}

/// As [`at_leader`], for a call that makes or changes a flow.
pub(in crate::service) async fn at_leader_as<C: RequestMessage>(
    service: &QueueService,
    caller: &Caller,
    call: C,
) -> ServiceResult<C::Reply>
where
    WithAuthor<C>: LeaderCall<Reply = C::Reply>,
{
    let author = Author::of(caller, &service.node().quotas.teams())?;
    at_leader(service, WithAuthor { call, author }).await
}

/// Calls the leader of every shard of queues. Fails if any of these calls fails.
pub(in crate::service) async fn in_all_shards<C: LeaderCall>(
    service: &QueueService,
    call: &C,
) -> ServiceResult<Vec<C::Reply>> {
    let shards = service.router().shard_ids()?;
    try_join_all(shards.into_iter().map(|shard| in_shard(service, shard, call))).await
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::Outcome;
    use tercet_proto::queue::v1::*;

    use super::*;

    #[test]
    fn only_a_call_that_cannot_be_applied_twice_is_repeated_after_a_lost_answer() {
        let request = Some(wire::RequestId { session: 1, ..wire::RequestId::default() });
        let no_session = Some(wire::RequestId::default());
        let idempotency_key = "key".to_owned();
        assert!(SendRequest { request, ..SendRequest::default() }.is_repeatable());
        assert!(SendRequest { idempotency_key, ..SendRequest::default() }.is_repeatable());
        assert!(GetQueueRequest::default().is_repeatable());
        assert!(!SendRequest::default().is_repeatable());
        assert!(!SendRequest { request: no_session, ..SendRequest::default() }.is_repeatable());
        assert!(!PublishRequest::default().is_repeatable());
        assert!(!PurgeQueueRequest::default().is_repeatable());
        assert!(!AckRequest::default().is_repeatable());
        assert!(!ChangeFlowsRequest::default().is_repeatable());
    }

    #[test]
    fn after_a_lost_answer_each_failure_has_an_unknown_outcome() {
        for error in [
            ServiceError::from(Refusal::QueueFull),
            ServiceError::from(Refusal::QueueMigrated),
            ServiceError::Migrated { shard: Some(2) },
            ServiceError::not_applied("busy"),
            ServiceError::NotLeader { leader: None },
        ] {
            let last = after_lost_answer(error.clone());
            assert!(matches!(last.outcome(), Outcome::Unknown(_)), "{error}: {last:?}");
        }
    }

    #[test]
    fn a_long_poll_continues_at_a_new_leader_for_the_rest_of_its_wait() {
        // The wait of the request, the time that it has waited, and the wait of its next attempt.
        for (wait_ms, waited_ms, expected) in [
            (Some(20_000), 8_000, Some(12_000)),
            (Some(4_000), 8_000, Some(1)),
            (Some(0), 8_000, Some(0)),
            (None, 10, None),
            (None, 8_000, Some(1)),
        ] {
            let mut call = ReceiveRequest { wait_ms, ..ReceiveRequest::default() };
            AnyCall::shorten_wait(&mut call, Duration::from_millis(waited_ms));
            assert_eq!(call.wait_ms, expected, "{wait_ms:?} after {waited_ms} ms");
        }
    }

    #[test]
    fn only_a_request_that_was_not_applied_follows_its_queue() {
        let request = Some(wire::RequestId { session: 1, ..wire::RequestId::default() });
        // The error, and whether a call is sent again without and with a request id.
        for (error, expected) in [
            (ServiceError::unknown("no answer"), [false, false]),
            (ServiceError::from(Refusal::QueueFull), [false, false]),
            (ServiceError::from(Refusal::QueueMigrated), [true, false]),
            (ServiceError::Migrated { shard: None }, [true, true]),
        ] {
            assert_eq!([None, request].map(|id| is_misrouted(&error, id)), expected, "{error}");
        }
    }
}
