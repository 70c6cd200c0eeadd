//! A ledger shard that accepts no writes for a while. This fault strikes a shard, not a node.

use std::time::Duration;

use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::{admin, connection};
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{PauseWritesRequest, ResumeWritesRequest};
use tokio::time::{Instant, sleep};

use crate::limits::POLL_INTERVAL;

/// Attempts to pause a ledger shard. An attempt fails if the shard's leader changes.
const MAX_PAUSE_ATTEMPTS: u32 = 5;
/// A paused shard resumes automatically this long after the planned end of the pause.
const RESUME_MARGIN: Duration = Duration::from_secs(3);

/// Pauses the writes of a ledger shard, as a backup does. Returns the length of the pause.
pub(crate) async fn pause_ledger_shard(
    cluster: &ClusterFile,
    shard: u32,
    length: Duration,
) -> Result<Duration, Error> {
    for _ in 1..MAX_PAUSE_ATTEMPTS {
        match pause_once(cluster, shard, length).await {
            Err(Error::Call { .. } | Error::NoLeader { .. }) => sleep(POLL_INTERVAL * 20).await,
            result => return result,
        }
    }
    pause_once(cluster, shard, length).await
}

async fn pause_once(
    cluster: &ClusterFile,
    shard: u32,
    length: Duration,
) -> Result<Duration, Error> {
    let leader = admin::leader_of(&admin::fetch_statuses(cluster.of(NodeKind::App)).await, shard)
        .ok_or(Error::NoLeader { shard: "the ledger shard to be paused" })?;
    let (_, leader) = cluster.find(&leader)?;
    let mut client = BackupsClient::new(connection::connected(&leader.grpc).await?);

    let timeout_ms = u64::try_from((length + RESUME_MARGIN).as_millis()).unwrap_or(u64::MAX);
    let paused = client.pause_writes(PauseWritesRequest { shard, timeout_ms }).await;
    let paused = paused.map_err(|status| Error::call("pause a ledger shard")(status.message()))?;

    let start = Instant::now();
    sleep(length).await;

    let resumed = client.resume_writes(ResumeWritesRequest { shard }).await;
    let resumed =
        resumed.map_err(|status| Error::call("resume a ledger shard")(status.message()))?;

    if resumed.into_inner().index != paused.into_inner().index {
        return Err(Error::call("pause a ledger shard")("it accepted writes during the pause"));
    }
    Ok(start.elapsed())
}
