//! Restores a backup on a new node, before its shards are opened.
//!
//! Invariant: a node that has data is not changed.

use tercet_admin::NodeKind;
use tercet_backup::{
    Backup, BackupError, BackupKeys, BackupName, BackupShard, RESTORATION_FILE, Restoration,
};
use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{RaftNode, RestoreHooks, ShardBackup, StartError, replace_file};

use crate::config::Config;

/// Restores the directory, and each other shard of which this node is an initial member. Does nothing on a
/// node that has data.
///
/// After an error the node must not start, because the backup may be only partly restored.
pub(crate) async fn restore(
    replica: &RaftNode,
    name: &BackupName,
    keys: &BackupKeys,
    config: &Config,
) -> Result<(), StartError> {
    if !replica.is_blank() {
        tracing::info!("ignoring --restore: this node already has data");
        return Ok(());
    }
    let invalid = |error: BackupError| StartError::Backup(error.to_string());
    let backup = Backup::open(name, keys).await.map_err(invalid)?;
    let shards = backup.shards_of(NodeKind::Queue).map_err(invalid)?;
    let shards: Vec<ShardBackup> =
        shards.into_iter().map(|shard| shard_backup(&backup, shard)).collect();
    replica.restore(&backup.id(), &shards, config.replicas).await?;
    tracing::info!(%backup, "restored; the cluster is held until: tercet cluster release");
    let restoration = Restoration::new(&backup, replica.clock().real_time_ms());
    replace_file(&config.data.join(RESTORATION_FILE), &restoration.to_string())
        .map_err(StartError::DataDir)
}

/// A shard of a backup, as a replica reads it.
pub(crate) fn shard_backup(backup: &Backup, shard: &BackupShard) -> ShardBackup {
    let machine = match ShardId(shard.shard) {
        ShardId::DIRECTORY => RestoreHooks::of::<DirectoryMachine>(),
        _ => RestoreHooks::of::<QueueMachine>(),
    };
    ShardBackup {
        shard: ShardId(shard.shard),
        is_behind: shard.is_behind,
        machine,
        files: Box::new(backup.files(shard)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_node_without_data_reads_the_backup() {
        let (test_node, config) = TestNode::starting();
        let (node, missing) =
            (test_node.service.node(), &"no-such-backup".parse().expect("a name"));
        let keys = &BackupKeys::default();
        let blank = restore(node.replica(), missing, keys, &config).await;
        assert!(matches!(blank, Err(StartError::Backup(_))), "{blank:?}");
        node.open_shards(&config).await.expect("the shards open");
        restore(node.replica(), missing, keys, &config).await.expect("the backup is ignored");
    }
}
