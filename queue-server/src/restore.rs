//! Restores a backup on a new node, before its shards are opened.
//!
//! Invariant: a node that has data is not changed.

use tercet_admin::NodeKind;
use tercet_backup::{
    Backup, BackupError, BackupKeys, BackupName, BackupShard, check_restored_from,
};
use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{RaftNode, RestoreHooks, ShardBackup, StartError};

use crate::config::Config;

/// Restores the directory, and each other shard of which this node is an initial member. Does
/// nothing on a node that was restored from this backup, and fails on one with other data.
///
/// After an error the node must not start, because the backup may be only partly restored.
pub(crate) async fn restore(
    replica: &RaftNode,
    name: &BackupName,
    keys: &BackupKeys,
    config: &Config,
) -> Result<(), StartError> {
    if !replica.is_blank() {
        check_restored_from(name, replica.restoration()?.as_deref()).map_err(unusable_backup)?;
        tracing::info!("ignoring --restore: this node was already restored");
        return Ok(());
    }

    let backup = Backup::open(name, keys).await.map_err(unusable_backup)?;
    let shards = backup.shards_of(NodeKind::Queue).map_err(unusable_backup)?;
    let shards: Vec<ShardBackup> =
        shards.into_iter().map(|shard| shard_backup(&backup, shard)).collect();

    replica.restore(&backup.id(), &shards, config.replicas).await?;
    tracing::info!(%backup, "restored; the cluster is held until: tercet cluster release");
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "it fits into map_err")]
fn unusable_backup(error: BackupError) -> StartError {
    StartError::Backup(error.to_string())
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
        bytes: shard.chunks().map(|chunk| chunk.bytes).sum(),
        machine,
        files: Box::new(backup.files(shard)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::StreamExt as _;

    use super::*;
    use crate::service::test_node::TestNode;

    async fn copy_of(source: &TestNode, shard: ShardId, machine: RestoreHooks) -> ShardBackup {
        let export = source.service.node().replica().export(shard, None, Vec::new());
        let mut export = export.expect("the node has the shard");
        let mut pieces: Vec<(String, Bytes)> = Vec::new();
        while let Some(part) = export.recv().await {
            let part = part.expect("the export completes");
            if !part.file.is_empty() {
                pieces.push((part.file, part.data));
            }
        }
        let files = Box::new(move |skipped: u64| {
            let skipped = usize::try_from(skipped).expect("few pieces");
            futures::stream::iter(pieces.clone()).skip(skipped).map(Ok).boxed()
        });
        ShardBackup { shard, is_behind: shard == ShardId::DIRECTORY, bytes: 0, machine, files }
    }

    /// Otherwise the queues of that shard would be left out without a word.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_backup_whose_directory_does_not_know_one_of_its_shards_is_refused() {
        let earlier = TestNode::start().await;
        let later = TestNode::start_with_shards(2).await;
        let shards = [
            copy_of(&earlier, ShardId::DIRECTORY, RestoreHooks::of::<DirectoryMachine>()).await,
            copy_of(&later, ShardId(1), RestoreHooks::of::<QueueMachine>()).await,
            copy_of(&later, ShardId(2), RestoreHooks::of::<QueueMachine>()).await,
        ];
        let (new, config) = TestNode::starting();
        let replica = new.service.node().replica();
        let error = replica.restore("id", &shards, 1).await.expect_err("shard 2 is unknown");
        assert!(error.to_string().contains("the directory is older than shard 2"), "{error}");
        assert!(replica.is_blank(), "another backup can be restored");
        let opened = new.service.node().open_shards(&config).await;
        assert!(matches!(opened, Err(StartError::RestoreIncomplete)), "{opened:?}");
        replica.restore("id", &shards[..2], 1).await.expect("the directory knows shard 1");
        assert!(replica.restoration().expect("intact").is_some_and(|it| it.starts_with("id ")));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_with_other_data_refuses_the_backup() {
        let (test_node, config) = TestNode::starting();
        let (node, missing) =
            (test_node.service.node(), &"no-such-backup".parse().expect("a name"));
        let keys = &BackupKeys::default();
        let blank = restore(node.replica(), missing, keys, &config).await;
        assert!(matches!(blank, Err(StartError::Backup(_))), "{blank:?}");
        node.open_shards(&config).await.expect("the shards open");
        let refused = restore(node.replica(), missing, keys, &config).await;
        let error = refused.expect_err("its data are not from a backup").to_string();
        assert!(error.contains("not from this backup"), "{error}");
    }
}
