//! Implements `--restore`: copies a backup into an empty node, before its shards are opened.

use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use redpacket_packets::directory::DirectoryMachine;
use tercet_admin::NodeKind;
use tercet_backup::{
    Backup, BackupError, BackupKeys, BackupName, BackupShard, check_restored_from,
};
use tercet_machine::ShardId;
use tercet_replica::{RaftNode, RestoreHooks, ShardBackup, StartError};

use crate::config::Config;
use crate::sets::is_packet_shard;

/// Restores the directory, and each other shard of which this node is an initial member. Does
/// nothing on a node that has data.
///
/// After an error the node must not start, because the backup may be only partly restored.
pub(crate) async fn restore(
    replica: &RaftNode,
    name: &BackupName,
    keys: &BackupKeys,
    config: &Config,
) -> Result<(), StartError> {
    let invalid = |error: BackupError| StartError::Backup(error.to_string());
    if !replica.is_blank() {
        check_restored_from(name, replica.restoration()?.as_deref()).map_err(invalid)?;
        tracing::info!("ignoring --restore: this node was already restored");
        return Ok(());
    }

    let backup = Backup::open(name, keys).await.map_err(invalid)?;
    let shards = backup.shards_of(NodeKind::App).map_err(invalid)?;
    let shards: Vec<ShardBackup> =
        shards.into_iter().map(|shard| shard_backup(&backup, shard)).collect();
    replica.restore(&backup.id(), &shards, config.replicas).await?;

    // To operators, a suspended cluster is "held", and activating it is a "release".
    tracing::info!(%backup, "restored; the cluster is held until: tercet cluster release");
    Ok(())
}

/// A shard of a backup, as a replica reads it.
fn shard_backup(backup: &Backup, shard: &BackupShard) -> ShardBackup {
    let machine = match ShardId(shard.shard) {
        ShardId::DIRECTORY => RestoreHooks::of::<DirectoryMachine>(),
        id if is_packet_shard(id) => RestoreHooks::of::<PacketsMachine>(),
        _ => RestoreHooks::of::<LedgerMachine>(),
    };

    ShardBackup {
        shard: ShardId(shard.shard),
        is_behind: shard.is_behind,
        bytes: shard.chunks().map(|chunk| chunk.bytes).sum(),
        machine,
        files: Box::new(backup.files(shard)),
    }
}
