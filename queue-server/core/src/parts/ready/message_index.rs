//! The in-memory index of the messages of a queue. The index records which positions are ready, and
//! the id of the message at each. It is stored in *pages* of consecutive positions.
//!
//! ```text
//!  page 0 │ page 1 │ page 2 ...     4096 positions of one lane: a row of ready ranges, a row of ids
//! ```
//!
//! A batch of log entries rewrites only the pages it changed, and a restart reads a few bytes for
//! 4096 messages.
//!
//! Messages that have nothing but a body are *packed*: up to 32 neighbours share a row, called a
//! pack (see `packed_messages`). An ack deletes the row of its message unless the message is
//! packed, and an ack reads no rows. So the index records which messages are packed. In nearly all
//! pages either all or none are, and one value is enough. Other pages have a bitmap.
//!
//! In this index, *ready* means neither leased, parked nor retained for a rewind. That includes
//! messages that were purged or have expired, and so are not visible, until they are erased (see
//! the floor in `lanes`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tercet_machine::{Count as _, DecodeError, Layout, Rows};

use crate::collections::packed_map::{PackedMap, narrow};
use crate::collections::range_set::RangeSet;
use crate::collections::run_map::{MessageRun, RunMap};
use crate::limits::{MAX_PAGE_PIECES, PAGE};
use crate::model::ids::{MessageId, QueueId};
use crate::model::position::split_position;
use crate::storage::keys::{self, pack_of, pack_start};
use crate::storage::pages::{RangesRow, offset, page_of, page_span, write_ranges};

const WORD_BITS: usize = 64;

/// Which messages of a page are packed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Packing {
    #[default]
    None = 0,
    All = 1,
    /// Only the messages that are marked in the bitmap of the page.
    Some = 2,
}

tercet_machine::layout!(enum Packing {
    0 => None,
    1 => All,
    2 => Some,
});

/// One bit for each position of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PackedBitmap(Vec<u64>);

tercet_machine::layout!(struct PackedBitmap(list));

/// The messages of a page: ready, leased and retained ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PageSummary {
    count: u16,
    packing: Packing,
}

/// The summaries of the pages with messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Pages {
    summaries: PackedMap<2, 2>,
}

impl Pages {
    fn key(page: u64) -> [u64; 2] {
        let (page_start, _) = page_span(page);
        let [lane, number] = split_position(page_start);
        [lane, page_of(number)]
    }

    /// The summary of a page. Its count is 0 if the page has no messages.
    fn get(&self, page: u64) -> PageSummary {
        let [count, packing] = self.summaries.get(Self::key(page)).unwrap_or_default();
        let packing = match packing {
            0 => Packing::None,
            1 => Packing::All,
            _ => Packing::Some,
        };
        PageSummary { count: narrow(count), packing }
    }

    fn put(&mut self, page: u64, PageSummary { count, packing }: PageSummary) {
        self.summaries.insert(Self::key(page), [count.into(), packing as u64]);
    }

    fn remove(&mut self, page: u64) {
        self.summaries.remove(Self::key(page));
    }
}

/// Messages of one page with consecutive positions and ids. They are indexed, leased and removed in
/// one step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexedRun {
    /// The position of the first.
    pub(crate) seq: u64,
    /// The id of the first.
    pub(crate) id: MessageId,
    pub(crate) count: u64,
}

impl IndexedRun {
    /// As much of a run that begins at `seq` as is in its first page.
    fn new(seq: u64, run: MessageRun) -> Self {
        let (_, page_end) = page_span(page_of(seq));
        Self { seq, id: run.id, count: run.count.min(page_end.minus(seq)) }
    }

    pub(crate) const fn positions(self) -> Range<u64> {
        self.seq..self.seq.saturating_add(self.count)
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = MessageId> {
        (0..self.count).map(move |steps| self.id.plus(steps))
    }
}

/// The positions of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageIndex {
    ready: RangeSet,
    ids: RunMap,
    pages: Pages,
    /// The bitmaps of the pages with [`Packing::Some`].
    bitmaps: BTreeMap<u64, PackedBitmap>,
    /// Pages for which the row of ready ranges has changed.
    dirty_ready: BTreeSet<u64>,
    /// Pages for which the row of ids has changed.
    dirty_ids: BTreeSet<u64>,
}

/// The index of the word that contains the bit for `offset`, and the mask of that bit.
fn word_and_mask(offset: u16) -> (usize, u64) {
    let offset = usize::from(offset);
    (offset.wrapping_div(WORD_BITS), 1 << offset.wrapping_rem(WORD_BITS))
}

impl PackedBitmap {
    /// A bitmap in which all bits before `offset` have the value `is_set`.
    fn filled_before(offset: u16, is_set: bool) -> Self {
        let mut bitmap = Self(vec![0; MAX_PAGE_PIECES / WORD_BITS]);
        if is_set {
            for before in 0..offset {
                bitmap.set(before);
            }
        }
        bitmap
    }

    fn has(&self, offset: u16) -> bool {
        let (word, mask) = word_and_mask(offset);
        self.0.get(word).is_some_and(|word| word & mask != 0)
    }

    /// Whether any message of `pack` is packed. This is the bitmap of `page`.
    fn has_any_of_pack(&self, page: u64, pack: u64) -> bool {
        let start = offset(page, pack_start(pack));
        let end = offset(page, pack_start(pack.plus(1)));
        (start..end).any(|offset| self.has(offset))
    }

    fn set(&mut self, offset: u16) {
        let (word, mask) = word_and_mask(offset);
        if let Some(word) = self.0.get_mut(word) {
            *word |= mask;
        }
    }
}

impl MessageIndex {
    /// The number of ready ranges and the number of id runs in memory.
    pub(crate) const fn pieces(&self) -> (usize, usize) {
        (self.ready.ranges(), self.ids.run_count())
    }

    /// The first ready position within `seqs`.
    pub(crate) fn first_ready(&self, seqs: Range<u64>) -> Option<u64> {
        self.ready.first_from(seqs.start).filter(|seq| *seq < seqs.end)
    }

    /// Up to `count` ready positions within `seqs`, in order.
    pub(crate) fn list_ready(&self, seqs: Range<u64>, count: usize) -> Vec<u64> {
        self.ready.list(seqs.start, seqs.end, count)
    }

    /// Number of ready positions within `seqs`.
    pub(crate) fn count_ready(&self, seqs: Range<u64>) -> u64 {
        self.ready.count_within(seqs.start, seqs.end)
    }

    pub(crate) fn is_ready(&self, seq: u64) -> bool {
        self.ready.contains(seq)
    }

    /// The message at `seq`. Invariant: there is one.
    pub(crate) fn id(&self, seq: u64) -> MessageId {
        self.ids.get(seq).expect("the position has a message")
    }

    /// The message at `seq` and those that continue it, `max_count` at most. Invariant: there is
    /// one.
    pub(crate) fn run_at(&self, seq: u64, max_count: u64) -> IndexedRun {
        let run = self.ids.run_from(seq).expect("the position has a message");
        IndexedRun::new(seq, MessageRun { count: run.count.min(max_count), ..run })
    }

    /// The message that is or was at `seq`.
    pub(crate) fn find_id(&self, seq: u64) -> Option<MessageId> {
        self.ids.get(seq)
    }

    /// The present and former positions of `id`. May look at every run; former positions are
    /// forgotten with their page.
    pub(crate) fn positions_of(&self, id: MessageId) -> impl Iterator<Item = u64> {
        self.ids.positions_of(id)
    }

    pub(crate) fn is_packed(&self, seq: u64) -> bool {
        self.is_packed_with(self.pages.get(page_of(seq)).packing, seq)
    }

    /// Whether each of `seqs` is packed. Neighbours share the look-up of their page.
    pub(crate) fn are_packed(
        &self,
        seqs: impl Iterator<Item = u64>,
    ) -> impl Iterator<Item = (u64, bool)> {
        let mut page = None;
        let mut packing = Packing::None;
        seqs.map(move |seq| {
            if page != Some(page_of(seq)) {
                page = Some(page_of(seq));
                packing = self.pages.get(page_of(seq)).packing;
            }
            (seq, self.is_packed_with(packing, seq))
        })
    }

    fn is_packed_with(&self, packing: Packing, seq: u64) -> bool {
        let page = page_of(seq);
        match packing {
            Packing::None => false,
            Packing::All => true,
            Packing::Some => {
                self.bitmaps.get(&page).is_some_and(|bitmap| bitmap.has(offset(page, seq)))
            }
        }
    }

    /// Adds messages at the new positions from `seq` on, and makes them ready.
    pub(crate) fn append(&mut self, seq: u64, run: MessageRun, is_packed: bool) {
        let end = seq.plus(run.count);
        self.ids.push(seq, run);
        self.make_ready(seq, end);

        for page in page_of(seq)..=page_of(end.minus(1)) {
            let (from, to) = page_span(page);
            let offsets = offset(page, seq.max(from))..offset(page, end.min(to));
            self.add_to_page(page, offsets, is_packed);
        }
    }

    fn add_to_page(&mut self, page: u64, offsets: Range<u16>, is_packed: bool) {
        let packing = if is_packed { Packing::All } else { Packing::None };
        let mut summary = self.pages.get(page);
        if summary.count == 0 {
            summary.packing = packing;
        }
        summary.count.increase(narrow(offsets.len() as u64));

        // From now on the page has both kinds of messages, and needs a bitmap.
        if summary.packing != packing {
            let were_packed = summary.packing == Packing::All;
            summary.packing = Packing::Some;
            let bitmap = self
                .bitmaps
                .entry(page)
                .or_insert_with(|| PackedBitmap::filled_before(offsets.start, were_packed));
            if is_packed {
                offsets.for_each(|offset| bitmap.set(offset));
            }
        }

        self.pages.put(page, summary);
        self.dirty_ids.insert(page);
    }

    /// Makes the positions `start..end` of messages that were leased or retained ready again.
    pub(crate) fn make_ready(&mut self, start: u64, end: u64) {
        self.ready.insert(start, end);
        self.dirty_ready.extend(page_of(start)..=page_of(end.minus(1)));
    }

    /// Takes the first `count` positions within `seqs` out of the ready set.
    pub(crate) fn take_ready(&mut self, seqs: Range<u64>, count: usize) -> Vec<u64> {
        let taken = self.ready.take(seqs.start, seqs.end, count);
        self.dirty_ready.extend(taken.iter().map(|seq| page_of(*seq)));
        taken
    }

    /// Removes messages that are not ready. If they were the last of their page, returns the packs
    /// whose rows the caller has to delete.
    pub(crate) fn remove(&mut self, run: IndexedRun) -> Vec<u64> {
        let page = page_of(run.seq);
        let PageSummary { count, packing } = self.pages.get(page);
        let left = u64::from(count).minus(run.count);
        if left > 0 {
            self.pages.put(page, PageSummary { count: narrow(left), packing });
            return Vec::new();
        }

        self.pages.remove(page);
        self.remove_page(page, packing)
    }

    /// Forgets a page without messages. Returns its packs that have rows.
    fn remove_page(&mut self, page: u64, packing: Packing) -> Vec<u64> {
        let (from, to) = page_span(page);
        let bitmap = self.bitmaps.remove(&page);
        let ends = self.ids.first_and_last(from, to);
        self.ids.remove_range(from, to);
        self.dirty_ids.insert(page);

        if packing == Packing::None {
            return Vec::new();
        }
        let Some((first, last)) = ends else { return Vec::new() };

        let packs = pack_of(first)..=pack_of(last);
        match bitmap {
            Some(bitmap) => packs.filter(|pack| bitmap.has_any_of_pack(page, *pack)).collect(),
            None => packs.collect(),
        }
    }

    /// Writes the changed pages.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for page in std::mem::take(&mut self.dirty_ready) {
            write_ranges(&self.ready, page, keys::ready(queue, page), rows);
        }

        for page in std::mem::take(&mut self.dirty_ids) {
            let row = self.ids_row(page);
            let key = keys::ids(queue, page);
            if row.runs.is_empty() { rows.delete(key) } else { rows.put(key, row.to_bytes()) }
        }
    }

    fn ids_row(&self, page: u64) -> IdsRow {
        let (from, to) = page_span(page);
        let runs = self.ids.within(from, to).map(|(seq, run)| IdRun {
            start: offset(page, seq),
            count: u16::try_from(run.count).unwrap_or(u16::MAX),
            first: run.id,
        });
        IdsRow {
            packing: self.pages.get(page).packing,
            bitmap: self.bitmaps.get(&page).cloned(),
            runs: runs.collect(),
        }
    }

    /// Loads a row of ready ranges. Returns the ranges as positions.
    pub(crate) fn load_ready(
        &mut self,
        page: u64,
        row: &RangesRow,
    ) -> Result<Vec<(u64, u64)>, DecodeError> {
        let ranges = row.positions(page)?;
        for (start, end) in &ranges {
            self.ready.insert(*start, *end);
            self.count_loaded_messages(page, end.minus(*start));
        }
        Ok(ranges)
    }

    /// Loads a row of ids.
    pub(crate) fn load_ids(&mut self, page: u64, row: IdsRow) -> Result<(), DecodeError> {
        if row.bitmap.as_ref().is_some_and(|bitmap| bitmap.0.len() > MAX_PAGE_PIECES / WORD_BITS) {
            return Err(DecodeError::Invalid("bitmap"));
        }

        self.pages.put(page, PageSummary { packing: row.packing, ..self.pages.get(page) });
        if let Some(bitmap) = row.bitmap {
            self.bitmaps.insert(page, bitmap);
        }

        let (page_start, _) = page_span(page);
        let mut previous_end = 0;
        for IdRun { start, count, first } in row.runs {
            let start = u64::from(start);
            let count = u64::from(count);
            let end = start.plus(count);
            if start < previous_end || count == 0 || end > PAGE {
                return Err(DecodeError::Invalid("run of ids"));
            }
            previous_end = end;
            self.ids.push(page_start.saturating_add(start), MessageRun { id: first, count });
        }
        Ok(())
    }

    /// Loads a leased or parked message. Returns false if the row is damaged: the position has no
    /// message, or is ready.
    pub(crate) fn load_leased(&mut self, seq: u64) -> bool {
        self.count_loaded_messages(page_of(seq), 1);
        self.ids.get(seq).is_some() && !self.ready.contains(seq)
    }

    /// Adds `count` loaded messages to the message count of a page. Damaged rows may claim any
    /// number.
    pub(crate) fn count_loaded_messages(&mut self, page: u64, count: u64) {
        let mut summary = self.pages.get(page);
        summary.count = summary.count.saturating_add(u16::try_from(count).unwrap_or(u16::MAX));
        self.pages.put(page, summary);
    }
}

/// Consecutive positions with consecutive ids.
#[derive(Debug, PartialEq, Eq)]
struct IdRun {
    /// Offset in the page.
    start: u16,
    count: u16,
    first: MessageId,
}

tercet_machine::layout!(struct IdRun { start, count, first });

/// The ids of the messages of one page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct IdsRow {
    packing: Packing,
    bitmap: Option<PackedBitmap>,
    runs: Vec<IdRun>,
}

tercet_machine::layout!(struct IdsRow { packing, bitmap, runs }, version = 1);
