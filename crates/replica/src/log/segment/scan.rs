//! Reads the log when the process starts, and distinguishes damage from a torn last write. All
//! segments but the newest are sealed, that is, they end with a footer that lists their entries.
//!
//! ```text
//!  sealed segments    only the footer is read
//!  newest segment     records are read up to the first invalid one, which is
//!                       damage            if a valid first record of a later write follows
//!                       damage            if the sync marker points past it
//!                       the end           otherwise: the rest of a torn write is cut off
//! ```
//! Each write begins only after the previous one was synced, so a later write proves that the
//! invalid record was once durable. The sync marker is a file that records how far the log was
//! synced; the caller checks it. No byte is changed before the whole log is checked.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tercet_machine::DecodeError;

use super::disk::{LogDir, Segment, damaged};
use super::index::SegmentIndex;
use super::record::{
    ALIGNMENT, LogChange, RECORD_HEADER_BYTES, RECORD_MAGIC, RECORD_PREFIX_BYTES, RecordHeader,
    SEGMENT_HEADER_BYTES,
};
use super::writer::log_position;
use crate::log::sync_marker::LogExtent;

/// The least number of bytes that a [`BlockReader`] reads at a time, to scan a whole segment.
const SCAN_BLOCK_BYTES: usize = 1024 * 1024;
/// The same for entries that the caller keeps. Each of them keeps its whole block in memory.
const ENTRY_BLOCK_BYTES: usize = 8 * 1024;

/// Reads a segment in blocks.
pub(super) struct BlockReader<'a> {
    segment: &'a Segment,
    file_bytes: u64,
    min_block_bytes: usize,
    block: Bytes,
    block_offset: u64,
}

impl<'a> BlockReader<'a> {
    /// Reads nothing beyond the offset `end`. The writer may cut off what follows the synced
    /// records.
    pub(super) fn up_to(segment: &'a Segment, end: u64) -> io::Result<Self> {
        let file_bytes = segment.file.bytes()?.min(end);
        let min_block_bytes = SCAN_BLOCK_BYTES;
        Ok(Self { segment, file_bytes, min_block_bytes, block: Bytes::new(), block_offset: 0 })
    }

    /// As [`Self::up_to`], in small blocks, for single entries.
    pub(super) fn for_entries(segment: &'a Segment, end: u64) -> io::Result<Self> {
        Ok(Self { min_block_bytes: ENTRY_BLOCK_BYTES, ..Self::up_to(segment, end)? })
    }

    /// `count` bytes from `offset` on, or fewer at the end of the file.
    pub(super) fn read(&mut self, offset: u64, count: usize) -> io::Result<Bytes> {
        let end = offset.saturating_add(count as u64).min(self.file_bytes);
        if offset >= end {
            return Ok(Bytes::new());
        }

        let block_end = self.block_offset + self.block.len() as u64;
        if offset < self.block_offset || end > block_end {
            let min_end = offset.saturating_add(self.min_block_bytes as u64);
            let new_end = end.max(min_end).min(self.file_bytes);
            let bytes = usize::try_from(new_end - offset).map_err(io::Error::other)?;
            self.block = self.segment.read(offset, bytes)?;
            self.block_offset = offset;
        }

        let from = usize::try_from(offset - self.block_offset).map_err(io::Error::other)?;
        let to = usize::try_from(end - self.block_offset).map_err(io::Error::other)?;
        Ok(self.block.slice(from..to))
    }

    /// The header of the record at `offset`. Returns `None` if it is invalid.
    pub(super) fn header(&mut self, offset: u32) -> io::Result<Option<RecordHeader>> {
        let prefix = self.read(u64::from(offset), RECORD_PREFIX_BYTES)?;
        Ok(RecordHeader::read(&prefix, self.segment.header.salt, offset))
    }

    /// The header and the frame of the record at `offset`. Returns `None` if the header is invalid,
    /// or if the file ends within the record.
    pub(super) fn record(&mut self, offset: u32) -> io::Result<Option<(RecordHeader, Bytes)>> {
        let Some(header) = self.header(offset)? else { return Ok(None) };
        Ok(self.frame(offset, &header)?.map(|frame| (header, frame)))
    }

    /// The frame of the record at `offset`, which has this header. Returns `None` if the file ends
    /// within it.
    pub(super) fn frame(
        &mut self,
        offset: u32,
        header: &RecordHeader,
    ) -> io::Result<Option<Bytes>> {
        let frame_bytes = header.frame_bytes as usize;
        let frame = self.read(u64::from(offset) + RECORD_HEADER_BYTES as u64, frame_bytes)?;
        if frame.len() != frame_bytes {
            return Ok(None);
        }
        Ok(Some(frame))
    }

    /// Reads and checks all of the record at `offset`. The inner error says why it is invalid.
    pub(super) fn verified_record(
        &mut self,
        offset: u32,
    ) -> io::Result<Result<(RecordHeader, LogChange), DecodeError>> {
        let Some((header, frame)) = self.record(offset)? else {
            return Ok(Err(DecodeError::Invalid("record")));
        };

        let frame_end = RECORD_HEADER_BYTES + frame.len();
        let padding_bytes = header.record_bytes() - frame_end;
        let padding = self.read(u64::from(offset) + frame_end as u64, padding_bytes)?;
        if padding.len() < padding_bytes || padding.iter().any(|byte| *byte != 0) {
            return Ok(Err(DecodeError::Invalid("padding of a record")));
        }

        Ok(LogChange::decode(header.kind, &frame).map(|change| (header, change)))
    }
}

/// The result of [`scan_log`].
pub(super) struct ScannedLog {
    pub index: SegmentIndex,
    /// The end of the records in the newest segment.
    pub end: u64,
    /// Whether the newest segment has a footer. True if there is no segment.
    pub is_sealed: bool,
}

impl ScannedLog {
    pub(super) fn extent(&self) -> LogExtent {
        match (self.index.segments.front(), self.index.segments.back()) {
            (Some(oldest), Some(newest)) => LogExtent {
                oldest_segment: oldest.header.number,
                end: log_position(newest, self.end),
            },
            _ => LogExtent::EMPTY,
        }
    }
}

/// Reads the log. An `InvalidData` error means damage.
pub(super) fn scan_log(dir: &LogDir) -> io::Result<ScannedLog> {
    let numbers = dir.segment_numbers()?;
    let mut log = ScannedLog { index: SegmentIndex::default(), end: 0, is_sealed: true };

    for number in &numbers {
        let segment = dir.open_segment(*number, log.index.end)?;
        let is_newest = Some(number) == numbers.last();
        if is_newest {
            // The last process may have died before its sync. If a sync has failed, the page cache
            // can have bytes that the disk does not have.
            segment.file.sync()?;
            segment.file.drop_cache(0, None);
        }

        match segment.footer()? {
            Some((footer, end)) => {
                log.end = end;
                log.index.add_sealed(segment, footer)?;
            }
            None if is_newest => {
                log.is_sealed = false;
                log.end = scan_records(segment, &mut log.index)?;
            }
            None => return Err(segment.damaged("the footer is missing")),
        }
        log.index.end += log.end;
    }
    Ok(log)
}

/// Adds the records of a segment without a footer to the index. Returns the offset at which the
/// valid records end.
fn scan_records(segment: Segment, index: &mut SegmentIndex) -> io::Result<u64> {
    let segment = Arc::new(segment);
    index.begin_segment(Arc::clone(&segment));

    let mut blocks = BlockReader::up_to(&segment, u64::MAX)?;
    let mut offset = to_offset(SEGMENT_HEADER_BYTES)?;
    let stop_reason = loop {
        let (header, change) = match blocks.verified_record(offset)? {
            Ok(record) => record,
            Err(reason) => break reason,
        };
        index.apply(header.shard, change, offset)?;
        offset = to_offset(offset as usize + header.record_bytes())?;
    };

    if let Some(later) = find_later_write(&mut blocks, offset)? {
        return Err(
            segment.damaged(format!("{stop_reason} at {offset}, but a later write at {later}"))
        );
    }
    Ok(u64::from(offset))
}

/// Searches after `offset` for a valid record that is the first one of a write, and returns its
/// offset.
fn find_later_write(blocks: &mut BlockReader<'_>, offset: u32) -> io::Result<Option<u32>> {
    let mut block_offset = offset as usize + ALIGNMENT;
    loop {
        let block = blocks.read(block_offset as u64, SCAN_BLOCK_BYTES)?;
        if block.is_empty() {
            return Ok(None);
        }

        // Most of a segment can be unused, so only offsets with the magic bytes are decoded.
        let (words, _) = block.as_chunks::<ALIGNMENT>();
        for (number, &[first, second, ..]) in words.iter().enumerate() {
            if first != RECORD_MAGIC[0] || second != RECORD_MAGIC[1] {
                continue;
            }
            let offset = to_offset(block_offset + number * ALIGNMENT)?;
            if let Some((header, frame)) = blocks.record(offset)?
                && header.is_first
                && LogChange::decode(header.kind, &frame).is_ok()
            {
                return Ok(Some(offset));
            }
        }
        block_offset += block.len();
    }
}

pub(super) fn to_offset(offset: usize) -> io::Result<u32> {
    u32::try_from(offset).map_err(|_| damaged("a segment reaches 4 GiB".to_owned()))
}
