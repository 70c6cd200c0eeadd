//! Receives. A receive leases messages to a consumer, and may wait for them in a long poll.
//!
//! The messages are leased in one of three ways, and all three end in [`deliver`]:
//!
//! ```text
//!  one call ──> wait for messages ─┬─> propose a receive ─────────────┬─> deliver: read the messages,
//!                                  └─> a send has piggybacked one ────┤   and give each call its own
//!  a batch of calls (never waits) ───> propose one receive per call ──┘
//! ```
//!
//! A long poll waits at the leader of the queue's shard, because the leader sees new messages
//! first. A receive is a write, so one that would find nothing is not proposed to the log.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use tercet_machine::RequestId;
use tercet_proto::limits::{MAX_MESSAGES_PER_CALL, MAX_WAIT_MS};
use tercet_proto::queue::v1::{self as wire, Message, ReceiveReply, ReceiveRequest};
use tercet_proto::sqs::{DEFAULT_REGION, MAX_RECEIVED_MESSAGES};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Attributes, Command, DeliveryNumber, LeasedMessage, MessageId, QueueId, QueueMachine, Refusal,
    Reply,
};
use tercet_replica::limits::MAX_WRITE_PAUSE;
use tercet_replica::{Commit, ProposeError, RaftGroup};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, flatten};
use crate::service::leader::batching::{Results, at_leader_batched};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::delivery::{
    ReplyBudget, Undelivered, messages_per_reply, read_messages, return_excess,
};
use crate::service::messages::notifications::{NotificationReader, wrap_in_notifications};
use crate::service::messages::spans::record_receives;
use crate::service::metrics::request_counters::CountedRequest;
use crate::service::parts::waiters::{
    MessageSource, ProposedReceive, ReadyMessages, StandingReceive, WaitResult,
};
use crate::service::state::QueueService;

/// How long a closing node lets a poll run, so that one that has found messages delivers them.
const CLOSING_GRACE: Duration = Duration::from_millis(250);
/// The shortest lease of a standing receive. Its first messages wait for its last command, which a
/// write pause can delay. Their leases must not end meanwhile.
const MIN_STANDING_LEASE: Duration = MAX_WRITE_PAUSE.saturating_mul(2);

/// How often a long poll tries again while too many messages are in flight.
const LIMIT_PAUSE: Duration = Duration::from_millis(200);

/// How often a receive whose wait is over tries again, if messages seem ready and it has got none.
const MAX_LATE_ATTEMPTS: u32 = 16;

/// How long a receive waits for a tick. A tick is late only if very many leases end at once.
const MAX_TICK_WAIT: Duration = Duration::from_millis(250);
/// A dead letter needs two ticks: one ends its last lease, and one moves it after a receive has
/// skipped it.
const MAX_AWAITED_TICKS: u32 = 2;

/// Runs a receive at the leader of its queue. This is the entry point on the node that was called.
pub(in crate::service) async fn receive(
    service: &QueueService,
    call: ReceiveRequest,
) -> ServiceResult<ReceiveReply> {
    let request = call.request;
    poll_until_closing(service, request, pin!(at_leader_batched(service, call))).await
}

/// As [`receive_in`], for a call with `as_notifications`.
pub(in crate::service) async fn receive_notifications_in(
    leader: ShardLeader<'_>,
    call: ReceiveRequest,
) -> ServiceResult<ReceiveReply> {
    // Notifications are larger than their messages, and must fit into the reply.
    if call.max_messages > MAX_RECEIVED_MESSAGES {
        let reason = "a receive with as_notifications takes at most 10 messages";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    let queue = call.queue.clone();
    let (queue_id, request) = leader.resolve_ids(&queue, call.request).await?;
    let is_repeatable = request != RequestId::NONE || !call.idempotency_key.is_empty();
    let mut reply = receive_in(leader, call).await?;

    // If the wrapping fails or is cancelled, the messages return to the queue, unless a retry can
    // get them.
    let return_to = if is_repeatable { None } else { Some(queue.clone()) };
    let undelivered =
        Undelivered::returning_to(leader.service.clone(), return_to, reply.messages.clone());
    let reader = NotificationReader { queue: &queue, region: DEFAULT_REGION, server_url: None };
    wrap_in_notifications(leader.service, reader, &mut reply.messages).await?;
    undelivered.deliver();

    let mut budget = ReplyBudget::default();
    let fitting = reply.messages.iter().take_while(|it| budget.try_reserve(*it)).count().max(1);
    if fitting < reply.messages.len() {
        let excess = reply.messages.drain(fitting..);
        let excess = excess.map(|it| (DeliveryNumber(it.delivery_number), MessageId(it.id)));
        return_excess(leader.shard, queue_id, excess.collect()).await;
    }
    Ok(reply)
}

/// Runs a poll that may wait at another node. When this node closes, the poll is cancelled and
/// ends empty. With a `request` id its outcome is unknown instead, because the messages of such
/// a poll stay leased for its retry.
pub(in crate::service) async fn poll_until_closing<R: Default>(
    service: &QueueService,
    request: Option<wire::RequestId>,
    poll: impl Future<Output = ServiceResult<R>>,
) -> ServiceResult<R> {
    let closed = async {
        service.node().shutdown().closing().await;
        sleep(CLOSING_GRACE).await;
    };

    tokio::select! {
        biased;
        answer = poll => answer,
        () = closed => match request {
            Some(request) if request.session != 0 => {
                Err(ServiceError::unknown("the node is stopping"))
            }
            _ => Ok(R::default()),
        },
    }
}

/// Runs a single receive at the leader. It may wait for messages.
pub(in crate::service) async fn receive_in(
    leader: ShardLeader<'_>,
    call: ReceiveRequest,
) -> ServiceResult<ReceiveReply> {
    let service = leader.service;
    let is_poll = call.wait_ms != Some(0);
    let chaos = service.duplicates().map(|duplicates| (duplicates, call.queue.clone()));

    let mut messages = match take_messages(leader, call).await {
        // A stopping node has transferred its leadership. Its long polls end empty instead of
        // failing.
        Err(ServiceError::NotLeader { .. })
            if is_poll && service.node().shutdown().is_announced() =>
        {
            Vec::new()
        }
        received => received?,
    };

    if let Some((duplicates, queue)) = chaos {
        duplicates.after_receive(&queue, &mut messages);
    }
    Ok(ReceiveReply { messages })
}

/// As [`receive_in`], for a batch of calls. It never waits. It serves as many calls as there are
/// ready messages for, and the others are retried unbatched.
pub(in crate::service) async fn receive_batch_in(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[ReceiveRequest],
) -> ServiceResult<Results<ReceiveRequest>> {
    let ShardLeader { service, shard } = leader;

    let wanted = calls.iter().map(|call| call.max_messages).fold(0, u32::saturating_add);
    let ready = shard.with_machine(|machine| machine.ready(queue))?.unwrap_or(0);

    // If the messages are too large for one reply, all calls are retried unbatched.
    if messages_to_lease(shard, queue, wanted)? < wanted {
        return Ok(Vec::new());
    }

    let waiter = service.waiters().join(shard.id(), queue);
    let Some(reservation) = waiter.reserve_spare(ready, wanted) else { return Ok(Vec::new()) };
    let commands = receive_commands(queue, calls, reservation.count());
    let leases = lease(leader, RequestId::NONE, commands).await?;
    drop(reservation);

    let Some(leases) = leases else { return Ok(Vec::new()) };
    let replies = deliver(leader, queue, calls, leases).await?;
    Ok(replies.into_iter().map(result_in_batch).collect())
}

/// The commands for the first calls of a batch, as many as it takes to use up `ready` messages.
fn receive_commands(queue: QueueId, calls: &[ReceiveRequest], ready: u64) -> Vec<Command> {
    let mut commands = Vec::with_capacity(calls.len());
    let mut requested = 0;
    for call in calls {
        if requested >= ready {
            break;
        }

        let key = Some(IdempotencyKey::of(&call.idempotency_key));
        commands.push(Command::receive(queue, key, call.max_messages, call.lease_ms));
        requested += u64::from(call.max_messages);
    }
    commands
}

/// A call that got no messages has no result, and is retried unbatched.
fn result_in_batch(messages: Vec<Message>) -> Option<ServiceResult<ReceiveReply>> {
    if messages.is_empty() { None } else { Some(Ok(ReceiveReply { messages })) }
}

/// Adds a receive to the request counters of its queue.
pub(in crate::service) fn count_receive(
    ShardLeader { service, shard }: ShardLeader<'_>,
    queue: QueueId,
    call: &ReceiveRequest,
) {
    let receive = CountedRequest::receive(call.max_messages as usize);
    service.node().request_counters().count(shard.id(), queue.0, receive);
}

/// Leases and reads the messages for one call.
async fn take_messages(
    leader: ShardLeader<'_>,
    call: ReceiveRequest,
) -> ServiceResult<Vec<Message>> {
    let mut receive = Receive::new(leader, call).await?;

    // Fast path: the usual receive of an AWS SDK has an idempotency key, and finds messages at
    // once. It can run in the caller's task, because if that is cancelled, the messages stay leased
    // for the retry.
    if receive.request == RequestId::NONE && receive.key.is_some() {
        let without_waiting = poll_fn(|_| Poll::Ready(()));
        let messages = receive.take(leader, without_waiting).await?;
        if !messages.is_empty() || receive.wait.is_zero() {
            return Ok(receive.finish(leader, messages));
        }
    }

    take_in_task(leader, receive).await
}

/// Runs a receive in a task of its own, for two reasons. A waiter must be polled promptly, and the
/// caller's task may be busy with other calls. And if the caller is cancelled, its messages must
/// return to the queue.
async fn take_in_task(
    leader: ShardLeader<'_>,
    mut receive: Receive,
) -> ServiceResult<Vec<Message>> {
    let (mut reply, replied) = oneshot::channel();
    let service = leader.service.clone();
    let shard = leader.shard.clone();

    tercet_runtime::spawn(async move {
        let mut closing = pin!(service.node().shutdown().closing());
        let mut is_closing = false;
        let cancelled = poll_fn(|context| {
            is_closing = is_closing || closing.as_mut().poll(context).is_ready();
            if is_closing { Poll::Ready(()) } else { reply.poll_closed(context) }
        });

        let leader = ShardLeader { service: &service, shard: &shard };
        let received = receive.take(leader, cancelled).await;
        let received = received.map(|messages| receive.finish(leader, messages));

        // If the caller is gone, the messages are dropped here. They then return to the queue,
        // unless a retry can get them.
        let queue = if receive.is_repeatable() { None } else { Some(receive.call.queue) };
        let received = received.map(|messages| Undelivered::returning_to(service, queue, messages));
        let _ = reply.send(received);
    });

    match replied.await {
        Ok(received) => Ok(received?.deliver()),
        Err(_) => Err(ServiceError::unknown("the receive ended without an answer")),
    }
}

/// A receive at the leader, with the defaults of its queue filled in.
struct Receive {
    call: ReceiveRequest,
    queue: QueueId,
    request: RequestId,
    key: Option<IdempotencyKey>,
    /// An invalid receive is proposed at once, so that the state machine refuses it.
    is_valid: bool,
    /// How many messages it leases.
    count: u32,
    lease_ms: u64,
    wait: Duration,
    until: Instant,
    /// Whether this is a retry that gets the messages of its first attempt again, and so need not
    /// wait.
    is_repeat: bool,
}

impl Receive {
    /// Refuses: `WaitTooLong`, `QueueNotFound`, `DedupIdOutOfRange`.
    async fn new(leader: ShardLeader<'_>, call: ReceiveRequest) -> ServiceResult<Self> {
        let shard = leader.shard;
        if call.wait_ms.is_some_and(|wait| wait > MAX_WAIT_MS) {
            return Err(ServiceRefusal::WaitTooLong.into());
        }

        let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
        let max_count = call.max_messages as usize;
        count_receive(leader, queue, &call);
        leader.service.node().consumers.record_receive(shard.id(), queue, &call.consumer);

        let key = IdempotencyKey::parse(&call.idempotency_key)?;
        let is_valid = (1..=MAX_MESSAGES_PER_CALL).contains(&max_count);
        let defaults = shard.with_machine(|machine| match machine.attributes(queue) {
            Some(attributes) => QueueDefaults::of(attributes),
            // The queue is gone, and the state machine refuses the command.
            None => QueueDefaults::of(&Attributes::default()),
        })?;

        let wait_ms = if is_valid { call.wait_ms.unwrap_or(defaults.wait_ms) } else { 0 };
        let wait = Duration::from_millis(wait_ms.into());
        let until = Instant::now() + wait;

        // An invalid count stays, so that the command is refused.
        let count = if is_valid && call.max_messages > defaults.messages_per_reply {
            messages_to_lease(shard, queue, call.max_messages)?
        } else {
            call.max_messages
        };
        let is_repeat = match key {
            Some(key) if !call.first_attempt => {
                is_repeated_receive(shard, queue, key).boxed().await?
            }
            _ => false,
        };

        let lease_ms = call.lease_ms.unwrap_or(defaults.lease_ms);
        Ok(Self { call, queue, request, key, is_valid, count, lease_ms, wait, until, is_repeat })
    }

    /// Whether a retry gets the same messages.
    fn is_repeatable(&self) -> bool {
        self.request != RequestId::NONE || self.key.is_some()
    }

    /// Waits for messages, leases them and reads them. The wait ends early when `cancelled`
    /// completes. That future may be polled again afterwards, and must then stay ready.
    async fn take(
        &mut self,
        leader: ShardLeader<'_>,
        mut cancelled: impl Future<Output = ()> + Send + Unpin,
    ) -> ServiceResult<Vec<Message>> {
        let ShardLeader { service, shard } = leader;
        let Self { queue, request, count, until, .. } = *self;

        // A retry with a request id gets the messages of its first attempt that are still leased.
        // The others have expired or were returned to the queue, and any consumer may get them.
        if request != RequestId::NONE
            && let Some(Reply::Received { mut deliveries, .. }) = shard.cached_reply(request)
        {
            shard
                .with_machine(|machine| deliveries.retain(|it| machine.has_lease(queue, it)))
                .map_err(|error| ServiceError::from(error).after_change())?;
            return Box::pin(read_messages(leader, queue, &deliveries)).await;
        }

        let mut is_repeat = std::mem::take(&mut self.is_repeat);
        let source = QueueSource { shard, receive: self };
        let command = Command::receive(queue, self.key, count, self.call.lease_ms);
        service.waiters().listen_to(shard);
        let waiter = service.waiters().join(shard.id(), queue);

        let mut awaited_ticks = 0;
        let mut late_attempts = LateAttempts::default();
        loop {
            // Wait until it is worth proposing, or until a send has proposed for this call.
            let wait_result = if std::mem::take(&mut is_repeat) {
                WaitResult::Propose(None)
            } else {
                waiter.wait(&source, count, until, &mut cancelled).await?
            };

            let outcome = self.try_lease(leader, wait_result, &command, &mut awaited_ticks).await;
            match outcome {
                Ok(LeaseOutcome::Granted(leases)) => {
                    let mut replies =
                        deliver(leader, queue, std::slice::from_ref(&self.call), leases).await?;
                    return Ok(replies.pop().unwrap_or_default());
                }
                Ok(LeaseOutcome::TickApplied) => {}
                Ok(LeaseOutcome::NoMessages) => return Ok(Vec::new()),
                Ok(LeaseOutcome::Missed) => {
                    // A call without a request id waits again. A call with one ends here, because
                    // any reply uses up the id.
                    let waits_again =
                        request == RequestId::NONE && late_attempts.allow_another(until);
                    if !waits_again {
                        wait_for_tick(shard, queue).await;
                        return Ok(Vec::new());
                    }
                }
                Err(error) if error.is_refusal(Refusal::TooManyLeased) => {
                    leader.record_limit(&command, &error);
                    if self.wait.is_zero() {
                        return Err(error);
                    }

                    // A long poll waits for the number in flight to fall, unless a reply has used
                    // up its request id.
                    if !shard.is_new(request) || !pause(until, &mut cancelled).await {
                        return Ok(Vec::new());
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Leases the messages that a wait has found. Until the leases are granted, the reservation of
    /// the wait keeps other waiters from proposing for the same messages.
    ///
    /// Refuses: as `Command::Receive`. `TooManyLeased` also if the wait has ended at that limit.
    async fn try_lease(
        &self,
        leader: ShardLeader<'_>,
        wait_result: WaitResult<'_>,
        command: &Command,
        awaited_ticks: &mut u32,
    ) -> ServiceResult<LeaseOutcome> {
        let shard = leader.shard;

        let leases = match wait_result {
            WaitResult::NoMessages => {
                // A lease that has run out makes its message ready only with the next tick.
                if *awaited_ticks < MAX_AWAITED_TICKS {
                    *awaited_ticks += 1;
                    if wait_for_tick(shard, self.queue).await {
                        return Ok(LeaseOutcome::TickApplied);
                    }
                }

                if shard.with_machine(|machine| machine.is_at_in_flight_limit(self.queue))? {
                    return Err(Refusal::TooManyLeased.into());
                }
                return Ok(LeaseOutcome::NoMessages);
            }
            WaitResult::Piggybacked(receives, _reservation) => {
                piggybacked_leases(shard, receives).await?
            }
            WaitResult::Propose(_reservation) => {
                lease(leader, self.request, vec![command.clone()]).await?
            }
        };
        Ok(leases.map_or(LeaseOutcome::Missed, LeaseOutcome::Granted))
    }

    /// Counts the receive if it is empty.
    fn finish(&self, leader: ShardLeader<'_>, messages: Vec<Message>) -> Vec<Message> {
        if messages.is_empty() {
            let empty = CountedRequest::empty_receive(self.call.max_messages as usize);
            leader.service.node().request_counters().count(leader.shard.id(), self.queue.0, empty);
        }
        messages
    }
}

/// The result of [`Receive::try_lease`].
enum LeaseOutcome {
    Granted(GrantedLeases),
    /// Another receive took the messages first, or the sends added no ready message.
    Missed,
    /// The wait found no messages, but a tick may have made some ready since.
    TickApplied,
    /// The wait has ended without messages.
    NoMessages,
}

/// The queue that a receive waits for.
struct QueueSource<'a> {
    shard: &'a RaftGroup<QueueMachine>,
    receive: &'a Receive,
}

impl MessageSource for QueueSource<'_> {
    fn ready(&self) -> ServiceResult<ReadyMessages> {
        if !self.shard.is_leader() {
            return Err(self.shard.leader().into());
        }

        // An earlier attempt with the same request id may be applied while this one waits. The
        // messages that it leased are no longer ready, so this attempt must be proposed at once to
        // get the same reply.
        if !self.receive.is_valid || !self.shard.is_new(self.receive.request) {
            return Ok(ReadyMessages::Propose);
        }

        // If the queue is gone, the state machine refuses the command under the request id.
        let ready = self.shard.with_machine(|machine| machine.ready(self.receive.queue))?;
        Ok(ready.map_or(ReadyMessages::Propose, ReadyMessages::Count))
    }

    fn standing_receive(&self) -> Option<StandingReceive> {
        let Receive { key, request, count, lease_ms, .. } = *self.receive;
        let is_lease_long = Duration::from_millis(lease_ms) >= MIN_STANDING_LEASE;
        if request != RequestId::NONE || !is_lease_long {
            return None;
        }
        Some(StandingReceive::new(count, lease_ms, key))
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.shard.applied_index()
    }

    async fn deposed(&self) {
        self.shard.wait_until_deposed().await;
    }
}

/// What a receive takes from the attributes of its queue.
struct QueueDefaults {
    wait_ms: u32,
    lease_ms: u64,
    messages_per_reply: u32,
}

impl QueueDefaults {
    fn of(attributes: &Attributes) -> Self {
        Self {
            wait_ms: attributes.polling_wait_s * 1_000,
            lease_ms: u64::from(attributes.visibility_timeout_s) * 1_000,
            messages_per_reply: messages_per_reply(attributes.max_message_bytes.into()),
        }
    }
}

/// Counts the commands that a receive has proposed after the end of its wait.
#[derive(Default)]
struct LateAttempts {
    count: u32,
}

impl LateAttempts {
    fn allow_another(&mut self, until: Instant) -> bool {
        if Instant::now() >= until {
            self.count += 1;
        }
        self.count <= MAX_LATE_ATTEMPTS
    }
}

/// Waits for [`LIMIT_PAUSE`]. Returns whether the poll goes on.
async fn pause(until: Instant, cancelled: impl Future<Output = ()>) -> bool {
    let is_cancelled = timeout_at(until.min(Instant::now() + LIMIT_PAUSE), cancelled).await.is_ok();
    !is_cancelled && Instant::now() < until
}

/// The messages that the receive commands of a batch have leased.
struct GrantedLeases {
    deliveries: Vec<LeasedMessage>,
    /// How many of them each command has leased.
    counts: Vec<usize>,
    /// The log entry of the first command.
    commit: Commit,
    /// When that command was proposed.
    began: std::time::Instant,
    /// Whether a command has skipped a dead letter, which the next tick moves.
    needs_tick: bool,
}

impl GrantedLeases {
    /// Returns `None` if no command has found a message. A refusal is an error only then.
    fn new(
        replies: Vec<Reply>,
        commit: Commit,
        began: std::time::Instant,
    ) -> ServiceResult<Option<Self>> {
        let mut deliveries = Vec::with_capacity(replies.len());
        let mut counts = Vec::with_capacity(replies.len());
        let mut needs_tick = false;
        let mut result_if_empty = Ok(None);

        for reply in replies {
            let before = deliveries.len();
            match reply {
                Reply::Received { deliveries: own, has_passed_over } => {
                    deliveries.extend(own);
                    needs_tick |= has_passed_over;
                }
                Reply::Empty => {}
                refusal => result_if_empty = Err(refusal.into()),
            }
            counts.push(deliveries.len() - before);
        }

        if deliveries.is_empty() {
            return result_if_empty;
        }
        Ok(Some(Self { deliveries, counts, commit, began, needs_tick }))
    }
}

/// Proposes one receive for each call of a batch.
async fn lease(
    leader: ShardLeader<'_>,
    request: RequestId,
    commands: Vec<Command>,
) -> ServiceResult<Option<GrantedLeases>> {
    let began = std::time::Instant::now();
    let (replies, commit) = leader.propose_batch(request, commands, |_| {}).await?;
    GrantedLeases::new(replies, commit, began)
}

/// As [`lease`], for the receives that sends have piggybacked for one call. If any of them has
/// leased messages, the errors of the others are ignored.
async fn piggybacked_leases(
    shard: &RaftGroup<QueueMachine>,
    receives: Vec<ProposedReceive>,
) -> ServiceResult<Option<GrantedLeases>> {
    let mut replies = Vec::with_capacity(receives.len());
    let mut first = None;
    let mut failure = None;
    for ProposedReceive { reply, began } in receives {
        match shard.wait_for_reply(reply).await {
            Ok(applied) if applied.reply == Reply::Empty => {}
            Ok(applied) => {
                first.get_or_insert((applied.commit, began));
                replies.push(applied.reply);
            }
            // No other error may hide an unknown outcome.
            Err(error @ ProposeError::Unknown(_)) => failure = Some(error),
            Err(error) => failure = failure.or(Some(error)),
        }
    }

    let leases = match first {
        Some((commit, began)) => GrantedLeases::new(replies, commit, began),
        None => Ok(None),
    };
    if let Ok(Some(leases)) = leases {
        // All commands belong to the same call.
        let counts = vec![leases.deliveries.len()];
        return Ok(Some(GrantedLeases { counts, ..leases }));
    }

    match failure {
        Some(error) => Err(error.into()),
        None => leases,
    }
}

/// Reads the leased messages, and returns those of each call. The list may end before the calls do.
async fn deliver(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[ReceiveRequest],
    leases: GrantedLeases,
) -> ServiceResult<Vec<Vec<Message>>> {
    let ShardLeader { service, shard } = leader;
    let node = service.node();

    let messages = read_messages(leader, queue, &leases.deliveries).await?;
    record_receives(node.replica(), &calls[0].queue, &messages, leases.commit, leases.began);
    service.taps().record(shard.id(), queue, &messages);

    // Split the messages among the calls, in the order of their commands.
    let mut messages = messages.into_iter();
    let mut deliveries = leases.deliveries.as_slice();
    let mut replies = Vec::with_capacity(leases.counts.len());
    for (call, count) in calls.iter().zip(leases.counts) {
        let own = deliveries.split_off(..count).expect("the counts add up");
        let found = count_of_deliveries(messages.as_slice(), own);
        replies.push(messages.by_ref().take(found).collect());

        node.consumers.record_receive(shard.id(), queue, &call.consumer);
        node.consumers.record_deliveries(shard, queue, &call.consumer, own);
    }

    // Only after the read, because that tick may also move a message with a lease of no duration.
    if leases.needs_tick {
        wait_for_tick(shard, queue).await;
    }
    Ok(replies)
}

/// How many of the first `messages` belong to `deliveries`. It may be fewer than there are
/// deliveries, because a message can be deleted or expire between its lease and the read.
fn count_of_deliveries(messages: &[Message], deliveries: &[LeasedMessage]) -> usize {
    let mut rest = messages.iter().peekable();
    deliveries
        .iter()
        .filter_map(|it| rest.next_if(|message| message.delivery_number == it.receipt.0))
        .count()
}

/// Waits until ticks have handled the leases that have ended by now, and the dead letters that a
/// receive has skipped. Returns `true` if there were any, and they were handled in time.
async fn wait_for_tick(shard: &RaftGroup<QueueMachine>, queue: QueueId) -> bool {
    let read = shard.read_stale(|view| (view.now, view.machine.has_due_lease(queue, view.now)));
    let Ok((now, has_due_lease)) = read else { return false };
    if !has_due_lease {
        return false;
    }

    let mut applied = shard.applied_index();
    let until = Instant::now() + MAX_TICK_WAIT;
    loop {
        applied.mark_unchanged();
        if !shard.with_machine(|machine| machine.has_due_lease(queue, now)).unwrap_or(false) {
            return true;
        }
        if !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
}

/// Whether the queue remembers an earlier receive with this idempotency key.
async fn is_repeated_receive(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    key: IdempotencyKey,
) -> ServiceResult<bool> {
    // An active leader has applied every acknowledged receive, so it reads locally. A round trip to
    // the followers before each receive would let the consumers fall behind the senders.
    let read = if shard.is_active_leader() {
        shard.read_stale(|view| view.machine.is_repeated_receive(view.rows, queue, key))
    } else {
        shard.read(|view| view.machine.is_repeated_receive(view.rows, queue, key)).await
    };
    flatten(read)
}

/// How many messages a receive leases if the requested number could exceed a reply. The mean size
/// of the queue's messages limits it. [`read_messages`] returns any excess to the queue.
fn messages_to_lease(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    requested: u32,
) -> ServiceResult<u32> {
    let totals = shard.with_machine(|machine| machine.status(queue).map(|status| status.totals))?;
    let mean_bytes = totals.and_then(|totals| totals.sent_bytes.checked_div(totals.sent));
    Ok(requested.min(messages_per_reply(mean_bytes.unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;
    use crate::service::{Caller, Origin};

    #[tokio::test(flavor = "multi_thread")]
    async fn the_size_of_a_batch_depends_on_the_messages_and_not_on_the_limit_of_their_queue() {
        const MIB: usize = 1024 * 1024;
        let (node, caller) = (TestNode::start().await, Caller::keyless("test", Origin::LOCAL));
        // Each send is a number of messages and their size.
        for (queue, sends, expected) in [
            ("small", &[(128, 10)][..], 128),
            ("large", &[(9, MIB), (9, MIB)], 3),
            ("mixed", &[(10, MIB), (10, MIB), (100, 10)], 3),
        ] {
            let queue = || queue.to_owned();
            let attributes = Some(wire::QueueAttributes {
                max_message_bytes: Some(1 << 20),
                ..Default::default()
            });
            let create =
                wire::CreateQueueRequest { queue: queue(), attributes, ..Default::default() };
            node.service.call(&caller, create).await.expect("the queue is created");
            for (count, bytes) in sends {
                send(&node, &queue(), *count, *bytes).await;
            }
            let receive =
                ReceiveRequest { queue: queue(), max_messages: 128, ..Default::default() };
            let received = node.service.call(&caller, receive).await.expect("a reply");
            let status = node.service.call(&caller, wire::GetQueueRequest { queue: queue() }).await;
            let leased = status.expect("the queue exists").counters.unwrap_or_default().leased;
            assert_eq!(
                (received.messages.len() as u64, leased),
                (expected, expected),
                "{}",
                queue()
            );
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn messages_that_do_not_fit_into_a_reply_use_up_no_attempt_and_no_rate() {
        let node = TestNode::start().await;
        let caller = Caller::keyless("test", Origin::LOCAL);
        let max_rate = Some(wire::Rate { count: 134, period_s: 3_600 });

        for (queue, lease_ms, max_rate) in [
            ("attempts", 0, None),
            ("rate", 60_000, max_rate),
            ("both", 0, Some(wire::Rate { count: 137, period_s: 3_600 })),
        ] {
            let attributes = Some(wire::QueueAttributes {
                max_message_bytes: Some(1 << 20),
                max_rate,
                ..Default::default()
            });
            let create =
                wire::CreateQueueRequest { queue: queue.into(), attributes, ..Default::default() };
            node.service.call(&caller, create).await.expect("the queue is created");

            // The small messages lower the mean size, so a receive leases all six large ones.
            send(&node, queue, 128, 1).await;
            assert_eq!(receive(&node, queue, 60_000).await.len(), 128);
            send(&node, queue, 6, 1 << 20).await;
            assert_eq!(receive(&node, queue, lease_ms).await.len(), 3);

            let mut messages = receive(&node, queue, 60_000).await;
            messages.extend(receive(&node, queue, 60_000).await);
            let first_deliveries = messages.iter().filter(|message| message.times_received == 1);
            assert_eq!(first_deliveries.count(), 3, "{queue}");
        }
    }

    async fn send(node: &TestNode, queue: &str, count: usize, bytes: usize) {
        let message = wire::NewMessage { body: vec![7; bytes].into(), ..Default::default() };
        let messages = vec![message; count];
        let send = wire::SendRequest { queue: queue.into(), messages, ..Default::default() };

        let caller = Caller::keyless("test", Origin::LOCAL);
        node.service.call(&caller, send).await.expect("the messages are sent");
    }

    async fn receive(node: &TestNode, queue: &str, lease_ms: u64) -> Vec<Message> {
        let receive = ReceiveRequest {
            queue: queue.into(),
            max_messages: 128,
            lease_ms: Some(lease_ms),
            wait_ms: Some(0),
            ..Default::default()
        };

        let caller = Caller::keyless("test", Origin::LOCAL);
        node.service.call(&caller, receive).await.expect("a reply").messages
    }
}
