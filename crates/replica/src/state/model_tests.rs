//! Compares the RocksDB store, with its memtables, to the store in memory, which serves as the
//! model. Both get the same random operations and must return the same results.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tercet_machine::{
    BodyRef, DenseKeyRange, Key, LogIndex, RowChange, RowSource, Rows, ScanRange, StoreFailure,
};

use super::memtable::{MemtableBudget, Memtables};
use super::tests::{DENSE, TestStore, id, open_rows_of};
use super::{MemoryRows, Position, RocksRows, RowEngine, visit_all};

#[derive(Clone, Debug)]
enum StoreOperation {
    /// Writes or deletes rows. New rows use `add`, existing ones `put`.
    Commit(Vec<(u8, Option<u8>)>),
    /// Stores or overwrites one body, and deletes another.
    Body {
        kept: u64,
        dropped: u64,
    },
    Relocate,
    /// Begins a flush, which runs during the next operations.
    StartFlush,
    /// Reads all rows from a row snapshot.
    ReadSnapshot,
    Checkpoint,
    Restart,
}

fn operations() -> impl Strategy<Value = StoreOperation> {
    let change = (0_u8..12, prop::option::weighted(0.6, any::<u8>()));
    prop_oneof![
        8 => prop::collection::vec(change, 1..6).prop_map(StoreOperation::Commit),
        3 => (0_u64..8, 0_u64..8).prop_map(|(kept, dropped)| StoreOperation::Body { kept, dropped }),
        1 => Just(StoreOperation::Relocate),
        2 => Just(StoreOperation::StartFlush),
        2 => Just(StoreOperation::ReadSnapshot),
        1 => Just(StoreOperation::Checkpoint),
        1 => Just(StoreOperation::Restart),
    ]
}

/// The key of row `number`. Most keys are in the dense range, and are packed into two records.
/// Every fifth key is longer, and is not packed.
fn key(number: u8) -> Key {
    let name = [0x10, 10 + number, 7];
    Key::copy_from_slice(if number % 5 == 3 { &name } else { &name[..2] })
}

/// A value of equal bytes. Some values are too large to be packed.
fn value(value: u8) -> Bytes {
    Bytes::from(vec![value; if value > 180 { 300 } else { 1 }])
}

fn changes(model: &MemoryRows, commit: &[(u8, Option<u8>)]) -> Rows {
    let mut rows = Rows::new(BTreeMap::new());
    let mut exists_in_commit: BTreeMap<u8, bool> = BTreeMap::new();
    for (number, value) in commit {
        let exists = exists_in_commit.get(number).copied();
        let exists = exists.unwrap_or_else(|| model.get(&key(*number)).expect("memory").is_some());
        match value {
            Some(value) if exists => rows.put(key(*number), self::value(*value)),
            Some(value) => rows.add(key(*number), self::value(*value)),
            None => rows.delete(key(*number)),
        }
        exists_in_commit.insert(*number, value.is_some());
    }
    rows
}

type RowList = Vec<(Vec<u8>, Vec<u8>)>;

fn scan_rows(
    rows: &dyn RowEngine,
    (from, to): (u8, u8),
    is_descending: bool,
    limit: usize,
) -> RowList {
    let mut rows_found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows_found.push((key.to_vec(), value.to_vec()));
        rows_found.len() < limit
    };
    let (from, to) = (key(from), key(to));
    let result = if is_descending {
        rows.scan_back(&from, &to, &mut visit)
    } else {
        rows.scan(&from, &to, &mut visit)
    };
    result.expect("read");
    rows_found
}

fn snapshot_rows(rows: &dyn RowEngine) -> RowList {
    let mut row_list = RowList::new();
    let mut visit = |key: &[u8], value: &[u8]| row_list.push((key.to_vec(), value.to_vec()));
    let read = &mut |rows: &dyn RowSource| visit_all(rows, &mut visit);
    rows.read_snapshot(&mut || {}, read).expect("read");
    row_list
}

fn check_equal(rows: &RocksRows, model: &MemoryRows) -> Result<(), TestCaseError> {
    let keys: Vec<Key> = (0..12).map(key).collect();
    let descending: Vec<Key> = keys.iter().rev().cloned().collect();
    for keys in [&keys, &descending] {
        prop_assert_eq!(rows.get_many(keys), model.get_many(keys));
    }
    prop_assert_eq!(rows.get(&keys[3]), model.get(&keys[3]));
    for (span, limit) in [((0, 12), usize::MAX), ((3, 9), 2), ((9, 3), 2)] {
        for is_descending in [false, true] {
            prop_assert_eq!(
                scan_rows(rows, span, is_descending, limit),
                scan_rows(model, span, is_descending, limit)
            );
        }
    }
    prop_assert_eq!(rows.position(), model.position());
    for body in 0..8 {
        prop_assert_eq!(rows.body(BodyRef(body)), model.body(BodyRef(body)), "body {}", body);
    }
    Ok(())
}

fn reopen(store: TestStore, is_append_only: bool) -> TestStore {
    let TestStore { dir, engine, rows } = store;
    drop(rows);
    let rows = open_rows_of(
        &dir.path().join("rows"),
        &engine,
        Some(DenseKeyRange { is_append_only, ..DENSE }),
    );
    TestStore { dir, engine, rows }
}

const CASES: u32 = if cfg!(feature = "slow") { 24 } else { 4 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, ..ProptestConfig::default() })]

    #[test]
    fn rocksdb_and_memory_have_the_same_rows(
        operations in prop::collection::vec(operations(), 1..30),
        is_append_only in any::<bool>(),
    ) {
        let mut store = TestStore::new();
        if is_append_only {
            store = reopen(store, is_append_only);
        }
        let (model, mut last_entry) = (MemoryRows::default(), 0);
        for (index, operation) in (1..).zip(operations) {
            let position = Position { applied: Some(id(index)), ..Position::default() };
            match operation {
                StoreOperation::Commit(commit) => {
                    for rows in [&store.rows as &dyn RowEngine, &model] {
                        // The changes depend on the rows before the commit.
                        let changes = changes(&model, &commit);
                        rows.commit(Some(changes), &[], &position).expect("committed");
                    }
                }
                StoreOperation::Body { kept, dropped } => {
                    last_entry += 1;
                    let payload = Bytes::from(vec![u8::try_from(kept).expect("few bodies"); 300]);
                    store.append(last_entry, &payload);
                    let entry = [(LogIndex(last_entry), payload.clone())];
                    let exists = model.body(BodyRef(kept)).expect("memory").is_some();
                    for rows in [&store.rows as &dyn RowEngine, &model] {
                        let mut changes = Rows::new(BTreeMap::new());
                        changes.drop_body(BodyRef(dropped));
                        if exists {
                            // An earlier entry of the same batch dropped it.
                            changes.drop_body(BodyRef(kept));
                        }
                        // Every other body is small.
                        let bytes = if kept % 2 == 0 { 200 } else { 20 };
                        changes.keep_body(BodyRef(kept), payload.slice(10..10 + bytes));
                        rows.commit(Some(changes), &entry, &position).expect("committed");
                    }
                }
                StoreOperation::Relocate => {
                    store.rows.relocate_bodies(last_entry).expect("relocated");
                }
                StoreOperation::StartFlush => drop(store.rows.flusher.start().expect("flushed")),
                StoreOperation::ReadSnapshot => {
                    prop_assert_eq!(snapshot_rows(&store.rows), snapshot_rows(&model));
                }
                StoreOperation::Checkpoint => drop(store.rows.checkpoint().expect("flushed")),
                StoreOperation::Restart => store = reopen(store, is_append_only),
            }
            check_equal(&store.rows, &model)?;
        }
        prop_assert_eq!(snapshot_rows(&store.rows), snapshot_rows(&model));
    }
}

#[test]
fn unreadable_row_ends_a_scan() {
    let memtables = Memtables::new(MemtableBudget::new(1 << 20));
    let newest = (2..9).map(|number| RowChange {
        key: key(number).into(),
        value: Some(Bytes::new()),
        is_new: true,
    });
    memtables.commit(newest, std::iter::empty(), Position::default());
    let first = || (Box::from(&key(1)[..]), Box::default());
    let stored = |_: ScanRange<'_>| {
        [Ok(first()), Err(StoreFailure::new("a block is damaged".to_owned()))].into_iter()
    };
    let mut keys_read = Vec::new();
    let (from, to) = (key(0), key(9));
    let range = ScanRange { from: &from, to: &to, is_descending: false };
    let scanned = memtables.lock().visit(range, stored, &mut |key, _| {
        keys_read.push(key[1]);
        keys_read.len() < 2
    });
    assert!(scanned.is_err(), "the error is reported even if the caller stops early");
    assert_eq!(keys_read, [key(1)[1]], "newer rows after the unreadable one are not read");
}
