//! The log's writer thread. It writes all waiting jobs, syncs them with one fsync, and then calls
//! their callbacks.
//!
//! ```text
//!  jobs ─> RecordBatch ─> pwritev ─> fdatasync ─> index ─> done(job) … ─> housekeeping
//!                            └ segment is full: footer, fsync, next segment
//! ```
//! After the callbacks comes the housekeeping. It records the synced position (see `sync_marker`),
//! deletes unneeded segments, fills the space for the next writes with zeros, and does a step of
//! garbage collection (see `gc`).
//!
//! After a failed write or fsync the writer stops. Only the next start can find out what the disk
//! has.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use parking_lot::RwLock;
use tercet_machine::ShardId;

use super::batch::{EncodedBatch, NextIndexes, RecordBatch, RecordedChange};
use super::disk::{LogDir, Segment};
use super::gc::{CopiedSegment, SegmentGc};
use super::index::{PinningShards, SegmentIndex};
use super::record::{LogChange, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::scan::{ScannedLog, scan_log};
use crate::limits::{MAX_FSYNC_BYTES, MIN_GC_SEGMENTS, PREZERO_BYTES, SMALL_WRITE_BYTES};
use crate::log::engine::{LogJob, LogOp};
use crate::log::fsync_stats::{Fsync, FsyncHistogram};
use crate::log::read_buffer::LogFile;
use crate::log::sync_marker::SyncMarker;
use crate::raft_types::LogId;
use crate::rng::random_u64;

/// Zeros are written ahead after this many small writes in a row.
const PREZERO_AFTER_SMALL_WRITES: u32 = 8;

pub(super) struct LogWriter {
    dir: LogDir,
    marker: SyncMarker,
    index: Arc<RwLock<SegmentIndex>>,
    segment: Arc<Segment>,
    /// Where the next record is written.
    end: u64,
    /// The file's blocks before this offset were written before, so they need no zeros.
    initialized_end: u64,
    consecutive_small_writes: u32,
    /// Whether entries were purged or truncated since segments were last deleted.
    may_have_unneeded_segments: bool,
    gc: Option<SegmentGc>,
    /// The length of the log at which a new `gc` can begin.
    next_gc_at: u64,
    /// Why the log cannot be written any more.
    failure: Option<String>,
}

impl LogWriter {
    /// Reads and checks the log, and begins a new segment. An `InvalidData` error means damage.
    pub(super) fn open(dir: LogDir) -> io::Result<Self> {
        let scanned = scan_log(&dir)?;
        let extent = scanned.extent();
        SyncMarker::check(&*dir.files, &dir.marker_path(), extent)?;

        // The last process has left its newest segment unsealed. Sealing it cuts off a torn write.
        let ScannedLog { index, end, is_sealed } = scanned;
        let newest = index.segments.back().cloned();
        if !is_sealed && let Some(newest) = &newest {
            dir.write_footer(newest, end, &index.footer())?;
        }

        let marker = SyncMarker::create(&*dir.files, &dir.marker_path(), extent)?;
        let number = newest.map_or(1, |newest| newest.header.number + 1);
        dir.delete_gc_output()?;
        let (segment, end) = create_segment(&dir, &index, number)?;

        let mut writer = Self {
            dir,
            marker,
            index: Arc::new(RwLock::new(index)),
            segment,
            end,
            initialized_end: 0,
            consecutive_small_writes: 0,
            may_have_unneeded_segments: false,
            gc: None,
            next_gc_at: 0,
            failure: None,
        };
        writer.begin_segment()?;
        Ok(writer)
    }

    pub(super) fn index(&self) -> Arc<RwLock<SegmentIndex>> {
        Arc::clone(&self.index)
    }

    /// Writes jobs until the queue is closed.
    pub(super) fn run(mut self, queue: &Receiver<LogJob>, histogram: &FsyncHistogram) {
        while let Ok(first) = queue.recv() {
            let mut bytes = first.bytes();
            let mut jobs = vec![first];
            while bytes < MAX_FSYNC_BYTES {
                let Ok(next) = queue.try_recv() else { break };
                bytes += next.bytes();
                jobs.push(next);
            }

            self.commit(jobs, histogram);
        }
    }

    /// Writes jobs with one fsync, and calls their callbacks. After a failure all later jobs fail.
    pub(super) fn commit(&mut self, jobs: Vec<LogJob>, histogram: &FsyncHistogram) {
        self.unless_failed(|writer| writer.write(&jobs, histogram));

        for done in jobs.into_iter().filter_map(|job| job.done) {
            match &self.failure {
                Some(failure) => done(Err(io::Error::other(failure.clone()))),
                None => done(Ok(())),
            }
        }

        self.unless_failed(Self::do_housekeeping);
    }

    /// Runs `step`, unless the log has failed. An error of the step is such a failure.
    fn unless_failed(&mut self, step: impl FnOnce(&mut Self) -> io::Result<()>) {
        if self.failure.is_none()
            && let Err(error) = step(self)
        {
            tracing::error!(%error, "the log cannot be written any more");
            self.failure = Some(error.to_string());
        }
    }

    /// Does the work that callers need not wait for. It runs after their callbacks.
    fn do_housekeeping(&mut self) -> io::Result<()> {
        self.update_marker()?;
        if std::mem::take(&mut self.may_have_unneeded_segments) {
            self.delete_unneeded_segments()?;
        }
        self.write_zeros_ahead()?;
        self.run_gc_step()
    }

    /// Writes zeros where the next small writes go. The first fsync of a block takes twice as long
    /// as later ones, because the file system also records that the block was written. Between
    /// large writes zeros would cost more than they save.
    fn write_zeros_ahead(&mut self) -> io::Result<()> {
        // The second limit matters only in tests, which use small segments.
        let bytes = PREZERO_BYTES.min(self.dir.segment_bytes() / 8);
        let from = self.initialized_end.max(self.end);
        let has_enough_zeros = from >= self.end + bytes / 2;
        if self.consecutive_small_writes < PREZERO_AFTER_SMALL_WRITES
            || has_enough_zeros
            || from + bytes > self.dir.segment_bytes()
        {
            return Ok(());
        }

        self.segment.write_zeros(from..from + bytes)?;
        self.segment.file.sync()?;
        self.initialized_end = from + bytes;
        Ok(())
    }

    fn update_marker(&mut self) -> io::Result<()> {
        self.marker.set_end(log_position(&self.segment, self.end))
    }

    /// Writes and syncs jobs.
    fn write(&mut self, jobs: &[LogJob], histogram: &FsyncHistogram) -> io::Result<()> {
        if self.end >= self.dir.segment_bytes() || self.segment.is_damaged.load(Ordering::Relaxed) {
            self.rotate_segment()?;
        }

        let EncodedBatch { parts, changes, end } = self.encode(jobs)?.finish();
        let bytes = end - self.end;
        if bytes == 0 {
            return Ok(());
        }

        let began = Instant::now();
        self.segment.file.write(self.end, &parts)?;
        self.segment.file.sync()?;
        let fsync = Fsync { began, ended: Instant::now() };

        histogram.record(fsync.ended.saturating_duration_since(began));
        let entries = changes.iter().filter_map(|record| match record.change {
            LogChange::Entry { index } => Some((record.shard, index)),
            _ => None,
        });
        histogram.record_entries(fsync, entries);

        if let Some(gc) = &self.gc
            && changes.iter().any(|change| gc.is_outdated_by(change))
        {
            self.gc = None;
            self.dir.delete_gc_output()?;
        }

        let mut index = self.index.write();
        for RecordedChange { shard, change, offset } in changes {
            index.apply(shard, change, offset)?;
        }
        index.end += bytes;
        self.end = end;

        if bytes <= SMALL_WRITE_BYTES {
            self.consecutive_small_writes = self.consecutive_small_writes.saturating_add(1);
        } else {
            self.consecutive_small_writes = 0;
        }
        Ok(())
    }

    fn encode(&mut self, jobs: &[LogJob]) -> io::Result<RecordBatch> {
        let index = self.index.read();
        let mut batch = RecordBatch::new(self.segment.header.salt, self.end);
        let mut next_indexes = NextIndexes::default();
        // The last commit index of each shard in this batch. An unchanged one is not written.
        let mut committed: BTreeMap<ShardId, Option<LogId>> = BTreeMap::new();

        for job in jobs {
            for op in &job.ops {
                next_indexes.apply(&index, job.shard, op)?;
                self.may_have_unneeded_segments |=
                    matches!(op, LogOp::Purge { .. } | LogOp::TruncateFrom { .. });

                if let LogOp::Committed(id) = op {
                    let previous = match committed.insert(job.shard, *id) {
                        Some(previous) => Some(previous),
                        None => index.shards.get(&job.shard).map(|log| log.metadata.committed),
                    };
                    if previous == Some(*id) {
                        continue;
                    }
                }
                batch.add(job.shard, op)?;
            }
        }
        Ok(batch)
    }

    /// Seals the full segment, and continues in a new one.
    fn rotate_segment(&mut self) -> io::Result<()> {
        self.dir.write_footer(&self.segment, self.end, &self.index.read().footer())?;

        let mut number = self.segment.header.number + 1;
        if self.finish_gc(number)? {
            number += 1;
        }

        (self.segment, self.end) = create_segment(&self.dir, &self.index.read(), number)?;
        self.begin_segment()?;
        self.start_gc()
    }

    /// Begins to copy entries to the end of the log, if shards pin old segments, and the disk has
    /// room.
    fn start_gc(&mut self) -> io::Result<()> {
        let index = self.index.read();
        if self.gc.is_some() || index.end < self.next_gc_at {
            return Ok(());
        }

        let min_pinned_bytes = MIN_GC_SEGMENTS * self.dir.segment_bytes();
        let Some(pinning) = index.find_pinning_shards(min_pinned_bytes) else { return Ok(()) };
        let PinningShards { shards, needed_bytes, pinned_bytes } = pinning;
        // If this attempt fails, the next one waits until the log has grown by `pinned_bytes`.
        self.next_gc_at = index.end + pinned_bytes;

        if self.dir.free_bytes() < needed_bytes + min_pinned_bytes {
            tracing::error!(
                ?shards,
                kept_bytes = pinned_bytes,
                "shards keep old log segments, and the disk has no room to copy their entries"
            );
            return Ok(());
        }

        tracing::info!(
            ?shards,
            kept_bytes = pinned_bytes,
            "shards keep old segments of the log: their entries are copied to its end"
        );
        self.gc = Some(SegmentGc::new(self.dir.create_gc_output(random_u64())?, &index, &shards));
        Ok(())
    }

    /// Copies some entries for garbage collection. If an entry cannot be copied, the collection is
    /// abandoned and the old segments stay.
    fn run_gc_step(&mut self) -> io::Result<()> {
        let Some(gc) = &mut self.gc else { return Ok(()) };
        let has_copied = gc.copy_step(&self.index.read());
        match has_copied {
            Ok(false) => Ok(()),
            Ok(true) => gc.output.file.sync(),
            Err(error) => {
                tracing::error!(%error, "entries in old segments of the log cannot be copied");
                self.gc = None;
                self.dir.delete_gc_output()
            }
        }
    }

    /// Turns the output of garbage collection into segment `number`, if it is complete. The copied
    /// shards then need no earlier segment. Returns whether there is a new segment.
    fn finish_gc(&mut self, number: u64) -> io::Result<bool> {
        let complete_gc = self.gc.take_if(|gc| gc.is_complete(&self.index.read()));
        let Some(gc) = complete_gc else { return Ok(false) };
        let CopiedSegment { segment, footer, end } =
            gc.finish(&self.dir, &self.index.read(), number)?;

        self.next_gc_at = 0;
        let mut index = self.index.write();
        index.add_sealed(segment, footer)?;
        index.end += end;
        Ok(true)
    }

    /// Continues in the segment that was just created.
    fn begin_segment(&mut self) -> io::Result<()> {
        {
            let mut index = self.index.write();
            index.end += self.end;
            index.begin_segment(Arc::clone(&self.segment));
        }

        self.initialized_end = self.segment.recycled_bytes;
        self.update_marker()?;
        self.delete_unneeded_segments()
    }

    fn delete_unneeded_segments(&mut self) -> io::Result<()> {
        let unneeded: Vec<_> = std::iter::from_fn(|| self.index.write().pop_unneeded()).collect();
        // The marker must be durable before the first deletion (see `sync_marker`).
        if let Some(last) = unneeded.last() {
            self.marker.set_oldest_segment(last.header.number + 1)?;
        }

        for segment in unneeded {
            self.dir.delete_segment(segment)?;
        }
        self.dir.delete_spares_if_short()
    }
}

/// Creates a segment that begins with the metadata of all shards. Returns it with the end of those
/// records.
fn create_segment(
    dir: &LogDir,
    index: &SegmentIndex,
    number: u64,
) -> io::Result<(Arc<Segment>, u64)> {
    let salt = random_u64();
    let mut batch = RecordBatch::new(salt, SEGMENT_HEADER_BYTES as u64);
    for (shard, entries) in &index.shards {
        let vote = entries.metadata.vote.map(LogOp::Vote);
        let purge = entries.metadata.purged.map(|upto| LogOp::Purge { upto });
        let committed = Some(LogOp::Committed(entries.metadata.committed));
        let cleared = entries.metadata.cleared.map(LogOp::Cleared);
        for op in [vote, purge, committed, cleared].iter().flatten() {
            batch.add(*shard, op)?;
        }
    }

    let EncodedBatch { parts, end, .. } = batch.finish();
    let segment = dir.create_segment(SegmentHeader { number, salt }, index.end, &parts)?;
    Ok((Arc::new(segment), end))
}

/// A position in the whole log as one number that only grows: the segment's number and an offset.
pub(super) fn log_position(segment: &Segment, offset: u64) -> u64 {
    segment.header.number << 32 | offset
}

impl LogFile for Segment {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read(position - log_position(self, 0), buffer)
    }
}
