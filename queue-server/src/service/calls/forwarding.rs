//! Runs each call at the leader of the shard that holds its queue or topic.
//!
//! ```text
//!  at_leader(request) ──> route ──> ask the shard's leader ─┬─ this node ────> run_at_leader
//!                           ^                               └─ another node ─> forward
//!                           └── retry if the queue has migrated
//! ```
//!
//! [`tercet_replica::RaftNode::ask_leader`] finds the leader, and retries when it changes. An answer
//! can be *lost* on the way: the old leader may have applied the call.
//!
//! Invariant: after a lost answer only a repeatable call is sent again, only to the same shard, and
//! any failure of it has an unknown outcome.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use tercet_machine::{RequestId, ShardId};
use tercet_proto::queue::v1 as wire;
use tercet_queue_core::{Command, NameKind, QueueId, QueueMachine, Refusal, Reply};
use tercet_replica::{
    Applied, ErrorClass, Leader, LeaderMessage, LeaderRequest, NoResponse, RaftGroup, Retries,
};
use tokio::time::sleep;

use super::forwarded_calls::{decode_answer, encode_call, find_handler, unanswered};
use super::leader_call::{AnyCall, AnyReply, LeaderCall, LeaderContext};
use super::router::Shard;
use crate::service::QueueService;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// How long a call waits for a leader.
pub(in crate::service) const LEADER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The timeout of a forwarded call, in addition to its own wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a call that takes longer at this node checks whether the shard still writes.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same after [`LEADER_TIMEOUT`] is used up. So a call fails within five seconds.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a forwarded call still waits for a deposed leader. One that is alive answers by then.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(100);
/// A rewind takes several commands if the queue has very many lanes (its sub-queues by priority,
/// tenant and message group).
pub(in crate::service) const REWIND_TIMEOUT: Duration = Duration::from_secs(10);
/// A membership change takes two log entries, and the leader must first contact the new member.
pub(in crate::service) const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(9);

impl QueueService {
    /// Runs a call at the leader of the shard that its queue or topic is in.
    pub(in crate::service) async fn at_leader<C: LeaderCall>(
        &self,
        mut call: C,
    ) -> ServiceResult<C::Reply> {
        self.follow_route(&mut call).await?.of::<C>()
    }

    /// Runs a call at the leader of this shard.
    pub(in crate::service) async fn in_shard<C: LeaderCall>(
        &self,
        shard: ShardId,
        call: &C,
    ) -> ServiceResult<C::Reply> {
        let shard = self.router().shard(shard);
        let mut retries = Retries::within(LEADER_TIMEOUT);
        self.ask_leader(&shard, &mut call.clone(), &mut retries).await?.of::<C>()
    }

    /// As [`Self::in_shard`], with one attempt at the last known leader.
    pub(in crate::service) async fn at_leader_of<C: LeaderCall>(
        &self,
        shard: ShardId,
        call: &C,
    ) -> ServiceResult<C::Reply> {
        let shard = self.router().shard(shard);
        self.ask_leader(&shard, &mut call.clone(), &mut Retries::none()).await?.of::<C>()
    }

    async fn follow_route(&self, call: &mut dyn AnyCall) -> ServiceResult<AnyReply> {
        let mut retries = Retries::within(LEADER_TIMEOUT);
        let mut shard = self.shard_of(call).await?;
        loop {
            let error = match self.ask_leader(&shard, call, &mut retries).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            // Boxed, so that the future of a call stays small.
            shard = Box::pin(self.next_shard(shard.id(), call, error, &mut retries)).await?;
        }
    }

    /// Waits for the attempt after one that has failed in `shard`, and returns its shard. Fails if
    /// there is none.
    async fn next_shard(
        &self,
        shard: ShardId,
        call: &dyn AnyCall,
        mut error: ServiceError,
        retries: &mut Retries,
    ) -> ServiceResult<Shard> {
        if retries.is_in_doubt() {
            return Err(error);
        }
        if error.is_missing() {
            error = self
                .confirm_missing(shard, target_of(call), call.request_id().is_some(), error)
                .await;
        }
        if !is_misrouted(&error, call.request_id()) || !retries.pause().await {
            return Err(error);
        }
        match error {
            ServiceError::Migrated { shard: Some(shard) } => {
                Ok(self.router().shard(ShardId(shard)))
            }
            _ => self.shard_of(call).await,
        }
    }

    async fn ask_leader(
        &self,
        shard: &Shard,
        call: &mut dyn AnyCall,
        retries: &mut Retries,
    ) -> ServiceResult<AnyReply> {
        debug_assert!(find_handler(call.name()).is_some(), "LEADER_CALLS lacks {}", call.name());
        let mut request = ShardRequest { service: self, shard, call };
        let reply = self.node().replica().ask_leader(shard.id(), &mut request, retries).await;
        reply.map_err(|error| if retries.is_in_doubt() { after_lost_answer(error) } else { error })
    }

    /// The shard for a call. If the queue has migrated, a retry still goes to the shard of its
    /// request id, because only that shard has the result of the earlier attempt.
    async fn shard_of(&self, call: &dyn AnyCall) -> ServiceResult<Shard> {
        let (kind, name) = target_of(call);
        let request_shard = call.request_id().filter(|_| kind == NameKind::Queue).and_then(|id| {
            let is_listed = (1..=self.node().replica().shard_count()).contains(&id.shard);
            let shard = is_listed.then(|| self.router().shard(ShardId(id.shard)))?;
            // A node without a replica cannot check for a migration. The shard's leader does.
            let has_migrated =
                shard.with_machine(|machine| machine.migrated_queue_id(name).is_some());
            has_migrated.unwrap_or(true).then_some(shard)
        });
        match request_shard {
            Some(shard) => Ok(shard),
            None => Ok(self.router().resolve(kind, name).await?.shard),
        }
    }

    /// The fast path for clients that connect to leaders directly. Returns the call's shard, or
    /// `None` if the call needs the usual routing, for example because its queue has migrated.
    pub(super) fn direct_shard(&self, call: &dyn AnyCall) -> ServiceResult<Option<Shard>> {
        let (kind, name) = target_of(call);
        let Some(route) = self.router().resolve_locally(kind, name)? else { return Ok(None) };
        let is_shard_of_request = call.request_id().is_none_or(|id| id.shard == route.shard.id().0);
        if !is_shard_of_request {
            // The call is routed to the shard of its request id.
            return Ok(None);
        }
        Ok(Some(route.shard))
    }
}

fn target_of(call: &dyn AnyCall) -> (NameKind, &str) {
    call.target().expect("a call that is routed by name has a target")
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
        // As a forwarded call, this one does not wait for disks that hang.
        let stalled = async {
            sleep(RESPONSE_TIMEOUT + self.call.wait()).await;
            while !shard.status().health.is_stalled {
                sleep(STALL_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reply = self.call.run_here(LeaderContext { service: self.service, shard }) => Some(reply),
            () = stalled => Some(Err(ServiceError::unknown("the writes of the shard do not complete"))),
        }
    }

    fn message(&self, time_left: Duration) -> LeaderMessage {
        let timeout = RESPONSE_TIMEOUT.min(time_left.saturating_add(LATE_RESPONSE_TIMEOUT));
        let call = encode_call(self.call, self.shard.id());
        LeaderMessage::forwarded_call(call, timeout + self.call.wait(), DEPOSED_LEADER_GRACE)
    }

    fn decode_response(&self, _: &Leader, answer: Bytes) -> ServiceResult<AnyReply> {
        decode_answer(answer).map(AnyReply::Encoded)
    }

    fn error_for(&self, reason: NoResponse) -> ServiceError {
        unanswered(reason)
    }

    fn classify(error: &ServiceError) -> ErrorClass {
        match error {
            ServiceError::NotLeader { .. } => ErrorClass::NotLeader,
            ServiceError::Unknown { .. } => ErrorClass::Unknown,
            _ => ErrorClass::Final,
        }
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

/// The error of a call of which an earlier attempt may have been applied.
fn after_lost_answer(error: ServiceError) -> ServiceError {
    match error {
        ServiceError::Refused { text, .. } => {
            ServiceError::unknown(format!("an answer was lost, and then: {text}"))
        }
        error => error.after_change(),
    }
}

/// Converts a request id to the state machine's form. Fails if the id belongs to another shard.
pub(in crate::service) fn request_id(
    request: Option<wire::RequestId>,
    shard: ShardId,
) -> ServiceResult<RequestId> {
    match request.filter(|id| id.session != 0) {
        None => Ok(RequestId::NONE),
        Some(id) if id.shard != shard.0 => Err(ServiceError::other_shard(shard.0)),
        Some(wire::RequestId { session, sequence, owner, digest, .. }) => {
            Ok(RequestId { session, sequence, owner, digest })
        }
    }
}

/// Turns a refusal by the state machine into an error.
pub(in crate::service) fn check_refusal(applied: Applied<Reply>) -> ServiceResult<Applied<Reply>> {
    match applied.reply {
        Reply::Refused(refusal) => Err(refusal.into()),
        _ => Ok(applied),
    }
}

impl QueueService {
    /// Proposes a command to a shard that this node leads. A refusal of the state machine becomes an
    /// error.
    pub(in crate::service) async fn propose(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<Applied<Reply>> {
        let proposed = self.node().quotas.propose(shard, request, command).await?;
        check_refusal(shard.wait_for_reply(proposed.reply).await?)
    }

    /// As [`Self::propose`], for commands with an empty reply.
    pub(in crate::service) async fn propose_change(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<()> {
        match self.propose(shard, request, command).await?.reply {
            Reply::Done => Ok(()),
            other => Err(other.into()),
        }
    }

    /// Looks up a queue's id in a shard that this node leads, and converts the call's request id to
    /// the state machine's form.
    ///
    /// Refuses: `QueueNotFound`, after a linearizable read.
    pub(in crate::service) async fn resolve_ids(
        &self,
        shard: &RaftGroup<QueueMachine>,
        name: &str,
        request: Option<wire::RequestId>,
    ) -> ServiceResult<(QueueId, RequestId)> {
        let request = request_id(request, shard.id())?;
        let find = |machine: &QueueMachine| {
            let migrated_id =
                || machine.migrated_queue_id(name).filter(|_| request != RequestId::NONE);
            machine.queue_id(name).or_else(migrated_id)
        };
        if let Some(queue) = shard.with_machine(find)? {
            return Ok((queue, request));
        }
        // A new leader may not have applied the creation of the queue yet.
        let read_again = async {
            match shard.read(|view| find(view.machine)).await? {
                Some(queue) => Ok((queue, request)),
                None => Err(self.missing_queue_error(shard, name, request).await),
            }
        };
        read_again.boxed().await
    }

    /// The error for a queue that is not in this shard: it has moved or does not exist.
    pub(in crate::service) async fn missing_queue_error(
        &self,
        shard: &RaftGroup<QueueMachine>,
        name: &str,
        request: RequestId,
    ) -> ServiceError {
        let migration = shard.with_machine(|machine| {
            (machine.migrated_to(name), machine.incoming_queue_id(name).is_some())
        });
        match migration {
            Err(error) => return error.into(),
            Ok((Some(to), _)) => return ServiceError::Migrated { shard: Some(to.0) },
            Ok((None, true)) => return ServiceError::Migrated { shard: None },
            Ok((None, false)) => {}
        }
        match self.router().resolve_fresh(NameKind::Queue, name).await {
            Ok(route) if route.shard.id() == shard.id() => ServiceRefusal::QueueNotFound.into(),
            Ok(route) => moved_to(route.shard.id(), request != RequestId::NONE),
            Err(error) => error,
        }
    }

    /// Returns `missing`, the refusal of a call by `shard`, unless the route was stale: the name
    /// was freed, and belongs to another shard now.
    pub(in crate::service) async fn confirm_missing(
        &self,
        shard: ShardId,
        (kind, name): (NameKind, &str),
        has_request_id: bool,
        missing: ServiceError,
    ) -> ServiceError {
        match self.router().resolve_fresh(kind, name).await {
            Ok(route) if route.shard.id() != shard => moved_to(route.shard.id(), has_request_id),
            Err(error) if !error.is_missing() => error,
            Ok(_) | Err(_) => missing,
        }
    }
}

/// The error for a call that belongs in `shard`. A call with a request id needs a new id there.
fn moved_to(shard: ShardId, has_request_id: bool) -> ServiceError {
    if has_request_id {
        ServiceError::other_shard(shard.0)
    } else {
        ServiceError::Migrated { shard: Some(shard.0) }
    }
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
            (Some(4_000), 8_000, Some(0)),
            (None, 10, None),
            (None, 8_000, Some(0)),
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
