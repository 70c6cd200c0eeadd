//! Proposals and linearizable reads on any node, through the leader.
//!
//! ```text
//!  propose   forward the command to the leader, and return its reply
//!  read      get the read index from the leader ─> wait until it is applied here ─> read here
//! ```
//! Invariant: a command that may have been applied is never sent again.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::{
    Answer, Command, FeatureLevel, Layout as _, Machine, Reader, RequestId, ShardId, SystemCommand,
};
use tokio::time::timeout;

use super::Urgency;
use super::errors::{Leader, ProposeError, ReadError};
use super::handle::{Applied, RaftGroup, View, unknown};
use super::leader_request::{
    ErrorClass, LeaderMessage, LeaderRequest, LeaderSource, NoResponse, Retries, ask_leader,
};
use super::proposer::ProposalResult;
use crate::net::{ConnectionClass, ProposeResponse, Request, Transport};
use crate::raft_types::LogId;

/// How long a follower waits for the leader's read index before it retries.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node still waits for a deposed leader's reply.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(20);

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
        let proposal = EncodedProposal { urgency, request, command };
        let (answer, log_id) = propose_at_leader(self, proposal, deadline).await?;
        self.decode_answer(answer, log_id)
    }

    /// As [`Self::propose_via_leader`], for a command that is encoded already.
    pub(crate) async fn submit_via_leader(
        &self,
        urgency: Urgency,
        command: Command,
        deadline: Duration,
    ) -> Result<Answer, ProposeError> {
        let proposal = EncodedProposal { urgency, request: RequestId::NONE, command };
        let (answer, _) = propose_at_leader(self, proposal, deadline).await?;
        Ok(answer)
    }

    /// Whether this node knows a leader on another node. If it knows none, a request goes to the
    /// local replica, which returns the right error.
    #[must_use]
    pub fn is_led_elsewhere(&self) -> bool {
        self.leader().is_some_and(|leader| leader.node != self.0.node)
    }

    /// Completes when this node sees a leader other than `leader`.
    pub(super) async fn wait_for_new_leader(&self, leader: Option<u64>) {
        let mut metrics = self.0.role_watch.clone();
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

    /// As [`Self::read`], on any member. It asks the leader for the read index, and reads the local
    /// replica once that has applied it.
    ///
    /// # Errors
    /// `NotLeader` if the replica has not caught up with a leader within `deadline`, and at once on
    /// a non-member. `Stopped` if the replica is halted or stopping.
    pub async fn read_via_leader<T>(
        &self,
        deadline: Duration,
        read: impl Fn(&View<'_, M>) -> T,
    ) -> Result<T, ReadError> {
        // A halted replica applies nothing, so it would wait for the whole deadline.
        self.check_not_halted()?;

        let caught_up = timeout(deadline, Box::pin(self.catch_up_with_leader(deadline))).await;
        self.check_not_halted()?;
        caught_up.map_err(|_| ReadError::NotLeader { leader: self.leader() })??;

        self.read_stale(read)
    }

    /// Waits until this replica has applied all that was acknowledged before the call.
    async fn catch_up_with_leader(&self, deadline: Duration) -> Result<(), ReadError> {
        self.wait_applied(self.ask_for_read_index(deadline).await?).await
    }

    /// The index of the last entry that was acknowledged before the call, from the leader.
    pub(super) async fn ask_for_read_index(&self, deadline: Duration) -> Result<u64, ReadError> {
        let mut request = ReadIndexRequest { shard: self };
        ask_leader(self, &mut request, &mut Retries::within(deadline)).await
    }

    /// Waits until this replica has applied the entry at `index`. A halted replica may never get
    /// there, so callers need a timeout.
    ///
    /// # Errors
    /// `Stopped` once the replica is closed, for example after its removal from the shard.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadError> {
        let mut applied = self.applied_index();
        tokio::select! {
            biased;
            true = applied.wait_for(|applied| *applied >= index).map(|reached| reached.is_ok()) => Ok(()),
            () = self.wait_closed() => Err(ReadError::Stopped("the replica is stopping".to_owned())),
        }
    }
}

impl<M: Machine> LeaderSource for RaftGroup<M> {
    fn node(&self) -> u64 {
        self.0.node
    }

    fn transport(&self) -> &dyn Transport {
        &*self.0.transport
    }

    async fn find_leader(&self) -> Option<Leader> {
        self.leader()
    }

    fn forget_leader(&self, _: u64) {
        // Raft corrects the leader by itself, unless this node was removed from the shard.
        self.0.leadership.request_refresh();
    }

    fn wait_for_other_leader(&self, node: u64, _: Duration) -> impl Future<Output = ()> + Send {
        self.wait_for_new_leader(Some(node))
    }

    fn wait_for_leader_change(&self) -> impl Future<Output = ()> + Send {
        self.wait_for_new_leader(self.current_leader())
    }
}

/// An encoded command that is to be proposed at the leader.
pub(crate) struct EncodedProposal {
    pub urgency: Urgency,
    pub request: RequestId,
    pub command: Command,
}

/// A shard that commands can be proposed to, with or without a replica on this node.
pub(crate) trait ProposalTarget: LeaderSource {
    fn shard(&self) -> ShardId;

    /// The feature level of the cluster, as this node knows it.
    fn cluster_level(&self) -> FeatureLevel;

    /// Proposes a command once, to the replica on this node. Returns `None` if there is none, or if
    /// another node leads.
    fn propose_here(
        &self,
        proposal: &EncodedProposal,
        time_limit: Duration,
    ) -> impl Future<Output = Option<ProposalResult>> + Send;
}

impl<M: Machine> ProposalTarget for RaftGroup<M> {
    fn shard(&self) -> ShardId {
        self.0.id
    }

    fn cluster_level(&self) -> FeatureLevel {
        self.0.state.metadata.level.current()
    }

    async fn propose_here(
        &self,
        proposal: &EncodedProposal,
        time_limit: Duration,
    ) -> Option<ProposalResult> {
        if self.is_led_elsewhere() {
            return None;
        }

        let EncodedProposal { urgency, request, command } = proposal;
        let submitted = self.submit_with_urgency(*urgency, *request, command.clone());
        Some(timeout(time_limit, submitted).await.unwrap_or_else(|_| unknown("no reply in time")))
    }
}

/// Proposes a command to the leader, and retries while the error is `NotLeader`. Returns the answer
/// and the id of its log entry.
pub(crate) async fn propose_at_leader(
    target: &impl ProposalTarget,
    proposal: EncodedProposal,
    deadline: Duration,
) -> ProposalResult {
    let mut request = ProposeRequest { target, proposal };
    ask_leader(target, &mut request, &mut Retries::within(deadline)).await
}

struct ProposeRequest<'a, T> {
    target: &'a T,
    proposal: EncodedProposal,
}

impl<T: ProposalTarget> LeaderRequest for ProposeRequest<'_, T> {
    type Reply = (Answer, LogId);
    type Error = ProposeError;

    fn run_here(&self, time_left: Duration) -> impl Future<Output = Option<ProposalResult>> + Send {
        self.target.propose_here(&self.proposal, time_left)
    }

    fn message(&self, time_left: Duration) -> LeaderMessage {
        let EncodedProposal { urgency, request, .. } = self.proposal;
        let (is_system, command) = match &self.proposal.command {
            Command::System(system) => (true, system.to_bytes()),
            Command::Machine(bytes) => (false, bytes.clone()),
        };

        let level = self.target.cluster_level();
        let message = Request::Propose { level, request, urgency, is_system, command };
        let class = match self.proposal.command {
            Command::System(SystemCommand::Deliver { .. }) => ConnectionClass::Bulk,
            _ => ConnectionClass::Forward,
        };
        replica_message(class, self.target.shard(), &message, time_left)
    }

    fn decode_response(&self, _: &Leader, response: Bytes) -> ProposalResult {
        match ProposeResponse::from_bytes(&response) {
            Ok(ProposeResponse::Applied { answer, log_id }) => Ok((answer, log_id)),
            Ok(ProposeResponse::NotLeader) => Err(ProposeError::NotLeader { leader: None }),
            Ok(ProposeResponse::NotApplied(reason)) => Err(ProposeError::NotApplied(reason)),
            Ok(ProposeResponse::Unknown(reason)) => Err(ProposeError::Unknown(reason)),
            Err(error) => unknown(&format!("the leader's response does not decode: {error}")),
        }
    }

    fn error_for(&self, reason: NoResponse) -> ProposeError {
        if reason.is_lost() {
            ProposeError::Unknown(reason.to_string())
        } else {
            ProposeError::NotLeader { leader: None }
        }
    }

    fn classify(error: &ProposeError) -> ErrorClass {
        match error {
            ProposeError::NotLeader { .. } => ErrorClass::NotLeader,
            ProposeError::Unknown(_) => ErrorClass::Unknown,
            ProposeError::Refused(_) | ProposeError::NotApplied(_) => ErrorClass::Final,
        }
    }

    fn is_repeatable(&self) -> bool {
        false
    }
}

/// Asks for the index that a replica must have applied for a linearizable read.
struct ReadIndexRequest<'a, M: Machine> {
    shard: &'a RaftGroup<M>,
}

impl<M: Machine> ReadIndexRequest<'_, M> {
    fn not_leader(&self) -> ReadError {
        ReadError::NotLeader { leader: self.shard.leader() }
    }
}

impl<M: Machine> LeaderRequest for ReadIndexRequest<'_, M> {
    type Reply = u64;
    type Error = ReadError;

    async fn run_here(&self, _: Duration) -> Option<Result<u64, ReadError>> {
        if self.shard.is_non_member() {
            return Some(Err(self.not_leader()));
        }
        if self.shard.is_led_elsewhere() {
            return None;
        }
        Some(self.shard.read_index().await)
    }

    fn message(&self, _: Duration) -> LeaderMessage {
        let shard = self.shard.id();
        replica_message(ConnectionClass::Forward, shard, &Request::ReadIndex, READ_INDEX_TIMEOUT)
    }

    fn decode_response(&self, _: &Leader, response: Bytes) -> Result<u64, ReadError> {
        Reader::new(response).u64().map_err(|_| self.not_leader())
    }

    fn error_for(&self, _: NoResponse) -> ReadError {
        self.not_leader()
    }

    fn classify(error: &ReadError) -> ErrorClass {
        match error {
            ReadError::NotLeader { .. } => ErrorClass::NotLeader,
            ReadError::Stopped(_) => ErrorClass::Final,
        }
    }

    fn is_repeatable(&self) -> bool {
        true
    }

    fn may_pause(&mut self) -> bool {
        !self.shard.is_non_member()
    }
}

/// A message for the leader's replica of a shard.
fn replica_message(
    class: ConnectionClass,
    shard: ShardId,
    request: &Request,
    time_limit: Duration,
) -> LeaderMessage {
    LeaderMessage { class, bytes: request.encode(shard), time_limit, grace: DEPOSED_LEADER_GRACE }
}
