//! Tests of the segment log and of the log in memory: openraft's test suite, snapshots, and damaged
//! files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _};
use openraft::StorageError;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{
    IOFlushed, RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _,
};
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;
use tercet_machine::{
    Context, HaltReason, Halted, Key, LoadError, LogIndex, Machine, RowSource, Rows, ShardId,
};

use super::engine::{LogEngine, LogJob, LogOp, ShardLogState};
use super::{FsyncHistogram, MemoryDisk, RemoteLog, SegmentLog, ShardLog, SimulatedLog};
use crate::codec;
use crate::identity::NodeMetadata;
use crate::limits::MAX_PREFETCHED_ENTRY_BYTES;
use crate::raft_types::{Config, Entry, LogId, Payload};
use crate::simulation::failing_storage::FailingRows;
use crate::state::{
    AppliedState, Applier, ApplyLoop, MemoryRows, RocksBudget, RocksRows, RowEngine,
};

const SHARD: ShardId = ShardId(7);
const PAYLOAD: [u8; 300] = [0x5a; 300];

/// A state machine without state.
#[derive(Debug)]
struct EmptyMachine;

/// The command and the reply of [`EmptyMachine`].
#[derive(Debug)]
struct EmptyCommand(u8);

tercet_machine::layout!(struct EmptyCommand(byte));

impl Machine for EmptyMachine {
    type Command = EmptyCommand;
    type Reply = EmptyCommand;
    type Record = ();

    fn load(_: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(Self)
    }

    fn keys(&self, _: &EmptyCommand, _: &mut Vec<Key>) {}

    fn apply(&mut self, _: &Context, command: EmptyCommand, _: &mut Rows) -> EmptyCommand {
        command
    }

    fn save(&mut self, _: &mut Rows) {}
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn open(dir: &Path) -> io::Result<SegmentLog> {
    SegmentLog::open(&dir.join("log"), Arc::default())
}

fn apply_loop(rows: Arc<dyn RowEngine>, log: ShardLog) -> ApplyLoop {
    let state = AppliedState::<EmptyMachine>::load(SHARD, rows, NodeMetadata::latest())
        .expect("empty rows load");
    ApplyLoop::new(Arc::new(state), log)
}

struct OnDisk;

impl StoreBuilder<Config, ShardLog, ApplyLoop, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, ShardLog, ApplyLoop), StorageError<Config>> {
        let dir = temp_dir();
        let log = ShardLog::open(SHARD, Arc::new(open(dir.path()).expect("a new log opens")));
        let log = log.expect("an empty shard opens");
        let rows =
            RocksRows::open(&dir.path().join("rows"), RocksBudget::default(), log.clone(), None);
        Ok((dir, log.clone(), apply_loop(Arc::new(rows.expect("new rows open")), log)))
    }
}

struct InMemory;

impl StoreBuilder<Config, ShardLog, ApplyLoop> for InMemory {
    async fn build(&self) -> Result<((), ShardLog, ApplyLoop), StorageError<Config>> {
        let engine =
            SimulatedLog::open(Arc::new(MemoryDisk::default()), || Duration::from_micros(100));
        let log = ShardLog::open(SHARD, Arc::new(engine)).expect("an empty shard opens");
        Ok(((), log.clone(), apply_loop(Arc::new(MemoryRows::default()), log)))
    }
}

#[tokio::test]
async fn segment_log_passes_the_suite_of_openraft() {
    Suite::test_all(OnDisk).await.expect("all tests pass");
}

#[tokio::test(start_paused = true)]
async fn memory_log_passes_the_suite_of_openraft() {
    Suite::test_all(InMemory).await.expect("all tests pass");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_snapshot_is_installed() {
    let dir = temp_dir();
    let log = ShardLog::open(SHARD, Arc::new(open(dir.path()).expect("a new log opens")));
    let (position, copy) = MemoryRows::default().checkpoint().expect("a checkpoint");
    let blocks_other_task = || {
        let (sender, receiver) = channel();
        tokio::spawn(async move { sender.send(()) });
        receiver.recv_timeout(Duration::from_secs(30)).is_err()
    };
    let rows =
        FailingRows { inner: MemoryRows::default(), is_failing: Box::new(blocks_other_task) };
    let mut apply_loop = apply_loop(Arc::new(rows), log.expect("an empty shard opens"));
    let installed =
        tokio::spawn(async move { apply_loop.install_snapshot(&position.meta(), copy).await });
    installed.await.expect("it ends").expect("the other task runs during the installation");
}

#[tokio::test]
async fn snapshot_ends_the_halt_of_a_shard() {
    let (position, rows) = MemoryRows::default().checkpoint().expect("a checkpoint");
    let state = AppliedState::<EmptyMachine>::load(
        SHARD,
        Arc::new(MemoryRows::default()),
        NodeMetadata::latest(),
    );
    let state = Arc::new(state.expect("empty rows load"));
    let reason = HaltReason::Panicked("a bug".to_owned());
    *state.halted.lock() = Some(Halted { index: LogIndex(7), reason });
    let engine = SimulatedLog::open(Arc::default(), Duration::default);
    let log = ShardLog::open(SHARD, Arc::new(engine)).expect("an empty shard opens");
    let mut apply_loop = ApplyLoop::new(Arc::clone(&state) as Arc<dyn Applier>, log);
    apply_loop.install_snapshot(&position.meta(), rows).await.expect("installed");
    assert_eq!(*state.halted.lock(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn apply_batch_ends_at_one_mebibyte() {
    let rows = Arc::new(MemoryRows::default());
    let state = AppliedState::<EmptyMachine>::load(SHARD, rows, NodeMetadata::latest());
    let state = Arc::new(state.expect("empty rows load"));
    let engine = SimulatedLog::open(Arc::default(), Duration::default);
    let log = ShardLog::open(SHARD, Arc::new(engine)).expect("an empty shard opens");
    let mut apply_loop = ApplyLoop::new(Arc::clone(&state) as Arc<dyn Applier>, log);

    // The entries cannot be decoded, so the halt shows when the first batch is applied.
    let mut first_batch = Vec::new();
    let entries = (1..=4).map(|index| {
        if state.halted.lock().is_none() {
            first_batch.push(index);
        }

        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let payload = openraft::EntryPayload::Normal(Payload::new(vec![0x5a; 512 * 1024].into()));
        Ok((Entry { log_id, payload }, None))
    });
    apply_loop.apply(futures::stream::iter(entries)).await.expect("a halt is no error");
    assert_eq!(first_batch, [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_entries_are_read_only_when_they_are_applied() {
    let engine = SimulatedLog::open(Arc::default(), Duration::default);
    let mut log = ShardLog::open(SHARD, Arc::new(engine)).expect("an empty shard opens");
    let sizes = [1, MAX_PREFETCHED_ENTRY_BYTES, MAX_PREFETCHED_ENTRY_BYTES + 1, 1 << 20, 7];
    let entries = Vec::from_iter((1..).zip(sizes).map(|(index, bytes)| Entry {
        log_id: LogId::new(LeaderId { term: 1, node_id: 1 }, index),
        payload: openraft::EntryPayload::Normal(Payload::new(vec![0x5a; bytes].into())),
    }));
    log.append(entries.clone(), IOFlushed::noop()).await.expect("appended");

    let prefetched: Vec<Entry> = log.entries_stream(1..6).await.try_collect().await.expect("read");
    let prefetched_sizes: Vec<usize> = prefetched.iter().map(codec::payload_bytes).collect();
    assert_eq!(prefetched_sizes, [1, MAX_PREFETCHED_ENTRY_BYTES, 0, 0, 7]);

    for (prefetched, entry) in prefetched.into_iter().zip(entries) {
        assert_eq!(log.complete_prefetched(prefetched).await.expect("read"), entry);
    }
}

#[test]
fn host_cannot_be_read_while_rows_are_committed() {
    let state = Arc::new_cyclic(|state: &Weak<AppliedState<EmptyMachine>>| {
        let state = Weak::clone(state);
        let is_readable =
            move || state.upgrade().is_none_or(|state| !state.host.is_locked_exclusive());
        let rows = FailingRows { inner: MemoryRows::default(), is_failing: Box::new(is_readable) };
        AppliedState::load(SHARD, Arc::new(rows), NodeMetadata::latest()).expect("empty rows load")
    });
    let log_id = |index: u64| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    let entry = Entry { log_id: log_id(1), payload: openraft::EntryPayload::Blank };
    state.apply(vec![entry]).expect("the host is locked while an entry is applied");
    assert_eq!(state.rows.position().expect("a position").applied, Some(log_id(1)));
    let (position, copy) = MemoryRows::default().checkpoint().expect("a checkpoint");
    state.install(&position.meta(), &copy).expect("the host is locked while rows are replaced");
}

fn append(index: u64) -> LogOp {
    let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    let payload = openraft::EntryPayload::Normal(Payload::new(Bytes::from_static(&PAYLOAD)));
    LogOp::Append { index, frame: codec::Frame::of(&Entry { log_id, payload }) }
}

fn try_submit(log: &SegmentLog, ops: Vec<LogOp>) -> io::Result<()> {
    let (sender, receiver) = channel();
    let done = move |result: io::Result<()>| sender.send(result).expect("the test waits");
    log.submit(LogJob { shard: SHARD, ops, done: Some(Box::new(done)) });
    receiver.recv().expect("the writer answers")
}

fn submit(log: &SegmentLog, ops: Vec<LogOp>) {
    try_submit(log, ops).expect("written");
}

/// A closed log of `entries` entries, each with an fsync of its own.
fn closed_log(entries: u64) -> TempDir {
    let dir = temp_dir();
    let log = open(dir.path()).expect("a new log opens");
    for index in 0..entries {
        submit(&log, vec![append(index)]);
    }
    dir
}

fn reopen(dir: &Path) -> io::Result<ShardLogState> {
    open(dir)?.start(SHARD)
}

/// The first segment, and the end of its records.
fn first_segment(dir: &Path) -> (PathBuf, u64) {
    let marker = fs::read(dir.join("log.synced")).expect("the sync marker");
    let end = u32::from_be_bytes(marker[8..12].try_into().expect("four bytes"));
    (dir.join("log").join("segment-00000000000000000001"), u64::from(end))
}

#[tokio::test]
async fn cleared_log_remembers_its_last_entry_for_votes() {
    let dir = closed_log(3);
    let shard_log = || {
        let engine = open(dir.path()).expect("the log opens");
        ShardLog::open(SHARD, Arc::new(engine)).expect("the shard opens")
    };
    let last = shard_log().state().last.expect("it has entries");
    for _ in 0..2 {
        shard_log().clear().await.expect("cleared");
        let log = shard_log();
        assert_eq!(log.state().last, None);
        let candidates = [None, Some(LogId::new(last.leader_id, last.index - 1)), Some(last)];
        assert_eq!(candidates.map(|id| log.is_behind_cleared(id)), [true, true, false]);
    }
}

#[test]
fn closed_log_opens_with_all_entries() {
    let dir = closed_log(20);
    let start = reopen(dir.path()).expect("an intact log opens");
    assert_eq!(start.last.map(|id| id.index), Some(19));
}

#[test]
fn sync_marker_of_zeros_is_accepted_only_before_the_first_segment() {
    for bytes in [0, 5, 20] {
        for (dir, opens) in [(temp_dir(), true), (closed_log(20), false)] {
            fs::write(dir.path().join("log.synced"), vec![0_u8; bytes]).expect("the sync marker");
            assert_eq!(reopen(dir.path()).is_ok(), opens, "a marker of {bytes} zeros");
        }
    }
}

#[test]
fn truncated_log_prevents_the_start() {
    for cut in [1, 100, 1000, 4000] {
        let dir = closed_log(20);
        let (path, length) = first_segment(dir.path());
        File::options()
            .write(true)
            .open(&path)
            .expect("the file")
            .set_len(length - cut)
            .expect("cut");
        let result = reopen(dir.path());
        assert!(result.is_err(), "{cut} bytes are missing: {result:?}");
    }
}

/// A member that has all entries.
struct MemberWithEntries;

impl RemoteLog for MemberWithEntries {
    fn fetch(&self, index: u64) -> BoxFuture<'_, Option<Entry>> {
        let LogOp::Append { frame, .. } = append(index) else { panic!("not an append") };
        Box::pin(async move { codec::read_entry(&frame.join()).ok() })
    }
}

/// A member that has purged all entries.
struct MemberWithoutEntry;

impl RemoteLog for MemberWithoutEntry {
    fn fetch(&self, _: u64) -> BoxFuture<'_, Option<Entry>> {
        Box::pin(async { None })
    }
}

#[tokio::test]
async fn damaged_entry_is_fetched_from_a_member_only_if_it_is_committed() {
    let dir = closed_log(20);
    let committed = LogId::new(LeaderId { term: 1, node_id: 1 }, 12);
    submit(
        &open(dir.path()).expect("an intact log opens"),
        vec![LogOp::Committed(Some(committed))],
    );
    let path = dir.path().join("log").join("segment-00000000000000000001");
    let bytes = fs::read(&path).expect("the segment");
    let is_payload = |at: &usize| bytes[*at..].starts_with(&PAYLOAD) && bytes[at - 1] != PAYLOAD[0];
    let payloads: Vec<usize> = (1..bytes.len()).filter(is_payload).collect();
    let file = File::options().write(true).open(&path).expect("the segment");
    for damaged in [0, 5, 6, 15] {
        file.write_all_at(&[0], payloads[damaged] as u64 + 7).expect("damaged");
    }
    let mut log = ShardLog::open(SHARD, Arc::new(open(dir.path()).expect("its footer is intact")))
        .expect("opened");
    assert!(log.try_get_log_entries(0..15).await.is_err(), "no member is known");
    log.set_remote_log(Arc::new(MemberWithoutEntry));
    assert!(log.try_get_log_entries(0..15).await.is_err(), "the member does not have it");
    log.set_remote_log(Arc::new(MemberWithEntries));
    let read = log.try_get_log_entries(0..15).await.expect("all damaged entries are committed");
    let expected: Vec<Entry> = (0..15)
        .map(|index| MemberWithEntries.fetch(index).now_or_never().flatten().expect("intact"))
        .collect();
    assert_eq!(read, expected);
    assert_eq!(log.damaged(), Some(6), "the last damaged entry");
    let refused = log.try_get_log_entries(0..20).await;
    assert!(
        refused.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData),
        "{refused:?}"
    );
}

#[tokio::test]
async fn reader_gets_no_later_entries_instead_of_purged_ones() {
    let dir = closed_log(20);
    let upto = LogId::new(LeaderId { term: 1, node_id: 1 }, 9);
    submit(&open(dir.path()).expect("an intact log opens"), vec![LogOp::Purge { upto }]);
    let mut log =
        ShardLog::open(SHARD, Arc::new(open(dir.path()).expect("it opens again"))).expect("opened");
    for (from, expected) in [(5, None), (9, None), (10, Some(10))] {
        let read = log.limited_get_log_entries(from, 15).await.expect("read");
        assert_eq!(read.first().map(|entry| entry.log_id.index), expected, "from {from}");
    }
}

#[test]
fn any_flipped_bit_prevents_the_start() {
    const POSITIONS: u64 = 60;
    for position in 0..POSITIONS {
        let dir = closed_log(20);
        let (path, length) = first_segment(dir.path());
        let file = File::options().read(true).write(true).open(&path).expect("the file");
        let at = length * position / POSITIONS + 3;
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).expect("a byte");
        file.write_all_at(&[byte[0] ^ 0x10], at).expect("the byte flipped");
        let result = reopen(dir.path());
        assert!(result.is_err(), "a flipped bit in byte {at}: {result:?}");
    }
}

#[test]
fn record_that_was_damaged_before_the_write_prevents_the_start() {
    let dir = closed_log(5);
    let LogOp::Append { index, frame } = append(5) else { panic!("not an append") };
    let mut broken = frame.join().to_vec();
    broken[40] ^= 1;
    let log = open(dir.path()).expect("an intact log opens");
    submit(
        &log,
        vec![
            LogOp::Append {
                index,
                frame: codec::Frame { head: Bytes::from(broken), payload: Bytes::new() },
            },
            append(6),
        ],
    );
    drop(log);
    let result = reopen(dir.path());
    assert!(
        result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData),
        "{result:?}"
    );
}

#[test]
fn later_write_is_found_megabytes_after_a_damaged_record() {
    let dir = closed_log(5);
    let LogOp::Append { index, frame } = append(5) else { panic!("not an append") };
    // The frame's checksum does not cover this payload.
    let frame = codec::Frame { head: frame.join(), payload: Bytes::from(vec![1; 2_500_001]) };
    let log = open(dir.path()).expect("an intact log opens");
    submit(&log, vec![LogOp::Append { index, frame }]);
    submit(&log, vec![append(6)]);
    drop(log);
    let error = reopen(dir.path()).expect_err("the log is damaged");
    assert!(error.to_string().contains("but a later write at"), "{error}");
}

#[test]
fn gap_between_entries_stops_the_log() {
    let dir = closed_log(5);
    let log = open(dir.path()).expect("an intact log opens");
    let refused = try_submit(&log, vec![append(7)]);
    assert!(refused.as_ref().is_err_and(|error| error.to_string().contains("gap")), "{refused:?}");
    let later = try_submit(&log, vec![append(5)]);
    assert!(later.is_err(), "the log has stopped");
    drop(log);
    let state = reopen(dir.path()).expect("earlier entries are intact");
    assert_eq!(state.last.map(|id| id.index), Some(4));
}

#[test]
fn each_job_needs_one_fsync() {
    let dir = temp_dir();
    let histogram = Arc::new(FsyncHistogram::default());
    let log =
        SegmentLog::open(&dir.path().join("log"), Arc::clone(&histogram)).expect("a new log opens");
    submit(&log, vec![append(0), append(1)]);
    submit(&log, vec![append(2)]);
    assert_eq!(histogram.count(), 2, "one for each job");
}
