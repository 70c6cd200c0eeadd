//! Orders that merchants place and users pay, and their refunds.
//!
//! ```text
//!  place ─> open ──pay──> paid ──refund, refund ...──> paid, refunded in full
//!             └──close, or expiry──> closed
//!
//!  payer in this shard     payer ─> merchant, and the order is marked as paid, in one entry
//!  payer in another shard  the merchant is paid and the order marked when the payment arrives;
//!                          the money is returned if the order is already closed or paid
//!  refund                  merchant ─> payer, or to another shard, or to the suspense account
//! ```
//!
//! An order is stored in the shard of its merchant, because the payer is not yet known when the
//! order is placed.
//!
//! Invariant: an order is paid at most once, never after it was closed, and its refunds never
//! exceed the payment.

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, ShardId, Tagged, TimestampMs};

use crate::account::{Account, AccountKey, CustomerKind};
use crate::cross_shard::{LedgerRecord, OutgoingPayment, PaymentId, check_shard};
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, OrderId};
use crate::limits::{MAX_CODE, MAX_ORDER_LIFETIME_MS};
use crate::money::{Fen, Money, add_to_balance, check_amount};
use crate::operation::{CloseOrder, PayOrder, PlaceOrder, RefundOrder, SetMerchant};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::suspense::IncomingCredit;
use crate::transaction::{Posting, Transaction};

/// The transfer code of an order's payment. The memo of such an entry is the order id.
pub const PAYMENT_CODE: u16 = 0xff01;
/// The transfer code of an order's refund. The memo of such an entry is the order id.
pub const REFUND_CODE: u16 = 0xff02;

const _: () = assert!(MAX_CODE < PAYMENT_CODE && MAX_CODE < REFUND_CODE);

/// The row of a merchant. The ledger only stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Merchant {
    /// The name that payers see.
    #[bilrost(1)]
    pub name: String,
    /// Where the payer's page leads after an order, or empty.
    #[bilrost(2)]
    pub return_url: String,
    /// Where its webhooks go, or empty.
    #[bilrost(3)]
    pub webhook_url: String,
    /// How many times its keys were renewed. The server derives the keys from this number.
    #[bilrost(4)]
    pub key_generation: u32,
}

impl Tagged for Merchant {}

/// The payment of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OrderPayment {
    /// The account that paid.
    #[bilrost(1)]
    pub payer: AccountId,
    /// The payer's shard.
    #[bilrost(2)]
    pub from: ShardId,
    /// The journal entry that credited the merchant.
    #[bilrost(3)]
    pub entry: JournalNumber,
    /// Machine time of that entry.
    #[bilrost(4)]
    pub at: TimestampMs,
    /// The sum of all refunds.
    #[bilrost(5)]
    pub refunded: Fen,
}

/// The stored state of an order. [`Order::state_at`] also considers its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum OrderState {
    /// It can be paid.
    #[bilrost(tag(1), message)]
    Open,
    /// It was closed at this machine time, without a payment.
    #[bilrost(2)]
    Closed(TimestampMs),
    /// It is paid.
    #[bilrost(3)]
    Paid(OrderPayment),
}

tercet_machine::tagged_enum!(OrderState::Open);

/// The row of an order.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Order {
    /// The account to pay.
    #[bilrost(1)]
    pub merchant: AccountId,
    /// The amount.
    #[bilrost(2)]
    pub money: Money,
    /// Machine time at which it was placed.
    #[bilrost(3)]
    pub placed: TimestampMs,
    /// Machine time at which it expires.
    #[bilrost(4)]
    pub deadline: TimestampMs,
    /// The merchant's order number.
    #[bilrost(5)]
    pub number: Bytes,
    /// What is sold.
    #[bilrost(6)]
    pub subject: Bytes,
    /// The state.
    #[bilrost(7)]
    pub state: OrderState,
}

impl Tagged for Order {}

impl Order {
    /// The state at `now`. An open order is closed from its deadline on.
    #[must_use]
    pub fn state_at(&self, now: TimestampMs) -> OrderState {
        match self.state {
            OrderState::Open if self.deadline <= now => OrderState::Closed(self.deadline),
            state => state,
        }
    }

    /// Checks that `money` can be paid to `merchant` for this order.
    ///
    /// Refuses: `MerchantDiffers`, `OrderDiffers`, `OrderPaid`, `OrderClosed`.
    fn check_payable(
        &self,
        merchant: AccountId,
        money: Money,
        now: TimestampMs,
    ) -> Result<(), Refusal> {
        if self.merchant != merchant {
            return Err(Refusal::MerchantDiffers);
        }
        if self.money != money {
            return Err(Refusal::OrderDiffers);
        }
        match self.state_at(now) {
            OrderState::Open => Ok(()),
            OrderState::Paid(_) => Err(Refusal::OrderPaid),
            OrderState::Closed(_) => Err(Refusal::OrderClosed),
        }
    }

    /// The payment of this order, if `refund` matches it. Refuses: `MerchantDiffers`,
    /// `OrderUnpaid`, `OrderDiffers`.
    fn refundable_payment(&self, refund: &RefundOrder) -> Result<OrderPayment, Refusal> {
        if self.merchant != refund.merchant {
            return Err(Refusal::MerchantDiffers);
        }
        let OrderState::Paid(payment) = self.state else { return Err(Refusal::OrderUnpaid) };
        if payment.payer != refund.payer
            || payment.from != refund.to_shard
            || self.money.currency != refund.money.currency
        {
            return Err(Refusal::OrderDiffers);
        }
        Ok(payment)
    }
}

/// Refuses: `NotMerchant`.
fn check_merchant(account: &Account) -> Result<(), Refusal> {
    match account.customer() {
        Some(customer) if customer.kind == CustomerKind::Merchant => Ok(()),
        _ => Err(Refusal::NotMerchant),
    }
}

impl Transaction<'_> {
    /// Applies [`SetMerchant`], which lists the refusals.
    pub(crate) fn set_merchant(&mut self, set: &SetMerchant) -> OperationResult {
        check_merchant(&self.unclosed_customer(set.merchant)?)?;

        let stored: Merchant = self.get(rows::merchant(set.merchant)).unwrap_or_default();
        let mut row = Merchant {
            name: set.name.clone().unwrap_or(stored.name),
            return_url: set.return_url.clone().unwrap_or(stored.return_url),
            webhook_url: set.webhook_url.clone().unwrap_or(stored.webhook_url),
            key_generation: stored.key_generation,
        };
        if set.renew_keys {
            row.key_generation = row.key_generation.saturating_add(1);
        }

        self.put(rows::merchant(set.merchant), row.to_bytes());
        Ok(Effect::Updated)
    }

    /// Applies [`PlaceOrder`], which lists the refusals.
    pub(crate) fn place_order(&mut self, place: &PlaceOrder) -> OperationResult {
        let PlaceOrder { order, merchant, money, lifetime_ms, ref number, ref subject } = *place;
        if let Some(existing) = self.get::<Order>(rows::order(order)) {
            let is_same = existing.merchant == merchant
                && existing.money == money
                && existing.number == *number
                && existing.subject == *subject
                && existing.deadline == existing.placed.plus(lifetime_ms);
            return if is_same { Ok(Effect::Opened) } else { Err(Refusal::IdReused) };
        }

        check_amount(money.amount)?;
        if lifetime_ms == 0 || lifetime_ms > MAX_ORDER_LIFETIME_MS {
            return Err(Refusal::DurationInvalid);
        }
        let account = self.unclosed_customer(merchant)?;
        if account.currency != money.currency {
            return Err(Refusal::CurrencyMismatch);
        }
        check_merchant(&account)?;

        let placed = self.context.now;
        let row = Order {
            merchant,
            money,
            placed,
            deadline: placed.plus(lifetime_ms),
            number: number.clone(),
            subject: subject.clone(),
            state: OrderState::Open,
        };
        self.put(rows::order(order), row.to_bytes());
        self.put(rows::merchant_order(merchant, placed, order), Bytes::new());
        self.schedule_expiry(order, row.deadline);
        self.state.counts.orders.increase(1);
        Ok(Effect::Opened)
    }

    /// Applies [`PayOrder`], which lists the refusals.
    pub(crate) fn pay_order(&mut self, pay: &PayOrder) -> OperationResult {
        let PayOrder { id, order, payer, merchant, to_shard, money } = *pay;
        check_amount(money.amount)?;
        check_shard(to_shard)?;
        if payer == merchant {
            return Err(Refusal::SameAccount);
        }

        let is_local = to_shard == self.context.shard;
        let from = AccountKey::Customer(payer);
        let to = if is_local {
            AccountKey::Customer(merchant)
        } else {
            AccountKey::Clearing(to_shard, money.currency)
        };
        let (debit, credit) = self.transfer_accounts(from, to, money.currency)?;
        debit.check_available(money.amount)?;
        credit.check_max_balance(money.amount)?;
        let updated_limit = self.spending_limit_after(payer, money.amount)?;

        let posting = Posting::new(IdempotencyKey::Client(id), from, to, money);
        let posting = Posting { code: PAYMENT_CODE, memo: order.0, ..posting };
        let effect = if is_local {
            self.check_payable(order, merchant, money)?;
            let number = self.book(&posting, debit, credit)?;
            self.mark_order_paid(order, payer, to_shard, number);
            Effect::Booked(number)
        } else {
            // The merchant's shard checks the order when the payment arrives.
            let payment = OutgoingPayment {
                posting,
                to_shard,
                payment_id: PaymentId::Transfer(id),
                from: payer,
                account: merchant,
                limit_day: updated_limit.map_or(0, |limit| limit.day),
            };
            Effect::Sent(self.send_payment(&payment, debit)?)
        };

        if let Some(limit) = updated_limit {
            self.put(rows::spending_limit(payer), limit.to_bytes());
        }
        Ok(effect)
    }

    /// If a payment from another shard is for an order, checks that this order can be paid.
    ///
    /// Refuses: `OrderUnknown`, `MerchantDiffers`, `OrderDiffers`, `OrderPaid`, `OrderClosed`.
    pub(crate) fn check_order_of(&self, credit: &IncomingCredit) -> Result<(), Refusal> {
        match credit.paid_order() {
            Some(order) => self.check_payable(order, credit.account, credit.posting.money),
            None => Ok(()),
        }
    }

    fn check_payable(
        &self,
        order: OrderId,
        merchant: AccountId,
        money: Money,
    ) -> Result<(), Refusal> {
        let row: Order = self.get(rows::order(order)).ok_or(Refusal::OrderUnknown)?;
        row.check_payable(merchant, money, self.context.now)
    }

    /// Marks an order as paid by the journal entry that was just booked.
    pub(crate) fn mark_order_paid(
        &mut self,
        order: OrderId,
        payer: AccountId,
        from: ShardId,
        entry: JournalNumber,
    ) {
        let Some(row) = self.get::<Order>(rows::order(order)) else { return };
        let shard = self.context.shard;
        let at = self.context.now;
        let Order { merchant, money, .. } = row;
        let number = row.number.clone();

        let state = OrderState::Paid(OrderPayment { payer, from, entry, at, refunded: Fen::ZERO });
        self.put(rows::order(order), Order { state, ..row }.to_bytes());

        let event = LedgerRecord::OrderPaid { shard, order, merchant, payer, money, at, number };
        self.send_order_event(&event);
    }

    /// Applies [`CloseOrder`], which lists the refusals.
    pub(crate) fn close_order(&mut self, close: &CloseOrder) -> OperationResult {
        let row: Order = self.get(rows::order(close.order)).ok_or(Refusal::OrderUnknown)?;
        if row.merchant != close.merchant {
            return Err(Refusal::MerchantDiffers);
        }

        match row.state_at(self.context.now) {
            OrderState::Paid(_) => return Err(Refusal::OrderPaid),
            OrderState::Closed(_) => {}
            OrderState::Open => {
                let state = OrderState::Closed(self.context.now);
                self.put(rows::order(close.order), Order { state, ..row }.to_bytes());
            }
        }
        Ok(Effect::Closed)
    }

    /// Applies [`RefundOrder`], which lists the refusals.
    pub(crate) fn refund_order(&mut self, refund: &RefundOrder) -> OperationResult {
        let RefundOrder { id, order, merchant, payer, to_shard, money, number: ref refund_number } =
            *refund;
        check_amount(money.amount)?;
        check_shard(to_shard)?;
        let debit = self.debit_account(merchant, money.currency)?;

        let row: Order = self.get(rows::order(order)).ok_or(Refusal::OrderUnknown)?;
        let payment = row.refundable_payment(refund)?;
        let refunded = match add_to_balance(payment.refunded, money.amount) {
            Some(sum) if sum <= row.money.amount => sum,
            _ => return Err(Refusal::RefundTooLarge),
        };
        debit.check_available(money.amount)?;

        let is_local = to_shard == self.context.shard;
        let to = if is_local {
            AccountKey::Customer(payer)
        } else {
            AccountKey::Clearing(to_shard, money.currency)
        };
        let key = IdempotencyKey::Client(id);
        let posting = Posting::new(key, AccountKey::Customer(merchant), to, money);
        let posting = Posting { code: REFUND_CODE, memo: order.0, ..posting };
        let payment_id = PaymentId::Transfer(id);
        let effect = if is_local {
            let credit = IncomingCredit { posting, source: to_shard, payment_id, account: payer };
            self.credit_or_suspend(&credit, debit)?
        } else {
            let payment = OutgoingPayment {
                posting,
                to_shard,
                payment_id,
                from: merchant,
                account: payer,
                limit_day: 0,
            };
            Effect::Sent(self.send_payment(&payment, debit)?)
        };

        let event = LedgerRecord::OrderRefunded {
            shard: self.context.shard,
            order,
            merchant,
            money,
            refunded,
            at: self.context.now,
            number: row.number.clone(),
            refund: refund_number.clone(),
        };
        if let Some(entry) = effect.journal_number() {
            self.put(rows::order_refund(order, entry), refund_number.clone());
        }
        let state = OrderState::Paid(OrderPayment { refunded, ..payment });
        self.put(rows::order(order), Order { state, ..row }.to_bytes());
        self.send_order_event(&event);
        Ok(effect)
    }
}
