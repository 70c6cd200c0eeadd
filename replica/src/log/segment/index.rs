//! The positions of all entries, in memory: four bytes for each entry, by group and segment.
//!
//! ```text
//!  group 7 ─ metadata (vote, committed, purged)
//!          └ runs:  [segment 3: first entry 100, offsets …] [segment 4: first entry 180, …]
//! ```
//! The writer applies each synced record here, and a start applies the records that it finds.
//!
//! Invariant: the entries of a group are consecutive.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use machine::GroupId;

use super::disk::{Segment, damaged};
use super::footer::{GroupFooter, GroupMetadata, NOT_TRUNCATED};
use super::record::LogChange;
use crate::log::engine::purged_id;

/// The entries of a group in one segment.
#[derive(Clone, Debug)]
pub(super) struct EntryRun {
    pub segment: Arc<Segment>,
    pub first: u64,
    pub offsets: Vec<u32>,
}

impl EntryRun {
    /// The index after the last entry.
    pub(super) fn end(&self) -> u64 {
        self.first + self.offsets.len() as u64
    }

    /// The entries `from..to` of this run.
    pub(super) fn part(&self, from: u64, to: u64) -> Self {
        let at =
            |index: u64| usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let end = at(to).min(self.offsets.len());
        let offsets = self.offsets.get(at(from)..end).unwrap_or_default().to_vec();
        Self { segment: Arc::clone(&self.segment), first: from, offsets }
    }
}

/// Where the log has an entry.
pub(super) struct EntryPosition {
    pub segment: Arc<Segment>,
    pub offset: u32,
    /// The end of the synced records in the segment.
    pub synced_end: u64,
}

/// The entries of one group, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupEntries {
    pub metadata: GroupMetadata,
    pub runs: VecDeque<EntryRun>,
}

impl GroupEntries {
    /// The index of the next entry. `None`: any, because the group has no log.
    pub(super) fn next(&self) -> Option<u64> {
        let end = self.runs.back().map(EntryRun::end);
        end.or_else(|| self.metadata.purged.as_ref().map(|id| id.index.saturating_add(1)))
    }

    /// The run with entry `index`.
    pub(super) fn run(&self, index: u64) -> Option<&EntryRun> {
        let at = self.runs.partition_point(|run| run.end() <= index);
        self.runs.get(at).filter(|run| run.first <= index)
    }

    fn append(&mut self, segment: &Arc<Segment>, index: u64, offset: u32) {
        match self.runs.back_mut() {
            Some(run) if Arc::ptr_eq(&run.segment, segment) => run.offsets.push(offset),
            _ => self.runs.push_back(EntryRun {
                segment: Arc::clone(segment),
                first: index,
                offsets: vec![offset],
            }),
        }
    }

    fn truncate(&mut self, from: u64) {
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            let kept = usize::try_from(from - run.first).unwrap_or(usize::MAX);
            run.offsets.truncate(kept);
        }
    }

    fn purge(&mut self, upto: u64) {
        while self.runs.front().is_some_and(|run| run.end() <= upto.saturating_add(1)) {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut().filter(|run| run.first <= upto) {
            let purged = usize::try_from(upto + 1 - run.first).unwrap_or(usize::MAX);
            run.offsets.drain(..purged.min(run.offsets.len()));
            run.first = upto + 1;
        }
    }
}

/// Groups that pin old segments, see [`SegmentIndex::segment_holders`].
pub(super) struct SegmentHolders {
    pub groups: Vec<GroupId>,
    /// The size of all segments with entries of these groups.
    pub needed_bytes: u64,
    /// The bytes that they pin: the log up to the first segment that another group needs.
    pub kept_bytes: u64,
}

/// All groups and segments.
#[derive(Debug, Default)]
pub(super) struct SegmentIndex {
    pub groups: BTreeMap<GroupId, GroupEntries>,
    /// Oldest first. The last one is written to.
    pub segments: VecDeque<Arc<Segment>>,
    /// The end of the log in bytes, counted from the oldest segment that existed when the process
    /// started.
    pub end: u64,
    /// The lowest truncated index of each group, since the newest segment was begun.
    truncations: BTreeMap<GroupId, u64>,
}

impl SegmentIndex {
    /// Adds a segment. Later entries are in it.
    pub(super) fn begin_segment(&mut self, segment: Arc<Segment>) {
        for run in self.groups.values_mut().filter_map(|group| group.runs.back_mut()) {
            run.offsets.shrink_to_fit();
        }
        self.segments.push_back(segment);
        self.truncations.clear();
    }

    /// As [`GroupEntries::next`].
    pub(super) fn next(&self, group: GroupId) -> Option<u64> {
        self.groups.get(&group).and_then(GroupEntries::next)
    }

    /// Applies a record at `offset` of the newest segment. Fails if an entry does not follow the
    /// last one. A gap between the purge index and the first entry is not checked here, but after
    /// the whole log was read: the segments before that entry may be deleted because of a purge
    /// that is recorded later.
    pub(super) fn apply(
        &mut self,
        group: GroupId,
        change: LogChange,
        offset: u32,
    ) -> io::Result<()> {
        let entries = self.groups.entry(group).or_default();
        match change {
            LogChange::Entry { index } => {
                if entries.runs.back().is_some_and(|run| run.end() != index) {
                    return Err(gap(group, index));
                }
                if let Some(segment) = self.segments.back() {
                    entries.append(segment, index, offset);
                }
            }
            LogChange::Vote(vote) => entries.metadata.vote = Some(vote),
            LogChange::Committed(id) => entries.metadata.committed = id,
            LogChange::Truncate { from } => {
                entries.truncate(from);
                let lowest = self.truncations.entry(group).or_insert(NOT_TRUNCATED);
                *lowest = from.min(*lowest);
            }
            LogChange::Purge { upto } => {
                entries.purge(upto.index);
                entries.metadata.purged = purged_id(upto);
            }
        }
        Ok(())
    }

    /// Where entry `index` of a group is.
    pub(super) fn find(&self, group: GroupId, index: u64) -> Option<EntryPosition> {
        let run = self.groups.get(&group)?.run(index)?;
        let offset = *run.offsets.get(usize::try_from(index - run.first).ok()?)?;
        let synced_end = self.synced_bytes(&run.segment);
        Some(EntryPosition { segment: Arc::clone(&run.segment), offset, synced_end })
    }

    /// The end of the synced records in a segment.
    fn synced_bytes(&self, segment: &Segment) -> u64 {
        let number = segment.header.number;
        let next = self.segments.partition_point(|other| other.header.number <= number);
        self.segments.get(next).map_or(self.end, |next| next.base) - segment.base
    }

    /// The footer of the newest segment.
    pub(super) fn footer(&self) -> Vec<GroupFooter> {
        let newest = self.segments.back();
        let is_newest =
            |run: &&EntryRun| newest.is_some_and(|segment| Arc::ptr_eq(&run.segment, segment));
        let footer = |(group, entries): (&GroupId, &GroupEntries)| {
            let run = entries.runs.back().filter(is_newest);
            GroupFooter {
                group: *group,
                truncated_from: self.truncations.get(group).copied().unwrap_or(NOT_TRUNCATED),
                first: run.map_or(0, |run| run.first),
                offsets: run.map_or_else(Vec::new, |run| run.offsets.clone()),
                metadata: entries.metadata,
            }
        };
        self.groups.iter().map(footer).collect()
    }

    /// Adds a sealed segment with its footer. Fails if its entries do not follow the last ones.
    pub(super) fn add_sealed(
        &mut self,
        segment: Segment,
        footer: Vec<GroupFooter>,
    ) -> io::Result<()> {
        let segment = Arc::new(segment);
        self.begin_segment(Arc::clone(&segment));
        for GroupFooter { group, truncated_from, first, offsets, metadata } in footer {
            let entries = self.groups.entry(group).or_default();
            entries.metadata = metadata;
            entries.truncate(truncated_from);
            if let Some(purged) = &metadata.purged {
                entries.purge(purged.index);
            }
            if offsets.is_empty() {
                continue;
            }
            if entries.runs.back().is_some_and(|run| run.end() != first) {
                return Err(gap(group, first));
            }
            entries.runs.push_back(EntryRun { segment: Arc::clone(&segment), first, offsets });
        }
        Ok(())
    }

    /// Removes the oldest segment, unless a group needs it or it is the newest one.
    pub(super) fn pop_unneeded(&mut self) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?;
        let needs_oldest = |entries: &GroupEntries| {
            entries.runs.iter().any(|run| Arc::ptr_eq(&run.segment, oldest))
        };
        if self.segments.len() == 1 || self.groups.values().any(needs_oldest) {
            None
        } else {
            self.segments.pop_front()
        }
    }

    /// The groups with the oldest entries, if they pin at least `min_bytes` of the log, and at
    /// least half of that is garbage.
    pub(super) fn segment_holders(&self, min_bytes: u64) -> Option<SegmentHolders> {
        let first_base = |(group, entries): (&GroupId, &GroupEntries)| {
            Some((entries.runs.front()?.segment.base, *group))
        };
        let mut groups: Vec<(u64, GroupId)> = self.groups.iter().filter_map(first_base).collect();
        groups.sort_unstable();
        let oldest = groups.first()?.0;
        let (mut holders, mut segments) = (Vec::new(), BTreeMap::<u64, u64>::new());
        let old = groups.iter().take_while(|(base, _)| self.end - base >= min_bytes);
        for (at, (_, group)) in old.enumerate() {
            holders.push(*group);
            let runs = self.groups.get(group).into_iter().flat_map(|entries| &entries.runs);
            segments.extend(
                runs.map(|run| (run.segment.header.number, self.synced_bytes(&run.segment))),
            );
            let needed_bytes: u64 = segments.values().sum();
            let kept_bytes = groups.get(at + 1).map_or(self.end, |(base, _)| *base) - oldest;
            if kept_bytes >= min_bytes && needed_bytes <= kept_bytes / 2 {
                return Some(SegmentHolders { groups: holders, needed_bytes, kept_bytes });
            }
        }
        None
    }

    /// The first entry of a group within the newest `bytes` of the log.
    pub(super) fn first_within(&self, group: GroupId, bytes: u64) -> Option<u64> {
        let from = self.end.saturating_sub(bytes);
        let runs = &self.groups.get(&group)?.runs;
        let at = runs.partition_point(|run| {
            run.offsets.last().is_none_or(|last| run.segment.base + u64::from(*last) < from)
        });
        let run = runs.get(at)?;
        let skipped =
            run.offsets.partition_point(|offset| run.segment.base + u64::from(*offset) < from);
        Some(run.first + skipped as u64)
    }
}

fn gap(group: GroupId, index: u64) -> io::Error {
    damaged(format!("group {}: the log has a gap before entry {index}", group.0))
}
