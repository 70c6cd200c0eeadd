//! What a user does with the wallet, apart from packets: paying merchants' orders, top-ups and
//! withdrawals.

use redpacket_ledger::{
    Effect, ExternalTransfer, LedgerView, Money, Operation, OrderId, OrderState, Refusal,
    TransferId,
};
use redpacket_packets::UserId;
use tercet_machine::{LoadError, RowSource};

use crate::failure::{Failure, RequestError, unexpected};
use crate::ids::derive_id;
use crate::limits::COMMAND_TIMEOUT;
use crate::pay::Pay;
use crate::pay::entrance::Payment;
use crate::pay::merchant_orders::{OrderView, booked_attempt};
use crate::tenpay::Tenpay;
use crate::tenpay::settlement::SettlementState;

/// A top-up or a withdrawal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WalletTransfer {
    pub(crate) user: UserId,
    /// The client's idempotency key.
    pub(crate) key: u128,
    pub(crate) fen: i64,
}

impl From<WalletTransfer> for ExternalTransfer {
    /// The transfer id is derived from the user and the key, so the keys of different users cannot
    /// collide.
    fn from(WalletTransfer { user, key, fen }: WalletTransfer) -> Self {
        let id = derive_id(&[b"wallet", &user.0.to_be_bytes(), &key.to_be_bytes()]);
        Self { id: TransferId(id), account: user.account(), money: Money::cny(fen), memo: 0 }
    }
}

/// An open order is visible to every user, a paid one only to its payer, and a closed one to
/// nobody. Refuses: `OrderUnknown`.
pub(crate) async fn order_to_pay(
    pay: &Pay,
    user: UserId,
    order: OrderId,
) -> Result<OrderView, Failure> {
    let order = pay.orders.find(order).await?;
    let is_visible = match order.state() {
        OrderState::Open => true,
        OrderState::Paid(payment) => payment.payer == user.account(),
        OrderState::Closed(_) => false,
    };
    if is_visible { Ok(order) } else { Err(Refusal::OrderUnknown.into()) }
}

/// The payment of a merchant's order.
pub(crate) struct Purchase {
    pub(crate) user: UserId,
    pub(crate) order: OrderId,
}

impl Payment for Purchase {
    type Booking = TransferId;
    type Receipt = SettlementState;

    fn find(&self, rows: &dyn RowSource) -> Result<Option<TransferId>, LoadError> {
        booked_attempt(rows, self.order, self.user.account())
    }

    async fn book(&self, pay: &Pay, password: &str) -> Result<SettlementState, Failure> {
        pay.passwords.check(self.user, password).await?;
        pay.orders.pay(self.order, self.user.account()).await
    }

    async fn confirm(&self, pay: &Pay, id: TransferId) -> Result<SettlementState, Failure> {
        pay.orders.wait_for_merchant(self.order, id).await
    }
}

/// Adds money to a wallet. The password is optional, but if one is given, it must be correct.
pub(crate) struct TopUp {
    pub(crate) transfer: WalletTransfer,
    /// Whether the caller may put this amount into a wallet now.
    pub(crate) permission: Result<(), RequestError>,
}

impl Payment for TopUp {
    type Booking = ();
    type Receipt = ();

    fn find(&self, rows: &dyn RowSource) -> Result<Option<()>, LoadError> {
        let is_booked = LedgerView::over(rows).is_booked(&Operation::Fund(self.transfer.into()))?;
        Ok(if is_booked { Some(()) } else { None })
    }

    async fn book(&self, pay: &Pay, password: &str) -> Result<(), Failure> {
        if !password.is_empty() {
            pay.passwords.check(self.transfer.user, password).await?;
        }
        self.permission?;

        let operation = Operation::Fund(self.transfer.into());
        expect_booked(pay.tenpay.ledger_writer.execute(operation, COMMAND_TIMEOUT).await?)
    }

    async fn confirm(&self, _: &Pay, (): ()) -> Result<(), Failure> {
        Ok(())
    }
}

/// Takes money out of a wallet.
pub(crate) struct Withdrawal(pub(crate) WalletTransfer);

impl Payment for Withdrawal {
    type Booking = ();
    type Receipt = ();

    fn find(&self, rows: &dyn RowSource) -> Result<Option<()>, LoadError> {
        let Self(transfer) = *self;
        let is_booked = LedgerView::over(rows).is_booked(&Operation::Withdraw(transfer.into()))?;
        Ok(if is_booked { Some(()) } else { None })
    }

    async fn book(&self, pay: &Pay, password: &str) -> Result<(), Failure> {
        let Self(transfer) = *self;
        pay.passwords.check(transfer.user, password).await?;

        let Tenpay { pending, accounts, .. } = &*pay.tenpay;
        let operation = Operation::Withdraw(transfer.into());
        let reply =
            pending.spend(accounts, transfer.user.account(), transfer.fen, operation).await?;
        expect_booked(reply.single()?)
    }

    async fn confirm(&self, _: &Pay, (): ()) -> Result<(), Failure> {
        Ok(())
    }
}

fn expect_booked(effect: Effect) -> Result<(), Failure> {
    match effect {
        Effect::Booked(_) => Ok(()),
        other => Err(unexpected(&other)),
    }
}
