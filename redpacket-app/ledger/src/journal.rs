//! The journal records every movement of money in order. Its entries are stored in pages, one page
//! in each row, and the pages form a hash chain.
//!
//! ```text
//!  row 0x14 first number u64 -> version u8=1 | hash 32 bytes | body
//!  body:  at_ms varint | count u8 | count x entry
//!  entry: flags u8 | id | debit | credit | amount | currency | code u16? | memo u128?
//!         | serial varint? | debit balance | credit balance
//!         flags: bits 0-2 kind of idempotency key, 3 debit is a customer, 4 credit is a customer,
//!                5 has a code, 6 has a memo, 7 has a serial number
//! ```
//!
//! The hash of a page is SHA-256(hash of the page before | first number | body). It shows whether
//! an entry was changed, removed or inserted. A page has up to 32 journal entries, which may come
//! from several commands. It never spans two Raft log entries, so all replicas write the same
//! pages, no matter how many log entries each applies at once.
//!
//! Invariant: an entry is never changed or removed.

use bytes::Bytes;
use redpacket_types::varint;
use sha2::{Digest, Sha256};
use tercet_machine::{Count as _, DecodeError, Layout, LogIndex, Reader, TimestampMs, Writer};

use crate::account::AccountKey;
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber};
use crate::limits::MAX_JOURNAL_PAGE_ENTRIES;
use crate::money::{Fen, Money};
use crate::order::{PAYMENT_CODE, REFUND_CODE};
use crate::statement::EntryKind;

const VERSION: u8 = 1;
/// Bytes of a page before its entries, without the time: version, hash, count.
const HEADER_BYTES: usize = 1 + 32 + 1;
/// Estimated bytes of the entries of a full page: three ids each, and some small numbers.
const ENTRIES_BYTES: usize = 72 * MAX_JOURNAL_PAGE_ENTRIES as usize;
const KEY_KIND_MASK: u8 = 0x07;
const DEBIT_IS_CUSTOMER: u8 = 0x08;
const CREDIT_IS_CUSTOMER: u8 = 0x10;
const HAS_CODE: u8 = 0x20;
const HAS_MEMO: u8 = 0x40;
const HAS_SERIAL: u8 = 0x80;

/// One movement of money, with the balances of both accounts after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    /// The idempotency key of the operation. No two entries have the same key.
    pub key: IdempotencyKey,
    /// The account that was debited.
    pub debit: AccountKey,
    /// The account that was credited.
    pub credit: AccountKey,
    /// The amount.
    pub money: Money,
    /// The caller's code for the kind of transfer, or 0 if the operation has no code. An order uses
    /// [`PAYMENT_CODE`] and [`REFUND_CODE`]. A reversal has the number of the refusal that caused
    /// it.
    pub code: u16,
    /// The caller's reference, except in three cases. A payment or refund of an order has the order
    /// id, a posted hold has the hold id, and a retried suspense item has the journal number of
    /// that item.
    pub memo: u128,
    /// The sequence number of a payment between shards; 0 for other entries. Each combination of
    /// source, target and currency has its own sequence.
    pub serial: u64,
    /// Machine time.
    pub at: TimestampMs,
    /// Balance of the debited account after the entry.
    pub debit_balance: Fen,
    /// Balance of the credited account after the entry.
    pub credit_balance: Fen,
}

impl JournalEntry {
    /// The signed change of a customer's account, and the balance after it. Returns `None` if the
    /// entry does not touch the account.
    #[must_use]
    pub fn change_of(&self, account: AccountId) -> Option<(Fen, Fen)> {
        let key = AccountKey::Customer(account);
        if self.debit == key {
            Some((Fen(self.money.amount.0.saturating_neg()), self.debit_balance))
        } else if self.credit == key {
            Some((self.money.amount, self.credit_balance))
        } else {
            None
        }
    }

    /// The kind that a statement shows.
    #[must_use]
    pub const fn kind(&self) -> EntryKind {
        match (self.key, self.debit, self.credit) {
            (IdempotencyKey::Order(_), ..) => EntryKind::Packet,
            (IdempotencyKey::Credit(_) | IdempotencyKey::IncomingShare(..), ..)
            | (_, AccountKey::Suspense(_), _) => EntryKind::Credit,
            (IdempotencyKey::Refund(_), ..) => EntryKind::Refund,
            (IdempotencyKey::IncomingReversal(..) | IdempotencyKey::Reversal(..), ..) => {
                EntryKind::Reversal
            }
            (IdempotencyKey::Client(_) | IdempotencyKey::IncomingTransfer(..), ..)
                if matches!(self.code, PAYMENT_CODE | REFUND_CODE) =>
            {
                EntryKind::Payment
            }
            (IdempotencyKey::Client(_), AccountKey::Issue(_), _) => EntryKind::Funded,
            (IdempotencyKey::Client(_), _, AccountKey::Issue(_)) => EntryKind::Withdrawn,
            (IdempotencyKey::Client(_) | IdempotencyKey::IncomingTransfer(..), ..) => {
                EntryKind::Transfer
            }
        }
    }

    fn encode(&self, out: &mut Writer) {
        let flags = (self.key.kind() & KEY_KIND_MASK)
            | flag_if(matches!(self.debit, AccountKey::Customer(_)), DEBIT_IS_CUSTOMER)
            | flag_if(matches!(self.credit, AccountKey::Customer(_)), CREDIT_IS_CUSTOMER)
            | flag_if(self.code != 0, HAS_CODE)
            | flag_if(self.memo != 0, HAS_MEMO)
            | flag_if(self.serial != 0, HAS_SERIAL);
        out.u8(flags);

        self.key.encode_id(out);
        for account in [self.debit, self.credit] {
            match account {
                AccountKey::Customer(account) => account.encode(out),
                internal => internal.encode(out),
            }
        }
        self.money.encode(out);

        if self.code != 0 {
            out.u16(self.code);
        }
        if self.memo != 0 {
            out.u128(self.memo);
        }
        if self.serial != 0 {
            varint::encode(&self.serial, out);
        }

        self.debit_balance.encode(out);
        self.credit_balance.encode(out);
    }

    fn decode(at: TimestampMs, input: &mut Reader) -> Result<Self, DecodeError> {
        let flags = input.u8()?;
        let key = IdempotencyKey::decode_id(flags & KEY_KIND_MASK, input)?;

        // The fields are read in the order in which they stand here.
        Ok(Self {
            key,
            debit: decode_account(flags & DEBIT_IS_CUSTOMER != 0, input)?,
            credit: decode_account(flags & CREDIT_IS_CUSTOMER != 0, input)?,
            money: Money::decode(input)?,
            code: if flags & HAS_CODE != 0 { input.u16()? } else { 0 },
            memo: if flags & HAS_MEMO != 0 { input.u128()? } else { 0 },
            serial: if flags & HAS_SERIAL != 0 { varint::decode(input)? } else { 0 },
            at,
            debit_balance: Fen::decode(input)?,
            credit_balance: Fen::decode(input)?,
        })
    }
}

const fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Reads an account of an entry. A customer is stored without the tag of its key, because a flag
/// has that.
fn decode_account(is_customer: bool, input: &mut Reader) -> Result<AccountKey, DecodeError> {
    if is_customer {
        AccountId::decode(input).map(AccountKey::Customer)
    } else {
        AccountKey::decode(input)
    }
}

/// The hash of the journal up to the end of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainHash(pub [u8; 32]);

tercet_machine::newtype!(ChainHash([u8; 32]));

impl ChainHash {
    /// The hash of the page that follows `previous`. `body` is given in parts.
    fn after(previous: Self, first: JournalNumber, body: &[&[u8]]) -> Self {
        let hash = Sha256::new_with_prefix(previous.0).chain_update(first.0.to_be_bytes());
        Self(body.iter().fold(hash, Digest::chain_update).finalize().into())
    }
}

/// A page of the journal, as its row stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashedPage {
    /// The hash of the journal up to the end of this page.
    pub hash: ChainHash,
    /// The encoded time, entry count and entries.
    pub body: Bytes,
}

impl HashedPage {
    /// Whether this page continues the hash chain from `previous`.
    #[must_use]
    pub fn follows(&self, previous: ChainHash, first: JournalNumber) -> bool {
        self.hash == ChainHash::after(previous, first, &[&self.body])
    }

    /// The entries in order. Errors: the body is damaged.
    pub fn entries(&self) -> Result<Vec<JournalEntry>, DecodeError> {
        let mut input = Reader::new(self.body.clone());
        let at = varint::decode(&mut input)?;
        let count = input.u8()?;

        let entries = (0..count)
            .map(|_| JournalEntry::decode(at, &mut input))
            .collect::<Result<Vec<_>, _>>()?;
        input.end()?;
        Ok(entries)
    }

    /// The body of a page with `entries`, all booked at `at`.
    #[must_use]
    pub fn body_of(at: TimestampMs, entries: &[JournalEntry]) -> Bytes {
        let mut out = Writer::default();
        varint::encode(&at, &mut out);
        out.u8(u8::try_from(entries.len()).unwrap_or(u8::MAX));
        for entry in entries {
            entry.encode(&mut out);
        }
        out.finish()
    }

    /// The machine time of the page, and its entry count.
    pub(crate) fn header(&self) -> Result<(TimestampMs, u8), DecodeError> {
        let mut input = Reader::new(self.body.clone());
        Ok((varint::decode(&mut input)?, input.u8()?))
    }
}

/// Writes a page with a body in several parts.
fn encode_page(hash: ChainHash, body: &[&[u8]], out: &mut Writer) {
    out.u8(VERSION);
    hash.encode(out);
    for part in body {
        out.raw(part);
    }
}

impl Layout for HashedPage {
    fn encode(&self, out: &mut Writer) {
        encode_page(self.hash, &[&self.body], out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.u8()? {
            VERSION => Ok(Self { hash: ChainHash::decode(input)?, body: input.raw(input.left())? }),
            tag => Err(DecodeError::Unknown { what: "journal version", tag }),
        }
    }
}

/// A page that is being filled. It exists only while a batch is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OpenPage {
    /// The Raft log entry that contains the commands of this page.
    pub(crate) index: LogIndex,
    first: JournalNumber,
    at: TimestampMs,
    count: u8,
    entries: Writer,
}

impl OpenPage {
    pub(crate) fn new(index: LogIndex, first: JournalNumber, at: TimestampMs) -> Self {
        Self { index, first, at, count: 0, entries: Writer::with_capacity(ENTRIES_BYTES) }
    }

    /// Adds an entry, and returns whether the page is full.
    pub(crate) fn push(&mut self, entry: &JournalEntry) -> bool {
        entry.encode(&mut self.entries);
        self.count.increase(1);
        self.count >= MAX_JOURNAL_PAGE_ENTRIES
    }

    /// Hashes and encodes the page. `previous` is the hash of the preceding page.
    pub(crate) fn to_row(&self, previous: ChainHash) -> PageRow {
        let (time_buffer, time_length) = varint::encode_to_array(self.at.0);
        let body: [&[u8]; 3] = [
            time_buffer.get(..time_length).unwrap_or_default(),
            &[self.count],
            self.entries.as_slice(),
        ];
        let hash = ChainHash::after(previous, self.first, &body);

        let bytes = HEADER_BYTES.plus(time_length).plus(self.entries.written());
        let mut row = Writer::with_capacity(bytes);
        encode_page(hash, &body, &mut row);
        PageRow { first: self.first, hash, value: row.finish() }
    }
}

/// The row of a completed page.
#[derive(Debug)]
pub(crate) struct PageRow {
    /// The first journal number, which is the key.
    pub(crate) first: JournalNumber,
    pub(crate) hash: ChainHash,
    /// An encoded [`HashedPage`].
    pub(crate) value: Bytes,
}

/// The result of reading a range of the journal. It may span several stored pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalPage {
    /// Entries in order.
    pub entries: Vec<(JournalNumber, JournalEntry)>,
    /// The last journal number and the hash of each stored page that ends in the range.
    pub hashes: Vec<(JournalNumber, ChainHash)>,
}
