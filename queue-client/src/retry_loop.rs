//! The retry loop of one call. It tries different nodes until the call succeeds, fails permanently,
//! or its deadline passes.
//!
//! ```text
//!  locate the shard ─> request id ─> choose a node ─> attempt ── reply ────────────────────────> Ok
//!        ^               ^              ^              ├────── refused ──────────────────────> Refused
//!        │ moved         │ session gone │ backoff      ├────── not applied ──┐
//!        └───────────────┴──────────────┴──────────────┴────── unknown: keep the request id
//!                                                               deadline ──> Unknown or NotApplied
//! ```
//!
//! A shard stores its reply under the request id, and answers a retry with that reply. So the
//! request id must not change while an earlier attempt may have been applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tercet_proto::outcome::{
    API_REFUSALS, Hint, Outcome, QUEUE_MIGRATED, REQUEST_ID_REUSED, REQUEST_TOO_OLD, outcome_of,
};
use tercet_proto::queue::v1::{LocateRequest, OpenSessionRequest, RequestId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use crate::backoff::Backoff;
use crate::error::Error;
use crate::limits::{BACKOFF_CAP, BACKOFF_FIRST};
use crate::node::Node;
use crate::queues::DIRECTORY_SHARD;
use crate::session::{Permit, Session, SessionKind};
use crate::state::{ClientState, NameKind};
use crate::timeouts::{Deadlines, TimeoutLevel};

/// A retry is expected to take at most this many times as long as the attempt before it.
const REPLY_TIME_FACTOR: u32 = 4;
/// The upper limit of that estimate. An attempt that took longer was waiting for something, such as
/// an election, and the next attempt need not wait for it again.
const MAX_REPLY_TIME: Duration = Duration::from_millis(500);

/// What the retry loop needs of a call. It does not see the types of the request and the reply, so
/// it is compiled only once.
pub(crate) trait RetryableCall: Send + Sync {
    /// The kind of session that provides the request id. With `None`, the call is retried without
    /// an id.
    fn session(&self) -> Option<SessionKind> {
        None
    }

    /// Whether the call changes state. If so, an attempt without a reply has an unknown outcome.
    fn is_write(&self) -> bool {
        false
    }

    /// Whether the call may be sent again although it may have been applied.
    fn is_repeatable(&self) -> bool {
        true
    }

    /// Whether the reply of the successful attempt refuses a part of the call.
    fn is_partly_refused(&self) -> bool {
        false
    }

    /// Sets the request id. Every call with a [`Self::session`] implements it.
    fn set_request_id(&mut self, _id: RequestId) {}

    /// Sets the remaining long-poll time.
    fn set_wait(&mut self, _remaining: Duration) {}

    /// Makes the call at `node` once, and keeps the reply. [`outcome_of`] reads from an error
    /// whether the call may have been applied.
    fn attempt<'a>(
        &'a mut self,
        node: &'a Node,
        deadlines: Deadlines,
    ) -> BoxFuture<'a, Result<(), Status>>;
}

/// Which node can answer a call.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallTarget<'a> {
    /// Any node.
    Anywhere,
    /// The leader of a shard.
    Shard(u32),
    /// The leader of the shard that stores a queue.
    Queue(&'a str),
    /// The leader of the shard that stores a topic.
    Topic(&'a str),
}

impl<'a> CallTarget<'a> {
    /// The queue or topic to locate.
    const fn name(self) -> Option<(NameKind, &'a str)> {
        match self {
            Self::Anywhere | Self::Shard(_) => None,
            Self::Queue(name) => Some((NameKind::Queue, name)),
            Self::Topic(name) => Some((NameKind::Topic, name)),
        }
    }
}

/// Options of one call.
#[derive(Debug)]
pub(crate) struct CallOptions {
    /// When the call fails.
    pub(crate) deadline: Instant,
    /// When a receive stops waiting for messages.
    pub(crate) wait_until: Instant,
    /// Ends the wait when it becomes true.
    pub(crate) cancel: Option<watch::Receiver<bool>>,
    /// The request id of an earlier call that this one repeats.
    pub(crate) repeated_id: Option<RequestId>,
}

impl CallOptions {
    /// A call without a wait.
    pub(crate) fn until(deadline: Instant) -> Self {
        Self { deadline, wait_until: Instant::now(), cancel: None, repeated_id: None }
    }
}

/// One call and the state of its retries.
struct RetryLoop<'a> {
    state: &'a ClientState,
    call: &'a mut dyn RetryableCall,
    target: CallTarget<'a>,
    options: CallOptions,
    /// The request id, taken from `permit` or from `options.repeated_id`.
    request_id: Option<RequestId>,
    /// Reserves the sequence number of `request_id`. `None` if the call repeats an earlier one.
    permit: Option<Permit>,
    /// Whether an earlier attempt may have been applied.
    in_doubt: bool,
    /// The last error of each node, by its address. The final error lists them all, because the
    /// most useful one may come from any node, such as the only one that is still up.
    failures: BTreeMap<String, String>,
    backoff: Backoff,
    timeout_level: TimeoutLevel,
    /// Whether an attempt has timed out.
    has_timed_out: bool,
    /// Attempts left before the next backoff. Between two backoffs, the call makes as many attempts
    /// as there are nodes.
    tries_left: usize,
}

impl<'a> RetryLoop<'a> {
    fn new(
        state: &'a ClientState,
        call: &'a mut dyn RetryableCall,
        target: CallTarget<'a>,
        options: CallOptions,
    ) -> Self {
        // A read needs no request id. If a write has had none, `find_shard` does not let it repeat.
        let request = if call.is_write() { options.repeated_id } else { None };
        if let Some(request) = request {
            call.set_request_id(request);
        }

        Self {
            state,
            call,
            target,
            options,
            request_id: request,
            permit: None,
            in_doubt: request.is_some(),
            failures: BTreeMap::new(),
            backoff: Backoff::new(BACKOFF_FIRST, BACKOFF_CAP),
            timeout_level: TimeoutLevel::CONFIGURED,
            has_timed_out: false,
            tries_left: state.cluster.size(),
        }
    }

    async fn run(mut self) -> Result<(), Error> {
        while Instant::now() < self.options.deadline {
            let cancel = self.options.cancel.clone();
            let grace = self.state.config.attempt_timeout;
            let (shard, node) = tokio::select! {
                biased;
                prepared = self.prepare_attempt() => prepared?,
                () = sleep_after_cancel(cancel, grace) => break,
            };

            let began = Instant::now();
            let timeouts = node.timeouts().raise(self.timeout_level);
            let Some(result) = self.attempt(&node).await else {
                if !self.call.is_write() {
                    break;
                }
                // The wait was cancelled, but the node may already have leased messages. The next
                // attempt fetches them.
                self.in_doubt = true;
                continue;
            };

            let status = match result {
                Ok(()) => {
                    timeouts.record_success(self.reply_time(began), &self.state.config);
                    if let Some(shard) = shard {
                        self.state.cluster.set_leader(shard, &node);
                    }
                    if self.is_in_doubt_without_id() && self.call.is_partly_refused() {
                        let reason = "the retry was refused for some messages, which an earlier \
                                      attempt may have changed";
                        return Err(Error::Unknown {
                            request: RequestId::default(),
                            reason: reason.to_owned(),
                        });
                    }
                    return Ok(());
                }
                Err(status) => status,
            };
            drop(timeouts);

            let hint = self.handle_failure(shard, &node, &status)?;
            if self.in_doubt && !self.call.is_repeatable() {
                break;
            }
            if hint == Hint::default()
                && began.elapsed() >= self.timeout_level.shortest_timeout(&self.state.config)
            {
                self.back_off_timeouts(&node, &status);
            }

            let pause = self.next_pause(&hint);
            let needed = pause + self.time_for_reply(began, &hint);
            if needed >= self.options.deadline.saturating_duration_since(Instant::now()) {
                break;
            }
            self.sleep(shard, &hint, pause).await;
            if !self.in_doubt && is_cancelled(self.options.cancel.as_ref()) {
                // Cancelled, and no message was received.
                break;
            }
        }

        Err(self.give_up_error())
    }

    /// Raises the timeouts after an attempt has timed out. The first timeout of a call is blamed on
    /// the node, and each further one on a slow network.
    fn back_off_timeouts(&mut self, node: &Node, status: &Status) {
        if !self.has_timed_out {
            self.has_timed_out = true;
            return;
        }

        let was_sent = matches!(outcome_of(status), Outcome::Unknown(_));
        if was_sent || self.timeout_level < TimeoutLevel::HIGHEST_FOR_CONNECTING {
            self.timeout_level = self.timeout_level.raised();
            tracing::debug!(
                node = node.address(),
                cause = status.message(),
                "a call gets longer timeouts"
            );
        }
    }

    /// The duration of the attempt that started at `began`, without the wait of a long poll.
    fn reply_time(&self, began: Instant) -> Duration {
        began.max(self.options.wait_until).elapsed()
    }

    /// Finds the shard, assigns a request id, and chooses the node for the next attempt.
    async fn prepare_attempt(&mut self) -> Result<(Option<u32>, Arc<Node>), Error> {
        let shard = match self.find_shard().await {
            Ok(shard) => shard,
            // A failure to locate the queue says nothing about an earlier attempt.
            Err(Error::NotApplied { reason } | Error::Refused { text: reason, .. })
                if self.in_doubt =>
            {
                return Err(Error::Unknown { request: RequestId::default(), reason });
            }
            Err(error) => return Err(error),
        };

        self.assign_request_id(shard).await?;
        Ok((shard, self.pick_node(shard).await?))
    }

    /// The shard to call, or `None` if any node can answer. Fails if the queue or topic cannot be
    /// located, or if the call repeats one that had no request id.
    async fn find_shard(&mut self) -> Result<Option<u32>, Error> {
        if self.in_doubt
            && let Some(request) = self.request_id
        {
            if request.session == 0 {
                // Without a request id, a node would apply the repeat as a new call.
                let reason = "the call had no request id, so its outcome cannot be looked up";
                return Err(Error::Unknown { request, reason: reason.to_owned() });
            }
            // Only this shard has stored the outcome, even if the queue has migrated since.
            return Ok(Some(request.shard));
        }

        let (kind, name) = match self.target {
            CallTarget::Anywhere => return Ok(None),
            CallTarget::Shard(shard) => return Ok(Some(shard)),
            CallTarget::Queue(name) => (NameKind::Queue, name),
            CallTarget::Topic(name) => (NameKind::Topic, name),
        };
        self.state.shard_of(kind, name, self.options.deadline).await.map(Some)
    }

    /// Gives the request an id from a session of `shard`, unless it has one or needs none.
    async fn assign_request_id(&mut self, shard: Option<u32>) -> Result<(), Error> {
        let (Some(kind), Some(shard)) = (self.call.session(), shard) else { return Ok(()) };
        if self.request_id.is_some_and(|request| request.shard == shard) {
            return Ok(());
        }

        let permit = self.state.acquire_permit(shard, kind, self.options.deadline).await?;
        self.call.set_request_id(permit.request());
        self.request_id = Some(permit.request());
        self.permit = Some(permit);
        Ok(())
    }

    /// The node to try. Errors: the deadline passed while another call was searching for the
    /// leader.
    async fn pick_node(&self, shard: Option<u32>) -> Result<Arc<Node>, Error> {
        let picked = timeout_at(self.options.deadline, self.state.cluster.pick(shard)).await;
        picked.map_err(|_| self.give_up_error())
    }

    /// Sleeps for `pause`. If no leader is known and the hint has no retry-after time, it wakes as
    /// soon as a leader is found.
    async fn sleep(&self, shard: Option<u32>, hint: &Hint, pause: Duration) {
        if pause.is_zero() {
            return;
        }

        let cluster = &self.state.cluster;
        match shard {
            Some(shard) if hint.retry_after.is_none() && !cluster.has_leader(shard) => {
                // The timeout is the normal end of the pause.
                let _ = timeout(pause, cluster.wait_for_leader(shard)).await;
            }
            _ => tokio::time::sleep(pause).await,
        }
    }

    /// Makes one attempt. If the caller cancels the wait meanwhile, shortens the deadline and
    /// returns `None`.
    async fn attempt(&mut self, node: &Node) -> Option<Result<(), Status>> {
        let wait = self.options.wait_until.saturating_duration_since(Instant::now());
        self.call.set_wait(wait);
        let timeout = node.timeouts().level().scale(self.state.config.attempt_timeout);
        let deadlines = Deadlines {
            attempt: (Instant::now() + wait + timeout).min(self.options.deadline),
            call: self.options.deadline,
        };

        let Some(cancel) = &mut self.options.cancel else {
            return Some(self.call.attempt(node, deadlines).await);
        };
        let result = tokio::select! {
            result = self.call.attempt(node, deadlines) => Some(result),
            // A dropped sender cancels too.
            _ = cancel.wait_for(|cancelled| *cancelled) => None,
        };

        if result.is_none() {
            // Allow one more attempt timeout to fetch messages that were already leased. If that
            // fails, they are redelivered when their leases expire.
            let now = Instant::now();
            self.options.cancel = None;
            self.options.wait_until = now;
            self.options.deadline =
                self.options.deadline.min(now + self.state.config.attempt_timeout);
        }
        result
    }

    /// Updates the state of the call and the cached routes and leaders after a failed attempt.
    /// Returns the hint for the next attempt, or an error if the call must not be retried.
    fn handle_failure(
        &mut self,
        shard: Option<u32>,
        node: &Arc<Node>,
        status: &Status,
    ) -> Result<Hint, Error> {
        self.failures.insert(node.address().to_owned(), status.message().to_owned());

        let hint = match outcome_of(status) {
            Outcome::Refused { number: QUEUE_MIGRATED } if self.target.name().is_some() => {
                // The old shard confirms that no attempt under this id was applied. The call gets a
                // new id in the new shard. For a call without an id, the shard confirms nothing.
                self.in_doubt = self.is_in_doubt_without_id();
                self.request_id = None;
                self.permit = None;
                if let Some((kind, name)) = self.target.name() {
                    self.state.invalidate_route(kind, name);
                }
                return Ok(Hint { retry_after: Some(BACKOFF_FIRST), ..Hint::default() });
            }
            Outcome::Refused { number: REQUEST_TOO_OLD } if self.call.session().is_some() => {
                if self.in_doubt {
                    return Err(self.give_up_error());
                }
                // The shard has evicted the session. The call was not applied, so it can get a new
                // id from a new session.
                self.request_id = None;
                if let Some(permit) = self.permit.take() {
                    permit.forget_session();
                }
                return Ok(Hint::default());
            }
            // An earlier attempt may have been applied, and these refusals do not rule that out, so
            // the outcome stays unknown. The API layer and the directory refuse a call without
            // looking up the reply that is stored under its request id.
            // `REQUEST_ID_REUSED` proves nothing either, because a node of another release may
            // compute a different digest of the same request.
            Outcome::Refused { number }
                if self.in_doubt && (number >= API_REFUSALS || number == REQUEST_ID_REUSED) =>
            {
                return Err(self.give_up_error());
            }
            // The earlier attempt may even be the cause: a second deletion finds nothing to delete.
            Outcome::Refused { .. } if self.is_in_doubt_without_id() => {
                return Err(self.give_up_error());
            }
            Outcome::Refused { number } => {
                return Err(Error::Refused { number, text: status.message().to_owned() });
            }
            Outcome::NotApplied(hint) => hint,
            Outcome::Unknown(hint) => {
                self.in_doubt |= self.call.is_write();
                hint
            }
        };

        Ok(self.update_routing(shard, node, hint))
    }

    /// Updates the cached routes and leaders after a failure that can be retried. Returns the hint
    /// for the next attempt.
    fn update_routing(&mut self, shard: Option<u32>, node: &Arc<Node>, mut hint: Hint) -> Hint {
        if hint == Hint::default() && Instant::now() < self.options.deadline {
            // A failure without hints probably comes from the connection, so the node is skipped
            // for a while.
            self.state.cluster.suspect(node);
        }

        // The directory never applies a call that it redirects to the shard of a queue. So it has
        // not applied an earlier attempt either.
        let is_redirected = hint.shard.is_some() && hint.shard != shard;
        if is_redirected && shard == Some(DIRECTORY_SHARD) && self.options.repeated_id.is_none() {
            self.in_doubt = false;
        }

        // A redirect to another shard is not followed while an earlier attempt may have been
        // applied under a request id, because only the shard of that id has stored the outcome.
        if is_redirected && (!self.in_doubt || self.is_in_doubt_without_id()) {
            self.follow_shard_redirect(hint.shard);
        } else if let Some(shard) = shard
            && !self.state.cluster.record_failure(shard, node, hint.leader.as_deref())
        {
            // The redirect leads to a node that has just failed. Wait for the election.
            hint.retry_after = Some(BACKOFF_FIRST);
        }
        hint
    }

    /// Handles a redirect to another shard. A queue or topic is located again; other calls go to
    /// the shard in the hint.
    fn follow_shard_redirect(&mut self, shard: Option<u32>) {
        match (self.target.name(), shard) {
            (Some((kind, name)), _) => self.state.invalidate_route(kind, name),
            (None, Some(shard)) => self.target = CallTarget::Shard(shard),
            (None, None) => {}
        }
    }

    /// Counts a failed attempt and returns the pause before the next one. Unless the hint sets a
    /// time, there is no pause until every node has been tried.
    fn next_pause(&mut self, hint: &Hint) -> Duration {
        // It stays at 0 for as long as the hints set the pauses.
        self.tries_left = self.tries_left.saturating_sub(1);
        if let Some(pause) = hint.retry_after {
            return pause;
        }

        if self.tries_left > 0 {
            return Duration::ZERO;
        }
        self.tries_left = self.state.cluster.size();
        self.backoff.pause(rand::random())
    }

    /// The time that must be left before the deadline to make another attempt, judging by the one
    /// that started at `began`. If the deadline interrupted a write, its outcome would become
    /// unknown, although all earlier attempts were definitely not applied.
    fn time_for_reply(&self, began: Instant, hint: &Hint) -> Duration {
        if self.in_doubt || !self.call.is_write() || hint.leader.is_some() {
            return Duration::ZERO;
        }

        (self.reply_time(began) * REPLY_TIME_FACTOR).min(MAX_REPLY_TIME)
    }

    /// Whether an earlier attempt may have been applied, and no shard has stored its reply. Only a
    /// success can resolve such a call.
    fn is_in_doubt_without_id(&self) -> bool {
        self.in_doubt && self.call.session().is_none()
    }

    /// The error of a call that is not tried again.
    fn give_up_error(&self) -> Error {
        let failures: Vec<String> =
            self.failures.iter().map(|(address, error)| format!("{address}: {error}")).collect();
        let reason = if failures.is_empty() {
            "the deadline passed before the first attempt".to_owned()
        } else {
            failures.join("; ")
        };

        if self.in_doubt {
            Error::Unknown { request: self.request_id.unwrap_or_default(), reason }
        } else {
            Error::NotApplied { reason }
        }
    }
}

/// Whether the wait was cancelled: the value is true, or its sender was dropped.
pub(crate) fn is_cancelled(cancel: Option<&watch::Receiver<bool>>) -> bool {
    cancel.is_some_and(|cancel| *cancel.borrow() || cancel.has_changed().is_err())
}

/// Returns `grace` after the wait was cancelled. Never returns if `cancel` is `None`.
async fn sleep_after_cancel(cancel: Option<watch::Receiver<bool>>, grace: Duration) {
    let Some(mut cancel) = cancel else { return std::future::pending().await };
    // A dropped sender cancels too.
    let _ = cancel.wait_for(|cancelled| *cancelled).await;
    tokio::time::sleep(grace).await;
}

impl ClientState {
    /// Makes attempts until one succeeds, the call is refused, or the deadline passes.
    ///
    /// The future is boxed, because the loop runs other loops to locate a name and to open a
    /// session.
    pub(crate) fn retry<'a>(
        &'a self,
        call: &'a mut dyn RetryableCall,
        target: CallTarget<'a>,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(RetryLoop::new(self, call, target, options).run())
    }

    /// The shard of `name`, from the cache or else from a `Locate` call.
    async fn shard_of(&self, kind: NameKind, name: &str, deadline: Instant) -> Result<u32, Error> {
        if let Some(shard) = self.route(kind, name) {
            return Ok(shard);
        }

        let shard = self.locate(kind, name, deadline).await?;
        self.cache_route(kind, name, shard);
        Ok(shard)
    }

    /// A new request id in `shard`. Errors: no session could be opened, or no sequence number was
    /// free before the deadline.
    async fn acquire_permit(
        &self,
        shard: u32,
        kind: SessionKind,
        deadline: Instant,
    ) -> Result<Permit, Error> {
        let acquiring = async {
            let sessions = self.sessions.of_shard(shard);
            let session = match (sessions.take(kind), kind) {
                (Some(session), _) => session,
                (None, SessionKind::Poll) => self.open_session(shard, deadline).await?,
                (None, SessionKind::Shared) => {
                    // Another call may have opened the session while this one waited for the lock.
                    let _opening = sessions.opening.lock().await;
                    match sessions.take(kind) {
                        Some(session) => session,
                        None => {
                            let session = self.open_session(shard, deadline).await?;
                            sessions.set_shared(&session);
                            session
                        }
                    }
                }
            };
            Ok(sessions.permit(kind, session).await)
        };

        timeout_at(deadline, acquiring).await.unwrap_or_else(|_| {
            Err(Error::NotApplied { reason: "no request id was free in time".to_owned() })
        })
    }

    async fn locate(&self, kind: NameKind, name: &str, deadline: Instant) -> Result<u32, Error> {
        let call = match kind {
            NameKind::Queue => LocateRequest { queue: name.to_owned(), topic: String::new() },
            NameKind::Topic => LocateRequest { queue: String::new(), topic: name.to_owned() },
        };
        let reply = self.request(call, CallTarget::Anywhere, CallOptions::until(deadline)).await?;
        Ok(reply.shard)
    }

    async fn open_session(&self, shard: u32, deadline: Instant) -> Result<Arc<Session>, Error> {
        let call = OpenSessionRequest { shard };
        let reply =
            self.request(call, CallTarget::Shard(shard), CallOptions::until(deadline)).await?;
        Ok(Arc::new(Session::new(shard, reply.session)))
    }
}
