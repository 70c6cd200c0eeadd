//! Sends the leader's heartbeats, and checks that a majority answers them.

use std::time::Duration;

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
    let mut metrics = shard.0.role_watch.clone();
    let mut leader_since = None;
    let mut next_tick = ticker.next_after(Instant::now());

    loop {
        let is_leader = metrics.borrow_and_update().state.is_leader();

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
