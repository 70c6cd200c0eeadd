//! Scrubbing of the log: reads sealed segments in the background, to find damage while other
//! members still have the entries.
//!
//! A step checks the records of some entries. At the end of a segment its header and footer are
//! checked, because the next start needs them. Purged and truncated entries are skipped, and so is
//! the newest segment. The index is not locked while the disk is read.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;

use machine::GroupId;
use parking_lot::RwLock;

use super::disk::Segment;
use super::index::SegmentIndex;
use super::record::{RECORD_HEADER_BYTES, RECORD_PREFIX_BYTES, RecordHeader, RecordKind};
use super::scan::BlockReader;
use crate::codec::CHECKSUM_BYTES;
use crate::log::engine::{LogScrubStep, ScrubPosition};

/// Entries of one group in one step.
const MAX_ENTRIES_PER_STEP: usize = 4096;
/// Bytes of an entry that are read at a time.
const READ_BYTES: usize = 256 * 1024;

/// Some entries of a segment, sorted by offset.
struct EntriesToScrub {
    segment: Arc<Segment>,
    /// Offset, group and index.
    entries: Vec<(u32, GroupId, u64)>,
    /// The segment has no more entries.
    is_last: bool,
}

/// Checks about `max_bytes` bytes.
pub(super) fn scrub_step(
    index: &RwLock<SegmentIndex>,
    from: ScrubPosition,
    max_bytes: u64,
) -> LogScrubStep {
    let next = next_entries(&index.read(), from);
    let Some(EntriesToScrub { segment, entries, is_last }) = next else {
        return LogScrubStep::default();
    };
    let number = segment.header.number;
    if from.segment != number || from.offset == 0 {
        // The page cache may have bytes that the disk has lost.
        segment.drop_cache(0, None);
    }
    let mut step = LogScrubStep::default();
    let mut blocks = BlockReader::new(&segment);
    let mut next_offset =
        entries.last().map_or(from.offset, |(offset, _, _)| offset.saturating_add(1));
    let mut has_checked_all = true;
    for (offset, group, entry) in &entries {
        if step.bytes >= max_bytes {
            (next_offset, has_checked_all) = (*offset, false);
            break;
        }
        let checked = match &mut blocks {
            Ok(blocks) => check_record(blocks, &segment, *offset, *group),
            Err(error) => Err(error.kind().into()),
        };
        step.bytes += checked.as_ref().map_or(RECORD_PREFIX_BYTES as u64, |bytes| *bytes);
        if let Err(error) = checked {
            tracing::error!(
                segment = number,
                offset,
                group = group.0,
                entry,
                %error,
                "a log entry is damaged"
            );
            step.damaged.push((*group, *entry));
        }
    }
    step.next = Some(ScrubPosition { segment: number, offset: next_offset });
    if is_last && has_checked_all {
        step.bytes += check_header_and_footer(&segment, &mut step.damaged, index);
        step.next = Some(ScrubPosition { segment: number + 1, offset: 0 });
    }
    let first = entries.first().map_or(0, |(offset, _, _)| u64::from(*offset));
    segment.drop_cache(first, NonZeroU64::new(step.bytes));
    // Entries that were removed meanwhile are not needed any more.
    let index = index.read();
    step.damaged.retain(|(group, entry)| {
        index.groups.get(group).is_some_and(|entries| entries.run(*entry).is_some())
    });
    step
}

/// The next entries of the first sealed segment from a position on. `None`: all were checked.
fn next_entries(index: &SegmentIndex, from: ScrubPosition) -> Option<EntriesToScrub> {
    let sealed = index.segments.len().checked_sub(1)?;
    let mut segments = index.segments.iter().take(sealed);
    let segment = segments.find(|segment| segment.header.number >= from.segment)?;
    let number = segment.header.number;
    let first = if number == from.segment { from.offset } else { 0 };
    // `limit`: the step ends at the lowest offset at which a group reaches `MAX_ENTRIES_PER_STEP`.
    let (mut entries, mut limit) = (Vec::new(), None);
    for (group, group_entries) in &index.groups {
        let runs = &group_entries.runs;
        let at = runs.partition_point(|run| run.segment.header.number < number);
        let Some(run) = runs.get(at).filter(|run| Arc::ptr_eq(&run.segment, segment)) else {
            continue;
        };
        let skipped = run.offsets.partition_point(|offset| *offset < first);
        let offsets = run.offsets.iter().enumerate().skip(skipped).take(MAX_ENTRIES_PER_STEP);
        let before = entries.len();
        entries.extend(offsets.map(|(nth, offset)| (*offset, *group, run.first + nth as u64)));
        if entries.len() - before == MAX_ENTRIES_PER_STEP {
            let last = entries.last().map(|(offset, _, _)| *offset);
            limit = limit.into_iter().chain(last).min();
        }
    }
    entries.retain(|(offset, _, _)| limit.is_none_or(|limit| *offset <= limit));
    entries.sort_unstable();
    Some(EntriesToScrub { segment: Arc::clone(segment), entries, is_last: limit.is_none() })
}

/// Checks the record of an entry. Returns its size.
fn check_record(
    blocks: &mut BlockReader<'_>,
    segment: &Segment,
    offset: u32,
    group: GroupId,
) -> io::Result<u64> {
    let prefix = blocks.read(u64::from(offset), RECORD_PREFIX_BYTES)?;
    let header = RecordHeader::read(&prefix, segment.header.salt, offset)
        .filter(|header| (header.kind, header.group) == (RecordKind::Entry, group))
        .ok_or_else(|| segment.damaged("the header of a record is invalid"))?;
    let mut at = u64::from(offset) + RECORD_PREFIX_BYTES as u64;
    let mut left = header.frame_bytes as usize - CHECKSUM_BYTES;
    let mut hash = crc32fast::Hasher::new();
    while left > 0 {
        let bytes = blocks.read(at, left.min(READ_BYTES))?;
        if bytes.is_empty() {
            return Err(segment.damaged("a record is truncated"));
        }
        hash.update(&bytes);
        left -= bytes.len();
        at += bytes.len() as u64;
    }
    if hash.finalize().to_be_bytes() != prefix[RECORD_HEADER_BYTES..] {
        return Err(segment.damaged("the checksum of a record is wrong"));
    }
    Ok(header.record_bytes() as u64)
}

/// Checks the header and the footer of a segment. If one is damaged, the next start would fail, so
/// the segment must be deleted first. To force that purge, each group's last entry in this or an
/// earlier segment is reported as damaged. Returns the bytes read.
fn check_header_and_footer(
    segment: &Segment,
    damaged: &mut Vec<(GroupId, u64)>,
    index: &RwLock<SegmentIndex>,
) -> u64 {
    let header = segment.read_header();
    let footer = segment.footer();
    let end = footer.as_ref().ok().and_then(|footer| footer.as_ref().map(|(_, end)| *end));
    let is_header_valid = header.as_ref().is_ok_and(|header| *header == segment.header);
    if let (true, Some(end)) = (is_header_valid, end) {
        return segment.file_bytes().unwrap_or(end).saturating_sub(end);
    }
    let number = segment.header.number;
    tracing::error!(segment = number, "the header or the footer of a log segment is damaged");
    for (group, entries) in &index.read().groups {
        let after = entries.runs.partition_point(|run| run.segment.header.number <= number);
        let run = after.checked_sub(1).and_then(|at| entries.runs.get(at));
        damaged.extend(run.map(|run| (*group, run.end() - 1)));
    }
    0
}
