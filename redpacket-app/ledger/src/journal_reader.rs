//! Reads journal entries by number, by range and by time. The journal is stored in pages of
//! consecutive entries, and the key of a page is the number of its first entry. The reader caches
//! one page, because consecutive entries are often read one after the other.

use tercet_machine::{LoadError, RowSource, TimestampMs, prefix_end};

use crate::ids::JournalNumber;
use crate::journal::{HashedPage, JournalEntry, JournalPage};
use crate::rows;

/// Every read fails if the store fails or a page is damaged.
pub(crate) struct JournalReader<'a> {
    rows: &'a dyn RowSource,
    /// The number of the first entry of the cached page, and the page's entries.
    page: Option<(JournalNumber, Vec<JournalEntry>)>,
}

/// The position of an entry in the page that begins with `first`.
fn position(first: JournalNumber, number: JournalNumber) -> Option<usize> {
    usize::try_from(number.0.checked_sub(first.0)?).ok()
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
        let from = rows::journal(JournalNumber(0));
        let to = rows::journal(number.next());

        let mut page = None;
        self.rows.scan_back(from.as_slice(), to.as_slice(), &mut |key, value| {
            page = Some(decode_page(key, value));
            false
        })?;
        page.transpose()
    }

    /// The entry with this number.
    pub(crate) fn entry(
        &mut self,
        number: JournalNumber,
    ) -> Result<Option<JournalEntry>, LoadError> {
        if let Some((first, entries)) = &self.page
            && let Some(position) = position(*first, number)
            && let Some(entry) = entries.get(position)
        {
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
        // `from` may be in the middle of a page.
        let start = self.page_at(from)?.map_or(from, |(first, _)| first);
        let mut range = JournalPage::default();
        if limit == 0 {
            return Ok(range);
        }

        let start = rows::journal(start);
        let end = prefix_end(&[rows::JOURNAL]);
        rows::scan(self.rows, start.as_slice(), &end, &mut |first, page: HashedPage| {
            let entries = entries_of(first, &page)?;
            let mut last_of_page = None;
            for (number, entry) in (first.0..).map(JournalNumber).zip(entries) {
                if number >= from && range.entries.len() < limit {
                    range.entries.push((number, entry));
                }
                last_of_page = Some(number);
            }

            // The hash covers the whole page, so it is returned only with the page's last entry.
            let last_of_range = range.entries.last().map(|(number, _)| *number);
            if let Some(last) = last_of_page
                && last_of_range == Some(last)
            {
                range.hashes.push((last, page.hash));
            }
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
        let mut low = 1_u64;
        let mut high = last.next().0;
        while low < high {
            let middle = low.midpoint(high);
            let Some((first, page)) = self.page_at(JournalNumber(middle))? else { break };
            let header = page.header();
            let (time, count) =
                header.map_err(|error| LoadError::row(rows::journal(first).as_slice(), error))?;

            // All entries of a page have the same time, so the whole page is on one side.
            if time < at {
                low = first.0.saturating_add(u64::from(count)).max(middle.saturating_add(1));
            } else {
                high = first.0.max(low);
            }
        }
        Ok(JournalNumber(low))
    }
}

/// Decodes the row of a page, and returns it with the number of its first entry.
fn decode_page(key: &[u8], value: &[u8]) -> Result<(JournalNumber, HashedPage), LoadError> {
    Ok((rows::decode_key(key)?, rows::decode_value(key, value)?))
}

/// The entries of the page that begins with `first`.
pub(crate) fn entries_of(
    first: JournalNumber,
    page: &HashedPage,
) -> Result<Vec<JournalEntry>, LoadError> {
    page.entries().map_err(|error| LoadError::row(rows::journal(first).as_slice(), error))
}
