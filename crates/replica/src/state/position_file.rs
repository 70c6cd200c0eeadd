//! A copy of the position of the durable rows, outside RocksDB.
//!
//! The log may have purged the entry that names the members. With this copy, a replica whose
//! database does not open still knows them, so it can vote and ask for a snapshot.
//!
//! Invariant: it is written before the log is purged up to its position.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tercet_machine::{Layout as _, StoreFailure};

use super::engine::{Position, read_position};
use super::intact_file::read_if_intact;
use super::tables::failed;
use crate::data_dir::replace_file;

pub(super) struct PositionFile(Mutex<PathBuf>);

impl PositionFile {
    pub(super) fn in_dir(dir: &Path) -> Self {
        Self(Mutex::new(dir.join("POSITION")))
    }

    /// Returns `None` if the file is missing or damaged.
    pub(super) fn read(&self) -> io::Result<Option<Position>> {
        read(&self.0.lock())
    }

    /// Records a checkpoint. Two of them can finish in either order.
    pub(super) fn advance(&self, position: &Position) -> Result<(), StoreFailure> {
        let path = self.0.lock();
        if let Ok(Some(known)) = read(&path)
            && (known == *position
                || known.applied.map(|id| id.index) > position.applied.map(|id| id.index))
        {
            return Ok(());
        }
        write(&path, position)
    }

    /// Records that other rows have replaced the former ones.
    pub(super) fn reset(&self, position: &Position) -> Result<(), StoreFailure> {
        write(&self.0.lock(), position)
    }
}

fn read(path: &Path) -> io::Result<Option<Position>> {
    let Some(text) = read_if_intact(path)? else { return Ok(None) };
    let Ok(bytes) = const_hex::decode(text) else { return Ok(None) };
    Ok(read_position(bytes).ok())
}

fn write(path: &Path, position: &Position) -> Result<(), StoreFailure> {
    replace_file(path, &const_hex::encode(position.to_bytes())).map_err(failed)
}
