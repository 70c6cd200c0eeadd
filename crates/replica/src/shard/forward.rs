//! Proposals and linearizable reads on any node, through the leader.
//!
//! ```text
//!  propose   forward the command to the leader, and return its reply
//!  read      get the read index from the leader ─> wait until it is applied here ─> read here
//! ```
//! Invariant: a command that may have been applied is never sent again.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::{Answer, Command, Layout as _, Machine, RequestId, ShardId};
use tokio::time::Instant;

use super::Urgency;
use super::errors::{Leader, ProposeError, ReadError};
use super::handle::{Applied, RaftGroup, View, unknown};
use crate::net::{ConnectionClass, ProposeResponse, Request, Transport, TransportError, call};
use crate::raft_types::LogId;

/// How long a follower waits for the leader's read index before it retries.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The first and the longest pause between two attempts while there is no leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(10);
pub(crate) const MAX_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a node still waits for a deposed leader's reply. That leader may have committed the
/// entry before it was deposed.
pub(crate) const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(20);

impl<M: Machine> RaftGroup<M> {
    /// Proposes a command to the leader, from any node. `deadline` limits the whole call, including
    /// the wait for a leader. If the command may have arrived, a failure is `Unknown` and is not
    /// retried here.
    pub async fn propose_via_leader(
        &self,
        request: RequestId,
        command: &M::Command,
        deadline: Duration,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.propose_with_urgency(Urgency::Awaited, request, command, deadline).await
    }

    /// As [`Self::propose_via_leader`], for a command that may be background work.
    pub async fn propose_with_urgency(
        &self,
        urgency: Urgency,
        request: RequestId,
        command: &M::Command,
        deadline: Duration,
    ) -> Result<Applied<M::Reply>, ProposeError> {
        self.check_feature_level(command)?;
        let command = Command::Machine(command.to_bytes());
        let (answer, log_id) = self.submit_via_leader(urgency, request, command, deadline).await?;
        self.decode_answer(answer, log_id)
    }

    /// Submits an encoded command to the leader, and retries while the error is `NotLeader`.
    /// Returns the answer and the id of its log entry.
    pub(crate) async fn submit_via_leader(
        &self,
        urgency: Urgency,
        request: RequestId,
        command: Command,
        deadline: Duration,
    ) -> Result<(Answer, LogId), ProposeError> {
        let until = Instant::now() + deadline;
        let mut pause = RETRY_PAUSE;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            let result = match self.leader() {
                // Boxed, so that proposals on the leader do not pay for the size of this future.
                Some(leader) if leader.node != self.0.node => {
                    Box::pin(self.forward(&leader, urgency, request, &command, remaining)).await
                }
                _ => match tokio::time::timeout(
                    remaining,
                    self.submit_with_urgency(urgency, request, command.clone()),
                )
                .await
                {
                    Ok(result) => result,
                    Err(_) => unknown("no reply in time"),
                },
            };
            match result {
                Err(ProposeError::NotLeader { .. }) if remaining > pause => {
                    self.0.leadership.request_refresh();
                    self.pause_for_leader(pause).await;
                    pause = (pause * 2).min(MAX_RETRY_PAUSE);
                }
                other => return other,
            }
        }
    }

    /// Waits until the leader changes, but at most for `pause`. The limit is needed because the
    /// leader may never change: it may just not have been ready yet.
    async fn pause_for_leader(&self, pause: Duration) {
        let current_leader = self.current_leader();
        // Both results lead to a retry.
        let _ = tokio::time::timeout(pause, self.wait_for_new_leader(current_leader)).await;
    }

    /// Completes when this node sees a leader other than `leader`.
    pub(super) async fn wait_for_new_leader(&self, leader: Option<u64>) {
        let mut metrics = self.0.raft.server_metrics();
        let mut reported = self.0.leadership.watch_reported_leader();
        while self.current_leader() == leader {
            let has_stopped = tokio::select! {
                biased;
                changed = metrics.changed() => changed.is_err(),
                changed = reported.changed() => changed.is_err(),
            };
            if has_stopped {
                return std::future::pending().await;
            }
        }
    }

    /// The leader that this member knows, even if it is gone or cut off.
    fn current_leader(&self) -> Option<u64> {
        let reported = self.0.leadership.reported_leader().map(|leader| leader.node);
        reported.or_else(|| self.0.raft.server_metrics().borrow_watched().current_leader)
    }

    /// Completes when this node no longer sees itself as the leader.
    pub async fn wait_until_deposed(&self) {
        self.wait_for_new_leader(Some(self.0.node)).await;
    }

    /// Runs `work`, a request to `leader`. Gives up with `None` if it has not ended `grace` after
    /// this node sees that the leader has changed. The connection to a hung leader stays open, so
    /// waiting for the request's timeout would take much longer.
    pub async fn while_led_by<T>(
        &self,
        leader: u64,
        grace: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            result = &mut work => return Some(result),
            () = self.wait_for_new_leader(Some(leader)) => {}
        }
        tokio::time::timeout(grace, work).await.ok()
    }

    async fn forward(
        &self,
        leader: &Leader,
        urgency: Urgency,
        request: RequestId,
        command: &Command,
        remaining: Duration,
    ) -> Result<(Answer, LogId), ProposeError> {
        let (transport, id) = (&*self.0.transport, self.0.id);
        let sent = send_proposal(transport, (id, leader), urgency, request, command, remaining);
        let answer = self.while_led_by(leader.node, DEPOSED_LEADER_GRACE, sent).await;
        answer.unwrap_or_else(|| unknown("the leader changed before it replied"))
    }

    /// As [`Self::read`], on any member. Fails with `NotLeader` at once on a non-member.
    pub async fn read_via_leader<T>(
        &self,
        deadline: Duration,
        read: impl Fn(&View<'_, M>) -> T,
    ) -> Result<T, ReadError> {
        let get_read_index = Box::pin(async {
            loop {
                if self.is_non_member() {
                    return Err(ReadError::NotLeader { leader: self.leader() });
                }
                match self.leader_read_index().await {
                    Ok(index) => return Ok(index),
                    Err(ReadError::NotLeader { .. }) => self.pause_for_leader(RETRY_PAUSE).await,
                    Err(stopped) => return Err(stopped),
                }
            }
        });
        let waited = tokio::time::timeout(deadline, async {
            let index = get_read_index.await?;
            let mut applied = self.applied_index();
            let reached = applied.wait_for(|applied| *applied >= index).await;
            reached
                .map(|_| ())
                .map_err(|_| ReadError::Stopped("the replica is stopping".to_owned()))
        });
        waited.await.unwrap_or_else(|_| Err(ReadError::NotLeader { leader: self.leader() }))?;
        self.read_stale(read)
    }

    async fn leader_read_index(&self) -> Result<u64, ReadError> {
        let Some(leader) = self.leader().filter(|leader| leader.node != self.0.node) else {
            return self.read_index().await;
        };
        let message = Request::ReadIndex;
        let response =
            self.call_peer(ConnectionClass::Forward, &leader.address, message, READ_INDEX_TIMEOUT);
        let response = self.while_led_by(leader.node, DEPOSED_LEADER_GRACE, response).await;
        let index = response
            .and_then(Result::ok)
            .and_then(|body| tercet_machine::Reader::new(body).u64().ok());
        index.ok_or(ReadError::NotLeader { leader: Some(leader) })
    }
}

/// Sends a command once to the leader of a shard. Returns the answer and the id of its log entry.
pub(crate) async fn send_proposal(
    transport: &dyn Transport,
    (shard, leader): (ShardId, &Leader),
    urgency: Urgency,
    request: RequestId,
    command: &Command,
    time_limit: Duration,
) -> Result<(Answer, LogId), ProposeError> {
    let (is_system, bytes) = match command {
        Command::System(system) => (true, system.to_bytes()),
        Command::Machine(bytes) => (false, bytes.clone()),
    };
    let message = Request::Propose { request, urgency, is_system, command: bytes }.encode(shard);
    let sent = call(transport, ConnectionClass::Forward, &leader.address, message, time_limit);
    let body = match sent.await {
        Ok(body) => body,
        Err(TransportError::Unreachable { .. }) => {
            return Err(ProposeError::NotLeader { leader: None });
        }
        Err(error @ TransportError::Broken { .. }) => return unknown(&error.to_string()),
    };
    match ProposeResponse::from_bytes(&body) {
        Ok(ProposeResponse::Applied { answer, log_id }) => Ok((answer, log_id)),
        Ok(ProposeResponse::NotLeader) => Err(ProposeError::NotLeader { leader: None }),
        Ok(ProposeResponse::NotApplied(reason)) => Err(ProposeError::NotApplied(reason)),
        Ok(ProposeResponse::Unknown(reason)) => Err(ProposeError::Unknown(reason)),
        Err(error) => unknown(&format!("the leader's response does not decode: {error}")),
    }
}
