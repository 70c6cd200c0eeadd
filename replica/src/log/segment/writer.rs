//! The log's writer: writes everything that waits, syncs once, and reports it.
//!
//! ```text
//!  jobs ─> RecordBatch ─> pwritev ─> fdatasync ─> index ─> done(job) … ─> upkeep ─> next jobs
//!                            └ segment is full: footer, fsync, next segment
//! ```
//! The upkeep after the replies sets the sync marker, deletes unneeded segments, writes zeros
//! ahead, and copies some entries for `gc`.
//!
//! After a failed write or fsync the writer stops. Only the next start can find out what the disk
//! has.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use machine::GroupId;
use parking_lot::RwLock;
use rand::TryRngCore as _;

use super::batch::{EncodedBatch, NextIndexes, RecordBatch};
use super::disk::{LogDir, Segment};
use super::gc::SegmentGc;
use super::index::{SegmentHolders, SegmentIndex};
use super::record::{LogChange, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::scan::{ScannedLog, scan_log};
use crate::limits::{MAX_FSYNC_BYTES, MIN_GC_SEGMENTS, PREZERO_BYTES, SMALL_WRITE_BYTES};
use crate::log::engine::{LogJob, LogOp};
use crate::log::fsync_stats::{Fsync, FsyncHistogram};
use crate::log::sync_marker::SyncMarker;
use crate::raft_types::LogId;

/// Zeros are written ahead after this many small writes in a row.
const PREZERO_AFTER_SMALL_WRITES: u32 = 8;

pub(super) struct LogWriter {
    dir: LogDir,
    marker: SyncMarker,
    /// The position that was last written to the sync marker.
    marked: u64,
    index: Arc<RwLock<SegmentIndex>>,
    segment: Arc<Segment>,
    /// Where the next record is written.
    end: u64,
    /// The file's blocks before this offset were written before, so they need no zeros.
    written: u64,
    /// Small writes since the last large one.
    small_writes: u32,
    /// Entries were purged or truncated since the last deletion of segments.
    can_delete: bool,
    gc: Option<SegmentGc>,
    /// The length of the log at which a new `gc` can begin.
    next_gc_at: u64,
}

impl LogWriter {
    /// Reads and checks the log, and begins a new segment. An `InvalidData` error means damage.
    pub(super) fn open(dir: LogDir, marker: &Path) -> io::Result<Self> {
        let ScannedLog { index, end, is_sealed } = scan_log(&dir)?;
        let newest = index.segments.back().cloned();
        let log_end = newest.as_ref().map_or(0, |newest| log_position(newest, end));
        let marker = SyncMarker::open(marker, log_end)?;
        if let Some(newest) = newest.as_ref().filter(|_| !is_sealed) {
            dir.write_footer(newest, end, &index.footer())?;
        }
        let number = newest.map_or(1, |newest| newest.header.number + 1);
        dir.delete_copy()?;
        let (segment, end) = create_segment(&dir, &index, number)?;
        let mut writer = Self {
            dir,
            marker,
            marked: 0,
            index: Arc::new(RwLock::new(index)),
            segment,
            end,
            written: 0,
            small_writes: 0,
            can_delete: false,
            gc: None,
            next_gc_at: 0,
        };
        writer.begin_segment()?;
        Ok(writer)
    }

    pub(super) fn index(&self) -> Arc<RwLock<SegmentIndex>> {
        Arc::clone(&self.index)
    }

    /// Writes jobs until the queue is closed. After a failure all later jobs fail.
    pub(super) fn run(mut self, queue: &Receiver<LogJob>, histogram: &FsyncHistogram) {
        let mut failure: Option<String> = None;
        let stop = |error: io::Error| {
            tracing::error!(%error, "the log cannot be written any more");
            error.to_string()
        };
        while let Ok(first) = queue.recv() {
            let mut bytes = first.bytes();
            let mut jobs = vec![first];
            while bytes < MAX_FSYNC_BYTES {
                let Ok(next) = queue.try_recv() else { break };
                bytes += next.bytes();
                jobs.push(next);
            }
            if failure.is_none() {
                failure = self.write(&jobs, histogram).err().map(stop);
            }
            for done in jobs.into_iter().filter_map(|job| job.done) {
                done(failure.as_ref().map_or(Ok(()), |text| Err(io::Error::other(text.clone()))));
            }
            if failure.is_none() {
                failure = self.upkeep().err().map(stop);
            }
        }
    }

    /// Housekeeping after the replies, off the latency path.
    fn upkeep(&mut self) -> io::Result<()> {
        self.set_marker()?;
        if std::mem::take(&mut self.can_delete) {
            self.delete_unneeded()?;
        }
        self.write_zeros_ahead()?;
        self.copy_for_gc()
    }

    /// Writes zeros where the next small writes go. The first fsync of a block takes twice as long
    /// as later ones, because the file system also records that the block was written. Between
    /// large writes zeros would cost more than they save.
    fn write_zeros_ahead(&mut self) -> io::Result<()> {
        // Segments of tests are small.
        let bytes = PREZERO_BYTES.min(self.dir.segment_bytes() / 8);
        let from = self.written.max(self.end);
        let has_zeros = from >= self.end + bytes / 2;
        if self.small_writes < PREZERO_AFTER_SMALL_WRITES
            || has_zeros
            || from + bytes > self.dir.segment_bytes()
        {
            return Ok(());
        }
        self.segment.write_zeros(from..from + bytes)?;
        self.dir.sync(&self.segment)?;
        self.written = from + bytes;
        Ok(())
    }

    fn set_marker(&mut self) -> io::Result<()> {
        let synced = log_position(&self.segment, self.end);
        if self.marked != synced {
            self.marker.set(synced)?;
            self.marked = synced;
        }
        Ok(())
    }

    /// Writes and syncs jobs.
    fn write(&mut self, jobs: &[LogJob], histogram: &FsyncHistogram) -> io::Result<()> {
        if self.end >= self.dir.segment_bytes() {
            self.next_segment()?;
        }
        let EncodedBatch { parts, changes, end } = self.encode(jobs)?.finish();
        let bytes = end - self.end;
        if bytes == 0 {
            return Ok(());
        }
        let began = Instant::now();
        self.segment.write(self.end, &parts)?;
        self.dir.sync(&self.segment)?;
        let fsync = Fsync { began, ended: Instant::now() };
        histogram.record(fsync.ended.saturating_duration_since(began));
        let entries = changes.iter().filter_map(|(group, change, _)| match change {
            LogChange::Entry { index } => Some((*group, *index)),
            _ => None,
        });
        histogram.record_entries(fsync, entries);
        let is_outdated = |gc: &mut SegmentGc| changes.iter().any(|it| gc.is_outdated_by(it));
        if self.gc.take_if(is_outdated).is_some() {
            self.dir.delete_copy()?;
        }
        let mut index = self.index.write();
        for (group, change, offset) in changes {
            index.apply(group, change, offset)?;
        }
        index.end += bytes;
        self.end = end;
        let is_small = bytes <= SMALL_WRITE_BYTES;
        self.small_writes = if is_small { self.small_writes.saturating_add(1) } else { 0 };
        Ok(())
    }

    fn encode(&mut self, jobs: &[LogJob]) -> io::Result<RecordBatch> {
        let index = self.index.read();
        let mut batch = RecordBatch::new(self.segment.header.salt, self.end);
        let mut next_indexes = NextIndexes::default();
        // The last commit index of each group in this batch. An unchanged one is not written.
        let mut committed: BTreeMap<GroupId, Option<LogId>> = BTreeMap::new();
        for job in jobs {
            for op in &job.ops {
                next_indexes.apply(&index, job.group, op)?;
                self.can_delete |= matches!(op, LogOp::Purge { .. } | LogOp::TruncateFrom { .. });
                if let LogOp::Committed(id) = op {
                    let known = || index.groups.get(&job.group).map(|it| it.metadata.committed);
                    let is_known = committed.insert(job.group, *id).or_else(known) == Some(*id);
                    if is_known {
                        continue;
                    }
                }
                batch.add(job.group, op)?;
            }
        }
        Ok(batch)
    }

    fn next_segment(&mut self) -> io::Result<()> {
        self.dir.write_footer(&self.segment, self.end, &self.index.read().footer())?;
        let mut number = self.segment.header.number + 1;
        if self.finish_gc(number)? {
            number += 1;
        }
        (self.segment, self.end) = create_segment(&self.dir, &self.index.read(), number)?;
        self.begin_segment()?;
        self.start_gc()
    }

    /// Begins to copy entries to the end of the log, if groups pin old segments, and the disk has
    /// room.
    fn start_gc(&mut self) -> io::Result<()> {
        let index = self.index.read();
        if self.gc.is_some() || index.end < self.next_gc_at {
            return Ok(());
        }
        let min_kept = MIN_GC_SEGMENTS * self.dir.segment_bytes();
        let Some(holders) = index.segment_holders(min_kept) else { return Ok(()) };
        let SegmentHolders { groups, needed_bytes, kept_bytes } = holders;
        // If this attempt fails, the next one waits until the log has grown by `kept_bytes`.
        self.next_gc_at = index.end + kept_bytes;
        if self.dir.free_bytes()? < needed_bytes + min_kept {
            tracing::error!(
                ?groups,
                kept_bytes,
                "groups keep old log segments, and the disk has no room to copy their entries"
            );
            return Ok(());
        }
        tracing::info!(
            ?groups,
            kept_bytes,
            "groups keep old segments of the log: their entries are copied to its end"
        );
        self.gc = Some(SegmentGc::new(self.dir.create_copy(random_salt()?)?, &index, &groups));
        Ok(())
    }

    /// Copies some entries. If one cannot be copied, the old segments stay.
    fn copy_for_gc(&mut self) -> io::Result<()> {
        let Some(gc) = &mut self.gc else { return Ok(()) };
        let copied = gc.copy_some(&self.index.read());
        match copied {
            Ok(false) => Ok(()),
            Ok(true) => self.dir.sync(&gc.file),
            Err(error) => {
                tracing::error!(%error, "entries in old segments of the log cannot be copied");
                self.gc = None;
                self.dir.delete_copy()
            }
        }
    }

    /// Turns the copy into segment `number`, if it is complete. The copied groups then need no
    /// earlier segment. Returns whether there is a new segment.
    fn finish_gc(&mut self, number: u64) -> io::Result<bool> {
        let is_complete = |gc: &mut SegmentGc| gc.is_complete(&self.index.read());
        let Some(gc) = self.gc.take_if(is_complete) else { return Ok(false) };
        let (segment, footer, end) = gc.finish(&self.dir, &self.index.read(), number)?;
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
        self.written = self.segment.recycled_bytes;
        self.set_marker()?;
        self.delete_unneeded()
    }

    fn delete_unneeded(&self) -> io::Result<()> {
        loop {
            let Some(segment) = self.index.write().pop_unneeded() else { return Ok(()) };
            self.dir.delete_segment(segment)?;
        }
    }
}

/// Creates a segment that begins with the metadata of all groups.
fn create_segment(
    dir: &LogDir,
    index: &SegmentIndex,
    number: u64,
) -> io::Result<(Arc<Segment>, u64)> {
    let salt = random_salt()?;
    let mut batch = RecordBatch::new(salt, SEGMENT_HEADER_BYTES as u64);
    for (group, entries) in &index.groups {
        let vote = entries.metadata.vote.map(LogOp::Vote);
        let purge = entries.metadata.purged.map(|upto| LogOp::Purge { upto });
        let committed = Some(LogOp::Committed(entries.metadata.committed));
        for op in [vote, purge, committed].iter().flatten() {
            batch.add(*group, op)?;
        }
    }
    let EncodedBatch { parts, end, .. } = batch.finish();
    let segment = dir.create_segment(SegmentHeader { number, salt }, index.end, &parts)?;
    Ok((Arc::new(segment), end))
}

fn random_salt() -> io::Result<u64> {
    rand::rngs::OsRng.try_next_u64().map_err(io::Error::other)
}

/// A position in the whole log as one number that only grows: the segment's number and an offset.
pub(super) fn log_position(segment: &Segment, offset: u64) -> u64 {
    segment.header.number << 32 | offset
}
