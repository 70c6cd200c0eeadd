//! Account statements: the journal entries of a customer in order, each with its kind.
//!
//! ```text
//!  account row ... | lines varint | length u8 | line, line ...          the newest lines, at most 16
//!  row 0x16 account u128, first number u64 -> version u8=1 | line, line ...
//!  line: varint of (number - previous number) x 8 + kind; the first line has its full number
//! ```
//!
//! A stored line has only the number and the kind of a journal entry. The newest lines, called the
//! tail, are in the account's row, which every transfer writes anyway. A full tail moves to a
//! separate row, so only every sixteenth line costs an extra write. A query by time first finds the
//! range of journal numbers by a binary search, and then reads only the lines of that range.

use bytes::Bytes;
use redpacket_types::varint;
use tercet_machine::{
    Count as _, DecodeError, Layout, LoadError, Reader, RowSource, TimestampMs, Writer,
};

use crate::account::Account;
use crate::ids::{AccountId, JournalNumber};
use crate::journal::JournalEntry;
use crate::journal_reader::JournalReader;
use crate::limits::{
    MAX_PAGE_ITEMS, MAX_STATEMENT_LINES_SCANNED, STATEMENT_TAIL_BYTES, STATEMENT_TAIL_LINES,
};
use crate::money::Fen;
use crate::rows;
use crate::state::State;

const VERSION: u8 = 1;
/// The lowest bits of an encoded line are its [`EntryKind`].
const KIND_BITS: u32 = 3;
const KIND_MASK: u64 = 0b111;

/// The kind of a journal entry, as a statement shows it. Invariant: numbers never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum EntryKind {
    /// A top-up: money enters the ledger.
    Funded = 0,
    /// A withdrawal: money leaves the ledger.
    Withdrawn = 1,
    /// A transfer or a posted hold.
    Transfer = 2,
    /// The payment of a red packet.
    Packet = 3,
    /// A share of a red packet, or a payment from the suspense account.
    Credit = 4,
    /// The refund of a red packet.
    Refund = 5,
    /// A payment to another shard that was returned.
    Reversal = 6,
    /// The payment or the refund of an order, depending on the sign.
    Payment = 7,
}

impl EntryKind {
    /// All kinds by number.
    pub const ALL: [Self; 8] = [
        Self::Funded,
        Self::Withdrawn,
        Self::Transfer,
        Self::Packet,
        Self::Credit,
        Self::Refund,
        Self::Reversal,
        Self::Payment,
    ];

    fn from_number(number: u64) -> Result<Self, DecodeError> {
        let kind = usize::try_from(number).ok().and_then(|number| Self::ALL.get(number));
        kind.copied().ok_or(DecodeError::Invalid("kind of a statement line"))
    }
}

/// A statement line as it is stored: the number and the kind of its journal entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredLine {
    pub(crate) number: JournalNumber,
    pub(crate) kind: EntryKind,
}

/// The newest lines of a statement, in the row of the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatementTail {
    /// The number of lines in the whole statement, not only in this tail.
    pub lines: u64,
    /// How much of `bytes` is in use.
    length: u8,
    bytes: [u8; STATEMENT_TAIL_BYTES],
    /// The number of lines in `bytes`. This field and `last`, the journal number of the newest
    /// line, are not stored. They are computed when the row is decoded, so that a new line can be
    /// appended without reading the others.
    count: u8,
    last: JournalNumber,
}

impl StatementTail {
    pub(crate) const EMPTY: Self = Self {
        lines: 0,
        length: 0,
        bytes: [0; STATEMENT_TAIL_BYTES],
        count: 0,
        last: JournalNumber(0),
    };

    fn as_slice(&self) -> &[u8] {
        self.bytes.get(..usize::from(self.length)).unwrap_or_default()
    }

    /// The lines, the oldest first.
    pub(crate) fn read(&self) -> Result<Vec<StoredLine>, DecodeError> {
        decode_lines(self.as_slice())
    }

    /// Adds a line. If the tail is then full, its lines move into a new row, which is returned for
    /// the caller to store.
    pub(crate) fn push(&mut self, StoredLine { number, kind }: StoredLine) -> Option<StatementRow> {
        let delta = number.0.wrapping_sub(self.last.0);
        let (line, length) =
            varint::encode_to_array(delta.wrapping_shl(KIND_BITS) | u64::from(kind as u8));
        let start = usize::from(self.length);
        let end = start.plus(length);
        let free = self.bytes.get_mut(start..end).zip(line.get(..length));
        assert!(free.is_some(), "the statement tail is too full for another line");
        if let Some((free, line)) = free {
            free.copy_from_slice(line);
        }

        self.length = u8::try_from(end).unwrap_or(u8::MAX);
        self.lines.increase(1);
        self.count.increase(1);
        self.last = number;

        // The tail is full if it has enough lines, or if the next line might not fit.
        let free_bytes = STATEMENT_TAIL_BYTES.minus(end);
        if self.count < STATEMENT_TAIL_LINES && free_bytes >= varint::MAX_VARINT_BYTES {
            return None;
        }

        let first = decode_first_number(self.as_slice()).unwrap_or(number);
        let mut row = Writer::with_capacity(self.as_slice().len().plus(1));
        row.u8(VERSION);
        row.raw(self.as_slice());
        *self = Self { lines: self.lines, ..Self::EMPTY };
        Some(StatementRow { first, value: row.finish() })
    }
}

impl Default for StatementTail {
    fn default() -> Self {
        Self::EMPTY
    }
}

tercet_machine::proxied!(StatementTail as Bytes, General, Self::to_bytes, |bytes| {
    Self::from_bytes(&bytes).ok()
});

impl Layout for StatementTail {
    fn encode(&self, out: &mut Writer) {
        varint::encode(&self.lines, out);
        out.u8(self.length);
        out.raw(self.as_slice());
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let mut tail = Self { lines: varint::decode(input)?, length: input.u8()?, ..Self::EMPTY };
        let bytes = tail.bytes.get_mut(..usize::from(tail.length));
        input.fill(bytes.ok_or(DecodeError::Invalid("length of a statement tail"))?)?;

        let mut count: u8 = 0;
        let last = visit_lines(tail.as_slice(), &mut |_, _| count.increase(1)).unwrap_or_default();
        Ok(Self { count, last, ..tail })
    }
}

/// A row of older lines.
pub(crate) struct StatementRow {
    /// The journal number of the first line, which is a part of the key.
    pub(crate) first: JournalNumber,
    pub(crate) value: Bytes,
}

/// The lines of a row, the oldest first.
pub(crate) fn decode_row(key: &[u8], row: &[u8]) -> Result<Vec<StoredLine>, LoadError> {
    let lines = match row.split_first() {
        Some((&VERSION, lines)) => decode_lines(lines),
        Some((tag, _)) => Err(DecodeError::Unknown { what: "statement version", tag: *tag }),
        None => Err(DecodeError::Short),
    };
    lines.map_err(|error| LoadError::row(key, error))
}

fn decode_first_number(lines: &[u8]) -> Result<JournalNumber, DecodeError> {
    let mut bytes = lines.iter().copied();
    let line = varint::read(|| bytes.next().ok_or(DecodeError::Short))?;
    Ok(JournalNumber(line.wrapping_shr(KIND_BITS)))
}

fn decode_lines(lines: &[u8]) -> Result<Vec<StoredLine>, DecodeError> {
    let mut decoded = Vec::with_capacity(usize::from(STATEMENT_TAIL_LINES));
    let mut decode_error = None;
    visit_lines(lines, &mut |number, kind| match EntryKind::from_number(kind) {
        Ok(kind) => decoded.push(StoredLine { number, kind }),
        Err(error) => decode_error = Some(error),
    })?;

    match decode_error {
        Some(error) => Err(error),
        None => Ok(decoded),
    }
}

/// Calls `visit` with the journal number and the numeric kind of each line. Returns the last
/// journal number.
fn visit_lines(
    lines: &[u8],
    visit: &mut dyn FnMut(JournalNumber, u64),
) -> Result<JournalNumber, DecodeError> {
    let mut bytes = lines.iter().copied().peekable();
    let mut last = 0_u64;
    while bytes.peek().is_some() {
        let line = varint::read(|| bytes.next().ok_or(DecodeError::Short))?;
        last = last.wrapping_add(line.wrapping_shr(KIND_BITS));
        visit(JournalNumber(last), line & KIND_MASK);
    }
    Ok(JournalNumber(last))
}

/// The order of the lines of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StatementOrder {
    /// Newest first.
    #[default]
    NewestFirst,
    /// Oldest first.
    OldestFirst,
}

/// Selects lines of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatementQuery {
    /// The order of the lines.
    pub order: StatementOrder,
    /// Earliest machine time.
    pub from: Option<TimestampMs>,
    /// Exclusive upper bound of the machine time.
    pub before: Option<TimestampMs>,
    /// The kinds to return. An empty list selects all kinds.
    pub kinds: Vec<EntryKind>,
    /// [`StatementPage::next`] of the previous page, or `None` for the first page.
    pub cursor: Option<JournalNumber>,
    /// Maximum lines to return, up to `MAX_PAGE_ITEMS`.
    pub limit: usize,
}

/// One line of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatementLine {
    /// The journal number.
    pub number: JournalNumber,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The signed change of the account: positive for a credit.
    pub change: Fen,
    /// The balance of the account after the entry.
    pub balance: Fen,
    /// The entry.
    pub entry: JournalEntry,
}

/// A page of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatementPage {
    /// The lines. A page that is filtered by kind may have fewer lines than the limit even if more
    /// pages follow.
    pub lines: Vec<StatementLine>,
    /// The cursor of the next page, or `None` if this is the last page.
    pub next: Option<JournalNumber>,
}

/// Collects the lines of one page.
struct LineFilter<'a> {
    query: &'a StatementQuery,
    /// The first journal number that matches by time and cursor.
    from: JournalNumber,
    /// The exclusive end of that range.
    before: JournalNumber,
    limit: usize,
    selected: Vec<StoredLine>,
    /// The number of lines in the range that were examined, including those of other kinds.
    scanned: usize,
    /// The cursor of the next page.
    next: Option<JournalNumber>,
}

impl LineFilter<'_> {
    /// Adds a line if it matches, and returns whether more lines are needed.
    fn push(&mut self, line: StoredLine) -> bool {
        let StoredLine { number, kind } = line;
        let is_past_range = match self.query.order {
            StatementOrder::NewestFirst => number < self.from,
            StatementOrder::OldestFirst => number >= self.before,
        };
        if is_past_range {
            return false;
        }
        if number < self.from || number >= self.before {
            return true;
        }

        self.scanned.increase(1);
        let is_match = self.query.kinds.is_empty() || self.query.kinds.contains(&kind);
        let is_beyond_page = is_match && self.selected.len() >= self.limit;
        if is_beyond_page || self.scanned > MAX_STATEMENT_LINES_SCANNED {
            self.next = Some(number);
            return false;
        }

        if is_match {
            self.selected.push(line);
        }
        true
    }

    /// Adds the lines of one row in the order of the query, and returns whether more lines are
    /// needed.
    fn push_lines(&mut self, lines: Vec<StoredLine>) -> bool {
        match self.query.order {
            StatementOrder::NewestFirst => lines.into_iter().rev().all(|line| self.push(line)),
            StatementOrder::OldestFirst => lines.into_iter().all(|line| self.push(line)),
        }
    }
}

/// A page of the statement of `account`; empty if there is no such account.
pub(crate) fn page(
    rows: &dyn RowSource,
    account: AccountId,
    query: &StatementQuery,
) -> Result<StatementPage, LoadError> {
    let key = rows::customer(account);
    let Some(row) = rows.get(key.as_slice())? else { return Ok(StatementPage::default()) };
    let row: Account = rows::decode_value(key.as_slice(), &row)?;
    let Some(customer) = row.customer() else { return Ok(StatementPage::default()) };
    let tail = customer.statement.read();
    let tail = tail.map_err(|error| LoadError::row(key.as_slice(), error))?;

    let (from, before) = number_range(rows, query, tail.last().copied())?;
    let limit = query.limit.clamp(1, MAX_PAGE_ITEMS);
    let mut filter =
        LineFilter { query, from, before, limit, selected: Vec::new(), scanned: 0, next: None };
    match query.order {
        StatementOrder::NewestFirst => {
            if filter.push_lines(tail) {
                scan_rows_newest_first(rows, account, &mut filter)?;
            }
        }
        StatementOrder::OldestFirst => {
            if scan_rows_oldest_first(rows, account, &mut filter)? {
                filter.push_lines(tail);
            }
        }
    }

    load_entries(rows, account, filter)
}

/// The range of journal numbers that match the query by time and cursor: the first number, and the
/// exclusive end.
fn number_range(
    rows: &dyn RowSource,
    query: &StatementQuery,
    newest: Option<StoredLine>,
) -> Result<(JournalNumber, JournalNumber), LoadError> {
    let journal = JournalReader::new(rows);
    let last = match newest {
        Some(line) => line.number,
        // The tail is empty, so the newest line is not known here. The end of the journal is an
        // upper bound for it.
        None => State::load(rows)?.last,
    };

    let mut from = match query.from {
        Some(at) => journal.first_at(at, last)?,
        None => JournalNumber(0),
    };
    let mut before = match query.before {
        Some(at) => journal.first_at(at, last)?,
        None => last.next(),
    };

    match (query.order, query.cursor) {
        (StatementOrder::NewestFirst, Some(cursor)) => before = before.min(cursor.next()),
        (StatementOrder::OldestFirst, Some(cursor)) => from = from.max(cursor),
        (_, None) => {}
    }
    Ok((from, before))
}

/// Passes the statement rows to `filter`, the newest first, until the page is complete.
fn scan_rows_newest_first(
    rows: &dyn RowSource,
    account: AccountId,
    filter: &mut LineFilter<'_>,
) -> Result<(), LoadError> {
    let from = rows::statement(account, JournalNumber(0));
    let to = rows::statement(account, filter.before);

    let mut needs_more = Ok(true);
    rows.scan_back(from.as_slice(), to.as_slice(), &mut |key, value| {
        needs_more = decode_row(key, value).map(|lines| filter.push_lines(lines));
        matches!(needs_more, Ok(true))
    })?;
    needs_more.map(|_| ())
}

/// Passes the statement rows to `filter`, the oldest first. Returns whether the page needs more
/// lines, which then come from the tail.
fn scan_rows_oldest_first(
    rows: &dyn RowSource,
    account: AccountId,
    filter: &mut LineFilter<'_>,
) -> Result<bool, LoadError> {
    // A row is keyed by its first line, so start at the last row that begins at or before
    // `filter.from`.
    let lowest = rows::statement(account, JournalNumber(0));
    let mut start = lowest.to_key();
    let first = rows::statement(account, filter.from.next());
    rows.scan_back(lowest.as_slice(), first.as_slice(), &mut |key, _| {
        start = Bytes::copy_from_slice(key);
        false
    })?;

    let end = rows::statement(account, filter.before);
    let mut needs_more = true;
    rows::scan_bytes(rows, &start, end.as_slice(), |key, value| {
        needs_more = filter.push_lines(decode_row(key, value)?);
        Ok(needs_more)
    })?;
    Ok(needs_more)
}

/// Builds the page from the selected lines and their journal entries.
fn load_entries(
    rows: &dyn RowSource,
    account: AccountId,
    filter: LineFilter<'_>,
) -> Result<StatementPage, LoadError> {
    let mut journal = JournalReader::new(rows);
    let mut lines = Vec::with_capacity(filter.selected.len());
    for StoredLine { number, kind } in filter.selected {
        if let Some(entry) = journal.entry(number)?
            && let Some((change, balance)) = entry.change_of(account)
        {
            lines.push(StatementLine { number, kind, change, balance, entry });
        }
    }
    Ok(StatementPage { lines, next: filter.next })
}
