//! The RocksDB database of a shard: column families, options, and the memory that all shards share.
//!
//! ```text
//!  rows          rows with a record each
//!  packed_rows   rows that share records (see `packed_rows`)
//!  bodies        bodies that are small, or were relocated from the log
//!  body_index    where the Raft log has the other message bodies
//!  body_links    the bodies that share their bytes with others
//!  position      the last applied entry, the membership and the live bytes, as of the last flush
//! ```
//! There is no write-ahead log: the Raft log has all changes until they are flushed. All column
//! families are flushed together, so they always agree.

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType,
    FlushOptions, LruCacheOptions, Options, WriteBufferManager, WriteOptions,
};
use tercet_machine::{DenseKeyRange, StoreFailure};

use super::damage::kind_of;
use super::memtable::MemtableBudget;
use crate::limits::{
    BLOCK_CACHE_SHARD_BITS, MAX_MEMTABLE_BYTES, MAX_SMALL_BODY_BYTES, MAX_TABLE_FILES_OPEN,
    ROW_STORE_MEMORY_BYTES, ROW_STORE_MEMORY_MIB, WRITE_BUFFER_BYTES,
};

pub(super) const ROWS: &str = "rows";
pub(super) const PACKED_ROWS: &str = "packed_rows";
pub(super) const BODIES: &str = "bodies";
pub(super) const BODY_INDEX: &str = "body_index";
pub(super) const BODY_LINKS: &str = "body_links";
pub(super) const POSITION: &str = "position";
pub(super) const FAMILIES: [&str; 6] =
    [ROWS, PACKED_ROWS, BODIES, BODY_INDEX, BODY_LINKS, POSITION];

/// Options that the bindings have no function for. Batches read and write rows in key order, and
/// these options make the search in a write buffer begin at the last key with the same first byte.
const SORTED_ACCESS: &str = "memtable_batch_lookup_optimization=true;memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.1";
/// Records the checksum of each table and blob file in the manifest, as the file is written.
const FILE_CHECKSUMS: &str = "file_checksum_gen_factory=FileChecksumGenCrc32cFactory";
/// The fraction of a write buffer that its bloom filter takes: about 12 bits for each row.
const WRITE_BUFFER_FILTER_RATIO: f64 = 0.01;
const BLOOM_BITS_PER_KEY: f64 = 10.0;
/// A table file with this share of tombstones is compacted even if its level is not full, which
/// frees the disk after a backlog. Files of a steady load have one tombstone for each new row. With
/// a share of one half, each of them would be merged down to the last level.
const COMPACTED_TOMBSTONE_RATIO: f64 = 0.75;
const MIB: u64 = 1024 * 1024;
/// A compaction copies the live bodies out of this fraction of the blob files, oldest first.
pub(super) const BLOB_GC_FRACTION: f64 = 0.25;
/// RocksDB's manifest and its text log begin a new file at this size. Otherwise they grow with
/// every flush, and each checkpoint copies the manifest.
const MAX_HISTORY_FILE_BYTES: usize = 256 * 1024;

/// What the row stores of a process share.
#[derive(Clone)]
pub(crate) struct RocksBudget {
    cache: Cache,
    buffers: WriteBufferManager,
    pub(super) memtables: MemtableBudget,
    /// Held by the shard that compacts to free space, because each uses the same free space.
    pub(super) compaction_turn: Arc<Mutex<()>>,
}

/// Memory for the rows of all shards of a process: RocksDB's write buffers, and its block cache
/// with the indexes and filters. The cache gets what the buffers do not use. It is parsed from a
/// number of MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowStoreMemory {
    bytes: usize,
}

impl RowStoreMemory {
    /// The limit of all of RocksDB's write buffers. When they are full, all are flushed.
    const fn write_buffers_bytes(self) -> usize {
        self.bytes / 5 * 3
    }

    /// The size at which a shard's memtable is flushed. This memtable is a buffer in front of
    /// RocksDB, not one of RocksDB's write buffers.
    fn memtable_bytes(self) -> usize {
        MAX_MEMTABLE_BYTES.min(self.bytes / 10)
    }
}

impl Default for RowStoreMemory {
    fn default() -> Self {
        Self { bytes: ROW_STORE_MEMORY_BYTES }
    }
}

/// The text is not a number of MiB within the allowed range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected MiB from {} to {}", ROW_STORE_MEMORY_MIB.start(), ROW_STORE_MEMORY_MIB.end())]
pub struct InvalidRowStoreMemory;

impl FromStr for RowStoreMemory {
    type Err = InvalidRowStoreMemory;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<usize>() {
            Ok(mib) if ROW_STORE_MEMORY_MIB.contains(&mib) => Ok(Self { bytes: mib << 20 }),
            _ => Err(InvalidRowStoreMemory),
        }
    }
}

impl Default for RocksBudget {
    fn default() -> Self {
        Self::of(RowStoreMemory::default())
    }
}

impl RocksBudget {
    pub(crate) fn of(memory: RowStoreMemory) -> Self {
        let mut cache = LruCacheOptions::default();
        cache.set_capacity(memory.bytes);
        cache.set_num_shard_bits(BLOCK_CACHE_SHARD_BITS);
        let cache = Cache::new_lru_cache_opts(&cache);

        let allow_stall = false;
        let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            memory.write_buffers_bytes(),
            allow_stall,
            cache.clone(),
        );

        let memtables = MemtableBudget::new(memory.memtable_bytes());
        Self { cache, buffers, memtables, compaction_turn: Arc::default() }
    }
}

/// How tables are written and merged.
struct CompactionProfile {
    /// Flushed files that are merged into level 1 at a time.
    level0_files: i32,
    /// Writes are slowed down at this number of flushed files, and stopped at twice as many.
    level0_slowdown_files: i32,
    level1_bytes: u64,
    file_bytes: u64,
}

/// For queues: most rows are added at the end and deleted soon, and few others change often. With
/// small files and a small first level, files that overlap nothing move down without being merged
/// again.
const MOSTLY_APPENDED: CompactionProfile = CompactionProfile {
    level0_files: 4,
    level0_slowdown_files: 20,
    level1_bytes: 16 * MIB,
    file_bytes: 4 * MIB,
};

/// For the ledger: rows are written anywhere, so each flush overlaps all files. Large flushes and
/// few levels write each row less often, and keep look-ups of missing rows cheap.
const SCATTERED: CompactionProfile = CompactionProfile {
    level0_files: 16,
    level0_slowdown_files: 40,
    level1_bytes: 256 * MIB,
    file_bytes: 32 * MIB,
};

/// Opens or creates a database for the rows of a state machine with this dense key range.
pub(super) fn open_db(
    path: &Path,
    budget: &RocksBudget,
    dense: Option<DenseKeyRange>,
) -> Result<DB, rocksdb::Error> {
    let profile = match dense {
        Some(DenseKeyRange { is_append_only: false, .. }) => MOSTLY_APPENDED,
        _ => SCATTERED,
    };
    let options = database_options(budget)?;
    let family = family_options(budget, &profile)?;

    // Large bodies go into blob files, so that compactions copy their keys and not their bytes.
    let mut bodies = family.clone();
    bodies.set_enable_blob_files(true);
    bodies.set_min_blob_size(MAX_SMALL_BODY_BYTES as u64);
    bodies.set_enable_blob_gc(true);
    bodies.set_blob_gc_age_cutoff(BLOB_GC_FRACTION);
    // Space is freed in whole files.
    bodies.set_blob_file_size(WRITE_BUFFER_BYTES as u64);

    // Many rows are looked up before they are written for the first time.
    let mut rows = family.clone();
    rows.set_memtable_whole_key_filtering(true);
    rows.set_memtable_prefix_bloom_ratio(WRITE_BUFFER_FILTER_RATIO);

    let families = FAMILIES.map(|name| match name {
        ROWS => (name, rows.clone()),
        BODIES => (name, bodies.clone()),
        _ => (name, family.clone()),
    });
    let families = families.into_iter().chain([("default", Options::default())]);
    DB::open_cf_with_opts(&options, path, families)
}

fn database_options(budget: &RocksBudget) -> Result<Options, rocksdb::Error> {
    let mut options = Options::default().get_options_from_string(FILE_CHECKSUMS)?;
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_write_buffer_manager(&budget.buffers);

    // Compactions run at normal priority. At a lower one they starve on a busy node, and writes
    // then stop for a minute at a time.
    options.set_max_background_jobs(2);

    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(MAX_HISTORY_FILE_BYTES);
    options.set_max_manifest_file_size(MAX_HISTORY_FILE_BYTES);
    options.set_manifest_preallocation_size(MAX_HISTORY_FILE_BYTES);
    options.set_max_open_files(MAX_TABLE_FILES_OPEN);
    Ok(options)
}

/// The options that all column families have in common.
fn family_options(
    budget: &RocksBudget,
    profile: &CompactionProfile,
) -> Result<Options, rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&budget.cache);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    table.set_cache_index_and_filter_blocks(true);
    // A whole index or filter may not fit into a shard of the cache, and each look-up would then
    // read all of it.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);

    let mut family = Options::default().get_options_from_string(SORTED_ACCESS)?;
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_write_buffer_size(WRITE_BUFFER_BYTES);
    family.set_max_write_buffer_number(6);

    family.set_level_zero_file_num_compaction_trigger(profile.level0_files);
    family.set_level_zero_slowdown_writes_trigger(profile.level0_slowdown_files);
    family.set_level_zero_stop_writes_trigger(2 * profile.level0_slowdown_files);
    family.set_max_bytes_for_level_base(profile.level1_bytes);
    family.set_target_file_size_base(profile.file_bytes);
    // The two zeros turn off the other trigger, a run of tombstones within a file.
    family.add_compact_on_deletion_collector_factory(0, 0, COMPACTED_TOMBSTONE_RATIO);
    Ok(family)
}

/// A column family by its name.
pub(super) fn family<'db>(db: &'db DB, name: &str) -> Result<&'db ColumnFamily, StoreFailure> {
    db.cf_handle(name).ok_or_else(|| StoreFailure::new(format!("column family {name} is missing")))
}

/// Writes the write buffers of all column families to table files.
pub(super) fn flush_families(db: &DB) -> Result<(), StoreFailure> {
    let families = FAMILIES.iter().map(|name| family(db, name)).collect::<Result<Vec<_>, _>>()?;
    db.flush_cfs_opt(&families, &FlushOptions::default()).map_err(failed)
}

/// Options for reads, which honour [`crate::memory_only`].
///
/// Not for a multi-get: that reports a row outside the block cache as an empty row.
pub(super) fn read_options() -> rocksdb::ReadOptions {
    let mut options = rocksdb::ReadOptions::default();
    if crate::memory_only::is_on() {
        options.set_read_tier(rocksdb::ReadTier::BlockCache);
    }
    options
}

/// Options for writes without a write-ahead log.
pub(super) fn no_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Converts an error of RocksDB, or of the files around it.
pub(super) fn failed(error: impl std::fmt::Display) -> StoreFailure {
    let message = error.to_string();
    StoreFailure { kind: kind_of(&message), message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tests::DENSE;

    #[test]
    fn memory_is_validated_and_divided() {
        let parts = |text: &str| {
            let memory: RowStoreMemory = text.parse().ok()?;
            Some((memory.write_buffers_bytes() >> 20, memory.memtable_bytes() >> 20))
        };
        for (text, expected) in
            [("40", Some((24, 4))), ("320", Some((192, 16))), ("15", None), ("1G", None)]
        {
            assert_eq!(parts(text), expected, "{text}");
        }
    }

    #[test]
    fn look_up_loads_a_small_part_of_the_filter_and_the_index_into_the_cache() {
        const KEYS: u64 = 200_000;
        for dense in [None, Some(DENSE)] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let db = open_db(dir.path(), &RocksBudget::default(), dense).expect("created");
            let mut batch = rocksdb::WriteBatch::default();
            let rows = family(&db, ROWS).expect("a family");
            (0..KEYS).for_each(|key| batch.put_cf(rows, key.to_be_bytes(), []));
            db.write_opt(batch, &no_wal()).expect("written");
            flush_families(&db).expect("flushed");
            drop(db);
            let budget = RocksBudget::default();
            let db = open_db(dir.path(), &budget, dense).expect("opened");
            let rows = family(&db, ROWS).expect("a family");
            let outside_cache =
                db.property_int_value_cf(rows, "rocksdb.estimate-table-readers-mem");
            // A filter has more than one byte for each key.
            let filter_bytes = KEYS;
            assert!(outside_cache.expect("read") < Some(filter_bytes / 8), "{dense:?}");
            // Evicts all blocks that are not pinned.
            let mut cache = budget.cache.clone();
            cache.set_capacity(0);
            cache.set_capacity(ROW_STORE_MEMORY_BYTES);
            let before = cache.get_usage();
            assert!(db.get_cf(rows, 7_u64.to_be_bytes()).expect("read").is_some());
            let loaded = (cache.get_usage() - before) as u64;
            assert!((1..filter_bytes / 8).contains(&loaded), "{loaded} bytes for {dense:?}");
        }
    }
}
