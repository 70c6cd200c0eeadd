//! The log in segment files: passes jobs to the writer, and reads entries by their positions in the
//! index.
//!
//! Only the writer thread changes the files and the index. Reads run on the caller's thread, and
//! return frames: encoded entries with their checksums.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread;

use bytes::Bytes;
use parking_lot::RwLock;
use tercet_machine::ShardId;

use super::disk::{LogDir, damaged};
use super::footer::ShardMetadata;
use super::index::{EntryPosition, EntryRun, SegmentIndex};
use super::record::{RECORD_HEADER_BYTES, RecordKind};
use super::scan::BlockReader;
use super::scrub::scrub_step;
use super::writer::{LogWriter, log_position};
use crate::codec;
use crate::log::cache::CacheBudget;
use crate::log::engine::{
    BodyLocation, LogEngine, LogJob, LogScrubStep, ScrubPosition, ShardLogState, writer_stopped,
};
use crate::log::file_system::OsFileSystem;
use crate::log::fsync_stats::FsyncHistogram;
use crate::log::read_buffer::{BodyRange, ReadBuffer};
use crate::raft_types::LogId;
use crate::volume::Volume;

/// The log of a process.
pub(crate) struct SegmentLog {
    index: Arc<RwLock<SegmentIndex>>,
    /// The writer's queue. `None` during `drop`.
    jobs: Option<Sender<LogJob>>,
    writer: Option<thread::JoinHandle<()>>,
    cache_budget: Arc<CacheBudget>,
}

impl Drop for SegmentLog {
    /// Waits for the writer, so that the log can be opened again.
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the log's writer has panicked");
        }
    }
}

impl SegmentLog {
    /// Opens or creates the log and starts its writer. An `InvalidData` error means damage, or that
    /// synced records are missing.
    pub(crate) fn open_on(
        volume: Volume,
        path: &Path,
        histogram: Arc<FsyncHistogram>,
    ) -> io::Result<Self> {
        let dir = LogDir::open(Arc::new(OsFileSystem), path, volume.space().segment_bytes())?;
        Self::start_writer(dir.on(volume), histogram)
    }

    /// Opens a log on a volume that never lacks space.
    #[cfg(test)]
    pub(crate) fn open(path: &Path, histogram: Arc<FsyncHistogram>) -> io::Result<Self> {
        Self::open_on(Volume::unlimited(), path, histogram)
    }

    /// A log that can only be read. The caller runs the writer.
    #[cfg(feature = "simulation")]
    pub(super) fn reader_of(writer: &LogWriter) -> Self {
        Self { index: writer.index(), jobs: None, writer: None, cache_budget: Arc::default() }
    }

    pub(super) fn start_writer(dir: LogDir, histogram: Arc<FsyncHistogram>) -> io::Result<Self> {
        let writer = LogWriter::open(dir)?;
        let index = writer.index();
        let (jobs, queue) = channel();
        let thread = thread::Builder::new().name("log-writer".into());
        let writer = thread.spawn(move || writer.run(&queue, &histogram))?;
        Ok(Self { index, jobs: Some(jobs), writer: Some(writer), cache_budget: Arc::default() })
    }

    /// Opens a log with small segments.
    #[cfg(test)]
    pub(crate) fn open_small(path: &Path, segment_bytes: u64) -> io::Result<Self> {
        Self::start_writer(
            LogDir::open(Arc::new(OsFileSystem), path, segment_bytes)?,
            Arc::default(),
        )
    }

    /// The oldest segment. Keeping the result has the same effect as a read in progress.
    #[cfg(test)]
    pub(super) fn oldest_segment(&self) -> Arc<super::disk::Segment> {
        let index = self.index.read();
        Arc::clone(index.segments.front().expect("a log has a segment"))
    }

    /// Those of the entries `index..to` that are in the same segment as entry `index`. Returns
    /// `None` if the log has none of `index..to`, and fails if it lacks `index` but has a later
    /// one.
    fn find_run(&self, shard: ShardId, index: u64, to: u64) -> io::Result<Option<EntryRun>> {
        let segments = self.index.read();
        let Some(entries) = segments.shards.get(&shard) else { return Ok(None) };
        if let Some(run) = entries.run(index) {
            return Ok(Some(run.slice(index, to)));
        }

        let has_later =
            entries.runs.iter().any(|run| run.first_index > index && run.first_index < to);
        if has_later {
            return Err(io::Error::other(format!("shard {}: entry {index} is missing", shard.0)));
        }
        Ok(None)
    }

    /// Reads the id of entry `index` from the disk. Fails if the entry is missing or damaged.
    fn read_log_id(&self, shard: ShardId, index: u64) -> io::Result<LogId> {
        let frames = self.read(shard, index, index + 1, usize::MAX)?;
        let Some(frame) = frames.first() else {
            return Err(damaged(format!("shard {}: entry {index}: missing", shard.0)));
        };

        match codec::read_entry(frame) {
            Ok(entry) => Ok(entry.log_id),
            Err(error) => Err(damaged(format!("shard {}: entry {index}: {error}", shard.0))),
        }
    }
}

impl LogEngine for SegmentLog {
    fn submit(&self, job: LogJob) {
        let rejected = match &self.jobs {
            Some(jobs) => jobs.send(job).err().map(|SendError(job)| job),
            None => Some(job),
        };

        if let Some(done) = rejected.and_then(|job| job.done) {
            done(Err(writer_stopped()));
        }
    }

    fn read(&self, shard: ShardId, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Bytes>> {
        let mut frames = Vec::new();
        let mut bytes = 0;
        let mut next = from;

        while next < to {
            let Some(run) = self.find_run(shard, next, to)? else { break };
            let end = self.index.read().synced_end_of(&run.segment);
            let mut blocks = BlockReader::for_entries(&run.segment, end)?;

            for offset in &run.offsets {
                // A frame that exceeds the limit may be large, so it is not read.
                let header = blocks.header(*offset)?;
                bytes += header.as_ref().map_or(0, |header| header.frame_bytes as usize);
                if bytes > max_bytes && !frames.is_empty() {
                    return Ok(frames);
                }

                let frame = match header {
                    Some(header) if header.kind == RecordKind::Entry && header.shard == shard => {
                        blocks.frame(*offset, &header)?
                    }
                    _ => None,
                };
                let Some(frame) = frame else {
                    if !frames.is_empty() {
                        return Ok(frames);
                    }
                    let what = format!("the record of entry {next} of shard {}", shard.0);
                    return Err(run.segment.damaged(what));
                };

                frames.push(frame);
                next += 1;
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
        let position = self.index.read().find(shard, location.index);
        let Some(EntryPosition { segment, offset, synced_end }) = position else {
            return Ok(None);
        };

        let payload_offset =
            u64::from(offset) + (RECORD_HEADER_BYTES + codec::FRAME_HEADER_BYTES) as u64;
        let body_offset = payload_offset + u64::from(location.offset);
        let body = BodyRange {
            position: log_position(&segment, body_offset),
            bytes: location.bytes as usize,
            synced_end: log_position(&segment, synced_end),
        };
        buffer.read(body, &segment).map(Some)
    }

    fn start(&self, shard: ShardId) -> io::Result<ShardLogState> {
        let (metadata, first, next) = {
            let index = self.index.read();
            let Some(entries) = index.shards.get(&shard) else {
                return Ok(ShardLogState::default());
            };
            let first = entries.runs.front().map(|run| run.first_index);
            (entries.metadata, first, entries.next_index())
        };

        let purged = metadata.purged.as_ref().map(|id| id.index);
        if let (Some(first), Some(purged)) = (first, purged)
            && first != purged + 1
        {
            let shard = shard.0;
            return Err(damaged(format!("shard {shard}: the log has a gap before entry {first}")));
        }

        let last = match (first, next) {
            (Some(_), Some(next)) => Some(self.read_log_id(shard, next - 1)?),
            _ => metadata.purged,
        };
        let ShardMetadata { vote, committed, purged, cleared } = metadata;
        Ok(ShardLogState { vote, committed, purged, cleared, last })
    }

    fn is_blank(&self) -> bool {
        self.index.read().shards.values().all(|entries| {
            let metadata = &entries.metadata;
            entries.runs.is_empty() && metadata.vote.is_none() && metadata.purged.is_none()
        })
    }

    fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64> {
        self.index.read().first_within(shard, bytes)
    }

    fn bytes(&self) -> u64 {
        let index = self.index.read();
        index.segments.front().map_or(0, |oldest| index.end - oldest.base)
    }

    fn scrub(&self, from: ScrubPosition, max_bytes: u64) -> LogScrubStep {
        let step = scrub_step(&self.index, from, max_bytes);
        if step.next.is_none() {
            // An empty job wakes the writer, which seals the newest segment if that is damaged.
            self.submit(LogJob { shard: ShardId::DIRECTORY, ops: Vec::new(), done: None });
        }
        step
    }

    fn cache_budget(&self) -> Arc<CacheBudget> {
        Arc::clone(&self.cache_budget)
    }
}
