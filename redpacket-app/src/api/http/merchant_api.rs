//! The HTTP API for merchants: the calls of the gRPC service as JSON, plus the list of orders and
//! the daily reconciliation file, a CSV of the merchant's journal entries.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::IntoResponse as _;
use futures::{Stream, StreamExt as _};
use redpacket_ledger::{AccountId, JournalNumber, Money, OrderId, TransferId};
use redpacket_packets::SetId;
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use serde::{Deserialize, Serialize};
use tercet_net::SharedBudget;

use super::call::HttpCall;
use super::decode;
use super::json::{self, JsonReply, id_to_hex, list, object};
use crate::api::fields::{NewOrder, merchant_number, page_size};
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::limits::{BUSY_RETRY_AFTER_MS, RECONCILIATION_FILE_BYTES};
use crate::pay::merchant_orders::OrderView;
use crate::pay::merchant_refunds::RefundView;
use crate::pay::merchant_registration::{self, Registration};
use crate::pay::reconciliation::reconciliation_file;
use crate::set::Set;
use crate::tenpay::settlement::SettlementState;

/// The body of a registration.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RegistrationFields {
    merchant: String,
    name: String,
    return_url: Option<String>,
    webhook_url: Option<String>,
    renew_keys: bool,
    id: String,
}

/// The query or body of any other call. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MerchantFields {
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
fn order_with_link(app: &App, order: OrderView) -> JsonReply {
    let url =
        app.origin.as_ref().map(|origin| format!("{}/#pay/{}", origin.url, id_to_hex(order.id.0)));
    let qr_svg = url.as_deref().map(json::qr_svg).transpose()?;
    json::reply(object! { order: json::merchant_order(order), pay_url: url, qr_svg: qr_svg })
}

/// Encodes a refund. `number` is the merchant's own number for it.
fn refund_json(order: OrderId, number: &str, refund: &RefundView) -> impl Serialize + use<> {
    let state = match refund.state {
        SettlementState::Settled => "arrived",
        SettlementState::InTransit => "in_transit",
        SettlementState::Suspended => "suspended",
        SettlementState::Redirected => "redirected",
    };
    object! {
        order: id_to_hex(order.0),
        refund: number.to_owned(),
        amount_fen: refund.money.amount.0,
        state: state,
        at_ms: refund.at.0,
    }
}

/// Checks the merchant's key. Refuses: `BadId`, `SetUnknown`, `BadToken`. Errors: `Elsewhere`.
async fn authorize(call: &HttpCall, merchant: &str) -> Result<(AccountId, Arc<Set>), Failure> {
    let merchant = AccountId(decode::id(merchant)?);
    let set = call.app.sets.home::<Set>(SetId::of(merchant.0)).await?;
    set.pay.merchant_keys.check(call.token(), merchant).await?;
    Ok((merchant, set))
}

pub(super) async fn register(call: HttpCall) -> JsonReply {
    let RegistrationFields { merchant, name, return_url, webhook_url, renew_keys, id } =
        call.body()?;
    call.app.access.sessions.check_program(call.token())?;
    let merchant = AccountId(decode::id(&merchant)?);
    let id = decode::optional_id(&id)?.map(TransferId);
    let set = call.app.sets.home::<Set>(SetId::of(merchant.0)).await?;

    let registration = Registration { name, return_url, webhook_url, renew_keys, id };
    let secrets = merchant_registration::register(&set.pay, merchant, &registration).await?;
    json::reply(object! { key: secrets.key, webhook_secret: secrets.webhook_secret })
}

pub(super) async fn place_order(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.body()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;

    let order = NewOrder {
        merchant,
        number: &fields.number,
        amount_fen: fields.amount_fen,
        subject: &fields.subject,
        lifetime_ms: fields.lifetime_ms,
    };
    let place = order.check(|number| call.app.order_id(merchant, number))?;

    order_with_link(&call.app, set.pay.orders.place(place).await?)
}

pub(super) async fn order(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.query()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let order = call.app.order_id(merchant, merchant_number(&fields.number)?);
    order_with_link(&call.app, set.pay.orders.get(merchant, order).await?)
}

pub(super) async fn close_order(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.body()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let order = call.app.order_id(merchant, merchant_number(&fields.number)?);
    order_with_link(&call.app, set.pay.orders.close(merchant, order).await?)
}

pub(super) async fn refund_order(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.body()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let order = call.app.order_id(merchant, merchant_number(&fields.number)?);
    let number = merchant_number(&fields.refund)?;

    let refund =
        set.pay.orders.refund(merchant, order, number, Money::cny(fields.amount_fen)).await?;
    json::reply(refund_json(order, number, &refund))
}

pub(super) async fn refund(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.query()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let order = call.app.order_id(merchant, merchant_number(&fields.number)?);
    let number = merchant_number(&fields.refund)?;

    let refund = set.pay.orders.get_refund(merchant, order, number).await?;
    json::reply(refund_json(order, number, &refund))
}

pub(super) async fn refunds(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.query()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let order = call.app.order_id(merchant, merchant_number(&fields.number)?);
    let limit = page_size(fields.limit, MAX_PAGE_ITEMS)?;
    let after = match fields.cursor.as_str() {
        "" => 0,
        cursor => cursor.parse().map_err(|_| RequestError::BadField)?,
    };

    let refunds = set.pay.orders.list_refunds(merchant, order, JournalNumber(after), limit).await?;

    let next = match refunds.last() {
        Some(last) if refunds.len() == limit => last.entry.0.to_string(),
        _ => String::new(),
    };
    let refunds = list(refunds, |refund| refund_json(order, &refund.number, &refund.view));
    json::reply(object! { refunds: refunds, next: next })
}

pub(super) async fn orders(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.query()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;
    let limit = page_size(fields.limit, MAX_PAGE_ITEMS)?;
    let after = decode::optional_id(&fields.cursor)?.map(OrderId);

    let orders = set.pay.orders.list(merchant, after, limit).await?;

    let next = match orders.last() {
        Some(last) if orders.len() == limit => id_to_hex(last.id.0),
        _ => String::new(),
    };
    json::reply(object! { orders: list(orders, json::merchant_order), next: next })
}

pub(super) async fn reconciliation(call: HttpCall) -> JsonReply {
    let fields: MerchantFields = call.query()?;
    let (merchant, set) = authorize(&call, &fields.merchant).await?;

    let file = reconciliation_file(Arc::clone(&set.shards), merchant, &fields.day).await?;
    let file = limit_download(&call.app.reconciliation_files, merchant, file)?;

    let content_type = [(header::CONTENT_TYPE, "text/csv; charset=utf-8")];
    Ok((content_type, Body::from_stream(file)).into_response())
}

/// Counts `file` against the merchant's share of `budget` until the returned stream is dropped.
fn limit_download<S: Stream>(
    budget: &SharedBudget,
    merchant: AccountId,
    file: S,
) -> Result<impl Stream<Item = S::Item> + use<S>, Failure> {
    let permit = budget.of(&id_to_hex(merchant.0)).try_reserve(RECONCILIATION_FILE_BYTES);
    let permit = permit.ok_or(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS })?;
    Ok(file.inspect(move |_| {
        let _charged_until_the_end = &permit;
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
