//! Frees the space of deleted rows and bodies.
//!
//! RocksDB frees that space only in compactions, and only writes start those. A node has no writes
//! after a drain, or while it refuses sends.

use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, LiveFile};
use tercet_machine::StoreFailure;

use super::tables::{BLOB_GC_FRACTION, BODIES, FAMILIES, failed, family, flush_families};
use crate::volume::VolumeSpace;

/// While space is short, a column family is compacted if more than this fraction (1/n) of it is
/// dead.
const DEAD_DIVISOR: u64 = 8;
/// Otherwise the live bodies of blob files are copied only if more than this fraction is dead.
const RELAXED_DEAD_DIVISOR: u64 = 2;

/// The property with the size of the blob files that are in use.
pub(super) const BLOB_BYTES: &str = "rocksdb.live-blob-file-size";

/// A figure that RocksDB keeps for the column family of the bodies.
pub(super) fn body_property(db: &DB, name: &str) -> Result<u64, StoreFailure> {
    let value = db.property_int_value_cf(family(db, BODIES)?, name).map_err(failed)?;
    Ok(value.unwrap_or(0))
}

/// Compacts the bodies if some are deleted, and while space is short also the other column families
/// that have much dead data. Returns whether anything was compacted; another call may then free
/// more.
pub(super) fn compact_dead(db: &DB, space: VolumeSpace) -> Result<bool, StoreFailure> {
    let bodies = family(db, BODIES)?;
    let blob_bytes = body_property(db, BLOB_BYTES)?;
    let dead_blob_bytes = body_property(db, "rocksdb.live-blob-file-garbage-size")?;
    // A compaction rewrites all tables, with the small bodies in them. That must be worth it.
    if blob_bytes <= body_property(db, "rocksdb.live-sst-files-size")? && !space.is_short() {
        return Ok(false);
    }

    // Only half of the room is used, because a relocation may be copying bodies at the same time.
    let room = space.copy_room() / 2;
    let affordable = (room as f64 / blob_bytes.max(1) as f64).min(1.0);
    let divisor = if space.is_short() { DEAD_DIVISOR } else { RELAXED_DEAD_DIVISOR };
    let has_dead_blobs = dead_blob_bytes > blob_bytes / divisor;

    flush_families(db)?;
    let files = db.live_files().map_err(failed)?;
    let due: Vec<&str> =
        FAMILIES.into_iter().filter(|name| is_due(name, &files, space, has_dead_blobs)).collect();
    if due.is_empty() {
        return Ok(false);
    }

    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    // Blob files without live bodies are deleted even if none is copied.
    set_blob_gc(db, bodies, if has_dead_blobs { affordable } else { 0.0 })?;
    for name in due {
        db.compact_range_cf_opt(family(db, name)?, None::<&[u8]>, None::<&[u8]>, &options);
    }
    set_blob_gc(db, bodies, affordable.min(BLOB_GC_FRACTION))?;
    Ok(true)
}

/// Whether the column family `name` has enough dead data for a compaction. `files` are those of all
/// families.
fn is_due(name: &str, files: &[LiveFile], space: VolumeSpace, has_dead_blobs: bool) -> bool {
    let mut deletions = 0;
    let mut entries = 0;
    for file in files.iter().filter(|file| file.column_family_name == name) {
        deletions += file.num_deletions;
        entries += file.num_entries;
    }

    if name == BODIES {
        // A few bodies can have most of the bytes.
        deletions > 0 || has_dead_blobs
    } else {
        space.is_short() && deletions > entries / DEAD_DIVISOR
    }
}

/// Makes compactions copy the live bodies of this fraction of the blob files, oldest first.
fn set_blob_gc(db: &DB, bodies: &ColumnFamily, fraction: f64) -> Result<(), StoreFailure> {
    let cutoff = format!("{fraction:.6}");
    db.set_options_cf(bodies, &[("blob_garbage_collection_age_cutoff", &cutoff)]).map_err(failed)
}
