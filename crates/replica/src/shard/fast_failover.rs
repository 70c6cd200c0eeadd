//! Fast failover: if the leader's process is gone, a follower starts an election at once.
//!
//! ```text
//!  the connection ends ─> reconnect ─┬─ refused ─> end the leader's lease ─> pre-vote ─> vote
//!                                    └─ accepted or no answer ─> wait for the election timeout
//! ```
//! Normally a follower starts no election during the leader's lease, a fixed time after the
//! leader's last message. That protects a live leader, but with a dead one it only prolongs the
//! outage. A killed process closes its connections long before any timeout, which is how the
//! follower notices.
//!
//! The election always starts with a pre-vote. If the follower is mistaken, the members that still
//! hear from the leader refuse the pre-vote, and nothing changes.

use std::time::Duration;

use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use tercet_machine::Machine;
use tokio::time::timeout;

use super::handle::RaftGroup;
use super::role_watch::RoleWatch;
use crate::raft_types::{Config, Vote};

/// The voter with the highest id campaigns at once, and each voter with a lower id this much later
/// than the previous one, so that they do not compete.
const STAGGER: Duration = Duration::from_millis(20);
/// The first pause between two campaigns. A campaign can fail because another voter has not yet
/// noticed that the leader is gone.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(80);
/// After this many campaigns the follower falls back to the election timeout.
const MAX_CAMPAIGNS: usize = 12;

/// The leader that this node follows.
struct FollowedLeader {
    node: u64,
    vote: Vote,
    address: String,
    /// The number of voters with a higher id than this node, not counting the leader.
    higher_voters: u32,
}

/// Runs on every replica, and watches the leader's process while this node follows it.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    shard.until_closed(watch_leaders(&shard)).await;
}

/// Ends when Raft stops.
async fn watch_leaders<M: Machine>(shard: &RaftGroup<M>) {
    let mut metrics = shard.0.role_watch.clone();
    loop {
        let leader = followed_leader(&metrics.borrow_and_update());
        let Some(leader) = leader else {
            match metrics.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };

        shard.0.transport.register_peer(leader.node, &leader.address);
        let gone = shard.0.transport.wait_until_gone(&leader.address);
        let is_raft_running = tokio::select! {
            is_raft_running = wait_for_change(&mut metrics, &leader) => is_raft_running,
            () = gone => {
                tracing::info!(
                    shard = shard.0.id.0,
                    leader = shard.describe(leader.node),
                    "the leader's process is gone"
                );
                campaign(shard, &mut metrics, &leader).await
            }
        };
        if !is_raft_running {
            return;
        }
    }
}

fn followed_leader(metrics: &RaftServerMetrics<Config>) -> Option<FollowedLeader> {
    let node = metrics.current_leader?;
    if node == metrics.id {
        return None;
    }

    let membership = metrics.membership_config.membership();
    let higher_voters =
        membership.voter_ids().filter(|voter| *voter > metrics.id && *voter != node).count();
    let higher_voters = u32::try_from(higher_voters).unwrap_or(u32::MAX);

    Some(FollowedLeader {
        node,
        vote: metrics.vote,
        address: membership.get_node(&node)?.addr.clone(),
        higher_voters,
    })
}

/// Waits until this node no longer follows `leader`. Returns false if Raft has stopped.
async fn wait_for_change(metrics: &mut RoleWatch, leader: &FollowedLeader) -> bool {
    loop {
        {
            let current = metrics.borrow_and_update();
            if current.current_leader != Some(leader.node) || current.vote != leader.vote {
                return true;
            }
        }
        if metrics.changed().await.is_err() {
            return false;
        }
    }
}

/// Campaigns until the leader or the vote changes. Returns false if Raft has stopped.
async fn campaign<M: Machine>(
    shard: &RaftGroup<M>,
    metrics: &mut RoleWatch,
    leader: &FollowedLeader,
) -> bool {
    let raft = &shard.0.raft;
    shard.0.leadership.set_leader_exited(leader.vote);

    // A transfer request makes Raft end the leader's lease. This one names the old leader as its
    // target, not this node, so Raft starts no election yet.
    let transfer = TransferLeaderRequest::new(leader.vote, leader.node, None);
    if raft.handle_transfer_leader(transfer).await.is_err() {
        return false;
    }

    let mut pause = STAGGER.saturating_mul(leader.higher_voters);
    let mut next_pause = RETRY_PAUSE;
    let pre_vote = true;
    for _ in 0..MAX_CAMPAIGNS {
        if let Ok(is_raft_running) = timeout(pause, wait_for_change(metrics, leader)).await {
            return is_raft_running;
        }
        if shard.0.leadership.may_lead() && raft.trigger().elect(pre_vote).await.is_err() {
            return false;
        }

        pause = next_pause;
        next_pause = (next_pause * 2).min(MAX_RETRY_PAUSE);
    }

    wait_for_change(metrics, leader).await
}
