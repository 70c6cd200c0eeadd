//! Spending limits: how much an account may pay for packets and orders, per payment and per day.
//!
//! The state machine checks the limit, so the limit applies to every server and to concurrent
//! payments. The time of the log entry decides which day it is.
//!
//! A payment stops counting if it is undone. That happens if the merchant could not be credited,
//! the order could not be paid, or the packet was never created. Ordinary refunds of packets and
//! orders do not change the spent amount.

use tercet_machine::{Layout, Tagged, TimestampMs};

use crate::account::check_limit;
use crate::ids::AccountId;
use crate::money::Fen;
use crate::operation::SetSpendingLimit;
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::transaction::Transaction;

/// A day begins at midnight in China, which is UTC+8.
const UTC_OFFSET_MS: u64 = 8 * 3_600_000;
const DAY_MS: u64 = 24 * 3_600_000;

/// The day of `now`, counted from 1970.
const fn day_of(now: TimestampMs) -> u64 {
    now.0.saturating_add(UTC_OFFSET_MS) / DAY_MS
}

/// The limits of an account, and what it paid on the day of its last payment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct SpendingLimit {
    /// The maximum amount of one payment, or 0 for no limit.
    #[bilrost(1)]
    pub max_payment: Fen,
    /// The maximum sum of the payments of a day, or 0 for no limit.
    #[bilrost(2)]
    pub max_day: Fen,
    /// The day of the last payment, in days since 1970 in China's time zone.
    #[bilrost(3)]
    pub day: u64,
    /// The sum of the payments of that day.
    #[bilrost(4)]
    pub spent: Fen,
}

impl Tagged for SpendingLimit {}

impl SpendingLimit {
    /// The sum of the payments on the day of `now`.
    #[must_use]
    pub const fn spent_on(&self, now: TimestampMs) -> Fen {
        if self.day == day_of(now) { self.spent } else { Fen::ZERO }
    }

    /// The row after a payment. Refuses: `PaymentLimit`, `DayLimit`.
    fn after_payment(self, amount: Fen, now: TimestampMs) -> Result<Self, Refusal> {
        let spent = Fen(self.spent_on(now).0.saturating_add(amount.0));
        if self.max_payment > Fen::ZERO && amount > self.max_payment {
            return Err(Refusal::PaymentLimit);
        }
        if self.max_day > Fen::ZERO && spent > self.max_day {
            return Err(Refusal::DayLimit);
        }
        Ok(Self { day: day_of(now), spent, ..self })
    }
}

impl Transaction<'_> {
    /// Applies [`SetSpendingLimit`], which lists the refusals.
    pub(crate) fn set_spending_limit(&mut self, set: &SetSpendingLimit) -> OperationResult {
        let SetSpendingLimit { account, max_payment, max_day, is_initial, .. } = *set;
        check_limit(max_payment)?;
        check_limit(max_day)?;
        self.unclosed_customer(account)?;

        let current: Option<SpendingLimit> = self.get(rows::spending_limit(account));
        if is_initial && current.is_some() {
            return Ok(Effect::Updated);
        }

        // Keep `day` and `spent`, so that today's payments count towards the new limits.
        let mut limit = current.unwrap_or_default();
        limit.max_payment = max_payment.unwrap_or(limit.max_payment);
        limit.max_day = max_day.unwrap_or(limit.max_day);
        self.put(rows::spending_limit(account), limit.to_bytes());
        Ok(Effect::Updated)
    }

    /// Subtracts an undone payment from the spent amount. `limit_day` is the day of that payment.
    /// Does nothing if the row now counts the payments of another day.
    pub(crate) fn undo_spending(&mut self, payer: AccountId, amount: Fen, limit_day: u64) {
        let limit: Option<SpendingLimit> = self.get(rows::spending_limit(payer));
        if let Some(limit) = limit
            && limit.day == limit_day
        {
            let spent = Fen(limit.spent.0.saturating_sub(amount.0));
            let limit = SpendingLimit { spent, ..limit };
            self.put(rows::spending_limit(payer), limit.to_bytes());
        }
    }

    /// Checks a payment against the payer's limits, and returns the updated row for the caller to
    /// write. Returns `None` if the payer has no limits.
    ///
    /// Refuses: `PaymentLimit`, `DayLimit`.
    pub(crate) fn spending_limit_after(
        &self,
        payer: AccountId,
        amount: Fen,
    ) -> Result<Option<SpendingLimit>, Refusal> {
        let limit: Option<SpendingLimit> = self.get(rows::spending_limit(payer));
        limit.map(|limit| limit.after_payment(amount, self.context.now)).transpose()
    }
}
