//! Restores a backup on a new node, before its shards are opened.
//!
//! Invariant: a node that has data is not changed.

use std::path::Path;
use std::sync::Arc;

use tercet_admin::backup::{
    Backup, BackupError, NodeKind, RESTORATION_FILE, Restoration, from_hex,
};
use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{RaftNode, RestoreHooks, ShardBackup, StartError, replace_file};

use crate::config::Config;

/// Restores shards from the backup in `folder`. These are the directory shard, and each queue
/// shard of which this node is an initial member. Does nothing on a node that has data.
///
/// After an error the node must not start, because the backup may be only partly restored.
pub(crate) async fn restore(
    replica: &RaftNode,
    folder: &Path,
    config: &Config,
) -> Result<(), StartError> {
    if !replica.is_blank() {
        tracing::info!("ignoring --restore: this node already has data");
        return Ok(());
    }
    let invalid = |error: BackupError| StartError::Backup(error.to_string());
    let backup = Arc::new(Backup::open(folder).map_err(invalid)?);
    let shards = backup.shards(NodeKind::Queue).map_err(invalid)?.iter().map(|shard| {
        let (id, backup, shard_files) = (ShardId(shard.shard), Arc::clone(&backup), shard.clone());
        ShardBackup {
            shard: id,
            hash: from_hex(&shard.hash).unwrap_or_default(),
            machine: match id {
                ShardId::DIRECTORY => RestoreHooks::of::<DirectoryMachine>(),
                _ => RestoreHooks::of::<QueueMachine>(),
            },
            put: Box::new(move |append| {
                backup.read_files(&shard_files, append).map_err(std::io::Error::other)
            }),
        }
    });
    replica.restore(&shards.collect::<Vec<_>>(), config.replicas).await?;
    let restoration = Restoration::new(&backup, replica.clock().real_time_ms());
    replace_file(&config.data.join(RESTORATION_FILE), &restoration.to_string())
        .map_err(StartError::DataDir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_node_without_data_reads_the_backup() {
        let (test_node, config) = TestNode::starting();
        let (node, missing) = (test_node.service.node(), Path::new("no-such-backup"));
        let blank = restore(node.replica(), missing, &config).await;
        assert!(matches!(blank, Err(StartError::Backup(_))), "{blank:?}");
        node.open_shards(&config).await.expect("the shards open");
        restore(node.replica(), missing, &config).await.expect("the backup is ignored");
    }
}
