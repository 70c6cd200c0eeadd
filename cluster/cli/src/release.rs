//! `tercet cluster release`: activates a cluster that was restored from a backup. Until then, its
//! expiry and its flows are suspended. The command and its output call a suspended cluster *held*,
//! and an activated one *released*.

use tercet_proto::admin::v1::ReleaseShardRequest;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::rpc;
use tokio::time::{Instant, sleep};

use crate::admin::{fetch_statuses, known_shards, leader_of, responding};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::key;
use crate::limits::{CHANGE_TIMEOUT, STATUS_POLL_INTERVAL};
use crate::output::{Confirmation, Record, note, printable};
use crate::target::CommonOptions;

/// A shard that is suspended since its restore.
struct SuspendedShard {
    shard: u32,
    /// The gRPC address of its leader.
    leader_address: String,
}

/// Why it is not known yet which shards are suspended.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error("no node responds")]
    NoResponse,
    #[error("shard {0} has no leader")]
    NoLeader(u32),
}

/// Shows what waits, and activates the queue and the app if that is confirmed.
pub(crate) async fn activate(
    options: &CommonOptions,
    is_dry_run: bool,
    confirmation: Confirmation,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let suspended = suspended_shards(&cluster).await?;
    let mut waiting = Vec::new();
    for shard in &suspended {
        waiting.extend(activate_shard(shard, true).await?);
    }

    let record =
        Record::default().with("held_shards", suspended.len()).with("waiting", waiting.clone());
    let report = if suspended.is_empty() {
        "the cluster is not held".to_owned()
    } else if waiting.is_empty() {
        "nothing would expire, and nothing would be sent".to_owned()
    } else {
        waiting.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    };
    if !suspended.is_empty() && !cluster.queue.is_empty() {
        warn_of_revived_keys(options).await?;
    }

    if is_dry_run || suspended.is_empty() {
        options.output.result(&report, &record.with("released", false));
        return Ok(true);
    }

    note(&report);
    confirmation.confirm("Release the cluster? That cannot be undone.")?;

    for shard in &suspended {
        activate_shard(shard, false).await?;
    }
    options.output.result("the cluster is released", &record.with("released", true));
    Ok(true)
}

async fn warn_of_revived_keys(options: &CommonOptions) -> Result<(), Error> {
    let keys =
        key::list(&options.cluster.queue_channel().await?).await.map_err(Error::status("key"))?;
    if keys.is_empty() {
        return Ok(());
    }

    note(
        "warning: these work as at the time of the backup, even if they were revoked or rotated since; see docs/operate/leak.md",
    );
    for key in keys {
        note(&format!("  {} {}", key.id, key.name));
    }
    Ok(())
}

async fn suspended_shards(cluster: &ClusterFile) -> Result<Vec<SuspendedShard>, Error> {
    let mut suspended = Vec::new();
    for kind in [NodeKind::Queue, NodeKind::App] {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let shards = loop {
            match suspended_shards_of(cluster.of(kind)).await {
                Ok(shards) => break shards,
                Err(reason) if Instant::now() > until => {
                    return Err(Error::Other(format!(
                        "{kind}: {reason}; see: tercet cluster status"
                    )));
                }
                Err(_) => sleep(STATUS_POLL_INTERVAL).await,
            }
        };
        suspended.extend(shards);
    }
    Ok(suspended)
}

/// Fails unless each shard has a leader, since only the leader knows whether it is suspended.
async fn suspended_shards_of(nodes: &[NodeEntry]) -> Result<Vec<SuspendedShard>, NotReady> {
    let views = fetch_statuses(nodes).await;
    if !nodes.is_empty() && known_shards(&views).is_empty() {
        return Err(NotReady::NoResponse);
    }

    let mut suspended = Vec::new();
    for shard in known_shards(&views) {
        let leader = leader_of(&views, shard).ok_or(NotReady::NoLeader(shard))?;
        let statuses = responding(&views).filter(|(node, _)| *node == leader);
        let mut replicas = statuses.flat_map(|(_, status)| &status.shards);
        let is_restored = replicas.any(|replica| replica.shard == shard && replica.restored);

        if is_restored && let Some(entry) = nodes.iter().find(|entry| entry.node == leader) {
            suspended.push(SuspendedShard { shard, leader_address: entry.grpc.clone() });
        }
    }
    Ok(suspended)
}

/// Returns what waits in the shard. The call is idempotent, so it is retried while the new cluster
/// still elects its leaders.
async fn activate_shard(suspended: &SuspendedShard, dry_run: bool) -> Result<Vec<String>, Error> {
    let shard = suspended.shard;
    let request = ReleaseShardRequest { shard, dry_run };
    let node = connection::authorized(&suspended.leader_address)?;

    let until = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let status = match rpc::call(&node, &request).await {
            Ok(reply) => return Ok(reply.waiting),
            Err(status) => status,
        };

        let reason = format!("shard {shard}: {}", status.message());
        if matches!(outcome_of(&status), Outcome::Refused { .. }) {
            return Err(Error::Other(reason));
        }
        if Instant::now() > until {
            return Err(Error::Other(format!("{reason}; repeat the command")));
        }
        sleep(STATUS_POLL_INTERVAL).await;
    }
}
