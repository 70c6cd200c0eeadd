//! Reads the rows of a stopped node or of a checkpoint, without changing a file.

use std::cmp::Ordering;
use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rocksdb::{DB, InfoLogger, LogLevel, Options};
use tercet_machine::{Layout as _, Topology};

use super::engine::Position;
use super::packed_rows::PackedRows;
use super::rocks::{CURRENT, read_position_of};
use super::tables::{PACKED_ROWS, POSITION, ROWS};
use crate::data_dir::{damaged_file, read_file};
use crate::limits::MAX_TABLE_FILES_OPEN;

/// The last applied entry and the membership of the flushed rows in `dir`. Returns `None` if `dir`
/// has no row store.
pub(super) fn read_position_offline(dir: &Path) -> io::Result<Option<Position>> {
    let Some(current) = read_file(&dir.join(CURRENT))? else {
        if dir.exists() && has_tables(dir)? {
            return Err(damaged_file(&dir.join(CURRENT), "it is missing"));
        }
        return Ok(None);
    };

    let db = open_read_only(&dir.join(current), &[POSITION]).map_err(io::Error::other)?;
    read_position_of(&db).map(Some).map_err(io::Error::other)
}

/// The topology in the checkpoint in `dir`.
pub(crate) fn read_checkpoint_topology(dir: &Path) -> io::Result<Topology> {
    let db = open_read_only(dir, &[ROWS, PACKED_ROWS]).map_err(io::Error::other)?;
    let rows = PackedRows::of_rows(&db, None).map_err(io::Error::other)?;
    let wanted = Topology::key();

    for row in rows.scan_all() {
        let (key, value) = row.map_err(io::Error::other)?;
        match key[..].cmp(&wanted) {
            Ordering::Less => {}
            Ordering::Equal => {
                return Topology::from_bytes(&Bytes::copy_from_slice(&value))
                    .map_err(io::Error::other);
            }
            Ordering::Greater => break,
        }
    }
    Ok(Topology::default())
}

/// Whether `dir` or a directory below it has a table file of RocksDB.
fn has_tables(dir: &Path) -> io::Result<bool> {
    for item in fs::read_dir(dir)? {
        let path = item?.path();
        if path.extension().is_some_and(|end| end == "sst") || (path.is_dir() && has_tables(&path)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Opens some column families of a database.
pub(super) fn open_read_only(dir: &Path, families: &[&str]) -> Result<DB, rocksdb::Error> {
    let mut options = Options::default();
    // Without a logger of its own RocksDB writes a log file into the directory.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    options.set_max_open_files(MAX_TABLE_FILES_OPEN);
    DB::open_cf_for_read_only(&options, dir, families, false)
}
