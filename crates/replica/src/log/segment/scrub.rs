//! Scrubbing of the log: reads the segments in the background, to find damage while other members
//! still have the entries.
//!
//! A step checks the records of some entries. At the end of a segment its header and footer are
//! checked, because the next start needs them. Purged and truncated entries are skipped.
//! The index is not locked while the disk is read.
//!
//! The newest segment has no footer, so a start needs all its records. If one is damaged, the
//! writer seals the segment. The footer is made from the index in memory, and has the votes too.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLock;
use tercet_machine::ShardId;

use super::disk::Segment;
use super::index::SegmentIndex;
use super::record::{
    RECORD_HEADER_BYTES, RECORD_PREFIX_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES,
};
use super::scan::{BlockReader, to_offset};
use crate::codec::CHECKSUM_BYTES;
use crate::log::engine::{LogScrubStep, ScrubPosition};

/// The most entries of one shard that a step checks.
const MAX_ENTRIES_PER_STEP: usize = 4096;
/// Bytes of an entry that are read at a time.
const READ_BYTES: usize = 256 * 1024;

/// An entry in a segment. The order of the fields sorts entries by their offsets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ListedEntry {
    /// The offset of its record.
    offset: u32,
    shard: ShardId,
    index: u64,
}

/// Some entries of a segment, sorted by offset.
struct EntriesToScrub {
    segment: Arc<Segment>,
    entries: Vec<ListedEntry>,
    /// Whether the segment has no entries after these.
    ends_segment: bool,
    /// The end of its synced records.
    synced_end: u64,
    is_sealed: bool,
}

/// Checks about `max_bytes` of the log, beginning at `from`.
pub(super) fn scrub_step(
    index: &RwLock<SegmentIndex>,
    from: ScrubPosition,
    max_bytes: u64,
) -> LogScrubStep {
    let newest = index.read().segments.back().map(|segment| segment.header.number);
    let from = ScrubPosition { last_segment: from.last_segment.or(newest), ..from };
    let next = next_entries(&index.read(), from);
    let Some(EntriesToScrub { segment, entries, ends_segment, synced_end, is_sealed }) = next
    else {
        return LogScrubStep::default();
    };

    let number = segment.header.number;
    if from.segment != number || from.offset == 0 {
        // The page cache may have bytes that the disk has lost.
        segment.file.drop_cache(0, None);
    }

    let mut step = LogScrubStep::default();
    let mut blocks = BlockReader::up_to(&segment, synced_end);
    let mut next_offset =
        entries.last().map_or(from.offset, |entry| entry.offset.saturating_add(1));
    let mut has_checked_all = true;
    for ListedEntry { offset, shard, index: entry_index } in &entries {
        if step.bytes >= max_bytes {
            next_offset = *offset;
            has_checked_all = false;
            break;
        }

        let checked = match &mut blocks {
            Ok(blocks) => check_record(blocks, &segment, *offset, *shard),
            Err(error) => Err(error.kind().into()),
        };
        step.bytes += checked.as_ref().map_or(RECORD_PREFIX_BYTES as u64, |bytes| *bytes);
        if let Err(error) = checked {
            tracing::error!(
                segment = number,
                offset,
                shard = shard.0,
                entry = entry_index,
                %error,
                "a log entry is damaged"
            );
            step.damaged.push((*shard, *entry_index));
        }
    }

    step.next = Some(ScrubPosition { segment: number, offset: next_offset, ..from });
    if ends_segment && has_checked_all {
        if !is_sealed {
            step.bytes += synced_end;
            if let Err(error) = check_all_records(&segment, synced_end) {
                tracing::error!(%error, "the newest segment of the log is damaged; sealing it");
                segment.is_damaged.store(true, Ordering::Relaxed);
            }
        }
        match check_header_and_footer(&segment, is_sealed) {
            Ok(bytes) => step.bytes += bytes,
            Err(error) => {
                tracing::error!(%error, "the header or the footer of a log segment is damaged");
                segment.is_damaged.store(true, Ordering::Relaxed);
                step.damaged.extend(last_entries_up_to(&index.read(), number));
            }
        }
        step.next = Some(ScrubPosition { segment: number + 1, offset: 0, ..from });
    }

    let first_offset = entries.first().map_or(0, |entry| u64::from(entry.offset));
    segment.file.drop_cache(first_offset, NonZeroU64::new(step.bytes));

    // Entries that were removed meanwhile are not needed any more.
    let index = index.read();
    step.damaged.retain(|(shard, entry_index)| {
        index.shards.get(shard).is_some_and(|entries| entries.run(*entry_index).is_some())
    });
    step
}

/// The next entries to check at or after `from`, all from one segment. Returns `None` if all
/// segments were checked.
fn next_entries(index: &SegmentIndex, from: ScrubPosition) -> Option<EntriesToScrub> {
    let numbers = from.segment..=from.last_segment?;
    let segment = index.segments.iter().find(|segment| numbers.contains(&segment.header.number))?;
    let number = segment.header.number;
    let first_offset = if number == from.segment { from.offset } else { 0 };

    // The step ends at `last_offset`, the lowest offset at which a shard reaches
    // `MAX_ENTRIES_PER_STEP`. Otherwise the next step would skip entries of that shard.
    let mut entries = Vec::new();
    let mut last_offset: Option<u32> = None;
    for (shard, shard_entries) in &index.shards {
        if from.only_shard.is_some_and(|only| only != *shard) {
            continue;
        }

        let runs = &shard_entries.runs;
        let position = runs.partition_point(|run| run.segment.header.number < number);
        let Some(run) = runs.get(position).filter(|run| Arc::ptr_eq(&run.segment, segment)) else {
            continue;
        };

        let skipped = run.offsets.partition_point(|offset| *offset < first_offset);
        let offsets = run.offsets.iter().enumerate().skip(skipped).take(MAX_ENTRIES_PER_STEP);
        let count_before = entries.len();
        entries.extend(offsets.map(|(nth, offset)| ListedEntry {
            offset: *offset,
            shard: *shard,
            index: run.first_index + nth as u64,
        }));

        if entries.len() - count_before == MAX_ENTRIES_PER_STEP
            && let Some(last) = entries.last()
        {
            last_offset = Some(last_offset.map_or(last.offset, |lowest| lowest.min(last.offset)));
        }
    }

    if let Some(last_offset) = last_offset {
        entries.retain(|entry| entry.offset <= last_offset);
    }
    entries.sort_unstable();
    Some(EntriesToScrub {
        segment: Arc::clone(segment),
        entries,
        ends_segment: last_offset.is_none(),
        synced_end: index.synced_end_of(segment),
        is_sealed: !Arc::ptr_eq(segment, index.segments.back()?),
    })
}

/// Checks the record of an entry. Returns its size.
fn check_record(
    blocks: &mut BlockReader<'_>,
    segment: &Segment,
    offset: u32,
    shard: ShardId,
) -> io::Result<u64> {
    let prefix = blocks.read(u64::from(offset), RECORD_PREFIX_BYTES)?;
    let header = RecordHeader::read(&prefix, segment.header.salt, offset)
        .filter(|header| header.kind == RecordKind::Entry && header.shard == shard)
        .ok_or_else(|| segment.damaged("the header of a record is invalid"))?;

    let mut read_offset = u64::from(offset) + RECORD_PREFIX_BYTES as u64;
    let mut remaining_bytes = header.frame_bytes as usize - CHECKSUM_BYTES;
    let mut hash = crc32fast::Hasher::new();
    while remaining_bytes > 0 {
        let bytes = blocks.read(read_offset, remaining_bytes.min(READ_BYTES))?;
        if bytes.is_empty() {
            return Err(segment.damaged("a record is truncated"));
        }
        hash.update(&bytes);
        remaining_bytes -= bytes.len();
        read_offset += bytes.len() as u64;
    }

    if hash.finalize().to_be_bytes() != prefix[RECORD_HEADER_BYTES..] {
        return Err(segment.damaged("the checksum of a record is wrong"));
    }
    Ok(header.record_bytes() as u64)
}

/// Checks the records up to the offset `end`, as a start does in a segment without a footer.
fn check_all_records(segment: &Segment, end: u64) -> io::Result<()> {
    let mut blocks = BlockReader::up_to(segment, end)?;
    let mut offset = SEGMENT_HEADER_BYTES;
    while (offset as u64) < end {
        let record = blocks.verified_record(to_offset(offset)?)?;
        let (header, _) = record.map_err(|reason| segment.damaged(reason))?;
        offset += header.record_bytes();
    }
    Ok(())
}

/// Checks the header, and the footer of a sealed segment. Returns the size of the footer.
fn check_header_and_footer(segment: &Segment, is_sealed: bool) -> io::Result<u64> {
    if segment.read_header()? != segment.header {
        return Err(segment.damaged("the header is that of another segment"));
    }
    if !is_sealed {
        return Ok(0);
    }

    let (_, end) = segment.footer()?.ok_or_else(|| segment.damaged("the footer is invalid"))?;
    Ok(segment.file.bytes()?.saturating_sub(end))
}

/// Each shard's last entry in segment `number` or an earlier one. If they are reported as damaged,
/// they are purged, and so the segment is deleted before a start needs it.
fn last_entries_up_to(index: &SegmentIndex, number: u64) -> Vec<(ShardId, u64)> {
    let mut last_entries = Vec::new();
    for (shard, entries) in &index.shards {
        if let Some(run) = entries.runs.iter().rfind(|run| run.segment.header.number <= number) {
            last_entries.push((*shard, run.end() - 1));
        }
    }
    last_entries
}
