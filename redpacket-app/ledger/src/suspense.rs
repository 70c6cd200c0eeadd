//! Credits incoming payments to customers' accounts, or to the suspense account if that fails.
//!
//! An account may be closed, unknown, or at its maximum balance. Its credit must neither be lost
//! nor block the credits after it, so the money moves to the suspense account, which is the
//! ledger's own account for such money. It stays there as a [`SuspenseItem`] until the server or
//! an operator retries the credit.

use tercet_machine::{Count as _, Layout, ShardId, Tagged, TimestampMs};

use crate::account::{Account, AccountKey, Customer};
use crate::cross_shard::{OutgoingPayment, PaymentId, check_shard};
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, OrderId, PendingCreditKey};
use crate::money::Money;
use crate::operation::RetrySuspenseItem;
use crate::order::{PAYMENT_CODE, REFUND_CODE};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::transaction::{Posting, Transaction};

/// Money in the suspense account. The key of the row is the journal entry that put it there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SuspenseItem {
    /// The shard that sent the payment.
    #[bilrost(1)]
    pub source: ShardId,
    /// The payment.
    #[bilrost(2)]
    pub payment_id: PaymentId,
    /// The account that should have been credited.
    #[bilrost(3)]
    pub account: AccountId,
    /// The amount.
    #[bilrost(4)]
    pub money: Money,
    /// Why the account was not credited.
    #[bilrost(5)]
    pub reason: Refusal,
    /// When the money was put into the suspense account.
    #[bilrost(6)]
    pub since: TimestampMs,
}

impl Tagged for SuspenseItem {}

/// Why an account cannot take a [`SuspenseItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The credit would exceed the account's maximum balance. It can be booked once the owner has
    /// spent enough.
    AccountFull,
    /// The amount alone is above the maximum balance.
    AmountTooLarge,
    /// The account is closed, or the money was suspended for another reason than the maximum
    /// balance.
    AccountUnusable,
}

impl SuspenseItem {
    /// Why the money cannot be credited to `account`, the current row of its payee, or `None` if it
    /// can.
    pub(crate) fn obstacle(&self, account: Option<&Account>) -> Option<Obstacle> {
        let customer = account.and_then(Account::customer).filter(|customer| customer.is_open());
        let (Some(account), Some(customer)) = (account, customer) else {
            return Some(Obstacle::AccountUnusable);
        };

        if self.reason != Refusal::MaxBalanceExceeded {
            Some(Obstacle::AccountUnusable)
        } else if account.check_max_balance(self.money.amount).is_ok() {
            None
        } else if self.money.amount > customer.max_balance {
            Some(Obstacle::AmountTooLarge)
        } else {
            Some(Obstacle::AccountFull)
        }
    }
}

/// A payment that is about to be credited to a customer's account in this shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IncomingCredit {
    /// The posting that credits `account`.
    pub(crate) posting: Posting,
    pub(crate) source: ShardId,
    pub(crate) payment_id: PaymentId,
    pub(crate) account: AccountId,
}

impl IncomingCredit {
    /// The order that this credit pays, if there is one.
    pub(crate) const fn paid_order(&self) -> Option<OrderId> {
        match (self.payment_id, self.posting.code) {
            (PaymentId::Transfer(_), PAYMENT_CODE) => Some(OrderId(self.posting.memo)),
            _ => None,
        }
    }

    pub(crate) const fn is_order_refund(&self) -> bool {
        matches!((self.payment_id, self.posting.code), (PaymentId::Transfer(_), REFUND_CODE))
    }
}

impl Transaction<'_> {
    /// Moves money from `debit` to the payee, or to the suspense account if the payee cannot be
    /// credited. Removes the matching pending credit.
    ///
    /// Refuses: `InsufficientEscrow`, `BalanceLimit` (of the ledger's own accounts).
    pub(crate) fn credit_or_suspend(
        &mut self,
        credit: &IncomingCredit,
        debit: Account,
    ) -> OperationResult {
        let IncomingCredit { posting, source, payment_id, account } = *credit;
        let effect = match self.check_credit(credit) {
            Ok(row) => Effect::Booked(self.book(&posting, debit, row)?),
            Err(reason) => {
                let number = self.book_to_suspense(&posting, debit)?;
                let money = posting.money;
                let since = self.context.now;
                let item = SuspenseItem { source, payment_id, account, money, reason, since };
                self.put(rows::suspense_item(number), item.to_bytes());
                self.put(rows::suspended_credit(account, number), money.amount.to_bytes());
                self.state.counts.suspense_items.increase(1);
                Effect::InSuspense(number)
            }
        };

        if let PaymentId::Share(share) = payment_id {
            self.remove_pending_credit(&PendingCreditKey { account, source, share });
        }
        Ok(effect)
    }

    /// Books `posting` into the suspense account instead of its credit account.
    pub(crate) fn book_to_suspense(
        &mut self,
        posting: &Posting,
        debit: Account,
    ) -> Result<JournalNumber, Refusal> {
        let suspense = AccountKey::Suspense(posting.money.currency);
        let credit = self.account(suspense).ok_or(Refusal::CreditUnknown)?;
        self.book(&Posting { credit: suspense, ..*posting }, debit, credit)
    }

    /// Checks that the payee can be credited, and returns a copy of the payee's account.
    ///
    /// Refuses: `CreditUnknown`, `CreditClosed`, `CurrencyMismatch`, `MaxBalanceExceeded`,
    /// `BalanceLimit`.
    pub(crate) fn check_credit(&self, credit: &IncomingCredit) -> Result<Account, Refusal> {
        let money = credit.posting.money;
        let row = self.account(AccountKey::Customer(credit.account));
        let row = row.ok_or(Refusal::CreditUnknown)?;
        if !row.customer().is_some_and(Customer::is_open) {
            return Err(Refusal::CreditClosed);
        }
        if row.currency != money.currency {
            return Err(Refusal::CurrencyMismatch);
        }

        // The account's own limit does not apply to a reversal or to the refund of an order.
        let is_returned =
            matches!(credit.payment_id, PaymentId::Reversal(_)) || credit.is_order_refund();
        if !is_returned {
            row.check_max_balance(money.amount)?;
        }
        row.balance_after_credit(money.amount)?;
        Ok(row)
    }

    /// Applies [`RetrySuspenseItem`], which lists the refusals.
    pub(crate) fn retry_suspense_item(&mut self, retry: &RetrySuspenseItem) -> OperationResult {
        let RetrySuspenseItem { id, item: number, account, to_shard, currency } = *retry;
        check_shard(to_shard)?;
        let item: SuspenseItem =
            self.get(rows::suspense_item(number)).ok_or(Refusal::SuspenseItemUnknown)?;

        let is_local = to_shard == self.context.shard;
        let suspense = AccountKey::Suspense(currency);
        let target = if is_local {
            AccountKey::Customer(account)
        } else {
            AccountKey::Clearing(to_shard, currency)
        };
        let money = item.money;
        let (debit, credit) = self.transfer_accounts(suspense, target, money.currency)?;
        credit.check_max_balance(money.amount)?;

        let posting = Posting::new(IdempotencyKey::Client(id), suspense, target, money);
        let posting = Posting { memo: u128::from(number.0), ..posting };
        let effect = if is_local {
            Effect::Booked(self.book(&posting, debit, credit)?)
        } else {
            let payment = OutgoingPayment {
                posting,
                to_shard,
                payment_id: PaymentId::Transfer(id),
                from: item.account,
                account,
                limit_day: 0,
            };
            Effect::Sent(self.send_payment(&payment, debit)?)
        };

        self.delete(rows::suspense_item(number));
        self.delete(rows::suspended_credit(item.account, number));
        if account != item.account {
            self.put(rows::redirection(number), account.to_bytes());
        }
        self.state.counts.suspense_items.decrease(1);
        Ok(effect)
    }
}
