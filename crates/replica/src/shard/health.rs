//! The health of a replica. A sick replica *steps down* if a majority of the voters is healthier:
//! it transfers its leadership, and does not campaign. A drained replica does the same. Both
//! campaign again if the shard stays without a leader, because the others may have shorter logs.
//!
//! ```text
//!  each tick ─> sick, or without a leader? ─> exchange the health with the voters ─> step down?
//! ```
//! A replica is sick if its disk is (see [`crate::disk_monitor`]), or if it applies no committed
//! entries. If the node has congested links, its replica of the directory asks all nodes, but only
//! for its readiness. Other replicas with a leader exchange nothing.
//!
//! The healthier majority can elect a leader and commit without the sick replica. Without such a
//! majority a new leader would gain nothing, so leaders stay when all disks have the same fault.
//!
//! A leader that cannot commit, because no route to a majority works, stops sending heartbeats.
//! They may still reach some voters, and would keep them from electing another leader.
//!
//! The opposite fault is a majority that hears the leader but cannot reach it, for example behind a
//! firewall. These followers cannot tell the leader about it. So they ignore its heartbeats and
//! entries, and then elect another one. They do the same if their links to the leader are unstable
//! while the links between them are not, or if the leader reports that their answers arrive too
//! late.
//!
//! Invariant: nothing here waits for the disk. Raft itself may: it then sends no heartbeats, and
//! the followers elect another leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::{discriminant, replace};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join_all, join4};
use parking_lot::Mutex;
use tercet_machine::{Layout as _, Machine, ShardId};
use tokio::time::Instant;

use super::congestion_verdict::{CongestionComparison, CongestionVerdict};
use super::errors::{Leader, ShardError};
use super::handle::RaftGroup;
use super::lag::CommitTimes;
use super::leader_log::log_leaders;
use super::membership::check_caught_up;
use super::status::{MemberStatus, Role, ShardControl as _, ShardStatus};
use crate::disk_health::DiskHealth;
use crate::disk_monitor::DiskMonitor;
use crate::net::{ConnectionClass, LeaderHealth, PeerHealth, Request};
use crate::timers::RaftTimers;

/// A sick replica campaigns again if the shard has had no leader for this multiple of the time
/// after which a disk counts as hanging.
const LEADERLESS_FACTOR: u32 = 2;

/// The part of a [`ShardStatus`] that says whether the replica works.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaHealth {
    /// Whether the replica has applied all that was committed before its start. `None` until a
    /// leader has said how much that is.
    pub has_caught_up: Option<bool>,
    /// No majority answers this leader, or this follower hears no leader.
    pub is_cut_off: bool,
    /// This node leads and commits, or is in contact with the leader. An election does not end
    /// that.
    pub can_serve: bool,
    /// An entry was committed seconds ago, and this replica has not applied it.
    pub is_behind: bool,
    /// An entry was committed seconds ago, and this replica has not even received it. That is never
    /// true of a majority.
    pub lacks_entries: bool,
    /// Entries have been waiting for seconds to be committed or applied, and none was applied.
    pub is_stalled: bool,
    /// The replica is sick, and another voter is healthier.
    pub has_healthier_peer: bool,
    /// Whether this node is at fault for its congested links. Only the replica of the directory
    /// finds that out.
    pub congestion: CongestionVerdict,
    /// This leader refuses new data; see [`RaftGroup::check_disk_space`].
    pub lacks_space: bool,
}

/// What the task of this module knows about one replica and its peers.
pub(super) struct HealthState {
    disk: Arc<DiskMonitor>,
    timers: RaftTimers,
    /// The first read index after the start. A follower's own commit index cannot show that it has
    /// caught up, because it never exceeds the follower's log.
    first_read_index: OnceLock<u64>,
    findings: Mutex<Findings>,
    congestion: Mutex<CongestionVerdict>,
    commit_times: Mutex<CommitTimes>,
    /// The last report of each sick member, and when it arrived.
    sick_peers: Mutex<BTreeMap<u64, (DiskHealth, Instant)>>,
}

/// What the periodic checks have observed.
#[derive(Clone, Copy, Default)]
struct Findings {
    /// Committed entries wait to be applied.
    apply: Stall,
    /// The entries of this leader wait to be committed or applied.
    commit: Stall,
    /// No voter that answers has a leader.
    leaderless: Stall,
    /// This node has no working leader.
    unserved: Stall,
    /// This node has had a working leader since its start.
    has_served: bool,
    /// The applied index when this node last had a working leader.
    served_up_to: u64,
    /// The present term, and since when it is known.
    term: Stall,
    /// The last report of a leader that cannot serve calls.
    leader_report: Option<LeaderReport>,
    has_healthier_peer: bool,
}

#[derive(Clone, Copy)]
struct LeaderReport {
    node: u64,
    health: LeaderHealth,
    received_at: Instant,
}

/// Measures for how long a condition has lasted without progress. Progress is any change of a
/// number, such as the applied index.
#[derive(Clone, Copy, Default)]
struct Stall {
    progress: u64,
    /// `None` while the condition is false.
    since: Option<Instant>,
}

impl Stall {
    fn observe(&mut self, progress: u64, is_waiting: bool) {
        if !is_waiting {
            self.since = None;
        } else if self.since.is_none() || self.progress != progress {
            *self = Self { progress, since: Some(Instant::now()) };
        }
    }

    fn duration(self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl HealthState {
    pub(super) fn new(disk: Arc<DiskMonitor>, timers: RaftTimers) -> Self {
        Self {
            disk,
            timers,
            first_read_index: OnceLock::new(),
            findings: Mutex::default(),
            congestion: Mutex::default(),
            commit_times: Mutex::default(),
            sick_peers: Mutex::default(),
        }
    }

    pub(super) const fn timers(&self) -> RaftTimers {
        self.timers
    }

    /// Whether this replica has had no working leader for longer than an election takes.
    pub(super) fn is_unavailable(&self) -> bool {
        self.findings.lock().unserved.duration() >= self.timers.unavailable_after()
    }

    /// What a leader has reported. If it cannot serve calls, it repeats that at each tick.
    fn of_leader(&self, node: u64) -> LeaderHealth {
        let report = self.findings.lock().leader_report;
        let max_age = 2 * self.timers.slow_after();
        match report {
            Some(report) if report.node == node && report.received_at.elapsed() < max_age => {
                report.health
            }
            _ => LeaderHealth::Working,
        }
    }

    /// Whether a replica with the entries up to `index` lacks one that was committed seconds ago.
    pub(super) fn is_behind(&self, index: u64) -> bool {
        self.commit_times.lock().lag_at(index) >= self.timers.hanging_after()
    }

    /// The health of this replica. A row store that applies nothing counts as a hanging disk.
    pub(super) fn own(&self) -> DiskHealth {
        let is_stalled = self.findings.lock().apply.duration() >= self.timers.hanging_after();
        if is_stalled { DiskHealth::Hanging } else { self.disk.health() }
    }

    /// The health that peers compare with their own. It assumes the worst of a fault that has just
    /// begun. Otherwise the first node to notice a shared fault would transfer its leaderships.
    fn pessimistic(&self) -> DiskHealth {
        let is_stalling = self.findings.lock().apply.duration() >= self.timers.slow_after();
        if is_stalling || self.disk.is_suspect() { DiskHealth::Hanging } else { self.own() }
    }

    /// The health that a member has reported. A sick member repeats its report at each tick.
    pub(super) fn of_peer(&self, node: u64) -> DiskHealth {
        let report = self.sick_peers.lock().get(&node).copied();
        match report {
            Some((health, received_at)) if received_at.elapsed() < self.timers.hanging_after() => {
                health
            }
            _ => DiskHealth::Healthy,
        }
    }
}

impl<M: Machine> RaftGroup<M> {
    /// How long calls for the shard have been unable to succeed on this node. Zero while they can.
    #[must_use]
    pub fn unavailable_for(&self) -> Duration {
        self.0.health.findings.lock().unserved.duration()
    }

    /// Fails if the shard must take no new data, because a full disk would stop a node that the
    /// shard needs: the disk of the leader is nearly full, or no majority of the voters has room.
    /// Commands that free space should still be proposed.
    pub fn check_disk_space(&self) -> Result<(), ShardError> {
        self.0.health.disk.refresh_space();
        self.check_known_space()
    }

    /// The bytes that this node can still store before it refuses new data.
    #[must_use]
    pub fn usable_disk_bytes(&self) -> u64 {
        let space = self.0.health.disk.space();
        space.free_bytes.saturating_sub(space.reserve_bytes)
    }

    fn check_known_space(&self) -> Result<(), ShardError> {
        let state = &self.0.health;
        let is_full_here = state.disk.space().is_nearly_full();
        if !is_full_here && state.sick_peers.lock().is_empty() {
            return Ok(());
        }

        let voters = self.voters();
        let mut full = Vec::new();
        for node in &voters {
            if self.space_health(*node, is_full_here) == DiskHealth::NearlyFull {
                full.push(*node);
            }
        }

        // Only a leader knows which members are alive.
        let alive = self.alive_members();
        let with_room = voters.iter().filter(|node| {
            self.space_health(**node, is_full_here) < DiskHealth::NearlyFull
                && (alive.is_empty() || alive.contains(*node))
        });
        let has_majority = with_room.count() > voters.len() / 2;
        let is_leader_full = self.leader().is_some_and(|leader| full.contains(&leader.node));

        if full.is_empty() || (has_majority && !is_leader_full) {
            return Ok(());
        }
        Err(ShardError::DiskFull(full))
    }

    /// The health of a member's disk, for the check of free space. Of this node's disk only the
    /// space counts.
    fn space_health(&self, node: u64, is_full_here: bool) -> DiskHealth {
        if node != self.0.node {
            self.0.health.of_peer(node)
        } else if is_full_here {
            DiskHealth::NearlyFull
        } else {
            DiskHealth::Healthy
        }
    }

    /// Completes `status`, in which everything but the health is set.
    pub(super) fn replica_health(&self, status: &ShardStatus) -> ReplicaHealth {
        let state = &self.0.health;
        let is_cut_off = match status.role {
            _ if status.is_non_member => false,
            Role::Leader => self.0.leadership.is_cut_off(),
            _ => self.0.leadership.is_leader_silent(),
        };
        // A replica that has just started knows its last leader from its stored vote.
        let is_led = status.leader.is_some() && !is_cut_off;

        let findings = *state.findings.lock();
        let congestion = state.congestion.lock().clone();
        let stall = findings.apply.duration().max(findings.commit.duration());
        ReplicaHealth {
            has_caught_up: state.first_read_index.get().map(|index| status.applied >= *index),
            is_cut_off,
            can_serve: (findings.has_served || is_led) && !state.is_unavailable(),
            is_behind: state.is_behind(status.applied),
            lacks_entries: state.is_behind(status.committed),
            is_stalled: stall >= state.timers.hanging_after(),
            has_healthier_peer: findings.has_healthier_peer,
            congestion,
            lacks_space: status.role == Role::Leader && self.check_known_space().is_err(),
        }
    }

    /// Records the health of the member `node`, and returns that of this replica.
    pub(super) fn exchange_health(
        &self,
        node: u64,
        disk: DiskHealth,
        leader: LeaderHealth,
    ) -> PeerHealth {
        let status = self.status();

        if leader != LeaderHealth::Working {
            let report = LeaderReport { node, health: leader, received_at: Instant::now() };
            self.0.health.findings.lock().leader_report = Some(report);
        }
        if disk == DiskHealth::Healthy {
            self.0.health.sick_peers.lock().remove(&node);
        } else if status.member(node).is_some() {
            self.0.health.sick_peers.lock().insert(node, (disk, Instant::now()));
        }

        PeerHealth {
            disk: match status.role {
                Role::Stopped => DiskHealth::Hanging,
                _ => self.0.health.pessimistic(),
            },
            declines_leadership: self.0.leadership.declines_leadership(),
            is_halted: status.halted.is_some(),
            term: status.term,
            leader: if status.health.is_cut_off { None } else { status.leader },
            cannot_reach_leader: cannot_reach_leader(self),
            congested_links: self.0.transport.congested_links(),
            is_ready: self.0.state.metadata.is_ready.load(Ordering::Relaxed),
        }
    }
}

/// Runs on every replica until the shard closes.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    let tasks = join4(
        check_each_tick(&shard),
        compare_congestion_each_tick(&shard),
        ask_for_first_read_index(&shard),
        log_leaders(&shard),
    );
    shard.until_closed(tasks.map(drop)).await;
}

async fn check_each_tick<M: Machine>(shard: &RaftGroup<M>) {
    let mut last = DiskHealth::Healthy;
    loop {
        shard.0.ticker.tick().await;

        let health = check(shard).await;
        if health != last {
            tracing::warn!(shard = shard.0.id.0, ?health, "the health of the disk has changed");
        }
        last = health;
    }
}

/// The links belong to the node. So only the directory compares them, which has all nodes as
/// members.
async fn compare_congestion_each_tick<M: Machine>(shard: &RaftGroup<M>) {
    if shard.0.id != ShardId::DIRECTORY {
        return;
    }

    loop {
        shard.0.ticker.tick().await;

        let verdict = compare_congestion(shard).await;
        let last = replace(&mut *shard.0.health.congestion.lock(), verdict.clone());
        if discriminant(&verdict) != discriminant(&last) {
            tracing::info!(?verdict, "compared the congested links with those of the other nodes");
        }
    }
}

async fn ask_for_first_read_index<M: Machine>(shard: &RaftGroup<M>) {
    let state = &shard.0.health;
    loop {
        if shard.leader().is_some()
            && let Ok(index) = shard.ask_for_read_index(state.timers.hanging_after()).await
        {
            state.first_read_index.get_or_init(|| index);
            return;
        }

        tokio::select! {
            () = shard.0.ticker.tick() => {}
            () = shard.wait_for_leader_change() => {}
        }
    }
}

/// Rechecks this replica's health, and returns it. An unhealthy leader steps down.
async fn check<M: Machine>(shard: &RaftGroup<M>) -> DiskHealth {
    let state = &shard.0.health;
    let status = shard.status();

    state.commit_times.lock().record(status.cluster_committed);
    let has_working_leader = has_working_leader(shard, &status);
    observe_progress(state, &status, has_working_leader);

    let cannot_commit = cannot_commit(shard, &status);
    let has_changed = shard.0.leadership.set_silent(cannot_commit);
    if has_changed && cannot_commit {
        tracing::warn!(shard = shard.0.id.0, "no route to a majority works; sending no heartbeats");
    }

    state.sick_peers.lock().retain(|_, (_, at)| at.elapsed() < state.timers.hanging_after());
    let own = state.own();
    let is_leader_unreachable = status.voters.contains(&shard.0.node) && cannot_reach_leader(shard);
    let leader_health = if status.role != Role::Leader || has_working_leader {
        LeaderHealth::Working
    } else if status.health.is_cut_off && state.is_unavailable() {
        LeaderHealth::CutOff
    } else {
        LeaderHealth::Failing
    };

    let is_in_trouble = is_active(&status)
        && (own != DiskHealth::Healthy
            || status.health.is_cut_off
            || is_leader_unreachable
            || leader_health != LeaderHealth::Working);
    let peers = if is_in_trouble {
        query_members(shard, &status, &status.voters, own, leader_health).await
    } else {
        Vec::new()
    };

    let ignores_leader =
        is_leader_unreachable && majority_cannot_reach_leader(shard, &status, &peers);
    let ignored_term = if ignores_leader { Some(status.term) } else { None };
    let has_changed = shard.0.leadership.set_ignored_term(ignored_term);
    if has_changed && ignores_leader {
        tracing::warn!(shard = shard.0.id.0, "no majority reaches the leader; electing another");
    }

    step_down_if_needed(shard, &status, own, &peers).await;
    own
}

/// Whether the replica is a member, and has not stopped.
fn is_active(status: &ShardStatus) -> bool {
    !status.is_non_member && status.role != Role::Stopped
}

fn majority(status: &ShardStatus) -> usize {
    status.voters.len() / 2 + 1
}

/// Records whether entries are applied and committed, and whether calls can succeed.
fn observe_progress(state: &HealthState, status: &ShardStatus, has_working_leader: bool) {
    let applied = status.applied;
    let is_applying = is_active(status) && status.halted.is_none();
    let has_proposals = status.role == Role::Leader && status.last > applied;

    let mut findings = state.findings.lock();
    findings.apply.observe(applied, is_applying && status.committed > applied);
    findings.commit.observe(applied, is_applying && has_proposals);

    // Leaders can follow each other for ever without committing anything. So after an outage a new
    // leader counts only once an entry is applied, or its term has lasted.
    findings.term.observe(status.term, true);
    let is_unproven = findings.unserved.since.is_some()
        && applied == findings.served_up_to
        && findings.term.duration() < state.timers.hanging_after();
    let is_served = has_working_leader && !is_unproven;
    if is_served {
        findings.has_served = true;
        findings.served_up_to = applied;
    }

    // Waiting for the first leader after a start is not an outage. Otherwise that leader would have
    // to prove itself first, as above.
    let is_unserved = !is_served && (findings.has_served || !status.health.is_cut_off);
    findings.unserved.observe(0, is_unserved);
}

/// Whether this replica and the peers that cannot reach the leader either are a majority.
fn majority_cannot_reach_leader<M: Machine>(
    shard: &RaftGroup<M>,
    status: &ShardStatus,
    peers: &[(u64, PeerHealth)],
) -> bool {
    let agreeing = peers.iter().filter(|(node, peer)| {
        peer.cannot_reach_leader
            && peer.term == status.term
            && is_better_linked(shard, status, *node)
    });
    agreeing.count() + 1 >= majority(status)
}

/// Compares this node's congested links with those of the other members.
async fn compare_congestion<M: Machine>(shard: &RaftGroup<M>) -> CongestionVerdict {
    let congested_links = shard.0.transport.congested_links();
    if congested_links.is_empty() {
        return CongestionVerdict::NoWorse;
    }

    let node = shard.0.node;
    let disk = shard.0.health.own();
    let status = shard.status();
    let mut others: Vec<u64> = status.members.iter().map(|member| member.node).collect();
    others.retain(|other| *other != node);
    let answers = query_members(shard, &status, &others, disk, LeaderHealth::Working).await;

    let mut broken_links = congested_links.clone();
    broken_links.retain(|peer| {
        status.member(*peer).is_some_and(|member| shard.0.transport.is_link_broken(&member.address))
    });

    let comparison = CongestionComparison {
        node,
        disk,
        congested_links: &congested_links,
        broken_links: &broken_links,
        others: &others,
        answers: &answers,
    };
    comparison.verdict(&status.health.congestion)
}

/// Compares this replica's health, `own`, with that of its peers. If it is too sick or is drained,
/// it stops campaigning, and transfers its leadership. Otherwise it may campaign again.
async fn step_down_if_needed<M: Machine>(
    shard: &RaftGroup<M>,
    status: &ShardStatus,
    own: DiskHealth,
    peers: &[(u64, PeerHealth)],
) {
    let state = &shard.0.health;
    let mut healthier: Vec<_> = peers.iter().filter(|(_, peer)| peer.disk < own).collect();
    let is_majority_healthier = healthier.len() >= majority(status);
    let has_no_leader =
        status.health.is_cut_off && peers.iter().all(|(_, peer)| peer.leader.is_none());

    let leaderless_for = {
        let mut findings = state.findings.lock();
        // Disks of the same size fill up together, but one of them may stay just above its reserve.
        // So a nearly full disk counts as worse only if a majority is healthier.
        findings.has_healthier_peer =
            is_majority_healthier || (own != DiskHealth::NearlyFull && !healthier.is_empty());
        // The others may be unable to elect a leader, for example because their logs are shorter.
        findings.leaderless.observe(0, has_no_leader);
        findings.leaderless.duration()
    };

    // With a sick disk, Raft may be unable to store a new term, and so to learn its leader.
    let reported_leader =
        if own == DiskHealth::Healthy { None } else { newer_leader(shard.0.node, status, peers) };
    shard.0.leadership.set_reported_leader(reported_leader);

    // From here on, only the peers count that could take over.
    healthier.retain(|(_, peer)| {
        !peer.declines_leadership && (!peer.is_halted || status.halted.is_some())
    });
    let is_too_sick = is_majority_healthier
        && !healthier.is_empty()
        && leaderless_for < state.timers.hanging_after() * LEADERLESS_FACTOR;
    let is_drained =
        shard.0.leadership.is_drained() && leaderless_for < state.timers.unavailable_after();
    if shard.0.leadership.set_stepped_down(is_too_sick || is_drained) {
        shard.0.leadership.update_elections(&shard.0.raft);
    }

    // When a shared fault ends, the last node to count as slow has no reason to transfer its
    // leadership.
    let is_recovering = own == DiskHealth::Slow && state.disk.is_fast();
    if is_too_sick && !is_recovering && shard.is_leader() {
        transfer_to_healthiest(shard, status, &healthier).await;
    } else if is_drained && shard.is_active_leader() {
        // This fails until another voter has caught up.
        let _ = shard.transfer_leader(None).await;
    }
}

/// Whether calls for the shard can succeed on this node now.
fn has_working_leader<M: Machine>(shard: &RaftGroup<M>, status: &ShardStatus) -> bool {
    // If all disks are slow, the lease lapses between two commits. No other node would serve better
    // then.
    let is_committing = shard.0.health.pessimistic() != DiskHealth::Healthy
        && status.applied > shard.0.health.findings.lock().served_up_to;

    let is_working = match shard.leader() {
        Some(leader) if leader.node == shard.0.node => {
            !status.health.is_stalled
                && shard.0.clock.is_running()
                && (is_committing || shard.0.leadership.has_lease(&shard.0.raft))
        }
        Some(leader) => {
            !shard.0.transport.is_link_broken(&leader.address)
                && (is_committing || shard.0.health.of_leader(leader.node) == LeaderHealth::Working)
        }
        None => false,
    };
    is_working && !status.health.is_cut_off && status.halted.is_none()
}

/// Whether the answers of this follower do not reach the leader in time, for another reason than
/// its own disk.
fn cannot_reach_leader<M: Machine>(shard: &RaftGroup<M>) -> bool {
    let Some(Leader { node, address }) = shard.leader() else { return false };
    if node == shard.0.node {
        return false;
    }

    let state = &shard.0.health;
    let is_too_far =
        state.of_leader(node) == LeaderHealth::CutOff && state.pessimistic() == DiskHealth::Healthy;
    is_too_far
        || shard.0.transport.is_link_broken(&address)
        || shard.0.transport.is_link_unstable(&address)
}

/// Whether the link to a peer is better than the faulty one to the leader. Otherwise the peer would
/// be no better leader, and the voters would keep replacing each other. A link that is unstable,
/// perhaps from a fault that has just ended, is still better than one that stays broken.
fn is_better_linked<M: Machine>(shard: &RaftGroup<M>, status: &ShardStatus, peer: u64) -> bool {
    let transport = &shard.0.transport;
    let Some(MemberStatus { address, .. }) = status.member(peer) else {
        return false;
    };

    let is_leader_link_stable =
        shard.leader().is_some_and(|leader| !transport.is_link_unstable(&leader.address));
    !transport.is_link_broken(address)
        && (is_leader_link_stable || !transport.is_link_unstable(address))
}

/// Whether this node leads, makes no progress, and has no route to a majority.
fn cannot_commit<M: Machine>(shard: &RaftGroup<M>, status: &ShardStatus) -> bool {
    let state = &shard.0.health;
    let is_waiting = state.findings.lock().commit.duration() >= state.timers.slow_after();
    if status.role != Role::Leader || !(is_waiting || status.health.is_cut_off) {
        return false;
    }

    let voters = status.members.iter().filter(|member| status.voters.contains(&member.node));
    let reachable = voters.filter(|member| {
        member.node == shard.0.node || !shard.0.transport.is_link_broken(&member.address)
    });
    reachable.count() <= status.voters.len() / 2
}

/// Transfers the leadership to the healthiest of `candidates` that has caught up.
async fn transfer_to_healthiest<M: Machine>(
    shard: &RaftGroup<M>,
    status: &ShardStatus,
    candidates: &[&(u64, PeerHealth)],
) {
    let caught_up = candidates.iter().filter(|(node, _)| check_caught_up(shard, *node).is_ok());
    let best = caught_up.min_by_key(|(node, peer)| {
        let matched = status.member(*node).and_then(|member| member.matched);
        (peer.disk, Reverse(matched))
    });
    let Some(to) = best.map(|(node, _)| *node) else { return };

    let result = shard.0.raft.trigger().transfer_leader(to).await;
    tracing::warn!(
        shard = shard.0.id.0,
        to = shard.describe(to),
        ?result,
        "handing over to a healthier replica"
    );
}

/// The leader of a term that this replica's Raft has not reached.
fn newer_leader(node: u64, status: &ShardStatus, peers: &[(u64, PeerHealth)]) -> Option<Leader> {
    let newer = peers.iter().filter(|(_, peer)| peer.term > status.term);
    let (_, leader) = newer.filter_map(|(_, peer)| Some((peer.term, peer.leader?))).max()?;
    if leader == node {
        return None;
    }

    Some(Leader { node: leader, address: status.member(leader)?.address.clone() })
}

/// Reports this replica's health to the other members among `nodes`, and collects theirs.
async fn query_members<M: Machine>(
    shard: &RaftGroup<M>,
    status: &ShardStatus,
    nodes: &[u64],
    disk: DiskHealth,
    leader: LeaderHealth,
) -> Vec<(u64, PeerHealth)> {
    let node = shard.0.node;
    let time_limit = shard.0.health.timers.response_timeout();

    let others =
        status.members.iter().filter(|member| member.node != node && nodes.contains(&member.node));
    let queries = others.map(|member| async move {
        shard.0.transport.register_peer(member.node, &member.address);
        let request = Request::Health { node, disk, leader };
        let sent = shard.call_peer(ConnectionClass::Control, &member.address, request, time_limit);
        let health = PeerHealth::from_bytes(&sent.await.ok()?).ok()?;
        Some((member.node, health))
    });
    join_all(queries).await.into_iter().flatten().collect()
}
