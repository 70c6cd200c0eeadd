//! Scrubbing of a row store: reads it in the background, to find damage while other replicas
//! still have the bytes.
//!
//! Bodies in the log are part of its entries, which the log scrubs itself. For each damaged entry
//! the bodies in it are checked, and the damaged ones are quarantined (listed for repair from
//! another replica). The files of RocksDB are read whole, and compared with their checksums.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use rocksdb::DB;
use tercet_machine::StoreFailure;

use super::body_index;
use super::body_relocation::read_log_body;
use super::file_checksums::StoredFile;
use super::flush::RowStore;
use super::quarantine::Quarantine;
use super::tables::failed;
use crate::log::ShardLog;

/// Checks the bodies in these entries of the log.
pub(super) fn scrub_log_entries(
    db: &DB,
    log: &ShardLog,
    entries: &BTreeSet<u64>,
    quarantine: &Quarantine,
) -> Result<(), StoreFailure> {
    // The buffer may still have the bytes that the disk has lost.
    log.clear_read_buffer();

    body_index::visit(db, &mut |body, entry| {
        if entries.contains(&entry.location.index)
            && let Err(failure) = read_log_body(log, body, &entry)
            && body_index::find(db, body)?.is_some()
        {
            quarantine.add(body, entry, &failure);
        }
        Ok(())
    })
}

/// Verifies a file that the database in `db_dir` has had. Returns the bytes read.
pub(super) fn scrub_file(
    store: &RowStore,
    db_dir: &Path,
    file: &StoredFile,
) -> Result<u64, StoreFailure> {
    let verified = match File::open(db_dir.join(&file.name)) {
        // A compaction has replaced it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(failed(error)),
        Ok(opened) => file.verify(opened),
    };
    verified.inspect_err(|failure| store.report_damage_in(db_dir, Some(&file.name), failure))
}
