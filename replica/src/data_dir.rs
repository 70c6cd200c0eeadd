//! The files of a node's data directory, and markers in it.
//!
//! ```text
//!  IDENTITY        the node's id, and the highest feature level of anything in the directory
//!  STORE_IDS       the store ids of this and other data directories
//!  LOCK            locked while the process runs
//!  DRAINED         exists while this node shall lead no group
//!  RESTORED        a backup was restored; RESTORING: that is under way, or was interrupted
//!  RECOVERING      a recovery is under way, or was interrupted; .epoch: it has its new epoch
//!  READONLY-1 …    group 1 was recovered, and accepts no writes until it was checked
//!  log/            the log of all groups; log.synced: how far it was synced
//!  group-0/ …      the rows of each group
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use machine::GroupId;

use crate::errors::StartError;

pub(crate) const LOCK: &str = "LOCK";
pub(crate) const RECOVERING: &str = "RECOVERING";
pub(crate) const RESTORING: &str = "RESTORING";
pub(crate) const DRAINED: &str = "DRAINED";
const READ_ONLY: &str = "READONLY-";
const GROUP: &str = "group-";

/// The directory with the rows of a group.
pub(crate) fn group_dir(data_dir: &Path, group: GroupId) -> PathBuf {
    data_dir.join(format!("{GROUP}{}", group.0))
}

/// The groups that have rows in a data directory.
pub(crate) fn groups_in(data_dir: &Path) -> io::Result<BTreeSet<GroupId>> {
    let mut groups = BTreeSet::new();
    for item in fs::read_dir(data_dir)? {
        let name = item?.file_name();
        let number = name.to_string_lossy().strip_prefix(GROUP).and_then(|it| it.parse().ok());
        groups.extend(number.map(GroupId));
    }
    Ok(groups)
}

/// Locks a data directory by its lock file.
pub(crate) fn lock_data_dir(lock: File) -> Result<File, StartError> {
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// The marker of a group that accepts no writes.
pub(crate) fn read_only_marker(id: GroupId) -> String {
    format!("{READ_ONLY}{}", id.0)
}

/// Replaces a file. After a crash it has either the old or the new content.
pub(crate) fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// Creates or deletes a marker, which is an empty file, durably.
pub(crate) fn set_marker(data_dir: &Path, name: &str, is_set: bool) -> io::Result<()> {
    let path = data_dir.join(name);
    if is_set {
        File::create(&path)?.sync_all()?;
    } else if let Err(error) = fs::remove_file(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    File::open(data_dir)?.sync_all()
}
