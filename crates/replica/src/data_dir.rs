//! The files of a node's data directory. A marker is an empty file that records a fact by its
//! existence. Every other file has checksums.
//!
//! ```text
//!  IDENTITY          format version, feature level, node id and cluster id (see `identity`)
//!  STORE_IDS         the store ids of this node and of its peers (see `store_id`)
//!  LOCK              locked while the process runs, and written to probe the disk
//!  DRAINED           marker: an operator has drained this node, so it must lead no shard
//!  RESTORING         marker: the restore of a backup is under way, or was interrupted
//!  RESTORED          which backup was restored, and when
//!  staging/          what a restore has loaded so far
//!  log/              the Raft log of all shards
//!  log.synced        where the log begins, and how far it was synced
//!  shard-0/ …        the rows (key-value pairs) of each shard's state machine
//!  removed-shard-1   the folder of a replica that is being deleted
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tercet_machine::ShardId;

use crate::errors::StartError;

pub(crate) const IDENTITY: &str = tercet_machine::IDENTITY_FILE;
pub(crate) const LOCK: &str = "LOCK";
pub(crate) const LOG: &str = "log";
pub(crate) const RESTORING: &str = "RESTORING";
pub(crate) const RESTORED: &str = "RESTORED";
pub(crate) const STAGING: &str = "staging";
pub(crate) const DRAINED: &str = "DRAINED";
const LOG_MARKER: &str = "log.synced";
const SHARD_DIR_PREFIX: &str = "shard-";
const REMOVED_PREFIX: &str = "removed-";

/// The directory with the rows of a shard.
pub(crate) fn shard_dir(data_dir: &Path, shard: ShardId) -> PathBuf {
    data_dir.join(format!("{SHARD_DIR_PREFIX}{}", shard.0))
}

/// The shards that have rows in a data directory.
pub(crate) fn shards_in(data_dir: &Path) -> io::Result<BTreeSet<ShardId>> {
    let mut shards = BTreeSet::new();
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        if let Some(digits) = name.to_string_lossy().strip_prefix(SHARD_DIR_PREFIX)
            && let Ok(number) = digits.parse()
        {
            shards.insert(ShardId(number));
        }
    }
    Ok(shards)
}

/// Deletes the folder of a shard. It is renamed first, so that a crash leaves no damaged shard.
pub(crate) fn delete_shard_dir(data_dir: &Path, shard: ShardId) -> io::Result<()> {
    let removed = data_dir.join(format!("{REMOVED_PREFIX}{SHARD_DIR_PREFIX}{}", shard.0));
    fs::rename(shard_dir(data_dir, shard), &removed)?;
    File::open(data_dir)?.sync_all()?;
    fs::remove_dir_all(removed)
}

/// Completes the deletions that a crash has interrupted.
pub(crate) fn delete_leftovers(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(REMOVED_PREFIX) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Makes a node blank again whose restore was interrupted while it installed its shards. Such a
/// node has never voted or served. The marker stays until a restore completes.
pub(crate) fn undo_interrupted_restore(data_dir: &Path) -> io::Result<()> {
    if !data_dir.join(RESTORING).try_exists()? {
        return Ok(());
    }

    tracing::warn!("a restore was interrupted; deleting the shards that it had installed");
    for shard in shards_in(data_dir)? {
        fs::remove_dir_all(shard_dir(data_dir, shard))?;
    }
    remove_dir_if_exists(&data_dir.join(LOG))?;

    for name in [LOG_MARKER, IDENTITY, RESTORED] {
        remove_marker(data_dir, name)?;
    }
    Ok(())
}

/// Fails if a restore has begun and not ended. The node would otherwise start without the backup's
/// data.
pub(crate) fn check_no_restore_pending(data_dir: &Path) -> Result<(), StartError> {
    if data_dir.join(RESTORING).try_exists()? || data_dir.join(STAGING).try_exists()? {
        return Err(StartError::RestoreIncomplete);
    }
    Ok(())
}

pub(crate) fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Locks a data directory by its lock file.
pub(crate) fn lock_data_dir(lock: File) -> Result<File, StartError> {
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// Fails if a directory that has shards lacks a file that is created before the first shard. Such
/// a file was lost, and a new one would hide the loss.
pub(crate) fn check_complete(data_dir: &Path) -> io::Result<()> {
    if shards_in(data_dir)?.is_empty() {
        return Ok(());
    }

    if !data_dir.join(IDENTITY).try_exists()? {
        return Err(damaged_file(&data_dir.join(IDENTITY), "it is missing"));
    }

    let log = data_dir.join(LOG);
    let has_log = match fs::read_dir(&log) {
        Ok(mut files) => files.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => {
            return Err(io::Error::new(error.kind(), format!("{}: {error}", log.display())));
        }
    };
    if !has_log {
        return Err(damaged_file(&log, "it is missing or empty"));
    }
    Ok(())
}

/// The error for a file that a start cannot trust.
pub(crate) fn damaged_file(path: &Path, reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {reason}", path.display()))
}

fn checksum_line(text: &str) -> String {
    format!("sum {:08x}", crc32fast::hash(text.as_bytes()))
}

/// Reads the text that [`replace_file`] has written. Returns `None` if the file does not exist.
/// Fails with `InvalidData` if its checksum is wrong.
pub fn read_file(path: &Path) -> io::Result<Option<String>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };

    match String::from_utf8_lossy(&bytes).trim_end().rsplit_once('\n') {
        Some((text, last)) if last == checksum_line(text) => Ok(Some(text.to_owned())),
        _ => Err(damaged_file(path, "its checksum is wrong")),
    }
}

/// Replaces a file by `text` and a line with its checksum. After a crash the file has either the
/// old or the new content.
///
/// # Errors
/// Fails if the file cannot be written or synced. It may have the new content anyway.
pub fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let temporary_path = path.with_extension("new");
    let mut file = File::create(&temporary_path)?;
    file.write_all(format!("{text}\n{}\n", checksum_line(text)).as_bytes())?;
    file.sync_all()?;

    fs::rename(&temporary_path, path)?;
    if let Some(dir) = path.parent() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Creates a marker, durably.
pub(crate) fn create_marker(data_dir: &Path, name: &str) -> io::Result<()> {
    File::create(data_dir.join(name))?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Removes a marker, durably. It is no error if the marker does not exist.
pub(crate) fn remove_marker(data_dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(data_dir.join(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(data_dir)?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_is_not_reported_as_lost() {
        for name in [IDENTITY, LOG] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let dir = dir.path();
            fs::create_dir(shard_dir(dir, ShardId(1))).expect("created");
            if name != IDENTITY {
                fs::write(dir.join(IDENTITY), "").expect("written");
            }
            let lost = check_complete(dir).expect_err("the file is missing");
            assert_eq!(lost.kind(), io::ErrorKind::InvalidData, "{name}: {lost}");

            // Unlike a missing permission, a link to itself also stops root.
            std::os::unix::fs::symlink(name, dir.join(name)).expect("linked");
            let unreadable = check_complete(dir).expect_err("the file cannot be read");
            assert_ne!(unreadable.kind(), io::ErrorKind::InvalidData, "{name}: {unreadable}");
        }
    }
}
