//! The rows at one commit, for long scans while later commits continue.
//!
//! When the snapshot is taken, the memtable with the newest changes is frozen, so that it does not
//! change any more. A scan reads that memtable and a snapshot of RocksDB. It holds no lock that a
//! commit needs.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::Snapshot;
use tercet_machine::{BodyRef, RowSource, RowVisitor, ScanRange, StoreFailure};

use super::memtable::{Memtable, visit_merged};
use super::packed_rows::PackedRows;
use super::rocks::RocksRows;
use super::tables::{ROWS, failed, family};

/// The rows at one commit. Bodies are read in their present state, so deleted ones are missing.
pub(super) struct RowSnapshot<'a> {
    pub rows: &'a RocksRows,
    /// The changes that may not be in RocksDB. The RocksDB snapshot has either all of them or none.
    pub frozen: Option<Arc<Memtable>>,
    pub db: &'a rocksdb::DB,
    pub snapshot: &'a Snapshot<'a>,
}

impl RowSnapshot<'_> {
    fn packed_rows(&self) -> Result<PackedRows<'_>, StoreFailure> {
        Ok(PackedRows::of_rows(self.db, self.rows.store.dense)?.at(self.snapshot))
    }
}

impl RowSource for RowSnapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        if let Some(row) = self.frozen.as_ref().and_then(|frozen| frozen.row(key)) {
            return Ok(row);
        }

        if self.rows.is_dense(key) {
            return self.packed_rows()?.get(key);
        }
        let row = self.snapshot.get_cf(family(self.db, ROWS)?, key).map_err(failed)?;
        Ok(row.map(Bytes::from))
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        let ScanRange { from, to, is_descending } = range;
        if from >= to {
            return Ok(());
        }

        let is_one_time = true;
        let stored = self.packed_rows()?.scan(Some((from, to)), is_descending, is_one_time);
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.scan(&range));
        visit_merged(frozen, stored, is_descending, visit)
            .inspect_err(|failure| self.rows.store.report_damage_in(self.db.path(), None, failure))
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.body(body)
    }
}
