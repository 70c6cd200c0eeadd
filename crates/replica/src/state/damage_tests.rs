//! A flipped bit in a file of RocksDB is found on every way that the file can take.

use std::fs;

use super::tests::{DENSE, TestStore, copy};
use super::{RocksBudget, RocksRows, RowEngine as _, StreamCheck};

const KINDS: [&str; 3] = [".sst", ".blob", "MANIFEST"];

fn filled_store() -> TestStore {
    let store = TestStore::new();
    store.add(1..=9);
    store.rows.relocate_bodies(6).expect("relocated");
    store.rows.checkpoint().expect("flushed");
    store
}

fn flip_bit(bytes: &mut [u8]) {
    bytes[bytes.len() / 2] ^= 1;
}

fn damaged_store(kind: &str) -> TestStore {
    let store = filled_store();
    for item in fs::read_dir(store.rows.db().path()).expect("the rows").flatten() {
        if item.file_name().to_string_lossy().contains(kind) {
            let mut bytes = fs::read(item.path()).expect("read");
            flip_bit(&mut bytes);
            fs::write(item.path(), bytes).expect("written");
        }
    }
    store
}

fn knows_of_damage(store: &TestStore) -> bool {
    store.rows.damage().is_some() || store.rows.latent_damage().is_some()
}

fn passes_scrub(store: &TestStore) -> bool {
    store.rows.scrub().is_ok_and(|mut files| files.all(|file| file.is_ok()))
}

#[test]
fn the_scrub_finds_it() {
    assert!(passes_scrub(&filled_store()));
    for kind in KINDS {
        let store = damaged_store(kind);
        assert!(!passes_scrub(&store) && knows_of_damage(&store), "{kind}");
    }
}

#[test]
fn the_sender_of_a_snapshot_finds_it() {
    for kind in KINDS {
        let store = damaged_store(kind);
        let is_sent = store.rows.checkpoint().is_ok_and(|(_, snapshot)| copy(&snapshot).is_ok());
        assert!(!is_sent && knows_of_damage(&store), "{kind}");
    }
}

#[test]
fn the_receiver_finds_what_has_happened_on_the_way() {
    let source = filled_store();
    let reader = source.rows.checkpoint().expect("a checkpoint").1.open().expect("opened");

    for kind in KINDS {
        let mut writer = source.rows.receive().expect("created");
        let received = reader.files.iter().filter(|file| file.bytes > 0).try_for_each(|file| {
            let mut bytes = reader.read(&file.name, 0, usize::MAX)?.to_vec();
            if file.name.contains(kind) {
                flip_bit(&mut bytes);
            }
            writer.append(&file.name, &bytes)
        });

        let error = received.and_then(|()| writer.finish()).expect_err(kind).to_string();
        assert!(error.contains("Corruption"), "{kind}: {error}");
    }
}

#[test]
fn the_verification_of_a_backup_finds_it() {
    let source = filled_store();
    let reader = source.rows.checkpoint().expect("a checkpoint").1.open().expect("opened");

    for kind in KINDS.into_iter().chain([super::bodies::BODIES_FILE, "no file"]) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut check = StreamCheck::new(scratch.path().to_owned());
        let checked = reader.files.iter().filter(|file| file.bytes > 0).try_for_each(|file| {
            let mut bytes = reader.read(&file.name, 0, usize::MAX)?.to_vec();
            if file.name.contains(kind) {
                flip_bit(&mut bytes);
            }
            check.append(&file.name, &bytes)
        });

        assert_eq!(checked.and_then(|()| check.finish()).is_ok(), kind == "no file", "{kind}");
    }
}

#[test]
fn a_database_that_is_still_open_is_not_taken_for_damaged() {
    let store = filled_store();
    let dir = store.dir.path().join("rows");

    let second = RocksRows::open(&dir, RocksBudget::default(), store.rows.log.clone(), Some(DENSE));
    let error = second.map(drop).expect_err("the database is locked");
    assert!(error.to_string().contains("LOCK"), "{error}");
}

#[test]
fn an_unreadable_scratch_directory_is_no_damage_of_a_backup() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir(scratch.path().join("CURRENT")).expect("created");

    let error = StreamCheck::new(scratch.path().to_owned()).finish().expect_err("unreadable");
    assert_ne!(error.kind(), std::io::ErrorKind::InvalidData, "{error}");
}
