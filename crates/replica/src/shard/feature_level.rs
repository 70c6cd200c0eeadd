//! Raises the feature level of a shard once all members support a higher one. The feature level is
//! the version of the formats that the shard may write.
//!
//! Until the level is raised, nothing is written that an older release cannot read, so every node
//! can be downgraded. A member that does not answer prevents the upgrade, since its release is
//! unknown.

use std::time::Duration;

use tercet_machine::{Command, FeatureLevel, Machine, RequestId, SystemCommand};

use super::handle::RaftGroup;
use super::peer_queries::hello_members;

/// The least time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Runs on every replica until the shard has reached the highest level that this process supports.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    shard.until_closed(upgrade(&shard)).await;
}

async fn upgrade<M: Machine>(shard: &RaftGroup<M>) {
    let supported = shard.0.state.metadata.feature_level;
    while shard.feature_level() < supported {
        shard.0.ticker.sleep(CHECK_INTERVAL).await;
        if shard.is_leader()
            && shard.halted().is_none()
            && let Some(level) = common_level(shard, supported).await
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

/// The highest level that all members support. Returns `None` if a member does not answer.
async fn common_level<M: Machine>(shard: &RaftGroup<M>, own: FeatureLevel) -> Option<FeatureLevel> {
    let hellos = hello_members(shard).await;
    hellos
        .into_iter()
        .try_fold(own, |lowest, (_, hello)| Some(lowest.min(hello?.max_feature_level)))
}
