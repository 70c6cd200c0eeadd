//! Restores a backup into an empty node, before its groups are opened.

use std::path::Path;
use std::sync::Arc;

use ledger::LedgerMachine;
use machine::GroupId;
use packets::PacketsMachine;
use proto::backup::{Backup, BackupError, ServerKind, from_hex};
use replica::{GroupBackup, RaftNode, RestoreHooks, StartError};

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
    let invalid = |fault: BackupError| StartError::Backup(fault.to_string());
    let backup = Arc::new(Backup::open(folder).map_err(invalid)?);
    let wanted: Vec<u32> = groups.iter().map(|group| group.0).collect();
    let copies = backup.groups(ServerKind::App, &wanted).map_err(invalid)?.iter().map(|group| {
        let (backup, copy) = (Arc::clone(&backup), group.clone());
        GroupBackup {
            group: GroupId(group.group),
            initial_members: None,
            hash: from_hex(&group.hash).unwrap_or_default(),
            machine: match group.group > PACKET_GROUPS_BASE {
                true => RestoreHooks::of::<PacketsMachine>(),
                false => RestoreHooks::of::<LedgerMachine>(),
            },
            put: Box::new(move |target| {
                backup.restore_files(&copy, target).map_err(std::io::Error::other)
            }),
        }
    });
    replica.restore(&copies.collect::<Vec<_>>()).await
}
