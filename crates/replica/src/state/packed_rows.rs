//! Packs neighbouring rows of RocksDB into shared records.
//!
//! A record is one key-value pair of RocksDB. The rows of messages are numbered consecutively, as
//! are their bodies, and neighbours are written and deleted at about the same time. The cost of a
//! record in RocksDB is mostly constant, so up to 16 rows, or 64 entries of bodies, share one:
//!
//! ```text
//!  record key      the rows' key, with the last four or six bits set to 0
//!  record value    { last byte of the key u8 | length u32 | value } …
//! ```
//! Only rows in the state machine's [`DenseKeyRange`] are packed. Large values that can change get
//! a record of their own. Otherwise they would be written again with each change of a neighbour.

use bytes::Bytes;
use parking_lot::MutexGuard;
use rocksdb::{ColumnFamily, DB, DBRawIterator, ReadOptions, Snapshot, WriteBatch};
use tercet_machine::{DenseKeyRange, StoreFailure, Writer};

use super::flush::WriteState;
use super::tables::{BODY_INDEX, BODY_LINKS, PACKED_ROWS, ROWS, failed, family};

/// Rows that can share a record.
const ROWS_PER_RECORD: usize = 16;
/// The same for the entries of bodies, which are small.
const BODIES_PER_RECORD: usize = 64;
/// Bytes before each value in a record.
const VALUE_HEADER_BYTES: usize = 1 + 4;
/// Larger values get a record of their own, if they can change.
const MAX_PACKED_VALUE_BYTES: usize = 128;

/// A key and its value.
pub(super) type StoredRow = (Box<[u8]>, Box<[u8]>);

/// A change of a row in RocksDB.
pub(super) struct StoredChange<K, V> {
    pub key: K,
    /// The new value, or `None` if the row is deleted.
    pub value: Option<V>,
    /// Whether RocksDB may have an older version of the row.
    pub has_older: bool,
}

/// A view of rows that are stored partly in shared records, and partly in records of their own.
#[derive(Clone, Copy)]
pub(super) struct PackedRows<'db, const SLOTS: usize = ROWS_PER_RECORD> {
    db: &'db DB,
    /// The column family with the shared records.
    packed: &'db ColumnFamily,
    /// The column family with one record for each row. `None` if all rows are packed.
    unpacked: Option<&'db ColumnFamily>,
    /// Length of the keys in `packed`.
    key_bytes: usize,
    /// Larger values are in `unpacked`.
    max_packed_value_bytes: usize,
    /// If set, rows are read as they were at this snapshot.
    snapshot: Option<&'db Snapshot<'db>>,
}

impl<'db> PackedRows<'db> {
    /// The rows of a state machine with this dense key range.
    pub(super) fn of_rows(db: &'db DB, dense: Option<DenseKeyRange>) -> Result<Self, StoreFailure> {
        let is_append_only = dense.is_some_and(|dense| dense.is_append_only);
        Ok(Self {
            db,
            packed: family(db, PACKED_ROWS)?,
            unpacked: Some(family(db, ROWS)?),
            key_bytes: dense.map_or(0, |dense| dense.key_bytes),
            max_packed_value_bytes: if is_append_only {
                usize::MAX
            } else {
                MAX_PACKED_VALUE_BYTES
            },
            snapshot: None,
        })
    }
}

impl<'db> PackedRows<'db, BODIES_PER_RECORD> {
    /// The index of bodies in the log.
    pub(super) fn of_body_index(db: &'db DB) -> Result<Self, StoreFailure> {
        Self::by_body(db, BODY_INDEX)
    }

    /// The links of bodies that share their bytes.
    pub(super) fn of_body_links(db: &'db DB) -> Result<Self, StoreFailure> {
        Self::by_body(db, BODY_LINKS)
    }

    fn by_body(db: &'db DB, name: &str) -> Result<Self, StoreFailure> {
        Ok(Self {
            db,
            packed: family(db, name)?,
            unpacked: None,
            key_bytes: size_of::<u64>(),
            max_packed_value_bytes: usize::MAX,
            snapshot: None,
        })
    }
}

impl<'db, const SLOTS: usize> PackedRows<'db, SLOTS> {
    /// The same rows at a snapshot of the database.
    pub(super) fn at(self, snapshot: &'db Snapshot<'db>) -> Self {
        Self { snapshot: Some(snapshot), ..self }
    }

    fn read_options(&self) -> ReadOptions {
        let mut options = super::tables::read_options();
        if let Some(snapshot) = self.snapshot {
            options.set_snapshot(snapshot);
        }
        options
    }

    /// The column family for values that are too large to be packed. Returns `None` if values of
    /// any size are packed.
    fn large_values(&self) -> Option<&'db ColumnFamily> {
        if self.max_packed_value_bytes == usize::MAX { None } else { self.unpacked }
    }

    /// The value under a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.get_many(std::iter::once(key))?.pop().flatten())
    }

    /// As [`Self::get`], for many keys. Consecutive keys of one record are read together.
    pub(super) fn get_many<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        self.decode_many(keys, |value| Ok(Bytes::copy_from_slice(value)))
    }

    /// As [`Self::get_many`], but passes each value to `decode` instead of copying it.
    pub(super) fn decode_many<K: AsRef<[u8]>, T>(
        &self,
        keys: impl Iterator<Item = K>,
        decode: impl Fn(&[u8]) -> Result<T, StoreFailure>,
    ) -> Result<Vec<Option<T>>, StoreFailure> {
        let options = self.read_options();
        let mut results = Vec::with_capacity(keys.size_hint().0);
        let mut keys = keys.peekable();

        while let Some(record_key) = keys.peek().map(|key| Self::record_key_of(key.as_ref())) {
            let record =
                self.db.get_pinned_cf_opt(self.packed, &record_key, &options).map_err(failed)?;
            let values = Self::slots_of(record.as_deref().unwrap_or_default())?;

            while let Some(key) = keys.next_if(|key| Self::is_in_record(&record_key, key.as_ref()))
            {
                let result = match (values[Self::slot_of(key.as_ref())], self.unpacked) {
                    (Some(value), _) => Some(decode(value)),
                    // A large value, or a key outside the dense range.
                    (None, Some(unpacked)) => {
                        let value =
                            self.db.get_pinned_cf_opt(unpacked, key, &options).map_err(failed)?;
                        value.as_deref().map(&decode)
                    }
                    (None, None) => None,
                };
                results.push(result.transpose()?);
            }
        }
        Ok(results)
    }

    /// Adds changes to a batch. They are sorted by key, and all keys have the same length. The
    /// write lock is needed, because a change is a read-modify-write of a whole record.
    pub(super) fn change<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        _write_lock: &MutexGuard<'_, WriteState>,
        batch: &mut WriteBatch,
        changes: impl Iterator<Item = StoredChange<K, V>>,
    ) -> Result<(), StoreFailure> {
        let mut changes = changes.peekable();
        while let Some(key) = changes.peek().map(|change| Self::record_key_of(change.key.as_ref()))
        {
            let mut rows: [Option<StoredChange<K, V>>; SLOTS] = std::array::from_fn(|_| None);
            while let Some(change) =
                changes.next_if(|change| Self::is_in_record(&key, change.key.as_ref()))
            {
                let slot = Self::slot_of(change.key.as_ref());
                rows[slot] = Some(change);
            }
            self.change_record(batch, &key, &rows)?;
        }
        Ok(())
    }

    fn change_record<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        batch: &mut WriteBatch,
        record_key: &[u8],
        changes: &[Option<StoredChange<K, V>>; SLOTS],
    ) -> Result<(), StoreFailure> {
        // Most records are written once with new rows only, and need not be read.
        let is_new = changes.iter().all(|row| row.as_ref().is_some_and(|change| !change.has_older));
        let old_record = if is_new {
            None
        } else {
            self.db.get_pinned_cf(self.packed, record_key).map_err(failed)?
        };

        let mut values = Self::slots_of(old_record.as_deref().unwrap_or_default())?;
        for (value, change) in values.iter_mut().zip(changes) {
            let Some(StoredChange { key, value: new_value, has_older }) = change else { continue };
            let was_packed = value.is_some();
            *value = new_value.as_ref().map(AsRef::as_ref);

            // A value that has grown or shrunk moves between the two column families.
            let Some(large_values) = self.large_values() else { continue };
            if let Some(large) = value.take_if(|bytes| bytes.len() > self.max_packed_value_bytes) {
                batch.put_cf(large_values, key, large);
            } else if *has_older && !was_packed {
                batch.delete_cf(large_values, key);
            }
        }

        let base_byte = record_key.last().copied().unwrap_or_default();
        let bytes = values.iter().flatten().map(|value| VALUE_HEADER_BYTES + value.len()).sum();
        let mut record = Writer::with_capacity(bytes);
        for (slot, value) in (0..).zip(values) {
            if let Some(value) = value {
                record.u8(base_byte | slot);
                record.bytes(value);
            }
        }

        match record.as_slice() {
            [] if old_record.is_some() => batch.delete_cf(self.packed, record_key),
            [] => {}
            record => batch.put_cf(self.packed, record_key, record),
        }
        Ok(())
    }

    /// All rows in ascending order. The scan does not fill the block cache.
    pub(super) fn scan_all(self) -> impl Iterator<Item = Result<StoredRow, StoreFailure>> {
        let is_descending = false;
        let is_one_time = true;
        self.scan(None, is_descending, is_one_time)
    }

    /// The rows with `from <= key < to`, or all rows, in ascending or descending order. Changes
    /// that a flush writes meanwhile may be missing. With `is_one_time` the scan does not fill the
    /// block cache, so that it evicts nothing that other reads need.
    pub(super) fn scan(
        self,
        range: Option<(&[u8], &[u8])>,
        is_descending: bool,
        is_one_time: bool,
    ) -> impl Iterator<Item = Result<StoredRow, StoreFailure>> + use<'db, SLOTS> {
        let unpacked = self.unpacked.map(|family| {
            let options = self.scan_options(range, is_one_time, <[u8]>::to_vec);
            read_lazily(self.db.raw_iterator_cf_opt(family, options), is_descending)
        });
        let unpacked = unpacked.into_iter().flatten();

        let options = self.scan_options(range, is_one_time, |from| self.first_record_key(from));
        let records = read_lazily(self.db.raw_iterator_cf_opt(self.packed, options), is_descending);
        let packed = records.flat_map(move |record| unpack(record, is_descending));

        // The first and the last record may have rows outside the range.
        let range = range.map(|(from, to)| from.to_vec()..to.to_vec());
        let packed = packed.filter(move |row| match (row, &range) {
            (Ok((key, _)), Some(range)) => *range.start <= **key && **key < *range.end,
            _ => true,
        });

        merge_families(unpacked, packed, is_descending)
    }

    /// The options for a scan of `range`. `lower_bound` turns its start into a key of the column
    /// family.
    fn scan_options(
        &self,
        range: Option<(&[u8], &[u8])>,
        is_one_time: bool,
        lower_bound: impl FnOnce(&[u8]) -> Vec<u8>,
    ) -> ReadOptions {
        let mut options = self.read_options();
        options.fill_cache(!is_one_time);

        if let Some((from, to)) = range {
            crate::memory_only::record_scan(from, to);
            options.set_iterate_lower_bound(lower_bound(from));
            options.set_iterate_upper_bound(to);
        }
        options
    }

    /// A lower bound for the keys of the records that have rows from `from` on.
    fn first_record_key(&self, from: &[u8]) -> Vec<u8> {
        match from.get(..self.key_bytes) {
            Some(key) => Self::record_key_of(key),
            None => from.to_vec(),
        }
    }

    /// The position of a row in its record.
    fn slot_of(key: &[u8]) -> usize {
        usize::from(key.last().copied().unwrap_or_default()) % SLOTS
    }

    /// The last byte of a record's key, from that of one of its rows.
    const fn first_in_record(last_byte: u8) -> u8 {
        last_byte & (u8::MAX << SLOTS.ilog2())
    }

    /// The key of the record that contains the row with `key`.
    fn record_key_of(key: &[u8]) -> Vec<u8> {
        let mut record_key = key.to_vec();
        if let Some(last) = record_key.last_mut() {
            *last = Self::first_in_record(*last);
        }
        record_key
    }

    fn is_in_record(record_key: &[u8], key: &[u8]) -> bool {
        let expected =
            key.split_last().map(|(last, prefix)| (Self::first_in_record(*last), prefix));
        record_key.split_last().map(|(last, prefix)| (*last, prefix)) == expected
    }

    /// The value in each slot of a record.
    fn slots_of(record: &[u8]) -> Result<[Option<&[u8]>; SLOTS], StoreFailure> {
        let mut values = [None; SLOTS];
        visit_record(record, |last_byte, value| values[Self::slot_of(&[last_byte])] = Some(value))?;
        Ok(values)
    }
}

/// Merges the sorted rows of the two column families.
fn merge_families(
    unpacked: impl Iterator<Item = Result<StoredRow, StoreFailure>>,
    packed: impl Iterator<Item = Result<StoredRow, StoreFailure>>,
    is_descending: bool,
) -> impl Iterator<Item = Result<StoredRow, StoreFailure>> {
    let mut unpacked = unpacked.peekable();
    let mut packed = packed.peekable();

    std::iter::from_fn(move || {
        let is_unpacked_next = match (unpacked.peek(), packed.peek()) {
            // The row is in both column families, because a flush is moving it. Either version
            // will do: the caller uses the value in the frozen memtable instead.
            (Some(Ok((key, _))), Some(Ok((other, _)))) if key == other => {
                unpacked.next();
                false
            }
            (Some(Ok((key, _))), Some(Ok((other, _)))) => (key < other) != is_descending,
            // An error is returned first, because rows may be missing from there on.
            (Some(Ok(_)), Some(Err(_))) | (None, _) => false,
            (Some(_), _) => true,
        };
        if is_unpacked_next { unpacked.next() } else { packed.next() }
    })
}

/// The records of an iterator. It moves only when a record is asked for. The iterator of the
/// bindings is one record ahead, and so passes the tombstones after the last record that is used.
fn read_lazily(
    mut records: DBRawIterator<'_>,
    is_descending: bool,
) -> impl Iterator<Item = Result<StoredRow, StoreFailure>> {
    let mut has_begun = false;
    std::iter::from_fn(move || {
        match (std::mem::replace(&mut has_begun, true), is_descending) {
            (false, false) => records.seek_to_first(),
            (false, true) => records.seek_to_last(),
            (true, _) if !records.valid() => return None,
            (true, false) => records.next(),
            (true, true) => records.prev(),
        }

        match records.item() {
            Some((key, value)) => Some(Ok((key.into(), value.into()))),
            None => records.status().err().map(|error| Err(failed(error))),
        }
    })
}

/// Visits the rows of a record: the last byte of the key, and the value.
fn visit_record<'a>(
    mut record: &'a [u8],
    mut visit: impl FnMut(u8, &'a [u8]),
) -> Result<(), StoreFailure> {
    while !record.is_empty() {
        let (last_byte, value) = take_row(&mut record)
            .ok_or_else(|| StoreFailure::new("a record of packed rows is too short".to_owned()))?;
        visit(last_byte, value);
    }
    Ok(())
}

/// Splits the first row off a record. Returns the last byte of its key, and its value.
fn take_row<'a>(record: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let ([last_byte, length @ ..], rest) = record.split_first_chunk::<VALUE_HEADER_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    let (value, rest) = rest.split_at_checked(length)?;

    *record = rest;
    Some((*last_byte, value))
}

/// The rows of a record with their whole keys.
fn unpack(
    record: Result<StoredRow, StoreFailure>,
    is_descending: bool,
) -> Vec<Result<StoredRow, StoreFailure>> {
    let (record_key, record) = match record {
        Ok(record) => record,
        Err(failure) => return vec![Err(failure)],
    };

    let mut rows = Vec::with_capacity(ROWS_PER_RECORD);
    let visited = visit_record(&record, |last_byte, value| {
        let mut key = record_key.clone();
        if let Some(last) = key.last_mut() {
            *last = last_byte;
        }
        rows.push(Ok((key, Box::from(value))));
    });
    if let Err(failure) = visited {
        return vec![Err(failure)];
    }

    if is_descending {
        rows.reverse();
    }
    rows
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use rocksdb::IteratorMode;
    use tempfile::TempDir;

    use super::*;
    use crate::state::tables::{RocksBudget, no_wal, open_db};

    const DENSE: DenseKeyRange =
        DenseKeyRange { first_byte: 0x20, key_bytes: 1, is_append_only: false };

    fn open() -> (TempDir, DB) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let db = open_db(dir.path(), &RocksBudget::default(), None).expect("created");
        (dir, db)
    }

    /// Changes rows with keys of one byte. Rows with a value are new.
    fn change(db: &DB, changes: impl IntoIterator<Item = (u8, Option<u8>)>) {
        let mut batch = WriteBatch::default();
        let change = |(key, value): (u8, Option<u8>)| StoredChange {
            key: [key],
            value: value.map(|value| [value]),
            has_older: value.is_none(),
        };
        let rows = PackedRows::of_rows(db, Some(DENSE)).expect("families");
        rows.change(
            &Mutex::new(WriteState::default()).lock(),
            &mut batch,
            changes.into_iter().map(change),
        )
        .expect("read");
        db.write_opt(batch, &no_wal()).expect("written");
    }

    fn rows(db: &DB) -> Vec<(u8, u8)> {
        let rows = PackedRows::of_rows(db, Some(DENSE)).expect("families").scan_all();
        rows.map(|row| row.map(|(key, value)| (key[0], value[0])).expect("read")).collect()
    }

    fn records(db: &DB, name: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let records = db.iterator_cf(family(db, name).expect("a family"), IteratorMode::Start);
        records
            .map(|record| {
                record.map(|(key, value)| (key.into_vec(), value.into_vec())).expect("read")
            })
            .collect()
    }

    #[test]
    fn records_have_golden_bytes() {
        let (_dir, db) = open();
        change(&db, [(0x21, Some(7)), (0x2f, Some(8)), (0xff, Some(9))]);
        let expected = [
            (vec![0x20], vec![0x21, 0, 0, 0, 1, 7, 0x2f, 0, 0, 0, 1, 8]),
            (vec![0xf0], vec![0xff, 0, 0, 0, 1, 9]),
        ];
        assert_eq!(records(&db, PACKED_ROWS), expected);
    }

    #[test]
    fn rows_of_one_record_change_independently() {
        let (_dir, db) = open();
        change(&db, (20..100).map(|key| (key, Some(key))));
        assert_eq!(records(&db, PACKED_ROWS).len(), 6);
        // Parts of records, whole records, and a row that never existed.
        let is_deleted = |key: &u8| (25..70).contains(key) && *key != 40;
        change(&db, (25..70).filter(is_deleted).chain([200]).map(|key| (key, None)));
        let expected: Vec<_> =
            (20..100).filter(|key| !is_deleted(key)).map(|key| (key, key)).collect();
        assert_eq!(rows(&db), expected);
        change(&db, (20..100).map(|key| (key, None)));
        assert_eq!(records(&db, PACKED_ROWS), []);
    }

    #[test]
    fn large_values_are_packed_only_if_they_never_change() {
        let (_dir, db) = open();
        for (is_append_only, packed) in [(false, 0), (true, 2)] {
            let dense = DenseKeyRange { is_append_only, ..DENSE };
            let rows = PackedRows::of_rows(&db, Some(dense)).expect("families");
            let large = vec![7; MAX_PACKED_VALUE_BYTES + 1];
            let mut batch = WriteBatch::default();
            let changes = [0x20, 0x3f].map(|key| StoredChange {
                key: [key],
                value: Some(&large),
                has_older: false,
            });
            rows.change(&Mutex::new(WriteState::default()).lock(), &mut batch, changes.into_iter())
                .expect("read");
            db.write_opt(batch, &no_wal()).expect("written");
            assert_eq!(records(&db, PACKED_ROWS).len(), packed, "{is_append_only}");
            assert_eq!(rows.get(&[0x3f]).expect("read"), Some(Bytes::from(large)));
        }
    }

    #[test]
    fn truncated_record_is_damage() {
        let (_dir, db) = open();
        let packed = family(&db, PACKED_ROWS).expect("a family");
        db.put_cf_opt(packed, [0x20], [0x21, 0, 0, 0, 9, 7], &no_wal()).expect("written");
        let rows = PackedRows::of_rows(&db, Some(DENSE)).expect("families");
        assert!(rows.get(&[0x21]).is_err());
        assert!(rows.scan_all().next().is_some_and(|row| row.is_err()));
    }
}
