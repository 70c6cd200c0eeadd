//! The store for the rows and message bodies of one shard, over RocksDB.
//!
//! ```text
//!  dir/CURRENT         name of the database directory, replaced by rename
//!  dir/rows-7/         the database
//!  dir/checkpoint-9/   the newest snapshot (hard links)
//!  dir/incoming-10/    a snapshot that is being received
//! ```
//! Commits go into the memtable, which is flushed later. After a crash the Raft log is applied
//! again from the last flush on.
//!
//! Most bodies stay in the Raft log, and the store has only an index of them. The live bytes are
//! the size of those bodies. Bodies that are damaged in the log wait in the quarantine for repair.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
#[cfg(feature = "simulation")]
use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{DB, Options};
use tercet_machine::{
    BodyChange, BodyRef, DenseKeyRange, Key, LogIndex, RowChange, RowSource, RowVisitor, Rows,
    ScanRange, StoreFailure,
};

use super::bodies::{BodyIndexEntry, EntrySlices};
use super::body_relocation::{count_log_bodies, read_log_body, relocate, store_bodies};
use super::compaction::compact_dead;
use super::engine::{Position, RowEngine, StoreScrubStep, read_position};
use super::flush::{Flusher, RowStore, WriteState};
use super::live_bytes::{BodyTotals, ShardLiveBytes};
use super::memtable::{BodyState, Memtables};
use super::offline_reader::read_position_offline;
use super::packed_rows::PackedRows;
use super::quarantine::Quarantine;
use super::row_snapshot::RowSnapshot;
use super::scrub::{scrub_log_entries, scrub_stored};
use super::snapshot::{SnapshotData, SnapshotWriter};
use super::snapshot_bodies::{LogBodies, snapshot_writer};
use super::tables::{BODIES, BODY_INDEX, POSITION, ROWS, RocksBudget, failed, family, open_db};
use crate::data_dir::{damaged_file, read_file, replace_file};
use crate::limits::{MAX_MULTI_GET_ROWS, MAX_SMALL_BODY_BYTES};
use crate::log::ShardLog;

pub(super) const CURRENT: &str = "CURRENT";

/// The rows of one shard.
pub(crate) struct RocksRows {
    dir: PathBuf,
    budget: RocksBudget,
    pub(super) store: Arc<RowStore>,
    pub(super) flusher: Flusher,
    /// The number in the name of the next directory.
    next_number: AtomicU64,
    pub(super) log: ShardLog,
    live_bytes: ShardLiveBytes,
    pub(super) quarantine: Arc<Quarantine>,
    /// The first error that cannot be repaired from other replicas.
    damage: Mutex<Option<String>>,
}

impl RocksRows {
    /// Opens or creates the rows in `dir`, and deletes the remains of interrupted snapshots. `log`
    /// has the bodies. `dense` is the state machine's range of keys that are packed into shared
    /// records. If the rows are damaged, it fails and deletes nothing.
    pub(crate) fn open(
        dir: &Path,
        budget: RocksBudget,
        log: ShardLog,
        dense: Option<DenseKeyRange>,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        // RocksDB deletes the tables that its manifest does not list, and takes a truncated manifest
        // for an older one. So the rows are checked before they are opened for writing.
        let applied = read_position_offline(dir)?.and_then(|position| position.applied);
        if let Some(purged) = log.state().purged.filter(|purged| Some(*purged) > applied) {
            let reason = format!("its rows lack entry {}, which the log has purged", purged.index);
            return Err(damaged_file(dir, reason));
        }
        let stored_name = read_file(&dir.join(CURRENT))?;
        let current = stored_name.as_deref().unwrap_or("rows-0");
        let db = open_db(&dir.join(current), &budget, dense).map_err(io::Error::other)?;
        if stored_name.is_none() {
            replace_file(&dir.join(CURRENT), current)?;
        }
        let highest_number = delete_remains(dir, current)?;
        let is_empty = |name| is_empty(&db, name).map_err(io::Error::other);
        let live_bytes = ShardLiveBytes::new(budget.live_bytes.clone(), is_empty(BODY_INDEX)?);
        let write_state = WriteState { has_bodies: !is_empty(BODIES)? };
        let store = Arc::new(RowStore {
            db: RwLock::new(Arc::new(db)),
            write_lock: Mutex::new(write_state),
            memtables: Memtables::new(budget.memtables.clone()),
            dense,
        });
        Ok(Self {
            dir: dir.to_owned(),
            budget,
            flusher: Flusher::new(Arc::clone(&store), log.clone()),
            store,
            next_number: AtomicU64::new(highest_number.saturating_add(1)),
            log,
            live_bytes,
            quarantine: Arc::default(),
            damage: Mutex::new(None),
        })
    }

    pub(super) fn db(&self) -> Arc<DB> {
        self.store.db()
    }

    /// The rows and tombstones that scans have read in the memtables, plus those that this thread
    /// has passed in RocksDB.
    #[cfg(feature = "simulation")]
    pub(crate) fn scanned_rows(&self) -> u64 {
        let counters = PerfContext::default();
        self.store.memtables.scanned_rows.load(Ordering::Relaxed)
            + counters.metric(PerfMetric::InternalKeySkippedCount)
            + counters.metric(PerfMetric::InternalDeleteSkippedCount)
    }

    /// Writes the memtable to RocksDB, and waits for that.
    #[cfg(feature = "simulation")]
    pub(crate) fn flush_memtable(&self) -> Result<(), StoreFailure> {
        self.flusher.flush()
    }

    /// Forgets the ranges that scans have found empty.
    #[cfg(feature = "simulation")]
    pub(crate) fn forget_gaps(&self) {
        self.store.memtables.forget_gaps(|| {});
    }

    fn new_path(&self, kind: &str) -> PathBuf {
        self.dir.join(format!("{kind}-{}", self.next_number.fetch_add(1, Ordering::Relaxed)))
    }

    /// Replaces the database by the one in `path`.
    fn replace_db(&self, path: &Path, db: DB) -> Result<(), StoreFailure> {
        self.store.write_lock.lock().has_bodies = true;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        replace_file(&self.dir.join(CURRENT), &name).map_err(failed)?;
        let swap = || std::mem::replace(&mut *self.store.db.write(), Arc::new(db));
        let old = self.store.memtables.forget_gaps(swap);
        // The live bytes are reset only after the swap. Before it, a count of the old database that
        // is still running could overwrite them.
        self.live_bytes.clear();
        *self.damage.lock() = None;
        let old_path = old.path().to_owned();
        drop(old);
        // If readers still use the old database, the next start deletes the rest.
        if let Err(error) = fs::remove_dir_all(&old_path) {
            let dir = old_path.display();
            tracing::warn!(%dir, %error, "could not delete the replaced rows yet");
        }
        Ok(())
    }

    /// Updates the live bytes with the result of `count`. If another database replaces this one
    /// meanwhile, the result and its errors are ignored.
    pub(super) fn recount_bodies(
        &self,
        count: impl FnOnce(&DB) -> Result<BodyTotals, StoreFailure>,
    ) -> Result<(), StoreFailure> {
        // `Err(None)` means that the database was replaced.
        let counted = self.live_bytes.recount(|| {
            self.flusher.flush().map_err(Some)?;
            let db = self.db();
            let counted = count(&db);
            if Arc::ptr_eq(&db, &self.db()) { counted.map_err(Some) } else { Err(None) }
        });
        counted.or_else(|failure| failure.map_or(Ok(()), Err))
    }

    /// Where a changed body is stored. Small bodies are stored with the rows, because an index
    /// entry would be as large.
    fn body_state(entries: &EntrySlices, change: BodyChange) -> BodyState {
        let bytes = match change {
            BodyChange::Keep(bytes) => bytes,
            BodyChange::Drop => return BodyState::Dropped,
        };
        match entries.locate(&bytes) {
            Some(location) if bytes.len() > MAX_SMALL_BODY_BYTES => {
                BodyState::InLog(BodyIndexEntry { location, checksum: crc32fast::hash(&bytes) })
            }
            _ => BodyState::Stored(entries.detach(bytes)),
        }
    }

    pub(super) fn is_dense(&self, key: &[u8]) -> bool {
        self.store.dense.is_some_and(|dense| dense.contains(key))
    }

    /// Reads a body. Damage that can be repaired goes to `quarantine`. Any other error stops the
    /// replica.
    pub(super) fn read_body_or_record_damage(
        &self,
        body: BodyRef,
        quarantine: impl Fn(BodyIndexEntry, &StoreFailure),
    ) -> Result<Option<Bytes>, StoreFailure> {
        if crate::memory_only::is_on() {
            // An error means only that the disk is needed.
            return self.read_body(body, |_, _| {});
        }
        // A repair can remove the body from the quarantine at any time, so it is not looked up.
        let is_repairable = Cell::new(false);
        let result = self.store.read(|_| {
            is_repairable.set(false);
            self.read_body(body, |entry, failure| {
                is_repairable.set(true);
                quarantine(entry, failure);
            })
        });
        if let Err(failure) = &result
            && !is_repairable.get()
        {
            self.damage.lock().get_or_insert_with(|| failure.0.clone());
        }
        result
    }
}

impl RowSource for RocksRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        if let Some(row) = self.store.memtables.row(key) {
            return Ok(row);
        }
        let db = self.db();
        if self.is_dense(key) {
            return PackedRows::of_rows(&db, self.store.dense)?.get(key);
        }
        let row = db.get_cf_opt(family(&db, ROWS)?, key, &super::tables::read_options());
        Ok(row.map_err(failed)?.map(Bytes::from))
    }

    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        let in_memtables = self.store.memtables.rows(keys);
        let flushed = keys.iter().zip(&in_memtables).filter(|(_, row)| row.is_none());
        let flushed: Vec<&Key> = flushed.map(|(key, _)| key).collect();
        if flushed.is_empty() {
            return Ok(in_memtables.into_iter().flatten().collect());
        }
        let db = self.db();
        if flushed.iter().any(|key| self.is_dense(key)) {
            let rows = PackedRows::of_rows(&db, self.store.dense)?;
            let mut flushed = rows.get_many(flushed.iter().map(AsRef::as_ref))?.into_iter();
            let row = |newest: Option<_>| newest.unwrap_or_else(|| flushed.next().flatten());
            return Ok(in_memtables.into_iter().map(row).collect());
        }
        if crate::memory_only::is_on() {
            // A multi-get does not report which rows need the disk.
            let row = |(key, newest): (&Key, Option<_>)| newest.map_or_else(|| self.get(key), Ok);
            return keys.iter().zip(in_memtables).map(row).collect();
        }
        // RocksDB misses existing rows if unsorted keys are passed as sorted.
        let is_sorted = flushed.is_sorted();
        let rows = family(&db, ROWS)?;
        let multi_get =
            |keys: &[&Key]| db.batched_multi_get_cf(rows, keys.iter().copied(), is_sorted);
        let mut flushed = flushed.chunks(MAX_MULTI_GET_ROWS).flat_map(multi_get);
        let row = |newest: Option<Option<Bytes>>| match newest {
            Some(newest) => Ok(newest),
            None => {
                let slice = flushed.next().transpose().map_err(failed)?.flatten();
                Ok(slice.map(|slice| Bytes::copy_from_slice(&slice)))
            }
        };
        in_memtables.into_iter().map(row).collect()
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        let memtables = self.store.memtables.lock();
        let db = self.db();
        let rows = PackedRows::of_rows(&db, self.store.dense)?;
        let is_one_time = false;
        let stored = |part: ScanRange<'_>| {
            rows.scan(Some((part.from, part.to)), part.is_descending, is_one_time)
        };
        memtables.visit(range, stored, visit)
    }

    fn bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        // After an error the body may be damaged, or only relocated or deleted. `body`
        // distinguishes these cases.
        let entries = self.index_entries(bodies).unwrap_or_else(|_| vec![None; bodies.len()]);
        let read = |(body, entry): (&BodyRef, Option<BodyIndexEntry>)| {
            let bytes = match entry {
                Some(entry) => read_log_body(&self.log, *body, &entry),
                None => self.stored_body(*body),
            };
            if let Ok(Some(bytes)) = bytes { Ok(Some(bytes)) } else { self.body(*body) }
        };
        bodies.iter().zip(entries).map(read).collect()
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.read_body_or_record_damage(body, |entry, failure| {
            self.quarantine.add(body, entry, failure);
        })
    }
}

impl RowEngine for RocksRows {
    fn commit(
        &self,
        rows: Option<Rows>,
        entries: &[(LogIndex, Bytes)],
        position: &Position,
    ) -> Result<(), StoreFailure> {
        let entries = EntrySlices::new(entries);
        let (rows, bodies) = rows.unwrap_or_default().into_changes();
        let rows = rows
            .map(|row| RowChange { value: row.value.map(|value| entries.detach(value)), ..row });
        let (mut added, mut dropped) = (BodyTotals::default(), 0);
        let bodies = bodies.map(|(body, change)| {
            let state = Self::body_state(&entries, change);
            match &state {
                BodyState::InLog(entry) => added.add(u64::from(entry.location.bytes)),
                BodyState::Stored(_) => {}
                BodyState::Dropped => dropped += 1,
            }
            (body, state)
        });
        let is_full = self.store.memtables.commit(rows, bodies, position.clone());
        self.live_bytes.commit(added, dropped);
        if is_full { self.flusher.start_if_idle() } else { Ok(()) }
    }

    fn prefetch(&self, range: ScanRange<'_>, rows: usize) -> Result<(), StoreFailure> {
        self.store.read(|db| {
            let (stored, is_one_time) = (PackedRows::of_rows(db, self.store.dense)?, false);
            let stored =
                stored.scan(Some((range.from, range.to)), range.is_descending, is_one_time);
            stored.take(rows).try_for_each(|row| row.map(drop))
        })
    }

    fn is_flushing(&self) -> bool {
        self.flusher.is_running()
    }

    fn position(&self) -> Result<Position, StoreFailure> {
        self.store.memtables.position().map_or_else(|| read_position_of(&self.db()), Ok)
    }

    fn relocate_bodies(&self, upto: u64) -> Result<(), StoreFailure> {
        self.recount_bodies(|db| {
            relocate(db, &self.log, upto, &self.store.write_lock, &self.quarantine)
        })
    }

    fn live_log_bytes(&self) -> Option<u64> {
        self.budget.live_bytes.bytes()
    }

    fn count_live_log_bytes(&self) -> Result<(), StoreFailure> {
        if !self.live_bytes.start_count() {
            return Ok(());
        }
        // The shared log is not purged until every shard is counted, so a failed count is treated
        // as 0 live bytes.
        self.recount_bodies(count_log_bodies).inspect_err(|_| self.live_bytes.clear())
    }

    fn reclaim_space(&self, room: &dyn Fn() -> u64) -> Result<bool, StoreFailure> {
        // The estimate is too high after bodies were deleted that are larger than the average.
        self.recount_bodies(count_log_bodies)?;
        let _turn = self.budget.compaction_turn.lock();
        self.store.read(|db| compact_dead(db, room()))
    }

    fn damage(&self) -> Option<String> {
        let unreadable = self.damage.lock().clone();
        unreadable.or_else(|| {
            self.quarantine.overflow()?;
            // While the database is replaced, all bodies can seem damaged. `quarantine` drops the
            // entries of bodies that no longer exist.
            self.quarantine();
            self.quarantine.overflow()
        })
    }

    fn quarantine(&self) -> Vec<(BodyRef, String)> {
        let listed = self.quarantine.list();
        // Bodies without an index entry were deleted or relocated meanwhile.
        let is_damaged = |body: &BodyRef| !matches!(self.index_entry(*body), Ok(None));
        let (damaged, obsolete): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|(body, _)| is_damaged(body));
        obsolete.iter().for_each(|(body, _)| self.quarantine.remove(*body));
        damaged
    }

    fn repair(&self, body: BodyRef, bytes: &Bytes) -> Result<bool, StoreFailure> {
        if let Some(is_original) = self.quarantine.matches(body, bytes) {
            if !is_original {
                return Ok(false);
            }
            // The index entry may be in a memtable.
            self.flusher.flush()?;
            store_bodies(&self.db(), vec![(body, bytes.clone())], &self.store.write_lock)?;
            self.quarantine.remove(body);
        }
        Ok(true)
    }

    fn scrub_entries(&self, entries: &BTreeSet<u64>) -> Result<(), StoreFailure> {
        self.flusher.flush()?;
        scrub_log_entries(&self.db(), &self.log, entries, &self.quarantine)
    }

    fn scrub_store(&self, from: u64, max_bytes: u64) -> Result<StoreScrubStep, StoreFailure> {
        self.store.read(|db| scrub_stored(db, from, max_bytes)).inspect_err(|failure| {
            self.damage.lock().get_or_insert_with(|| failure.0.clone());
        })
    }

    fn checkpoint(&self) -> Result<(Position, SnapshotData), StoreFailure> {
        self.flusher.flush()?;
        let path = self.store.read(|db| {
            let path = self.new_path("checkpoint");
            let copied =
                Checkpoint::new(db).and_then(|checkpoint| checkpoint.create_checkpoint(&path));
            copied.map(|()| path).map_err(failed)
        })?;
        // The position is read from the checkpoint, which may include commits after the flush
        // above.
        let copy = DB::open_cf_for_read_only(&Options::default(), &path, [POSITION], false);
        let position = copy.map_err(failed).and_then(|copy| read_position_of(&copy))?;
        let quarantine = Arc::clone(&self.quarantine);
        let bodies = LogBodies::new(path.clone(), self.log.clone(), &self.store, quarantine);
        Ok((position, SnapshotData::of_dir(path).map_err(failed)?.with_bodies(Arc::new(bodies))))
    }

    fn install(&self, data: &SnapshotData) -> Result<(), StoreFailure> {
        self.flusher.discard()?;
        let source = data
            .dir()
            .ok_or_else(|| StoreFailure("the snapshot is not in a directory".to_owned()))?;
        let path = self.new_path("rows");
        fs::rename(source, &path).map_err(failed)?;
        let db = open_db(&path, &self.budget, self.store.dense).map_err(failed)?;
        if !is_empty(&db, BODY_INDEX)? {
            return Err(StoreFailure("the snapshot has bodies in another log".to_owned()));
        }
        self.replace_db(&path, db)
    }

    fn clear(&self) -> Result<(), StoreFailure> {
        self.flusher.discard()?;
        let path = self.new_path("rows");
        let db = open_db(&path, &self.budget, self.store.dense).map_err(failed)?;
        self.replace_db(&path, db)
    }

    fn receive(&self) -> Result<SnapshotWriter, StoreFailure> {
        snapshot_writer(self.new_path("incoming"), self.budget.clone(), self.store.dense)
            .map_err(failed)
    }

    fn read_snapshot(
        &self,
        on_snapshot_taken: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn RowSource) -> Result<(), StoreFailure>,
    ) -> Result<(), StoreFailure> {
        // The flush continues meanwhile. It is atomic, so the snapshot contains either the whole
        // frozen memtable or none of it.
        let frozen = self.flusher.start()?;
        let db = self.db();
        let snapshot = db.snapshot();
        on_snapshot_taken();
        read(&RowSnapshot { rows: self, frozen, db: &db, snapshot: &snapshot })
    }
}

/// Deletes replaced databases, checkpoints and partly received snapshots. Files with other names stay.
/// Returns the highest number in a name.
fn delete_remains(dir: &Path, current: &str) -> io::Result<u64> {
    let mut highest_number = 0;
    for item in fs::read_dir(dir)? {
        let item = item?;
        let name = item.file_name().to_string_lossy().into_owned();
        let Some((kind, number)) = name.rsplit_once('-') else { continue };
        let Ok(number) = number.parse::<u64>() else { continue };
        highest_number = highest_number.max(number);
        if name != current && matches!(kind, "rows" | "checkpoint" | "incoming") {
            fs::remove_dir_all(item.path())?;
        }
    }
    Ok(highest_number)
}

fn is_empty(db: &DB, name: &str) -> Result<bool, StoreFailure> {
    let mut keys = db.raw_iterator_cf(family(db, name)?);
    keys.seek_to_first();
    let has_key = keys.valid();
    keys.status().map_err(failed)?;
    Ok(!has_key)
}

/// The position of the last flushed commit.
pub(super) fn read_position_of(db: &DB) -> Result<Position, StoreFailure> {
    let value = db.get_cf(family(db, POSITION)?, POSITION).map_err(failed)?;
    value.map_or_else(|| Ok(Position::default()), read_position)
}
