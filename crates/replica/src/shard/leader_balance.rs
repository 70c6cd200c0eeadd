//! Spreads the leaders of the shards over the nodes.
//!
//! Otherwise the node that has run longest would end up leading all shards. It would do most of the
//! work, and its loss would stop all shards at once.
//!
//! Each shard has a preferred leader, which the topology names. If it names no voter, the voters
//! take turns by the number of the shard's unit. The preferred leader initializes the shard, and so
//! wins the first election. After a restart, or when an operator ends its drain, it requests the
//! leadership once it has caught up. Then its task ends, so that it does not undo a later transfer
//! by an operator.

use std::time::Duration;

use tercet_machine::Machine;

use super::errors::ShardError;
use super::handle::RaftGroup;
use super::outbox_relay::OutboxSink;
use super::status::{Role, ShardControl as _, ShardStatus};
use crate::net::{ConnectionClass, Request};

/// The pause between two checks. A node requests the leadership only after two checks in a row have
/// seen the same leader, so that it does not disturb an election.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Each transfer interrupts writes briefly, so a node that keeps losing the election gives up.
const MAX_TRANSFERS: u32 = 3;

/// Picks a voter by round robin. `voters` are sorted by id. Returns `None` if there are none.
pub(crate) fn nth_voter(number: u32, voters: &[u64]) -> Option<u64> {
    let position = usize::try_from(number).ok()?.checked_rem(voters.len())?;
    voters.get(position).copied()
}

/// What a node does next about one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BalanceStep {
    Done,
    Wait,
    Request,
}

fn next_step(
    status: &ShardStatus,
    is_preferred: Option<bool>,
    last_leader: Option<u64>,
) -> BalanceStep {
    let is_healthy = !status.health.has_healthier_peer
        && status.halted.is_none()
        && status.repairing.is_none()
        && status.applied >= status.committed;

    if status.is_non_member || matches!(status.role, Role::Leader | Role::Stopped) {
        BalanceStep::Done
    } else if status.leader.is_none() || status.leader != last_leader || is_preferred.is_none() {
        BalanceStep::Wait
    } else if is_preferred == Some(false) {
        BalanceStep::Done
    } else if status.role == Role::Follower && is_healthy {
        BalanceStep::Request
    } else {
        BalanceStep::Wait
    }
}

/// Requests the leadership if this node is the shard's preferred leader. Ends when this node leads,
/// is not the preferred leader, is drained, or has used up [`MAX_TRANSFERS`].
pub(super) async fn reclaim<M: Machine>(shard: &RaftGroup<M>, cluster: &dyn OutboxSink) {
    let mut last_leader = None;
    let mut transfers = 0;
    // The shard's clock runs only while this node leads.
    let mut is_leading = shard.0.clock.running();

    while transfers < MAX_TRANSFERS && !shard.0.leadership.is_drained() {
        let status = shard.status();
        let preferred = cluster.preferred_leader(status.shard, &status.voters);
        let is_preferred = preferred.map(|node| node == shard.0.node);

        match (next_step(&status, is_preferred, last_leader), shard.leader()) {
            (BalanceStep::Done, _) => return,
            (BalanceStep::Request, Some(leader)) => {
                let request = Request::ClaimLeadership { node: shard.0.node };
                let result = shard
                    .call_peer(ConnectionClass::Control, &leader.address, request, REQUEST_TIMEOUT)
                    .await;
                tracing::debug!(shard = shard.0.id.0, ?result, "requested the leadership");
                if result.is_ok() {
                    transfers += 1;
                }
            }
            (BalanceStep::Request | BalanceStep::Wait, _) => {}
        }

        last_leader = status.leader;
        tokio::select! {
            () = shard.0.ticker.sleep(CHECK_INTERVAL) => {}
            // The task ends as soon as this node leads. If it waited for the next check, an
            // operator could move the leadership away meanwhile, and the task would undo that.
            _ = is_leading.wait_for(|is_leading| *is_leading) => return,
        }
    }
}

/// Transfers the leadership to `node`, provided that it has caught up.
pub(super) async fn grant<M: Machine>(shard: &RaftGroup<M>, node: u64) -> Result<(), ShardError> {
    shard.transfer_leader(Some(node)).await?;
    tracing::info!(
        shard = shard.0.id.0,
        to = shard.describe(node),
        "transferring leadership to the preferred leader"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_machine::ShardId;

    use super::BalanceStep::{Done, Request, Wait};
    use super::*;

    #[test]
    fn only_a_healthy_preferred_leader_requests_the_leadership() {
        let table = [
            // shard, role, leader, last leader, applied, node, expected
            (1, Role::Follower, Some(1), Some(1), 10, 2, Request),
            (102, Role::Follower, Some(3), Some(3), 10, 1, Request),
            (1, Role::Follower, Some(1), Some(1), 10, 3, Done),
            (1, Role::Leader, Some(2), Some(1), 10, 2, Done),
            (1, Role::Follower, Some(1), Some(1), 9, 2, Wait),
            (1, Role::Follower, Some(1), Some(3), 10, 2, Wait),
            (1, Role::Follower, None, None, 10, 2, Wait),
        ];
        for (shard, role, leader, last_leader, applied, node, expected) in table {
            let status = ShardStatus {
                shard: ShardId(shard),
                role,
                committed: 10,
                applied,
                leader,
                voters: vec![1, 2, 3],
                ..ShardStatus::default()
            };
            let node = nth_voter(shard, &status.voters).map(|preferred| preferred == node);
            assert_eq!(next_step(&status, node, last_leader), expected, "{status:?} {node:?}");
            let mut sick = status.clone();
            sick.health.has_healthier_peer = true;
            assert_ne!(next_step(&sick, node, last_leader), Request, "a sick replica");
            let damaged = ShardStatus { repairing: Some("a body".to_owned()), ..status };
            assert_ne!(next_step(&damaged, node, last_leader), Request, "a damaged replica");
        }
    }
}
