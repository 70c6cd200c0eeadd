//! The HTTP API for merchants: the calls of the gRPC service as JSON, plus the list of orders and
//! the daily reconciliation file, a CSV of the merchant's journal entries.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use redpacket_ledger::{AccountId, OrderId};
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_proto::pay::v1::merchants_server::Merchants as _;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, GetOrderRequest, GetRefundRequest, MoneyState, Order, PlaceOrderRequest,
    Refund, RefundOrderRequest, RegisterMerchantRequest,
};
use serde::Deserialize;
use tercet_net::SharedBudget;

use super::json::{self, ErrorResponse, JsonReply, id, id_to_hex, object, to_hex};
use super::request::{Get, Post};
use crate::api::grpc::convert::home_of;
use crate::api::grpc::{decode, encode_pay};
use crate::app::App;
use crate::failure::Failure;
use crate::limits::{BUSY_RETRY_AFTER_MS, RECONCILIATION_FILE_BYTES};
use crate::pay::reconciliation::reconciliation_file;
use crate::sets::Set;

/// The body of a registration.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Registration {
    merchant: String,
    name: String,
    return_url: Option<String>,
    webhook_url: Option<String>,
    renew_keys: bool,
}

/// The query or body of any other call. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct MerchantFields {
    merchant: String,
    /// The merchant's own number for an order.
    number: String,
    amount_fen: i64,
    subject: String,
    lifetime_ms: u64,
    /// The merchant's own number for a refund.
    refund: String,
    cursor: String,
    limit: u32,
    day: String,
}

/// An order with the link at which it is paid, and the QR code of that link.
fn order_with_link(app: &App, order: &Order) -> JsonReply {
    let url =
        app.origin.as_ref().map(|origin| format!("{}/#pay/{}", origin.url, to_hex(&order.order)));
    let qr_svg = url.as_deref().map(json::qr_svg).transpose()?;
    json::reply(
        object! { order: json::merchant_order(order.clone()), pay_url: url, qr_svg: qr_svg },
    )
}

fn refund_json(refund: &Refund) -> JsonReply {
    let state = match refund.state() {
        MoneyState::Arrived => "arrived",
        MoneyState::InTransit => "in_transit",
        MoneyState::Suspended => "suspended",
        MoneyState::Unspecified => "",
    };
    json::reply(object! {
        order: to_hex(&refund.order), refund: &refund.refund, amount_fen: refund.amount_fen,
        state: state, at_ms: refund.at_ms,
    })
}

/// Checks the merchant's key. Refuses: `BadId`, `BadToken`.
async fn authorize(
    app: &App,
    key: Option<&str>,
    merchant: &str,
) -> Result<(AccountId, Arc<Set>), Failure> {
    let merchant = decode::account(&id(merchant))?;
    let set = home_of(app, merchant).await?;
    set.merchant_keys.check(key, merchant).await?;
    Ok((merchant, set))
}

pub(super) async fn register(Post(call, fields): Post<Registration>) -> JsonReply {
    let Registration { merchant, name, return_url, webhook_url, renew_keys } = fields;
    let merchant = id(&merchant);
    let request = RegisterMerchantRequest { merchant, webhook_url, renew_keys, name, return_url };
    let reply = call.api.register_merchant(call.grpc_request(request)).await?.into_inner();
    json::reply(object! { key: reply.key, webhook_secret: reply.webhook_secret })
}

pub(super) async fn place_order(Post(call, fields): Post<MerchantFields>) -> JsonReply {
    let MerchantFields { merchant, number, amount_fen, subject, lifetime_ms, .. } = fields;
    let request =
        PlaceOrderRequest { merchant: id(&merchant), number, amount_fen, subject, lifetime_ms };
    let order = call.api.place_order(call.grpc_request(request)).await?;
    order_with_link(call.api.app()?, order.get_ref())
}

pub(super) async fn order(Get(call, fields): Get<MerchantFields>) -> JsonReply {
    let MerchantFields { merchant, number, .. } = fields;
    let request = GetOrderRequest { merchant: id(&merchant), order: Bytes::new(), number };
    let order = call.api.get_order(call.grpc_request(request)).await?;
    order_with_link(call.api.app()?, order.get_ref())
}

pub(super) async fn close_order(Post(call, fields): Post<MerchantFields>) -> JsonReply {
    let MerchantFields { merchant, number, .. } = fields;
    let request = CloseOrderRequest { merchant: id(&merchant), order: Bytes::new(), number };
    let order = call.api.close_order(call.grpc_request(request)).await?;
    order_with_link(call.api.app()?, order.get_ref())
}

pub(super) async fn refund_order(Post(call, fields): Post<MerchantFields>) -> JsonReply {
    let MerchantFields { merchant, number, refund, amount_fen, .. } = fields;
    let (merchant, order) = (id(&merchant), Bytes::new());
    let request = RefundOrderRequest { merchant, order, number, refund, amount_fen };
    refund_json(call.api.refund_order(call.grpc_request(request)).await?.get_ref())
}

pub(super) async fn refund(Get(call, fields): Get<MerchantFields>) -> JsonReply {
    let MerchantFields { merchant, number, refund, .. } = fields;
    let request = GetRefundRequest { merchant: id(&merchant), order: Bytes::new(), number, refund };
    refund_json(call.api.get_refund(call.grpc_request(request)).await?.get_ref())
}

pub(super) async fn orders(Get(call, fields): Get<MerchantFields>) -> JsonReply {
    let app = call.api.app()?;
    let (merchant, set) = authorize(app, call.token(), &fields.merchant).await?;
    let limit = decode::limit(fields.limit, MAX_PAGE_ITEMS)?;
    let after = json::id_cursor(&fields.cursor)?.map(OrderId);
    let orders = set.orders.list(merchant, after, limit).await?;
    let last = orders.last().filter(|_| orders.len() == limit);
    let next = last.map_or_else(String::new, |last| id_to_hex(last.id.0));
    let orders: Vec<_> =
        orders.iter().map(|order| json::merchant_order(encode_pay::order(order))).collect();
    json::reply(object! { orders: orders, next: next })
}

pub(super) async fn reconciliation(
    Get(call, fields): Get<MerchantFields>,
) -> Result<Response, ErrorResponse> {
    let app = call.api.app()?;
    let (merchant, set) = authorize(app, call.token(), &fields.merchant).await?;
    let file = reconciliation_file(Arc::clone(&set.shards), merchant, &fields.day).await?;
    let file = limit_download(&app.reconciliation_files, merchant, file)?;
    let content_type = [(header::CONTENT_TYPE, "text/csv; charset=utf-8")];
    Ok((content_type, Body::from_stream(file)).into_response())
}

/// Counts `file` against the merchant's share of `budget` until the returned stream is dropped.
fn limit_download<S: Stream>(
    budget: &SharedBudget,
    merchant: AccountId,
    file: S,
) -> Result<impl Stream<Item = S::Item> + use<S>, Failure> {
    let permit = budget.of(&id_to_hex(merchant.0)).hold(RECONCILIATION_FILE_BYTES);
    let permit = permit.ok_or(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS })?;
    Ok(file.inspect(move |_| {
        let _held_until_the_end = &permit;
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{MAX_RECONCILIATION_BYTES, MAX_RECONCILIATION_MERCHANT_BYTES};

    #[test]
    fn concurrent_downloads_are_limited_for_each_merchant() {
        let budget = SharedBudget::new(MAX_RECONCILIATION_BYTES, MAX_RECONCILIATION_MERCHANT_BYTES);
        let download = |merchant: u128| {
            limit_download(&budget, AccountId(merchant), futures::stream::pending::<()>())
        };
        let mut running: Vec<_> = (0..10).filter_map(|_| download(1).ok()).collect();
        assert_eq!(running.len(), MAX_RECONCILIATION_MERCHANT_BYTES / RECONCILIATION_FILE_BYTES);
        assert!(matches!(download(1), Err(Failure::Busy { .. })));
        assert!(download(2).is_ok(), "another merchant has its own limit");
        running.truncate(1);
        assert!(download(1).is_ok(), "an ended download frees its memory");
    }
}
