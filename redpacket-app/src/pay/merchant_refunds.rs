//! Full and partial refunds of merchants' orders. The merchant's refund number is the idempotency
//! key.
//!
//! Once the merchant's shard has booked a refund, its outbox delivers the refund to the payer's
//! shard, with retries. If the payer's account cannot be credited, the money waits in the suspense
//! account until an operator resolves it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use redpacket_ledger::{
    AccountId, Effect, IdempotencyKey, JournalNumber, LedgerView, Money, Operation, OrderId,
    OrderPayment, OrderState, RefundOrder, Refusal, TransferId,
};
use redpacket_packets::SetId;
use tercet_machine::{LoadError, TimestampMs};

use crate::failure::{Failure, RequestError, after_commit, unexpected};
use crate::ids::derive_id;
use crate::limits::{COMMAND_TIMEOUT, SETTLEMENT_TIMEOUT};
use crate::pay::merchant_orders::MerchantOrders;
use crate::tenpay::ledger_writer::settlement_state;
use crate::tenpay::settlement::{SettlementState, await_transfer};

/// The current state of a refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RefundView {
    pub(crate) money: Money,
    pub(crate) state: SettlementState,
    /// When the merchant was debited.
    pub(crate) at: TimestampMs,
}

/// A refund in the list of an order's refunds.
pub(crate) struct ListedRefund {
    /// The journal entry that has booked it, which is the cursor of the list.
    pub(crate) entry: JournalNumber,
    /// The merchant's own number for it.
    pub(crate) number: String,
    pub(crate) view: RefundView,
}

fn refund_id(order: OrderId, number: &str) -> TransferId {
    TransferId(derive_id(&[b"refund", &order.0.to_be_bytes(), number.as_bytes()]))
}

impl MerchantOrders {
    /// Refunds a part of an order. `number` is the merchant's own refund number; a repeated call
    /// with the same number returns the result of the first request.
    ///
    /// Refuses: `OrderUnknown`, `MerchantDiffers`, `OrderUnpaid`; also any refusal of the ledger's
    /// `RefundOrder`.
    pub(crate) async fn refund(
        &self,
        merchant: AccountId,
        order: OrderId,
        number: &str,
        money: Money,
    ) -> Result<RefundView, Failure> {
        let payment = self.read_payment(merchant, order).await?;

        let refund = RefundOrder {
            id: refund_id(order, number),
            order,
            merchant,
            payer: payment.payer,
            to_shard: payment.from,
            money,
            number: Bytes::copy_from_slice(number.as_bytes()),
        };
        let operation = Operation::RefundOrder(refund);
        let effect = self.accounts.ledger_writer.execute(operation, COMMAND_TIMEOUT).await?;
        if effect.journal_number().is_none() {
            return Err(unexpected(&effect));
        }

        let view = self.refund_view(order, payment, number, SETTLEMENT_TIMEOUT).await;
        view.map_err(after_commit)
    }

    /// A refund of an order. Refuses: `OrderUnknown`, `MerchantDiffers`, `OrderUnpaid`,
    /// `RefundUnknown`.
    pub(crate) async fn get_refund(
        &self,
        merchant: AccountId,
        order: OrderId,
        number: &str,
    ) -> Result<RefundView, Failure> {
        let payment = self.read_payment(merchant, order).await?;
        self.refund_view(order, payment, number, Duration::ZERO).await
    }

    /// Up to `limit` refunds of an order after the journal entry `after`, oldest first. Refuses:
    /// `OrderUnknown`, `MerchantDiffers`.
    pub(crate) async fn list_refunds(
        &self,
        merchant: AccountId,
        order: OrderId,
        after: JournalNumber,
        limit: usize,
    ) -> Result<Vec<ListedRefund>, Failure> {
        let OrderState::Paid(payment) = self.get(merchant, order).await?.state() else {
            return Ok(Vec::new());
        };

        let read = self.shards.ledger.read_linearizable(|state| {
            LedgerView::over(state.rows).refunds_of(order, after.next(), limit)
        });
        let views = read.await?.into_iter().map(|(entry, number)| async move {
            let number = String::from_utf8_lossy(&number).into_owned();
            let view = self.refund_view(order, payment, &number, Duration::ZERO).await?;
            Ok(ListedRefund { entry, number, view })
        });
        try_join_all(views).await
    }

    /// The payment with which an order was paid. Refuses: `OrderUnpaid`.
    async fn read_payment(
        &self,
        merchant: AccountId,
        order: OrderId,
    ) -> Result<OrderPayment, Failure> {
        match self.get(merchant, order).await?.state() {
            OrderState::Paid(payment) => Ok(payment),
            _ => Err(Refusal::OrderUnpaid.into()),
        }
    }

    /// Reads a refund, and waits up to `timeout` until the money has reached the payer. Refuses:
    /// `RefundUnknown`.
    async fn refund_view(
        &self,
        order: OrderId,
        payment: OrderPayment,
        number: &str,
        timeout: Duration,
    ) -> Result<RefundView, Failure> {
        let id = refund_id(order, number);

        let source = &self.shards.ledger;
        let read = source.read_linearizable(|state| {
            let view = LedgerView::over(state.rows);
            let Some(stored) = view.transfer(IdempotencyKey::Client(id))? else { return Ok(None) };
            let Some(number) = stored.effect.journal_number() else { return Ok(None) };
            Ok::<_, LoadError>(view.journal_entry(number)?.map(|entry| (stored.effect, entry)))
        });
        let (effect, entry) = read.await?.ok_or(RequestError::RefundUnknown)?;

        let state = match effect {
            Effect::Booked(_) => SettlementState::Settled,
            Effect::InSuspense(_) => {
                let key = IdempotencyKey::Client(id);
                let state = source.read_local(|state| settlement_state(state.rows, key))?;
                state.unwrap_or(SettlementState::Suspended)
            }
            Effect::Sent(_) => {
                let target = SetId::of(payment.payer.0);
                await_transfer(&self.shards, target, id, timeout).await.state
            }
            other => return Err(unexpected(&other)),
        };
        Ok(RefundView { money: entry.money, state, at: entry.at })
    }
}
