//! Tests of scans over deleted rows: their results are right, and they pass a tombstone once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::{Key, RowSource as _, Rows, ScanRange};

use super::tables::{ROWS, family};
use super::tests::TestStore;
use super::{Position, RocksRows, RowEngine as _};

/// Numbers below 256 are in the dense range. Of the others, each odd one is the lowest key after
/// its predecessor.
fn key(number: u32) -> Key {
    match u8::try_from(number) {
        Ok(byte) => vec![0x10, byte].into(),
        Err(_) => {
            let suffix: &[u8] = if number % 2 == 1 { &[0] } else { &[] };
            [&[0x20], &(number / 2).to_be_bytes()[..], suffix].concat().into()
        }
    }
}

fn change(rows: &RocksRows, numbers: impl IntoIterator<Item = u32>, is_put: bool) {
    let mut changes = Rows::default();
    for number in numbers {
        match is_put {
            true => changes.put(key(number), Bytes::copy_from_slice(&number.to_be_bytes())),
            false => changes.delete(key(number)),
        }
    }
    rows.commit(Some(changes), &[], &Position::default()).expect("committed");
}

fn scan(rows: &RocksRows, (from, to): (u32, u32), is_descending: bool, limit: usize) -> Vec<u32> {
    let mut found = Vec::new();
    let range = ScanRange { from: &key(from), to: &key(to), is_descending };
    rows.scan_range(range, &mut |_, value| {
        found.push(u32::from_be_bytes(value.try_into().expect("a number")));
        found.len() < limit
    })
    .expect("read");
    found
}

#[test]
fn scans_return_the_rows_of_a_model() {
    for seed in 0..4 {
        let (store, mut model) = (TestStore::new(), BTreeSet::new());
        let mut rng = StdRng::seed_from_u64(seed);
        for step in 0..3_000 {
            let from = rng.random_range(0..600);
            let to = from + rng.random_range(0..200);
            match rng.random_range(0..20) {
                0 => drop(store.rows.flusher.start().expect("flushed")),
                1..=2 => {
                    change(&store.rows, from..to, false);
                    model.retain(|number| !(from..to).contains(number));
                }
                3..=8 => {
                    let numbers = (from..=to).step_by(rng.random_range(1..400));
                    change(&store.rows, numbers.clone(), true);
                    model.extend(numbers);
                }
                _ => {
                    let (is_descending, limit) = (rng.random(), 1 << rng.random_range(0..8));
                    let mut expected: Vec<u32> = model.range(from..to).copied().collect();
                    if is_descending {
                        expected.reverse();
                    }
                    expected.truncate(limit);
                    let found = scan(&store.rows, (from, to), is_descending, limit);
                    assert_eq!(found, expected, "seed {seed}, step {step}");
                }
            }
        }
    }
}

#[test]
fn second_scan_passes_no_tombstones() {
    // The rows that remain among 3,000 tombstones, and how many of them a scan wants.
    let table: [(&[u32], usize); 5] =
        [(&[], 1), (&[2_999], 1), (&[0], 2), (&[0, 1_500, 2_999], 9), (&[1_500], 1)];
    let (store, mut from) = (TestStore::new(), 0);
    for (remaining, limit) in table {
        // Nothing is flushed; the rows; their tombstones too; and the remaining rows.
        for flushes in 0..=3 {
            for is_descending in [false, true] {
                from += 10_000;
                let all: Vec<u32> = (0..3_000).collect();
                let steps = [(&*all, true), (&*all, false), (remaining, true)];
                for (step, (numbers, is_put)) in steps.into_iter().enumerate() {
                    change(&store.rows, numbers.iter().map(|number| from + number), is_put);
                    if step < flushes {
                        store.rows.flusher.flush().expect("flushed");
                    }
                }
                let cost = |limit| {
                    let before = store.rows.scanned_rows();
                    scan(&store.rows, (from, from + 3_000), is_descending, limit);
                    store.rows.scanned_rows() - before
                };
                let case = format!("{remaining:?}, {flushes} flushes, descending: {is_descending}");
                cost(limit);
                assert!(cost(limit) < 30, "{case}");
                cost(usize::MAX);
                change(&store.rows, [from + 1_000], true);
                assert!(cost(usize::MAX) < 30, "after a put: {case}");
                store.rows.forget_gaps();
                assert!(cost(usize::MAX) > 2_900, "tombstones are counted: {case}");
                store.rows.flusher.flush().expect("flushed");
            }
        }
    }
}

#[test]
fn gaps_of_a_replaced_database_are_forgotten() {
    let (source, target) = (TestStore::new(), TestStore::new());
    change(&source.rows, [1_500], true);
    change(&target.rows, 1_000..2_000, false);
    assert_eq!(scan(&target.rows, (1_000, 2_000), false, 9), [0_u32; 0]);
    target.rows.install(&source.rows.checkpoint().expect("flushed").1).expect("installed");
    assert_eq!(scan(&target.rows, (1_000, 2_000), false, 9), [1_500]);
}

#[test]
fn deleted_rows_leave_the_disk_without_further_writes() {
    let store = TestStore::new();
    for is_put in [true, false] {
        change(&store.rows, 1_000..11_000, is_put);
        store.rows.checkpoint().expect("flushed");
    }
    let db = store.rows.db();
    let rows = family(&db, ROWS).expect("a family");
    let deadline = Instant::now() + Duration::from_secs(120);
    while db.property_int_value_cf(rows, "rocksdb.live-sst-files-size") != Ok(Some(0)) {
        assert!(Instant::now() < deadline, "the table files are not compacted");
        std::thread::sleep(Duration::from_millis(20));
    }
}
