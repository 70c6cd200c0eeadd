//! The store for the rows and message bodies of one shard, over RocksDB.
//!
//! ```text
//!  dir/CURRENT         name of the database directory, replaced by rename
//!  dir/POSITION        a copy of the position, in case the database does not open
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
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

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
use super::body_relocation::{relocate, store_bodies};
use super::compaction::{BLOB_BYTES, body_property, compact_dead};
use super::damage::{Damage, corruption, is_corruption, is_file_missing, shows_damage};
use super::engine::{Footprint, Position, RowEngine, RowScrub, read_position};
use super::flush::{Flusher, RowStore, WriteState};
use super::memtable::{BodyState, Memtables};
use super::offline_reader::read_position_offline;
use super::packed_rows::PackedRows;
use super::position_file::PositionFile;
use super::quarantine::Quarantine;
use super::row_snapshot::RowSnapshot;
use super::scrub::{scrub_file, scrub_log_entries};
use super::snapshot::{SnapshotData, SnapshotWriter};
use super::snapshot_bodies::{CheckpointOrigin, snapshot_writer};
use super::tables::{BODIES, BODY_INDEX, POSITION, ROWS, RocksBudget, failed, family, open_db};
use super::{file_checksums, live_bytes};
use crate::data_dir::{damaged_file, read_file, replace_file};
use crate::limits::{MAX_MULTI_GET_ROWS, MAX_SMALL_BODY_BYTES};
use crate::log::ShardLog;
use crate::volume::Volume;

pub(super) const CURRENT: &str = "CURRENT";
const ROWS_FOLDER: &str = "rows";
/// The kind of folder of an empty database, which stands in for one that does not open or was
/// discarded.
const STAND_IN: &str = "empty";
/// What [`CURRENT`] says after [`RowEngine::discard`].
const DISCARDED: &str = "discarded";
const DISCARDED_REASON: &str = "they were deleted to make room for that copy";

/// A checkpoint whose manifest is verified.
struct VerifiedCheckpoint {
    /// The folder of the database that it was made of.
    db_dir: PathBuf,
    position: Position,
    data: SnapshotData,
}

/// The rows of one shard.
pub(crate) struct RocksRows {
    dir: PathBuf,
    budget: RocksBudget,
    pub(super) store: Arc<RowStore>,
    pub(super) flusher: Flusher,
    /// The number in the name of the next directory.
    next_number: AtomicU64,
    pub(super) log: ShardLog,
    position_file: PositionFile,
    is_discarded: AtomicBool,
    pub(super) quarantine: Arc<Quarantine>,
}

impl RocksRows {
    /// Opens or creates the rows in `dir`, and deletes the remains of interrupted snapshots. `log`
    /// has the bodies. `dense` is the state machine's range of keys that are packed into shared
    /// records.
    ///
    /// If the database is damaged, its files stay, and an empty one with [`RowEngine::damage`]
    /// stands in for it. This fails instead if the position is lost too, or if no other member
    /// exists. It also fails if the files cannot be read for another reason than damage.
    pub(crate) fn open(
        dir: &Path,
        budget: RocksBudget,
        log: ShardLog,
        dense: Option<DenseKeyRange>,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let opened = open_current(dir, &budget, &log, dense);
        let error =
            match opened.and_then(|db| Self::new(dir, db, budget.clone(), log.clone(), dense)) {
                Ok(rows) => return Ok(rows),
                Err(error) if shows_damage(&error) => error,
                Err(error) => return Err(error),
            };

        // Until the first checkpoint there is no such file, and the log has all entries.
        let position = PositionFile::in_dir(dir).read()?.unwrap_or_default();
        if position.applied < log.state().purged || position.membership.nodes().count() == 1 {
            return Err(error);
        }

        let is_discarded =
            matches!(read_file(&dir.join(CURRENT)), Ok(Some(name)) if name == DISCARDED);
        delete_folders(dir, |name| is_discarded || !name.starts_with(ROWS_FOLDER))?;
        let empty = open_db(&dir.join(format!("{STAND_IN}-0")), &budget, dense)
            .map_err(io::Error::other)?;
        let rows = Self::new(dir, empty, budget, log, dense)?;

        rows.commit(None, &[], &position).map_err(io::Error::other)?;
        rows.store.damage.report_read(&failed(error));
        rows.is_discarded.store(is_discarded, Ordering::SeqCst);
        Ok(rows)
    }

    fn new(
        dir: &Path,
        db: DB,
        budget: RocksBudget,
        log: ShardLog,
        dense: Option<DenseKeyRange>,
    ) -> io::Result<Self> {
        let mut live_bytes = budget.memtables.live_bytes.new_part();
        live_bytes.set(live_bytes::read(&db).map_err(io::Error::other)?);
        let has_bodies = !is_empty(&db, BODIES).map_err(io::Error::other)?;
        let highest_number = folders(dir)?.into_iter().map(|(_, number)| number).max();

        let store = Arc::new(RowStore {
            db: RwLock::new(Arc::new(db)),
            write_lock: Mutex::new(WriteState { has_bodies, live_bytes }),
            memtables: Memtables::new(budget.memtables.clone()),
            dense,
            has_dead_bodies: AtomicBool::new(true),
            damage: Damage::default(),
        });
        Ok(Self {
            dir: dir.to_owned(),
            budget,
            flusher: Flusher::new(Arc::clone(&store), log.clone()),
            store,
            next_number: AtomicU64::new(highest_number.unwrap_or(0).saturating_add(1)),
            log,
            position_file: PositionFile::in_dir(dir),
            is_discarded: AtomicBool::new(false),
            quarantine: Arc::default(),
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
        self.position_file.reset(&read_position_of(&db)?)?;

        self.swap_db(db);
        self.store.has_dead_bodies.store(true, Ordering::Relaxed);
        self.is_discarded.store(false, Ordering::SeqCst);
        self.store.damage.clear();

        // If readers still use the old database, the next start deletes the rest.
        let deleted = delete_folders(&self.dir, |other| {
            other.starts_with(STAND_IN) || (other.starts_with(ROWS_FOLDER) && other != name)
        });
        if let Err(error) = deleted {
            let dir = self.dir.display();
            tracing::warn!(%dir, %error, "could not delete the replaced rows yet");
        }
        Ok(())
    }

    /// Runs `work`, which may write, on a database that has all commits.
    fn with_flushed<T>(
        &self,
        work: impl Fn(&DB) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        self.check_intact()?;
        self.flusher.flush()?;
        let result =
            self.store.read(work).inspect_err(|failure| self.store.damage.report_write(failure))?;

        // The rows may have been discarded meanwhile.
        self.check_intact()?;
        Ok(result)
    }

    fn check_intact(&self) -> Result<(), StoreFailure> {
        match self.store.damage.get() {
            Some(damage) => Err(failed(damage)),
            None => Ok(()),
        }
    }

    fn swap_db(&self, db: DB) {
        let old_db = self
            .store
            .memtables
            .forget_gaps(|| std::mem::replace(&mut *self.store.db.write(), Arc::new(db)));
        drop(old_db);
        self.store.write_lock.lock().live_bytes.set(0);
    }

    /// Makes a checkpoint with all commits.
    ///
    /// An open database never reads its manifest again, so damage that only a checkpoint shows is
    /// latent.
    fn verified_checkpoint(&self) -> Result<VerifiedCheckpoint, StoreFailure> {
        self.check_intact()?;
        self.flusher.flush()?;

        let checkpoint = self.store.read(|db| match self.checkpoint_of(db) {
            Ok((position, data)) => {
                Ok(VerifiedCheckpoint { db_dir: db.path().to_owned(), position, data })
            }
            Err(failure) => {
                if is_corruption(&failure) {
                    self.store.report_damage_in(db.path(), None, &failure);
                }
                Err(failure)
            }
        })?;

        // The rows may have been discarded meanwhile.
        self.check_intact()?;
        Ok(checkpoint)
    }

    /// Makes a checkpoint of `db`, and verifies its manifest.
    fn checkpoint_of(&self, db: &DB) -> Result<(Position, SnapshotData), StoreFailure> {
        let path = self.new_path("checkpoint");
        let copied = Checkpoint::new(db).and_then(|checkpoint| checkpoint.create_checkpoint(&path));
        if let Err(error) = copied {
            if is_file_missing(error.as_ref()) {
                return Err(corruption(error));
            }
            return Err(failed(error));
        }

        let data = SnapshotData::of_dir(path.clone()).map_err(failed)?;
        file_checksums::list(&path)?;

        // The checkpoint may include commits after the caller's flush.
        let copy = DB::open_cf_for_read_only(&Options::default(), &path, [POSITION], false);
        let position = copy.map_err(failed).and_then(|copy| read_position_of(&copy))?;

        let quarantine = Arc::clone(&self.quarantine);
        let origin =
            CheckpointOrigin::new(path, db.path(), self.log.clone(), &self.store, quarantine);
        Ok((position, data.with_origin(Arc::new(origin))))
    }

    pub(super) fn is_dense(&self, key: &[u8]) -> bool {
        self.store.dense.is_some_and(|dense| dense.contains(key))
    }

    /// Reads a body. Damage that can be repaired goes to `quarantine`. Any other error is damage
    /// of the rows.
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
            self.store.damage.report_read(failure);
        }
        result
    }

    /// Reads a body or a content that has bytes of its own.
    fn unlinked_body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.read_body_or_record_damage(body, |entry, failure| {
            self.quarantine.add(body, entry, failure);
        })
    }

    fn flushed_row(&self, db: &DB, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        if self.is_dense(key) {
            return PackedRows::of_rows(db, self.store.dense)?.get(key);
        }

        let row = db.get_cf_opt(family(db, ROWS)?, key, &super::tables::read_options());
        Ok(row.map_err(failed)?.map(Bytes::from))
    }

    fn flushed_rows(&self, db: &DB, keys: &[&Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        if keys.iter().any(|key| self.is_dense(key)) {
            return PackedRows::of_rows(db, self.store.dense)?
                .get_many(keys.iter().map(AsRef::as_ref));
        }
        if crate::memory_only::is_on() {
            // A multi-get does not report which rows need the disk.
            return keys.iter().map(|key| self.flushed_row(db, key)).collect();
        }

        // RocksDB misses existing rows if unsorted keys are passed as sorted.
        let is_sorted = keys.is_sorted();
        let family = family(db, ROWS)?;
        let mut rows = Vec::with_capacity(keys.len());
        for keys in keys.chunks(MAX_MULTI_GET_ROWS) {
            for row in db.batched_multi_get_cf(family, keys.iter().copied(), is_sorted) {
                rows.push(row.map_err(failed)?.map(|slice| Bytes::copy_from_slice(&slice)));
            }
        }
        Ok(rows)
    }
}

impl RowSource for RocksRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        if let Some(row) = self.store.memtables.row(key) {
            return Ok(row);
        }
        self.store.read_or_report(|db| self.flushed_row(db, key))
    }

    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        let in_memtables = self.store.memtables.rows(keys);
        let flushed = keys.iter().zip(&in_memtables).filter(|(_, row)| row.is_none());
        let flushed: Vec<&Key> = flushed.map(|(key, _)| key).collect();
        if flushed.is_empty() {
            return Ok(in_memtables.into_iter().flatten().collect());
        }

        let mut flushed =
            self.store.read_or_report(|db| self.flushed_rows(db, &flushed))?.into_iter();
        let rows = in_memtables.into_iter();
        Ok(rows.map(|newest| newest.unwrap_or_else(|| flushed.next().flatten())).collect())
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        let memtables = self.store.memtables.lock();
        let db = self.db();
        let rows = PackedRows::of_rows(&db, self.store.dense)?;

        let is_one_time = false;
        let visited = memtables.visit(
            range,
            |part| rows.scan(Some((part.from, part.to)), part.is_descending, is_one_time),
            visit,
        );
        visited.inspect_err(|failure| self.store.damage.report_read(failure))
    }

    fn bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        // After an error the body may be damaged, or only relocated or deleted. `body`
        // distinguishes these cases.
        let entries = self.index_entries(bodies).unwrap_or_else(|_| vec![None; bodies.len()]);
        let from_log = self.read_neighbours(&entries)?;

        let mut found = Vec::with_capacity(bodies.len());
        for ((body, entry), bytes) in bodies.iter().zip(entries).zip(from_log) {
            let bytes =
                if entry.is_some() { bytes } else { self.stored_body(*body).ok().flatten() };
            found.push(if bytes.is_some() { bytes } else { self.body(*body)? });
        }
        Ok(found)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        if let Some(bytes) = self.unlinked_body(body)? {
            return Ok(Some(bytes));
        }

        match self.content_of(body)? {
            Some(content) => self.unlinked_body(content),
            None => Ok(None),
        }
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
        let mut contents = BTreeMap::new();
        let bodies =
            bodies.flat_map(|(body, change)| body_states(&entries, body, change, &mut contents));

        let is_full = self.store.memtables.commit(rows, bodies.flatten(), position.clone());
        if is_full { self.flusher.start_if_idle() } else { Ok(()) }
    }

    fn prefetch(&self, range: ScanRange<'_>, rows: usize) -> Result<(), StoreFailure> {
        self.store.read(|db| {
            let is_one_time = false;
            let stored = PackedRows::of_rows(db, self.store.dense)?.scan(
                Some((range.from, range.to)),
                range.is_descending,
                is_one_time,
            );
            stored.take(rows).try_for_each(|row| row.map(drop))
        })
    }

    fn is_flushing(&self) -> bool {
        self.flusher.is_running()
    }

    fn position(&self) -> Result<Position, StoreFailure> {
        match self.store.memtables.position() {
            Some(position) => Ok(position),
            None => read_position_of(&self.db()),
        }
    }

    fn relocate_bodies(&self, upto: u64) -> Result<(), StoreFailure> {
        self.with_flushed(|db| relocate(db, &self.log, upto, &self.store, &self.quarantine))
    }

    fn live_log_bytes(&self) -> u64 {
        self.budget.memtables.live_bytes.total()
    }

    fn has_dead_bodies(&self) -> bool {
        self.store.memtables.has_dropped_older()
            || self.store.has_dead_bodies.load(Ordering::Relaxed)
    }

    fn reclaim_space(&self, volume: &Volume) -> Result<bool, StoreFailure> {
        self.with_flushed(|db| {
            let has_dead_bodies = self.store.has_dead_bodies.swap(false, Ordering::Relaxed);
            if !has_dead_bodies && !volume.space().is_short() {
                return Ok(false);
            }

            let _turn = self.budget.compaction_turn.lock();
            let has_compacted = compact_dead(db, volume.space())?;
            self.store.has_dead_bodies.fetch_or(has_compacted, Ordering::Relaxed);
            Ok(has_compacted)
        })
    }

    fn damage(&self) -> Option<String> {
        if let Some(damage) = self.store.damage.get() {
            return Some(damage);
        }

        // While the database is replaced, all bodies can seem damaged. So an overflow counts only
        // if it remains after `quarantine` has dropped the entries of bodies that no longer exist.
        self.quarantine.overflow()?;
        self.quarantine();
        self.quarantine.overflow()
    }

    fn latent_damage(&self) -> Option<String> {
        self.store.damage.latent()
    }

    fn escalate_latent_damage(&self) {
        if let Some(damage) = self.store.damage.latent() {
            self.store.damage.report_read(&failed(damage));
        }
    }

    fn quarantine(&self) -> Vec<(BodyRef, String)> {
        let listed = self.quarantine.list();
        // Bodies without an index entry were deleted or relocated meanwhile.
        let (obsolete, damaged): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|(body, _)| matches!(self.index_entry(*body), Ok(None)));

        for (body, _) in obsolete {
            self.quarantine.remove(body);
        }
        damaged
    }

    fn repair(&self, body: BodyRef, bytes: &Bytes) -> Result<bool, StoreFailure> {
        // A body that is not in quarantine was repaired or deleted meanwhile.
        let Some(is_original) = self.quarantine.matches(body, bytes) else { return Ok(true) };
        if !is_original {
            return Ok(false);
        }

        // The index entry may be in a memtable.
        self.with_flushed(|db| store_bodies(db, vec![(body, bytes.clone())], &self.store))?;
        self.quarantine.remove(body);
        Ok(true)
    }

    fn scrub_entries(&self, entries: &BTreeSet<u64>) -> Result<(), StoreFailure> {
        self.with_flushed(|db| scrub_log_entries(db, &self.log, entries, &self.quarantine))
    }

    fn scrub(&self) -> Result<RowScrub, StoreFailure> {
        // The live manifest keeps changing, so that of a checkpoint is read. The checkpoint would
        // pin its files, so it is not kept.
        let VerifiedCheckpoint { db_dir, data, .. } = self.verified_checkpoint()?;
        let files = data.stored_files()?;

        let store = Arc::downgrade(&self.store);
        let steps = files.into_iter();
        Ok(Box::new(
            steps.map_while(move |file| Some(scrub_file(&*store.upgrade()?, &db_dir, &file))),
        ))
    }

    fn checkpoint(&self) -> Result<(Position, SnapshotData), StoreFailure> {
        let VerifiedCheckpoint { position, data, .. } = self.verified_checkpoint()?;
        self.position_file.advance(&position)?;
        Ok((position, data))
    }

    fn install(&self, data: &SnapshotData) -> Result<(), StoreFailure> {
        self.flusher.drop_unflushed()?;

        let source = data
            .dir()
            .ok_or_else(|| StoreFailure::new("the snapshot is not in a directory".to_owned()))?;
        let path = self.new_path(ROWS_FOLDER);
        fs::rename(source, &path).map_err(failed)?;
        let db = open_db(&path, &self.budget, self.store.dense).map_err(failed)?;
        if !is_empty(&db, BODY_INDEX)? {
            return Err(StoreFailure::new("the snapshot has bodies in another log".to_owned()));
        }

        self.replace_db(&path, db)
    }

    fn clear(&self) -> Result<(), StoreFailure> {
        self.flusher.drop_unflushed()?;
        let path = self.new_path(ROWS_FOLDER);
        let db = open_db(&path, &self.budget, self.store.dense).map_err(failed)?;
        self.replace_db(&path, db)
    }

    fn discard(&self, position: &Position) -> Result<(), StoreFailure> {
        let path = self.new_path(STAND_IN);
        let empty = open_db(&path, &self.budget, self.store.dense).map_err(failed)?;
        self.store.damage.report_read(&failed(DISCARDED_REASON));
        self.flusher.drop_unflushed()?;

        self.position_file.reset(position)?;
        replace_file(&self.dir.join(CURRENT), DISCARDED).map_err(failed)?;
        self.is_discarded.store(true, Ordering::SeqCst);

        self.swap_db(empty);
        delete_folders(&self.dir, |name| !path.ends_with(name)).map_err(failed)
    }

    fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::SeqCst)
    }

    fn blob_bytes(&self) -> u64 {
        body_property(&self.db(), BLOB_BYTES).unwrap_or(0)
    }

    fn footprint(&self) -> Footprint {
        // The files are listed, because damaged rows may not be open. Those that vanish count as
        // empty.
        let mut file_bytes = 0;
        for (name, _) in folders(&self.dir).unwrap_or_default() {
            if name.starts_with(ROWS_FOLDER)
                && let Ok(files) = fs::read_dir(self.dir.join(name))
            {
                for file in files.flatten() {
                    file_bytes += file.metadata().map_or(0, |metadata| metadata.len());
                }
            }
        }

        Footprint { file_bytes, live_log_bytes: self.store.write_lock.lock().live_bytes.get() }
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

/// The new state of a body. If it is a link, the state of its content comes first, because the
/// removal of an earlier link may have dropped that. `contents` are those that the commit has
/// located already.
fn body_states(
    entries: &EntrySlices,
    body: BodyRef,
    change: BodyChange,
    contents: &mut BTreeMap<BodyRef, BodyState>,
) -> [Option<(BodyRef, BodyState)>; 2] {
    match change {
        BodyChange::Share(content, bytes) if bytes.len() > MAX_SMALL_BODY_BYTES => {
            let content_state = contents.entry(content).or_insert_with(|| place_of(entries, bytes));
            [Some((content, content_state.clone())), Some((body, BodyState::Link(content)))]
        }
        BodyChange::Keep(bytes) | BodyChange::Share(_, bytes) => {
            [None, Some((body, place_of(entries, bytes)))]
        }
        BodyChange::Drop => [None, Some((body, BodyState::Dropped))],
    }
}

/// Small bodies are stored with the rows, because an index entry would be as large.
fn place_of(entries: &EntrySlices, bytes: Bytes) -> BodyState {
    match entries.locate(&bytes) {
        Some(location) if bytes.len() > MAX_SMALL_BODY_BYTES => {
            BodyState::InLog(BodyIndexEntry { location, checksum: crc32fast::hash(&bytes) })
        }
        _ => BodyState::Stored(entries.detach(bytes)),
    }
}

/// Opens or creates the database in `dir`, and then deletes all other folders.
fn open_current(
    dir: &Path,
    budget: &RocksBudget,
    log: &ShardLog,
    dense: Option<DenseKeyRange>,
) -> io::Result<DB> {
    let stored_name = read_file(&dir.join(CURRENT))?;
    if stored_name.as_deref() == Some(DISCARDED) {
        return Err(io::Error::other(DISCARDED_REASON));
    }

    // RocksDB deletes the tables that its manifest does not list, and takes a truncated manifest
    // for an older one. So the rows are checked before they are opened for writing.
    let applied = read_position_offline(dir)?.and_then(|position| position.applied);
    if let Some(purged) = log.state().purged
        && Some(purged) > applied
    {
        let reason = format!("its rows lack entry {}, which the log has purged", purged.index);
        return Err(damaged_file(dir, reason));
    }

    let current = stored_name.as_deref().unwrap_or("rows-0");
    let db = open_db(&dir.join(current), budget, dense).map_err(io::Error::other)?;
    if stored_name.is_none() {
        replace_file(&dir.join(CURRENT), current)?;
    }

    delete_folders(dir, |name| name != current)?;
    Ok(db)
}

/// The names and numbers of the databases, checkpoints and received snapshots in `dir`.
fn folders(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut folders = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name().to_string_lossy().into_owned();
        if let Some((ROWS_FOLDER | "checkpoint" | "incoming" | STAND_IN, number)) = name.rsplit_once('-')
            // RocksDB builds a checkpoint under such a name.
            && let Ok(number) = number.trim_end_matches(".tmp").parse()
        {
            folders.push((name, number));
        }
    }
    Ok(folders)
}

fn delete_folders(dir: &Path, is_unneeded: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut unneeded = folders(dir)?.into_iter().filter(|(name, _)| is_unneeded(name));
    unneeded.try_for_each(|(name, _)| fs::remove_dir_all(dir.join(name)))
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
    match db.get_cf(family(db, POSITION)?, POSITION).map_err(failed)? {
        Some(value) => read_position(value),
        None => Ok(Position::default()),
    }
}
