//! Raises the feature level of the cluster once all nodes support a higher one; see
//! [`crate::cluster_level`].
//!
//! Until then, nothing is written that an older release cannot read, so every node can be
//! downgraded. A node that does not answer prevents the upgrade, since its release is unknown.

use std::time::Duration;

use tercet_machine::{Command, FeatureLevel, Machine, RequestId, SystemCommand};

use super::handle::RaftGroup;
use super::peer_queries::hello_members;

/// The least time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Runs on every replica until the shard has reached the highest level that this process supports.
/// `is_placed` is false for a shard of which all nodes are members, as they are of the directory.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>, is_placed: bool) {
    shard.until_closed(upgrade(&shard, is_placed)).await;
}

async fn upgrade<M: Machine>(shard: &RaftGroup<M>, is_placed: bool) {
    let supported = shard.0.state.metadata.level.supported();
    while shard.feature_level() < supported {
        shard.0.ticker.sleep(CHECK_INTERVAL).await;

        if shard.is_leader()
            && shard.halted().is_none()
            && let Some(level) = common_level(shard, is_placed).await
            && level > shard.feature_level()
        {
            let command = Command::System(SystemCommand::SetFeatureLevel { level });
            let is_applied = shard.submit(RequestId::NONE, command).await.is_ok();
            tracing::info!(
                shard = shard.0.id.0,
                level = level.0,
                is_applied,
                "raising the feature level"
            );
        }
    }
}

/// The highest level that all nodes support. Returns `None` if one does not answer.
async fn common_level<M: Machine>(shard: &RaftGroup<M>, is_placed: bool) -> Option<FeatureLevel> {
    let level = &shard.0.state.metadata.level;
    if is_placed {
        return Some(level.current());
    }
    let hellos = hello_members(shard).await;
    let mut lowest = level.supported();
    for (_, hello) in hellos {
        lowest = lowest.min(hello?.max_feature_level);
    }
    Some(lowest)
}
