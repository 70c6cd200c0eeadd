//! Tells a missing file from one that cannot be examined.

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
