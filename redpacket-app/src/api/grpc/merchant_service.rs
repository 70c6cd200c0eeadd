//! The gRPC service `Merchants`: registration, orders and refunds. A trusted program registers a
//! merchant, and the merchant authenticates all other calls with the key that the registration
//! returns.

use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::{AccountId, Effect, Money, Operation, OrderId, SetMerchant};
use redpacket_proto::pay::v1::merchants_server::Merchants;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, GetOrderRequest, GetRefundRequest, Order, PlaceOrderRequest, Refund,
    RefundOrderRequest, RegisterMerchantReply, RegisterMerchantRequest,
};
use tonic::{Request, Status};

use super::convert::{self, Reply, packet_status, reply};
use super::service::ApiService;
use super::{decode, encode_pay as encode};
use crate::app::App;
use crate::failure::{Failure, RequestError, after_commit};
use crate::pay::merchant_profile::{check_name, check_return_url};
use crate::sets::Set;

#[tonic::async_trait]
impl Merchants for ApiService {
    async fn register_merchant(
        &self,
        request: Request<RegisterMerchantRequest>,
    ) -> Reply<RegisterMerchantReply> {
        let app = self.app()?;
        app.sessions.check_program(convert::token(&request)).map_err(packet_status)?;
        reply(register(app, request.get_ref()).await)
    }

    async fn place_order(&self, request: Request<PlaceOrderRequest>) -> Reply<Order> {
        let (app, set, merchant) = self.authorize(&request, |request| &request.merchant).await?;
        let place = decode::place_order(request.get_ref(), |number| app.order_id(merchant, number));
        let place = place.map_err(packet_status)?;
        reply(set.orders.place(place).await.map(|order| encode::order(&order)))
    }

    async fn get_order(&self, request: Request<GetOrderRequest>) -> Reply<Order> {
        let (app, set, merchant) = self.authorize(&request, |request| &request.merchant).await?;
        let GetOrderRequest { order, number, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(packet_status)?;
        reply(set.orders.get(merchant, order).await.map(|order| encode::order(&order)))
    }

    async fn close_order(&self, request: Request<CloseOrderRequest>) -> Reply<Order> {
        let (app, set, merchant) = self.authorize(&request, |request| &request.merchant).await?;
        let CloseOrderRequest { order, number, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(packet_status)?;
        reply(set.orders.close(merchant, order).await.map(|order| encode::order(&order)))
    }

    async fn refund_order(&self, request: Request<RefundOrderRequest>) -> Reply<Refund> {
        let (app, set, merchant) = self.authorize(&request, |request| &request.merchant).await?;
        let RefundOrderRequest { order, number, refund, amount_fen, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(packet_status)?;
        let refund_number = decode::merchant_number(refund).map_err(packet_status)?;
        let refund =
            set.orders.refund(merchant, order, (refund_number, Money::cny(*amount_fen))).await;
        reply(refund.map(|refund| encode::refund(order, refund_number, &refund)))
    }

    async fn get_refund(&self, request: Request<GetRefundRequest>) -> Reply<Refund> {
        let (app, set, merchant) = self.authorize(&request, |request| &request.merchant).await?;
        let GetRefundRequest { order, number, refund, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(packet_status)?;
        let refund_number = decode::merchant_number(refund).map_err(packet_status)?;
        let refund = set.orders.get_refund(merchant, order, refund_number).await;
        reply(refund.map(|refund| encode::refund(order, refund_number, &refund)))
    }
}

/// The id of an order, given by its id or by the merchant's order number. Refuses: `BadId`,
/// `MerchantNumberInvalid`.
fn order_id(
    app: &App,
    merchant: AccountId,
    order: &Bytes,
    number: &str,
) -> Result<OrderId, RequestError> {
    decode::order(order, number, |number| app.order_id(merchant, number))
}

/// Refuses: `BadId`, `MerchantNameInvalid`, `ReturnUrlInvalid`; as the ledger's `OpenAccount`;
/// `WebhookUrlInvalid`.
async fn register(
    app: &App,
    request: &RegisterMerchantRequest,
) -> Result<RegisterMerchantReply, Failure> {
    let merchant = decode::account(&request.merchant)?;
    let set = convert::home_of(app, merchant).await?;
    if !request.name.is_empty() || set.orders.merchant(merchant).await?.name.is_empty() {
        check_name(&request.name)?;
    }
    request.return_url.as_deref().filter(|url| !url.is_empty()).map_or(Ok(()), check_return_url)?;
    set.orders.open_merchant(merchant).await?;
    configure(&set, merchant, request).await.map_err(after_commit)
}

/// Applies a registration to an open account. A repeat completes an interrupted one.
async fn configure(
    set: &Set,
    merchant: AccountId,
    request: &RegisterMerchantRequest,
) -> Result<RegisterMerchantReply, Failure> {
    let keys = &set.merchant_keys;
    match request.webhook_url.as_deref() {
        None => {}
        Some("") => set.webhooks.unsubscribe(merchant).await?,
        Some(url) => {
            let secret = keys.webhook_secret(merchant, keys.generation(merchant, false).await?);
            set.webhooks.subscribe(merchant, url, &secret).await?;
        }
    }
    let change = Operation::SetMerchant(SetMerchant {
        merchant,
        name: Some(request.name.clone()).filter(|name| !name.is_empty()),
        return_url: request.return_url.clone(),
        has_webhooks: request.webhook_url.as_ref().map(|url| !url.is_empty()),
    });
    set.ledger_writer.execute_expecting(change, Effect::Updated).await?;
    let mut generation = keys.generation(merchant, request.renew_keys).await?;
    while set.orders.merchant(merchant).await?.has_webhooks {
        set.webhooks.set_secret(merchant, &keys.webhook_secret(merchant, generation)).await?;
        // This may have overwritten the secret of a concurrent renewal.
        let current = keys.generation(merchant, false).await?;
        if std::mem::replace(&mut generation, current) == current {
            break;
        }
    }
    Ok(RegisterMerchantReply {
        key: keys.key(merchant, generation),
        webhook_secret: keys.webhook_secret(merchant, generation),
    })
}

impl ApiService {
    /// Checks the merchant's key, and returns the merchant. Refuses: `BadId`, `BadToken`. Errors:
    /// `Busy` if the address has reached its rate limit.
    async fn authorize<T: Sync>(
        &self,
        request: &Request<T>,
        merchant_field: impl Fn(&T) -> &Bytes + Send,
    ) -> Result<(&Arc<App>, Arc<Set>, AccountId), Status> {
        let app = self.app()?;
        convert::check_address(app, request).map_err(packet_status)?;
        let merchant = decode::account(merchant_field(request.get_ref())).map_err(packet_status)?;
        let key = convert::token(request);
        let set = convert::home_of(app, merchant).await.map_err(packet_status)?;
        set.merchant_keys.check(key, merchant).await.map_err(packet_status)?;
        Ok((app, set, merchant))
    }
}
