//! [`Rows`] behaves like a plain map, with each of its methods for reading and writing.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tercet_machine::{Key, Layout as _, Rows, TimestampMs};

type RowsModel = BTreeMap<Key, Option<Bytes>>;

#[derive(Clone, Debug)]
enum RowOperation {
    Put(Vec<u8>, u8),
    Set(Vec<u8>, u8),
    Encode(Vec<u8>, u64),
    /// Adds a row if there is none, else deletes it.
    Toggle(Vec<u8>, u8),
    Delete(Vec<u8>),
}

/// Keys made of few different byte values, so that many are equal. Some are short, and some are
/// about as long as the 16 bytes that `SortKey` compares first.
fn keys() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![prop::collection::vec(0_u8..3, 0..4), prop::collection::vec(0_u8..2, 15..18)]
}

fn changes() -> impl Strategy<Value = RowOperation> {
    prop_oneof![
        (keys(), any::<u8>()).prop_map(|(key, value)| RowOperation::Put(key, value)),
        (keys(), any::<u8>()).prop_map(|(key, value)| RowOperation::Set(key, value)),
        (keys(), any::<u64>()).prop_map(|(key, value)| RowOperation::Encode(key, value)),
        (keys(), any::<u8>()).prop_map(|(key, value)| RowOperation::Toggle(key, value)),
        keys().prop_map(RowOperation::Delete),
    ]
}

proptest! {
    #[test]
    fn rows_change_like_a_map(
        loaded in prop::collection::btree_map(keys(), prop::option::of(any::<u8>()), 0..60),
        unread in prop::collection::btree_set(keys(), 0..20),
        changes in prop::collection::vec(changes(), 0..60),
    ) {
        let value = |byte: u8| Bytes::from(vec![byte]);
        let loaded = loaded.into_iter().map(|(key, row)| (Key::from(key), row.map(value)));
        let loaded: RowsModel = loaded.collect();
        // Rows in the store that were not read for the batch.
        let unread = unread.into_iter().map(|key| (Key::from(key), Some(value(0))));
        let unread: RowsModel = unread.filter(|(key, _)| !loaded.contains_key(key)).collect();
        let store = unread.into_iter().chain(loaded.clone());
        let store: RowsModel = store.filter(|(_, row)| row.is_some()).collect();
        let mut rows = Rows::new(loaded.clone());
        let (mut readable, mut expected_store) = (loaded, store.clone());
        for change in changes {
            let (key, row) = match change {
                RowOperation::Put(key, byte) => {
                    rows.put(Key::from(key.clone()), value(byte));
                    (key, Some(value(byte)))
                }
                RowOperation::Set(key, byte) => {
                    rows.set(&key, value(byte));
                    (key, Some(value(byte)))
                }
                RowOperation::Encode(key, number) => {
                    let (written, temporary) = (TimestampMs(number), TimestampMs(number ^ 1));
                    match rows.index_of(&key) {
                        Some(index) => rows.encode_at(index, &written),
                        None => rows.encode(&key, &written),
                    }
                    let expected = temporary.to_bytes();
                    prop_assert!(rows.with_encoded(&temporary, |bytes| *bytes == *expected));
                    (key, Some(written.to_bytes()))
                }
                RowOperation::Toggle(key, byte)
                    if expected_store.get(key.as_slice()).is_none_or(Option::is_none) =>
                {
                    rows.add(Key::from(key.clone()), value(byte));
                    (key, Some(value(byte)))
                }
                RowOperation::Toggle(key, _) | RowOperation::Delete(key) => {
                    rows.delete(Key::from(key.clone()));
                    (key, None)
                }
            };
            readable.insert(Key::from(key.clone()), row.clone());
            expected_store.insert(Key::from(key), row);
            for (key, row) in &readable {
                prop_assert_eq!(rows.get(key), row.as_ref());
            }
        }
        prop_assert!(rows.changes().map(|(key, _)| key).is_sorted(), "changes are in key order");
        let changes = rows.changes().map(|(key, row)| (key.clone(), row.cloned()));
        let changes: RowsModel = changes.collect();
        let mut actual_store = store.clone();
        for change in rows.into_changes().0 {
            let key = change.key.key();
            prop_assert_eq!(changes.get(key), Some(&change.value), "`changes` has the same value");
            let is_old = !change.is_new;
            prop_assert!(is_old || !store.contains_key(key), "new rows are not in the store");
            prop_assert!(is_old || change.value.is_some(), "a new row has a value");
            actual_store.insert(change.key.key().clone(), change.value);
        }
        expected_store.retain(|_, row| row.is_some());
        actual_store.retain(|_, row| row.is_some());
        prop_assert_eq!(actual_store, expected_store);
    }
}

#[test]
fn shared_buffers_give_the_same_changes_as_separate_allocations() {
    let (mut shared, mut separate) = (Rows::default(), Rows::default());
    for number in 0..200_u64 {
        let (key, value) = (number.to_be_bytes(), TimestampMs(number));
        shared.encode_new(&key, &value);
        separate.add(Key::copy_from_slice(&key), value.to_bytes());
        // Delete some of them, and some rows that only the store has.
        for deleted in [number, number + 1_000].into_iter().filter(|number| number % 3 == 0) {
            shared.remove(&deleted.to_be_bytes());
            separate.delete(Key::copy_from_slice(&deleted.to_be_bytes()));
        }
        assert_eq!(shared.get(&key), separate.get(&key));
    }
    let changes = |rows: Rows| rows.into_changes().0.collect::<Vec<_>>();
    assert_eq!(changes(shared), changes(separate));
}

#[test]
fn all_of_many_rows_are_found() {
    let key = |number: u32| Key::copy_from_slice(&number.to_be_bytes());
    let loaded: RowsModel = (0..50_000).map(|number| (key(number), Some(key(number)))).collect();
    let rows = Rows::new(loaded);
    for number in 0..50_000_u32 {
        assert_eq!(rows.get(&number.to_be_bytes()), Some(&key(number)));
    }
}

#[test]
#[should_panic(expected = "a command can read only rows that it declared")]
fn reading_an_undeclared_row_panics() {
    let rows = Rows::new(RowsModel::from([(Key::from_static(b"a"), None)]));
    assert_eq!(rows.get(b"a"), None);
    let _ = rows.get(b"b");
}
