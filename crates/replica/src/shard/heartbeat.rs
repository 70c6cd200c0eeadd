//! Sends the leader's heartbeats, and runs openraft's election timer only when it is needed.
//!
//! openraft checks its timers five times in each heartbeat interval, in each shard. That would be
//! most of the wakeups of an idle node. So its timer is off on a leader, and on a follower that
//! hears from its leader. When the leader falls silent, this task turns the timer on again, early
//! enough not to delay the election.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::Machine;
use tokio::time::{Instant, sleep_until};

use super::handle::RaftGroup;

/// How often a leader checks whether it has lost its majority, once no majority has answered within
/// its lease.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs on every replica until Raft stops. It never waits for the state machine or a disk.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    let raft = &shard.0.raft;
    let leadership = &shard.0.leadership;
    let ticker = shard.0.ticker;
    let mut metrics = raft.server_metrics();
    let mut leader_since = None;
    let mut next_tick = ticker.next_after(Instant::now());

    loop {
        let (is_leader, has_leader) = {
            let metrics = metrics.borrow_and_update();
            (metrics.state.is_leader(), metrics.current_leader.is_some())
        };
        let is_following = has_leader && leadership.has_heard_leader();
        let needs_election_timer = !is_leader && !is_following && !shard.is_non_member();
        raft.runtime_config().tick(needs_election_timer);

        let now = Instant::now();
        if now >= next_tick {
            next_tick = ticker.next_after(now);
            if is_leader && !leadership.is_silent() && raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }

        let was_cut_off = leadership.is_cut_off();
        let mut wake_at = next_tick;
        if is_leader {
            leadership.check_quorum(raft, *leader_since.get_or_insert(now));
            if !leadership.has_lease(raft) {
                wake_at = wake_at.min(now + QUORUM_POLL_INTERVAL);
            }
        } else {
            leader_since = None;
            leadership.set_cut_off(false);
        }
        if was_cut_off && !leadership.is_cut_off() {
            // Unlike an election, this writes no entry that would wake the leader's tasks.
            shard.0.state.applied_index.send_modify(|_| {});
        }

        let has_stopped = tokio::select! {
            () = sleep_until(wake_at) => false,
            changed = metrics.changed() => changed.is_err(),
        };
        if has_stopped || *shard.0.closed.borrow() {
            return;
        }
    }
}
