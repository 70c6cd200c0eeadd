//! Writes frozen memtables to RocksDB, one after the other, on a thread of their own. A memtable
//! collects the newest changes of a shard. When it is full, it is frozen, and a new one takes the
//! later changes (see `memtable`).
//!
//! ```text
//!  commit ──full──> wait for the last flush ─> freeze the memtable
//!  thread           wait for the fsync of the entries ─> one write batch ─> drop the memtable
//! ```
//! A flush waits for the log's fsync, so that RocksDB is never ahead of the log after a power
//! failure. A failed flush stops the replica, unless it has met damage; the next start replays the
//! changes from the log.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use futures::executor::block_on;
use parking_lot::{Mutex, RwLock};
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::{DB, WriteBatch};
use tercet_machine::{DenseKeyRange, Layout as _, StoreFailure};

use super::body_flush;
use super::damage::Damage;
use super::live_bytes::{self, LivePart};
use super::memtable::{Memtable, Memtables};
use super::packed_rows::PackedRows;
use super::tables::{POSITION, ROWS, failed, family, no_wal};
use crate::log::ShardLog;

/// The state behind the store's write lock. The lock is held for each read-modify-write of RocksDB
/// records.
#[derive(Default)]
pub(super) struct WriteState {
    /// Whether RocksDB may contain message bodies. Only then must a dropped body be deleted there
    /// too. Most stores never contain any, because the bodies stay in the Raft log.
    pub has_bodies: bool,
    pub live_bytes: LivePart,
}

/// The database of a shard, and the changes that it does not have yet.
pub(super) struct RowStore {
    pub db: RwLock<Arc<DB>>,
    pub write_lock: Mutex<WriteState>,
    pub memtables: Memtables,
    /// The key range of the rows that are packed into shared records (see `packed_rows`).
    pub dense: Option<DenseKeyRange>,
    /// Whether a compaction may free the space of deleted bodies.
    pub has_dead_bodies: AtomicBool,
    pub damage: Damage,
}

impl RowStore {
    /// The database. Also turns off RocksDB's counters, which are on in each new thread and slow
    /// down its reads and writes. Only scans need them (see `gaps`).
    pub(super) fn db(&self) -> Arc<DB> {
        set_perf_stats(PerfStatsLevel::Disable);
        Arc::clone(&self.db.read())
    }

    /// Reads from the database. If another database replaces it meanwhile, `read` may fail because
    /// the files are deleted, and is repeated with the new one.
    pub(super) fn read<T>(
        &self,
        read: impl Fn(&DB) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        loop {
            let db = self.db();
            let result = read(&db);
            if result.is_ok() || Arc::ptr_eq(&db, &self.db()) {
                return result;
            }
        }
    }

    /// As [`Self::read`]. A failure means that the rows are damaged.
    pub(super) fn read_or_report<T>(
        &self,
        read: impl Fn(&DB) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        self.read(read).inspect_err(|failure| self.damage.report_read(failure))
    }

    /// Reports latent damage in the database in `db_dir`, unless another one has replaced it.
    pub(super) fn report_damage_in(
        &self,
        db_dir: &Path,
        file: Option<&str>,
        failure: &StoreFailure,
    ) {
        if self.db().path() == db_dir {
            self.damage.report_latent(db_dir.join(file.unwrap_or_default()), failure);
        }
    }

    /// Writes a batch, and updates this database's part of the live bytes.
    pub(super) fn write_batch(
        &self,
        db: &DB,
        batch: WriteBatch,
        state: &mut WriteState,
    ) -> Result<(), StoreFailure> {
        db.write_opt(batch, &no_wal()).map_err(failed)?;
        // Another database may have replaced `db` meanwhile.
        state.live_bytes.set(self.read(live_bytes::read)?);
        Ok(())
    }

    fn write(&self, memtable: &Memtable) -> Result<(), StoreFailure> {
        let db = self.db();
        let rows = family(&db, ROWS)?;
        let mut state = self.write_lock.lock();
        // Allocated at its full size, because growing would copy the content.
        let mut batch = WriteBatch::with_capacity_bytes(memtable.batch_bytes());

        // The rows are iterated only once, because most of them are not in the processor's cache
        // any more.
        let mut other_rows = Vec::new();
        let dense_rows = memtable.rows().filter_map(|change| {
            if self.dense.is_some_and(|dense| dense.contains(change.key)) {
                return Some(change);
            }
            other_rows.push((change.key, change.value));
            None
        });
        PackedRows::of_rows(&db, self.dense)?.change(&state, &mut batch, dense_rows)?;
        for (key, value) in other_rows {
            match value {
                Some(value) => batch.put_cf(rows, key, value),
                None => batch.delete_cf(rows, key),
            }
        }

        let has_deleted = body_flush::write(&db, &mut state, &mut batch, memtable)?;
        if let Some(position) = memtable.position() {
            batch.put_cf(family(&db, POSITION)?, POSITION, position.to_bytes());
        }

        self.write_batch(&db, batch, &mut state)?;
        self.has_dead_bodies.fetch_or(has_deleted, Ordering::Relaxed);
        Ok(())
    }
}

/// The state of the most recent flush.
enum LastFlush {
    Done,
    Running {
        thread: JoinHandle<Result<(), StoreFailure>>,
        /// The index of the last log entry that this flush covers.
        upto: u64,
    },
    Failed(StoreFailure),
}

impl LastFlush {
    fn wait(&mut self) -> Result<(), StoreFailure> {
        let result = match std::mem::replace(self, Self::Done) {
            Self::Done => Ok(()),
            Self::Running { thread, .. } => thread.join().unwrap_or_else(|_| {
                Err(StoreFailure::new("the flush of rows panicked".to_owned()))
            }),
            Self::Failed(failure) => Err(failure),
        };

        // A failure is final: each later call returns it too.
        if let Err(failure) = &result {
            *self = Self::Failed(failure.clone());
        }
        result
    }
}

/// Flushes the memtables of one shard.
pub(super) struct Flusher {
    store: Arc<RowStore>,
    log: ShardLog,
    last: Mutex<LastFlush>,
}

impl Flusher {
    /// `log` is the Raft log with the entries that cause the changes.
    pub(super) const fn new(store: Arc<RowStore>, log: ShardLog) -> Self {
        Self { store, log, last: Mutex::new(LastFlush::Done) }
    }

    /// As [`Self::start`], but does nothing if the last flush waits for the log: commits must not
    /// wait for that. The next commit tries again.
    pub(super) fn start_if_idle(&self) -> Result<(), StoreFailure> {
        // If the lock is taken, another thread is waiting for the last flush.
        let Some(mut last) = self.last.try_lock() else { return Ok(()) };

        let waits_for_log =
            matches!(&*last, LastFlush::Running { upto, .. } if !self.log.is_durable(*upto));
        if !waits_for_log {
            self.start_next(&mut last)?;
        }
        Ok(())
    }

    /// Whether [`Self::start`] would have to wait.
    pub(super) fn is_running(&self) -> bool {
        let Some(last) = self.last.try_lock() else { return true };
        matches!(&*last, LastFlush::Running { thread, .. } if !thread.is_finished())
    }

    /// Freezes the active memtable and begins to flush it. Waits for the previous flush first.
    /// Returns the memtable, or `None` if there are no changes.
    pub(super) fn start(&self) -> Result<Option<Arc<Memtable>>, StoreFailure> {
        self.start_next(&mut self.last.lock())
    }

    fn start_next(&self, last: &mut LastFlush) -> Result<Option<Arc<Memtable>>, StoreFailure> {
        last.wait()?;
        let Some(memtable) = self.store.memtables.freeze() else { return Ok(None) };

        let applied = memtable.position().and_then(|position| position.applied);
        let upto = applied.map_or(0, |applied| applied.index);
        let store = Arc::clone(&self.store);
        let log = self.log.clone();
        let frozen = Arc::clone(&memtable);
        let spawned = thread::Builder::new().name("row-flush".to_owned()).spawn(move || {
            block_on(log.wait_durable(upto)).map_err(failed)?;
            store.write(&frozen).inspect_err(|failure| store.damage.report_write(failure))?;
            store.memtables.drop_frozen();
            Ok(())
        });

        match spawned {
            Ok(thread) => *last = LastFlush::Running { thread, upto },
            Err(error) => {
                let failure = failed(error);
                *last = LastFlush::Failed(failure.clone());
                return Err(failure);
            }
        }

        Ok(Some(memtable))
    }

    /// Flushes all changes, and waits until RocksDB has them.
    pub(super) fn flush(&self) -> Result<(), StoreFailure> {
        self.start()?;
        self.last.lock().wait()
    }

    /// Drops all changes that are not flushed, because other rows replace the store.
    pub(super) fn drop_unflushed(&self) -> Result<(), StoreFailure> {
        // The lock keeps another flush from writing old changes into the new database.
        let mut last = self.last.lock();
        let flushed = last.wait();
        if self.store.damage.get().is_none() {
            flushed?;
        }

        *last = LastFlush::Done;
        self.store.memtables.clear();
        Ok(())
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        // After a failure the next start applies these entries again, and takes longer.
        if let Err(failure) = self.flush() {
            tracing::warn!(%failure, "the newest rows were not flushed");
        }
    }
}
