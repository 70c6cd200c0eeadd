//! The audit of one shard: compares the journal with the other rows. It continues from an
//! [`AuditCheckpoint`], so it reads only the new journal entries and what is still open.
//!
//! ```text
//!  each new entry   continues the hash chain, the serial numbers and the balances of its accounts;
//!                   has its transfer, its statement lines and its order
//!  what is open     holds, pending credits, escrows with money and suspense items match the journal
//!                   and the counts; all balances add up to zero
//!  all other rows   only from the empty checkpoint: there is no row that the journal does not explain
//! ```
//!
//! The audit does not rely on the code that maintains the invariants. Here, "transfer" means the
//! stored result of any operation that moved money. The time is linear in the rows that are read,
//! and the memory does not depend on them. The rows may be damaged, so arithmetic on stored values
//! saturates.

mod checksum;
mod totals;

use std::collections::BTreeMap;

use tercet_machine::{Count as _, LoadError, ShardId, Tagged, prefix_end};

use self::checksum::Checksums;
use crate::account::{Account, AccountKey};
use crate::cross_shard::PaymentId;
use crate::discrepancy::Discrepancy;
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, OrderId};
use crate::journal::{ChainHash, HashedPage, JournalEntry};
use crate::journal_reader::{JournalReader, entries_of};
use crate::limits::{AUDIT_STATEMENT_LINES, MAX_DISCREPANCIES};
use crate::money::{Currency, Fen};
use crate::order::{OrderState, PAYMENT_CODE, REFUND_CODE};
use crate::rows;
use crate::state::BalanceSums;
use crate::statement::{self, StoredLine};
use crate::view::LedgerView;

/// What an audit has computed from the journal up to one entry. The default is the empty
/// checkpoint, before the first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct AuditCheckpoint {
    /// The last audited entry.
    #[bilrost(1)]
    pub last: JournalNumber,
    /// The hash of the journal up to `last`.
    #[bilrost(2)]
    hash: ChainHash,
    /// The sums of the balances, without `held`.
    #[bilrost(3)]
    pub sums: BTreeMap<Currency, BalanceSums>,
    /// The balances of the clearing, issue and suspense accounts.
    #[bilrost(tag(4), encoding(map<general, tercet_machine::Wide>))]
    balances: BTreeMap<AccountKey, i128>,
    /// The number of payments to each other shard.
    #[bilrost(5)]
    pub sent: BTreeMap<(ShardId, Currency), u64>,
    /// The number of payments from each other shard.
    #[bilrost(6)]
    pub received: BTreeMap<(ShardId, Currency), u64>,
    /// The checksum of the balances of all escrows.
    #[bilrost(tag(7), encoding(tercet_machine::Wide))]
    escrows: u128,
}

impl Tagged for AuditCheckpoint {}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardAudit {
    /// The first [`MAX_DISCREPANCIES`] violated invariants.
    pub discrepancies: Vec<Discrepancy>,
    /// The next audit can continue here.
    pub checkpoint: AuditCheckpoint,
}

/// Receives each audited journal entry. An error ends the audit.
type EntryVisitor<'a> = &'a mut dyn FnMut(JournalNumber, &JournalEntry) -> Result<(), LoadError>;

/// Consecutive journal entries of one customer.
struct NewLines {
    lines: Vec<StoredLine>,
    /// The balance before the first entry, according to that entry.
    before: i128,
    /// `before` plus the amounts of the entries.
    balance: i128,
}

struct Auditor<'a> {
    view: &'a LedgerView<'a>,
    /// Whether the audit began at the empty checkpoint.
    is_full: bool,
    checkpoint: AuditCheckpoint,
    discrepancies: Vec<Discrepancy>,
    /// Entries that are not compared with the statements yet. They are collected, so that a busy
    /// account is read once for many entries.
    new_lines: BTreeMap<AccountId, NewLines>,
    new_line_count: usize,
    checksums: Checksums,
}

impl LedgerView<'_> {
    /// Audits the whole shard. Errors: as for [`Self::audit_since`].
    pub fn audit(&self) -> Result<ShardAudit, LoadError> {
        self.audit_since(AuditCheckpoint::default(), &mut |_, _| Ok(()))
    }

    /// Audits the entries after `checkpoint` and what is open. From the empty checkpoint it audits
    /// all rows. The rows must not change meanwhile.
    ///
    /// Discrepancies are returned in the result. Errors: the store fails, a row does not decode, or
    /// `visit` fails.
    pub fn audit_since(
        &self,
        checkpoint: AuditCheckpoint,
        visit: EntryVisitor<'_>,
    ) -> Result<ShardAudit, LoadError> {
        let mut auditor = Auditor {
            view: self,
            is_full: checkpoint.last == JournalNumber(0),
            checkpoint,
            discrepancies: Vec::new(),
            new_lines: BTreeMap::new(),
            new_line_count: 0,
            checksums: Checksums::default(),
        };

        auditor.check_journal(visit)?;
        auditor.check_totals()?;
        Ok(ShardAudit { discrepancies: auditor.discrepancies, checkpoint: auditor.checkpoint })
    }

    /// Whether the journal contains the entries from which `checkpoint` was computed. Fails if the
    /// store fails or a page of the journal is damaged.
    pub fn has_checkpoint(&self, checkpoint: &AuditCheckpoint) -> Result<bool, LoadError> {
        if checkpoint.last == JournalNumber(0) {
            return Ok(true);
        }
        let page = self.journal(checkpoint.last, 1)?;
        Ok(page.hashes == [(checkpoint.last, checkpoint.hash)])
    }

    /// The journal entry that was booked under `key`, or `None` if no money has moved under it.
    /// Fails if the store fails or a row is damaged.
    pub fn entry_of(&self, key: IdempotencyKey) -> Result<Option<JournalEntry>, LoadError> {
        let Some(stored) = self.transfer(key)? else { return Ok(None) };
        let Some(number) = stored.effect.journal_number() else { return Ok(None) };
        self.journal_entry(number)
    }
}

impl JournalEntry {
    /// The source and the id of the payment from another shard that this entry books.
    #[must_use]
    pub const fn received_payment(&self) -> Option<(ShardId, PaymentId)> {
        match self.key {
            IdempotencyKey::IncomingShare(source, share) => Some((source, PaymentId::Share(share))),
            IdempotencyKey::IncomingTransfer(source, id) => Some((source, PaymentId::Transfer(id))),
            IdempotencyKey::IncomingReversal(source, id) => Some((source, PaymentId::Reversal(id))),
            _ => None,
        }
    }
}

impl Auditor<'_> {
    /// Reports `discrepancy` if `is_satisfied` is false.
    fn check(&mut self, is_satisfied: bool, discrepancy: Discrepancy) {
        if !is_satisfied {
            self.report(discrepancy);
        }
    }

    fn report(&mut self, discrepancy: Discrepancy) {
        if self.discrepancies.len() < MAX_DISCREPANCIES {
            self.discrepancies.push(discrepancy);
        }
    }

    /// Checks the entries after the checkpoint, page by page, and advances the checkpoint.
    fn check_journal(&mut self, visit: EntryVisitor<'_>) -> Result<(), LoadError> {
        let from = rows::journal(self.checkpoint.last.next());
        let end = prefix_end(&[rows::JOURNAL]);
        rows::scan(self.view.rows, from.as_slice(), &end, &mut |first, page: HashedPage| {
            let expected = self.checkpoint.last.next();
            self.check(first == expected, Discrepancy::JournalGap { expected, found: first });

            for (number, entry) in (first.0..).map(JournalNumber).zip(entries_of(first, &page)?) {
                self.checkpoint.last = number;
                self.check_entry(number, &entry)?;
                visit(number, &entry)?;
            }

            let AuditCheckpoint { last, hash, .. } = self.checkpoint;
            self.check(page.follows(hash, first), Discrepancy::ChainBroken { last });
            self.checkpoint.hash = page.hash;

            if self.new_line_count >= AUDIT_STATEMENT_LINES {
                self.check_statements()?;
            }
            Ok(true)
        })?;

        self.check_statements()
    }

    fn check_entry(
        &mut self,
        number: JournalNumber,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        let key = entry.key;
        let fen = i128::from(entry.money.amount.0);
        self.check(fen > 0, Discrepancy::AmountNotPositive { number });

        let line = StoredLine { number, kind: entry.kind() };
        for (account, change, balance) in [
            (entry.debit, fen.saturating_neg(), entry.debit_balance),
            (entry.credit, fen, entry.credit_balance),
        ] {
            self.checkpoint.sums.entry(entry.money.currency).or_default().add(account, change);
            self.check_change(account, line, change, balance)?;
        }

        let serial = self.count_payment(entry);
        self.check(entry.serial == serial, Discrepancy::SerialGap { number });

        match self.view.transfer(key)? {
            Some(stored) => self.check(
                stored.effect.journal_number() == Some(number),
                Discrepancy::TransferEntryDiffers { key },
            ),
            None => self.report(Discrepancy::TransferLost { key, number }),
        }

        self.check_order(number, entry)
    }

    /// Counts an entry that sends or receives a payment between shards, and returns the serial
    /// number that it must have. That is 0 for any other entry.
    fn count_payment(&mut self, entry: &JournalEntry) -> u64 {
        let currency = entry.money.currency;
        let payments = if let Some((source, _)) = entry.received_payment() {
            self.checkpoint.received.entry((source, currency))
        } else if let AccountKey::Clearing(target, _) = entry.credit {
            self.checkpoint.sent.entry((target, currency))
        } else {
            return 0;
        };

        let count = payments.or_default();
        count.increase(1);
        *count
    }

    /// Checks that `balance` is the previous balance of the account plus `change`.
    fn check_change(
        &mut self,
        account: AccountKey,
        line: StoredLine,
        change: i128,
        balance: Fen,
    ) -> Result<(), LoadError> {
        let running = match account {
            AccountKey::Customer(id) => {
                let before = i128::from(balance.0).saturating_sub(change);
                let empty = NewLines { lines: Vec::new(), before, balance: before };
                let new = self.new_lines.entry(id).or_insert(empty);
                new.lines.push(line);
                self.new_line_count.increase(1);

                self.checksums.statement_lines.add(id.0, 1);
                self.checksums.statement_rows.add(id.0, 1);
                &mut new.balance
            }
            AccountKey::Escrow(packet) => {
                let weighted = checksum::weighted(packet.bits(), change);
                self.checkpoint.escrows = self.checkpoint.escrows.wrapping_add(weighted);
                // An escrow with money is checked as long as it is open. An empty one never
                // changes.
                if balance <= Fen::ZERO {
                    self.check_balance(account, i128::from(balance.0))?;
                }
                return Ok(());
            }
            AccountKey::Clearing(..) | AccountKey::Issue(_) | AccountKey::Suspense(_) => {
                self.checkpoint.balances.entry(account).or_default()
            }
        };

        *running = running.saturating_add(change);
        let is_sum = *running == i128::from(balance.0);
        self.check(is_sum, Discrepancy::RunningBalanceDiffers { account, number: line.number });
        Ok(())
    }

    /// Checks the order that an entry pays or refunds. If the order is in another shard, the entry
    /// has a clearing account in place of the merchant, and is skipped.
    fn check_order(
        &mut self,
        number: JournalNumber,
        entry: &JournalEntry,
    ) -> Result<(), LoadError> {
        let is_payment = match (entry.code, entry.debit, entry.credit) {
            (PAYMENT_CODE, _, AccountKey::Customer(_)) => true,
            (REFUND_CODE, AccountKey::Customer(_), _) => false,
            _ => return Ok(()),
        };

        let order = OrderId(entry.memo);
        let amount = entry.money.amount;
        let matches = self.view.order(order)?.is_some_and(|row| match row.state {
            OrderState::Paid(paid) if is_payment => {
                paid.entry == number && row.money == entry.money
            }
            OrderState::Paid(paid) => (amount..=row.money.amount).contains(&paid.refunded),
            OrderState::Open | OrderState::Closed(_) => false,
        });
        self.check(matches, Discrepancy::OrderDiffers { order });

        if is_payment {
            self.checksums.order_payments.add(order.0, amount.0);
        } else {
            self.checksums.order_refunds.add(order.0, amount.0);
        }
        Ok(())
    }

    /// Checks that the statements have the new lines, and that these continue the balances.
    fn check_statements(&mut self) -> Result<(), LoadError> {
        self.new_line_count = 0;
        let mut journal = JournalReader::new(self.view.rows);
        for (id, new) in core::mem::take(&mut self.new_lines) {
            self.check_statement(id, &new, &mut journal)?;
        }
        Ok(())
    }

    fn check_statement(
        &mut self,
        id: AccountId,
        new: &NewLines,
        journal: &mut JournalReader<'_>,
    ) -> Result<(), LoadError> {
        let (Some(first), Some(last)) = (new.lines.first(), new.lines.last()) else {
            return Ok(());
        };
        let account = AccountKey::Customer(id);
        let Some(row) = self.view.account(account)? else {
            self.report(Discrepancy::AccountMissing { account });
            return Ok(());
        };

        let (stored, is_newest) = self.read_lines(id, &row, first.number, last.number)?;
        let (previous_line, lines) = match stored.split_first() {
            Some((line, lines)) if line.number < first.number => (Some(line), lines),
            _ => (None, stored.as_slice()),
        };
        if lines != new.lines {
            self.report(Discrepancy::StatementDiffers { account: id, number: first.number });
            return Ok(());
        }

        // The new lines must continue from the balance after the previous line, or from zero.
        let mut previous_balance = Fen::ZERO;
        if let Some(line) = previous_line
            && let Some(entry) = journal.entry(line.number)?
            && let Some((_, balance)) = entry.change_of(id)
        {
            previous_balance = balance;
        }
        let is_sum = i128::from(previous_balance.0) == new.before;
        self.check(is_sum, Discrepancy::RunningBalanceDiffers { account, number: first.number });

        if is_newest {
            self.check_row(account, &row, new.balance);
        }
        Ok(())
    }

    /// The statement lines from the last one before `first` up to `last`, and whether the statement
    /// has no later line.
    fn read_lines(
        &self,
        id: AccountId,
        row: &Account,
        first: JournalNumber,
        last: JournalNumber,
    ) -> Result<(Vec<StoredLine>, bool), LoadError> {
        let tail = tail_of(id, row)?;
        let has_tail = !tail.is_empty();

        // Walk backwards: first through the tail, then through the older rows.
        let mut lines = Vec::new();
        let mut is_newest = true;
        // Returns whether older lines are needed.
        let mut add = |row: Vec<StoredLine>| {
            for line in row.into_iter().rev() {
                if line.number <= last {
                    lines.push(line);
                } else {
                    is_newest = false;
                }
                if line.number < first {
                    return false;
                }
            }
            true
        };
        let mut needs_more = Ok(add(tail));
        if needs_more == Ok(true) {
            let from = rows::statement(id, JournalNumber(0));
            let to = rows::statement(id, last.next());
            self.view.rows.scan_back(from.as_slice(), to.as_slice(), &mut |key, value| {
                needs_more = statement::decode_row(key, value).map(&mut add);
                needs_more == Ok(true)
            })?;
        }
        needs_more?;

        // With an empty tail, later lines can be in a row that the walk has not seen.
        if is_newest && !has_tail {
            let from = rows::statement(id, last.next());
            let to = rows::statement(id, JournalNumber(u64::MAX));
            self.view.rows.scan(from.as_slice(), to.as_slice(), &mut |_, _| {
                is_newest = false;
                false
            })?;
        }

        lines.reverse();
        Ok((lines, is_newest))
    }

    /// Checks that an account exists and has the balance `summed`. Returns its row.
    fn check_balance(
        &mut self,
        account: AccountKey,
        summed: i128,
    ) -> Result<Option<Account>, LoadError> {
        let row = self.view.account(account)?;
        match &row {
            Some(row) => self.check_row(account, row, summed),
            None => self.report(Discrepancy::AccountMissing { account }),
        }
        Ok(row)
    }

    /// Checks the row of an account whose entries add up to `summed`.
    fn check_row(&mut self, account: AccountKey, row: &Account, summed: i128) {
        let stored = row.balance;
        let differs = Discrepancy::BalanceDiffers { account, stored, summed };
        self.check(i128::from(stored.0) == summed, differs);

        let available = row.available();
        let may_be_negative = matches!(account, AccountKey::Issue(_) | AccountKey::Clearing(..));
        let below_zero = Discrepancy::BelowZero { account, available };
        self.check(available >= Fen::ZERO || may_be_negative, below_zero);

        if let (AccountKey::Customer(account), Some(customer)) = (account, row.customer()) {
            let is_empty = stored == Fen::ZERO
                && customer.holds == 0
                && customer.pending_credits == 0
                && customer.packets == 0;
            self.check(customer.is_open() || is_empty, Discrepancy::ClosedNotEmpty { account });
        }
    }
}

/// The newest lines of a statement, which are in the account's row.
fn tail_of(id: AccountId, row: &Account) -> Result<Vec<StoredLine>, LoadError> {
    let Some(customer) = row.customer() else { return Ok(Vec::new()) };
    let tail = customer.statement.read();
    tail.map_err(|error| LoadError::row(rows::account(AccountKey::Customer(id)).as_slice(), error))
}
