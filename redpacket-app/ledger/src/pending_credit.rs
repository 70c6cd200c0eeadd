//! Pending credits: an index of the credits that are on their way to an account. The app shows the
//! user's share of a red packet as soon as it is claimed, before the ledger has booked it. If the
//! user spends that money in the meantime, the server finds the credit here and books it first.
//!
//! The index moves no money. An entry is removed when its credit is booked, even if the account
//! cannot take the money and it goes to the suspense account instead.

use tercet_machine::{Count as _, Layout, Tagged, TimestampMs};

use crate::idempotency::IdempotencyKey;
use crate::ids::PendingCreditKey;
use crate::limits::MAX_PENDING_CREDITS_PER_ACCOUNT;
use crate::money::{Money, check_amount};
use crate::operation::AddPendingCredit;
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::transaction::Transaction;

/// A credit on its way to an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PendingCredit {
    /// The amount.
    #[bilrost(1)]
    pub money: Money,
    /// Machine time at which it was added to the index.
    #[bilrost(2)]
    pub since: TimestampMs,
}

impl Tagged for PendingCredit {}

impl Transaction<'_> {
    /// Adds a credit to the index. If the credit was booked already, nothing is added, and the
    /// effect of that booking is returned.
    pub(crate) fn add_pending_credit(&mut self, add: &AddPendingCredit) -> OperationResult {
        let AddPendingCredit { key, money } = *add;
        let booking_key = if key.source == self.context.shard {
            IdempotencyKey::Credit(key.share)
        } else {
            IdempotencyKey::IncomingShare(key.source, key.share)
        };
        let slot = self.result_slot(booking_key);
        if let Some(booked) = self.stored_result(&slot) {
            return Ok(booked.effect);
        }

        if let Some(existing) = self.get::<PendingCredit>(rows::pending_credit(&key)) {
            return if existing.money == money {
                Ok(Effect::PendingCreditAdded)
            } else {
                Err(Refusal::IdReused)
            };
        }

        check_amount(money.amount)?;
        let account = self.unclosed_customer(key.account)?;
        if account.currency != money.currency {
            return Err(Refusal::CurrencyMismatch);
        }
        let pending_count = account.customer().map_or(0, |customer| customer.pending_credits);
        if pending_count >= MAX_PENDING_CREDITS_PER_ACCOUNT {
            return Err(Refusal::TooManyPendingCredits);
        }

        self.update_customer(key.account, |customer| {
            customer.pending_credits.increase(1);
        });
        self.state.counts.pending_credits.increase(1);
        let credit = PendingCredit { money, since: self.context.now };
        self.put(rows::pending_credit(&key), credit.to_bytes());
        Ok(Effect::PendingCreditAdded)
    }

    /// Removes a credit from the index, if it is there.
    pub(crate) fn remove_pending_credit(&mut self, key: &PendingCreditKey) -> Effect {
        if self.get::<PendingCredit>(rows::pending_credit(key)).is_some() {
            self.delete(rows::pending_credit(key));
            self.update_customer(key.account, |customer| {
                customer.pending_credits.decrease(1);
            });
            self.state.counts.pending_credits.decrease(1);
        }
        Effect::PendingCreditRemoved
    }
}
