//! Logs each change of a shard's leader, as this replica sees it.

use tercet_machine::Machine;

use super::handle::RaftGroup;

impl<M: Machine> RaftGroup<M> {
    /// Describes a member for log messages, such as "2 (queue2:7101)".
    pub(super) fn describe(&self, node: u64) -> String {
        match self.members().into_iter().find(|(member, _)| *member == node) {
            Some((_, address)) => format!("{node} ({address})"),
            None => node.to_string(),
        }
    }
}

/// Ends when Raft stops.
pub(super) async fn log_leaders<M: Machine>(shard: &RaftGroup<M>) {
    let mut metrics = shard.0.role_watch.clone();
    // A replica that starts knows only who led when it stopped.
    let mut last_vote = metrics.borrow_and_update().vote;
    let mut former = None;

    while metrics.changed().await.is_ok() {
        let current = metrics.borrow_and_update().clone();
        let Some(node) = current.current_leader else { continue };
        if current.vote == last_vote {
            continue;
        }

        let leader = shard.describe(node);
        let term = current.vote.leader_id().term;
        tracing::info!(shard = shard.0.id.0, leader, former, term, "the shard has a new leader");
        last_vote = current.vote;
        former = Some(leader);
    }
}
