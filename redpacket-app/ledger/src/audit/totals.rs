//! The part of an audit that follows the journal. It adds up the open rows, in a full audit also
//! all accounts, transfers and orders, and compares the totals with the journal and the [`State`].

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Count as _, Layout, LoadError, RowSource, TimestampMs, prefix_end};

use super::{Auditor, checksum, tail_of};
use crate::account::{Account, AccountBody, AccountKey};
use crate::discrepancy::{ChecksumKind, CountKind, Discrepancy};
use crate::escrow::PaidPacketRow;
use crate::hold::{ActiveHold, HoldAccounts};
use crate::ids::{AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, TransferId};
use crate::money::{Currency, Fen};
use crate::order::{Order, OrderState};
use crate::pending_credit::PendingCredit;
use crate::state::{BalanceSums, LedgerCounts, State};
use crate::suspense::SuspenseItem;
use crate::{buckets, rows, statement};

/// What the rows add up to.
#[derive(Default)]
struct Totals {
    counts: LedgerCounts,
    sums: BTreeMap<Currency, BalanceSums>,
    /// The sum of the suspense items of each currency.
    suspense: BTreeMap<Currency, i128>,
}

/// Visits all rows of one kind in key order, and returns their number.
fn scan_all<K: Layout, V: Layout>(
    source: &dyn RowSource,
    tag: u8,
    visit: &mut dyn FnMut(K, V) -> Result<(), LoadError>,
) -> Result<u64, LoadError> {
    let mut count = 0_u64;
    rows::scan(source, &[tag], &prefix_end(&[tag]), &mut |key: K, value: V| {
        count.increase(1);
        visit(key, value)?;
        Ok(true)
    })?;
    Ok(count)
}

fn add(sum: &mut i128, fen: Fen) {
    *sum = sum.saturating_add(i128::from(fen.0));
}

fn length<T>(items: &[T]) -> u64 {
    u64::try_from(items.len()).unwrap_or(u64::MAX)
}

impl Auditor<'_> {
    /// Compares the rows with what the journal has added up to. The journal must be checked first.
    pub(super) fn check_totals(&mut self) -> Result<(), LoadError> {
        let state = State::load(self.view.rows)?;

        // Only a full audit counts the accounts and orders, and takes the sums from the accounts.
        let sums = if self.is_full { BTreeMap::new() } else { self.checkpoint.sums.clone() };
        let mut totals = Totals { counts: state.counts, sums, ..Totals::default() };

        self.check_holds(&mut totals)?;
        self.check_other_open_rows(&mut totals)?;
        if self.is_full {
            self.check_all_accounts(&mut totals)?;
            self.check_all_other_rows(&mut totals)?;
            for what in self.checksums.differences() {
                self.report(Discrepancy::ChecksumDiffers { what });
            }
        }

        self.check_internal_accounts()?;
        self.check_state(&state, &totals);
        Ok(())
    }

    fn compare(&mut self, what: CountKind, stored: u64, counted: u64) {
        self.check(stored == counted, Discrepancy::CountDiffers { what, stored, counted });
    }

    /// Checks that each hold has its deadline row.
    fn check_holds(&mut self, totals: &mut Totals) -> Result<(), LoadError> {
        let source = self.view.rows;
        totals.counts.holds = scan_all(source, rows::HOLD, &mut |hold, row: ActiveHold| {
            let deadline = source.get(rows::deadline(row.deadline, hold).as_slice())?;
            self.check(deadline.is_some(), Discrepancy::HoldWithoutDeadline { hold });

            add(&mut totals.sums.entry(row.money.currency).or_default().held, row.money.amount);
            self.checksums.held.add(row.debit.0, row.money.amount.0);
            self.checksums.holds.add(row.debit.0, 1);
            if let (None, AccountKey::Customer(credit)) = (row.to_shard, row.credit_key()) {
                self.checksums.incoming.add(credit.0, row.money.amount.0);
                self.checksums.holds.add(credit.0, 1);
            }
            Ok(())
        })?;

        let deadlines = scan_all(
            source,
            rows::DEADLINE,
            &mut |_: (TimestampMs, TransferId), _: HoldAccounts| Ok(()),
        )?;
        self.compare(CountKind::Deadlines, totals.counts.holds, deadlines);
        Ok(())
    }

    /// Adds up the pending credits and the suspense items, and checks the escrows with money.
    fn check_other_open_rows(&mut self, totals: &mut Totals) -> Result<(), LoadError> {
        let source = self.view.rows;
        let counts = &mut totals.counts;

        counts.pending_credits = scan_all(
            source,
            rows::PENDING_CREDIT,
            &mut |key: PendingCreditKey, _: PendingCredit| {
                self.checksums.pending_credits.add(key.account.0, 1);
                Ok(())
            },
        )?;

        counts.suspense_items =
            scan_all(source, rows::SUSPENSE_ITEM, &mut |_: JournalNumber, item: SuspenseItem| {
                add(totals.suspense.entry(item.money.currency).or_default(), item.money.amount);
                Ok(())
            })?;

        let mut escrows = 0_u128;
        counts.packets =
            scan_all(source, rows::PAID_PACKET, &mut |packet: PacketId, _: PaidPacketRow| {
                let escrow = self.view.account(AccountKey::Escrow(packet))?;
                let balance = escrow.map_or(0, |escrow| i128::from(escrow.balance.0));
                escrows = escrows.wrapping_add(checksum::weighted(packet.bits(), balance));
                Ok(())
            })?;
        let what = ChecksumKind::Escrows;
        self.check(escrows == self.checkpoint.escrows, Discrepancy::ChecksumDiffers { what });
        Ok(())
    }

    /// Adds up all accounts, and subtracts each customer's fields from the checksums.
    fn check_all_accounts(&mut self, totals: &mut Totals) -> Result<(), LoadError> {
        totals.counts.accounts = 0;
        let mut escrows_with_money = 0_u64;

        scan_all(self.view.rows, rows::ACCOUNT, &mut |key: AccountKey, row: Account| {
            totals.sums.entry(row.currency).or_default().add(key, i128::from(row.balance.0));
            match (key, row.body) {
                (AccountKey::Customer(id), AccountBody::Customer(customer)) => {
                    totals.counts.accounts.increase(1);

                    let checksums = &mut self.checksums;
                    checksums.held.subtract(id.0, customer.held.0);
                    checksums.incoming.subtract(id.0, customer.incoming.0);
                    checksums.holds.subtract(id.0, customer.holds);
                    checksums.pending_credits.subtract(id.0, customer.pending_credits);
                    checksums.packets.subtract(id.0, customer.packets);
                    checksums.statement_lines.subtract(id.0, customer.statement.lines);
                    checksums.statement_rows.subtract(id.0, length(&tail_of(id, &row)?));

                    // An account with entries was checked with its last entry.
                    if customer.statement.lines == 0 {
                        self.check_row(key, &row, 0);
                    }
                }
                (AccountKey::Escrow(_), AccountBody::Escrow { payer, .. }) => {
                    if row.balance != Fen::ZERO {
                        escrows_with_money.increase(1);
                        self.checksums.packets.add(payer.0, 1);
                    }
                }
                // `check_internal_accounts` checks the internal accounts that have entries.
                _ if self.checkpoint.balances.contains_key(&key) => {}
                _ => self.check_row(key, &row, 0),
            }
            Ok(())
        })?;

        self.compare(CountKind::PaidPackets, totals.counts.packets, escrows_with_money);
        Ok(())
    }

    /// Counts the transfers, the statement lines and the orders. Those that the journal requires
    /// were checked with their entries, so this finds additional ones.
    fn check_all_other_rows(&mut self, totals: &mut Totals) -> Result<(), LoadError> {
        let source = self.view.rows;

        let mut transfers = 0_u64;
        rows::scan_bytes(source, &[rows::TRANSFER], &prefix_end(&[rows::TRANSFER]), |key, row| {
            for (_, stored) in buckets::decode_row(key, row)? {
                if stored.effect.journal_number().is_some() {
                    transfers.increase(1);
                }
            }
            Ok(true)
        })?;
        self.compare(CountKind::Transfers, self.checkpoint.last.0, transfers);

        rows::scan_bytes(
            source,
            &[rows::STATEMENT],
            &prefix_end(&[rows::STATEMENT]),
            |key, row| {
                let (account, _) = rows::decode_key::<(AccountId, JournalNumber)>(key)?;
                let lines = length(&statement::decode_row(key, row)?);
                self.checksums.statement_rows.subtract(account.0, lines);
                Ok(true)
            },
        )?;

        totals.counts.orders = scan_all(source, rows::ORDER, &mut |order: OrderId, row: Order| {
            if let OrderState::Paid(payment) = row.state {
                self.checksums.order_payments.subtract(order.0, row.money.amount.0);
                self.checksums.order_refunds.subtract(order.0, payment.refunded.0);
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Checks the clearing, issue and suspense accounts.
    fn check_internal_accounts(&mut self) -> Result<(), LoadError> {
        for (key, summed) in self.checkpoint.balances.clone() {
            let body = self.check_balance(key, summed)?.map(|row| row.body);
            let AccountKey::Clearing(peer, currency) = key else { continue };
            let Some(AccountBody::Clearing { sent, received }) = body else { continue };

            let counted_sent = self.checkpoint.sent.get(&(peer, currency)).copied().unwrap_or(0);
            let counted_received =
                self.checkpoint.received.get(&(peer, currency)).copied().unwrap_or(0);
            self.compare(CountKind::PaymentsSent, sent, counted_sent);
            self.compare(CountKind::PaymentsReceived, received, counted_received);
        }
        Ok(())
    }

    /// Checks that the saved [`State`] matches the other rows, and that all balances add up to
    /// zero.
    fn check_state(&mut self, state: &State, totals: &Totals) {
        for ((what, stored), (_, counted)) in
            state.counts.with_kinds().into_iter().zip(totals.counts.with_kinds())
        {
            self.compare(what, stored, counted);
        }

        let last = self.checkpoint.last;
        self.compare(CountKind::Journal, state.last.0, last.0);
        self.check(state.hash == self.checkpoint.hash, Discrepancy::ChainBroken { last });

        let currencies: BTreeSet<_> =
            state.sums.keys().chain(totals.sums.keys()).copied().collect();
        for currency in currencies {
            let sums = totals.sums.get(&currency).copied().unwrap_or_default();
            let saved = state.sums.get(&currency).copied().unwrap_or_default();
            self.check(sums == saved, Discrepancy::SumsDiffer { currency });
            self.check(sums.total() == 0, Discrepancy::SumNotZero { currency, sum: sums.total() });

            let stored = sums.suspense;
            let counted = totals.suspense.get(&currency).copied().unwrap_or_default();
            self.check(
                stored == counted,
                Discrepancy::SuspenseDiffers { currency, stored, counted },
            );
        }
    }
}
