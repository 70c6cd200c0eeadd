//! Tells a missing file from one that cannot be examined, and makes the name of a file durable.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::error::Error;

/// Whether a file or folder exists. A link counts even if its target is missing, as on a volume
/// that is not mounted.
///
/// Fails if that cannot be found out. `Path::exists` returns `false` then, and its caller would
/// replace a key, or go on without it.
pub(crate) fn is_present(path: &Path) -> Result<bool, Error> {
    match path.symlink_metadata() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::on(path)(error)),
    }
}

/// Returns `path` if it exists. Fails as [`is_present`] does.
pub(crate) fn if_present(path: PathBuf) -> Result<Option<PathBuf>, Error> {
    Ok(if is_present(&path)? { Some(path) } else { None })
}

/// Syncs the folder that contains `path`, so that a new or renamed file survives a loss of power.
pub(crate) fn sync_parent(path: &Path) -> Result<(), Error> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    File::open(parent).and_then(|folder| folder.sync_all()).map_err(Error::on(parent))
}
