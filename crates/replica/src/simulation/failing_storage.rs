//! A log and a row store for simulations that fail on demand. Without an injected fault they pass
//! every call to the in-memory implementation.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tercet_machine::{
    BodyRef, LogIndex, RowSource, RowVisitor, Rows, ScanRange, ShardId, StoreFailure,
};

use crate::log::{BodyLocation, LogEngine, LogJob, MemoryLog, ReadBuffer, ShardLogState};
use crate::state::{MemoryRows, Position, RowEngine, SnapshotData, SnapshotWriter};

/// A log that fails all writes while `is_failing` is set.
pub(super) struct FailingLog {
    pub inner: MemoryLog,
    pub is_failing: Arc<AtomicBool>,
    /// If this is set, the next write panics and clears it.
    pub panics_on_write: Arc<AtomicBool>,
}

impl LogEngine for FailingLog {
    fn submit(&self, job: LogJob) {
        assert!(!self.panics_on_write.swap(false, Ordering::Relaxed), "injected panic");
        if !self.is_failing.load(Ordering::Relaxed) {
            self.inner.submit(job);
        } else if let Some(done) = job.done {
            done(Err(io::Error::other("the simulated fsync failed")));
        }
    }

    fn read(&self, shard: ShardId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        self.inner.read(shard, from, to, max_bytes)
    }

    fn read_slice(
        &self,
        shard: ShardId,
        location: &BodyLocation,
        buffer: &ReadBuffer,
    ) -> io::Result<Option<Bytes>> {
        self.inner.read_slice(shard, location, buffer)
    }

    fn start(&self, shard: ShardId) -> io::Result<ShardLogState> {
        self.inner.start(shard)
    }

    fn is_blank(&self) -> bool {
        self.inner.is_blank()
    }

    fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64> {
        self.inner.first_within(shard, bytes)
    }
}

/// A row store that fails each commit and installation for which `is_failing` returns true.
pub(crate) struct FailingRows {
    pub inner: MemoryRows,
    pub is_failing: Box<dyn Fn() -> bool + Send + Sync>,
}

impl RowSource for FailingRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.inner.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.inner.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.inner.body(body)
    }
}

impl RowEngine for FailingRows {
    fn commit(
        &self,
        rows: Option<Rows>,
        entries: &[(LogIndex, Bytes)],
        position: &Position,
    ) -> Result<(), StoreFailure> {
        if (self.is_failing)() {
            return Err(StoreFailure("the simulated write failed".to_owned()));
        }
        self.inner.commit(rows, entries, position)
    }

    fn relocate_bodies(&self, upto: u64) -> Result<(), StoreFailure> {
        self.inner.relocate_bodies(upto)
    }

    fn damage(&self) -> Option<String> {
        self.inner.damage()
    }

    fn quarantine(&self) -> Vec<(BodyRef, String)> {
        self.inner.quarantine()
    }

    fn repair(&self, body: BodyRef, bytes: &Bytes) -> Result<bool, StoreFailure> {
        self.inner.repair(body, bytes)
    }

    fn scrub_entries(&self, entries: &BTreeSet<u64>) -> Result<(), StoreFailure> {
        self.inner.scrub_entries(entries)
    }

    fn position(&self) -> Result<Position, StoreFailure> {
        self.inner.position()
    }

    fn checkpoint(&self) -> Result<(Position, SnapshotData), StoreFailure> {
        self.inner.checkpoint()
    }

    fn install(&self, data: &SnapshotData) -> Result<(), StoreFailure> {
        if (self.is_failing)() {
            return Err(StoreFailure("the simulated installation failed".to_owned()));
        }
        self.inner.install(data)
    }

    fn clear(&self) -> Result<(), StoreFailure> {
        self.inner.clear()
    }

    fn receive(&self) -> Result<SnapshotWriter, StoreFailure> {
        self.inner.receive()
    }

    fn read_snapshot(
        &self,
        taken: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn RowSource) -> Result<(), StoreFailure>,
    ) -> Result<(), StoreFailure> {
        self.inner.read_snapshot(taken, read)
    }
}
