//! What a shard keeps in memory: the end of its journal, the sums of its balances, and counts of
//! its records. This state is saved in one row after each batch of commands. Accounts and all other
//! records are only in rows.

use std::collections::BTreeMap;

use tercet_machine::{LoadError, RowSource, Tagged};

use crate::account::AccountKey;
use crate::discrepancy::CountKind;
use crate::ids::JournalNumber;
use crate::journal::ChainHash;
use crate::money::{Currency, Fen};
use crate::order_expiry::OrderExpiry;
use crate::rows;

/// Sums of the balances of one currency, in fen. [`AccountKey`] explains the kinds of accounts.
///
/// Invariant: all fields except `held` add up to zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct BalanceSums {
    /// The balance of the issue account: the net amount that has entered the ledger through this
    /// shard, negated.
    #[bilrost(tag(1), encoding(tercet_machine::Wide))]
    pub issue: i128,
    /// The sum of all customers' accounts.
    #[bilrost(tag(2), encoding(tercet_machine::Wide))]
    pub customers: i128,
    /// The sum of all holds. This money is also included in `customers`.
    #[bilrost(tag(3), encoding(tercet_machine::Wide))]
    pub held: i128,
    /// The sum of all escrows.
    #[bilrost(tag(4), encoding(tercet_machine::Wide))]
    pub escrow: i128,
    /// The sum of all clearing accounts: what this shard owes to others, less what they owe to it.
    #[bilrost(tag(5), encoding(tercet_machine::Wide))]
    pub clearing: i128,
    /// The balance of the suspense account, which has the money that could not be credited.
    #[bilrost(tag(6), encoding(tercet_machine::Wide))]
    pub suspense: i128,
}

impl BalanceSums {
    /// The sum of all accounts. Double entry keeps it at zero.
    #[must_use]
    pub const fn total(&self) -> i128 {
        let owed = self.customers.saturating_add(self.escrow).saturating_add(self.suspense);
        owed.saturating_add(self.clearing).saturating_add(self.issue)
    }

    /// Adds a signed amount to the sum that includes the account `key`.
    pub(crate) const fn add(&mut self, key: AccountKey, fen: i128) {
        let sum = match key {
            AccountKey::Customer(_) => &mut self.customers,
            AccountKey::Escrow(_) => &mut self.escrow,
            AccountKey::Clearing(..) => &mut self.clearing,
            AccountKey::Issue(_) => &mut self.issue,
            AccountKey::Suspense(_) => &mut self.suspense,
        };
        *sum = sum.saturating_add(fen);
    }
}

/// How many accounts, packets, holds and other records a shard has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct LedgerCounts {
    /// Customers' accounts, including closed ones.
    #[bilrost(1)]
    pub accounts: u64,
    /// Packets with money in their escrow.
    #[bilrost(2)]
    pub packets: u64,
    /// Holds that have not ended.
    #[bilrost(3)]
    pub holds: u64,
    /// Credits on their way to an account.
    #[bilrost(4)]
    pub pending_credits: u64,
    /// Items in the suspense accounts. The servers retry those that wait for a full wallet, and an
    /// operator must resolve the others.
    #[bilrost(5)]
    pub suspense_items: u64,
    /// Orders, including closed ones.
    #[bilrost(6)]
    pub orders: u64,
}

impl LedgerCounts {
    /// Each count with the kind that an audit reports for it.
    pub(crate) const fn with_kinds(&self) -> [(CountKind, u64); 6] {
        [
            (CountKind::Accounts, self.accounts),
            (CountKind::Packets, self.packets),
            (CountKind::Holds, self.holds),
            (CountKind::PendingCredits, self.pending_credits),
            (CountKind::SuspenseItems, self.suspense_items),
            (CountKind::Orders, self.orders),
        ]
    }
}

/// The in-memory state of a shard. Invariant: it can be rebuilt from the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct State {
    /// The last journal entry.
    #[bilrost(1)]
    pub(crate) last: JournalNumber,
    /// The hash of the journal up to `last`.
    #[bilrost(2)]
    pub(crate) hash: ChainHash,
    /// The last journal entry that the servers have published to the journal topic.
    #[bilrost(3)]
    pub(crate) published: JournalNumber,
    #[bilrost(4)]
    pub(crate) counts: LedgerCounts,
    #[bilrost(5)]
    pub(crate) sums: BTreeMap<Currency, BalanceSums>,
    #[bilrost(6)]
    pub(crate) order_expiry: OrderExpiry,
}

impl Tagged for State {}

impl State {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let key = rows::state();
        match rows.get(key.as_slice())? {
            Some(value) => rows::decode_value(key.as_slice(), &value),
            None => Ok(Self::default()),
        }
    }

    /// Updates the sums for an amount that moves from `debit` to `credit`.
    pub(crate) fn update_sums(
        &mut self,
        currency: Currency,
        debit: AccountKey,
        credit: AccountKey,
        amount: Fen,
    ) {
        let sums = self.sums.entry(currency).or_default();
        let fen = i128::from(amount.0);
        sums.add(debit, fen.saturating_neg());
        sums.add(credit, fen);
    }

    /// Adds a signed amount to the sum of all holds.
    pub(crate) fn add_held(&mut self, currency: Currency, fen: i128) {
        let sums = self.sums.entry(currency).or_default();
        sums.held = sums.held.saturating_add(fen);
    }
}
