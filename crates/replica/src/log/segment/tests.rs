//! Tests of segment files: crashes at every fsync, failed fsyncs, damage, and garbage collection.
//!
//! The crash test runs a random script of jobs and copies the disk before each fsync. Each copy,
//! also with a torn last write, must open with everything that was acknowledged. The copy may also
//! contain a part of the job that was being written.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tempfile::TempDir;
use tercet_machine::ShardId;

use super::SegmentLog;
use super::disk::SyncHook;
use crate::codec;
use crate::log::engine::{LogEngine as _, LogJob, LogOp, ScrubPosition, reset_id};
use crate::raft_types::{Entry, LogId, Payload, Vote};

/// A segment of this size holds only a few records.
const SMALL_SEGMENT_BYTES: u64 = 2048;
const SHARDS: [ShardId; 3] = [ShardId(0), ShardId(1), ShardId(2)];

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

fn append(term: u64, index: u64, bytes: usize) -> LogOp {
    let fill = u8::try_from(index % 251).expect("small");
    let payload = openraft::EntryPayload::Normal(Payload::new(Bytes::from(vec![fill; bytes])));
    LogOp::Append { index, frame: codec::Frame::of(&Entry { log_id: id(term, index), payload }) }
}

/// The frame that an append writes.
fn frame_of(op: &LogOp) -> Bytes {
    if let LogOp::Append { frame, .. } = op { frame.join() } else { Bytes::new() }
}

/// The number of jobs in the random script of the crash test.
const SCRIPT_JOBS: usize = 50;

/// The expected log of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ExpectedLog {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Bytes>,
}

type ExpectedLogs = BTreeMap<ShardId, ExpectedLog>;

fn apply_op(expected_logs: &mut ExpectedLogs, shard: ShardId, op: &LogOp) {
    let expected = expected_logs.entry(shard).or_default();
    match op {
        LogOp::Append { index, frame } => {
            expected.entries.insert(*index, frame.join());
        }
        LogOp::TruncateFrom { index } => {
            expected.entries.split_off(index);
        }
        LogOp::Purge { upto } => {
            expected.purged = Some(*upto);
            expected.entries = expected.entries.split_off(&(upto.index + 1));
        }
        LogOp::Vote(vote) => expected.vote = Some(*vote),
        LogOp::Committed(_) | LogOp::Cleared(_) => {}
    }
    // `read_all` leaves out shards with an empty log, so the expectation must do that too.
    if *expected == ExpectedLog::default() {
        expected_logs.remove(&shard);
    }
}

fn read_all(log: &SegmentLog) -> io::Result<ExpectedLogs> {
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

fn open(dir: &Path, hook: Option<SyncHook>) -> io::Result<SegmentLog> {
    SegmentLog::open_with(&dir.join("log"), Arc::default(), SMALL_SEGMENT_BYTES, hook)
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

/// The next job of a script: mostly appends, sometimes a vote, a truncation or a purge.
fn random_job(rng: &mut StdRng, expected_logs: &ExpectedLogs, term: u64) -> (ShardId, Vec<LogOp>) {
    let shard = SHARDS[rng.random_range(0..SHARDS.len())];
    let expected = expected_logs.get(&shard).cloned().unwrap_or_default();
    let first = expected.purged.map_or(0, |id| id.index + 1);
    let next = expected.entries.keys().next_back().map_or(first, |last| last + 1);
    let ops = match rng.random_range(0..10) {
        0 => vec![LogOp::Vote(Vote { leader_id: LeaderId { term, node_id: 1 }, committed: false })],
        1 if next > first => vec![LogOp::TruncateFrom { index: rng.random_range(first..next) }],
        2 | 3 if next > first => {
            vec![LogOp::Purge { upto: id(term, rng.random_range(first..next)) }]
        }
        // A snapshot was installed: the log is empty, and continues after it.
        4 if rng.random_range(0..4) == 0 => {
            vec![LogOp::Purge { upto: id(term, next + 5) }, append(term, next + 6, 40)]
        }
        _ => {
            let count = rng.random_range(1..4);
            let mut ops: Vec<_> = (next..next + count)
                .map(|at| append(term, at, rng.random_range(1..1500)))
                .collect();
            ops.push(LogOp::Committed(next.checked_sub(1).map(|last| id(term, last))));
            ops
        }
    };
    (shard, ops)
}

fn copy_log_files(from: &Path, to: &Path) {
    fs::create_dir_all(to.join("log")).expect("a directory");
    for item in fs::read_dir(from.join("log")).expect("the log") {
        let path = item.expect("an item").path();
        fs::copy(&path, to.join("log").join(path.file_name().expect("a name"))).expect("copied");
    }
    fs::copy(from.join("log.synced"), to.join("log.synced")).expect("copied");
}

fn read_log_files(image: &Path) -> BTreeMap<String, Vec<u8>> {
    let items =
        fs::read_dir(image.join("log")).expect("the log").map(|item| item.expect("an item").path());
    let name = |path: &PathBuf| path.file_name().expect("a name").to_string_lossy().into_owned();
    items.map(|path| (name(&path), fs::read(&path).expect("a file"))).collect()
}

/// What a power failure can leave of the bytes that differ between two versions of a file.
fn torn_versions(rng: &mut StdRng, old: &[u8], new: &[u8]) -> Vec<Vec<u8>> {
    let Some(from) = (0..new.len()).find(|at| old.get(*at) != Some(&new[*at])) else {
        return Vec::new();
    };
    let to =
        (from..new.len()).rev().find(|at| old.get(*at) != Some(&new[*at])).expect("one differs")
            + 1;
    let mut versions = Vec::new();
    for at in [from, rng.random_range(from..to), to - 1] {
        let mut version = new[..at].to_vec();
        match rng.random_range(0..3) {
            0 => version.extend_from_slice(old.get(at..).unwrap_or_default()),
            1 => version.resize(new.len(), 0),
            _ => {}
        }
        versions.push(version);
    }
    // One sector was not written, but later ones were.
    let sector = rng.random_range(from..to);
    let mut with_gap = new.to_vec();
    for (at, byte) in with_gap.iter_mut().enumerate().take(to).skip(sector).take(64) {
        *byte = old.get(at).copied().unwrap_or(0);
    }
    versions.push(with_gap);
    versions
}

/// Disk contents that a crash between two fsyncs can leave: all changes arrived, one write is torn,
/// or a deleted segment is still there. `earlier` and `later` are the copies of the disk that were
/// made before the earlier and the later fsync.
fn crash_images(rng: &mut StdRng, earlier: &Path, later: &Path) -> Vec<BTreeMap<String, Vec<u8>>> {
    let (old, new) = (read_log_files(earlier), read_log_files(later));
    let mut images = vec![new.clone()];
    for (name, bytes) in &new {
        let Some(old_bytes) = old.get(name).filter(|old_bytes| *old_bytes != bytes) else {
            continue;
        };
        for torn in torn_versions(rng, old_bytes, bytes) {
            let mut image = new.clone();
            image.insert(name.clone(), torn);
            images.push(image);
        }
    }
    for (name, bytes) in
        old.iter().filter(|(name, _)| !new.contains_key(*name) && name.starts_with("segment-"))
    {
        let mut image = new.clone();
        image.insert(name.clone(), bytes.clone());
        images.push(image);
    }
    images
}

/// Summarizes logs as text, with checksums in place of frames, so that failures are readable.
fn summarize(expected_logs: &ExpectedLogs) -> String {
    let entry = |(index, frame): (&u64, &Bytes)| format!("{index}:{:08x}", crc32fast::hash(frame));
    let expected = |(shard, expected): (&ShardId, &ExpectedLog)| {
        let entries: Vec<String> = expected.entries.iter().map(entry).collect();
        format!(
            "{} voted {:?} purged {:?} {}",
            shard.0,
            expected.vote,
            expected.purged,
            entries.join(" ")
        )
    };
    expected_logs.iter().map(expected).collect::<Vec<_>>().join("; ")
}

/// Runs a random script and copies the disk before each fsync. Returns the number of jobs that were
/// acknowledged before each copy, and the script.
fn run_script(
    rng: &mut StdRng,
    work: &Path,
    jobs: usize,
) -> (Vec<usize>, Vec<(ShardId, Vec<LogOp>)>) {
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let images = Arc::new(Mutex::new(Vec::new()));
    let (counter, acknowledged_at_copy, root) =
        (Arc::clone(&acknowledged), Arc::clone(&images), work.to_owned());
    let hook: SyncHook = Box::new(move |_| {
        let mut acknowledged_at_copy = acknowledged_at_copy.lock();
        copy_log_files(
            &root.join("live"),
            &root.join(format!("image-{}", acknowledged_at_copy.len())),
        );
        acknowledged_at_copy.push(counter.load(Ordering::SeqCst));
        Ok(())
    });
    let log = open(&work.join("live"), Some(hook)).expect("a new log opens");
    let (mut expected_logs, mut script) = (ExpectedLogs::new(), Vec::new());
    for number in 0..jobs {
        let (shard, ops) = random_job(rng, &expected_logs, 1 + number as u64 / 7);
        submit(&log, shard, ops.clone()).expect("written");
        acknowledged.fetch_add(1, Ordering::SeqCst);
        ops.iter().for_each(|op| apply_op(&mut expected_logs, shard, op));
        script.push((shard, ops));
    }
    assert_eq!(
        read_all(&log).expect("the log is read"),
        expected_logs,
        "the log is read as it was written"
    );
    drop(log);
    let images = images.lock().clone();
    (images, script)
}

#[test]
fn crash_at_any_fsync_keeps_acknowledged_jobs() {
    let from_env = std::env::var("TERCET_SEED").ok().and_then(|text| text.parse().ok());
    let seed: u64 = from_env.unwrap_or_else(rand::random);
    let mut rng = StdRng::seed_from_u64(seed);
    let work = temp_dir();
    let (acknowledged_jobs, script) = run_script(&mut rng, work.path(), SCRIPT_JOBS);
    let mut opened = 0;
    for copy_number in 1..acknowledged_jobs.len() {
        let mut acknowledged = ExpectedLogs::new();
        for (shard, ops) in &script[..acknowledged_jobs[copy_number]] {
            ops.iter().for_each(|op| apply_op(&mut acknowledged, *shard, op));
        }
        let mut allowed = vec![acknowledged.clone()];
        if let Some((shard, ops)) = script.get(acknowledged_jobs[copy_number]) {
            for op in ops {
                apply_op(&mut acknowledged, *shard, op);
                allowed.push(acknowledged.clone());
            }
        }
        let (before, image) = (
            work.path().join(format!("image-{}", copy_number - 1)),
            work.path().join(format!("image-{copy_number}")),
        );
        for (crash_number, crash) in crash_images(&mut rng, &before, &image).into_iter().enumerate()
        {
            let crashed_dir = temp_dir();
            copy_log_files(&image, crashed_dir.path());
            fs::remove_dir_all(crashed_dir.path().join("log")).expect("removed");
            fs::create_dir(crashed_dir.path().join("log")).expect("made");
            for (name, bytes) in crash {
                fs::write(crashed_dir.path().join("log").join(name), bytes).expect("written");
            }
            for nth in ["first", "second"] {
                let what =
                    format!("seed {seed}, image {copy_number}, crash {crash_number}, {nth} start");
                let log = open(crashed_dir.path(), None)
                    .unwrap_or_else(|error| panic!("{what}: {error}"));
                let found = read_all(&log).unwrap_or_else(|error| panic!("{what}: {error}"));
                let (found, allowed) =
                    (summarize(&found), allowed.iter().map(summarize).collect::<Vec<_>>());
                assert!(allowed.contains(&found), "{what}: {found:?} is none of {allowed:?}");
            }
            opened += 1;
        }
    }
    assert!(opened > 200, "only {opened} crash images were tested");
}

#[test]
fn failed_fsync_stops_the_log() {
    let (work, fails) = (temp_dir(), Arc::new(AtomicBool::new(false)));
    let broken = Arc::clone(&fails);
    let hook: SyncHook =
        Box::new(
            move |_| {
                if broken.load(Ordering::SeqCst) { Err(io::Error::other("EIO")) } else { Ok(()) }
            },
        );
    let log = open(work.path(), Some(hook)).expect("a new log opens");
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect("written");
    fails.store(true, Ordering::SeqCst);
    submit(&log, SHARDS[0], vec![append(1, 1, 10)]).expect_err("the sync failed");
    fails.store(false, Ordering::SeqCst);
    submit(&log, SHARDS[1], vec![append(1, 0, 10)]).expect_err("the log has stopped");
}

#[test]
fn zeros_are_written_ahead_of_small_writes_only() {
    let (work, syncs) = (temp_dir(), Arc::new(AtomicUsize::new(0)));
    let count = Arc::clone(&syncs);
    let hook: SyncHook = Box::new(move |_| {
        count.fetch_add(1, Ordering::SeqCst);
        Ok(())
    });
    let log = SegmentLog::open_with(&work.path().join("log"), Arc::default(), 1 << 20, Some(hook))
        .expect("opened");
    let syncs_of = |index, bytes| {
        let before = syncs.load(Ordering::SeqCst);
        submit(&log, SHARDS[0], vec![append(1, index, bytes)]).expect("written");
        wait_for_housekeeping(&log);
        syncs.load(Ordering::SeqCst) - before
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
    let work = temp_dir();
    // Fails as soon as the first segment is deleted.
    let hook: SyncHook = Box::new(|dir: &Path| {
        let is_there = dir.join("segment-00000000000000000001").exists();
        if is_there || !dir.join("segment-00000000000000000003").exists() {
            Ok(())
        } else {
            Err(io::Error::other("EIO"))
        }
    });
    let log = open(work.path(), Some(hook)).expect("a new log opens");
    for index in 0..8 {
        submit(&log, SHARDS[1], vec![append(1, index, 900)]).expect("written");
    }
    submit(&log, SHARDS[1], vec![LogOp::Purge { upto: id(1, 6) }])
        .expect("the job itself is written");
    submit(&log, SHARDS[1], vec![append(1, 8, 10)]).expect_err("the directory could not be synced");
    submit(&log, SHARDS[0], vec![append(1, 0, 10)]).expect_err("the log has stopped");
}

#[test]
fn failed_write_of_the_sync_marker_stops_the_log_after_the_reply() {
    let work = temp_dir();
    // A file that can be made read-only while it is open.
    let marker = memfd_create("marker", MemfdFlags::ALLOW_SEALING).expect("a file in memory");
    let path = format!("/proc/self/fd/{}", marker.as_raw_fd());
    symlink(path, work.path().join("log.synced")).expect("linked");
    let log = open(work.path(), None).expect("a new log opens");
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
    let log = open(work.path(), None).expect("a new log opens");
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

#[test]
fn segments_are_deleted_when_no_shard_needs_them() {
    let work = temp_dir();
    let log = open(work.path(), None).expect("a new log opens");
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
    let log = open(work.path(), None).expect("opens");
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
    let log = open(work.path(), None).expect("a new log opens");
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
    let log = open(work.path(), None).expect("opens");
    assert_eq!(log.read(SHARDS[0], 0, u64::MAX, usize::MAX).expect("read"), kept, "after a start");
    let start = log.start(SHARDS[1]).expect("intact");
    assert_eq!((start.purged, start.last), (Some(id(1, 398)), Some(id(1, 399))));
}

#[test]
fn crash_during_garbage_collection_loses_no_entry() {
    let (work, images) = (temp_dir(), Arc::new(AtomicUsize::new(0)));
    let live = work.path().join("live");
    let kept = write_unpurged_entries(&open(&live, None).expect("a new log opens"));
    let (root, count) = (work.path().to_owned(), Arc::clone(&images));
    let hook: SyncHook = Box::new(move |_| {
        let image = format!("image-{}", count.fetch_add(1, Ordering::SeqCst));
        copy_log_files(&root.join("live"), &root.join(image));
        Ok(())
    });
    let log = open(&live, Some(hook)).expect("opens");
    write_and_purge(&log, 0..60);
    drop(log);
    assert!(
        !live.join("log/segment-00000000000000000001").exists(),
        "the old segments are deleted"
    );
    for image in 0..images.load(Ordering::SeqCst) {
        let log = open(&work.path().join(format!("image-{image}")), None);
        let log = log.unwrap_or_else(|error| panic!("image {image}: {error}"));
        assert_eq!(
            log.read(SHARDS[0], 0, u64::MAX, usize::MAX).expect("read"),
            kept,
            "image {image}"
        );
    }
}

#[test]
fn garbage_collection_copies_damaged_entries_unchanged() {
    let work = temp_dir();
    let log = open(work.path(), None).expect("a new log opens");
    write_unpurged_entries(&log);
    let first = work.path().join("log/segment-00000000000000000001");
    flip_bit(&first, 400);
    write_and_purge(&log, 0..60);
    drop(log);
    assert!(!first.exists(), "the old segments are deleted");
    let log = open(work.path(), None).expect("opens");
    let frames = log.read(SHARDS[0], 0, UNPURGED_ENTRIES, usize::MAX).expect("read");
    let is_intact: Vec<bool> =
        frames.iter().map(|frame| codec::read_entry(frame).is_ok()).collect();
    assert_eq!(is_intact, [false, true, true, true, true]);
}

/// A closed log of one shard with several sealed segments.
fn sealed_log() -> TempDir {
    let work = temp_dir();
    let log = open(work.path(), None).expect("a new log opens");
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
    let log = open(work.path(), None).expect("a start does not read the records");
    let read = read_all(&log);
    assert!(read.as_ref().is_err_and(|error| error.to_string().contains("checksum")), "{read:?}");
    for back in [1, 9, 14, 40] {
        let work = sealed_log();
        let length = fs::metadata(second(&work)).expect("the file").len();
        flip_bit(&second(&work), length - back);
        let refused = open(work.path(), None).err().expect("refused");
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
        let refused = open(work.path(), None).err().expect("refused");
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
    let refused = open(work.path(), None).err().expect("refused");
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
    let log = open(work.path(), None).expect("opens");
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
        let log = open(work.path(), None).expect("opens");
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
        open(work.path(), None).expect("the log opens without the segment");
    }
}

#[test]
fn scrub_reports_no_damage_in_new_purged_or_reused_segments() {
    let work = temp_dir();
    let log = open(work.path(), None).expect("a new log opens");
    submit(&log, SHARDS[1], vec![append(1, 0, 300)]).expect("written");
    let (path, at) = (work.path().join("log/segment-00000000000000000001"), 400);
    flip_bit(&path, at);
    assert_eq!(scrub_all(&log), (Vec::new(), 0), "the newest segment is not checked");
    flip_bit(&path, at);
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
        let from = ScrubPosition { segment: log.oldest_segment().header.number, offset: 0 };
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
fn cleared_log_keeps_only_the_vote_even_within_one_write() {
    let work = temp_dir();
    let log = open(work.path(), None).expect("a new log opens");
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
