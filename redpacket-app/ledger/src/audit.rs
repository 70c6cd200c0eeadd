//! The full audit of one shard: computes every invariant again from all rows.
//!
//! ```text
//!  journal                  has no gaps, and its hashes form a chain
//!  each balance             is the sum of the account's journal entries
//!  all balances             add up to zero, and match the sums in memory
//!  statements, orders       match the journal
//!  transfers                correspond one to one to the journal entries
//!  holds, pending credits   match the totals in the accounts' rows
//!  suspense items           add up to the balance of the suspense account
//!  payments between shards  are collected in a `ShardSummary`, for `reconcile`
//! ```
//!
//! The audit does not rely on the code that maintains the invariants. It scans all rows, and looks
//! up the journal entry of each statement line and each transfer. Here, "transfer" means the stored
//! result of any operation that moved money. The audit is too slow to run during a request.
//!
//! It needs memory for each account, packet and order that it checks. To bound that memory, a large
//! shard is audited in several passes, each of which checks one [`AuditSlice`] of the ids.

use std::collections::BTreeMap;

use machine::{Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::account::{Account, AccountBody, AccountKey};
use crate::buckets;
use crate::discrepancy::Discrepancy;
use crate::escrow::PaidPacketRow;
use crate::hold::{ActiveHold, HoldAccounts};
use crate::idempotency::IdempotencyKey;
use crate::ids::{
    AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, ShareId, TransferId,
};
use crate::journal::{ChainHash, HashedPage, JournalEntry};
use crate::journal_reader::{JournalReader, entries_of};
use crate::money::{Currency, Fen};
use crate::order::{Order, OrderState, PAYMENT_CODE, REFUND_CODE};
use crate::pending_credit::PendingCredit;
use crate::reconcile::{PaymentSummary, ShardSummary};
use crate::rows;
use crate::state::{BalanceSums, LedgerCounts, State};
use crate::statement::{self, StoredLine};
use crate::suspense::SuspenseItem;
use crate::view::LedgerView;

/// The accounts, packets, orders and transfers that one audit checks individually: one of `count`
/// slices of about the same size. Together the slices contain everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditSlice {
    /// The number of the slice, from 0.
    pub index: u32,
    /// The number of slices. 0 is treated as 1.
    pub count: u32,
}

impl AuditSlice {
    /// Everything.
    pub const ALL: Self = Self { index: 0, count: 1 };

    /// Whether an id is in the slice.
    #[must_use]
    pub fn contains(self, id: u128) -> bool {
        // Fibonacci hashing spreads consecutive ids evenly over the slices.
        let hash = id.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835) >> 96;
        hash.checked_rem(u128::from(self.count)).is_none_or(|slice| slice == self.index.into())
    }

    /// Clearing, issue and suspense accounts have no id, so they are all assigned to slice 0.
    fn contains_account(self, key: AccountKey) -> bool {
        self.contains(match key {
            AccountKey::Customer(AccountId(id)) | AccountKey::Escrow(PacketId(id)) => id,
            AccountKey::Clearing(..) | AccountKey::Issue(_) | AccountKey::Suspense(_) => 0,
        })
    }

    /// The transfers of a packet are in the slice of the packet.
    fn contains_transfer(self, key: IdempotencyKey) -> bool {
        self.contains(match key {
            IdempotencyKey::Client(TransferId(id))
            | IdempotencyKey::IncomingTransfer(_, TransferId(id))
            | IdempotencyKey::Reversal(_, TransferId(id))
            | IdempotencyKey::IncomingReversal(_, TransferId(id))
            | IdempotencyKey::Order(OrderId(id))
            | IdempotencyKey::Credit(ShareId { packet: PacketId(id), .. })
            | IdempotencyKey::IncomingShare(_, ShareId { packet: PacketId(id), .. })
            | IdempotencyKey::Refund(PacketId(id)) => id,
        })
    }
}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardAudit {
    /// The violated invariants.
    pub discrepancies: Vec<Discrepancy>,
    /// The input for the reconciliation with other shards and with the packets.
    pub summary: ShardSummary,
}

/// What the row of an account should contain, computed from the journal and the other rows.
#[derive(Debug, Default)]
struct ExpectedAccount {
    balance: i128,
    entries: u64,
    statement_lines: u64,
    held: i128,
    incoming: i128,
    holds: u32,
    pending_credits: u32,
    packets: u32,
}

/// The payment and the refunds of an order according to the journal.
#[derive(Debug, Default, PartialEq, Eq)]
struct ExpectedOrder {
    paid: i128,
    refunded: i128,
    /// The journal entry of the payment.
    entry: JournalNumber,
}

/// The totals that an audit has computed from the rows so far.
struct Auditor<'a> {
    rows: &'a dyn RowSource,
    slice: AuditSlice,
    accounts: BTreeMap<AccountKey, ExpectedAccount>,
    orders: BTreeMap<OrderId, ExpectedOrder>,
    sums: BTreeMap<Currency, BalanceSums>,
    /// The sum of the suspense items of each currency.
    suspense: BTreeMap<Currency, i128>,
    paid_packets: u64,
    counts: LedgerCounts,
    /// The last journal entry that was read.
    last: JournalNumber,
    /// The hash of the last journal page that was read.
    hash: ChainHash,
    audit: ShardAudit,
}

impl LedgerView<'_> {
    /// Audits the whole shard at once.
    pub fn audit(&self) -> Result<ShardAudit, LoadError> {
        self.audit_slice(AuditSlice::ALL)
    }

    /// Checks the journal, the sums and the counts of the whole shard, but only those accounts,
    /// packets, orders and transfers that are in `slice`.
    pub fn audit_slice(&self, slice: AuditSlice) -> Result<ShardAudit, LoadError> {
        let mut auditor = Auditor {
            rows: self.rows,
            slice,
            accounts: BTreeMap::new(),
            orders: BTreeMap::new(),
            sums: BTreeMap::new(),
            suspense: BTreeMap::new(),
            paid_packets: 0,
            counts: LedgerCounts::default(),
            last: JournalNumber(0),
            hash: ChainHash::default(),
            audit: ShardAudit::default(),
        };
        auditor.check_journal()?;
        auditor.check_transfers()?;
        auditor.check_statement_rows()?;
        auditor.check_holds()?;
        auditor.count_other_rows()?;
        auditor.check_accounts()?;
        auditor.check_orders()?;
        auditor.check_state()?;
        auditor.audit.summary.sums = auditor.sums;
        Ok(auditor.audit)
    }
}

/// Visits all rows of one kind in key order.
fn scan_all<K: Layout, V: Layout>(
    source: &dyn RowSource,
    tag: u8,
    visit: &mut dyn FnMut(K, V) -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    rows::scan(source, &[tag], &prefix_end(&[tag]), &mut |key: K, value: V| {
        visit(key, value).map(|()| true)
    })
}

pub(crate) const fn increment(count: &mut u64) {
    *count = count.saturating_add(1);
}

impl Auditor<'_> {
    fn report(&mut self, discrepancy: Discrepancy) {
        self.audit.discrepancies.push(discrepancy);
    }

    fn expected(&mut self, key: AccountKey) -> &mut ExpectedAccount {
        self.accounts.entry(key).or_default()
    }

    fn compare(&mut self, what: &'static str, stored: u64, counted: u64) {
        if stored != counted {
            self.report(Discrepancy::CountDiffers { what, stored, counted });
        }
    }

    /// Checks that the journal has no gaps, that its hashes are correct, and that each balance is
    /// the sum of the entries.
    fn check_journal(&mut self) -> Result<(), LoadError> {
        scan_all(self.rows, rows::JOURNAL, &mut |first: JournalNumber, page: HashedPage| {
            let expected = self.last.next();
            if first != expected {
                self.report(Discrepancy::JournalGap { expected, found: first });
            }
            let entries = entries_of(first, &page)?;
            for (number, entry) in (first.0..).map(JournalNumber).zip(entries) {
                self.last = number;
                self.add_entry(number, &entry);
            }
            if !page.follows(self.hash, first) {
                self.report(Discrepancy::ChainBroken { last: self.last });
            }
            self.hash = page.hash;
            Ok(())
        })
    }

    fn add_entry(&mut self, number: JournalNumber, entry: &JournalEntry) {
        let fen = i128::from(entry.money.amount.0);
        for (account, change, balance) in [
            (entry.debit, fen.saturating_neg(), entry.debit_balance),
            (entry.credit, fen, entry.credit_balance),
        ] {
            if !self.slice.contains_account(account) {
                continue;
            }
            let expected = self.expected(account);
            expected.balance = expected.balance.saturating_add(change);
            increment(&mut expected.entries);
            if expected.balance != i128::from(balance.0) {
                self.report(Discrepancy::RunningBalanceDiffers { account, number });
            }
        }
        if fen <= 0 {
            self.report(Discrepancy::AmountNotPositive { number });
        }
        self.add_order_entry(number, entry);
        if !self.audit.summary.add(entry, self.slice) {
            self.report(Discrepancy::SerialGap { number });
        }
    }

    /// Adds an entry to the expected totals of its order, if it pays or refunds an order of this
    /// shard. If the order is in another shard, the entry has a clearing account in place of the
    /// merchant, and is skipped.
    fn add_order_entry(&mut self, number: JournalNumber, entry: &JournalEntry) {
        let order = OrderId(entry.memo);
        let is_customer = |account| matches!(account, AccountKey::Customer(_));
        let is_payment = entry.code == PAYMENT_CODE && is_customer(entry.credit);
        let is_refund = entry.code == REFUND_CODE && is_customer(entry.debit);
        if !(is_payment || is_refund) || !self.slice.contains(order.0) {
            return;
        }
        let expected = self.orders.entry(order).or_default();
        let fen = i128::from(entry.money.amount.0);
        if is_payment {
            (expected.paid, expected.entry) = (expected.paid.saturating_add(fen), number);
        } else {
            expected.refunded = expected.refunded.saturating_add(fen);
        }
    }

    /// Checks that each stored result that moved money refers to a journal entry with the same
    /// idempotency key, and that each journal entry has a stored result.
    fn check_transfers(&mut self) -> Result<(), LoadError> {
        let view = LedgerView::over(self.rows);
        let mut booked_transfers = 0;
        let (from, to) = ([rows::TRANSFER], prefix_end(&[rows::TRANSFER]));
        rows::scan_bytes(self.rows, &from, &to, |row_key, row| {
            for (key, stored) in buckets::decode_row(row_key, row)? {
                let Some(number) = stored.effect.journal_number() else { continue };
                increment(&mut booked_transfers);
                if self.slice.contains_transfer(key)
                    && view.journal_entry(number)?.is_none_or(|entry| entry.key != key)
                {
                    self.report(Discrepancy::TransferEntryDiffers { key });
                }
            }
            Ok(true)
        })?;
        self.compare("transfers", self.last.0, booked_transfers);
        if self.last.0 == booked_transfers { Ok(()) } else { self.find_lost_transfers() }
    }

    /// Finds entries without a transfer. It needs a lookup for each entry, so it runs only if the
    /// counts of entries and transfers differ.
    fn find_lost_transfers(&mut self) -> Result<(), LoadError> {
        let view = LedgerView::over(self.rows);
        scan_all(self.rows, rows::JOURNAL, &mut |first: JournalNumber, page: HashedPage| {
            for (number, entry) in (first.0..).map(JournalNumber).zip(entries_of(first, &page)?) {
                let key = entry.key;
                if self.slice.contains_transfer(key) && view.transfer(key)?.is_none() {
                    self.report(Discrepancy::TransferLost { key, number });
                }
            }
            Ok(())
        })
    }

    /// Checks the statement rows. The newest lines of a statement are in the account's row, so
    /// `check_accounts` checks those.
    fn check_statement_rows(&mut self) -> Result<(), LoadError> {
        let mut journal = JournalReader::new(self.rows);
        let (from, to) = ([rows::STATEMENT], prefix_end(&[rows::STATEMENT]));
        rows::scan_bytes(self.rows, &from, &to, |key, row| {
            let (account, _) = rows::decode_key::<(AccountId, JournalNumber)>(key)?;
            self.check_lines(account, &statement::decode_row(key, row)?, &mut journal)?;
            Ok(true)
        })
    }

    /// Checks that each line refers to a journal entry of this account and has that entry's kind.
    /// It also counts the lines, for `check_customer`.
    fn check_lines(
        &mut self,
        account: AccountId,
        lines: &[StoredLine],
        journal: &mut JournalReader<'_>,
    ) -> Result<(), LoadError> {
        let key = AccountKey::Customer(account);
        if !self.slice.contains_account(key) {
            return Ok(());
        }
        for (number, kind) in lines {
            let entry = journal.entry(*number)?;
            let entry = entry.filter(|entry| entry.change_of(account).is_some());
            if entry.is_some_and(|entry| entry.kind() == *kind) {
                increment(&mut self.expected(key).statement_lines);
            } else {
                // The statement has one line for which the journal has no matching entry.
                let (what, stored, counted) = ("statement line", 1, 0);
                self.report(Discrepancy::AccountCountDiffers { account, what, stored, counted });
            }
        }
        Ok(())
    }

    /// Checks that each hold has its deadline row, and adds the hold to the expected totals of its
    /// accounts.
    fn check_holds(&mut self) -> Result<(), LoadError> {
        scan_all(self.rows, rows::HOLD, &mut |hold: TransferId, active_hold: ActiveHold| {
            increment(&mut self.counts.holds);
            if self.rows.get(rows::deadline(active_hold.deadline, hold).as_slice())?.is_none() {
                self.report(Discrepancy::HoldWithoutDeadline { hold });
            }
            let fen = i128::from(active_hold.money.amount.0);
            let (debit, credit) =
                (AccountKey::Customer(active_hold.debit), active_hold.credit_key());
            if self.slice.contains_account(debit) {
                let debit = self.expected(debit);
                debit.held = debit.held.saturating_add(fen);
                debit.holds = debit.holds.saturating_add(1);
            }
            if active_hold.to_group.is_none() && self.slice.contains_account(credit) {
                let credit = self.expected(credit);
                credit.incoming = credit.incoming.saturating_add(fen);
                credit.holds = credit.holds.saturating_add(1);
            }
            Ok(())
        })?;
        let mut deadlines = 0;
        scan_all(
            self.rows,
            rows::DEADLINE,
            &mut |_: (TimestampMs, TransferId), _: HoldAccounts| {
                increment(&mut deadlines);
                Ok(())
            },
        )?;
        self.compare("deadlines", self.counts.holds, deadlines);
        Ok(())
    }

    /// Counts pending credits, paid packets and suspense items.
    fn count_other_rows(&mut self) -> Result<(), LoadError> {
        scan_all(
            self.rows,
            rows::PENDING_CREDIT,
            &mut |key: PendingCreditKey, _: PendingCredit| {
                increment(&mut self.counts.pending_credits);
                let account = AccountKey::Customer(key.account);
                if self.slice.contains_account(account) {
                    let expected = self.expected(account);
                    expected.pending_credits = expected.pending_credits.saturating_add(1);
                }
                Ok(())
            },
        )?;
        scan_all(self.rows, rows::PAID_PACKET, &mut |_: PacketId, _: PaidPacketRow| {
            increment(&mut self.paid_packets);
            Ok(())
        })?;
        scan_all(self.rows, rows::SUSPENSE_ITEM, &mut |_: JournalNumber, item: SuspenseItem| {
            let SuspenseItem { source, payment_id, money, .. } = item;
            let sum = self.suspense.entry(money.currency).or_default();
            *sum = sum.saturating_add(i128::from(money.amount.0));
            increment(&mut self.counts.suspense_items);
            if self.slice.contains_transfer(payment_id.incoming_key(source)) {
                self.audit.summary.suspense_items.insert((source, payment_id), money.amount);
            }
            Ok(())
        })
    }

    /// Checks that the row of each account matches the journal and the other rows.
    fn check_accounts(&mut self) -> Result<(), LoadError> {
        // Two scans are needed. Checking a customer needs the number of its escrows that hold
        // money, but escrows sort after customers. So the first scan counts the escrows.
        scan_all(self.rows, rows::ACCOUNT, &mut |key: AccountKey, account: Account| {
            if let (AccountKey::Escrow(packet), AccountBody::Escrow { payer, .. }) =
                (key, account.body)
                && account.balance > Fen::ZERO
            {
                increment(&mut self.counts.packets);
                let payer = AccountKey::Customer(payer);
                if self.slice.contains_account(payer) {
                    let expected = self.expected(payer);
                    expected.packets = expected.packets.saturating_add(1);
                }
                if self.slice.contains_account(key) {
                    self.audit.summary.escrows.insert(packet, account.balance);
                }
            }
            Ok(())
        })?;
        let mut journal = JournalReader::new(self.rows);
        scan_all(self.rows, rows::ACCOUNT, &mut |key: AccountKey, account: Account| {
            self.add_to_sums(key, &account);
            if !self.slice.contains_account(key) {
                return Ok(());
            }
            if let (AccountKey::Customer(id), Some(customer)) = (key, account.customer()) {
                let tail = customer.statement.read();
                let lines =
                    tail.map_err(|error| LoadError::row(rows::account(key).as_slice(), error))?;
                self.check_lines(id, &lines, &mut journal)?;
            }
            let expected = self.accounts.remove(&key).unwrap_or_default();
            self.check_account(key, &account, &expected);
            Ok(())
        })?;
        self.compare("paid packets", self.paid_packets, self.counts.packets);
        for account in core::mem::take(&mut self.accounts).into_keys() {
            self.report(Discrepancy::AccountMissing { account });
        }
        Ok(())
    }

    /// Adds an account to the sums and counts of the shard, even if it is not in the slice.
    fn add_to_sums(&mut self, key: AccountKey, account: &Account) {
        // Every slice counts all payments between shards, so it needs all clearing accounts.
        if let AccountKey::Clearing(peer, currency) = key {
            self.audit.summary.clearing.insert((peer, currency), account.balance);
        }
        let sums = self.sums.entry(account.currency).or_default();
        sums.add(key, i128::from(account.balance.0));
        if let Some(customer) = account.customer() {
            sums.held = sums.held.saturating_add(i128::from(customer.held.0));
            increment(&mut self.counts.accounts);
        }
    }

    fn check_account(&mut self, key: AccountKey, account: &Account, expected: &ExpectedAccount) {
        let (stored, summed) = (account.balance, expected.balance);
        if i128::from(stored.0) != summed {
            self.report(Discrepancy::BalanceDiffers { account: key, stored, summed });
        }
        let available = account.available();
        if available < Fen::ZERO && !may_be_negative(key) {
            self.report(Discrepancy::BelowZero { account: key, available });
        }
        match (key, account.body) {
            (AccountKey::Customer(id), _) => self.check_customer(id, account, expected),
            (AccountKey::Clearing(peer, currency), AccountBody::Clearing { sent, received }) => {
                let count =
                    |summary: Option<&PaymentSummary>| summary.map_or(0, |summary| summary.count);
                let summary = &self.audit.summary;
                let sent_in_journal = count(summary.sent.get(&(peer, currency)));
                let received_in_journal = count(summary.received.get(&(peer, currency)));
                self.compare("payments sent", sent, sent_in_journal);
                self.compare("payments received", received, received_in_journal);
            }
            _ => {}
        }
    }

    fn check_customer(&mut self, account: AccountId, row: &Account, expected: &ExpectedAccount) {
        let Some(customer) = row.customer() else { return };
        let lines = i128::from(expected.statement_lines);
        for (what, stored, counted) in [
            ("held", i128::from(customer.held.0), expected.held),
            ("incoming", i128::from(customer.incoming.0), expected.incoming),
            ("holds", i128::from(customer.holds), i128::from(expected.holds)),
            (
                "pending credits",
                i128::from(customer.pending_credits),
                i128::from(expected.pending_credits),
            ),
            ("packets", i128::from(customer.packets), i128::from(expected.packets)),
            ("statement entries", i128::from(expected.entries), lines),
            ("statement lines", i128::from(customer.statement.lines), lines),
        ] {
            if stored != counted {
                self.report(Discrepancy::AccountCountDiffers { account, what, stored, counted });
            }
        }
        let is_empty = row.balance == Fen::ZERO
            && customer.holds == 0
            && customer.pending_credits == 0
            && customer.packets == 0;
        if !customer.is_open() && !is_empty {
            self.report(Discrepancy::ClosedNotEmpty { account });
        }
    }

    /// Checks that the payment and the refunds of each order match the journal.
    fn check_orders(&mut self) -> Result<(), LoadError> {
        let mut wrong_orders = Vec::new();
        scan_all(self.rows, rows::ORDER, &mut |order: OrderId, row: Order| {
            increment(&mut self.counts.orders);
            if !self.slice.contains(order.0) {
                return Ok(());
            }
            let expected = self.orders.remove(&order).unwrap_or_default();
            let stored = match row.state {
                OrderState::Paid(payment) => ExpectedOrder {
                    paid: i128::from(row.money.amount.0),
                    refunded: i128::from(payment.refunded.0),
                    entry: payment.entry,
                },
                OrderState::Open | OrderState::Closed(_) => ExpectedOrder::default(),
            };
            if stored != expected || stored.refunded > stored.paid {
                wrong_orders.push(order);
            }
            Ok(())
        })?;
        wrong_orders.extend(core::mem::take(&mut self.orders).into_keys());
        for order in wrong_orders {
            self.report(Discrepancy::OrderDiffers { order });
        }
        Ok(())
    }

    /// Checks that the saved [`State`] matches the other rows, and that all balances add up to
    /// zero.
    fn check_state(&mut self) -> Result<(), LoadError> {
        let state = State::load(self.rows)?;
        for ((what, stored), (_, counted)) in
            state.counts.with_names().into_iter().zip(self.counts.with_names())
        {
            self.compare(what, stored, counted);
        }
        self.compare("journal", state.last.0, self.last.0);
        if state.hash != self.hash {
            self.report(Discrepancy::ChainBroken { last: self.last });
        }
        let mut currencies: Vec<Currency> =
            state.sums.keys().chain(self.sums.keys()).copied().collect();
        currencies.sort_unstable();
        currencies.dedup();
        for currency in currencies {
            let sums = self.sums.get(&currency).copied().unwrap_or_default();
            if sums != state.sums.get(&currency).copied().unwrap_or_default() {
                self.report(Discrepancy::SumsDiffer { currency });
            }
            if sums.total() != 0 {
                self.report(Discrepancy::SumNotZero { currency, sum: sums.total() });
            }
            let (stored, counted) =
                (sums.suspense, self.suspense.get(&currency).copied().unwrap_or_default());
            if stored != counted {
                self.report(Discrepancy::SuspenseDiffers { currency, stored, counted });
            }
        }
        Ok(())
    }
}

/// Whether the balance of an account may be negative.
pub(crate) const fn may_be_negative(key: AccountKey) -> bool {
    matches!(key, AccountKey::Issue(_) | AccountKey::Clearing(..))
}
