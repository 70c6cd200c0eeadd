//! The segment log on a simulated disk. A task takes the place of the writer's thread, so that an
//! fsync takes simulated time.
//!
//! The disk also has the flushed rows of each shard, so that a crash affects the log and the rows
//! together.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::ShardId;
use tokio::sync::{mpsc, watch};

use super::SegmentLog;
use super::disk::LogDir;
use super::writer::LogWriter;
use crate::log::cache::CacheBudget;
use crate::log::engine::{
    BodyLocation, LogEngine, LogJob, LogOp, LogScrubStep, ScrubPosition, ShardLogState,
};
use crate::log::fsync_stats::FsyncHistogram;
use crate::log::read_buffer::ReadBuffer;
use crate::log::simulated_files::SimulatedFiles;
use crate::rng::random_u64;

/// So small that a run seals, deletes and reuses many segments.
const SEGMENT_BYTES: u64 = 64 * 1024;
/// A write that begins a new segment makes about this many calls to the file system.
const MAX_STEPS_OF_A_WRITE: usize = 16;

/// The part of the state that survives a crash of the process.
#[derive(Default)]
struct DiskImage {
    files: SimulatedFiles,
    /// The flushed rows of each shard, encoded.
    rows: BTreeMap<ShardId, Bytes>,
}

impl DiskImage {
    fn open_writer(&self) -> io::Result<LogWriter> {
        self.files.fail_after(None);
        self.files.set_syncs_failing(false);

        let dir = LogDir::open(Arc::new(self.files.clone()), Path::new("/log"), SEGMENT_BYTES)?;
        LogWriter::open(dir)
    }
}

/// The part of the state that a crash loses.
struct Process {
    writer: LogWriter,
    /// Copies of the jobs that wait for their fsync, without the callbacks.
    in_flight: Vec<LogJob>,
    /// Flushes of rows, each under the entry that the log must have first.
    pending_rows: BTreeMap<(ShardId, u64), Bytes>,
    damage: BTreeMap<ShardId, EntryDamage>,
}

/// The entries of a shard that are damaged as they are read.
#[derive(Clone, Copy)]
struct EntryDamage {
    /// The committed index when the damage began. Later entries are intact.
    committed: u64,
    /// Every `nth` entry is damaged.
    nth: u64,
}

#[derive(Default)]
struct DiskState {
    image: DiskImage,
    backup: DiskImage,
    process: Option<Process>,
    /// The number of crashes so far. What was opened before the last one cannot write.
    crashes: u64,
    is_failing: bool,
    panics_on_write: bool,
}

impl DiskState {
    fn process(&mut self, crashes_at_open: u64) -> io::Result<&mut Process> {
        match &mut self.process {
            Some(process) if self.crashes == crashes_at_open => Ok(process),
            _ => Err(io::Error::other("the process has crashed")),
        }
    }

    fn write_pending_rows(&mut self) {
        let Some(process) = &mut self.process else { return };
        let index = process.writer.index();
        process.pending_rows.retain(|(shard, entry), rows| {
            let is_synced = index.read().next_index(*shard) > Some(*entry);
            if is_synced {
                self.image.rows.insert(*shard, rows.clone());
            }
            !is_synced
        });
    }
}

/// A simulated disk. It survives the restarts of its node.
#[derive(Default)]
pub(crate) struct MemoryDisk {
    state: Mutex<DiskState>,
    is_hanging: watch::Sender<bool>,
}

impl std::fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryDisk").finish_non_exhaustive()
    }
}

impl MemoryDisk {
    /// Makes writes of the log wait, or lets them continue.
    pub(crate) fn set_hanging(&self, is_hanging: bool) {
        self.is_hanging.send_replace(is_hanging);
    }

    /// Completes when the disk does not hang.
    pub(crate) async fn wait_while_hanging(&self) {
        // Cannot fail: `self` has the sender.
        let _ = self.is_hanging.subscribe().wait_for(|is_hanging| !is_hanging).await;
    }

    /// Makes the fsyncs of an open log fail, or ends that.
    pub(crate) fn set_failing(&self, is_failing: bool) {
        self.state.lock().is_failing = is_failing;
    }

    /// The indexes of a shard's entries in the open log. Returns `None` if there are none.
    pub(crate) fn log_indexes(&self, shard: ShardId) -> Option<Range<u64>> {
        let state = self.state.lock();
        let index = state.process.as_ref()?.writer.index();
        let index = index.read();
        Some(index.first_within(shard, u64::MAX)?..index.next_index(shard)?)
    }

    /// Makes the next write of the log panic, as a bug would.
    pub(crate) fn panic_on_next_write(&self) {
        self.state.lock().panics_on_write = true;
    }

    /// Ends the process at a random step of its write. What it has written stays in the page cache.
    pub(crate) fn kill_process(&self) {
        let mut state = self.state.lock();
        state.crashes += 1;
        let Some(mut process) = state.process.take() else { return };

        // Most writes are one step, and their sync is the second.
        let mut rng = StdRng::seed_from_u64(random_u64());
        let steps = if rng.random() { 1 } else { rng.random_range(0..MAX_STEPS_OF_A_WRITE) };
        state.image.files.fail_after(Some(steps));
        process.writer.commit(process.in_flight, &FsyncHistogram::default());
    }

    /// Ends the process, and loses or tears what was not synced.
    pub(crate) fn cut_power(&self) {
        self.kill_process();

        let mut rng = StdRng::seed_from_u64(random_u64());
        let written_share = rng.random();
        let files = &mut self.state.lock().image.files;
        *files = files.after_power_failure(&mut rng, written_share);
    }

    /// Damages every `nth` committed entry as it is read, until [`Self::repair`] or a crash.
    pub(crate) fn corrupt_entries(&self, nth: u64) {
        let mut state = self.state.lock();
        let Some(process) = &mut state.process else { return };
        for (shard, entries) in &process.writer.index().read().shards {
            let committed = entries.metadata.committed.map_or(0, |id| id.index);
            process.damage.insert(*shard, EntryDamage { committed, nth });
        }
    }

    pub(crate) fn repair(&self) {
        if let Some(process) = &mut self.state.lock().process {
            process.damage.clear();
        }
    }

    /// Whether the files of the log or the flushed rows have these bytes.
    pub(crate) fn contains(&self, wanted: &[u8]) -> bool {
        let image = &self.state.lock().image;
        image.files.any_file(|file| contains(file, wanted))
            || image.rows.values().any(|rows| contains(rows, wanted))
    }

    /// Loses the newest `count` synced entries of a shard, like a disk that ignores fsync. Flushed
    /// rows stay. The node must be down.
    pub(crate) fn lose_synced_entries(&self, shard: ShardId, count: usize) {
        let mut writer = self.state.lock().image.open_writer().expect("the log is intact");
        let next_index = writer.index().read().next_index(shard);
        let index = next_index.unwrap_or(0).saturating_sub(count as u64);

        let ops = vec![LogOp::TruncateFrom { index }, LogOp::Committed(None)];
        writer.commit(vec![LogJob { shard, ops, done: None }], &FsyncHistogram::default());
    }

    /// Saves the synced contents for [`Self::swap_with_backup`].
    pub(crate) fn back_up(&self) {
        let mut state = self.state.lock();
        let files = state.image.files.after_power_failure(&mut StdRng::seed_from_u64(0), 0.0);
        state.backup = DiskImage { files, rows: state.image.rows.clone() };
    }

    pub(crate) fn swap_with_backup(&self) {
        let state = &mut *self.state.lock();
        std::mem::swap(&mut state.image, &mut state.backup);
    }

    fn begin_write(&self, crashes_at_open: u64, jobs: &[LogJob]) {
        if let Ok(process) = self.state.lock().process(crashes_at_open) {
            let copies = jobs.iter().map(|job| LogJob {
                shard: job.shard,
                ops: job.ops.clone(),
                done: None,
            });
            process.in_flight = copies.collect();
        }
    }

    fn finish_write(&self, crashes_at_open: u64, jobs: Vec<LogJob>, histogram: &FsyncHistogram) {
        let mut state = self.state.lock();
        state.image.files.set_syncs_failing(state.is_failing);
        let Ok(process) = state.process(crashes_at_open) else {
            for job in jobs {
                refuse(job);
            }
            return;
        };

        process.in_flight.clear();
        process.writer.commit(jobs, histogram);
        state.write_pending_rows();
    }
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|window| window == wanted)
}

fn refuse(job: LogJob) {
    if let Some(done) = job.done {
        done(Err(io::Error::other("the simulated disk is gone")));
    }
}

/// The file with the rows of a shard on a [`MemoryDisk`]. It must be opened again after a crash.
#[derive(Debug)]
pub(crate) struct RowsFile {
    disk: Arc<MemoryDisk>,
    shard: ShardId,
    crashes_at_open: u64,
}

impl RowsFile {
    pub(crate) fn new(disk: Arc<MemoryDisk>, shard: ShardId) -> Self {
        let crashes_at_open = disk.state.lock().crashes;
        Self { disk, shard, crashes_at_open }
    }

    /// The flushed rows, or `None` if nothing was flushed.
    pub(crate) fn read(&self) -> Option<Bytes> {
        self.disk.state.lock().image.rows.get(&self.shard).filter(|rows| !rows.is_empty()).cloned()
    }

    /// Writes the rows durably as soon as the log has synced entry `after`. If `after` is `None`,
    /// they are written at once.
    pub(crate) fn write(&self, rows: Bytes, after: Option<u64>) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let pending = &mut state.process(self.crashes_at_open)?.pending_rows;

        if let Some(after) = after {
            pending.insert((self.shard, after), rows);
            state.write_pending_rows();
        } else {
            pending.retain(|(shard, _), _| *shard != self.shard);
            state.image.rows.insert(self.shard, rows);
        }
        Ok(())
    }
}

/// A [`SegmentLog`] on a [`MemoryDisk`].
pub(crate) struct SimulatedLog {
    disk: Arc<MemoryDisk>,
    reader: SegmentLog,
    jobs: mpsc::UnboundedSender<LogJob>,
}

impl SimulatedLog {
    /// Opens the log. `fsync_duration` returns how long the next fsync takes. Panics if the log
    /// does not open, because no fault of this disk may cause that.
    pub(crate) fn open(
        disk: Arc<MemoryDisk>,
        mut fsync_duration: impl FnMut() -> Duration + Send + 'static,
    ) -> Self {
        let mut state = disk.state.lock();
        let writer = state.image.open_writer().expect("the log opens after a crash");
        let reader = SegmentLog::reader_of(&writer);
        state.process = Some(Process {
            writer,
            in_flight: Vec::new(),
            pending_rows: BTreeMap::new(),
            damage: BTreeMap::new(),
        });

        let crashes_at_open = state.crashes;
        drop(state);

        let (jobs, mut queue) = mpsc::unbounded_channel();
        let writer_disk = Arc::clone(&disk);
        tercet_runtime::spawn(async move {
            let histogram = FsyncHistogram::default();
            let mut batch = Vec::new();
            while queue.recv_many(&mut batch, usize::MAX).await > 0 {
                writer_disk.begin_write(crashes_at_open, &batch);
                tokio::time::sleep(fsync_duration()).await;
                writer_disk.wait_while_hanging().await;
                writer_disk.finish_write(crashes_at_open, std::mem::take(&mut batch), &histogram);
            }
        });
        Self { disk, reader, jobs }
    }
}

impl LogEngine for SimulatedLog {
    fn submit(&self, job: LogJob) {
        assert!(!std::mem::take(&mut self.disk.state.lock().panics_on_write), "injected panic");
        if let Err(refused) = self.jobs.send(job) {
            refuse(refused.0);
        }
    }

    fn read(&self, shard: ShardId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let mut frames = self.reader.read(shard, from, to, max_bytes)?;

        if let Some(process) = &self.disk.state.lock().process
            && let Some(&EntryDamage { committed, nth }) = process.damage.get(&shard)
        {
            for (index, frame) in (from..=committed).zip(&mut frames) {
                if index % nth == 0 {
                    *frame = flip_bit(frame);
                }
            }
        }
        Ok(frames)
    }

    fn read_slice(
        &self,
        shard: ShardId,
        location: &BodyLocation,
        buffer: &ReadBuffer,
    ) -> io::Result<Option<Bytes>> {
        self.reader.read_slice(shard, location, buffer)
    }

    fn start(&self, shard: ShardId) -> io::Result<ShardLogState> {
        self.reader.start(shard)
    }

    fn is_blank(&self) -> bool {
        self.reader.is_blank()
    }

    fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64> {
        self.reader.first_within(shard, bytes)
    }

    fn bytes(&self) -> u64 {
        self.reader.bytes()
    }

    fn scrub(&self, from: ScrubPosition, max_bytes: u64) -> LogScrubStep {
        self.reader.scrub(from, max_bytes)
    }

    fn cache_budget(&self) -> Arc<CacheBudget> {
        self.reader.cache_budget()
    }
}

fn flip_bit(frame: &Bytes) -> Bytes {
    let mut bytes = BytesMut::from(&frame[..]);
    if let Some(last) = bytes.last_mut() {
        *last ^= 1;
    }
    bytes.freeze()
}
