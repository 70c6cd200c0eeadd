//! `tercet cluster release`: ends the hold of a cluster that was restored from a backup.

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

/// A held shard, and the gRPC address of its leader.
type HeldShard = (u32, String);

/// Shows what waits, and releases the queue and the app if that is confirmed.
pub(crate) async fn release(
    options: &CommonOptions,
    is_dry_run: bool,
    confirmation: Confirmation,
) -> Result<bool, Error> {
    let cluster = options.cluster.nodes().await?;
    let held = held_shards(&cluster).await?;
    let mut waiting = Vec::new();
    for shard in &held {
        waiting.extend(call(shard, true).await?);
    }
    let record = Record::default().with("held_shards", held.len()).with("waiting", waiting.clone());
    let report = match (held.is_empty(), waiting.is_empty()) {
        (true, _) => "the cluster is not held".to_owned(),
        (false, true) => "nothing would expire, and nothing would be sent".to_owned(),
        (false, false) => waiting.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n"),
    };
    if !held.is_empty() && !cluster.queue.is_empty() {
        warn_of_revived_keys(options).await?;
    }

    if is_dry_run || held.is_empty() {
        options.output.result(&report, &record.with("released", false));
        return Ok(true);
    }
    note(&report);
    confirmation.confirm("Release the cluster? That cannot be undone.")?;
    for shard in &held {
        call(shard, false).await?;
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

async fn held_shards(cluster: &ClusterFile) -> Result<Vec<HeldShard>, Error> {
    let mut held = Vec::new();
    for kind in [NodeKind::Queue, NodeKind::App] {
        let until = Instant::now() + CHANGE_TIMEOUT;
        loop {
            match held_shards_of(cluster.of(kind)).await {
                Ok(shards) => break held.extend(shards),
                Err(reason) if Instant::now() > until => {
                    return Err(Error::Other(format!(
                        "{kind}: {reason}; see: tercet cluster status"
                    )));
                }
                Err(_) => sleep(STATUS_POLL_INTERVAL).await,
            }
        }
    }
    Ok(held)
}

/// Fails unless each shard has a leader, since only that knows whether it is held.
async fn held_shards_of(nodes: &[NodeEntry]) -> Result<Vec<HeldShard>, String> {
    let views = fetch_statuses(nodes).await;
    if !nodes.is_empty() && known_shards(&views).is_empty() {
        return Err("no node responds".to_owned());
    }
    let mut held = Vec::new();
    for shard in known_shards(&views) {
        let leader = leader_of(&views, shard).ok_or(format!("shard {shard} has no leader"))?;
        let statuses = responding(&views).filter(|(node, _)| *node == leader);
        if statuses.flat_map(|(_, it)| &it.shards).any(|it| it.shard == shard && it.restored) {
            let entry = nodes.iter().find(|entry| entry.node == leader);
            held.extend(entry.map(|entry| (shard, entry.grpc.clone())));
        }
    }
    Ok(held)
}

/// A repetition changes nothing, so the call is repeated while the new cluster still elects its leaders.
async fn call((shard, address): &HeldShard, dry_run: bool) -> Result<Vec<String>, Error> {
    let request = ReleaseShardRequest { shard: *shard, dry_run };
    let node = connection::authorized(address)?;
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
