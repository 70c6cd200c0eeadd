//! A row store in memory, for simulations. Flushed rows survive a simulated power failure; later
//! changes are applied again from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use tercet_machine::{
    BodyRef, Key, Layout, LogIndex, MemoryStore, RowSource, RowVisitor, Rows, ScanRange,
    StoreFailure,
};

use super::engine::{Position, RowEngine};
use super::snapshot::{SnapshotData, SnapshotWriter};
use crate::log::RowsFile;

/// The only file of a snapshot.
const IMAGE_FILE: &str = "image";

#[derive(Debug, Default)]
struct StoreAtPosition {
    store: MemoryStore,
    position: Position,
}

/// A [`MemoryStore`] with a position.
#[derive(Debug, Default)]
pub(crate) struct MemoryRows {
    inner: RwLock<StoreAtPosition>,
    /// The simulated file to which the rows are flushed. With `None`, a flush does nothing.
    file: Option<RowsFile>,
    damage: RwLock<Option<String>>,
    refuses_snapshots: AtomicBool,
}

/// The whole store in the form in which it is flushed, and sent as a snapshot.
struct RowsImage {
    position: Position,
    rows: Vec<(Key, Bytes)>,
    bodies: Vec<(BodyRef, Bytes)>,
}

tercet_machine::layout!(struct RowsImage { position, rows, bodies });

impl RowsImage {
    fn load(image: &Bytes) -> Result<StoreAtPosition, StoreFailure> {
        let Self { position, rows, bodies } = Self::from_bytes(image).map_err(|error| {
            StoreFailure::new(format!("the flushed rows do not decode: {error}"))
        })?;
        let mut store = MemoryStore::default();
        store.replace(rows.into_iter().collect(), bodies.into_iter().collect());
        Ok(StoreAtPosition { store, position })
    }
}

impl MemoryRows {
    /// The rows that were last flushed to `file`.
    pub(crate) fn open(file: RowsFile) -> Result<Self, StoreFailure> {
        let inner = match file.read() {
            Some(image) => RowsImage::load(&image)?,
            None => StoreAtPosition::default(),
        };
        Ok(Self { inner: RwLock::new(inner), file: Some(file), ..Self::default() })
    }

    /// Damages the rows. No snapshot can repair them before [`Self::allow_repair`].
    pub(crate) fn set_damage(&self, damage: &str) {
        *self.damage.write() = Some(damage.to_owned());
        self.refuses_snapshots.store(true, Ordering::Relaxed);
    }

    pub(crate) fn allow_repair(&self) {
        self.refuses_snapshots.store(false, Ordering::Relaxed);
    }

    /// Writes an encoded [`RowsImage`] as soon as the log has synced entry `after`. If `after` is
    /// `None`, it is written at once.
    fn flush(&self, image: Bytes, after: Option<u64>) -> Result<(), StoreFailure> {
        let Some(file) = &self.file else { return Ok(()) };
        file.write(image, after).map_err(|error| StoreFailure::new(error.to_string()))
    }
}

impl RowSource for MemoryRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.inner.read().store.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.inner.read().store.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.inner.read().store.body(body)
    }
}

/// Bodies are in memory with the rows. They are never damaged, and never in the log.
impl RowEngine for MemoryRows {
    fn commit(
        &self,
        rows: Option<Rows>,
        _: &[(LogIndex, Bytes)],
        position: &Position,
    ) -> Result<(), StoreFailure> {
        let mut inner = self.inner.write();
        if let Some(rows) = rows {
            inner.store.commit(&rows);
        }
        inner.position = position.clone();
        Ok(())
    }

    fn position(&self) -> Result<Position, StoreFailure> {
        Ok(self.inner.read().position.clone())
    }

    fn relocate_bodies(&self, _upto: u64) -> Result<(), StoreFailure> {
        Ok(())
    }

    fn damage(&self) -> Option<String> {
        self.damage.read().clone()
    }

    fn quarantine(&self) -> Vec<(BodyRef, String)> {
        Vec::new()
    }

    fn repair(&self, _: BodyRef, _: &Bytes) -> Result<bool, StoreFailure> {
        Ok(true)
    }

    fn scrub_entries(&self, _: &BTreeSet<u64>) -> Result<(), StoreFailure> {
        Ok(())
    }

    fn checkpoint(&self) -> Result<(Position, SnapshotData), StoreFailure> {
        if let Some(damage) = self.damage() {
            return Err(StoreFailure::new(damage));
        }

        let inner = self.inner.read();
        let StoreAtPosition { store, position } = &*inner;
        let rows = store.rows().map(|(key, value)| (key.clone(), value.clone()));
        let bodies = store.bodies().map(|(body, bytes)| (body, bytes.clone()));
        let image = RowsImage {
            position: position.clone(),
            rows: rows.collect(),
            bodies: bodies.collect(),
        }
        .to_bytes();

        self.flush(image.clone(), position.applied.map(|id| id.index))?;
        let files = BTreeMap::from([(IMAGE_FILE.to_owned(), image)]);
        Ok((position.clone(), SnapshotData::of_memory(files)))
    }

    fn install(&self, data: &SnapshotData) -> Result<(), StoreFailure> {
        let image = data
            .read(IMAGE_FILE, 0, usize::MAX)
            .map_err(|error| StoreFailure::new(error.to_string()))?;
        let installed = RowsImage::load(&image)?;

        let mut inner = self.inner.write();
        self.flush(image, None)?;
        *inner = installed;
        *self.damage.write() = None;
        Ok(())
    }

    fn clear(&self) -> Result<(), StoreFailure> {
        let mut inner = self.inner.write();
        self.flush(Bytes::new(), None)?;
        *inner = StoreAtPosition::default();
        Ok(())
    }

    fn receive(&self) -> Result<SnapshotWriter, StoreFailure> {
        if self.refuses_snapshots.load(Ordering::Relaxed) {
            return Err(StoreFailure::new("the simulated disk takes no snapshot".to_owned()));
        }
        Ok(SnapshotWriter::in_memory())
    }

    fn read_snapshot(
        &self,
        on_snapshot_taken: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn RowSource) -> Result<(), StoreFailure>,
    ) -> Result<(), StoreFailure> {
        let rows = self.inner.read().store.clone();
        on_snapshot_taken();
        read(&rows)
    }
}
