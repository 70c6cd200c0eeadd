//! The status of a shard, and the operations on it that do not depend on its state machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{RaftMetrics, ServerState};
use tercet_machine::{
    DeliveryReply, Machine, RecoveryState, ShardId, StoreFailure, SystemCommand, TimestampMs,
    Topology,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::errors::{Leader, ReadError, ShardError};
use super::export::ExportStream;
use super::forward::{EncodedProposal, ProposalTarget};
use super::handle::RaftGroup;
use super::health::ReplicaHealth;
use super::leader_balance;
use super::leader_request::LeaderSource;
use super::membership::{self, MemberChange, MemberError};
use super::outbox_relay::{OutboxSink, deliver_to};
use super::proposer::ProposalResult;
use super::recovery::{self, RecoveryPlan};
use super::restart;
use crate::Urgency;
use crate::raft_types::{Config, LogId};
use crate::state::RowScrub;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A snapshot that is still needed is offered again within this time.
const SNAPSHOT_ERROR_LIFETIME: Duration = Duration::from_secs(90);

/// The last failure to receive a snapshot.
pub(super) struct SnapshotError {
    text: String,
    at: Instant,
    /// The applied index at that time.
    applied: u64,
}

/// The role of a replica in its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Accepts proposals.
    Leader,
    /// Follows a leader and votes.
    #[default]
    Follower,
    /// Requests votes.
    Candidate,
    /// Follows and does not vote.
    Learner,
    /// Has stopped.
    Stopped,
}

impl Role {
    /// The role in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

/// A member of a shard, as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The id of its node.
    pub node: u64,
    /// Its gRPC address, `host:port`.
    pub address: String,
    /// The last index that it has acknowledged. Only the leader knows it.
    pub matched: Option<u64>,
}

/// One shard on one node. Indexes are 0 where there is nothing yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// This node's role.
    pub role: Role,
    /// Raft term.
    pub term: u64,
    /// Last index in the log.
    pub last: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// Last index in this replica's log that is known to be committed.
    pub committed: u64,
    /// Last index that a leader has reported as committed. Heartbeats carry it, so it can exceed
    /// this replica's log.
    pub cluster_committed: u64,
    /// Last index applied.
    pub applied: u64,
    /// Index of the newest snapshot.
    pub snapshot: u64,
    /// Everything up to this index is purged from the log.
    pub purged: u64,
    /// The leader's node id, if known.
    pub leader: Option<u64>,
    /// This node is not a member: the members have reported a membership without it.
    pub is_non_member: bool,
    /// The voters and the learners. The list is empty on a non-member.
    pub members: Vec<MemberStatus>,
    /// The members that lack an entry which was committed seconds ago. Only the leader knows them.
    pub lagging: Vec<u64>,
    /// The time has jumped, so expiry and overdue schedules are suspended until an operator accepts
    /// it.
    pub is_expiry_suspended: bool,
    /// This leader's time is far ahead of the cluster time.
    pub is_time_ahead: bool,
    /// The members that vote.
    pub voters: Vec<u64>,
    /// The feature level (the version of the formats) that all members support.
    pub feature_level: u32,
    /// The state of the shard after a restore or a recovery.
    pub recovery: RecoveryState,
    /// The time of the last applied entry.
    pub time: TimestampMs,
    /// Why this replica cannot apply its next entry, or why it has stopped. It is `None` in normal
    /// operation.
    pub halted: Option<String>,
    /// Its rows are damaged, and wait for a copy from another replica.
    pub is_damaged: bool,
    /// What is damaged and being repaired, if anything. The shard serves meanwhile.
    pub repairing: Option<String>,
    /// Why this replica could not take the snapshot that it needs.
    pub snapshot_error: Option<String>,
    /// Whether the replica works.
    pub health: ReplicaHealth,
}

impl ShardStatus {
    pub(super) fn member(&self, node: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// The operations on a shard, without the type of its state machine, so that a node can keep all
/// its shards in one map. Most methods are documented at [`crate::RaftNode`].
pub(crate) trait ShardControl: OutboxSink {
    fn status(&self) -> ShardStatus;
    fn state_hash(&self) -> Result<(u64, Bytes), ShardError>;
    fn transfer_leader(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), ShardError>>;
    fn change_member(&self, change: MemberChange) -> BoxFuture<'_, Result<(), MemberError>>;
    fn drain(&self, is_drained: bool);
    fn reclaim_leadership(&self, cluster: Arc<dyn OutboxSink>);
    fn topology(&self) -> Arc<Topology>;
    /// As [`Self::topology`], with a linearizable read.
    fn current_topology(&self, within: Duration)
    -> BoxFuture<'_, Result<Arc<Topology>, ReadError>>;
    fn watch_applied(&self) -> watch::Receiver<u64>;
    /// The leader as this replica sees it. The outer `None` means that other nodes may know better:
    /// the replica has no leader, and does not vote.
    fn known_leader(&self) -> Option<Option<Leader>>;
    /// Completes when this replica sees another leader than `leader`.
    fn wait_for_other_leader(&self, leader: u64) -> BoxFuture<'_, ()>;
    /// Checks soon whether this node is still a member.
    fn check_membership(&self);
    /// See [`LeaderSource::wait_for_leader_change`].
    fn wait_for_leader_change(&self) -> BoxFuture<'_, ()>;
    /// See [`ProposalTarget::propose_here`].
    fn propose_here<'a>(
        &'a self,
        proposal: &'a EncodedProposal,
        time_limit: Duration,
    ) -> BoxFuture<'a, Option<ProposalResult>>;
    /// Fails if the shard needs no recovery without the `gone` nodes.
    fn check_recovery(&self, gone: &BTreeSet<u64>) -> Result<(), MemberError>;
    fn recover(&self, plan: RecoveryPlan) -> BoxFuture<'_, Result<(), MemberError>>;
    /// Describes what happens when a restored shard is activated. Users know that step as a
    /// "release".
    fn describe_activation(&self) -> Result<Vec<String>, ShardError>;
    fn flush(&self, kept_entries: u64) -> BoxFuture<'_, Result<(), ShardError>>;
    /// Checks the bodies in damaged log entries, and quarantines the damaged ones.
    fn on_damaged_entries(&self, entries: &BTreeSet<u64>) -> Result<(), ShardError>;
    /// Begins a pass over the files of the row store.
    fn scrub_rows(&self) -> Result<RowScrub, StoreFailure>;
    fn export(&self, at: Option<u64>, known_chunks: Vec<Bytes>) -> ExportStream;
    fn export_hash(&self, at: Option<u64>) -> ExportStream;
    fn pause_writes(&self, at_most: Duration) -> BoxFuture<'_, Result<u64, ShardError>>;
    fn resume_writes(&self) -> BoxFuture<'_, Result<u64, ShardError>>;
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}

/// Computes the fields `halted` and `repairing` of a [`ShardStatus`].
fn halted_and_repairing(
    halted: Option<String>,
    damaged: Option<String>,
    stopped: Option<String>,
) -> (Option<String>, Option<String>) {
    match stopped {
        // A stopped replica repairs nothing, and the damage is the reason for the stop.
        Some(stopped) => (halted.or(damaged).or(Some(stopped)), None),
        None => (halted, damaged),
    }
}

/// The index of an entry, or 0 if there is none.
pub(super) fn index_of(id: &Option<LogId>) -> u64 {
    id.as_ref().map_or(0, |id| id.index)
}

fn member_statuses(metrics: &RaftMetrics<Config>) -> Vec<MemberStatus> {
    let members = metrics.membership_config.membership().nodes().map(|(node, member)| {
        let matched = metrics.replication.as_ref().and_then(|replication| replication.get(node));
        MemberStatus { node: *node, address: member.addr.clone(), matched: matched.map(index_of) }
    });
    members.collect()
}

impl<M: Machine> RaftGroup<M> {
    pub(super) fn record_snapshot_error(&self, error: &ShardError) {
        tracing::error!(shard = self.0.id.0, %error, "cannot receive a snapshot");
        let applied = *self.0.state.applied_index.borrow();
        *self.0.snapshot_error.lock() =
            Some(SnapshotError { text: error.to_string(), at: Instant::now(), applied });
    }

    /// Why the last snapshot was not received, unless the replica has made progress since.
    pub(super) fn snapshot_error(&self) -> Option<String> {
        let applied = *self.0.state.applied_index.borrow();
        match &*self.0.snapshot_error.lock() {
            Some(error)
                if error.applied == applied && error.at.elapsed() < SNAPSHOT_ERROR_LIFETIME =>
            {
                Some(error.text.clone())
            }
            _ => None,
        }
    }

    /// Describes damage that is about to halt or stop the replica, if there is any.
    fn damage(&self) -> Option<String> {
        self.0.state.rows.damage().or_else(|| self.0.log.conflict())
    }

    /// Describes a damaged file with which this replica still serves.
    fn describe_damaged_file(&self) -> Option<String> {
        let damage = self.0.state.rows.latent_damage()?;
        if self.is_damaged() {
            return None;
        }
        Some(format!(
            "{damage}; it has found no intact replica to copy, and serves until a read meets the damage \
             (see docs/runbooks/halted-shard.md)"
        ))
    }

    /// Describes the damaged bodies, if there are any.
    fn describe_damaged_bodies(&self) -> Option<String> {
        let damaged = self.0.state.rows.quarantine();
        let (_, reason) = damaged.first()?;
        Some(format!(
            "{} bodies are damaged and are fetched from the other members: {reason}",
            damaged.len()
        ))
    }

    /// Describes a damaged log entry, if there is one.
    fn describe_damaged_entry(&self) -> Option<String> {
        let index = self.0.log.damaged()?;
        Some(format!(
            "log entry {index} is damaged; it is purged once no follower or body needs it"
        ))
    }

    /// The status of this replica.
    #[must_use]
    pub fn status(&self) -> ShardStatus {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched().clone();

        let stopped = metrics
            .running_state
            .as_ref()
            .err()
            .map(|fatal| format!("the replica has stopped: {fatal}"));
        let damaged = self
            .describe_damaged_file()
            .or_else(|| self.describe_damaged_bodies())
            .or_else(|| self.describe_damaged_entry());
        let (halted, repairing) =
            halted_and_repairing(self.halted().or_else(|| self.damage()), damaged, stopped);

        let is_non_member = self.is_non_member();
        let reported_leader = self.0.leadership.reported_leader().map(|leader| leader.node);
        let mut leader = None;
        let mut members = Vec::new();
        let mut voters = Vec::new();
        if !is_non_member {
            leader = reported_leader.or(metrics.current_leader);
            members = member_statuses(&metrics);
            voters = metrics.membership_config.membership().voter_ids().collect();
        }
        let replication = metrics.replication.iter().flatten();
        let lagging = replication.filter(|(_, matched)| self.0.health.is_behind(index_of(matched)));

        // Not taken from Raft's metrics, which count the entries after a halt as applied. The
        // borrow must end here: a second one would deadlock with the apply loop.
        let applied = *self.0.state.applied_index.borrow();
        let status = ShardStatus {
            lagging: lagging.map(|(node, _)| *node).collect(),
            is_expiry_suspended: self.0.state.is_expiry_suspended(),
            is_time_ahead: self.0.clock.is_far_ahead(),
            shard: self.0.id,
            role: match metrics.state {
                ServerState::Leader if reported_leader.is_some() => Role::Follower,
                ServerState::Leader => Role::Leader,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
            },
            term: metrics.current_term,
            last: metrics.last_log_index.unwrap_or(0),
            last_term: self.0.log.state().last.map_or(0, |id| id.leader_id.term),
            committed: index_of(&metrics.local_committed),
            cluster_committed: index_of(&metrics.cluster_committed.max(metrics.local_committed)),
            applied,
            snapshot: index_of(&metrics.snapshot),
            purged: index_of(&metrics.purged),
            leader,
            is_non_member,
            members,
            voters,
            feature_level: self.feature_level().0,
            recovery: self.0.state.recovery(),
            time: self.0.state.time(),
            halted,
            is_damaged: self.is_damaged() || self.0.state.rows.latent_damage().is_some(),
            snapshot_error: self.snapshot_error(),
            repairing,
            health: ReplicaHealth::default(),
        };
        ShardStatus { health: self.replica_health(&status), ..status }
    }
}

impl<M: Machine> OutboxSink for RaftGroup<M> {
    fn deliver(
        &self,
        _target: ShardId,
        deliver: SystemCommand,
        urgency: Urgency,
    ) -> BoxFuture<'_, Result<DeliveryReply, ShardError>> {
        Box::pin(deliver_to(self, deliver, urgency))
    }
}

impl<M: Machine> ShardControl for RaftGroup<M> {
    fn status(&self) -> ShardStatus {
        Self::status(self)
    }

    fn state_hash(&self) -> Result<(u64, Bytes), ShardError> {
        Self::state_hash(self)
    }

    fn transfer_leader(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), ShardError>> {
        Box::pin(async move {
            let status = Self::status(self);
            if status.role != Role::Leader {
                return Err(ShardError::NotLeader);
            }

            let to = match to {
                Some(to) => to,
                None => membership::best_successor(self).await.ok_or(ShardError::NoSuccessor)?,
            };
            if !status.voters.contains(&to) {
                return Err(ShardError::NotVoter(to));
            }
            if to != self.0.node {
                membership::check_successor(self, to)?;
            }

            self.0.raft.trigger().transfer_leader(to).await.map_err(ShardError::from)
        })
    }

    fn change_member(&self, change: MemberChange) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(membership::change(self, change))
    }

    fn drain(&self, is_drained: bool) {
        self.0.leadership.set_drained(is_drained);
        self.0.leadership.update_elections(&self.0.raft);
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::clone(self.0.state.read_host().topology())
    }

    fn current_topology(
        &self,
        within: Duration,
    ) -> BoxFuture<'_, Result<Arc<Topology>, ReadError>> {
        Box::pin(
            async move { self.read_via_leader(within, |_| ()).await.map(|()| self.topology()) },
        )
    }

    fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied_index()
    }

    fn known_leader(&self) -> Option<Option<Leader>> {
        let leader = self.leader();
        if leader.is_some() {
            return Some(leader);
        }

        let is_voter = !self.is_non_member() && self.voters().contains(&self.0.node);
        if is_voter { Some(None) } else { None }
    }

    fn wait_for_other_leader(&self, leader: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_for_new_leader(Some(leader)))
    }

    fn check_membership(&self) {
        self.0.leadership.request_refresh();
    }

    fn wait_for_leader_change(&self) -> BoxFuture<'_, ()> {
        Box::pin(LeaderSource::wait_for_leader_change(self))
    }

    fn propose_here<'a>(
        &'a self,
        proposal: &'a EncodedProposal,
        time_limit: Duration,
    ) -> BoxFuture<'a, Option<ProposalResult>> {
        Box::pin(ProposalTarget::propose_here(self, proposal, time_limit))
    }

    fn reclaim_leadership(&self, cluster: Arc<dyn OutboxSink>) {
        let task = restart::spawn(self, "leader balance", move |shard| {
            let cluster = Arc::clone(&cluster);
            async move { shard.until_closed(leader_balance::reclaim(&shard, &*cluster)).await }
        });

        let mut tasks = self.0.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task);
    }

    fn check_recovery(&self, gone: &BTreeSet<u64>) -> Result<(), MemberError> {
        recovery::check(self, gone)
    }

    fn recover(&self, plan: RecoveryPlan) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(recovery::recover(self, plan))
    }

    fn describe_activation(&self) -> Result<Vec<String>, ShardError> {
        let now = self.current_time()?;
        Ok(self.read_stale(|view| view.machine.describe_activation(view.rows, now))??)
    }

    fn flush(&self, kept_entries: u64) -> BoxFuture<'_, Result<(), ShardError>> {
        Box::pin(async move {
            let raft = &self.0.raft;
            let state = &self.0.state;
            let applied = Self::status(self).applied;
            let upto = applied.saturating_sub(kept_entries);
            let until = Instant::now() + FLUSH_TIMEOUT;

            while state.relocated_index.load(Ordering::Relaxed) < upto
                || Self::status(self).snapshot < applied
            {
                if Instant::now() > until {
                    return Err(ShardError::FlushTimeout);
                }
                // A flush that was already running may have missed this request, so it is repeated.
                state.max_unrelocated.store(kept_entries, Ordering::Relaxed);
                raft.trigger().snapshot().await?;
                tokio::time::sleep(FLUSH_POLL_INTERVAL).await;
            }

            raft.trigger().purge_log(upto).await.map_err(ShardError::from)
        })
    }

    fn on_damaged_entries(&self, entries: &BTreeSet<u64>) -> Result<(), ShardError> {
        if let Some(last) = entries.last() {
            self.0.log.record_damage(*last);
        }
        self.0.state.rows.scrub_entries(entries).map_err(ShardError::from)
    }

    fn scrub_rows(&self) -> Result<RowScrub, StoreFailure> {
        self.0.state.rows.scrub()
    }

    fn export(&self, at: Option<u64>, known_chunks: Vec<Bytes>) -> ExportStream {
        Self::export(self, at, known_chunks)
    }

    fn export_hash(&self, at: Option<u64>) -> ExportStream {
        Self::export_hash(self, at)
    }

    fn pause_writes(&self, at_most: Duration) -> BoxFuture<'_, Result<u64, ShardError>> {
        Box::pin(Self::pause_writes(self, at_most))
    }

    fn resume_writes(&self) -> BoxFuture<'_, Result<u64, ShardError>> {
        Box::pin(Self::resume_writes(self))
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.closed.send_replace(true);
            self.0.leadership.stop(&self.0.raft).await;

            let tasks = std::mem::take(&mut *self.0.tasks.lock());
            // A panic of a task is already logged.
            let _ = join_all(tasks).await;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairing_replica_is_not_reported_as_halted() {
        let table = [
            // halted, damaged, stopped; expected: halted, repairing
            (["", "", ""], ["", ""]),
            (["entry 7", "", ""], ["entry 7", ""]),
            (["", "a body", ""], ["", "a body"]),
            (["entry 7", "a body", ""], ["entry 7", "a body"]),
            (["", "", "disk"], ["disk", ""]),
            (["", "a body", "disk"], ["a body", ""]),
        ];
        let reason = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        for ([halted, damaged, stopped], [expected_halted, expected_repairing]) in table {
            let actual = halted_and_repairing(reason(halted), reason(damaged), reason(stopped));
            assert_eq!(
                actual,
                (reason(expected_halted), reason(expected_repairing)),
                "{halted} {damaged} {stopped}"
            );
        }
    }
}
