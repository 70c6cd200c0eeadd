//! A simulated disk for a whole [`crate::RaftNode`].
//!
//! The log is the real one, with its files in memory. The rows are a model. The small files of the
//! data directory are real ones. They are written without a wait, so no fault tears them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{RowSource, ShardId, StoreFailure};

use super::failing_storage::FailingRows;
use crate::data_dir::{LOCK, LOG, shard_dir};
use crate::log::{LogEngine, MemoryDisk, RowsFile, SimulatedLog};
use crate::rng::random_u64;
use crate::state::{MemoryRows, RowEngine};
use crate::volume::Volume;

const TOTAL_BYTES: u64 = 1 << 40;
/// An fsync of a healthy disk takes a random time up to this.
const MAX_FSYNC_US: u64 = 3_000;

thread_local! {
    static MOUNTED: RefCell<BTreeMap<PathBuf, SimulatedDisk>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// A fault of a [`SimulatedDisk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Each fsync takes this much longer.
    Slow(Duration),
    /// No fsync ends.
    Hanging,
    /// No space is free. Writes still succeed.
    NearlyFull,
    /// Each fsync of the log fails.
    FailingLog,
    /// Each write of the rows fails.
    FailingRows,
    /// Every nth of the entries that are committed by now is damaged, until the next start.
    Corrupt(u64),
    /// The open rows of this shard are damaged, and can be repaired once the fault has ended.
    DamagedRows(ShardId),
}

/// The disk of one node. It survives the node's restarts. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    data_dir: PathBuf,
    content: Arc<MemoryDisk>,
    fault: Arc<Mutex<Option<DiskFault>>>,
    open_rows: Arc<Mutex<BTreeMap<ShardId, Weak<FailingRows>>>>,
}

impl SimulatedDisk {
    /// An empty disk. Each node that this thread opens in `data_dir` uses it.
    #[must_use]
    pub fn mount(data_dir: &Path) -> Self {
        let disk = Self {
            data_dir: data_dir.to_owned(),
            content: Arc::default(),
            fault: Arc::default(),
            open_rows: Arc::default(),
        };
        MOUNTED.with_borrow_mut(|mounted| mounted.insert(data_dir.to_owned(), disk.clone()));
        disk
    }

    pub(crate) fn at(data_dir: &Path) -> Option<Self> {
        MOUNTED.with_borrow(|mounted| mounted.get(data_dir).cloned())
    }

    /// Replaces the disk's fault.
    pub fn set_fault(&self, fault: Option<DiskFault>) {
        if std::mem::replace(&mut *self.fault.lock(), fault) == fault {
            return;
        }

        self.content.set_hanging(fault == Some(DiskFault::Hanging));
        self.content.set_failing(fault == Some(DiskFault::FailingLog));
        self.content.repair();
        if let Some(DiskFault::Corrupt(nth)) = fault {
            self.content.corrupt_entries(nth.max(1));
        }

        for (shard, rows) in &*self.open_rows.lock() {
            let Some(rows) = rows.upgrade() else { continue };
            if fault == Some(DiskFault::DamagedRows(*shard)) {
                rows.inner.set_damage("a simulated checksum is wrong");
            } else {
                rows.inner.allow_repair();
            }
        }
    }

    /// Loses or tears what was not synced, while the node is down.
    pub fn cut_power(&self) {
        self.content.cut_power();
    }

    /// Call this when the node's process has ended. It has stopped within its write, and can write
    /// no more.
    pub fn kill_process(&self) {
        self.content.kill_process();
        // The old process may still have the lock. It has none if it ended before it took one.
        let _ = fs::remove_file(self.data_dir.join(LOCK));
    }

    /// Drops the newest synced `entries` of a shard, while the node is down. No cluster survives
    /// this on a majority.
    pub fn lose_synced_entries(&self, shard: ShardId, entries: usize) {
        self.content.lose_synced_entries(shard, entries);
    }

    /// Keeps a copy of the log and the rows, as a snapshot of the volume does.
    pub fn back_up(&self) {
        self.content.back_up();
    }

    /// Goes back to that copy, while the node is down. A second call undoes that.
    pub fn swap_with_backup(&self) {
        self.content.swap_with_backup();
    }

    /// The rows of a shard as the node has applied them, while its replica is open.
    #[must_use]
    pub fn rows(&self, shard: ShardId) -> Option<Arc<dyn RowSource>> {
        Some(self.open_rows.lock().get(&shard)?.upgrade()?)
    }

    /// The indexes of a shard's entries in the log, while the node runs and has some.
    #[must_use]
    pub fn log_indexes(&self, shard: ShardId) -> Option<Range<u64>> {
        self.content.log_indexes(shard)
    }

    /// Whether a thief of the disk finds these bytes in the log or in the rows.
    #[must_use]
    pub fn contains(&self, wanted: &[u8]) -> bool {
        self.content.contains(wanted)
    }

    /// Makes the next write of the log panic, as a bug would.
    pub fn panic_on_next_write(&self) {
        self.content.panic_on_next_write();
    }

    fn fault(&self) -> Option<DiskFault> {
        *self.fault.lock()
    }

    fn fsync_duration(&self) -> Duration {
        let usual = Duration::from_micros(random_u64() % MAX_FSYNC_US);
        match self.fault() {
            Some(DiskFault::Slow(extra)) => usual + extra,
            _ => usual,
        }
    }

    pub(crate) fn volume(self) -> Volume {
        Volume::from_fn(move || match self.fault() {
            Some(DiskFault::NearlyFull) => (0, TOTAL_BYTES),
            _ => (TOTAL_BYTES, TOTAL_BYTES),
        })
    }

    pub(crate) fn open_log(&self) -> io::Result<Arc<dyn LogEngine>> {
        // A start checks that the folder of the log is not empty.
        fs::create_dir_all(self.data_dir.join(LOG).join("in-memory"))?;
        let disk = self.clone();
        Ok(Arc::new(SimulatedLog::open(Arc::clone(&self.content), move || disk.fsync_duration())))
    }

    pub(crate) fn open_rows(&self, shard: ShardId) -> Result<Arc<dyn RowEngine>, StoreFailure> {
        // A start opens the shards that have a folder.
        let created = fs::create_dir_all(shard_dir(&self.data_dir, shard));
        created.map_err(|error| StoreFailure::new(error.to_string()))?;

        let disk = self.clone();
        let rows = Arc::new(FailingRows {
            inner: MemoryRows::open(RowsFile::new(Arc::clone(&self.content), shard))?,
            is_failing: Box::new(move || disk.fault() == Some(DiskFault::FailingRows)),
        });
        self.open_rows.lock().insert(shard, Arc::downgrade(&rows));
        Ok(rows)
    }
}
