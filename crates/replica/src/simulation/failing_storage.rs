//! A row store for simulations that fails on demand. Without an injected fault it passes
//! every call to the in-memory implementation.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{BodyRef, LogIndex, RowSource, RowVisitor, Rows, ScanRange, StoreFailure};

use crate::state::{MemoryRows, Position, RowEngine, SnapshotData, SnapshotWriter};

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
            return Err(StoreFailure::new("the simulated write failed".to_owned()));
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
            return Err(StoreFailure::new("the simulated installation failed".to_owned()));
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
