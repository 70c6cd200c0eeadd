//! Reads journal entries by number, by range and by time. The journal is stored in pages of
//! consecutive entries, and the key of a page is the number of its first entry. The reader caches
//! one page, because consecutive entries are often read one after the other.

use tercet_machine::{LoadError, RowSource, TimestampMs, prefix_end};

use crate::ids::JournalNumber;
use crate::journal::{HashedPage, JournalEntry, JournalPage};
use crate::rows;

pub(crate) struct JournalReader<'a> {
    rows: &'a dyn RowSource,
    /// The number of the first entry of the cached page, and the page's entries.
    page: Option<(JournalNumber, Vec<JournalEntry>)>,
}

/// The position of an entry in the page that begins with `first`.
fn position(first: JournalNumber, number: JournalNumber) -> Option<usize> {
    number.0.checked_sub(first.0).and_then(|position| usize::try_from(position).ok())
}

impl<'a> JournalReader<'a> {
    pub(crate) const fn new(rows: &'a dyn RowSource) -> Self {
        Self { rows, page: None }
    }

    /// The last page that begins at or before the entry `number`, with the number of its first
    /// entry.
    fn page_at(
        &self,
        number: JournalNumber,
    ) -> Result<Option<(JournalNumber, HashedPage)>, LoadError> {
        let (from, to) = (rows::journal(JournalNumber(0)), rows::journal(number.next()));
        let mut page = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            page = Some(
                rows::decode_key(key)
                    .and_then(|first| Ok((first, rows::decode_value(key, value)?))),
            );
            false
        };
        self.rows.scan_back(from.as_slice(), to.as_slice(), &mut visit)?;
        page.transpose()
    }

    /// The entry with this number.
    pub(crate) fn entry(
        &mut self,
        number: JournalNumber,
    ) -> Result<Option<JournalEntry>, LoadError> {
        let cached =
            self.page.as_ref().and_then(|(first, entries)| entries.get(position(*first, number)?));
        if let Some(entry) = cached {
            return Ok(Some(*entry));
        }
        let Some((first, page)) = self.page_at(number)? else { return Ok(None) };
        let entries = entries_of(first, &page)?;
        let entry = position(first, number).and_then(|position| entries.get(position)).copied();
        self.page = Some((first, entries));
        Ok(entry)
    }

    /// Up to `limit` entries, beginning with `from`.
    pub(crate) fn range(
        &self,
        from: JournalNumber,
        limit: usize,
    ) -> Result<JournalPage, LoadError> {
        let start = self.page_at(from)?.map_or(from, |(first, _)| first);
        let mut range = JournalPage::default();
        if limit == 0 {
            return Ok(range);
        }
        let (start, end) = (rows::journal(start), prefix_end(&[rows::JOURNAL]));
        rows::scan(self.rows, start.as_slice(), &end, &mut |first, page: HashedPage| {
            let entries = entries_of(first, &page)?;
            let mut last_of_page = None;
            for (number, entry) in (first.0..).map(JournalNumber).zip(entries) {
                if number >= from && range.entries.len() < limit {
                    range.entries.push((number, entry));
                }
                last_of_page = Some(number);
            }
            let includes_page_end = range.entries.last().map(|(number, _)| *number) == last_of_page;
            range
                .hashes
                .extend(last_of_page.filter(|_| includes_page_end).map(|last| (last, page.hash)));
            Ok(range.entries.len() < limit)
        })?;
        Ok(range)
    }

    /// The first entry booked at `at` or later. `last` is the end of the journal. If there is no
    /// such entry, returns the number after `last`.
    ///
    /// A binary search works, because the time of entries never decreases.
    pub(crate) fn first_at(
        &self,
        at: TimestampMs,
        last: JournalNumber,
    ) -> Result<JournalNumber, LoadError> {
        // Invariant: entries before `low` are earlier than `at`; entries from `high` on are not.
        let (mut low, mut high) = (1_u64, last.next().0);
        while low < high {
            let middle = low.midpoint(high);
            let Some((first, page)) = self.page_at(JournalNumber(middle))? else { break };
            let header = page.header();
            let (time, count) =
                header.map_err(|error| LoadError::row(rows::journal(first).as_slice(), error))?;
            if time < at {
                low = first.0.saturating_add(u64::from(count)).max(middle.saturating_add(1));
            } else {
                high = first.0.max(low);
            }
        }
        Ok(JournalNumber(low))
    }
}

/// The entries of the page that begins with `first`.
pub(crate) fn entries_of(
    first: JournalNumber,
    page: &HashedPage,
) -> Result<Vec<JournalEntry>, LoadError> {
    page.entries().map_err(|error| LoadError::row(rows::journal(first).as_slice(), error))
}
