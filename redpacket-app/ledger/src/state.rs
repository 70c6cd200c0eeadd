//! What a shard keeps in memory: the end of its journal, the sums of its balances, and counts of
//! its records. This state is saved in one row after each batch of commands. Accounts and all other
//! records are only in rows.

use std::collections::BTreeMap;

use tercet_machine::{LoadError, RowSource, Tagged};

use crate::account::AccountKey;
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
    #[bilrost(encoding(tercet_machine::Wide))]
    pub issue: i128,
    /// The sum of all customers' accounts.
    #[bilrost(encoding(tercet_machine::Wide))]
    pub customers: i128,
    /// The sum of all holds. This money is also included in `customers`.
    #[bilrost(encoding(tercet_machine::Wide))]
    pub held: i128,
    /// The sum of all escrows.
    #[bilrost(encoding(tercet_machine::Wide))]
    pub escrow: i128,
    /// The sum of all clearing accounts: what this shard owes to others, less what they owe to it.
    #[bilrost(encoding(tercet_machine::Wide))]
    pub clearing: i128,
    /// The balance of the suspense account, which holds money that could not be credited.
    #[bilrost(encoding(tercet_machine::Wide))]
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
    pub accounts: u64,
    /// Packets with money in their escrow.
    pub packets: u64,
    /// Holds that have not ended.
    pub holds: u64,
    /// Credits on their way to an account.
    pub pending_credits: u64,
    /// Items in the suspense accounts. An operator must resolve each of them.
    pub suspense_items: u64,
    /// Orders, including closed ones.
    pub orders: u64,
}

impl LedgerCounts {
    /// Each count with the name that an audit reports for it.
    pub(crate) const fn with_names(&self) -> [(&'static str, u64); 6] {
        [
            ("accounts", self.accounts),
            ("packets", self.packets),
            ("holds", self.holds),
            ("pending credits", self.pending_credits),
            ("suspense items", self.suspense_items),
            ("orders", self.orders),
        ]
    }
}

/// The in-memory state of a shard. Invariant: it can be rebuilt from the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct State {
    /// The last journal entry.
    pub(crate) last: JournalNumber,
    /// The hash of the journal up to `last`.
    pub(crate) hash: ChainHash,
    /// The last journal entry that the servers have published to the journal topic.
    pub(crate) published: JournalNumber,
    pub(crate) counts: LedgerCounts,
    pub(crate) sums: BTreeMap<Currency, BalanceSums>,
    pub(crate) order_expiry: OrderExpiry,
}

impl Tagged for State {}

impl State {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let key = rows::state();
        let row = rows.get(key.as_slice())?;
        row.map_or(Ok(Self::default()), |value| rows::decode_value(key.as_slice(), &value))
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
