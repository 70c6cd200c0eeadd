//! The one way to reach the leader of a shard. Proposals, read indexes and the calls that servers
//! forward are each a [`LeaderRequest`].
//!
//! ```text
//!    ┌─> run here ── this node does not lead ─> find the leader ─> send, and wait while it leads
//!    │      │                                                              │
//!    │      └────────────────────────┬─────────────────────────────────────┘
//!    └── pause <── safe to retry? <── failure: forget the leader if it is in doubt
//! ```
//! A request is given up soon after another leader is known. The connection to a hung leader stays
//! open, so its timeout would come much later. The reply is then *lost*: the old leader may have
//! applied the request.
//!
//! Invariant: after a lost reply only a repeatable request is sent again.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{FeatureLevel, ShardId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::errors::Leader;
use crate::net::{ConnectionClass, Request, Transport, TransportError, call};

/// The first and the longest pause between two attempts.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// No retry begins with less time left. It would only turn "not applied" into "unknown".
const MIN_RETRY_TIME: Duration = Duration::from_millis(10);

/// A request that the leader of a shard must answer. See [`crate::RaftNode::ask_leader`].
pub trait LeaderRequest: Send + Sync {
    /// The result of a successful attempt.
    type Reply: Send;
    /// The result of a failed attempt.
    type Error: Send;

    /// Runs the request on this node. Returns `None` if it must be sent to the leader instead.
    /// `time_left` is the time until the deadline of the [`Retries`]. After an error, `classify`
    /// decides whether the request is retried.
    fn run_here(
        &self,
        _time_left: Duration,
    ) -> impl Future<Output = Option<Result<Self::Reply, Self::Error>>> + Send {
        std::future::ready(None)
    }

    /// The message for a leader on another node.
    fn message(&self, time_left: Duration) -> LeaderMessage;

    /// Decodes the response to [`Self::message`]. Fails if the response reports an error, or does
    /// not decode.
    fn decode_response(&self, leader: &Leader, response: Bytes)
    -> Result<Self::Reply, Self::Error>;

    /// The error of an attempt that has no response.
    fn error_for(&self, reason: NoResponse) -> Self::Error;

    /// What an error of [`Self::run_here`] or [`Self::decode_response`] means for a retry.
    fn classify(error: &Self::Error) -> ErrorClass;

    /// Whether the request may be sent again although it may have been applied.
    fn is_repeatable(&self) -> bool;

    /// How long the request blocks at the leader on purpose, as a long poll does. This time does
    /// not count towards the deadline, and a non-member checks the leader only after it.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Subtracts the time that a failed attempt has waited from the wait of the next one.
    fn shorten_wait(&mut self, _waited: Duration) {}

    /// Called before each pause. `false` ends the request with its last error.
    fn may_pause(&mut self) -> bool {
        true
    }
}

/// What the error of an attempt means for a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The request was not applied, because the node does not lead. It is retried.
    NotLeader,
    /// The request may have been applied. If the node has lost the leadership, this counts as a
    /// lost reply. Otherwise the error is final.
    Unknown,
    /// A retry would not help.
    Final,
}

/// Why an attempt has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NoResponse {
    /// No leader is known, so nothing was sent.
    #[error("the shard has no leader")]
    NoLeader,
    /// The leader cannot be reached, or the connection to it broke.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// Another node leads by now.
    #[error("the leader changed before it replied")]
    LeaderChanged,
}

impl NoResponse {
    /// Whether the request may have been applied.
    #[must_use]
    pub const fn is_lost(&self) -> bool {
        matches!(self, Self::LeaderChanged | Self::Transport(TransportError::Broken { .. }))
    }
}

/// An encoded request, and how long to wait for its response.
pub struct LeaderMessage {
    pub(super) class: ConnectionClass,
    pub(super) bytes: Bytes,
    pub(super) time_limit: Duration,
    /// How long a deposed leader may still respond. It may have applied the request just in time.
    pub(super) grace: Duration,
}

impl LeaderMessage {
    /// A call for the leader's [`crate::ForwardedCallHandler`]. It is given up after `time_limit`,
    /// or `grace` after another leader is known. `level` is [`crate::RaftNode::feature_level`].
    #[must_use]
    pub fn forwarded_call(
        level: FeatureLevel,
        payload: Bytes,
        time_limit: Duration,
        grace: Duration,
    ) -> Self {
        let bytes = Request::ForwardedCall { level, payload }.encode(ShardId::DIRECTORY);
        Self { class: ConnectionClass::ForwardedCall, bytes, time_limit, grace }
    }
}

/// The deadline of a request, and what its attempts have shown so far. A caller that follows a
/// request from shard to shard uses the same value for all of them.
#[derive(Clone, Debug)]
pub struct Retries {
    /// `None` if there is only one attempt.
    deadline: Option<Instant>,
    attempt_began_at: Instant,
    next_pause: Duration,
    is_in_doubt: bool,
}

impl Retries {
    /// Retries for at most this long.
    #[must_use]
    pub fn within(time_limit: Duration) -> Self {
        let once = Self::none();
        Self { deadline: Some(once.attempt_began_at + time_limit), ..once }
    }

    /// Makes a single attempt.
    #[must_use]
    pub fn none() -> Self {
        let attempt_began_at = Instant::now();
        Self { deadline: None, attempt_began_at, next_pause: MIN_PAUSE, is_in_doubt: false }
    }

    /// Whether a failed attempt may have been applied. If so, a later refusal proves nothing, and
    /// the caller must report it as an unknown outcome.
    #[must_use]
    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Pauses before a retry that the caller makes itself, for example in another shard. Returns
    /// `false` if no time is left for one.
    pub async fn pause(&mut self) -> bool {
        self.pause_until(std::future::pending()).await
    }

    /// As [`Self::pause`], but ends early if the leader changes. A pause has a limit because the
    /// leader may never change: it may just not have been ready yet.
    async fn pause_until(&mut self, leader_change: impl Future<Output = ()>) -> bool {
        let pause = self.next_pause;
        if self.deadline.is_none_or(|deadline| Instant::now() + pause >= deadline) {
            return false;
        }

        self.next_pause = tokio::select! {
            biased;
            () = leader_change => MIN_PAUSE,
            () = sleep(pause) => MAX_PAUSE.min(pause * 2),
        };

        // On a busy machine a pause can end much later than planned.
        self.attempt_began_at = Instant::now();
        self.time_left_at(self.attempt_began_at) >= MIN_RETRY_TIME
    }

    fn time_left_at(&self, now: Instant) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now))
    }

    /// Moves the deadline by the time that the last attempt has waited on purpose.
    fn discount_wait(&mut self, request: &mut impl LeaderRequest) {
        let waited = self.attempt_began_at.elapsed().min(request.wait());
        self.deadline = self.deadline.map(|deadline| deadline + waited);
        request.shorten_wait(waited);
    }
}

/// What this node knows about the leader of one shard. A member asks its replica, and any other
/// node asks the members.
pub(crate) trait LeaderSource: Sync {
    /// This node.
    fn node(&self) -> u64;

    fn transport(&self) -> &dyn Transport;

    /// The leader, which may be this node.
    fn find_leader(&self) -> impl Future<Output = Option<Leader>> + Send;

    /// Reports that `node` may not be the leader.
    fn forget_leader(&self, node: u64);

    /// Completes when a leader other than `node` is known. A response is overdue after `expected`.
    fn wait_for_other_leader(
        &self,
        node: u64,
        expected: Duration,
    ) -> impl Future<Output = ()> + Send;

    /// Completes when the leader changes, if this node learns that without asking.
    fn wait_for_leader_change(&self) -> impl Future<Output = ()> + Send;
}

/// An attempt without a reply.
struct FailedAttempt<E> {
    error: E,
    /// The node that was believed to be the leader.
    node: Option<u64>,
    cause: Cause,
}

#[derive(Clone, Copy)]
enum Cause {
    Answered(ErrorClass),
    NotSent,
    Lost,
}

/// Runs a request at the leader, and retries it while that is safe and `retries` has time left.
/// Returns the result of the last attempt.
///
/// Everything but the fast path, on which this node leads, is boxed, so that the future stays
/// small.
pub(crate) async fn ask_leader<R: LeaderRequest>(
    source: &impl LeaderSource,
    request: &mut R,
    retries: &mut Retries,
) -> Result<R::Reply, R::Error> {
    loop {
        let time_left = retries.time_left_at(retries.attempt_began_at);
        let failed = match request.run_here(time_left).await {
            Some(Ok(reply)) => return Ok(reply),
            Some(Err(error)) => answered::<R>(error, source.node()),
            None => match Box::pin(attempt_remotely(source, request, retries)).await {
                Ok(reply) => return Ok(reply),
                Err(failed) => failed,
            },
        };

        Box::pin(prepare_retry(source, request, retries, failed)).await?;
    }
}

fn answered<R: LeaderRequest>(error: R::Error, node: u64) -> FailedAttempt<R::Error> {
    let cause = Cause::Answered(R::classify(&error));
    FailedAttempt { error, node: Some(node), cause }
}

fn unanswered<R: LeaderRequest>(
    request: &R,
    reason: NoResponse,
    node: Option<u64>,
) -> FailedAttempt<R::Error> {
    let cause = if reason.is_lost() { Cause::Lost } else { Cause::NotSent };
    FailedAttempt { error: request.error_for(reason), node, cause }
}

async fn attempt_remotely<R: LeaderRequest>(
    source: &impl LeaderSource,
    request: &R,
    retries: &Retries,
) -> Result<R::Reply, FailedAttempt<R::Error>> {
    let Some(leader) = find_leader_in_time(source, retries).await else {
        return Err(unanswered(request, NoResponse::NoLeader, None));
    };

    let message = request.message(retries.time_left_at(Instant::now()));
    match send(source, &leader, message, request.wait()).await {
        Ok(response) => request
            .decode_response(&leader, response)
            .map_err(|error| answered::<R>(error, leader.node)),
        Err(reason) => Err(unanswered(request, reason, Some(leader.node))),
    }
}

async fn find_leader_in_time(source: &impl LeaderSource, retries: &Retries) -> Option<Leader> {
    match retries.deadline {
        Some(deadline) => timeout_at(deadline, source.find_leader()).await.ok().flatten(),
        None => source.find_leader().await,
    }
}

/// Sends a message once, and waits for the response while `leader` leads.
async fn send(
    source: &impl LeaderSource,
    leader: &Leader,
    message: LeaderMessage,
    expected: Duration,
) -> Result<Bytes, NoResponse> {
    let LeaderMessage { class, bytes, time_limit, grace } = message;
    let response = call(source.transport(), class, &leader.address, bytes, time_limit);
    let response = while_led_by(source, leader.node, expected, grace, response).await;
    Ok(response.ok_or(NoResponse::LeaderChanged)??)
}

/// Runs `work`. Gives up with `None` if it has not ended `grace` after another leader is known.
async fn while_led_by<T>(
    source: &impl LeaderSource,
    node: u64,
    expected: Duration,
    grace: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        result = &mut work => return Some(result),
        () = source.wait_for_other_leader(node, expected) => {}
    }
    timeout(grace, work).await.ok()
}

/// Waits until the next attempt is due. Fails with the error of the last one if there is none.
async fn prepare_retry<R: LeaderRequest>(
    source: &impl LeaderSource,
    request: &mut R,
    retries: &mut Retries,
    failed: FailedAttempt<R::Error>,
) -> Result<(), R::Error> {
    let FailedAttempt { error, node, cause } = failed;
    retries.discount_wait(request);
    retries.is_in_doubt |= matches!(cause, Cause::Lost | Cause::Answered(ErrorClass::Unknown));
    if let Some(node) = node
        && !matches!(cause, Cause::Answered(ErrorClass::Final))
    {
        source.forget_leader(node);
    }

    let is_safe = match cause {
        Cause::NotSent | Cause::Answered(ErrorClass::NotLeader) => true,
        Cause::Answered(ErrorClass::Final) => false,
        Cause::Lost => request.is_repeatable(),
        Cause::Answered(ErrorClass::Unknown) => {
            request.is_repeatable() && is_deposed(source, node, retries).await
        }
    };
    if !is_safe || !request.may_pause() {
        return Err(error);
    }

    let has_paused = retries.pause_until(source.wait_for_leader_change()).await;
    if has_paused { Ok(()) } else { Err(error) }
}

async fn is_deposed(source: &impl LeaderSource, node: Option<u64>, retries: &Retries) -> bool {
    find_leader_in_time(source, retries).await.map(|leader| leader.node) != node
}

#[cfg(test)]
mod tests;
