//! What a user does with the wallet, apart from packets: paying merchants' orders, top-ups and
//! withdrawals.

use redpacket_ledger::{
    Effect, ExternalTransfer, Money, Operation, OrderId, OrderState, Refusal, TransferId,
};
use redpacket_packets::UserId;

use crate::failure::{Failure, unexpected};
use crate::ids::derive_id;
use crate::limits::COMMAND_TIMEOUT;
use crate::pay::merchant_orders::OrderView;
use crate::sets::Set;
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
    set: &Set,
    user: UserId,
    order: OrderId,
) -> Result<OrderView, Failure> {
    let order = set.orders.find(order).await?;
    let is_visible = match order.state() {
        OrderState::Open => true,
        OrderState::Paid(payment) => payment.payer == user.account(),
        OrderState::Closed(_) => false,
    };
    if is_visible { Ok(order) } else { Err(Refusal::OrderUnknown.into()) }
}

/// Checks the payment password, and pays a merchant's order.
pub(crate) async fn pay_order(
    set: &Set,
    user: UserId,
    order: OrderId,
    password: &str,
) -> Result<SettlementState, Failure> {
    set.passwords.check(user, password).await?;
    set.orders.pay(order, user.account()).await
}

/// Adds money to a wallet. The caller has checked that this is permitted.
pub(crate) async fn top_up(set: &Set, transfer: WalletTransfer) -> Result<(), Failure> {
    match set.ledger_writer.execute(Operation::Fund(transfer.into()), COMMAND_TIMEOUT).await? {
        Effect::Booked(_) => Ok(()),
        other => Err(unexpected(&other)),
    }
}

/// Checks the payment password, and takes money out of a wallet.
pub(crate) async fn withdraw(
    set: &Set,
    transfer: WalletTransfer,
    password: &str,
) -> Result<(), Failure> {
    set.passwords.check(transfer.user, password).await?;
    let spender = (transfer.user.account(), transfer.fen);
    let operation = Operation::Withdraw(transfer.into());
    match set.pending.spend(&set.accounts, spender, operation).await?.single()? {
        Effect::Booked(_) => Ok(()),
        other => Err(unexpected(&other)),
    }
}
