//! Holds: money that is reserved for another account until the hold is posted (paid), is voided
//! (cancelled) or expires.
//!
//! A hold is in the shard of its debit account. If the credit account is in the same shard, the
//! held amount already counts towards the maximum balance of that account, so `PostHold` needs no
//! such check. If the credit account is in another shard, `PostHold` sends a payment between
//! shards.
//!
//! A hold cannot be posted once machine time has reached its deadline. Its money stays reserved
//! until a `Tick` command from the leader deletes the hold. So a late tick keeps money reserved for
//! longer, but it never allows the money to be spent twice.

use tercet_machine::{Count as _, Layout, ShardId, Tagged, TimestampMs};

use crate::account::{Account, AccountKey};
use crate::command::DueHold;
use crate::cross_shard::{OutgoingPayment, PaymentId, check_shard};
use crate::idempotency::{IdempotencyKey, StoredResult};
use crate::ids::{AccountId, TransferId};
use crate::limits::MAX_HOLD_MS;
use crate::money::{Fen, Money, check_amount};
use crate::operation::{Hold, PostHold, VoidHold};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::transaction::{Posting, Transaction};
use crate::transfer::check_code;

/// A hold that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ActiveHold {
    /// The account that will pay.
    #[bilrost(1)]
    pub debit: AccountId,
    /// The account that will be paid.
    #[bilrost(2)]
    pub credit: AccountId,
    /// The shard of the credit account, or `None` if that account is in this shard.
    #[bilrost(3)]
    pub to_shard: Option<ShardId>,
    /// The reserved amount.
    #[bilrost(4)]
    pub money: Money,
    /// Machine time at which the hold expires.
    #[bilrost(5)]
    pub deadline: TimestampMs,
    /// The caller's code for the kind of transfer.
    #[bilrost(6)]
    pub code: u16,
    /// The caller's reference.
    #[bilrost(tag(7), encoding(tercet_machine::Wide))]
    pub memo: u128,
}

impl Tagged for ActiveHold {}

impl ActiveHold {
    /// The account of this shard that is credited when the hold is posted: the payee, or the
    /// clearing account for the payee's shard.
    #[must_use]
    pub const fn credit_key(&self) -> AccountKey {
        match self.to_shard {
            Some(shard) => AccountKey::Clearing(shard, self.money.currency),
            None => AccountKey::Customer(self.credit),
        }
    }
}

/// The value of a row in the index of holds by deadline. A `Tick` command must name the accounts of
/// each expired hold, and the leader copies them from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct HoldAccounts {
    #[bilrost(1)]
    pub(crate) debit: AccountId,
    #[bilrost(2)]
    pub(crate) credit: AccountKey,
}

impl Tagged for HoldAccounts {}

impl Transaction<'_> {
    /// Applies [`Hold`], which lists the refusals.
    pub(crate) fn hold(&mut self, hold: &Hold) -> OperationResult {
        let Hold { id, debit, credit, to_shard, money, hold_ms, code, memo } = *hold;
        check_amount(money.amount)?;
        if hold_ms == 0 || hold_ms > MAX_HOLD_MS {
            return Err(Refusal::DurationInvalid);
        }
        check_shard(to_shard)?;
        if debit == credit {
            return Err(Refusal::SameAccount);
        }

        let deadline = self.context.now.plus(hold_ms);
        let to_shard = if to_shard == self.context.shard { None } else { Some(to_shard) };
        let active = ActiveHold { debit, credit, to_shard, money, deadline, code, memo };
        let credit_key = active.credit_key();
        let slots = self.transfer_slots(AccountKey::Customer(debit), credit_key, money.currency)?;
        self.account_at(slots.debit).check_available(money.amount)?;
        self.account_at(slots.credit).check_max_balance(money.amount)?;
        check_code(code)?;

        self.update_customer(debit, |customer| {
            customer.held = customer.held.plus(money.amount);
            customer.holds.increase(1);
        });
        if to_shard.is_none() {
            self.update_customer(credit, |customer| {
                // Unlike `held`, this sum over many payers is not bounded by one balance.
                customer.incoming = Fen(customer.incoming.0.saturating_add(money.amount.0));
                customer.holds.increase(1);
            });
        }
        self.state.add_held(money.currency, i128::from(money.amount.0));
        self.state.counts.holds.increase(1);

        self.put(rows::hold(id), active.to_bytes());
        let accounts = HoldAccounts { debit, credit: credit_key };
        self.put(rows::deadline(deadline, id), accounts.to_bytes());
        Ok(Effect::Held)
    }

    /// Applies [`PostHold`], which lists the refusals.
    pub(crate) fn post_hold(&mut self, post: &PostHold) -> OperationResult {
        if let Some(amount) = post.amount {
            check_amount(amount)?;
        }
        let active = self.active_hold(post.hold, post.debit, post.credit)?;
        let amount = post.amount.unwrap_or(active.money.amount);
        if amount > active.money.amount {
            return Err(Refusal::AmountExceedsHold);
        }

        let debit = AccountKey::Customer(active.debit);
        let credit = active.credit_key();
        // Accounts with holds cannot be closed. Freezing the payer does not block existing holds.
        let mut payer = self.account(debit).ok_or(Refusal::DebitUnknown)?;
        let mut payee = self.account(credit).ok_or(Refusal::CreditUnknown)?;
        free_reserved_money(&active, &mut payer, &mut payee);

        let money = Money { amount, ..active.money };
        let posting = Posting::new(IdempotencyKey::Client(post.id), debit, credit, money);
        let posting = Posting { code: active.code, memo: post.hold.0, ..posting };
        let (number, effect) = if let Some(to_shard) = active.to_shard {
            let payment = OutgoingPayment {
                posting,
                to_shard,
                payment_id: PaymentId::Transfer(post.id),
                from: active.debit,
                account: active.credit,
                limit_day: 0,
            };
            let number = self.send_payment(&payment, payer)?;
            (number, Effect::Sent(number))
        } else {
            let number = self.book(&posting, payer, payee)?;
            (number, Effect::Booked(number))
        };

        self.delete_hold(post.hold, &active);
        let slot = self.result_slot(IdempotencyKey::Client(post.hold));
        if let Some(stored) = self.stored_result(&slot) {
            let posted = StoredResult { effect: Effect::Posted(number), ..stored };
            self.store_result(&slot, posted);
        }
        Ok(effect)
    }

    /// Applies [`VoidHold`], which lists the refusals.
    pub(crate) fn void_hold(&mut self, void: &VoidHold) -> OperationResult {
        let active = self.active_hold(void.hold, void.debit, void.credit)?;
        self.end_hold(void.hold, &active);
        Ok(Effect::Voided)
    }

    /// Ends expired holds and returns their number. It skips holds that have ended, have not
    /// expired, or have accounts that differ from those in `due`.
    pub(crate) fn tick(&mut self, due: &[DueHold]) -> u32 {
        let mut ended_count: u32 = 0;
        for DueHold { hold, debit, credit } in due {
            let Some(active) = self.get::<ActiveHold>(rows::hold(*hold)) else { continue };
            let has_same_accounts = active.debit == *debit && active.credit_key() == *credit;
            if has_same_accounts && active.deadline <= self.context.now {
                self.end_hold(*hold, &active);
                ended_count.increase(1);
            }
        }
        ended_count
    }

    /// The hold, if it has not ended and is between these accounts.
    ///
    /// Refuses: `HoldUnknown`, `HoldEnded`, `HoldDiffers`.
    fn active_hold(
        &mut self,
        hold: TransferId,
        debit: AccountId,
        credit: AccountKey,
    ) -> Result<ActiveHold, Refusal> {
        let slot = self.result_slot(IdempotencyKey::Client(hold));
        let stored_effect = self.stored_result(&slot).map(|stored| stored.effect);
        if !matches!(stored_effect, Some(Effect::Held | Effect::Posted(_))) {
            return Err(Refusal::HoldUnknown);
        }

        // A hold that is past its deadline has ended, even if no tick has deleted it yet.
        let active: ActiveHold = self.get(rows::hold(hold)).ok_or(Refusal::HoldEnded)?;
        if self.context.now >= active.deadline {
            return Err(Refusal::HoldEnded);
        }
        if active.debit != debit || active.credit_key() != credit {
            return Err(Refusal::HoldDiffers);
        }
        Ok(active)
    }

    /// Ends a hold without a payment, so that its money is available again.
    fn end_hold(&mut self, hold: TransferId, active: &ActiveHold) {
        let debit = AccountKey::Customer(active.debit);
        let credit = active.credit_key();
        if let (Some(mut payer), Some(mut payee)) = (self.account(debit), self.account(credit)) {
            free_reserved_money(active, &mut payer, &mut payee);
            self.put_account(debit, payer);
            if active.to_shard.is_none() {
                self.put_account(credit, payee);
            }
        }

        self.delete_hold(hold, active);
    }

    fn delete_hold(&mut self, hold: TransferId, active: &ActiveHold) {
        self.delete(rows::hold(hold));
        self.delete(rows::deadline(active.deadline, hold));
        let money = active.money;
        self.state.add_held(money.currency, i128::from(money.amount.0).saturating_neg());
        self.state.counts.holds.decrease(1);
    }
}

/// Subtracts a hold from the payer's `held`, the payee's `incoming`, and both counts of holds. A
/// payee that is a clearing account is not changed.
fn free_reserved_money(active: &ActiveHold, payer: &mut Account, payee: &mut Account) {
    if let Some(customer) = payer.customer_mut() {
        customer.held = customer.held.minus(active.money.amount);
        debug_assert!(customer.held >= Fen::ZERO, "more money is freed than was reserved");
        customer.holds.decrease(1);
    }
    if let Some(customer) = payee.customer_mut() {
        customer.incoming = Fen(customer.incoming.0.saturating_sub(active.money.amount.0));
        customer.holds.decrease(1);
    }
}
