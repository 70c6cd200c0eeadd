//! A set of positions is stored in *pages* of consecutive positions, with one row of ranges for
//! each page. The ready and the retained messages are such sets.

use tercet_machine::{Count as _, DecodeError, Key, Layout as _, Rows};

use crate::collections::range_set::RangeSet;
use crate::limits::PAGE;

/// The page of a position.
pub(crate) const fn page_of(seq: u64) -> u64 {
    seq.wrapping_div(PAGE)
}

/// The first position of a page, and the first position after it.
pub(crate) const fn page_span(page: u64) -> (u64, u64) {
    let from = page.saturating_mul(PAGE);
    (from, from.saturating_add(PAGE))
}

/// The offset of `seq`, which is in `page` or directly after it.
pub(crate) fn offset(page: u64, seq: u64) -> u16 {
    let (page_start, _) = page_span(page);
    u16::try_from(seq.minus(page_start)).unwrap_or(u16::MAX)
}

/// The ranges of positions of one page, as offsets: start, end.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RangesRow(Vec<(u16, u16)>);

tercet_machine::layout!(struct RangesRow(list), version = 1);

impl RangesRow {
    /// The ranges as positions. Errors: they are not in order, or not within `page`.
    pub(crate) fn positions(&self, page: u64) -> Result<Vec<(u64, u64)>, DecodeError> {
        let (page_start, _) = page_span(page);
        let mut previous_end = None;
        let mut ranges = Vec::with_capacity(self.0.len());
        for (start, end) in &self.0 {
            let is_in_order = previous_end.is_none_or(|previous_end| previous_end < start);
            if !is_in_order || start >= end || u64::from(*end) > PAGE {
                return Err(DecodeError::Invalid("range of positions"));
            }
            previous_end = Some(end);

            let from = page_start.saturating_add(u64::from(*start));
            let to = page_start.saturating_add(u64::from(*end));
            ranges.push((from, to));
        }
        Ok(ranges)
    }
}

/// Writes the ranges of a page, or deletes its row if there are none.
pub(crate) fn write_ranges(set: &RangeSet, page: u64, key: Key, rows: &mut Rows) {
    let (from, to) = page_span(page);
    let offsets = set.within(from, to).map(|(start, end)| (offset(page, start), offset(page, end)));
    let row = RangesRow(offsets.collect());
    if row.0.is_empty() { rows.delete(key) } else { rows.put(key, row.to_bytes()) }
}
