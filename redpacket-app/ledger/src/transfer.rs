//! Transfers within a shard: top-ups, withdrawals, and transfers between two customers. Each is
//! booked immediately, as one journal entry.
//!
//! Top-ups and withdrawals use the issue account, which represents the world outside the ledger.

use crate::account::AccountKey;
use crate::idempotency::IdempotencyKey;
use crate::limits::MAX_CODE;
use crate::money::check_amount;
use crate::operation::{ExternalTransfer, Transfer};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::transaction::{Posting, Transaction};

/// Checks that a caller may use this transfer code. The highest codes are reserved for the ledger.
/// Refuses: `CodeReserved`.
pub(crate) const fn check_code(code: u16) -> Result<(), Refusal> {
    if code > MAX_CODE { Err(Refusal::CodeReserved) } else { Ok(()) }
}

impl Transaction<'_> {
    /// Applies a top-up. [`ExternalTransfer`] lists the refusals.
    pub(crate) fn fund(&mut self, fund: &ExternalTransfer) -> OperationResult {
        let ExternalTransfer { id, account, money, memo } = *fund;
        let issue = AccountKey::Issue(money.currency);
        let credit = AccountKey::Customer(account);
        let posting = Posting::new(IdempotencyKey::Client(id), issue, credit, money);
        self.book_transfer(&Posting { memo, ..posting })
    }

    /// Applies a withdrawal. [`ExternalTransfer`] lists the refusals.
    pub(crate) fn withdraw(&mut self, withdraw: &ExternalTransfer) -> OperationResult {
        let ExternalTransfer { id, account, money, memo } = *withdraw;
        let debit = AccountKey::Customer(account);
        let issue = AccountKey::Issue(money.currency);
        let posting = Posting::new(IdempotencyKey::Client(id), debit, issue, money);
        self.book_transfer(&Posting { memo, ..posting })
    }

    /// Applies [`Transfer`], which lists the refusals.
    pub(crate) fn transfer(&mut self, transfer: &Transfer) -> OperationResult {
        let Transfer { id, debit, credit, money, code, memo } = *transfer;
        let debit = AccountKey::Customer(debit);
        let credit = AccountKey::Customer(credit);
        let posting = Posting::new(IdempotencyKey::Client(id), debit, credit, money);
        self.book_transfer(&Posting { code, memo, ..posting })
    }

    fn book_transfer(&mut self, posting: &Posting) -> OperationResult {
        let money = posting.money;
        check_amount(money.amount)?;
        if posting.debit == posting.credit {
            return Err(Refusal::SameAccount);
        }

        let slots = self.transfer_slots(posting.debit, posting.credit, money.currency)?;
        self.account_at(slots.debit).check_available(money.amount)?;
        self.account_at(slots.credit).check_max_balance(money.amount)?;
        check_code(posting.code)?;

        self.book_between(posting, slots).map(Effect::Booked)
    }
}
