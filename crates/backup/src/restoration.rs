//! What a node does before a restore, and what it remembers afterwards.

use std::path::Path;

use tercet_admin::{IDENTITY_FILE, NodeKind};

use crate::error::BackupError;
use crate::key::BackupKeys;
use crate::reader::{Backup, BackupName};

/// For this long after a restore, the payment server reports a queue from another backup.
const MISMATCH_REPORTED_MS: u64 = 86_400_000;

/// From which backup a node was restored, and when. As text it is the two fields with a space
/// between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoration {
    /// The id of the backup. A queue node and a payment node that were restored from one backup
    /// have the same id.
    pub backup: String,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl Restoration {
    /// Returns `None` for the empty text of a node that was not restored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (backup, at_ms) = text.trim().split_once(' ')?;
        Some(Self { backup: backup.to_owned(), at_ms: at_ms.parse().ok()? })
    }

    /// Whether one of two nodes was restored recently, and the other from another backup, or not at
    /// all.
    #[must_use]
    pub fn conflict(one: Option<&Self>, other: Option<&Self>, now_ms: u64) -> bool {
        let have_same_backup = one.map(|one| &one.backup) == other.map(|other| &other.backup);
        let is_recent = one
            .into_iter()
            .chain(other)
            .any(|restoration| now_ms.saturating_sub(restoration.at_ms) < MISMATCH_REPORTED_MS);
        !have_same_backup && is_recent
    }
}

/// Checks that a new node can restore the backup. A node that already has data is not checked.
///
/// Call it before the data directory is created. If the backup needs another build, that build
/// would refuse a directory that this one has created.
///
/// Errors: those of [`Backup::open`]. Also `Invalid`, if `data_dir` cannot be read, or if the
/// backup needs a feature level above `max_feature_level` for this `server`.
pub async fn check_before_restore(
    name: &BackupName,
    keys: &BackupKeys,
    data_dir: &Path,
    server: NodeKind,
    max_feature_level: u32,
) -> Result<(), BackupError> {
    let identity = data_dir.join(IDENTITY_FILE);
    let has_data = identity
        .try_exists()
        .map_err(|error| BackupError::Invalid(format!("{}: {error}", identity.display())))?;
    if has_data {
        return Ok(());
    }

    let header = Backup::open(name, keys).await?.header;
    let level = match server {
        NodeKind::Queue => header.queue_level,
        NodeKind::App => header.app_level,
    };
    if level > max_feature_level {
        return Err(BackupError::Invalid(format!(
            "the backup has feature level {level}, but this node supports only up to {max_feature_level}; \
             use the newer release, or a backup from before the upgrade. `tercet backup list -o wide` \
             shows the levels"
        )));
    }
    Ok(())
}

/// Fails unless a node that has data was restored from this backup: a restore that is ignored would
/// look like one that has worked. `restoration` is the text of its [`Restoration`]. The target is
/// not read, so a restored node can restart while that is unreachable.
pub fn check_restored_from(
    name: &BackupName,
    restoration: Option<&str>,
) -> Result<(), BackupError> {
    let restoration = restoration.and_then(Restoration::parse);
    if restoration.is_some_and(|restoration| name.may_name(&restoration.backup)) {
        return Ok(());
    }

    Err(BackupError::Invalid(
        "this node has data that are not from this backup; to restore it, start all nodes with empty \
         data directories, and to keep the data, remove --restore or TERCET_RESTORE"
            .to_owned(),
    ))
}
