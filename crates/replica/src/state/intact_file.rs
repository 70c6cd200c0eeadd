//! Reads the small files beside a database, which can be rebuilt if they are damaged.

use std::io;
use std::path::Path;

use super::damage::shows_damage;
use crate::data_dir::read_file;

/// As [`read_file`], but a damaged file counts as missing.
pub(super) fn read_if_intact(path: &Path) -> io::Result<Option<String>> {
    match read_file(path) {
        Err(error) if shows_damage(&error) => Ok(None),
        read => read,
    }
}
