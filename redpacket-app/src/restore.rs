//! Implements `--restore`: copies a backup into an empty node, before its shards are opened.

use std::path::Path;
use std::sync::Arc;

use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use redpacket_packets::directory::DirectoryMachine;
use tercet_admin::backup::{
    Backup, BackupError, NodeKind, RESTORATION_FILE, Restoration, from_hex,
};
use tercet_machine::ShardId;
use tercet_replica::{RaftNode, RestoreHooks, ShardBackup, StartError, replace_file};

use crate::config::Config;
use crate::sets::hosting::is_packet_shard;

/// Restores this node's shards from the backup in `folder`. A node with data stays as it is.
pub(crate) async fn restore(
    replica: &RaftNode,
    folder: &Path,
    config: &Config,
) -> Result<(), StartError> {
    if !replica.is_blank() {
        tracing::info!("this node has data: ignoring --restore");
        return Ok(());
    }
    let invalid = |error: BackupError| StartError::Backup(error.to_string());
    let backup = Arc::new(Backup::open(folder).map_err(invalid)?);
    let shard_backups = backup.shards(NodeKind::App).map_err(invalid)?.iter().map(|shard| {
        let (backup, manifest_entry) = (Arc::clone(&backup), shard.clone());
        ShardBackup {
            shard: ShardId(shard.shard),
            hash: from_hex(&shard.hash).unwrap_or_default(),
            machine: match ShardId(shard.shard) {
                ShardId::DIRECTORY => RestoreHooks::of::<DirectoryMachine>(),
                id if is_packet_shard(id) => RestoreHooks::of::<PacketsMachine>(),
                _ => RestoreHooks::of::<LedgerMachine>(),
            },
            put: Box::new(move |append| {
                backup.read_files(&manifest_entry, append).map_err(std::io::Error::other)
            }),
        }
    });
    replica.restore(&shard_backups.collect::<Vec<_>>(), config.replicas).await?;
    let restoration = Restoration::new(&backup, replica.clock().real_time_ms());
    replace_file(&config.data.join(RESTORATION_FILE), &restoration.to_string())
        .map_err(StartError::DataDir)
}
