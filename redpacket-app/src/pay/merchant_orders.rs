//! Places, reads, closes and pays merchants' orders.
//!
//! ```text
//!  order open? ─> risk check ─> payer's shard: debit, limits ··outbox··> merchant's shard: credit, order paid
//!                                                                     └─ order closed: returned to the payer
//! ```
//!
//! The payer and the merchant may be in different ledger shards. A payment is *returned* if the
//! merchant's shard rejects it after the payer was debited. The payer may then try again while the
//! order is open. Each attempt has its own id, and a new attempt starts only after the previous
//! payment was returned.
//!
//! The order is read first, so that a closed order is usually reported before money moves. The
//! merchant's shard makes the final decision: if the order closes in the meantime, the payment is
//! returned automatically.

use std::sync::Arc;

use redpacket_ledger::{
    AccountId, CloseOrder, Currency, CustomerKind, Effect, IdempotencyKey, LedgerView, Merchant,
    OpenAccount, Operation, Order, OrderId, OrderState, PayOrder, PlaceOrder, Refusal, TransferId,
};
use redpacket_packets::SetId;
use tercet_machine::{LoadError, RowSource, ShardId, TimestampMs};
use tokio::time::Instant;

use crate::failure::{self, Failure, after_commit, unexpected};
use crate::ids::derive_id;
use crate::limits::{MAX_PAYMENT_ATTEMPTS, SETTLEMENT_TIMEOUT};
use crate::pay::risk::{PaymentAttempt, RiskCheck};
use crate::sets::{SetCall, SetShards};
use crate::tenpay::accounts::Accounts;
use crate::tenpay::pending_credits::PendingCredits;
use crate::tenpay::settlement::{SettlementState, await_transfer, wait_for_settlement};

/// An order together with the time at which it was read, which decides whether it has expired.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct OrderView {
    #[bilrost(1)]
    pub(crate) id: OrderId,
    #[bilrost(2)]
    pub(crate) order: Order,
    #[bilrost(3)]
    pub(crate) merchant: Merchant,
    #[bilrost(4)]
    pub(crate) now: TimestampMs,
}

impl OrderView {
    pub(crate) fn state(&self) -> OrderState {
        self.order.state_at(self.now)
    }
}

/// The id of a payer's attempt to pay an order. Concurrent requests derive the same id, so they pay
/// only once.
fn payment_id(order: OrderId, payer: AccountId, attempt: u32) -> TransferId {
    TransferId(derive_id(&[
        b"payment",
        &order.0.to_be_bytes(),
        &payer.0.to_be_bytes(),
        &attempt.to_be_bytes(),
    ]))
}

/// Which transfer id the payer's next payment request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextAttempt {
    /// No attempt with this id has been made yet.
    New(TransferId),
    /// An attempt with this id was made before, and the request gets its result.
    Repeat(TransferId),
}

/// Chooses the attempt that a payment request uses: the first one for which the money has not been
/// returned to the payer. If all earlier attempts were returned and the order is not open or no
/// attempt is left, the request repeats the last one.
///
/// `was_returned` looks up an attempt by its id, and gives `None` if that attempt was never made.
fn next_attempt(
    order: OrderId,
    is_order_open: bool,
    payer: AccountId,
    mut was_returned: impl FnMut(TransferId) -> Result<Option<bool>, LoadError>,
) -> Result<NextAttempt, LoadError> {
    let mut last_returned = None;
    for attempt in 0..MAX_PAYMENT_ATTEMPTS {
        let id = payment_id(order, payer, attempt);
        match (was_returned(id)?, last_returned) {
            (None, Some(last_returned)) if !is_order_open => {
                return Ok(NextAttempt::Repeat(last_returned));
            }
            (None, _) => return Ok(NextAttempt::New(id)),
            (Some(false), _) => return Ok(NextAttempt::Repeat(id)),
            (Some(true), _) => last_returned = Some(id),
        }
    }

    Ok(NextAttempt::Repeat(last_returned.unwrap_or_else(|| payment_id(order, payer, 0))))
}

/// Whether the money of an attempt has come back, or `None` if it has never left. An order's id
/// names its merchant's set.
fn was_returned(
    rows: &dyn RowSource,
    order: OrderId,
    id: TransferId,
) -> Result<Option<bool>, LoadError> {
    if LedgerView::over(rows).transfer(IdempotencyKey::Client(id))?.is_none() {
        return Ok(None);
    }
    Ok(Some(return_reason(rows, SetId::of(order.0).ledger_shard(), id)?.is_some()))
}

/// The attempt whose money has left the payer, and has not come back.
pub(super) fn booked_attempt(
    rows: &dyn RowSource,
    order: OrderId,
    payer: AccountId,
) -> Result<Option<TransferId>, LoadError> {
    for id in (0..MAX_PAYMENT_ATTEMPTS).map(|attempt| payment_id(order, payer, attempt)) {
        match was_returned(rows, order, id)? {
            None => break,
            Some(false) => return Ok(Some(id)),
            Some(true) => {}
        }
    }
    Ok(None)
}

/// Reads an order in its merchant's set. Refuses: `OrderUnknown`.
#[derive(bilrost::Message)]
pub(crate) struct GetOrder {
    #[bilrost(1)]
    order: OrderId,
}

impl SetCall for GetOrder {
    type Service = SetShards;
    type Reply = OrderView;
    const UNKNOWN_SET: failure::Refusal = failure::Refusal::Ledger(Refusal::OrderUnknown);

    async fn run(self, shards: &SetShards) -> Result<OrderView, Failure> {
        let read = shards
            .ledger
            .read_linearizable_with_time(|state| order_view(state.rows, state.now, self.order));
        Ok(read.await?.ok_or(Refusal::OrderUnknown)?)
    }
}

/// The orders of the merchants of a set, and the payments of its users.
#[derive(Clone)]
pub(crate) struct MerchantOrders {
    pub(crate) shards: Arc<SetShards>,
    pub(crate) accounts: Accounts,
    pub(crate) pending: PendingCredits,
    pub(crate) risk: Arc<RiskCheck>,
}

impl MerchantOrders {
    /// Opens a merchant's account. Refuses: as the ledger's `OpenAccount`.
    pub(crate) async fn open_merchant(&self, merchant: AccountId) -> Result<(), Failure> {
        let open = OpenAccount {
            account: merchant,
            kind: CustomerKind::Merchant,
            currency: Currency::CNY,
        };
        self.accounts
            .ledger_writer
            .execute_expecting(Operation::OpenAccount(open), Effect::Opened)
            .await
    }

    /// The current row of a merchant.
    pub(crate) async fn merchant(&self, merchant: AccountId) -> Result<Merchant, Failure> {
        let shard = &self.shards.ledger;
        shard.read_linearizable(|state| LedgerView::over(state.rows).merchant(merchant)).await
    }

    /// Places an order unless it exists. Refuses: as the ledger's `PlaceOrder`.
    pub(crate) async fn place(&self, place: PlaceOrder) -> Result<OrderView, Failure> {
        let PlaceOrder { merchant, order, .. } = place;
        self.accounts
            .ledger_writer
            .execute_expecting(Operation::PlaceOrder(place), Effect::Opened)
            .await?;
        self.get(merchant, order).await.map_err(after_commit)
    }

    /// An order of `merchant`. Refuses: `OrderUnknown`, `MerchantDiffers`.
    pub(crate) async fn get(
        &self,
        merchant: AccountId,
        order: OrderId,
    ) -> Result<OrderView, Failure> {
        let shard = &self.shards.ledger;
        let read = shard
            .read_linearizable_with_time(|state| order_view(state.rows, state.now, order))
            .await?;
        let view = read.ok_or(Refusal::OrderUnknown)?;

        if view.order.merchant != merchant {
            return Err(Refusal::MerchantDiffers.into());
        }
        Ok(view)
    }

    /// Orders of `merchant`, newest first, after the order `after`. Refuses: as [`Self::get`] for
    /// that order.
    pub(crate) async fn list(
        &self,
        merchant: AccountId,
        after: Option<OrderId>,
        limit: usize,
    ) -> Result<Vec<OrderView>, Failure> {
        let after = match after {
            Some(order) => Some((self.get(merchant, order).await?.order.placed, order)),
            None => None,
        };

        let read = self.shards.ledger.read_linearizable_with_time(|state| {
            let orders = LedgerView::over(state.rows).orders_of(merchant, after, limit)?;
            let merchant = LedgerView::over(state.rows).merchant(merchant)?;
            let views = orders.into_iter().map(|(id, order)| OrderView {
                id,
                order,
                merchant: merchant.clone(),
                now: state.now,
            });
            Ok::<_, LoadError>(views.collect())
        });
        read.await
    }

    /// Reads an order of any set. Refuses: `OrderUnknown`.
    pub(crate) async fn find(&self, order: OrderId) -> Result<OrderView, Failure> {
        match self.shards.sets.call(SetId::of(order.0), GetOrder { order }).await {
            // A read has no effect, even if its reply was lost.
            Err(Failure::Unknown(reason)) => Err(Failure::NotApplied(reason)),
            found => found,
        }
    }

    /// Closes an order, so that it cannot be paid any more. Refuses: `OrderUnknown`,
    /// `MerchantDiffers`, `OrderPaid`.
    pub(crate) async fn close(
        &self,
        merchant: AccountId,
        order: OrderId,
    ) -> Result<OrderView, Failure> {
        let close = CloseOrder { order, merchant };
        self.accounts
            .ledger_writer
            .execute_expecting(Operation::CloseOrder(close), Effect::Closed)
            .await?;
        self.get(merchant, order).await.map_err(after_commit)
    }

    /// Pays an order. A repeated call gets the result of the last attempt. A new attempt is made
    /// only if the last payment went back to the payer and the order is still open.
    ///
    /// Refuses: `OrderUnknown`, `OrderPaid`, `OrderClosed`, `TooRisky`; then as the ledger's
    /// `PayOrder`.
    pub(super) async fn pay(
        &self,
        order: OrderId,
        payer: AccountId,
    ) -> Result<SettlementState, Failure> {
        let view = self.find(order).await?;
        let Order { merchant, money, .. } = view.order;
        let to_shard = SetId::of(merchant.0).ledger_shard();
        let is_open = view.state() == OrderState::Open;

        let read = self.shards.ledger.read_linearizable(|state| {
            next_attempt(order, is_open, payer, |id| was_returned(state.rows, order, id))
        });
        let id = match read.await? {
            NextAttempt::Repeat(id) => id,
            NextAttempt::New(id) => {
                self.check_new_attempt(&view, payer).await?;
                id
            }
        };

        let pay = Operation::PayOrder(PayOrder { id, order, payer, merchant, to_shard, money });
        let reply = self.pending.spend(&self.accounts, payer, money.amount.0, pay).await?;

        match reply.single()? {
            Effect::Booked(_) | Effect::Sent(_) => self.wait_for_merchant(order, id).await,
            other => Err(unexpected(&other)),
        }
    }

    /// The checks that a repeated payment must skip. Refuses: `OrderPaid`, `OrderClosed`,
    /// `TooRisky`.
    async fn check_new_attempt(&self, view: &OrderView, payer: AccountId) -> Result<(), Failure> {
        match view.state() {
            OrderState::Open => {}
            OrderState::Paid(_) => return Err(Refusal::OrderPaid.into()),
            OrderState::Closed(_) => return Err(Refusal::OrderClosed.into()),
        }

        let attempt = PaymentAttempt {
            payer,
            merchant: Some(view.order.merchant),
            order: view.id,
            fen: view.order.money.amount.0,
        };
        self.risk.check(attempt).await
    }

    /// Waits until a payment to another shard has been accepted there or has come back to the
    /// payer. If it came back, the call is refused with the reason that the merchant's shard gave.
    pub(super) async fn wait_for_merchant(
        &self,
        order: OrderId,
        id: TransferId,
    ) -> Result<SettlementState, Failure> {
        let target = SetId::of(order.0);
        if target == self.shards.id {
            return Ok(SettlementState::Settled);
        }

        let deadline = Instant::now() + SETTLEMENT_TIMEOUT;
        let arrival = await_transfer(&self.shards, target, id, SETTLEMENT_TIMEOUT).await;
        if !arrival.is_returned {
            return Ok(arrival.state);
        }

        let shard = &self.shards.ledger;
        let reason = wait_for_settlement(shard, deadline, || {
            shard.read_local(|state| return_reason(state.rows, target.ledger_shard(), id))
        });
        match reason.await.map_err(after_commit)? {
            Some(reason) => Err(reason.into()),
            None => Ok(SettlementState::InTransit),
        }
    }
}

fn order_view(
    rows: &dyn RowSource,
    now: TimestampMs,
    id: OrderId,
) -> Result<Option<OrderView>, LoadError> {
    let view = LedgerView::over(rows);
    let Some(order) = view.order(id)? else { return Ok(None) };
    Ok(Some(OrderView { id, merchant: view.merchant(order.merchant)?, order, now }))
}

/// Why the shard `shard` has returned a payment, or `None` if it has not.
fn return_reason(
    rows: &dyn RowSource,
    shard: ShardId,
    id: TransferId,
) -> Result<Option<Refusal>, LoadError> {
    let view = LedgerView::over(rows);
    let stored = view.transfer(IdempotencyKey::IncomingReversal(shard, id))?;
    let Some(number) = stored.and_then(|stored| stored.effect.journal_number()) else {
        return Ok(None);
    };

    // The journal entry of a reversal stores the error number in its code.
    let code = view.journal_entry(number)?.map_or(0, |entry| entry.code);
    Ok(Some(Refusal::from_number(code).unwrap_or(Refusal::OrderClosed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payment_ids_differ_by_payer_and_attempt() {
        let (payer, other_payer) = (AccountId(1), AccountId(2));
        assert_ne!(payment_id(OrderId(1), payer, 0), payment_id(OrderId(1), other_payer, 0));
        assert_ne!(payment_id(OrderId(1), payer, 0), payment_id(OrderId(1), payer, 1));
    }

    #[test]
    fn next_attempt_is_new_only_if_the_last_one_was_returned() {
        let id = |attempt| payment_id(OrderId(1), AccountId(2), attempt);
        let last = id(MAX_PAYMENT_ATTEMPTS - 1);
        let all_returned = vec![true; MAX_PAYMENT_ATTEMPTS as usize];
        let table = [
            // Each row lists, for each earlier attempt, whether its money was returned. Then follow
            // the expected next attempt for an open order, and for a closed order.
            (vec![], NextAttempt::New(id(0)), NextAttempt::New(id(0))),
            (vec![false], NextAttempt::Repeat(id(0)), NextAttempt::Repeat(id(0))),
            (vec![true], NextAttempt::New(id(1)), NextAttempt::Repeat(id(0))),
            (vec![true, false], NextAttempt::Repeat(id(1)), NextAttempt::Repeat(id(1))),
            (vec![true, true], NextAttempt::New(id(2)), NextAttempt::Repeat(id(1))),
            (all_returned, NextAttempt::Repeat(last), NextAttempt::Repeat(last)),
        ];
        for (returned, open, closed) in table {
            let was_returned = |requested| {
                let mut attempts = (0..).zip(&returned);
                let attempt = attempts.find(|(attempt, _)| id(*attempt) == requested);
                Ok(attempt.map(|(_, was_returned)| *was_returned))
            };
            for (is_open, expected) in [(true, open), (false, closed)] {
                let next = next_attempt(OrderId(1), is_open, AccountId(2), was_returned);
                assert_eq!(next, Ok(expected), "{returned:?}, open {is_open}");
            }
        }
    }
}
