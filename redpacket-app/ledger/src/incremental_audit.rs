//! The incremental audit: checks a shard step by step while it processes commands, with little
//! memory.
//!
//! Instead of a record for each account, it keeps three checksums: of balances, of statement lines,
//! and of transfers (the results stored under idempotency keys). It adds what the journal contains
//! and subtracts what the other rows contain, so all three must end at zero.
//!
//! The accounts are read in chunks, one for each call of [`IncrementalAudit::advance`]. The steps
//! are:
//!
//! ```text
//!  step                                                   balances       lines       transfers
//!  journal up to N      no gaps, hashes, serial numbers   + each change  + each line + each id
//!  accounts, chunk by chunk, with their statements        - balance      - each line
//!  transfers up to N                                                                 - each id
//!  journal after N      if already in the balances read   + each change
//!  end                                                    = 0            = 0         = 0
//! ```
//!
//! N is the last journal entry when the first step ends. A chunk that is read later may already
//! include entries after N, so the fourth step adds the balance changes of those entries.
//!
//! For each journal entry, the checksum of the new balance is added and that of the old one
//! subtracted. Over the whole journal only the last balance of each account remains, and the
//! account's row subtracts it. One wrong fen, one lost line or one lost id leaves a difference.
//! [`crate::LedgerView::audit_slice`] then finds the account.

use std::collections::BTreeMap;

use machine::{GroupId, Key, LoadError, RowSource, mix_bits, prefix_end};

use crate::account::{Account, AccountKey};
use crate::audit::{increment, may_be_negative};
use crate::buckets;
use crate::discrepancy::Discrepancy;
use crate::idempotency::{IdempotencyKey, StoredResult};
use crate::ids::{AccountId, JournalNumber, OrderId, PacketId, ShareId, TransferId};
use crate::journal::{ChainHash, HashedPage, JournalEntry};
use crate::journal_reader::entries_of;
use crate::money::{Currency, Fen};
use crate::reconcile::{Direction, cross_shard_payment};
use crate::rows;
use crate::state::State;
use crate::statement::{self, StoredLine};

/// Maximum number of discrepancies in one report.
const MAX_DISCREPANCIES: usize = 64;

/// The result of an incremental audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncrementalAuditReport {
    /// The violated invariants.
    pub discrepancies: Vec<Discrepancy>,
    /// Number of journal entries read.
    pub entries: u64,
    /// Number of accounts read.
    pub accounts: u64,
    /// Number of transfers read.
    pub transfers: u64,
}

#[derive(Debug, Default)]
enum AuditStep {
    #[default]
    Journal,
    /// `next` is the first key of the next chunk, or `None` after the last chunk. `statements` are
    /// the unread statement rows of the previous chunk.
    Accounts {
        next: Option<Key>,
        statements: Vec<StatementRange>,
    },
    Transfers {
        next: Key,
    },
    /// The journal entries that were appended while the accounts were read.
    NewEntries {
        until: JournalNumber,
    },
}

/// The statement rows of an account with journal numbers in `from..before`.
#[derive(Clone, Copy, Debug)]
struct StatementRange {
    account: AccountId,
    from: JournalNumber,
    before: JournalNumber,
}

/// A range of accounts that was read while the journal did not change.
#[derive(Debug)]
struct AccountChunk {
    last_key: Key,
    /// The last journal entry that the balances of these accounts included.
    journal_end: JournalNumber,
}

/// A running audit.
#[derive(Debug, Default)]
pub struct IncrementalAudit {
    step: AuditStep,
    report: IncrementalAuditReport,
    /// The last journal entry that was read.
    last: JournalNumber,
    /// The hash of the last journal page that was read.
    hash: ChainHash,
    /// The last entry that the first step read. The module comment calls it N.
    audited_end: JournalNumber,
    /// The chunks that were read so far, in key order.
    chunks: Vec<AccountChunk>,
    /// For each other shard and currency, how many payments were sent and how many were received.
    serials: BTreeMap<(GroupId, Currency), (u64, u64)>,
    balances_checksum: u128,
    lines_checksum: u128,
    transfers_checksum: u128,
}

/// A 128-bit checksum. It detects bugs and corruption; the hash chain of the journal detects
/// tampering.
fn checksum(parts: [u128; 3]) -> u128 {
    let hash_with = |seed: u64| {
        parts.iter().fold(seed, |sum, part| {
            let [low, high] = [*part, *part >> 64]
                .map(|half| u64::try_from(half & u128::from(u64::MAX)).unwrap_or(0));
            let sum = mix_bits(sum ^ low).wrapping_add(high);
            mix_bits(sum.wrapping_mul(0x9e37_79b9_7f4a_7c15))
        })
    };
    // Two 64-bit hashes with different seeds make up the checksum.
    u128::from(hash_with(0x2545_f491_4f6c_dd1d)) << 64
        | u128::from(hash_with(0x9e6c_63d0_876a_9a47))
}

fn balance_checksum(key: AccountKey, balance: i128) -> u128 {
    let (kind, id) = match key {
        AccountKey::Customer(AccountId(id)) => (1, id),
        AccountKey::Escrow(PacketId(id)) => (2, id),
        AccountKey::Clearing(group, currency) => {
            (3, u128::from(group.0) << 16 | u128::from(currency.0))
        }
        AccountKey::Issue(currency) => (4, u128::from(currency.0)),
        AccountKey::Suspense(currency) => (5, u128::from(currency.0)),
    };
    checksum([kind, id, balance.cast_unsigned()])
}

fn line_checksum(account: AccountId, (number, kind): StoredLine) -> u128 {
    checksum([account.0, u128::from(number.0), u128::from(kind as u8)])
}

fn transfer_checksum(key: IdempotencyKey, number: JournalNumber) -> u128 {
    let (group, share, id) = match key {
        IdempotencyKey::Client(TransferId(id))
        | IdempotencyKey::Order(OrderId(id))
        | IdempotencyKey::Refund(PacketId(id)) => (0, 0, id),
        IdempotencyKey::Credit(ShareId { packet, share }) => (0, share, packet.0),
        IdempotencyKey::IncomingShare(group, ShareId { packet, share }) => {
            (group.0, share, packet.0)
        }
        IdempotencyKey::IncomingTransfer(group, TransferId(id))
        | IdempotencyKey::Reversal(group, TransferId(id))
        | IdempotencyKey::IncomingReversal(group, TransferId(id)) => (group.0, 0, id),
    };
    let kind = u128::from(key.kind());
    let kind_group_and_share = kind << 64 | u128::from(group) << 32 | u128::from(share);
    checksum([kind_group_and_share, id, u128::from(number.0)])
}

impl IncrementalAudit {
    /// Reads about `budget` journal entries, accounts or transfers of `source`, which must not
    /// change during the call. Returns the report when the audit is complete.
    ///
    /// Errors: the store failed, or a row is damaged. The audit cannot continue then.
    pub fn advance(
        &mut self,
        source: &dyn RowSource,
        budget: usize,
    ) -> Result<Option<IncrementalAuditReport>, LoadError> {
        let budget = budget.max(1);
        match &mut self.step {
            AuditStep::Journal => self.check_journal(source, budget)?,
            AuditStep::Accounts { .. } => self.check_accounts(source, budget)?,
            AuditStep::Transfers { .. } => self.check_transfers(source, budget)?,
            AuditStep::NewEntries { until } => {
                let until = *until;
                if self.last >= until {
                    self.check_checksums();
                    return Ok(Some(core::mem::take(&mut self.report)));
                }
                self.read_journal(source, budget)?;
            }
        }
        Ok(None)
    }

    fn report(&mut self, discrepancy: Discrepancy) {
        if self.report.discrepancies.len() < MAX_DISCREPANCIES {
            self.report.discrepancies.push(discrepancy);
        }
    }

    fn check_journal(&mut self, source: &dyn RowSource, budget: usize) -> Result<(), LoadError> {
        if self.read_journal(source, budget)? >= budget {
            return Ok(());
        }
        let state = State::load(source)?;
        if state.last != self.last {
            let (stored, counted) = (state.last.0, self.last.0);
            self.report(Discrepancy::CountDiffers { what: "journal", stored, counted });
        }
        if state.hash != self.hash {
            self.report(Discrepancy::ChainBroken { last: self.last });
        }
        self.audited_end = self.last;
        let next = Some(Key::from_static(&[rows::ACCOUNT]));
        self.step = AuditStep::Accounts { next, statements: Vec::new() };
        Ok(())
    }

    /// Reads the next journal pages with about `budget` entries, and returns the number of entries.
    fn read_journal(&mut self, source: &dyn RowSource, budget: usize) -> Result<usize, LoadError> {
        let mut read_count = 0_usize;
        let (from, end) = (rows::journal(self.last.next()), prefix_end(&[rows::JOURNAL]));
        rows::scan(source, from.as_slice(), &end, &mut |first, page: HashedPage| {
            // An empty page uses up budget too.
            read_count = read_count.saturating_add(self.add_page(first, &page)?.max(1));
            Ok(read_count < budget)
        })?;
        Ok(read_count)
    }

    /// Checks a page, and returns the number of its entries.
    fn add_page(&mut self, first: JournalNumber, page: &HashedPage) -> Result<usize, LoadError> {
        let expected = self.last.next();
        if first != expected {
            self.report(Discrepancy::JournalGap { expected, found: first });
        }
        let entries = entries_of(first, page)?;
        for (number, entry) in (first.0..).map(JournalNumber).zip(&entries) {
            self.last = number;
            self.add_entry(number, entry);
        }
        if !page.follows(self.hash, first) {
            self.report(Discrepancy::ChainBroken { last: self.last });
        }
        self.hash = page.hash;
        Ok(entries.len())
    }

    fn add_entry(&mut self, number: JournalNumber, entry: &JournalEntry) {
        increment(&mut self.report.entries);
        let fen = i128::from(entry.money.amount.0);
        let debit_after = i128::from(entry.debit_balance.0);
        let credit_after = i128::from(entry.credit_balance.0);
        for (key, before, after) in [
            (entry.debit, debit_after.saturating_add(fen), debit_after),
            (entry.credit, credit_after.saturating_sub(fen), credit_after),
        ] {
            if self.is_in_audited_balance(key, number) {
                let change =
                    balance_checksum(key, after).wrapping_sub(balance_checksum(key, before));
                self.balances_checksum = self.balances_checksum.wrapping_add(change);
            }
        }
        if matches!(self.step, AuditStep::NewEntries { .. }) {
            return;
        }
        if fen <= 0 {
            self.report(Discrepancy::AmountNotPositive { number });
        }
        self.transfers_checksum =
            self.transfers_checksum.wrapping_add(transfer_checksum(entry.key, number));
        for key in [entry.debit, entry.credit] {
            if let AccountKey::Customer(account) = key {
                let line = line_checksum(account, (number, entry.kind()));
                self.lines_checksum = self.lines_checksum.wrapping_add(line);
            }
        }
        self.check_serial(number, entry);
    }

    /// Whether the audit sees this entry in the account's balance, that is, whether the entry was
    /// booked before the account's chunk was read.
    fn is_in_audited_balance(&self, key: AccountKey, number: JournalNumber) -> bool {
        if !matches!(self.step, AuditStep::NewEntries { .. }) {
            return true;
        }
        let row = rows::account(key);
        let position =
            self.chunks.partition_point(|chunk| chunk.last_key.as_ref() < row.as_slice());
        self.chunks.get(position).is_some_and(|chunk| number <= chunk.journal_end)
    }

    fn check_serial(&mut self, number: JournalNumber, entry: &JournalEntry) {
        let Some((_, direction)) = cross_shard_payment(entry) else { return };
        let (Direction::Sent(peer) | Direction::Received(peer)) = direction;
        let (sent, received) = self.serials.entry((peer, entry.money.currency)).or_default();
        let count = if matches!(direction, Direction::Sent(_)) { sent } else { received };
        increment(count);
        if *count != entry.serial {
            self.report(Discrepancy::SerialGap { number });
        }
    }

    /// Reads unread statement rows of the previous chunk. If there are none, reads the next chunk
    /// of accounts.
    fn check_accounts(&mut self, source: &dyn RowSource, budget: usize) -> Result<(), LoadError> {
        let AuditStep::Accounts { next, statements } = &mut self.step else { return Ok(()) };
        if let Some(range) = statements.pop() {
            let unread_range = self.check_statement(source, range, budget)?;
            if let AuditStep::Accounts { statements, .. } = &mut self.step {
                statements.extend(unread_range);
            }
            return Ok(());
        }
        let Some(from) = next.take() else {
            self.step = AuditStep::Transfers { next: Key::from_static(&[rows::TRANSFER]) };
            return Ok(());
        };
        let journal_end = State::load(source)?.last;
        let (mut read_count, mut last_key, mut statements) = (0_usize, None, Vec::new());
        rows::scan_bytes(source, &from, &prefix_end(&[rows::ACCOUNT]), |key, value| {
            let id: AccountKey = rows::decode_key(key)?;
            let account: Account = rows::decode_value(key, value)?;
            // The rows of statements never change, so they can be read after this chunk.
            statements.extend(self.check_account(id, &account, journal_end)?);
            read_count = read_count.saturating_add(1);
            last_key = Some(Key::copy_from_slice(key));
            Ok(read_count < budget)
        })?;
        let mut next = None;
        if let Some(last_key) = last_key {
            // A chunk that is not full is the last one. If only an empty chunk ended this step, it
            // might never end, because new accounts may be opened all the time.
            next = (read_count >= budget).then(|| Key::from([last_key.as_ref(), &[0]].concat()));
            self.add_chunk(last_key, journal_end);
        }
        self.step = AuditStep::Accounts { next, statements };
        Ok(())
    }

    /// Merges the chunk with the previous one if the journal has not grown in between, so an idle
    /// shard has only one chunk.
    fn add_chunk(&mut self, last_key: Key, journal_end: JournalNumber) {
        match self.chunks.last_mut() {
            Some(chunk) if chunk.journal_end == journal_end => chunk.last_key = last_key,
            _ => self.chunks.push(AccountChunk { last_key, journal_end }),
        }
    }

    /// Checks an account. Returns the range of its statement rows, if it has any.
    fn check_account(
        &mut self,
        key: AccountKey,
        account: &Account,
        journal_end: JournalNumber,
    ) -> Result<Option<StatementRange>, LoadError> {
        increment(&mut self.report.accounts);
        let balance = balance_checksum(key, i128::from(account.balance.0));
        let change = balance.wrapping_sub(balance_checksum(key, 0));
        self.balances_checksum = self.balances_checksum.wrapping_sub(change);
        let available = account.available();
        if available < Fen::ZERO && !may_be_negative(key) {
            self.report(Discrepancy::BelowZero { account: key, available });
        }
        let (AccountKey::Customer(id), Some(customer)) = (key, account.customer()) else {
            return Ok(None);
        };
        let tail = customer.statement.read();
        let tail = tail.map_err(|error| LoadError::row(rows::account(key).as_slice(), error))?;
        let has_rows =
            u64::try_from(tail.len()).is_ok_and(|lines| lines < customer.statement.lines);
        let before = tail.first().map_or(journal_end.next(), |(number, _)| *number);
        self.subtract_lines(id, &tail);
        let range = StatementRange { account: id, from: JournalNumber(0), before };
        Ok(has_rows.then_some(range))
    }

    fn subtract_lines(&mut self, account: AccountId, lines: &[StoredLine]) {
        for line in lines.iter().filter(|(number, _)| *number <= self.audited_end) {
            self.lines_checksum = self.lines_checksum.wrapping_sub(line_checksum(account, *line));
        }
    }

    /// Reads up to `budget` rows of a statement, and returns the range that is left.
    fn check_statement(
        &mut self,
        source: &dyn RowSource,
        range: StatementRange,
        budget: usize,
    ) -> Result<Option<StatementRange>, LoadError> {
        let StatementRange { account, from, before } = range;
        let (mut read_count, mut next) = (0_usize, from);
        let (start, end) = (rows::statement(account, from), rows::statement(account, before));
        rows::scan_bytes(source, start.as_slice(), end.as_slice(), |key, value| {
            let lines = statement::decode_row(key, value)?;
            next = lines.last().map_or(next, |(number, _)| number.next());
            self.subtract_lines(account, &lines);
            read_count = read_count.saturating_add(1);
            Ok(read_count < budget)
        })?;
        Ok((read_count >= budget).then_some(StatementRange { account, from: next, before }))
    }

    fn check_transfers(&mut self, source: &dyn RowSource, budget: usize) -> Result<(), LoadError> {
        let AuditStep::Transfers { next } = &self.step else { return Ok(()) };
        let from = next.clone();
        let (mut read_count, mut resume_key) = (0_usize, None);
        rows::scan_bytes(source, &from, &prefix_end(&[rows::TRANSFER]), |key, value| {
            let results = buckets::decode_row(key, value)?;
            read_count = read_count.saturating_add(results.len());
            results.into_iter().for_each(|(key, stored)| self.add_transfer(key, &stored));
            resume_key = Some(Key::from([key, &[0]].concat()));
            Ok(read_count < budget)
        })?;
        self.step = match resume_key.filter(|_| read_count >= budget) {
            Some(next) => AuditStep::Transfers { next },
            None => {
                let until =
                    self.chunks.iter().map(|chunk| chunk.journal_end).max().unwrap_or_default();
                AuditStep::NewEntries { until }
            }
        };
        Ok(())
    }

    fn add_transfer(&mut self, key: IdempotencyKey, stored: &StoredResult) {
        increment(&mut self.report.transfers);
        if let Some(number) =
            stored.effect.journal_number().filter(|number| *number <= self.audited_end)
        {
            self.transfers_checksum =
                self.transfers_checksum.wrapping_sub(transfer_checksum(key, number));
        }
    }

    /// All checksums must be zero at the end.
    fn check_checksums(&mut self) {
        for (what, remainder) in [
            ("balances", self.balances_checksum),
            ("statements", self.lines_checksum),
            ("transfers", self.transfers_checksum),
        ] {
            if remainder != 0 {
                self.report(Discrepancy::ChecksumDiffers { what });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use machine::{Host, LogIndex, MemoryStore, TimestampMs};

    use super::*;
    use crate::limits::STATEMENT_TAIL_LINES;
    use crate::{
        Command, CustomerKind, ExternalTransfer, LedgerMachine, Money, OpenAccount, Operation,
    };

    const ACCOUNTS: u128 = 40;

    fn run(
        store: &mut MemoryStore,
        host: &mut Host<LedgerMachine>,
        index: u64,
        operation: Operation,
    ) {
        let command = Command::Single(operation);
        let reply = store.run(host, LogIndex(index), TimestampMs(1), &command);
        reply.expect("the command decodes");
    }

    fn fund(id: u64, account: u128) -> Operation {
        let (id, account) = (TransferId(u128::from(id)), AccountId(account));
        Operation::Fund(ExternalTransfer { id, account, money: Money::cny(1), memo: 0 })
    }

    #[test]
    fn memory_depends_on_chunks_and_not_on_accounts() {
        let mut store = MemoryStore::default();
        let mut host = store.host(GroupId(1)).expect("an empty store loads");
        let mut numbers = 1_u64..;
        let mut next_number = || numbers.next().expect("endless");
        for account in 1..=ACCOUNTS {
            let open = OpenAccount {
                account: AccountId(account),
                kind: CustomerKind::User,
                currency: Currency::CNY,
            };
            run(&mut store, &mut host, next_number(), Operation::OpenAccount(open));
            // Enough lines to move the tail of the statement into a separate row.
            for _ in 0..=STATEMENT_TAIL_LINES {
                let id = next_number();
                run(&mut store, &mut host, id, fund(id, account));
            }
        }
        let mut audit = IncrementalAudit::default();
        let report = loop {
            if let Some(report) = audit.advance(&store, 16).expect("rows decode") {
                break report;
            }
            let id = next_number();
            run(&mut store, &mut host, id, fund(id, 1));
        };
        // The 40 customers and the issue account, in chunks of 16.
        assert_eq!((report.discrepancies, report.accounts), (vec![], 41));
        assert_eq!(audit.chunks.len(), 3);
    }
}
