//! A simulated disk and the log on it. Writes take time, and a power failure removes unsynced ones.
//!
//! The disk also holds the flushed rows (the state machine's data) of each shard, so that a power
//! failure affects the log and the rows together. Entries are stored as frames, that is, encoded
//! and with their checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tokio::sync::{mpsc, watch};

use super::engine::{BodyLocation, LogEngine, LogJob, LogOp, ShardLogState, purged_id};
use super::read_buffer::ReadBuffer;
use crate::codec;
use crate::raft_types::{LogId, Vote};

/// The disk's contents for one shard.
#[derive(Clone, Debug, Default)]
struct ShardImage {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    cleared: Option<LogId>,
    frames: BTreeMap<u64, Bytes>,
    /// The flushed rows, encoded. Empty if nothing was flushed.
    rows: Bytes,
    /// Flushes of rows that wait for the log, each under the index of the entry that must be synced
    /// first.
    pending_rows: BTreeMap<u64, Bytes>,
}

impl ShardImage {
    fn write_pending_rows(&mut self) {
        let last_index = self.frames.last_key_value().map(|(index, _)| *index);
        let last_index = last_index.max(self.purged.map(|id| id.index));
        while let Some(oldest) = self.pending_rows.first_entry() {
            if last_index < Some(*oldest.key()) {
                break;
            }
            self.rows = oldest.remove();
        }
    }
}

type DiskImage = BTreeMap<ShardId, ShardImage>;

/// A simulated disk. It survives the restarts of its node.
#[derive(Debug, Default)]
pub(crate) struct MemoryDisk {
    synced: Mutex<DiskImage>,
    /// An older copy of the disk.
    backup: Mutex<DiskImage>,
    /// The changes that the log's writer has begun to write, in order.
    unsynced: Mutex<Vec<(ShardId, LogOp)>>,
    /// The number of power failures so far. A log remembers this number when it is opened, and
    /// cannot write any more once the number has changed.
    power_failures: AtomicU64,
    /// Entries that are damaged when they are read.
    damaged: Mutex<BTreeSet<(ShardId, u64)>>,
    is_hanging: watch::Sender<bool>,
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

    /// Simulates a power failure: unsynced changes are lost.
    pub(crate) fn cut_power(&self) {
        self.power_failures.fetch_add(1, Ordering::Relaxed);
        self.unsynced.lock().clear();
    }

    /// As [`Self::cut_power`] during a write: the first `written_percent` of the unsynced changes
    /// are on the disk, though their completion was not reported.
    pub(crate) fn tear_write(&self, written_percent: usize) {
        self.power_failures.fetch_add(1, Ordering::Relaxed);
        let unsynced = std::mem::take(&mut *self.unsynced.lock());
        let written = unsynced.len() * written_percent.min(100) / 100;
        let mut image = self.synced.lock();
        for (shard, op) in &unsynced[..written] {
            apply_ops(image.entry(*shard).or_default(), std::slice::from_ref(op));
        }
    }

    /// Damages every `nth` committed entry until [`Self::repair`].
    pub(crate) fn corrupt_entries(&self, nth: u64) {
        let image = self.synced.lock();
        let mut damaged = self.damaged.lock();
        for (shard, shard_image) in image.iter() {
            let committed = shard_image.committed.map_or(0, |id| id.index);
            let indexes = shard_image.frames.range(..=committed).map(|(index, _)| *index);
            damaged.extend(indexes.filter(|index| index % nth == 0).map(|index| (*shard, index)));
        }
    }

    /// Whether the synced log or the flushed rows have these bytes.
    pub(crate) fn contains(&self, wanted: &[u8]) -> bool {
        let image = self.synced.lock();
        let mut files = image.values().flat_map(|shard| shard.frames.values().chain([&shard.rows]));
        files.any(|bytes| bytes.windows(wanted.len()).any(|window| window == wanted))
    }

    /// Repairs all damage.
    pub(crate) fn repair(&self) {
        self.damaged.lock().clear();
    }

    /// Begins a write, which a power failure can tear until it is synced.
    fn begin_write(&self, failures_at_open: u64, jobs: &[LogJob]) {
        if self.power_failures.load(Ordering::Relaxed) == failures_at_open {
            let ops = jobs.iter().flat_map(|job| job.ops.iter().map(|op| (job.shard, op.clone())));
            *self.unsynced.lock() = ops.collect();
        }
    }

    /// Loses the newest `entries` synced entries of a shard, like a disk that ignores fsync.
    /// Flushed rows stay.
    pub(crate) fn lose_synced_entries(&self, shard: ShardId, entries: usize) {
        if let Some(shard) = self.synced.lock().get_mut(&shard) {
            shard.committed = None;
            for _ in 0..entries {
                shard.frames.pop_last();
            }
        }
    }

    /// Saves the synced contents for [`Self::swap_with_backup`].
    pub(crate) fn back_up(&self) {
        let synced = self.synced.lock().clone();
        *self.backup.lock() = synced;
    }

    pub(crate) fn swap_with_backup(&self) {
        std::mem::swap(&mut *self.synced.lock(), &mut *self.backup.lock());
    }

    fn check_power(&self, failures_at_open: u64) -> io::Result<()> {
        if self.power_failures.load(Ordering::Relaxed) == failures_at_open {
            Ok(())
        } else {
            Err(io::Error::other("the power has failed"))
        }
    }

    /// Writes jobs, unless the power has failed since the log was opened.
    fn sync(&self, failures_at_open: u64, jobs: &[LogJob]) -> io::Result<()> {
        let mut image = self.synced.lock();
        self.check_power(failures_at_open)?;
        for job in jobs {
            apply_ops(image.entry(job.shard).or_default(), &job.ops);
        }
        self.unsynced.lock().clear();
        Ok(())
    }
}

/// The file with the rows of a shard on a [`MemoryDisk`]. It must be opened again after a power
/// failure.
#[derive(Debug)]
pub(crate) struct RowsFile {
    disk: Arc<MemoryDisk>,
    shard: ShardId,
    /// The disk's number of power failures when the file was opened.
    failures_at_open: u64,
}

impl RowsFile {
    pub(crate) fn new(disk: Arc<MemoryDisk>, shard: ShardId) -> Self {
        let failures_at_open = disk.power_failures.load(Ordering::Relaxed);
        Self { disk, shard, failures_at_open }
    }

    /// The flushed rows, or `None` if nothing was flushed.
    pub(crate) fn read(&self) -> Option<Bytes> {
        let image = self.disk.synced.lock();
        image.get(&self.shard).map(|shard| shard.rows.clone()).filter(|rows| !rows.is_empty())
    }

    /// Writes the rows durably as soon as the log has synced entry `after`. If `after` is `None`,
    /// they are written at once.
    pub(crate) fn write(&self, rows: Bytes, after: Option<u64>) -> io::Result<()> {
        let mut image = self.disk.synced.lock();
        self.disk.check_power(self.failures_at_open)?;
        let image = image.entry(self.shard).or_default();
        match after {
            Some(after) => {
                image.pending_rows.insert(after, rows);
                image.write_pending_rows();
            }
            None => (image.rows, image.pending_rows) = (rows, BTreeMap::new()),
        }
        Ok(())
    }
}

/// A log on a [`MemoryDisk`]. If it is dropped, jobs that are not synced are lost.
pub(crate) struct MemoryLog {
    disk: Arc<MemoryDisk>,
    /// The log as readers see it, including unsynced changes.
    current: Arc<Mutex<DiskImage>>,
    jobs: mpsc::UnboundedSender<LogJob>,
}

impl MemoryLog {
    /// Opens the log. `fsync_duration` returns how long the next fsync takes.
    pub(crate) fn open(
        disk: Arc<MemoryDisk>,
        mut fsync_duration: impl FnMut() -> Duration + Send + 'static,
    ) -> Self {
        // A node with a damaged log does not start, which is not what simulations test.
        disk.repair();
        disk.synced.lock().values_mut().for_each(|shard| shard.pending_rows.clear());
        let current = Arc::new(Mutex::new(disk.synced.lock().clone()));
        let (jobs, mut queue) = mpsc::unbounded_channel::<LogJob>();
        let (writer_disk, failures_at_open) =
            (Arc::clone(&disk), disk.power_failures.load(Ordering::Relaxed));
        tercet_runtime::spawn(async move {
            while let Some(first) = queue.recv().await {
                let mut batch = vec![first];
                while let Ok(next) = queue.try_recv() {
                    batch.push(next);
                }
                writer_disk.begin_write(failures_at_open, &batch);
                tokio::time::sleep(fsync_duration()).await;
                writer_disk.wait_while_hanging().await;
                let synced =
                    writer_disk.sync(failures_at_open, &batch).map_err(|error| error.to_string());
                for done in batch.into_iter().filter_map(|job| job.done) {
                    done(synced.clone().map_err(io::Error::other));
                }
            }
        });
        Self { disk, current, jobs }
    }
}

impl LogEngine for MemoryLog {
    fn submit(&self, job: LogJob) {
        apply_ops(self.current.lock().entry(job.shard).or_default(), &job.ops);
        if let Err(refused) = self.jobs.send(job)
            && let Some(done) = refused.0.done
        {
            done(Err(io::Error::other("the simulated disk is gone")));
        }
    }

    fn read(&self, shard: ShardId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let (image, damaged) = (self.current.lock(), self.disk.damaged.lock());
        let (mut frames, mut bytes) = (Vec::new(), 0);
        let entries = image.get(&shard).into_iter().flat_map(|shard| shard.frames.range(from..to));
        for (index, frame) in entries {
            bytes += frame.len();
            if bytes > max_bytes && !frames.is_empty() {
                break;
            }
            let is_damaged = damaged.contains(&(shard, *index));
            frames.push(if is_damaged { flip_bit(frame) } else { frame.clone() });
        }
        Ok(frames)
    }

    fn read_slice(
        &self,
        shard: ShardId,
        location: &BodyLocation,
        _: &ReadBuffer,
    ) -> io::Result<Option<Bytes>> {
        crate::memory_only::check_may_read_disk()?;
        let image = self.current.lock();
        let frame = image.get(&shard).and_then(|shard| shard.frames.get(&location.index));
        let Some(frame) = frame else { return Ok(None) };
        let from = codec::FRAME_HEADER_BYTES + location.offset as usize;
        let to = from + location.bytes as usize;
        if to > frame.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(frame.slice(from..to)))
    }

    fn start(&self, shard: ShardId) -> io::Result<ShardLogState> {
        let image = self.disk.synced.lock();
        let Some(shard) = image.get(&shard) else { return Ok(ShardLogState::default()) };
        let ShardImage { vote, committed, purged, cleared, .. } = *shard;
        let last = match shard.frames.last_key_value() {
            Some((_, frame)) => Some(codec::read_entry(frame).map_err(io::Error::other)?.log_id),
            None => purged,
        };
        Ok(ShardLogState { vote, committed, purged, cleared, last })
    }

    fn is_blank(&self) -> bool {
        let image = self.current.lock();
        image.values().all(|it| it.frames.is_empty() && it.vote.is_none() && it.purged.is_none())
    }

    fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64> {
        let image = self.current.lock();
        let mut remaining_bytes = bytes;
        let fits = |(_, frame): &(&u64, &Bytes)| {
            let rest = remaining_bytes.checked_sub(frame.len() as u64);
            remaining_bytes = rest.unwrap_or(0);
            rest.is_some()
        };
        image.get(&shard)?.frames.iter().rev().take_while(fits).last().map(|(index, _)| *index)
    }
}

fn flip_bit(frame: &Bytes) -> Bytes {
    let mut bytes = BytesMut::from(&frame[..]);
    if let Some(last) = bytes.last_mut() {
        *last ^= 1;
    }
    bytes.freeze()
}

fn apply_ops(image: &mut ShardImage, ops: &[LogOp]) {
    for op in ops {
        match op {
            LogOp::Append { index, frame } => {
                image.frames.insert(*index, frame.join());
            }
            LogOp::TruncateFrom { index } => {
                image.frames.split_off(index);
            }
            LogOp::Purge { upto } => {
                image.purged = purged_id(*upto);
                image.frames = image.frames.split_off(&upto.index.saturating_add(1));
            }
            LogOp::Vote(vote) => image.vote = Some(*vote),
            LogOp::Committed(id) => image.committed = *id,
            LogOp::Cleared(id) => image.cleared = Some(*id),
        }
        image.write_pending_rows();
    }
}
