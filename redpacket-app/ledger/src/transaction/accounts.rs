//! Reads and changes accounts through a cache. A slot is the position of an account in that cache.
//! A chain of linked operations must succeed or fail as a whole, so it uses a separate cache that
//! can be discarded.

use super::{Transaction, TransferSlots, decode_or_panic};
use crate::account::{Account, AccountBody, AccountKey, AccountStatus, Customer};
use crate::account_cache::{AccountCache, AccountSlot, CacheState};
use crate::ids::AccountId;
use crate::money::Currency;
use crate::refusal::Refusal;
use crate::rows;

impl Transaction<'_> {
    fn accounts(&self) -> &AccountCache {
        if self.chain.is_some() { &self.cache.chain_accounts } else { &self.cache.accounts }
    }

    pub(super) fn accounts_mut(&mut self) -> &mut AccountCache {
        if self.chain.is_some() { &mut self.cache.chain_accounts } else { &mut self.cache.accounts }
    }

    /// The number of the account's row among the rows that were loaded for the batch. Panics if the
    /// command did not declare that row.
    fn row_of(&self, key: AccountKey) -> usize {
        let row = self.rows.index_of(rows::account(key).as_slice());
        assert!(row.is_some(), "a command reads an account that it did not declare");
        row.unwrap_or_default()
    }

    /// Loads an account that is not cached. A clearing, issue or suspense account that has no row
    /// is created here.
    fn load_account(&self, key: AccountKey, row: usize) -> Option<(Account, CacheState)> {
        // A chain has its own cache, but must see what the batch changed before the chain.
        if self.chain.is_some()
            && let Some(slot) = self.cache.accounts.find(row)
        {
            return Some((*self.cache.accounts.get(slot), CacheState::Clean));
        }

        if let Some(value) = self.rows.get_at(row) {
            return decode_or_panic(rows::account(key).as_slice(), value)
                .map(|account| (account, CacheState::Clean));
        }

        let (currency, body) = match key {
            AccountKey::Customer(_) | AccountKey::Escrow(_) => return None,
            AccountKey::Clearing(_, currency) => {
                (currency, AccountBody::Clearing { sent: 0, received: 0 })
            }
            AccountKey::Issue(currency) | AccountKey::Suspense(currency) => {
                (currency, AccountBody::Internal)
            }
        };
        Some((Account::new(currency, self.context.now, body), CacheState::Unsaved))
    }

    /// The slot of an account, or `None` if the account does not exist.
    pub(crate) fn account_slot(&mut self, key: AccountKey) -> Option<AccountSlot> {
        let row = self.row_of(key);
        if let Some(slot) = self.accounts().find(row) {
            return Some(slot);
        }

        let (account, state) = self.load_account(key, row)?;
        Some(self.accounts_mut().insert(row, account, state))
    }

    pub(crate) fn account_at(&self, slot: AccountSlot) -> &Account {
        self.accounts().get(slot)
    }

    /// A copy of an account, or `None` if the account does not exist.
    pub(crate) fn account(&self, key: AccountKey) -> Option<Account> {
        let row = self.row_of(key);
        match self.accounts().find(row) {
            Some(slot) => Some(*self.account_at(slot)),
            None => self.load_account(key, row).map(|(account, _)| account),
        }
    }

    pub(crate) fn put_account(&mut self, key: AccountKey, account: Account) -> AccountSlot {
        let row = self.row_of(key);
        self.accounts_mut().insert(row, account, CacheState::Dirty)
    }

    /// Changes the fields of a customer's account, but not its balance.
    pub(crate) fn update_customer(
        &mut self,
        account: AccountId,
        change: impl FnOnce(&mut Customer),
    ) {
        let Some(slot) = self.account_slot(AccountKey::Customer(account)) else { return };
        if let Some(customer) = self.accounts_mut().get_mut(slot).and_then(Account::customer_mut) {
            change(customer);
        }
    }

    /// The slots of both accounts of a transfer, if money of `currency` may move between them.
    ///
    /// Refuses: `DebitUnknown`, `CreditUnknown`, `DebitClosed`, `CreditClosed`, `DebitFrozen`,
    /// `CurrencyMismatch`.
    pub(crate) fn transfer_slots(
        &mut self,
        debit: AccountKey,
        credit: AccountKey,
        currency: Currency,
    ) -> Result<TransferSlots, Refusal> {
        let slots = TransferSlots {
            debit: self.account_slot(debit).ok_or(Refusal::DebitUnknown)?,
            credit: self.account_slot(credit).ok_or(Refusal::CreditUnknown)?,
        };

        let debit = self.account_at(slots.debit);
        let credit = self.account_at(slots.credit);
        if status_of(debit) == AccountStatus::Closed {
            return Err(Refusal::DebitClosed);
        }
        if status_of(credit) == AccountStatus::Closed {
            return Err(Refusal::CreditClosed);
        }
        if status_of(debit) == AccountStatus::Frozen {
            return Err(Refusal::DebitFrozen);
        }
        if debit.currency != currency || credit.currency != currency {
            return Err(Refusal::CurrencyMismatch);
        }
        Ok(slots)
    }

    /// Copies of the debit and the credit account of a transfer. It makes the checks of
    /// [`Self::transfer_slots`].
    pub(crate) fn transfer_accounts(
        &mut self,
        debit: AccountKey,
        credit: AccountKey,
        currency: Currency,
    ) -> Result<(Account, Account), Refusal> {
        let slots = self.transfer_slots(debit, credit, currency)?;
        Ok((*self.account_at(slots.debit), *self.account_at(slots.credit)))
    }

    /// A copy of a customer's account that may be debited. Refuses: `DebitUnknown`, `DebitFrozen`,
    /// `DebitClosed`, `CurrencyMismatch`.
    pub(crate) fn debit_account(
        &self,
        account: AccountId,
        currency: Currency,
    ) -> Result<Account, Refusal> {
        let row = self.account(AccountKey::Customer(account)).ok_or(Refusal::DebitUnknown)?;
        match row.customer().ok_or(Refusal::DebitUnknown)?.status {
            AccountStatus::Open if row.currency == currency => Ok(row),
            AccountStatus::Open => Err(Refusal::CurrencyMismatch),
            AccountStatus::Frozen => Err(Refusal::DebitFrozen),
            AccountStatus::Closed => Err(Refusal::DebitClosed),
        }
    }
}

/// The ledger's own accounts are always open.
fn status_of(account: &Account) -> AccountStatus {
    account.customer().map_or(AccountStatus::Open, |customer| customer.status)
}
