//! Leadership state that Raft does not track: the leader's process is gone, this leader has lost
//! its majority, or this node is not a member.
//!
//! Raft reports a leader until another one is elected. Meanwhile callers should not be sent to a
//! dead process, or wait for a leader that is cut off, which means that no majority answers it.
//!
//! This state is only a hint. If it is wrong, a call is refused that could have succeeded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{Instant as _, Raft};
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::errors::Leader;
use crate::net::{HeartbeatAcks, TermLeader};
use crate::raft_types::{Config, StoredMembership, Vote};
use crate::state::ApplyLoop;
use crate::timers::RaftTimers;

/// A leader is cut off when no majority has answered for this many leases.
const CUT_OFF_AFTER_LEASES: u32 = 2;

/// The leadership state of one replica.
pub(super) struct Leadership {
    shard: ShardId,
    node: u64,
    /// How long a majority's answer keeps the leader's position valid. It equals the longest
    /// election timeout.
    lease: Duration,
    min_election_timeout: Duration,
    /// When Raft last accepted a heartbeat or entries from a leader.
    leader_heard_at: Mutex<Option<Instant>>,
    heartbeat_acks: Arc<HeartbeatAcks>,
    /// The vote of a leader that seems to have exited, and since when.
    exited_leader: Mutex<Option<(Vote, Instant)>>,
    /// This leader cannot commit. It sends no heartbeats, so that the others elect a new one.
    is_silent: AtomicBool,
    /// The term of a leader that no majority reaches. This follower ignores its messages.
    ignored_term: Mutex<Option<u64>>,
    is_cut_off: watch::Sender<bool>,
    /// The members have reported a membership without this node.
    is_non_member: watch::Sender<bool>,
    /// The membership that other members have last reported.
    pub reported_membership: parking_lot::RwLock<StoredMembership>,
    /// Notified when a caller has found the known leader to be wrong, so that it is looked up
    /// again.
    refresh: Notify,
    /// An operator has drained this node, so it leads only if no other can.
    is_drained: AtomicBool,
    /// The server cannot use this replica as a leader, and would give the leadership away.
    is_unusable: AtomicBool,
    /// This replica is sick or drained, and leaves the leadership to others (see `health`).
    has_stepped_down: AtomicBool,
    /// The leader that peers report while this replica's Raft cannot store the new term.
    reported_leader: watch::Sender<Option<Leader>>,
    /// This node has asked Raft to stop.
    is_stopping: AtomicBool,
    /// The first failure of any shard of the process.
    failed: watch::Sender<Option<String>>,
}

impl Leadership {
    pub(super) fn new(
        shard: ShardId,
        node: u64,
        timers: RaftTimers,
        failed: watch::Sender<Option<String>>,
    ) -> Self {
        let lease = Duration::from_millis(timers.max_election_ms);
        Self {
            shard,
            node,
            lease,
            min_election_timeout: Duration::from_millis(timers.min_election_ms),
            leader_heard_at: Mutex::new(None),
            heartbeat_acks: Arc::default(),
            exited_leader: Mutex::new(None),
            is_silent: AtomicBool::new(false),
            ignored_term: Mutex::new(None),
            is_cut_off: watch::Sender::new(false),
            is_non_member: watch::Sender::new(false),
            reported_membership: parking_lot::RwLock::default(),
            refresh: Notify::new(),
            is_drained: AtomicBool::new(false),
            is_unusable: AtomicBool::new(false),
            has_stepped_down: AtomicBool::new(false),
            reported_leader: watch::Sender::new(None),
            is_stopping: AtomicBool::new(false),
            failed,
        }
    }

    /// The leader, unless it is gone or cut off.
    pub(super) fn leader(&self, raft: &Raft<Config, ApplyLoop>) -> Option<Leader> {
        if self.is_non_member() {
            return None;
        }
        if let Some(leader) = self.reported_leader() {
            return Some(leader);
        }

        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let node = metrics.current_leader?;
        if (node == self.node && self.is_cut_off()) || self.has_exited(metrics.vote) {
            return None;
        }

        let member = metrics.membership_config.membership().get_node(&node)?;
        Some(Leader { node, address: member.addr.clone() })
    }

    /// Whether this node leads and is not cut off.
    pub(super) fn is_leader(&self, raft: &Raft<Config, ApplyLoop>) -> bool {
        raft.is_leader() && !self.is_cut_off() && self.reported_leader.borrow().is_none()
    }

    /// The leader that peers report, if Raft on this node is behind them.
    pub(super) fn reported_leader(&self) -> Option<Leader> {
        self.reported_leader.borrow().clone()
    }

    pub(super) fn set_reported_leader(&self, leader: Option<Leader>) {
        self.reported_leader.send_if_modified(|current| {
            let differs = *current != leader;
            *current = leader;
            differs
        });
    }

    pub(super) fn watch_reported_leader(&self) -> watch::Receiver<Option<Leader>> {
        self.reported_leader.subscribe()
    }

    pub(super) fn is_non_member(&self) -> bool {
        *self.is_non_member.borrow()
    }

    /// Returns whether the value has changed.
    pub(super) fn set_non_member(&self, is_non_member: bool) -> bool {
        self.is_non_member
            .send_if_modified(|current| std::mem::replace(current, is_non_member) != is_non_member)
    }

    /// Completes when this node is a non-member.
    pub(super) async fn wait_for_removal(&self) {
        // Cannot fail: `self` has the sender.
        let _ = self.is_non_member.subscribe().wait_for(|is_non_member| *is_non_member).await;
    }

    /// Makes the task in `removal.rs` check soon whether this node is still a member.
    pub(super) fn request_refresh(&self) {
        self.refresh.notify_one();
    }

    /// Completes after [`Self::request_refresh`].
    pub(super) async fn refresh_requested(&self) {
        self.refresh.notified().await;
    }

    /// Whether an operator wants other nodes to lead.
    pub(super) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    pub(super) fn set_drained(&self, is_drained: bool) {
        self.is_drained.store(is_drained, Ordering::Relaxed);
        self.set_stepped_down(is_drained);
    }

    pub(super) fn set_unusable(&self, is_unusable: bool) {
        self.is_unusable.store(is_unusable, Ordering::Relaxed);
    }

    /// Whether the server cannot use this replica as a leader.
    pub(super) fn is_unusable(&self) -> bool {
        self.is_unusable.load(Ordering::Relaxed)
    }

    /// Whether a leader with a sick disk should not step down for this replica.
    pub(super) fn declines_leadership(&self) -> bool {
        self.is_drained() || self.is_unusable()
    }

    /// Returns whether the value has changed.
    pub(super) fn set_stepped_down(&self, has_stepped_down: bool) -> bool {
        self.has_stepped_down.swap(has_stepped_down, Ordering::Relaxed) != has_stepped_down
    }

    /// Whether this node has not stepped down.
    pub(super) fn may_lead(&self) -> bool {
        !self.has_stepped_down.load(Ordering::Relaxed)
    }

    /// Lets Raft campaign only if this node is a member that may lead.
    pub(super) fn update_elections(&self, raft: &Raft<Config, ApplyLoop>) {
        raft.runtime_config().elect(self.may_lead() && !self.is_non_member());
    }

    /// Whether this node is a leader without a majority.
    pub(super) fn is_cut_off(&self) -> bool {
        *self.is_cut_off.borrow()
    }

    pub(super) fn set_leader_heard(&self) {
        *self.leader_heard_at.lock() = Some(Instant::now());
    }

    /// Whether a leader's message arrived within the shortest election timeout. If so, no election
    /// is due for at least one more lease.
    pub(super) fn has_heard_leader(&self) -> bool {
        self.leader_heard_at.lock().is_some_and(|at| at.elapsed() < self.min_election_timeout)
    }

    /// Whether no leader was heard for as long as it takes a leader to be cut off.
    pub(super) fn is_leader_silent(&self) -> bool {
        let limit = self.lease.saturating_mul(CUT_OFF_AFTER_LEASES);
        self.leader_heard_at.lock().is_none_or(|at| at.elapsed() > limit)
    }

    /// Records that the process of the leader with this vote has exited.
    pub(super) fn set_leader_exited(&self, vote: Vote) {
        *self.exited_leader.lock() = Some((vote, Instant::now()));
    }

    /// A leader that is still heard has not exited: a firewall has refused this node's connection.
    fn has_exited(&self, vote: Vote) -> bool {
        let exited_leader = *self.exited_leader.lock();
        let Some((exited_vote, since)) = exited_leader else { return false };

        exited_vote == vote && *self.leader_heard_at.lock() < Some(since + self.lease / 2)
    }

    /// Whether messages with this vote come from a leader that no majority reaches (see `health`).
    pub(super) fn is_ignored(&self, vote: &Vote) -> bool {
        *self.ignored_term.lock() == Some(vote.leader_id().term)
    }

    /// Returns whether the value has changed.
    pub(super) fn set_ignored_term(&self, term: Option<u64>) -> bool {
        std::mem::replace(&mut *self.ignored_term.lock(), term) != term
    }

    /// Whether this leader has stopped sending heartbeats, because it cannot commit.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Returns whether the value has changed.
    pub(super) fn set_silent(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Ordering::Relaxed) != is_silent
    }

    /// Completes when this node is a leader without a majority.
    pub(super) async fn wait_until_cut_off(&self) {
        let mut cut_off = self.is_cut_off.subscribe();
        if cut_off.wait_for(|is_cut_off| *is_cut_off).await.is_err() {
            // The replica is gone.
            std::future::pending::<()>().await;
        }
    }

    /// The network layer records the answers to heartbeats here.
    pub(super) fn heartbeat_acks(&self) -> Arc<HeartbeatAcks> {
        Arc::clone(&self.heartbeat_acks)
    }

    /// Whether a majority answers a heartbeat that was sent at `since` or later. Waits for one
    /// lease at most.
    pub(super) async fn is_confirmed(
        &self,
        raft: &Raft<Config, ApplyLoop>,
        leader_id: TermLeader,
        since: Instant,
    ) -> bool {
        let voters = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().clone()
        };
        timeout(self.lease, self.heartbeat_acks.majority(leader_id, since, &voters)).await.is_ok()
    }

    /// Whether a majority has answered within the lease. Otherwise Raft refuses proposals.
    pub(super) fn has_lease(&self, raft: &Raft<Config, ApplyLoop>) -> bool {
        time_since_quorum_ack(raft).is_none_or(|silence| silence < self.lease)
    }

    /// Checks whether this node, the leader since `since`, still has a majority.
    pub(super) fn check_quorum(&self, raft: &Raft<Config, ApplyLoop>, since: Instant) {
        let limit = self.lease.saturating_mul(CUT_OFF_AFTER_LEASES);
        let silence = time_since_quorum_ack(raft).unwrap_or(Duration::MAX);
        self.set_cut_off(silence.min(since.elapsed()) > limit);
    }

    pub(super) fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off
            .send_if_modified(|current| std::mem::replace(current, is_cut_off) != is_cut_off);
    }

    /// Stops Raft, which then does not count as failed.
    pub(super) async fn stop(&self, raft: &Raft<Config, ApplyLoop>) {
        self.is_stopping.store(true, Ordering::SeqCst);
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(shard = self.shard.0, %error, "the shard did not stop cleanly");
        }
    }

    /// Whether Raft has failed. As a side effect, a failure is reported to the process.
    pub(super) fn has_failed(&self, raft: &Raft<Config, ApplyLoop>) -> bool {
        let state = raft.metrics().borrow_watched().running_state.clone();
        match state {
            Ok(()) => false,
            Err(fatal) => self.report_fatal(&fatal),
        }
    }

    /// Reports why Raft has ended, unless it was a requested stop. Returns whether it is a failure.
    /// The process keeps the first reason.
    pub(super) fn report_fatal(&self, fatal: &Fatal<Config>) -> bool {
        // Raft also says "stopped" if the task that applies the entries has panicked.
        if matches!(fatal, Fatal::Stopped) && self.is_stopping.load(Ordering::SeqCst) {
            return false;
        }

        self.failed.send_if_modified(|failed| {
            let is_first = failed.is_none();
            if is_first {
                *failed = Some(format!("shard {}: {fatal}", self.shard.0));
            }
            is_first
        });
        true
    }
}

/// The time since a majority last answered this leader. The only voter is a majority itself.
/// Returns `None` if there has been no answer yet.
fn time_since_quorum_ack(raft: &Raft<Config, ApplyLoop>) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_alone = metrics.membership_config.membership().voter_ids().count() < 2;
    if is_alone {
        Some(Duration::ZERO)
    } else {
        metrics.last_quorum_acked.as_ref().map(|at| at.elapsed())
    }
}
