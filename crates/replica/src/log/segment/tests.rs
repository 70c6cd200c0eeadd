//! Tests of segment files: failed fsyncs, damage, and garbage collection.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tempfile::TempDir;
use tercet_machine::ShardId;

use super::SegmentLog;
use super::disk::LogDir;
use crate::codec;
use crate::log::engine::{LogEngine as _, LogJob, LogOp, ScrubPosition, reset_id};
use crate::log::simulated_files::SimulatedFiles;
use crate::raft_types::{Entry, LogId, Payload, Vote};

/// A segment of this size holds only a few records.
pub(super) const SMALL_SEGMENT_BYTES: u64 = 2048;
pub(super) const SHARDS: [ShardId; 3] = [ShardId(0), ShardId(1), ShardId(2)];

pub(super) fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

pub(super) fn append(term: u64, index: u64, bytes: usize) -> LogOp {
    let fill = u8::try_from(index % 251).expect("small");
    let payload = openraft::EntryPayload::Normal(Payload::new(Bytes::from(vec![fill; bytes])));
    LogOp::Append { index, frame: codec::Frame::of(&Entry { log_id: id(term, index), payload }) }
}

/// The frame that an append writes.
fn frame_of(op: &LogOp) -> Bytes {
    if let LogOp::Append { frame, .. } = op { frame.join() } else { Bytes::new() }
}

/// The expected log of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpectedLog {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, Bytes>,
}

pub(super) type ExpectedLogs = BTreeMap<ShardId, ExpectedLog>;

pub(super) fn read_all(log: &SegmentLog) -> io::Result<ExpectedLogs> {
    let mut expected_logs = ExpectedLogs::new();
    for shard in SHARDS {
        let state = log.start(shard)?;
        let from = state.purged.map_or(0, |id| id.index + 1);
        let to = state.last.map_or(0, |id| id.index + 1);
        let frames = log.read(shard, from, to, usize::MAX)?;
        for frame in &frames {
            codec::read_entry(frame).map_err(io::Error::other)?;
        }
        let expected = ExpectedLog {
            vote: state.vote,
            purged: state.purged,
            entries: (from..).zip(frames).collect(),
        };
        if expected != ExpectedLog::default() {
            expected_logs.insert(shard, expected);
        }
    }
    Ok(expected_logs)
}

fn open(dir: &Path) -> io::Result<SegmentLog> {
    SegmentLog::open_small(&dir.join("log"), SMALL_SEGMENT_BYTES)
}

fn submit(log: &SegmentLog, shard: ShardId, ops: Vec<LogOp>) -> io::Result<()> {
    let (sender, receiver) = channel();
    let done = move |result: io::Result<()>| sender.send(result).expect("the test waits");
    log.submit(LogJob { shard, ops, done: Some(Box::new(done)) });
    receiver.recv().expect("the writer answers")
}

/// Waits until the writer has finished the housekeeping that follows the previous job, such as
/// deleting segments. An empty job completes only after that work.
fn wait_for_housekeeping(log: &SegmentLog) {
    submit(log, SHARDS[0], Vec::new()).expect("nothing is written");
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn read_log_files(image: &Path) -> BTreeMap<String, Vec<u8>> {
    let items =
        fs::read_dir(image.join("log")).expect("the log").map(|item| item.expect("an item").path());
    let name = |path: &PathBuf| path.file_name().expect("a name").to_string_lossy().into_owned();
    items.map(|path| (name(&path), fs::read(&path).expect("a file"))).collect()
}

fn open_simulated(files: &SimulatedFiles, segment_bytes: u64) -> SegmentLog {
    let dir = LogDir::open(Arc::new(files.clone()), Path::new("/log"), segment_bytes);
    SegmentLog::start_writer(dir.expect("a directory"), Arc::default()).expect("a new log opens")
}

#[test]
fn failed_fsync_stops_the_log() {
    let files = SimulatedFiles::default();
    let log = open_simulated(&files, SMALL_SEGMENT_BYTES);
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect("written");

    files.set_syncs_failing(true);
    submit(&log, SHARDS[0], vec![append(1, 1, 10)]).expect_err("the sync failed");
    files.set_syncs_failing(false);
    submit(&log, SHARDS[1], vec![append(1, 0, 10)]).expect_err("the log has stopped");
}

#[test]
fn zeros_are_written_ahead_of_small_writes_only() {
    let files = SimulatedFiles::default();
    let log = open_simulated(&files, 1 << 20);
    let syncs_of = |index, bytes| {
        let before: usize = files.syncs().values().sum();
        submit(&log, SHARDS[0], vec![append(1, index, bytes)]).expect("written");
        wait_for_housekeeping(&log);
        files.syncs().values().sum::<usize>() - before
    };
    let syncs_of_small =
        |indexes: Range<u64>| indexes.map(|index| syncs_of(index, 100)).sum::<usize>();
    let expected = [(0..7, 7), (7..8, 2), (8..20, 12)];
    for (indexes, syncs) in expected {
        let total = syncs_of_small(indexes.clone());
        assert_eq!(
            total, syncs,
            "{indexes:?}: only the eighth small write adds an fsync, for the zeros"
        );
    }
    assert_eq!(syncs_of(20, 200_000), 1, "no zeros after a large write");
    assert_eq!([syncs_of_small(21..28), syncs_of_small(28..29)], [7, 2], "zeros are written again");
    assert_eq!(syncs_of(29, 1 << 20), 4, "the segment is full: it is sealed and the next created");
    submit(&log, SHARDS[0], vec![LogOp::Purge { upto: id(1, 29) }]).expect("written");
    wait_for_housekeeping(&log);
    assert_eq!(syncs_of(30, 1 << 20), 4, "the next one is full too");
    let total = syncs_of_small(31..60);
    assert_eq!(total, 29, "the third segment reuses the file of the first one");
}

#[test]
fn failed_deletion_of_a_segment_stops_the_log_after_the_reply() {
    let files = SimulatedFiles::default();
    let log = open_simulated(&files, SMALL_SEGMENT_BYTES);
    for index in 0..8 {
        submit(&log, SHARDS[1], vec![append(1, index, 900)]).expect("written");
    }
    wait_for_housekeeping(&log);

    // The job's write and sync, the marker's two writes and its sync, and the deletion.
    files.fail_after(Some(6));
    submit(&log, SHARDS[1], vec![LogOp::Purge { upto: id(1, 6) }])
        .expect("the job itself is written");
    submit(&log, SHARDS[1], vec![append(1, 8, 10)]).expect_err("the directory could not be synced");
    files.fail_after(None);
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect_err("the log has stopped");
}

#[test]
fn failed_write_of_the_sync_marker_stops_the_log_after_the_reply() {
    let work = temp_dir();
    // A file that can be made read-only while it is open.
    let marker = memfd_create("marker", MemfdFlags::ALLOW_SEALING).expect("a file in memory");
    let path = format!("/proc/self/fd/{}", marker.as_raw_fd());
    symlink(path, work.path().join("log.synced")).expect("linked");
    let log = open(work.path()).expect("a new log opens");
    submit(&log, SHARDS[1], vec![append(1, 0, 10)]).expect("written");
    wait_for_housekeeping(&log);
    fcntl_add_seals(&marker, SealFlags::WRITE).expect("sealed");
    submit(&log, SHARDS[1], vec![append(1, 1, 10)]).expect("the job itself is written");
    submit(&log, SHARDS[1], vec![append(1, 2, 10)]).expect_err("the marker cannot be written");
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect_err("the log has stopped");
}

#[test]
fn reads_continue_in_the_next_segment_and_stop_at_the_limit() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    let ops: Vec<_> = (0..40).map(|index| append(1, index, 300)).collect();
    for op in &ops {
        submit(&log, SHARDS[1], vec![op.clone()]).expect("written");
    }
    let frames: Vec<_> = ops.iter().map(frame_of).collect();
    let read = |from: usize, to: usize, max_bytes| {
        log.read(SHARDS[1], from as u64, to as u64, max_bytes).expect("read")
    };
    assert!(
        work.path().join("log/segment-00000000000000000005").exists(),
        "the entries fill several segments"
    );
    for (from, to) in [(0, 40), (3, 4), (5, 31), (39, 60)] {
        assert_eq!(read(from, to, usize::MAX), frames[from..to.min(40)], "{from}..{to}");
    }
    assert_eq!(read(10, 40, 1000), frames[10..13], "three frames of 329 bytes fit into 1000");
    assert_eq!(read(10, 40, 1), frames[10..11], "at least one");
    assert_eq!(read(40, 50, usize::MAX), Vec::<Bytes>::new(), "nothing after the end");
    assert_eq!(log.first_within(SHARDS[1], u64::MAX), Some(0));
    let within = log.first_within(SHARDS[1], 1000).expect("an entry is in the last 1000 bytes");
    assert!((36..40).contains(&within), "{within} is among the last 1000 bytes");
}

/// The bytes that this thread has read from files.
fn bytes_read_by_thread() -> usize {
    let counters = fs::read_to_string("/proc/thread-self/io").expect("the counters of the thread");
    let line = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.expect("a line with rchar").parse().expect("a number")
}

/// Frames share the memory into which they were read. So this limits what they keep, too.
#[test]
fn a_read_loads_little_more_than_the_entries_that_it_returns() {
    let work = temp_dir();
    let log = SegmentLog::open(&work.path().join("log"), Arc::default()).expect("a new log opens");
    let sizes = [100, 200_000, 10_000, 20_000, 1_000_000].repeat(4);
    let ops = (0..).zip(&sizes).map(|(index, bytes)| append(1, index, *bytes));
    submit(&log, SHARDS[1], ops.collect()).expect("written");

    let end = sizes.len() as u64;
    for from in 0..end {
        let before = bytes_read_by_thread();
        let frames = log.read(SHARDS[1], from, end, 128 * 1024).expect("read");
        let loaded = bytes_read_by_thread() - before;

        let returned: usize = frames.iter().map(Bytes::len).sum();
        assert!(loaded <= returned + 32 * 1024, "{loaded} bytes for {returned}, from entry {from}");
    }
}

#[test]
fn segments_are_deleted_when_no_shard_needs_them() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    let count_files = |prefix: &str| {
        read_log_files(work.path()).keys().filter(|name| name.starts_with(prefix)).count()
    };
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect("written");
    for index in 0..60 {
        submit(&log, SHARDS[1], vec![append(1, index, 900)]).expect("written");
    }
    assert!(
        count_files("segment-") > 15 && count_files("spare-") == 0,
        "nothing was purged, and nothing is copied"
    );
    submit(&log, SHARDS[1], vec![LogOp::Purge { upto: id(1, 57) }]).expect("written");
    wait_for_housekeeping(&log);
    assert!(count_files("segment-") > 15, "another shard has an entry in the oldest segment");
    let pinned = log.oldest_segment();
    let content = pinned.read(0, 1024).expect("read");
    submit(&log, SHARDS[0], vec![LogOp::Purge { upto: id(1, 0) }]).expect("written");
    wait_for_housekeeping(&log);
    assert!(count_files("segment-") <= 2, "{:?}", read_log_files(work.path()).keys());
    for index in 60..70 {
        let purge = LogOp::Purge { upto: id(1, index - 1) };
        submit(&log, SHARDS[1], vec![append(1, index, 900), purge]).expect("written");
        wait_for_housekeeping(&log);
        assert!(
            count_files("segment-") <= 3
                && count_files("spare-") <= crate::limits::MAX_SPARE_SEGMENTS
        );
        assert_eq!(
            pinned.read(0, 1024).expect("read"),
            content,
            "a file is not reused while it is read"
        );
    }
    assert!(count_files("spare-") > 0, "other files are reused");
    drop(log);
    let log = open(work.path()).expect("opens");
    let start = log.start(SHARDS[1]).expect("intact");
    assert_eq!((start.purged, start.last), (Some(id(1, 68)), Some(id(1, 69))));
}

/// The number of entries of shard 0, which never purges its log.
const UNPURGED_ENTRIES: u64 = 5;

/// Writes the entries of shard 0. Returns their frames.
fn write_unpurged_entries(log: &SegmentLog) -> Vec<Bytes> {
    let ops: Vec<_> = (0..UNPURGED_ENTRIES).map(|index| append(1, index, 900)).collect();
    for op in &ops {
        submit(log, SHARDS[0], vec![op.clone()]).expect("written");
    }
    ops.iter().map(frame_of).collect()
}

/// Writes entries of shard 1, and purges each after the next one. Two entries fill a segment.
fn write_and_purge(log: &SegmentLog, indexes: Range<u64>) {
    for index in indexes {
        let purge = index.checked_sub(1).map(|last| LogOp::Purge { upto: id(1, last) });
        submit(log, SHARDS[1], [append(1, index, 900)].into_iter().chain(purge).collect())
            .expect("written");
    }
}

#[test]
fn shard_that_purges_nothing_keeps_only_its_own_entries() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    let mut kept = write_unpurged_entries(&log);
    for round in 0..10 {
        write_and_purge(&log, round * 40..(round + 1) * 40);
        wait_for_housekeeping(&log);
        let segments =
            read_log_files(work.path()).keys().filter(|name| name.starts_with("segment-")).count();
        assert!(segments < 24, "round {round}: {segments} segments");
        // A halted shard still gets entries when its leader changes.
        let entry = append(1, UNPURGED_ENTRIES + round, 10);
        kept.push(frame_of(&entry));
        submit(&log, SHARDS[0], vec![entry]).expect("written");
    }
    assert_eq!(log.read(SHARDS[0], 0, u64::MAX, usize::MAX).expect("read"), kept);
    drop(log);
    let log = open(work.path()).expect("opens");
    assert_eq!(log.read(SHARDS[0], 0, u64::MAX, usize::MAX).expect("read"), kept, "after a start");
    let start = log.start(SHARDS[1]).expect("intact");
    assert_eq!((start.purged, start.last), (Some(id(1, 398)), Some(id(1, 399))));
}

#[test]
fn garbage_collection_copies_damaged_entries_unchanged() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    write_unpurged_entries(&log);
    let first = work.path().join("log/segment-00000000000000000001");
    flip_bit(&first, 400);
    write_and_purge(&log, 0..60);
    drop(log);
    assert!(!first.exists(), "the old segments are deleted");
    let log = open(work.path()).expect("opens");
    let frames = log.read(SHARDS[0], 0, UNPURGED_ENTRIES, usize::MAX).expect("read");
    let is_intact: Vec<bool> =
        frames.iter().map(|frame| codec::read_entry(frame).is_ok()).collect();
    assert_eq!(is_intact, [false, true, true, true, true]);
}

/// A closed log of one shard with several sealed segments.
fn sealed_log() -> TempDir {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    for index in 0..20 {
        submit(&log, SHARDS[1], vec![append(1, index, 300)]).expect("written");
    }
    work
}

fn flip_bit(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("the file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("a byte");
    file.write_all_at(&[byte[0] ^ 4], at).expect("flipped");
}

#[test]
fn damaged_sealed_segment_fails_at_start_or_when_it_is_read() {
    let second = |work: &TempDir| work.path().join("log/segment-00000000000000000002");
    let work = sealed_log();
    flip_bit(&second(&work), 800);
    let log = open(work.path()).expect("a start does not read the records");
    let read = read_all(&log);
    assert!(read.as_ref().is_err_and(|error| error.to_string().contains("checksum")), "{read:?}");
    for back in [1, 9, 14, 40] {
        let work = sealed_log();
        let length = fs::metadata(second(&work)).expect("the file").len();
        flip_bit(&second(&work), length - back);
        let refused = open(work.path()).err().expect("refused");
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{back} from the end: {refused}");
    }
}

#[test]
fn missing_segment_prevents_the_start() {
    let newest = |work: &TempDir| {
        read_log_files(work.path()).into_keys().rfind(|name| name.starts_with("segment-"))
    };
    for (name, what) in [
        (Some("segment-00000000000000000001".to_owned()), "missing"),
        (Some("segment-00000000000000000002".to_owned()), "missing"),
        (None, "synced up to"),
    ] {
        let work = sealed_log();
        let name = name.or_else(|| newest(&work)).expect("segments");
        fs::remove_file(work.path().join("log").join(name)).expect("removed");
        let refused = open(work.path()).err().expect("refused");
        assert!(refused.to_string().contains(what), "{refused}");
    }
}

#[test]
fn damage_before_the_last_write_is_found_with_an_outdated_sync_marker() {
    let work = temp_dir();
    let log = SegmentLog::open(&work.path().join("log"), Arc::default()).expect("a new log opens");
    let outdated = fs::read(work.path().join("log.synced")).expect("the sync marker");
    for index in 0..5 {
        submit(&log, SHARDS[1], vec![append(1, index, 300)]).expect("written");
    }
    drop(log);
    fs::write(work.path().join("log.synced"), outdated).expect("written");
    let path = work.path().join("log/segment-00000000000000000001");
    flip_bit(&path, 400);
    let refused = open(work.path()).err().expect("refused");
    assert!(refused.to_string().contains("later write"), "{refused}");
}

/// Scrubs the log in small steps. Returns the damaged entries, and the bytes read.
fn scrub_all(log: &SegmentLog) -> (Vec<(ShardId, u64)>, u64) {
    let (mut damaged, mut bytes, mut next) = (Vec::new(), 0, Some(ScrubPosition::default()));
    while let Some(from) = next {
        let scrubbed = log.scrub(from, 400);
        assert!(
            scrubbed
                .next
                .is_none_or(|next| (next.segment, next.offset) > (from.segment, from.offset)),
            "each step advances"
        );
        damaged.extend(scrubbed.damaged);
        bytes += scrubbed.bytes;
        next = scrubbed.next;
    }
    (damaged, bytes)
}

/// The segment with an entry of [`sealed_log`], and the offset of its payload.
fn payload_position(work: &TempDir, index: u8) -> (PathBuf, u64) {
    let found = read_log_files(work.path()).into_iter().find_map(|(name, bytes)| {
        let at = bytes.windows(300).position(|window| window == [index; 300])?;
        name.starts_with("segment-").then(|| (work.path().join("log").join(name), at as u64))
    });
    found.expect("a segment has the entry")
}

#[test]
fn scrub_finds_all_damaged_entries_that_are_not_purged() {
    let work = sealed_log();
    let log = open(work.path()).expect("opens");
    let (damaged, all_bytes) = scrub_all(&log);
    assert!(
        damaged.is_empty() && all_bytes > 20 * 300,
        "read {all_bytes} bytes of an intact log, and found {damaged:?}"
    );
    for (entry, offset) in [(3_u8, 0), (7, 299), (12, 150)] {
        let (path, at) = payload_position(&work, entry);
        flip_bit(&path, at + offset);
    }
    // The header of a record.
    let (path, at) = payload_position(&work, 9);
    flip_bit(&path, at - codec::FRAME_HEADER_BYTES as u64 - 10);
    let mut damaged = scrub_all(&log).0;
    damaged.sort_unstable();
    assert_eq!(damaged, [3, 7, 9, 12].map(|entry| (SHARDS[1], entry)));
    submit(&log, SHARDS[1], vec![LogOp::Purge { upto: id(1, 7) }]).expect("written");
    submit(&log, SHARDS[1], vec![LogOp::TruncateFrom { index: 12 }]).expect("written");
    wait_for_housekeeping(&log);
    let (damaged, bytes_after_purge) = scrub_all(&log);
    assert_eq!(damaged, [(SHARDS[1], 9)], "others are purged or truncated");
    assert!(bytes_after_purge < all_bytes);
}

#[test]
fn scrub_finds_damaged_headers_and_footers() {
    for (from_end, at) in [(Some(1), 0), (Some(14), 0), (Some(40), 0), (None, 3), (None, 30)] {
        let work = sealed_log();
        let log = open(work.path()).expect("opens");
        let path = work.path().join("log/segment-00000000000000000002");
        let length = fs::metadata(&path).expect("the file").len();
        flip_bit(&path, from_end.map_or(at, |back| length - back));
        let (damaged, _) = scrub_all(&log);
        let [(shard, last)] = damaged[..] else {
            panic!("expected the last entry of one shard: {damaged:?}")
        };
        submit(&log, shard, vec![LogOp::Purge { upto: id(1, last) }]).expect("written");
        wait_for_housekeeping(&log);
        assert_eq!(scrub_all(&log).0, []);
        drop(log);
        open(work.path()).expect("the log opens without the segment");
    }
}

#[test]
fn scrub_reports_no_damage_in_new_purged_or_reused_segments() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    submit(&log, SHARDS[1], vec![append(1, 0, 300)]).expect("written");
    assert_eq!(scrub_all(&log).0, []);
    let mut index = 0;
    let mut write = |count: u64| {
        for _ in 0..count {
            index += 1;
            submit(&log, SHARDS[1], vec![append(1, index, 300)]).expect("written");
        }
        index
    };
    write(30);
    for round in 0..20 {
        let from = ScrubPosition {
            only_shard: None,
            segment: log.oldest_segment().header.number,
            ..ScrubPosition::default()
        };
        let before = log.scrub(from, 400);
        let last = write(12);
        submit(&log, SHARDS[1], vec![LogOp::Purge { upto: id(1, last - 3) }]).expect("written");
        wait_for_housekeeping(&log);
        let after = log.scrub(before.next.expect("there are more sealed segments"), u64::MAX);
        assert_eq!((before.damaged, after.damaged), (Vec::new(), Vec::new()), "round {round}");
    }
    assert!(
        read_log_files(work.path()).keys().any(|name| name.starts_with("spare-")),
        "files were reused"
    );
}

#[test]
fn after_a_scrub_the_log_opens_wherever_a_bit_of_the_newest_segment_has_flipped() {
    let vote = Vote { leader_id: LeaderId { term: 3, node_id: 1 }, committed: false };
    for offset in (0..200).step_by(7) {
        let work = temp_dir();
        let log = open(work.path()).expect("a new log opens");
        for op in
            [LogOp::Vote(vote), append(1, 0, 10), LogOp::Purge { upto: id(1, 0) }, append(1, 1, 10)]
        {
            submit(&log, SHARDS[1], vec![op]).expect("written");
        }

        flip_bit(&work.path().join("log/segment-00000000000000000001"), offset);
        for (shard, entry) in scrub_all(&log).0 {
            submit(&log, shard, vec![LogOp::Purge { upto: id(1, entry) }]).expect("written");
        }
        drop(log);

        let state = open(work.path()).and_then(|log| log.start(SHARDS[1]));
        let state = state.unwrap_or_else(|error| panic!("offset {offset}: {error}"));
        assert_eq!((state.vote, state.last), (Some(vote), Some(id(1, 1))));
    }
}

#[test]
fn a_scrub_ends_although_the_log_grows_faster() {
    let log = open_simulated(&SimulatedFiles::default(), SMALL_SEGMENT_BYTES);
    let mut position = ScrubPosition::default();
    for round in 0..20 {
        for index in 9 * round..9 * (round + 1) {
            submit(&log, SHARDS[1], vec![append(1, index, 900)]).expect("written");
        }
        let Some(next) = log.scrub(position, u64::MAX).next else { return };
        position = next;
    }
    panic!("the scrub never gets to the rows");
}

#[test]
fn cleared_log_keeps_only_the_vote_even_within_one_write() {
    let work = temp_dir();
    let log = open(work.path()).expect("a new log opens");
    let vote = Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: false };
    submit(&log, SHARDS[1], vec![LogOp::Vote(vote)]).expect("written");
    let added = [append(1, 0, 10), LogOp::Committed(Some(id(1, 0)))];
    let removed = [
        LogOp::TruncateFrom { index: 0 },
        LogOp::Purge { upto: reset_id() },
        LogOp::Committed(None),
    ];
    submit(&log, SHARDS[1], added.into_iter().chain(removed).collect()).expect("written");
    let start = log.start(SHARDS[1]).expect("intact");
    assert_eq!((start.vote, start.committed, start.last), (Some(vote), None, None));
}
