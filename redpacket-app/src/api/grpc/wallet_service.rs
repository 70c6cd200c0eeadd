//! The gRPC service `Wallet`, for phones: paying merchants' orders, top-ups, withdrawals, and the
//! six-digit payment password.

use bytes::Bytes;
use redpacket_ledger::{Effect, Money, Operation, OrderId, OrderState, TransferId};
use redpacket_packets::UserId;
use redpacket_proto::pay::v1::wallet_server::Wallet;
use redpacket_proto::pay::v1::{
    PayOrderReply, PayOrderRequest, SetPayPasswordReply, SetPayPasswordRequest, ShowOrderReply,
    ShowOrderRequest, TopUpReply, TopUpRequest, WithdrawReply, WithdrawRequest,
};
use tonic::Request;

use super::convert::{self, Reply, address, reply};
use super::service::ApiService;
use super::{decode, encode_pay as encode};
use crate::access::load_shedding::RequestClass;
use crate::api::audit_log::log_credential_change;
use crate::app::App;
use crate::failure::{Failure, unexpected};
use crate::ids::{derive_id, wallet_of};
use crate::limits::COMMAND_TIMEOUT;
use crate::sets::Set;

#[tonic::async_trait]
impl Wallet for ApiService {
    async fn set_pay_password(
        &self,
        request: Request<SetPayPasswordRequest>,
    ) -> Reply<SetPayPasswordReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        let SetPayPasswordRequest { current_password, password, .. } = request.get_ref();
        let changed = set.passwords.set(user, current_password, password).await;
        let reply = reply(changed.map(|()| SetPayPasswordReply {}));
        log_credential_change(user, address(&request), "SetPayPassword", reply.as_ref().err());
        reply
    }

    async fn show_order(&self, request: Request<ShowOrderRequest>) -> Reply<ShowOrderReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        reply(show_order(&set, user, &request.get_ref().order).await)
    }

    async fn pay_order(&self, request: Request<PayOrderRequest>) -> Reply<PayOrderReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        reply(pay_order(&set, user, request.get_ref()).await)
    }

    async fn top_up(&self, request: Request<TopUpRequest>) -> Reply<TopUpReply> {
        let app = self.app()?;
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        reply(top_up(app, &set, user, &request).await)
    }

    async fn withdraw(&self, request: Request<WithdrawRequest>) -> Reply<WithdrawReply> {
        let (_admitted, user, set) =
            self.admit(&request, |request| &request.user, RequestClass::Money).await?;
        reply(withdraw(&set, user, request.get_ref()).await)
    }
}

async fn show_order(set: &Set, user: UserId, order: &Bytes) -> Result<ShowOrderReply, Failure> {
    let order = set.orders.find(OrderId(decode::id(order)?)).await?;
    // An open order is visible to every user, a paid one only to its payer, and a closed one to
    // nobody.
    let is_visible = match order.state() {
        OrderState::Open => true,
        OrderState::Paid(payment) => payment.payer == wallet_of(user),
        OrderState::Closed(_) => false,
    };
    if !is_visible {
        return Err(redpacket_ledger::Refusal::OrderUnknown.into());
    }
    let has_password = set.passwords.is_set(user).await?;
    Ok(ShowOrderReply { order: Some(encode::order(&order)), has_password })
}

async fn pay_order(
    set: &Set,
    user: UserId,
    request: &PayOrderRequest,
) -> Result<PayOrderReply, Failure> {
    let order = OrderId(decode::id(&request.order)?);
    set.passwords.check(user, &request.password).await?;
    let state = set.orders.pay(order, wallet_of(user)).await?;
    Ok(PayOrderReply { state: encode::state(state).into() })
}

async fn top_up(
    app: &App,
    set: &Set,
    user: UserId,
    request: &Request<TopUpRequest>,
) -> Result<TopUpReply, Failure> {
    let TopUpRequest { id, amount_fen, .. } = request.get_ref();
    app.check_funding(*amount_fen, convert::token(request))?;
    let operation = Operation::Fund(wallet_transfer(user, id, *amount_fen)?);
    match set.ledger_writer.execute(operation, COMMAND_TIMEOUT).await? {
        Effect::Booked(_) => Ok(TopUpReply {}),
        other => Err(unexpected(&other)),
    }
}

async fn withdraw(
    set: &Set,
    user: UserId,
    request: &WithdrawRequest,
) -> Result<WithdrawReply, Failure> {
    let transfer = wallet_transfer(user, &request.id, request.amount_fen)?;
    set.passwords.check(user, &request.password).await?;
    let spender = (wallet_of(user), request.amount_fen);
    let pending = &set.pending;
    match pending.spend(&set.accounts, spender, Operation::Withdraw(transfer)).await?.single()? {
        Effect::Booked(_) => Ok(WithdrawReply {}),
        other => Err(unexpected(&other)),
    }
}

/// A top-up or withdrawal. The transfer id is derived from the user and the client's idempotency
/// key, so the keys of different users cannot collide.
fn wallet_transfer(
    user: UserId,
    idempotency_key: &Bytes,
    fen: i64,
) -> Result<redpacket_ledger::ExternalTransfer, Failure> {
    let idempotency_key = decode::id(idempotency_key)?;
    let id = derive_id(&[b"wallet", &user.0.to_be_bytes(), &idempotency_key.to_be_bytes()]);
    let (id, account) = (TransferId(id), wallet_of(user));
    Ok(redpacket_ledger::ExternalTransfer { id, account, money: Money::cny(fen), memo: 0 })
}
