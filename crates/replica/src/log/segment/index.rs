//! The in-memory index of the log: where each entry is in the segment files. It takes four bytes
//! for each entry. A run is the consecutive entries that one shard has in one segment.
//!
//! ```text
//!  shard 7 ─ metadata (vote, committed, purged)
//!          └ runs:  [segment 3: first entry 100, offsets …] [segment 4: first entry 180, …]
//! ```
//! The writer applies each synced record to the index. When the process starts, the index is
//! rebuilt from the files.
//!
//! Invariant: the entries of a shard are consecutive.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use tercet_machine::ShardId;

use super::disk::{Segment, damaged};
use super::footer::{NOT_TRUNCATED, ShardFooter, ShardMetadata};
use super::record::LogChange;
use crate::log::engine::purged_id;

/// The entries of a shard in one segment.
#[derive(Clone, Debug)]
pub(super) struct EntryRun {
    pub segment: Arc<Segment>,
    pub first_index: u64,
    /// The offset of each entry's record in the segment.
    pub offsets: Vec<u32>,
}

impl EntryRun {
    /// The index after the last entry.
    pub(super) fn end(&self) -> u64 {
        self.first_index + self.offsets.len() as u64
    }

    /// The entries `from..to` of this run.
    pub(super) fn slice(&self, from: u64, to: u64) -> Self {
        let end = self.position_of(to).min(self.offsets.len());
        let offsets = self.offsets.get(self.position_of(from)..end).unwrap_or_default().to_vec();
        Self { segment: Arc::clone(&self.segment), first_index: from, offsets }
    }

    /// The position of an entry in `offsets`, or 0 if it comes before this run.
    fn position_of(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.first_index)).unwrap_or(usize::MAX)
    }
}

/// Where the log has an entry.
pub(super) struct EntryPosition {
    pub segment: Arc<Segment>,
    pub offset: u32,
    /// The end of the synced records in the segment.
    pub synced_end: u64,
}

/// The entries of one shard, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardEntries {
    pub metadata: ShardMetadata,
    pub runs: VecDeque<EntryRun>,
}

impl ShardEntries {
    /// The index that the next entry must have. `None` allows any index, because the shard's log is
    /// empty.
    pub(super) fn next_index(&self) -> Option<u64> {
        match self.runs.back() {
            Some(run) => Some(run.end()),
            None => self.metadata.purged.as_ref().map(|id| id.index.saturating_add(1)),
        }
    }

    /// The run with entry `index`.
    pub(super) fn run(&self, index: u64) -> Option<&EntryRun> {
        let position = self.runs.partition_point(|run| run.end() <= index);
        self.runs.get(position).filter(|run| run.first_index <= index)
    }

    fn append(&mut self, segment: &Arc<Segment>, index: u64, offset: u32) {
        match self.runs.back_mut() {
            Some(run) if Arc::ptr_eq(&run.segment, segment) => run.offsets.push(offset),
            _ => self.runs.push_back(EntryRun {
                segment: Arc::clone(segment),
                first_index: index,
                offsets: vec![offset],
            }),
        }
    }

    fn truncate(&mut self, from: u64) {
        while self.runs.back().is_some_and(|run| run.first_index >= from) {
            self.runs.pop_back();
        }

        if let Some(run) = self.runs.back_mut() {
            let kept = usize::try_from(from - run.first_index).unwrap_or(usize::MAX);
            run.offsets.truncate(kept);
        }
    }

    fn purge(&mut self, upto: u64) {
        while self.runs.front().is_some_and(|run| run.end() <= upto.saturating_add(1)) {
            self.runs.pop_front();
        }

        if let Some(run) = self.runs.front_mut()
            && run.first_index <= upto
        {
            let purged = usize::try_from(upto + 1 - run.first_index).unwrap_or(usize::MAX);
            run.offsets.drain(..purged.min(run.offsets.len()));
            run.first_index = upto + 1;
        }
    }
}

/// Shards with old entries that keep segments from being deleted. Segments are deleted oldest
/// first, so one old entry pins all later segments too.
pub(super) struct PinningShards {
    pub shards: Vec<ShardId>,
    /// The size of all segments with entries of these shards.
    pub needed_bytes: u64,
    /// The bytes that they pin: the log up to the first segment that another shard needs.
    pub pinned_bytes: u64,
}

/// All shards and segments.
#[derive(Debug, Default)]
pub(super) struct SegmentIndex {
    pub shards: BTreeMap<ShardId, ShardEntries>,
    /// The segments, oldest first. New records go into the last one.
    pub segments: VecDeque<Arc<Segment>>,
    /// The end of the log in bytes, counted from the oldest segment that existed when the process
    /// started.
    pub end: u64,
    /// For each shard, the lowest index from which its log was truncated in the newest segment.
    truncations: BTreeMap<ShardId, u64>,
}

impl SegmentIndex {
    /// Adds a segment. Later entries are in it.
    pub(super) fn begin_segment(&mut self, segment: Arc<Segment>) {
        for run in self.shards.values_mut().filter_map(|shard| shard.runs.back_mut()) {
            run.offsets.shrink_to_fit();
        }
        self.segments.push_back(segment);
        self.truncations.clear();
    }

    /// As [`ShardEntries::next_index`].
    pub(super) fn next_index(&self, shard: ShardId) -> Option<u64> {
        self.shards.get(&shard).and_then(ShardEntries::next_index)
    }

    /// Applies a record at `offset` of the newest segment. Fails if an entry does not follow the
    /// last one.
    ///
    /// A gap between the last purged entry and the first entry is allowed here, because a later
    /// record may contain the purge that deleted the entries in between. That gap is checked after
    /// the whole log was read.
    pub(super) fn apply(
        &mut self,
        shard: ShardId,
        change: LogChange,
        offset: u32,
    ) -> io::Result<()> {
        let entries = self.shards.entry(shard).or_default();
        match change {
            LogChange::Entry { index } => {
                if entries.runs.back().is_some_and(|run| run.end() != index) {
                    return Err(gap(shard, index));
                }
                if let Some(segment) = self.segments.back() {
                    entries.append(segment, index, offset);
                }
            }
            LogChange::Vote(vote) => entries.metadata.vote = Some(vote),
            LogChange::Cleared(id) => entries.metadata.cleared = Some(id),
            LogChange::Committed(id) => entries.metadata.committed = id,
            LogChange::Truncate { from } => {
                entries.truncate(from);
                let lowest = self.truncations.entry(shard).or_insert(NOT_TRUNCATED);
                *lowest = from.min(*lowest);
            }
            LogChange::Purge { upto } => {
                entries.purge(upto.index);
                entries.metadata.purged = purged_id(upto);
            }
        }
        Ok(())
    }

    /// Where entry `index` of a shard is.
    pub(super) fn find(&self, shard: ShardId, index: u64) -> Option<EntryPosition> {
        let run = self.shards.get(&shard)?.run(index)?;
        let offset = *run.offsets.get(usize::try_from(index - run.first_index).ok()?)?;
        let synced_end = self.synced_end_of(&run.segment);
        Some(EntryPosition { segment: Arc::clone(&run.segment), offset, synced_end })
    }

    /// The end of the synced records in a segment.
    pub(super) fn synced_end_of(&self, segment: &Segment) -> u64 {
        let number = segment.header.number;
        let next_segment = self.segments.partition_point(|other| other.header.number <= number);
        let end =
            self.segments.get(next_segment).map_or(self.end, |next_segment| next_segment.base);
        end - segment.base
    }

    /// The footer of the newest segment.
    pub(super) fn footer(&self) -> Vec<ShardFooter> {
        let newest = self.segments.back();

        let footers = self.shards.iter().map(|(shard, entries)| {
            let run = entries
                .runs
                .back()
                .filter(|run| newest.is_some_and(|segment| Arc::ptr_eq(&run.segment, segment)));
            ShardFooter {
                shard: *shard,
                truncated_from: self.truncations.get(shard).copied().unwrap_or(NOT_TRUNCATED),
                first_index: run.map_or(0, |run| run.first_index),
                offsets: run.map_or_else(Vec::new, |run| run.offsets.clone()),
                metadata: entries.metadata,
            }
        });
        footers.collect()
    }

    /// Adds a sealed segment with its footer. Fails if its entries do not follow the last ones.
    pub(super) fn add_sealed(
        &mut self,
        segment: Segment,
        footer: Vec<ShardFooter>,
    ) -> io::Result<()> {
        let segment = Arc::new(segment);
        self.begin_segment(Arc::clone(&segment));

        for ShardFooter { shard, truncated_from, first_index, offsets, metadata } in footer {
            let entries = self.shards.entry(shard).or_default();
            entries.metadata = metadata;
            entries.truncate(truncated_from);
            if let Some(purged) = &metadata.purged {
                entries.purge(purged.index);
            }

            if offsets.is_empty() {
                continue;
            }
            if entries.runs.back().is_some_and(|run| run.end() != first_index) {
                return Err(gap(shard, first_index));
            }
            entries.runs.push_back(EntryRun {
                segment: Arc::clone(&segment),
                first_index,
                offsets,
            });
        }
        Ok(())
    }

    /// Removes the oldest segment, unless a shard needs it or it is the newest one.
    pub(super) fn pop_unneeded(&mut self) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?;
        if self.segments.len() == 1 {
            return None;
        }

        let mut runs = self.shards.values().flat_map(|entries| &entries.runs);
        if runs.any(|run| Arc::ptr_eq(&run.segment, oldest)) {
            return None;
        }
        self.segments.pop_front()
    }

    /// Finds shards for garbage collection. It takes shards in the order of their oldest entries,
    /// until they pin at least `min_bytes` of the log and need at most half of those bytes. Returns
    /// `None` if that point is never reached.
    pub(super) fn find_pinning_shards(&self, min_bytes: u64) -> Option<PinningShards> {
        // Each shard with the position of its oldest segment, oldest first.
        let shards = self
            .shards
            .iter()
            .filter_map(|(shard, entries)| Some((entries.runs.front()?.segment.base, *shard)));
        let mut shards: Vec<(u64, ShardId)> = shards.collect();
        shards.sort_unstable();
        let (oldest_base, _) = *shards.first()?;

        let mut pinning_shards = Vec::new();
        // The size of each segment with entries of these shards, by its number.
        let mut needed_segments = BTreeMap::<u64, u64>::new();
        let old_shards = shards.iter().take_while(|(base, _)| self.end - base >= min_bytes);
        for (position, (_, shard)) in old_shards.enumerate() {
            pinning_shards.push(*shard);
            let runs = self.shards.get(shard).into_iter().flat_map(|entries| &entries.runs);
            needed_segments.extend(
                runs.map(|run| (run.segment.header.number, self.synced_end_of(&run.segment))),
            );

            let needed_bytes: u64 = needed_segments.values().sum();
            let next_base = shards.get(position + 1).map_or(self.end, |(base, _)| *base);
            let pinned_bytes = next_base - oldest_base;
            if pinned_bytes >= min_bytes && needed_bytes <= pinned_bytes / 2 {
                return Some(PinningShards { shards: pinning_shards, needed_bytes, pinned_bytes });
            }
        }
        None
    }

    /// The first entry of a shard within the newest `bytes` of the log.
    pub(super) fn first_within(&self, shard: ShardId, bytes: u64) -> Option<u64> {
        let from = self.end.saturating_sub(bytes);
        let runs = &self.shards.get(&shard)?.runs;
        let position = runs.partition_point(|run| {
            run.offsets.last().is_none_or(|last| run.segment.base + u64::from(*last) < from)
        });

        let run = runs.get(position)?;
        let skipped =
            run.offsets.partition_point(|offset| run.segment.base + u64::from(*offset) < from);
        Some(run.first_index + skipped as u64)
    }
}

fn gap(shard: ShardId, index: u64) -> io::Error {
    damaged(format!("shard {}: the log has a gap before entry {index}", shard.0))
}
