//! Runs each call at the leader of the shard that holds its queue or topic. Any other node
//! forwards the request to that leader.
//!
//! ```text
//!  at_leader(request) ──> route ──> is this node the leader? ─┬─ yes ─> run_at_leader
//!                           ^                                 └─ no ──> forward
//!                           └── retry if the leader has changed or the queue has migrated
//! ```
//!
//! Nodes authenticate each other by their certificates. The forwarding node has already authorized
//! the caller, and the request id identifies the caller to the shard.
//!
//! A forwarded call is given up as soon as another leader is known. Its answer is then *lost*: the
//! old leader may have applied it.
//!
//! Invariant: after a lost answer only a repeatable call is sent again, only to the same shard, and
//! any failure of it has an unknown outcome.

use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tercet_machine::{RequestId, ShardId};
use tercet_proto::admin::v1::*;
use tercet_proto::outcome::{Outcome, failure_of, outcome_of, status_of};
use tercet_proto::queue::v1::{self as wire, *};
use tercet_proto::{Message, traces};
use tercet_queue_core::{Command, NameKind, QueueId, QueueMachine, Refusal, Reply};
use tercet_replica::{
    Applied, ForwardedCallHandler, Leader, RaftGroup, ShardError, TransportError,
};
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;

use super::router::Shard;
use crate::service::calls::table::run_forwarded;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::{QueueService, ServiceState};

/// How long a call waits for a leader.
pub(in crate::service) const LEADER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The first and the longest pause between attempts.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The timeout of a forwarded call, in addition to its own wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a forwarded call still waits for a deposed leader. One that is alive answers by then.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(100);
/// A rewind takes several commands if the queue has very many lanes (its sub-queues by priority,
/// tenant and message group).
pub(in crate::service) const REWIND_TIMEOUT: Duration = Duration::from_secs(10);
/// A membership change takes two log entries, and the leader must first contact the new member.
pub(in crate::service) const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(9);

/// A request that runs at the leader of a shard.
pub(crate) trait LeaderCall: Message + Default + Clone {
    type Reply: Message + Default;

    const NAME: &'static str;

    fn request_id(&self) -> Option<wire::RequestId> {
        None
    }

    /// How long the request may block at the leader, as in a long poll.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Takes the time that an attempt has `waited` off the wait of the next one.
    fn shorten_wait(&mut self, _waited: Duration) {}

    /// Whether a call without a request id may be sent again although it may have been applied.
    fn is_idempotent(&self) -> bool {
        false
    }

    fn run_at_leader(
        self,
        service: &QueueService,
        shard: &RaftGroup<QueueMachine>,
    ) -> impl Future<Output = ServiceResult<Self::Reply>> + Send;
}

/// A request about one queue or topic.
pub(crate) trait NamedCall: LeaderCall {
    fn target(&self) -> (NameKind, &str);
}

impl QueueService {
    /// Runs a call at the leader of the shard that its queue or topic is in. All that follows a
    /// failure is boxed, so that the future of a call stays small.
    pub(in crate::service) async fn at_leader<C: NamedCall>(
        &self,
        mut call: C,
    ) -> ServiceResult<C::Reply> {
        let mut retries = Retries::new();
        let mut shard = self.shard_of(&call).await?;
        loop {
            let began = Instant::now();
            let failure = match self.attempt(&shard, &call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            Box::pin(self.prepare_retry(failure, began, &mut retries, &mut shard, &mut call))
                .await?;
        }
    }

    /// Waits for the next attempt, and sets its shard. Fails if there is none.
    async fn prepare_retry(
        &self,
        mut failure: FailedAttempt,
        began: Instant,
        retries: &mut Retries,
        shard: &mut Shard,
        call: &mut impl NamedCall,
    ) -> ServiceResult<()> {
        if failure.error.is_missing() {
            failure.error = self.confirm_missing(shard.id(), call, failure.error).await;
        }
        let migrated_to =
            if let ServiceError::Migrated { shard } = failure.error { shard } else { None };
        let is_misrouted = is_misrouted(&failure.error, call.request_id());
        let pause = retries.next_pause(failure, is_misrouted, call, began)?;
        sleep(pause).await;
        let id = match migrated_to {
            _ if retries.is_in_doubt => shard.id(),
            Some(shard) => ShardId(shard),
            None => self.shard_of(call).await?.id(),
        };
        *shard = self.router().shard(id);
        Ok(())
    }

    /// Runs a call at the leader of this shard.
    pub(in crate::service) async fn in_shard<C: LeaderCall>(
        &self,
        shard: ShardId,
        call: &C,
    ) -> ServiceResult<C::Reply> {
        let (mut call, mut retries) = (call.clone(), Retries::new());
        loop {
            let began = Instant::now();
            let failure = match self.attempt(&self.router().shard(shard), &call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            sleep(retries.next_pause(failure, false, &mut call, began)?).await;
        }
    }

    /// Runs a call once, at the last known leader of a shard. Unlike [`Self::in_shard`], it does
    /// not retry.
    pub(in crate::service) async fn at_leader_of<C: LeaderCall>(
        &self,
        shard: ShardId,
        call: &C,
    ) -> ServiceResult<C::Reply> {
        self.attempt(&self.router().shard(shard), call).await.map_err(|failure| failure.error)
    }

    async fn attempt<C: LeaderCall>(
        &self,
        shard: &Shard,
        call: &C,
    ) -> Result<C::Reply, FailedAttempt> {
        if let Some(shard) = shard.led() {
            let answer = call.clone().run_at_leader(self, shard).boxed().await;
            return answer.map_err(|error| FailedAttempt::answered(error, !shard.is_leader()));
        }
        self.attempt_remotely(shard.id(), call).boxed().await
    }

    async fn attempt_remotely<C: LeaderCall>(
        &self,
        shard: ShardId,
        call: &C,
    ) -> Result<C::Reply, FailedAttempt> {
        let replica = self.node().replica();
        let no_leader =
            |_| FailedAttempt::answered(ServiceError::NotLeader { leader: None }, false);
        let leader = replica.find_leader(shard).await.map_err(no_leader)?;
        let forwarded = ForwardedCall {
            name: C::NAME.to_owned(),
            shard: shard.0,
            traceparent: traces::traceparent().unwrap_or_default(),
        };
        let forwarded = with_header(&{ forwarded }, call);
        let answer = pin!(self.forward(&leader, forwarded, RESPONSE_TIMEOUT + call.wait()));
        let answer =
            replica.while_led_by(shard, &leader, call.wait(), DEPOSED_LEADER_GRACE, answer);
        let failure = match answer.await {
            Some(Ok(Ok(reply))) => return Ok(reply),
            Some(Ok(Err(error @ ServiceError::Unknown { .. }))) => {
                replica.forget_leader(shard, &leader);
                let now = replica.find_leader(shard).boxed().await;
                let is_deposed = !now.is_ok_and(|now| now.node == leader.node);
                return Err(FailedAttempt::answered(error, is_deposed));
            }
            Some(Ok(Err(error))) => FailedAttempt::answered(error, false),
            Some(Err(broken)) => FailedAttempt::lost(broken),
            None => FailedAttempt::lost("the leader changed before it replied"),
        };
        if failure.is_lost || matches!(failure.error, ServiceError::NotLeader { .. }) {
            replica.forget_leader(shard, &leader);
        }
        Err(failure)
    }

    /// The shard for a call. If the queue has migrated, a retry still goes to the shard of its
    /// request id, because only that shard has the result of the earlier attempt.
    async fn shard_of<C: NamedCall>(&self, call: &C) -> ServiceResult<Shard> {
        let (kind, name) = call.target();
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
    pub(in crate::service) fn direct_shard<C: NamedCall>(
        &self,
        call: &C,
    ) -> ServiceResult<Option<Shard>> {
        let (kind, name) = call.target();
        let Some(route) = self.router().resolve_locally(kind, name)? else { return Ok(None) };
        let is_shard_of_request = call.request_id().is_none_or(|id| id.shard == route.shard.id().0);
        if !is_shard_of_request {
            // The call is routed to the shard of its request id.
            return Ok(None);
        }
        Ok(Some(route.shard))
    }

    /// Sends a call to a node and waits for its answer. Fails if the answer is lost.
    async fn forward<R: Message + Default>(
        &self,
        to: &Leader,
        call: Bytes,
        time_limit: Duration,
    ) -> Result<ServiceResult<R>, TransportError> {
        let decode = |mut answer: Bytes| {
            let header = ForwardedReply::decode_length_delimited(&mut answer);
            if let Some(error) = header.map_err(ServiceError::unknown)?.error() {
                return Err(error);
            }
            R::decode(answer).map_err(ServiceError::unknown)
        };
        match self.node().replica().forward_call(to, call, time_limit).await {
            Err(TransportError::Unreachable { .. }) => {
                Ok(Err(ServiceError::NotLeader { leader: None }))
            }
            answer => answer.map(decode),
        }
    }

    /// Fetches the status of another node. Fails if that node does not respond in time.
    pub(crate) async fn status_of(
        &self,
        node: &Leader,
        time_limit: Duration,
    ) -> ServiceResult<StatusReply> {
        self.call_node(node, NODE_STATUS, &(), time_limit).await
    }

    /// Makes a call that is for a node and not for a shard.
    pub(in crate::service) async fn call_node<R: Message + Default>(
        &self,
        node: &Leader,
        name: &str,
        request: &impl Message,
        time_limit: Duration,
    ) -> ServiceResult<R> {
        let call = ForwardedCall { name: name.to_owned(), ..ForwardedCall::default() };
        let answer = self.forward(node, with_header(&call, request), time_limit).await;
        answer.map_err(ServiceError::unknown)?
    }
}

/// Whether a call was not applied and should be retried elsewhere. The state machine's refusal
/// `QueueMigrated` is retried only for a call without a request id. A caller with a request id gets
/// the refusal, because it needs a session in the new shard.
fn is_misrouted(error: &ServiceError, request: Option<wire::RequestId>) -> bool {
    match error {
        ServiceError::NotLeader { .. } | ServiceError::Migrated { .. } => true,
        ServiceError::Refused { number, .. } => {
            *number == Refusal::QueueMigrated.number() && request.is_none()
        }
        _ => false,
    }
}

/// An attempt that has no reply.
struct FailedAttempt {
    error: ServiceError,
    /// The outcome is unknown because the leader or the connection to it was lost.
    is_lost: bool,
}

impl FailedAttempt {
    const fn answered(error: ServiceError, is_deposed: bool) -> Self {
        let is_lost = is_deposed && matches!(error, ServiceError::Unknown { .. });
        Self { error, is_lost }
    }

    fn lost(reason: impl std::fmt::Display) -> Self {
        Self { error: ServiceError::unknown(reason), is_lost: true }
    }
}

/// Decides whether and when a call is sent again.
struct Retries {
    until: Instant,
    pause: Duration,
    /// Whether an earlier attempt may have been applied.
    is_in_doubt: bool,
}

impl Retries {
    fn new() -> Self {
        Self { until: Instant::now() + LEADER_TIMEOUT, pause: MIN_PAUSE, is_in_doubt: false }
    }

    /// Returns the pause before the next attempt, or the error with which the call ends. The failed
    /// attempt `began` at that time. If it `is_misrouted`, the next may go to another shard.
    fn next_pause(
        &mut self,
        FailedAttempt { error, is_lost }: FailedAttempt,
        is_misrouted: bool,
        call: &mut impl LeaderCall,
        began: Instant,
    ) -> ServiceResult<Duration> {
        let may_retry = if is_lost {
            call.request_id().is_some() || call.is_idempotent()
        } else {
            matches!(error, ServiceError::NotLeader { .. }) || (is_misrouted && !self.is_in_doubt)
        };
        self.is_in_doubt |= is_lost;
        // The wait of a long poll is no wait for a leader.
        let waited = began.elapsed().min(call.wait());
        self.until += waited;
        call.shorten_wait(waited);
        let pause = self.pause;
        self.pause = MAX_PAUSE.min(pause * 2);
        if may_retry && Instant::now() + pause < self.until {
            return Ok(pause);
        }
        Err(match error {
            ServiceError::Refused { text, .. } if self.is_in_doubt => {
                ServiceError::unknown(format!("an answer was lost, and then: {text}"))
            }
            error if self.is_in_doubt => error.after_change(),
            error => error,
        })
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
        call: &impl NamedCall,
        missing: ServiceError,
    ) -> ServiceError {
        let (kind, name) = call.target();
        match self.router().resolve_fresh(kind, name).await {
            Ok(route) if route.shard.id() != shard => {
                moved_to(route.shard.id(), call.request_id().is_some())
            }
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

/// The name of the forwarded call for a node's status.
pub(in crate::service) const NODE_STATUS: &str = "StatusRequest";

/// Encodes a message behind its header, which has a length prefix.
fn with_header(header: &impl Message, message: &impl Message) -> Bytes {
    const PREFIX_BYTES: usize = 4;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + header.encoded_len() + message.encoded_len());
    let encoded = header.encode_length_delimited(&mut bytes).and(message.encode(&mut bytes));
    encoded.expect("a vector grows");
    bytes.into()
}

/// Encodes the reply to a forwarded call.
pub(in crate::service) fn encode_reply(reply: &impl Message) -> Bytes {
    with_header(&ForwardedReply::default(), reply)
}

/// The header of a request that is forwarded to the leader.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct ForwardedCall {
    /// Name of the request's type.
    #[prost(string, tag = "1")]
    pub(in crate::service) name: String,
    #[prost(uint32, tag = "2")]
    shard: u32,
    /// The W3C trace context. It is empty if the call is not traced.
    #[prost(string, tag = "4")]
    traceparent: String,
}

/// The header of the reply to a forwarded request. After an error no reply follows.
#[derive(Clone, PartialEq, prost::Message)]
struct ForwardedReply {
    #[prost(message, optional, tag = "2")]
    failure: Option<Failure>,
    #[prost(bool, tag = "3")]
    is_not_leader: bool,
    #[prost(bool, tag = "4")]
    has_migrated: bool,
    #[prost(uint32, optional, tag = "5")]
    migrated_to: Option<u32>,
    #[prost(bool, tag = "6")]
    is_rate_limited: bool,
}

impl From<ServiceError> for ForwardedReply {
    fn from(error: ServiceError) -> Self {
        let migrated_to = if let ServiceError::Migrated { shard } = error { shard } else { None };
        Self {
            is_not_leader: matches!(error, ServiceError::NotLeader { .. }),
            has_migrated: matches!(error, ServiceError::Migrated { .. }),
            migrated_to,
            is_rate_limited: matches!(error, ServiceError::RateLimited { .. }),
            failure: Some(failure_of(&error.into())),
        }
    }
}

impl ForwardedReply {
    fn error(&self) -> Option<ServiceError> {
        let status = status_of(self.failure.as_ref()?);
        let text = status.message().to_owned();
        Some(match outcome_of(&status) {
            Outcome::NotApplied(hint) if self.is_not_leader => {
                ServiceError::NotLeader { leader: hint.leader }
            }
            Outcome::NotApplied(_) if self.has_migrated => {
                ServiceError::Migrated { shard: self.migrated_to }
            }
            Outcome::NotApplied(hint) if self.is_rate_limited => ServiceError::RateLimited {
                text,
                retry_after: hint.retry_after.unwrap_or_default(),
            },
            Outcome::Refused { number } => ServiceError::Refused { number, text },
            Outcome::NotApplied(hint) => ServiceError::NotApplied { text, hint },
            Outcome::Unknown(hint) => ServiceError::Unknown { text, hint },
        })
    }
}

/// Decodes a forwarded request, and returns the future that runs it. That future does not keep
/// `request`, which shares its memory with other calls.
pub(in crate::service) fn decode_and_run<'a, C: LeaderCall + 'a>(
    service: &'a QueueService,
    call: &ForwardedCall,
    request: Bytes,
) -> ServiceResult<BoxFuture<'a, ServiceResult<Bytes>>> {
    let request = C::decode(request).map_err(ServiceError::not_applied)?;
    let shard = service.node().shard(ShardId(call.shard));
    let shard = shard.ok_or(ServiceError::NotLeader { leader: None })?;
    if !shard.is_leader() {
        return Err(shard.leader().into());
    }
    Ok(Box::pin(async move { Ok(encode_reply(&request.run_at_leader(service, &shard).await?)) }))
}

/// Runs the calls that other nodes forward to this one. A call is cancelled when its caller is
/// gone.
pub(crate) struct ForwardedCalls(Weak<ServiceState>);

impl ForwardedCalls {
    pub(crate) fn new(service: &QueueService) -> Self {
        Self(std::sync::Arc::downgrade(&service.0))
    }

    async fn reply(&self, mut request: Bytes) -> ServiceResult<Bytes> {
        let stopping = || ServiceError::not_applied("the node is stopping");
        let service = QueueService(self.0.upgrade().ok_or_else(stopping)?);
        let _in_flight = service.node().shutdown().track();
        let call = ForwardedCall::decode_length_delimited(&mut request)
            .map_err(ServiceError::not_applied)?;
        let traceparent = Some(call.traceparent.as_str());
        let span = tercet_proto::remote_span!(traceparent, "queue.forwarded", otel.kind = "server");
        run_forwarded(&service, &call, request)?.instrument(span).await
    }
}

impl ForwardedCallHandler for ForwardedCalls {
    fn run(&self, call: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        let encode_error = |error| with_header(&ForwardedReply::from(error), &());
        Box::pin(self.reply(call).map(move |reply| Ok(reply.unwrap_or_else(encode_error))))
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::Hint;

    use super::*;

    #[test]
    fn the_answer_of_a_leader_reaches_the_caller_unchanged() {
        let hint = Hint { shard: Some(3), ..Hint::default() };
        let leader = Some("b:1".to_owned());
        for error in [
            ServiceError::from(Refusal::QueueFull),
            ServiceRefusal::QueueNotFound.into(),
            ServiceError::NotLeader { leader },
            ServiceError::NotLeader { leader: None },
            ServiceError::Migrated { shard: None },
            ServiceError::Migrated { shard: Some(2) },
            ServiceError::NotApplied { text: "busy".to_owned(), hint },
            ServiceError::unknown("no answer"),
        ] {
            let bytes = ForwardedReply::from(error.clone()).encode_to_vec();
            let reply = ForwardedReply::decode(&bytes[..]).expect("the reply decodes");
            assert_eq!(reply.error(), Some(error));
        }
    }

    /// Whether the call is sent again after a lost answer.
    fn is_repeated(mut call: impl LeaderCall) -> bool {
        let lost = FailedAttempt::lost("no answer");
        let next = Retries::new().next_pause(lost, false, &mut call, Instant::now());
        next.inspect_err(|error| assert!(matches!(error.outcome(), Outcome::Unknown(_)))).is_ok()
    }

    #[test]
    fn only_a_call_that_cannot_be_applied_twice_is_repeated_after_a_lost_answer() {
        let request = Some(wire::RequestId { session: 1, ..wire::RequestId::default() });
        let idempotency_key = "key".to_owned();
        assert!(is_repeated(SendRequest { request, ..SendRequest::default() }));
        assert!(is_repeated(SendRequest { idempotency_key, ..SendRequest::default() }));
        assert!(is_repeated(GetQueueRequest::default()));
        assert!(!is_repeated(SendRequest::default()));
        assert!(!is_repeated(PublishRequest::default()));
        assert!(!is_repeated(PurgeQueueRequest::default()));
        assert!(!is_repeated(AckRequest::default()));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_lost_answer_each_failure_has_an_unknown_outcome() {
        for error in [
            ServiceError::from(Refusal::QueueFull),
            ServiceError::from(Refusal::QueueMigrated),
            ServiceError::Migrated { shard: Some(2) },
            ServiceError::not_applied("busy"),
            ServiceError::NotLeader { leader: None },
        ] {
            let mut call = SendRequest { idempotency_key: "key".to_owned(), ..Default::default() };
            let (mut retries, mut failure) = (Retries::new(), FailedAttempt::lost("no answer"));
            let last = loop {
                let is_misrouted = is_misrouted(&failure.error, None);
                match retries.next_pause(failure, is_misrouted, &mut call, Instant::now()) {
                    Ok(pause) => sleep(pause).await,
                    Err(last) => break last,
                }
                failure = FailedAttempt::answered(error.clone(), false);
            };
            assert!(matches!(last.outcome(), Outcome::Unknown(_)), "{error}: {last:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_poll_continues_at_a_new_leader_for_the_rest_of_its_wait() {
        let mut call = ReceiveRequest { wait_ms: Some(20_000), ..ReceiveRequest::default() };
        let mut retries = Retries::new();
        for left_ms in [12_000, 4_000] {
            let began = Instant::now();
            sleep(Duration::from_secs(8)).await;
            let next = retries.next_pause(FailedAttempt::lost("deposed"), false, &mut call, began);
            assert_eq!((next.is_ok(), call.wait_ms), (true, Some(left_ms)));
        }
    }

    #[test]
    fn a_request_that_may_have_been_applied_is_not_sent_again() {
        let request = Some(wire::RequestId { session: 1, ..wire::RequestId::default() });
        // The error, and whether a call is sent again without and with a request id.
        for (error, expected) in [
            (ServiceError::unknown("no answer"), [false, false]),
            (ServiceError::from(Refusal::QueueFull), [false, false]),
            (ServiceError::from(Refusal::QueueMigrated), [true, false]),
            (ServiceError::NotLeader { leader: None }, [true, true]),
            (ServiceError::Migrated { shard: None }, [true, true]),
        ] {
            assert_eq!([None, request].map(|id| is_misrouted(&error, id)), expected, "{error}");
        }
    }
}
