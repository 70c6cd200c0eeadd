//! Garbage collection of segments: frees old segments that a few groups pin.
//!
//! A group that is halted or stopped purges nothing. Its old entries would pin all segments since
//! then, with the entries of all other groups. So they are copied to the end of the log:
//!
//! ```text
//!  1 2 3 │ 4 5 … 19 │ 20 21 … 33      1 to 3 have entries of such a group, no group needs 4 to 19
//!  └─┬─┘                        └───> 34 has copies of these entries, then 1 to 19 are deleted
//!    └─ a little after each write ─> a file beside the log ─┘
//! ```
//! The file gets a segment's name only when it is complete and synced. Its footer marks all earlier
//! entries of the copied groups as truncated. So after a crash the log is correct whether or not
//! the old segments still exist.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use machine::GroupId;

use super::batch::{EncodedBatch, RecordBatch};
use super::disk::{LogDir, Segment};
use super::footer::{GroupFooter, GroupMetadata};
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

/// A copy of the entries of some groups.
pub(super) struct SegmentGc {
    /// The file beside the log.
    pub file: Segment,
    /// The end of its records.
    end: u64,
    /// The copied entries of each group.
    copies: BTreeMap<GroupId, GroupFooter>,
}

impl SegmentGc {
    /// Begins a copy in an empty file.
    pub(super) fn new(file: Segment, index: &SegmentIndex, groups: &[GroupId]) -> Self {
        let copy = |group: &GroupId| {
            let first = index.groups.get(group)?.runs.front()?.first;
            let footer = GroupFooter {
                group: *group,
                truncated_from: 0,
                first,
                offsets: Vec::new(),
                metadata: GroupMetadata::default(),
            };
            Some((*group, footer))
        };
        let copies = groups.iter().filter_map(copy).collect();
        Self { file, end: SEGMENT_HEADER_BYTES as u64, copies }
    }

    /// Copies the next entries, about [`GC_STEP_BYTES`]. Returns false if there are none.
    pub(super) fn copy_some(&mut self, index: &SegmentIndex) -> io::Result<bool> {
        let mut batch = RecordBatch::new(self.file.header.salt, self.end);
        let mut left = GC_STEP_BYTES;
        for (group, copy) in &self.copies {
            let mut entry = next_entry(copy);
            while left > 0
                && let Some(EntryPosition { segment, offset, .. }) = index.find(*group, entry)
            {
                let frame = read_frame(&segment, offset, *group)?;
                left = left.saturating_sub(frame.len().max(DISK_BLOCK_BYTES));
                let frame = Frame {
                    head: frame.slice(..CHECKSUM_BYTES),
                    payload: frame.slice(CHECKSUM_BYTES..),
                };
                batch.add(*group, &LogOp::Append { index: entry, frame })?;
                entry += 1;
            }
        }
        let EncodedBatch { parts, changes, end } = batch.finish();
        u32::try_from(end).map_err(|_| io::Error::other("a segment reaches 4 GiB"))?;
        self.file.write(self.end, &parts)?;
        for (group, _, offset) in changes {
            if let Some(copy) = self.copies.get_mut(&group) {
                copy.offsets.push(offset);
            }
        }
        Ok(std::mem::replace(&mut self.end, end) < end)
    }

    /// Whether a change of the log removes copied entries.
    pub(super) fn is_outdated_by(&self, (group, change, _): &(GroupId, LogChange, u32)) -> bool {
        matches!(change, LogChange::Truncate { .. } | LogChange::Purge { .. })
            && self.copies.contains_key(group)
    }

    /// Whether all entries of the groups are copied.
    pub(super) fn is_complete(&self, index: &SegmentIndex) -> bool {
        self.copies.iter().all(|(group, copy)| index.next(*group) == Some(next_entry(copy)))
    }

    /// Turns the copy into segment `number`. Returns it with its footer and the end of its records.
    pub(super) fn finish(
        self,
        dir: &LogDir,
        index: &SegmentIndex,
        number: u64,
    ) -> io::Result<(Segment, Vec<GroupFooter>, u64)> {
        let Self { file, end, mut copies } = self;
        let footer = index.groups.iter().filter_map(|(group, entries)| {
            Some(GroupFooter { metadata: entries.metadata, ..copies.remove(group)? })
        });
        let footer: Vec<GroupFooter> = footer.collect();
        let segment = dir.add_copy(file, number, index.end, end, &footer)?;
        Ok((segment, footer, end))
    }
}

fn next_entry(copy: &GroupFooter) -> u64 {
    copy.first + copy.offsets.len() as u64
}

/// The frame of an entry as it is on the disk. A damaged one is copied with its damage, which
/// readers notice.
fn read_frame(segment: &Segment, offset: u32, group: GroupId) -> io::Result<Bytes> {
    let offset_u64 = u64::from(offset);
    let prefix = segment.read(offset_u64, RECORD_PREFIX_BYTES)?;
    let header = RecordHeader::read(&prefix, segment.header.salt, offset)
        .filter(|header| (header.kind, header.group) == (RecordKind::Entry, group))
        .ok_or_else(|| segment.damaged("the header of a record is invalid"))?;
    let frame_offset = offset_u64 + RECORD_HEADER_BYTES as u64;
    let read = || segment.read(frame_offset, header.frame_bytes as usize);
    let frame = read()?;
    if codec::verify_checksum(&frame).is_ok() {
        return Ok(frame);
    }
    // The page cache may be damaged, and the disk not.
    segment.drop_cache(0, None);
    read()
}
