//! Garbage collection of segments: frees old segments that a few shards pin.
//!
//! A shard that is halted or stopped purges nothing. Its old entries would pin all segments since
//! then, with the entries of all other shards. So they are copied to the end of the log:
//!
//! ```text
//!  1 2 3 │ 4 5 … 19 │ 20 21 … 33      1 to 3 have entries of such a shard, no shard needs 4 to 19
//!  └─┬─┘
//!    └─ copied in small steps ─> output file ─> segment 34; then 1 to 19 are deleted
//! ```
//! The log's writer copies one step after each write. The output file gets a segment's name only
//! when it is complete and synced. Its footer marks all earlier entries of the copied shards as
//! truncated. So after a crash the log is correct whether or not the old segments still exist.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use tercet_machine::ShardId;

use super::batch::{EncodedBatch, RecordBatch, RecordedChange};
use super::disk::{LogDir, Segment};
use super::footer::{ShardFooter, ShardMetadata};
use super::index::{EntryPosition, SegmentIndex};
use super::record::{
    LogChange, RECORD_HEADER_BYTES, RECORD_PREFIX_BYTES, RecordHeader, RecordKind,
    SEGMENT_HEADER_BYTES,
};
use crate::codec::{self, CHECKSUM_BYTES, Frame};
use crate::limits::GC_STEP_BYTES;
use crate::log::engine::LogOp;

/// Each copied entry counts as at least this many bytes, because a disk reads whole blocks.
const DISK_BLOCK_BYTES: usize = 4096;

/// A garbage collection in progress, which copies all entries of some shards.
pub(super) struct SegmentGc {
    /// The output file. It is not part of the log until [`Self::finish`].
    pub output: Segment,
    /// The offset at which the records in the output file end.
    end: u64,
    /// The copied entries of each shard.
    copies: BTreeMap<ShardId, ShardFooter>,
}

/// The sealed segment that a garbage collection has produced.
pub(super) struct CopiedSegment {
    pub segment: Segment,
    pub footer: Vec<ShardFooter>,
    /// The offset at which its records end.
    pub end: u64,
}

impl SegmentGc {
    /// Begins a copy in an empty file.
    pub(super) fn new(output: Segment, index: &SegmentIndex, shards: &[ShardId]) -> Self {
        let mut copies = BTreeMap::new();
        for shard in shards {
            let Some(entries) = index.shards.get(shard) else { continue };
            let Some(first_run) = entries.runs.front() else { continue };

            let footer = ShardFooter {
                shard: *shard,
                truncated_from: 0,
                first_index: first_run.first_index,
                offsets: Vec::new(),
                metadata: ShardMetadata::default(),
            };
            copies.insert(*shard, footer);
        }

        Self { output, end: SEGMENT_HEADER_BYTES as u64, copies }
    }

    /// Copies the next entries, about [`GC_STEP_BYTES`]. Returns false if there are none.
    pub(super) fn copy_step(&mut self, index: &SegmentIndex) -> io::Result<bool> {
        let mut batch = RecordBatch::new(self.output.header.salt, self.end);
        let mut remaining_bytes = GC_STEP_BYTES;
        for (shard, copy) in &self.copies {
            let mut entry_index = next_index_to_copy(copy);
            while remaining_bytes > 0
                && let Some(EntryPosition { segment, offset, .. }) = index.find(*shard, entry_index)
            {
                let frame = read_frame(&segment, offset, *shard)?;
                remaining_bytes = remaining_bytes.saturating_sub(frame.len().max(DISK_BLOCK_BYTES));
                let frame = Frame {
                    head: frame.slice(..CHECKSUM_BYTES),
                    payload: frame.slice(CHECKSUM_BYTES..),
                };
                batch.add(*shard, &LogOp::Append { index: entry_index, frame })?;
                entry_index += 1;
            }
        }

        let EncodedBatch { parts, changes, end } = batch.finish();
        u32::try_from(end).map_err(|_| io::Error::other("a segment reaches 4 GiB"))?;
        self.output.file.write(self.end, &parts)?;

        for RecordedChange { shard, offset, .. } in changes {
            if let Some(copy) = self.copies.get_mut(&shard) {
                copy.offsets.push(offset);
            }
        }
        let has_copied = end > self.end;
        self.end = end;
        Ok(has_copied)
    }

    /// Whether a record of the log may remove entries that were copied. The copy is useless then.
    pub(super) fn is_outdated_by(&self, record: &RecordedChange) -> bool {
        matches!(record.change, LogChange::Truncate { .. } | LogChange::Purge { .. })
            && self.copies.contains_key(&record.shard)
    }

    /// Whether all entries of the shards are copied.
    pub(super) fn is_complete(&self, index: &SegmentIndex) -> bool {
        self.copies
            .iter()
            .all(|(shard, copy)| index.next_index(*shard) == Some(next_index_to_copy(copy)))
    }

    /// Turns the copy into segment `number`.
    pub(super) fn finish(
        self,
        dir: &LogDir,
        index: &SegmentIndex,
        number: u64,
    ) -> io::Result<CopiedSegment> {
        let Self { output, end, mut copies } = self;
        let footer = index.shards.iter().filter_map(|(shard, entries)| {
            Some(ShardFooter { metadata: entries.metadata, ..copies.remove(shard)? })
        });
        let footer: Vec<ShardFooter> = footer.collect();

        let segment = dir.add_gc_output(output, number, index.end, end, &footer)?;
        Ok(CopiedSegment { segment, footer, end })
    }
}

fn next_index_to_copy(copy: &ShardFooter) -> u64 {
    copy.first_index + copy.offsets.len() as u64
}

/// Reads the frame (checksum and encoded entry) in the record at `offset`. A frame with a wrong
/// checksum is returned unchanged, so that readers of the copy still notice the damage.
fn read_frame(segment: &Segment, offset: u32, shard: ShardId) -> io::Result<Bytes> {
    let offset_u64 = u64::from(offset);
    let prefix = segment.read(offset_u64, RECORD_PREFIX_BYTES)?;
    let header = RecordHeader::read(&prefix, segment.header.salt, offset)
        .filter(|header| header.kind == RecordKind::Entry && header.shard == shard)
        .ok_or_else(|| segment.damaged("the header of a record is invalid"))?;

    let frame_offset = offset_u64 + RECORD_HEADER_BYTES as u64;
    let frame_bytes = header.frame_bytes as usize;
    let frame = segment.read(frame_offset, frame_bytes)?;
    if codec::verify_checksum(&frame).is_ok() {
        return Ok(frame);
    }

    // The damage may be only in the page cache, so the frame is read again from the disk.
    segment.file.drop_cache(0, None);
    segment.read(frame_offset, frame_bytes)
}
