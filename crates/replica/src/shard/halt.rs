//! Halted shards. A replica that cannot apply an entry halts before it, for example because the
//! state machine panics, the entry is of a newer release, or its rows are damaged. It still stores
//! entries and votes, and other shards continue. This module lets a halted replica resume:
//!
//! ```text
//!  the leader is halted    it transfers the leadership to a member that has applied the entry,
//!                          or that runs a newer release
//!  a follower is halted    it requests a snapshot, which a leader that is not halted sends
//!  all are halted          the shard waits for a release that can apply the entry
//! ```
//! Invariant: the rows of a halted replica stay until a verified copy is on its own disk, unless
//! the two do not fit there together (see `discard`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::{HaltReason, Halted, Machine};
use tercet_runtime::run_blocking;
use tokio::time::Instant;

use super::errors::ShardError;
use super::handle::RaftGroup;
use super::membership::check_successor;
use super::peer_queries::hello_members;
use super::status::{MemberStatus, ShardControl as _};
use crate::log::Pinned;
use crate::net::{ConnectionClass, Request, SnapshotRecipient, send_snapshot};
use crate::raft_types::Snapshot;
use crate::state::SnapshotData;

/// The pause between two attempts to transfer the leadership or to get a snapshot.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest and the longest such pause for a damaged replica. Each attempt costs the leader a
/// checkpoint, so the pause grows: it is half of the time for which the replica has been halted.
const MIN_REPAIR_INTERVAL: Duration = Duration::from_millis(500);
const MAX_REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// How long a request for a snapshot may take.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one chunk of the snapshot may take.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs on every replica.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    shard.until_closed(handle_halts(&shard)).await;
}

async fn handle_halts<M: Machine>(shard: &RaftGroup<M>) {
    let mut last_attempt: Option<Instant> = None;
    let mut was_halted = false;
    let mut halted_since = Instant::now();

    loop {
        // A healthy replica sleeps until it halts.
        if !was_halted {
            shard.0.state.on_halt.notified().await;
            halted_since = Instant::now();
        }
        shard.0.ticker.tick().await;
        if shard.0.proposals.is_closed() || shard.0.leadership.has_failed(&shard.0.raft) {
            return;
        }

        let halted = shard.0.state.halted.lock().clone();
        // The first attempt waits for one tick, so that the other members have time to apply the
        // entry.
        let has_just_halted = !std::mem::replace(&mut was_halted, halted.is_some());
        if has_just_halted && shard.is_damaged() && !shard.0.state.rows.is_discarded() {
            shard.0.state.metadata.repairs.fetch_add(1, Ordering::Relaxed);
        }

        let Some(halted) = halted else { continue };
        if has_just_halted {
            continue;
        }

        let interval = match halted.reason {
            HaltReason::Damaged(_) if shard.is_leader() => MIN_REPAIR_INTERVAL,
            HaltReason::Damaged(_) => {
                (halted_since.elapsed() / 2).clamp(MIN_REPAIR_INTERVAL, MAX_REPAIR_INTERVAL)
            }
            HaltReason::Unreadable(_) | HaltReason::Panicked(_) => ATTEMPT_INTERVAL,
        };
        if last_attempt.is_some_and(|at| at.elapsed() < interval) {
            continue;
        }

        last_attempt = Some(Instant::now());
        if shard.is_leader() {
            transfer_halted_leadership(shard, &halted).await;
        } else if !matches!(halted.reason, HaltReason::Unreadable(_)) {
            // The request fails if the leader is halted too.
            let result = request_snapshot(shard).await;
            tracing::debug!(shard = shard.0.id.0, ?result, "a halted replica requested a snapshot");
        }
    }
}

/// Transfers the leadership to a member that has applied the entry, or runs a newer release.
async fn transfer_halted_leadership<M: Machine>(shard: &RaftGroup<M>, halted: &Halted) {
    let index = halted.required_index();
    let is_damaged = matches!(halted.reason, HaltReason::Damaged(_));
    let max_feature_level = shard.0.state.metadata.level.supported();

    let candidates =
        hello_members(shard).await.into_iter().filter_map(|(node, hello)| Some((hello?, node)));
    let candidates = candidates.filter(|(hello, node)| {
        // A damaged member that is also unfit would be no better than this one. One with only
        // latent damage can still lead.
        let has_same_fault = is_damaged && hello.is_damaged && hello.is_unfit_to_lead;
        let can_apply = hello.applied >= index.0 || hello.max_feature_level > max_feature_level;
        // A transfer that is refused would be tried for ever.
        can_apply && !has_same_fault && check_successor(shard, *node).is_ok()
    });

    // A member that is unfit or drained comes last. It may have the only intact copy.
    let best = candidates.max_by_key(|(hello, node)| {
        (hello.is_willing_to_lead(), hello.applied, hello.max_feature_level, *node)
    });

    if let Some((_, node)) = best {
        tracing::warn!(
            shard = shard.0.id.0,
            node = shard.describe(node),
            "halted: transferring the leadership"
        );
        // If this fails, the next attempt follows.
        let _ = shard.transfer_leader(Some(node)).await;
    }
}

async fn request_snapshot<M: Machine>(shard: &RaftGroup<M>) -> Result<(), ShardError> {
    let leader = shard.leader().ok_or(ShardError::NoLeader)?;
    let request = Request::FetchSnapshot { node: shard.0.node };
    let sent = shard.call_peer(ConnectionClass::Control, &leader.address, request, REQUEST_TIMEOUT);
    sent.await?;
    Ok(())
}

impl<M: Machine> RaftGroup<M> {
    /// Starts sending a snapshot from this leader to a halted member.
    pub(super) fn send_snapshot_to_halted(&self, node: u64) -> Result<(), ShardError> {
        if !self.is_leader() {
            return Err(ShardError::NotLeader);
        }
        if let Some(reason) = self.halted() {
            return Err(ShardError::Halted(reason));
        }

        let status = self.status();
        let member = status.members.into_iter().find(|member| member.node == node);
        let MemberStatus { address, matched, .. } = member.ok_or(ShardError::NotMember(node))?;
        if matched.unwrap_or(0) < status.purged {
            // Two transfers would keep replacing each other.
            return Err(ShardError::Snapshot("Raft itself sends a snapshot to this member"));
        }

        let permit = Arc::clone(&self.0.snapshot_send_permit).try_acquire_owned();
        let permit =
            permit.map_err(|_| ShardError::Snapshot("a snapshot is already being sent"))?;

        let shard = self.clone();
        tercet_runtime::spawn(async move {
            match shard.send_checkpoint(&address).await {
                Ok(()) => {
                    tracing::info!(
                        shard = shard.0.id.0,
                        node,
                        "sent a snapshot to a halted member"
                    );
                }
                Err(reason) => {
                    tracing::warn!(
                        shard = shard.0.id.0,
                        node = shard.describe(node),
                        %reason,
                        "cannot send a snapshot"
                    );
                }
            }
            drop(permit);
        });
        Ok(())
    }

    async fn send_checkpoint(&self, address: &str) -> Result<(), ShardError> {
        let vote = self.0.raft.server_metrics().borrow_watched().vote;
        // A halted member keeps receiving entries, so it can use a snapshot of any age.
        let _log_pin = self.0.log.pins().pin(Pinned::WholeLog);

        let rows = Arc::clone(&self.0.state.rows);
        let checkpoint = run_blocking(move || rows.checkpoint()).await;
        let (position, snapshot) = checkpoint?.map_err(ShardError::Store)?;

        let snapshot = Snapshot { meta: position.meta(), snapshot };
        let to = SnapshotRecipient { shard: self.0.id, transport: &*self.0.transport, address };
        let sent = send_snapshot(&to, vote, snapshot, CHUNK_TIMEOUT).await;
        sent.map(drop).map_err(|error| ShardError::Raft(error.to_string()))
    }

    /// If this replica is halted, replaces its state by the snapshot and resumes. The snapshot is
    /// ignored unless it includes the entry at which the replica is halted.
    pub(super) async fn continue_from(
        &self,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<(), ShardError> {
        if self.0.state.halted_at().is_none() {
            return Ok(());
        }

        let rebuilt = self
            .0
            .raft
            .with_state_machine(move |apply_loop| Box::pin(apply_loop.rebuild(snapshot)));
        rebuilt.await?.map_err(ShardError::from)
    }
}
