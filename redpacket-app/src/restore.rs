//! Implements `--restore`: copies a backup into an empty node, before its Raft groups are opened.

use std::path::Path;
use std::sync::Arc;

use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use tercet_admin::backup::{Backup, BackupError, NodeKind, from_hex};
use tercet_machine::GroupId;
use tercet_replica::{GroupBackup, RaftNode, RestoreHooks, StartError};

use crate::limits::PACKET_GROUPS_BASE;

/// Restores all groups of the server from the backup in `folder`. A node with data stays as it is.
pub(crate) async fn restore(
    replica: &RaftNode,
    folder: &Path,
    groups: &[GroupId],
) -> Result<(), StartError> {
    if !replica.is_blank() {
        tracing::info!("this node has data: ignoring --restore");
        return Ok(());
    }
    let invalid = |error: BackupError| StartError::Backup(error.to_string());
    let backup = Arc::new(Backup::open(folder).map_err(invalid)?);
    let group_ids: Vec<u32> = groups.iter().map(|group| group.0).collect();
    let group_backups =
        backup.groups(NodeKind::App, &group_ids).map_err(invalid)?.iter().map(|group| {
            let (backup, manifest_entry) = (Arc::clone(&backup), group.clone());
            GroupBackup {
                group: GroupId(group.group),
                initial_members: None,
                hash: from_hex(&group.hash).unwrap_or_default(),
                machine: match group.group > PACKET_GROUPS_BASE {
                    true => RestoreHooks::of::<PacketsMachine>(),
                    false => RestoreHooks::of::<LedgerMachine>(),
                },
                put: Box::new(move |append| {
                    backup.read_files(&manifest_entry, append).map_err(std::io::Error::other)
                }),
            }
        });
    replica.restore(&group_backups.collect::<Vec<_>>()).await
}
