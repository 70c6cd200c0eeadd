//! Tests of the RocksDB store: bodies in the log and in the store, snapshots, damage and repair.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use tempfile::TempDir;
use tercet_machine::{
    BodyRef, DenseKeyRange, Key, LogIndex, RowSource, Rows, ShardId, StoreFailure,
};

use super::bodies::BODIES_FILE;
use super::body_relocation::store_bodies;
use super::rocks::read_position_of;
use super::snapshot::{SnapshotData, SnapshotReader, SnapshotWriter};
use super::tables::{BODIES, family};
use super::{Position, RocksBudget, RocksRows, RowEngine as _, body_index, visit_all};
use crate::codec;
use crate::limits::{MAX_MULTI_GET_ROWS, MAX_QUARANTINED_BODIES};
use crate::log::{LogEngine, LogJob, LogOp, SegmentLog, ShardLog};
use crate::raft_types::{Entry, LogId, Payload};
use crate::volume::Volume;

const SHARD: ShardId = ShardId(7);
const BODY_BYTES: usize = 900;
/// Rows with longer keys are not packed.
pub(super) const DENSE: DenseKeyRange =
    DenseKeyRange { first_byte: 0x10, key_bytes: 2, is_append_only: false };

/// The log and the rows of one replica. Entry n has body n.
pub(super) struct TestStore {
    pub(super) engine: Arc<SegmentLog>,
    pub(super) rows: RocksRows,
    /// This is dropped last, because the database flushes when it closes.
    pub(super) dir: TempDir,
}

pub(super) fn id(index: u64) -> LogId {
    LogId::new(LeaderId { term: 1, node_id: 1 }, index)
}

fn body_bytes(number: u64) -> Bytes {
    Bytes::from(vec![u8::try_from(number % 251).expect("small"); BODY_BYTES])
}

/// The payload of entry `number`: its body between other bytes.
fn payload(number: u64) -> Bytes {
    Bytes::from([b"head ".as_slice(), &body_bytes(number), b" tail"].concat())
}

pub(super) fn open_rows(dir: &Path, engine: &Arc<SegmentLog>) -> RocksRows {
    open_rows_of(dir, engine, Some(DENSE))
}

pub(super) fn open_rows_of(
    dir: &Path,
    engine: &Arc<SegmentLog>,
    dense: Option<DenseKeyRange>,
) -> RocksRows {
    let log =
        ShardLog::open(SHARD, Arc::clone(engine) as Arc<dyn LogEngine>).expect("the log is intact");
    RocksRows::open(dir, RocksBudget::default(), log, dense).expect("the rows open")
}

impl TestStore {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let engine = Arc::new(
            SegmentLog::open_small(&dir.path().join("log"), 4096).expect("a new log opens"),
        );
        let rows = open_rows(&dir.path().join("rows"), &engine);
        Self { dir, engine, rows }
    }

    pub(super) fn submit(&self, op: LogOp) {
        let (sender, receiver) = channel();
        let done = move |result: std::io::Result<()>| sender.send(result).expect("the test waits");
        self.engine.submit(LogJob { shard: SHARD, ops: vec![op], done: Some(Box::new(done)) });
        receiver.recv().expect("the writer answers").expect("written");
    }

    /// Writes and applies the entries `numbers`.
    pub(super) fn add(&self, numbers: std::ops::RangeInclusive<u64>) {
        for number in numbers {
            let payload = payload(number);
            self.append(number, &payload);
            apply(&self.rows, number, &payload);
        }
    }

    /// Writes entry `number`.
    pub(super) fn append(&self, number: u64, payload: &Bytes) {
        let entry = Entry {
            log_id: id(number),
            payload: openraft::EntryPayload::Normal(Payload::new(payload.clone())),
        };
        self.submit(LogOp::Append { index: number, frame: codec::Frame::of(&entry) });
    }

    /// Writes and applies entry 2 with many bodies that are the same slice of it.
    fn add_many_bodies(&self, count: usize) {
        let body = body_bytes(2);
        self.append(2, &body);
        let mut changes = Rows::new(BTreeMap::new());
        (1000..).take(count).for_each(|number| changes.keep_body(BodyRef(number), body.clone()));
        let position = Position { applied: Some(id(2)), ..Position::default() };
        self.rows.commit(Some(changes), &[(LogIndex(2), body)], &position).expect("committed");
    }

    fn drop_bodies(&self, numbers: impl IntoIterator<Item = u64>) {
        let mut rows = Rows::new(BTreeMap::new());
        numbers.into_iter().for_each(|number| rows.drop_body(BodyRef(number)));
        self.rows.commit(Some(rows), &[], &Position::default()).expect("committed");
    }

    fn body(&self, number: u64) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.body(BodyRef(number))
    }

    /// Flushes the rows. Returns the number of bodies in the log, and the number in the store.
    pub(super) fn counts(&self) -> (usize, usize) {
        self.rows.checkpoint().expect("flushed");
        let (db, mut in_log) = (self.rows.db(), 0);
        let count = &mut |_, _| {
            in_log += 1;
            Ok(())
        };
        body_index::visit(&db, count).expect("read");
        (
            in_log,
            db.iterator_cf(family(&db, BODIES).expect("a family"), rocksdb::IteratorMode::Start)
                .count(),
        )
    }

    /// Changes a byte of body 2 on the disk.
    fn damage_body_2(&self) {
        let path = self.dir.path().join("log/segment-00000000000000000001");
        let bytes = fs::read(&path).expect("the segment");
        let at = bytes
            .windows(4)
            .position(|window| window == [2; 4])
            .expect("body 2 is in the first segment")
            + 100;
        let file = fs::File::options().write(true).open(&path).expect("the segment");
        file.write_all_at(&[9], u64::try_from(at).expect("small")).expect("damaged");
    }

    fn segments(&self) -> usize {
        let names = fs::read_dir(self.dir.path().join("log")).expect("the log");
        names
            .filter(|name| {
                name.as_ref()
                    .is_ok_and(|name| name.file_name().to_string_lossy().starts_with("segment"))
            })
            .count()
    }
}

/// Applies an entry.
fn apply(rows: &RocksRows, number: u64, payload: &Bytes) {
    let mut changes = Rows::new(BTreeMap::new());
    changes.keep_body(BodyRef(number), payload.slice(5..5 + BODY_BYTES));
    let position = Position { applied: Some(id(number)), ..Position::default() };
    rows.commit(Some(changes), &[(LogIndex(number), payload.clone())], &position)
        .expect("committed");
}

/// Commits a row for each key, with the key as the value.
fn put_rows(rows: &RocksRows, keys: &[Key]) {
    let mut changes = Rows::new(BTreeMap::new());
    keys.iter().for_each(|key| changes.put(key.clone(), key.clone()));
    rows.commit(Some(changes), &[], &Position::default()).expect("committed");
}

fn keys(numbers: std::ops::Range<u8>) -> Vec<Key> {
    numbers.map(|number| Key::from(vec![0x10, number])).collect()
}

#[test]
fn rows_are_found_in_any_order() {
    // So many keys need more than one call to RocksDB.
    let numbers = 0..u16::try_from(2 * MAX_MULTI_GET_ROWS + 10).expect("small");
    let ascending: Vec<Key> =
        numbers.map(|number| Key::from([&[0x10][..], &number.to_be_bytes()].concat())).collect();
    let store = TestStore::new();
    put_rows(&store.rows, &ascending);
    // This moves the rows into a write buffer of RocksDB.
    store.rows.flusher.flush().expect("flushed");
    let descending = ascending.iter().rev().cloned().collect();
    let twice = ascending.iter().chain(&ascending).cloned().collect();
    for keys_in_order in [ascending, descending, twice] {
        let found = store.rows.get_many(&keys_in_order).expect("read");
        assert!(
            found.iter().zip(&keys_in_order).all(|(row, key)| row.as_ref() == Some(key)),
            "{keys_in_order:?}: {found:?}"
        );
    }
}

#[test]
fn row_snapshot_does_not_change_and_does_not_block_commits() {
    let store = TestStore::new();
    put_rows(&store.rows, &keys(0..20));
    store.rows.flusher.flush().expect("flushed");
    put_rows(&store.rows, &keys(20..40));
    let mut scanned_keys = Vec::new();
    let mut change_rows = || {
        put_rows(&store.rows, &keys(40..60));
        let mut changes = Rows::new(BTreeMap::new());
        keys(0..30).into_iter().for_each(|key| changes.delete(key));
        store.rows.commit(Some(changes), &[], &Position::default()).expect("committed");
        store.rows.flusher.flush().expect("flushed");
    };
    let read = &mut |rows: &dyn RowSource| {
        assert!(
            rows.get(&keys(0..1)[0])?.is_some(),
            "a row that was deleted later is still visible"
        );
        assert_eq!(rows.get(&keys(50..51)[0])?, None, "a row that was added later is not visible");
        visit_all(rows, &mut |key, _| scanned_keys.push(Key::copy_from_slice(key)))
    };
    store.rows.read_snapshot(&mut change_rows, read).expect("read");
    assert_eq!(scanned_keys, keys(0..40));
    scanned_keys.clear();
    visit_all(&store.rows, &mut |key, _| scanned_keys.push(Key::copy_from_slice(key)))
        .expect("read");
    assert_eq!(scanned_keys, keys(30..60));
}

#[test]
fn body_is_read_from_the_log() {
    let store = TestStore::new();
    store.add(1..=20);
    assert_eq!(store.counts(), (20, 0), "no body was written twice");
    for number in 1..=20 {
        assert_eq!(store.body(number), Ok(Some(body_bytes(number))));
    }
    store.drop_bodies([3]);
    assert_eq!(store.body(3), Ok(None));
    assert_eq!(store.body(21), Ok(None));
}

#[test]
fn small_bodies_and_those_outside_of_entries_are_stored() {
    let store = TestStore::new();
    let mut rows = Rows::new(BTreeMap::new());
    let small = payload(2).slice(0..10);
    rows.keep_body(BodyRef(1), body_bytes(1));
    rows.keep_body(BodyRef(2), small.clone());
    store
        .rows
        .commit(Some(rows), &[(LogIndex(1), payload(2))], &Position::default())
        .expect("committed");
    assert_eq!(store.counts(), (0, 2));
    assert_eq!((store.body(1), store.body(2)), (Ok(Some(body_bytes(1))), Ok(Some(small))));
    store.drop_bodies([1, 2]);
    assert_eq!(store.counts(), (0, 0));
}

#[test]
fn body_can_be_dropped_kept_and_dropped_again() {
    let store = TestStore::new();
    store.add(1..=2);
    let mut small = Rows::new(BTreeMap::new());
    small.keep_body(BodyRef(3), body_bytes(3));
    store.rows.commit(Some(small), &[], &Position::default()).expect("committed");
    assert_eq!(store.counts(), (2, 1));
    // This happens to a dead letter that is moved back to its queue and consumed at once.
    store.drop_bodies([1, 3]);
    for number in [1, 3] {
        apply(&store.rows, number, &payload(number));
    }
    store.drop_bodies([1, 3]);
    assert_eq!(store.counts(), (1, 0));
}

#[test]
fn body_can_be_dropped_and_kept_in_one_batch() {
    let store = TestStore::new();
    store.add(1..=2);
    assert_eq!(store.counts(), (2, 0));
    // A replica that was away applies many entries as one batch.
    let (mut changes, payload) = (Rows::new(BTreeMap::new()), payload(1));
    changes.drop_body(BodyRef(1));
    changes.keep_body(BodyRef(1), payload.slice(5..5 + BODY_BYTES));
    store
        .rows
        .commit(Some(changes), &[(LogIndex(1), payload)], &Position::default())
        .expect("committed");
    assert_eq!(store.body(1), Ok(Some(body_bytes(1))));
    store.drop_bodies([1]);
    assert_eq!((store.body(1), store.counts()), (Ok(None), (1, 0)));
}

#[test]
fn old_bodies_do_not_keep_segments() {
    let store = TestStore::new();
    store.add(1..=40);
    let old = [1, 10, 20, 30];
    store.drop_bodies((1..=30).filter(|number| !old.contains(number)));
    let before = store.segments();
    store.rows.relocate_bodies(30).expect("relocated");
    assert_eq!(store.counts(), (10, 4), "newer bodies stay in the log");
    store.rows.checkpoint().expect("flushed");
    store.submit(LogOp::Purge { upto: id(30) });
    // Segments are deleted before the next reply.
    store.submit(LogOp::Committed(None));
    assert!(store.segments() < before / 2, "{} of {before} segments are left", store.segments());
    for number in old.into_iter().chain(31..=40) {
        assert_eq!(store.body(number), Ok(Some(body_bytes(number))), "body {number}");
    }
    assert_eq!(store.body(2), Ok(None));
    store.drop_bodies(old);
    assert_eq!(store.counts(), (10, 0), "relocated bodies are dropped too");
    assert_eq!(store.rows.damage(), None);
}

#[test]
fn body_that_is_dropped_while_it_is_copied_is_not_stored() {
    let store = TestStore::new();
    store.add(1..=2);
    assert_eq!(store.counts(), (2, 0));
    let copies = vec![(BodyRef(1), body_bytes(1)), (BodyRef(2), body_bytes(2))];
    store.drop_bodies([1]);
    assert_eq!(store.counts(), (1, 0));
    store_bodies(&store.rows.db(), copies, &store.rows.store).expect("stored");
    assert_eq!(store.counts(), (0, 1));
    assert_eq!((store.body(1), store.body(2)), (Ok(None), Ok(Some(body_bytes(2)))));
}

/// Sends the files of a snapshot to `target` in small chunks, but at most `max_body_bytes` of its
/// bodies.
pub(super) fn send(
    reader: &SnapshotReader,
    target: &RocksRows,
    max_body_bytes: u64,
) -> std::io::Result<SnapshotWriter> {
    let mut writer = target.receive().expect("created");
    for file in &reader.files {
        writer.append(&file.name, &[])?;
        let end = if file.name == BODIES_FILE { max_body_bytes } else { u64::MAX };
        while writer.received(&file.name) < file.bytes.min(end) {
            let chunk = reader.read(&file.name, writer.received(&file.name), 64 * 1024)?;
            // A restore splits records.
            chunk.chunks(50_000).try_for_each(|piece| writer.append(&file.name, piece))?;
        }
    }
    Ok(writer)
}

/// Sends a snapshot to a new store.
pub(super) fn copy(snapshot: &SnapshotData) -> std::io::Result<TestStore> {
    let target = TestStore::new();
    let received = send(&snapshot.open()?, &target.rows, u64::MAX)?.finish()?;
    target.rows.install(&received).expect("installed");
    Ok(target)
}

#[test]
fn snapshot_writes_no_body_on_the_sender_and_each_once_on_the_receiver() {
    const COUNT: usize = 20_000;
    let backlog = (COUNT * BODY_BYTES) as u64;
    let (source, target) = (TestStore::new(), TestStore::new());
    source.add_many_bodies(COUNT);
    let (_, snapshot) = source.rows.checkpoint().expect("a checkpoint");
    let before = disk_bytes(source.dir.path());
    let reader = snapshot.open().expect("opened");
    let received = send(&reader, &target.rows, u64::MAX).expect("sent").finish().expect("complete");
    target.rows.install(&received).expect("installed");
    assert!(disk_bytes(source.dir.path()) < before + backlog / 100);
    let stored = disk_bytes(target.dir.path());
    assert!((backlog..backlog * 5 / 4).contains(&stored), "{stored} bytes for {backlog}");
    assert_eq!(target.counts(), (0, COUNT));

    let first = reader.read(BODIES_FILE, 0, 5000).expect("read again");
    let second = reader.read(BODIES_FILE, first.len() as u64, 5000).expect("read");
    let resumed = snapshot.open().expect("opened").read(BODIES_FILE, first.len() as u64, 5000);
    assert_eq!(resumed.expect("read"), second, "a transfer resumes at any chunk");
    reader.read(BODIES_FILE, 1, 5000).expect_err("no record begins there");
}

#[test]
fn incomplete_snapshot_is_refused_and_deleted() {
    let (source, target) = (TestStore::new(), TestStore::new());
    source.add_many_bodies(1000);
    let reader = source.rows.checkpoint().expect("a checkpoint").1.open().expect("opened");
    let rows_dir = target.dir.path().join("rows");
    let items = || fs::read_dir(&rows_dir).expect("the rows").count();
    let before = items();
    for max_body_bytes in [0, 100_000] {
        let writer = send(&reader, &target.rows, max_body_bytes).expect("sent");
        let refused = writer.finish().expect_err("bodies are missing");
        assert!(refused.to_string().contains("is missing"), "{refused}");
        assert_eq!(items(), before);
    }
    let mut writer = send(&reader, &target.rows, 1).expect("sent");
    let repeated = reader.read(BODIES_FILE, 0, 1).expect("read");
    writer.append(BODIES_FILE, &repeated).expect_err("the index lists another body next");
    drop(writer);
    // A killed process deletes nothing.
    std::mem::forget(send(&reader, &target.rows, 0).expect("sent"));
    drop(target.rows);
    drop(open_rows(&rows_dir, &target.engine));
    assert_eq!(items(), before, "the next start deletes the files");
}

#[test]
fn snapshot_has_the_bodies_that_are_relocated_while_it_is_sent() {
    let source = TestStore::new();
    source.add(1..=30);
    let (_, snapshot) = source.rows.checkpoint().expect("a checkpoint");
    source.rows.relocate_bodies(30).expect("relocated");
    source.submit(LogOp::Purge { upto: id(30) });
    assert_eq!(copy(&snapshot).expect("sent").counts(), (0, 30));
    source.drop_bodies([7]);
    assert_eq!(source.counts(), (0, 29));
    assert!(copy(&snapshot).is_err() && snapshot.has_failed(), "a body is gone");
    assert_eq!(source.rows.quarantine(), Vec::new());
}

#[test]
fn snapshot_has_all_live_bodies() {
    let (source, target) = (TestStore::new(), TestStore::new());
    source.add(1..=30);
    source.rows.relocate_bodies(10).expect("relocated");
    source.drop_bodies([5, 25]);
    target.add(1..=3);
    let (_, snapshot) = source.rows.checkpoint().expect("a checkpoint");
    let reader = snapshot.open().expect("opened");
    // Later changes on the sender do not affect the snapshot.
    source.drop_bodies(1..=30);
    let received = send(&reader, &target.rows, u64::MAX).expect("sent").finish().expect("complete");
    target.rows.install(&received).expect("installed");
    let check = |rows: &RocksRows, when: &str| {
        for number in 1..=30 {
            let expected = if [5, 25].contains(&number) { None } else { Some(body_bytes(number)) };
            assert_eq!(rows.body(BodyRef(number)), Ok(expected), "body {number} {when}");
        }
    };
    check(&target.rows, "when installed");
    assert_eq!(target.counts(), (0, 28), "the sender's body index and the old rows are gone");
    let TestStore { dir, engine, rows } = target;
    drop(rows);
    check(&open_rows(&dir.path().join("rows"), &engine), "after a restart");
}

#[test]
fn truncated_snapshot_file_fails_the_read_and_the_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let checkpoint = dir.path().join("checkpoint");
    fs::create_dir(&checkpoint).expect("made");
    let file = checkpoint.join("rows");
    fs::write(&file, "abcd").expect("written");
    let snapshot = SnapshotData::of_dir(checkpoint).expect("listed");
    assert!(!snapshot.has_failed());
    fs::write(&file, "ab").expect("truncated");
    snapshot.read("rows", 2, 2).expect_err("an empty chunk would be sent forever");
    assert!(snapshot.has_failed());
}

#[test]
fn lost_rows_are_applied_again_from_the_log() {
    let store = TestStore::new();
    store.add(1..=10);
    store.rows.relocate_bodies(4).expect("relocated");
    let (_, flushed) = store.rows.checkpoint().expect("flushed");
    store.add(11..=20);
    // The last checkpoint has what was flushed before the crash.
    let image = store.dir.path().join("image");
    fs::create_dir_all(image.join("rows-0")).expect("made");
    crate::replace_file(&image.join("CURRENT"), "rows-0").expect("written");
    let from = flushed.dir().expect("on disk");
    for item in fs::read_dir(from).expect("a checkpoint") {
        let item = item.expect("an item");
        fs::copy(item.path(), image.join("rows-0").join(item.file_name())).expect("copied");
    }
    let rows = open_rows(&image, &store.engine);
    let from = rows.position().expect("read").applied.expect("something was applied").index + 1;
    assert_eq!(from, 11);
    for (number, frame) in
        (from..).zip(store.engine.read(SHARD, from, 21, usize::MAX).expect("the log is intact"))
    {
        let entry = codec::read_entry(&frame).expect("intact");
        let openraft::EntryPayload::Normal(payload) = entry.payload else {
            panic!("an entry of commands")
        };
        apply(&rows, number, payload.bytes());
    }
    for number in 1..=20 {
        assert_eq!(rows.body(BodyRef(number)), Ok(Some(body_bytes(number))), "body {number}");
    }
}

#[test]
fn bodies_of_one_entry_are_read_in_any_order_and_a_damaged_one_spares_its_neighbours() {
    let store = TestStore::new();
    let payload = Bytes::from((1..=4).flat_map(body_bytes).collect::<Vec<u8>>());
    store.append(1, &payload);

    let mut changes = Rows::new(BTreeMap::new());
    for (number, body) in (1..).zip(payload.chunks(BODY_BYTES)) {
        changes.keep_body(BodyRef(number), payload.slice_ref(body));
    }
    let position = Position { applied: Some(id(1)), ..Position::default() };
    store.rows.commit(Some(changes), &[(LogIndex(1), payload)], &position).expect("committed");

    store.damage_body_2();
    store.rows.bodies(&[1, 2, 3].map(BodyRef)).expect_err("a damaged body is not returned");

    for numbers in [&[1, 3, 4][..], &[4, 3, 1], &[3, 3, 4], &[1, 9, 4]] {
        let bodies: Vec<_> = numbers.iter().copied().map(BodyRef).collect();
        let expected = numbers.iter().map(|&number| (number <= 4).then(|| body_bytes(number)));
        assert_eq!(store.rows.bodies(&bodies), Ok(expected.collect()), "{numbers:?}");
    }
}

#[test]
fn damaged_body_is_not_returned_until_it_is_repaired() {
    let store = TestStore::new();
    store.add(1..=3);
    store.damage_body_2();
    assert_eq!(store.body(1), Ok(Some(body_bytes(1))));
    assert_eq!(store.rows.damage(), None);
    let damaged = store.body(2).expect_err("not returned");
    assert!(damaged.message.contains("checksum"), "{damaged}");
    assert_eq!(store.rows.damage(), None, "the body can be repaired from another replica");
    let quarantined = |store: &TestStore| {
        store.rows.quarantine().iter().map(|(body, _)| body.0).collect::<Vec<_>>()
    };
    assert_eq!(quarantined(&store), [2]);
    let (_, snapshot) = store.rows.checkpoint().expect("a checkpoint");
    assert!(copy(&snapshot).is_err(), "a snapshot with a damaged body is not sent");
    store.rows.relocate_bodies(3).expect("the others are relocated");
    assert_eq!(store.body(3), Ok(Some(body_bytes(3))));
    assert_eq!(
        store.rows.repair(BodyRef(2), &body_bytes(3)),
        Ok(false),
        "other bytes are rejected"
    );
    store.body(2).expect_err("still not returned");
    assert_eq!(store.rows.repair(BodyRef(2), &body_bytes(2)), Ok(true));
    assert_eq!((store.body(2), quarantined(&store)), (Ok(Some(body_bytes(2))), Vec::new()));
    let (_, snapshot) = store.rows.checkpoint().expect("a checkpoint");
    copy(&snapshot).expect("complete again");
}

#[test]
fn repair_during_a_failed_read_does_not_stop_the_replica() {
    let store = TestStore::new();
    store.add(1..=3);
    store.damage_body_2();
    let read = store.rows.read_body_or_record_damage(BodyRef(2), |entry, failure| {
        store.rows.quarantine.add(BodyRef(2), entry, failure);
        assert_eq!(store.rows.repair(BodyRef(2), &body_bytes(2)), Ok(true));
    });
    read.expect_err("the read began before the repair");
    assert_eq!((store.rows.damage(), store.body(2)), (None, Ok(Some(body_bytes(2)))));
}

#[test]
fn dropped_body_leaves_the_quarantine() {
    let store = TestStore::new();
    store.add(1..=3);
    store.damage_body_2();
    store.rows.relocate_bodies(3).expect("the others are relocated");
    assert_eq!(store.rows.quarantine().len(), 1, "found by the relocation");
    store.drop_bodies([2]);
    assert_eq!((store.rows.quarantine(), store.body(2)), (Vec::new(), Ok(None)));
}

#[test]
fn damaged_bodies_can_be_dropped() {
    let store = TestStore::new();
    store.add(1..=3);
    store.damage_body_2();
    store.rows.relocate_bodies(3).expect("the others are relocated");
    assert_eq!(super::body_relocation::drop_damaged_bodies(&store.rows), Ok(1));
    assert_eq!((store.rows.quarantine(), store.body(2)), (Vec::new(), Ok(None)));
    assert_eq!(store.body(3), Ok(Some(body_bytes(3))));
}

#[test]
fn missing_bodies_of_replaced_rows_do_not_count_as_damage() {
    let store = TestStore::new();
    store.add_many_bodies(MAX_QUARANTINED_BODIES + 1);
    let (_, old_snapshot) = store.rows.checkpoint().expect("a checkpoint");
    store.submit(LogOp::Purge { upto: id(2) });
    store.rows.clear().expect("cleared");
    assert_eq!(store.rows.live_log_bytes(), 0);
    assert!(copy(&old_snapshot).is_err(), "its bodies are purged");
    assert_eq!(store.rows.damage(), None, "the bodies of the old rows are not needed");
}

#[test]
fn read_is_repeated_if_the_database_is_replaced() {
    let store = TestStore::new();
    store.add(1..=3);
    store.rows.checkpoint().expect("flushed");
    let old_db = store.rows.db();
    let found = store.rows.store.read(|db| {
        if !std::ptr::eq(db, Arc::as_ptr(&old_db)) {
            return read_position_of(db);
        }
        store.rows.clear()?;
        Err(StoreFailure::new("the files are deleted".to_owned()))
    });
    assert_eq!(found, Ok(Position::default()));
}

#[test]
fn scrub_quarantines_bodies_of_damaged_entries() {
    let store = TestStore::new();
    store.add(1..=3);
    store.damage_body_2();
    store.rows.scrub_entries(&BTreeSet::from([1, 3])).expect("checked");
    assert_eq!(store.rows.quarantine(), Vec::new(), "body 2 is not checked");
    store.rows.scrub_entries(&BTreeSet::from([2])).expect("checked");
    assert_eq!(store.rows.quarantine().iter().map(|(body, _)| body.0).collect::<Vec<_>>(), [2]);
    assert_eq!(store.rows.repair(BodyRef(2), &body_bytes(2)), Ok(true));
}

/// The bytes of all files under `dir`. Hard links to one file count once.
pub(super) fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let (mut dirs, mut files) = (vec![dir.to_owned()], BTreeMap::new());
    while let Some(dir) = dirs.pop() {
        for item in fs::read_dir(dir).expect("a directory").flatten() {
            match item.metadata() {
                Ok(data) if data.is_dir() => dirs.push(item.path()),
                Ok(data) => drop(files.insert(data.ino(), data.len())),
                // RocksDB has deleted the file meanwhile.
                Err(_) => {}
            }
        }
    }
    files.values().sum()
}

#[test]
fn space_of_deleted_bodies_is_freed_without_further_writes() {
    const COUNT: u64 = 8000;
    let store = TestStore::new();
    store.add_many_bodies(usize::try_from(COUNT).expect("small"));
    store.rows.relocate_bodies(2).expect("relocated");
    store.rows.checkpoint().expect("flushed");
    let bytes = || disk_bytes(&store.dir.path().join("rows"));
    let full = bytes();
    // Each blob file keeps some live bodies.
    store.drop_bodies((1000..1000 + COUNT).filter(|number| number % 10 != 0));
    let rounds =
        (0..5).take_while(|_| store.rows.reclaim_space(&Volume::unlimited()).expect("compacted"));
    assert!(rounds.count() < 5, "the work ends");
    assert!(bytes() < full / 4, "{} of {full} bytes are left", bytes());
    assert_eq!(store.body(1010), Ok(Some(body_bytes(2))));
}
