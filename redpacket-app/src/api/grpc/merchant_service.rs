//! The gRPC service `Merchants`: registration, orders and refunds. A trusted program registers a
//! merchant, and the merchant authenticates all other calls with the key that the registration
//! returns.

use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::{AccountId, Money, OrderId};
use redpacket_proto::pay::v1::merchants_server::Merchants;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, GetOrderRequest, GetRefundRequest, Order, PlaceOrderRequest, Refund,
    RefundOrderRequest, RegisterMerchantReply, RegisterMerchantRequest,
};
use tonic::{Request, Status};

use super::convert::{self, Reply, app_status, reply};
use super::service::ApiService;
use super::{decode, encode_pay as encode};
use crate::api::fields::{NewOrder, merchant_number};
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::pay::merchant_registration::{self, Registration};
use crate::set::Set;

#[tonic::async_trait]
impl Merchants for ApiService {
    async fn register_merchant(
        &self,
        request: Request<RegisterMerchantRequest>,
    ) -> Reply<RegisterMerchantReply> {
        let app = self.app()?;
        app.access.sessions.check_program(convert::token(&request)).map_err(app_status)?;
        reply(register(app, request.into_inner()).await)
    }

    async fn place_order(&self, request: Request<PlaceOrderRequest>) -> Reply<Order> {
        let Authorized { app, set, merchant } =
            self.authorize(&request, |request| &request.merchant).await?;

        let PlaceOrderRequest { number, amount_fen, subject, lifetime_ms, .. } =
            request.into_inner();
        let order =
            NewOrder { merchant, number: &number, amount_fen, subject: &subject, lifetime_ms };
        let place = order.check(|number| app.order_id(merchant, number)).map_err(app_status)?;

        reply(set.pay.orders.place(place).await.map(|order| encode::order(&order)))
    }

    async fn get_order(&self, request: Request<GetOrderRequest>) -> Reply<Order> {
        let Authorized { app, set, merchant } =
            self.authorize(&request, |request| &request.merchant).await?;
        let GetOrderRequest { order, number, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(app_status)?;

        reply(set.pay.orders.get(merchant, order).await.map(|order| encode::order(&order)))
    }

    async fn close_order(&self, request: Request<CloseOrderRequest>) -> Reply<Order> {
        let Authorized { app, set, merchant } =
            self.authorize(&request, |request| &request.merchant).await?;
        let CloseOrderRequest { order, number, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(app_status)?;

        reply(set.pay.orders.close(merchant, order).await.map(|order| encode::order(&order)))
    }

    async fn refund_order(&self, request: Request<RefundOrderRequest>) -> Reply<Refund> {
        let Authorized { app, set, merchant } =
            self.authorize(&request, |request| &request.merchant).await?;
        let RefundOrderRequest { order, number, refund, amount_fen, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(app_status)?;
        let refund_number = merchant_number(refund).map_err(app_status)?;

        let refund =
            set.pay.orders.refund(merchant, order, refund_number, Money::cny(*amount_fen)).await;
        reply(refund.map(|refund| encode::refund(order, refund_number, &refund)))
    }

    async fn get_refund(&self, request: Request<GetRefundRequest>) -> Reply<Refund> {
        let Authorized { app, set, merchant } =
            self.authorize(&request, |request| &request.merchant).await?;
        let GetRefundRequest { order, number, refund, .. } = request.get_ref();
        let order = order_id(app, merchant, order, number).map_err(app_status)?;
        let refund_number = merchant_number(refund).map_err(app_status)?;

        let refund = set.pay.orders.get_refund(merchant, order, refund_number).await;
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

/// Refuses: `BadId`; as [`merchant_registration::register`].
async fn register(
    app: &App,
    request: RegisterMerchantRequest,
) -> Result<RegisterMerchantReply, Failure> {
    let RegisterMerchantRequest { merchant, webhook_url, renew_keys, name, return_url, id } =
        request;
    let merchant = decode::account(&merchant)?;
    let id = decode::optional_transfer_id(&id)?;
    let set = convert::home_of(app, merchant).await?;

    let registration = Registration { name, return_url, webhook_url, renew_keys, id };
    let secrets = merchant_registration::register(&set.pay, merchant, &registration).await?;
    Ok(RegisterMerchantReply { key: secrets.key, webhook_secret: secrets.webhook_secret })
}

/// A merchant whose key was checked.
struct Authorized<'a> {
    app: &'a Arc<App>,
    /// The merchant's home.
    set: Arc<Set>,
    merchant: AccountId,
}

impl ApiService {
    /// Checks the merchant's key, and returns the merchant. Refuses: `BadId`, `BadToken`. Errors:
    /// `Busy` if the address has reached its rate limit.
    async fn authorize<T: Sync>(
        &self,
        request: &Request<T>,
        merchant_field: impl Fn(&T) -> &Bytes + Send,
    ) -> Result<Authorized<'_>, Status> {
        let app = self.app()?;
        convert::check_address(app, request).map_err(app_status)?;

        let merchant = decode::account(merchant_field(request.get_ref())).map_err(app_status)?;
        let key = convert::token(request);
        let set = convert::home_of(app, merchant).await.map_err(app_status)?;
        set.pay.merchant_keys.check(key, merchant).await.map_err(app_status)?;
        Ok(Authorized { app, set, merchant })
    }
}
