//! Tells a replica's tasks when its role, its vote, its leader or the membership changes.
//!
//! openraft's own channel also changes with each message from the leader. It would wake every
//! waiting call of a follower for each append.

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::raft_types::Config;
use crate::state::ApplyLoop;

/// Raft's server metrics, without the time of the last contact. The channel closes when Raft stops.
pub(super) type RoleWatch = watch::Receiver<RaftServerMetrics<Config>>;

/// Starts a task that follows `raft` until it stops.
pub(super) fn start(raft: &Raft<Config, ApplyLoop>) -> RoleWatch {
    let mut metrics = raft.server_metrics();
    let (sender, receiver) = watch::channel(without_contact(&metrics.borrow_and_update()));

    tercet_runtime::spawn(async move {
        while metrics.changed().await.is_ok() {
            let current = without_contact(&metrics.borrow_and_update());
            let has_changed = *sender.borrow() != current;
            if has_changed {
                sender.send_replace(current);
            }
        }
    });
    receiver
}

fn without_contact(metrics: &RaftServerMetrics<Config>) -> RaftServerMetrics<Config> {
    let mut metrics = metrics.clone();
    metrics.last_leader_contact = None;
    metrics
}
