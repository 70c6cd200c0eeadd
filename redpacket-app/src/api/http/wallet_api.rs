//! The wallet part of the phone API: paying merchants' orders, top-ups and withdrawals, the account
//! statement, and payment passwords.

use std::time::Duration;

use redpacket_ledger::{EntryKind, JournalNumber, StatementQuery};
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_proto::pay::v1::wallet_server::Wallet as _;
use redpacket_proto::pay::v1::{
    MoneyState, PayOrderRequest, SetPayPasswordRequest, ShowOrderRequest, TopUpRequest,
    WithdrawRequest,
};
use serde::Deserialize;
use tercet_machine::TimestampMs;

use super::json::{self, JsonReply, id, id_to_hex, merchant_order, object, to_hex};
use super::request::{Get, Post};
use crate::access::load_shedding::RequestClass;
use crate::api::grpc::{decode, encode_packet};
use crate::failure::RequestError;
use crate::ids::wallet_of;
use crate::tenpay::statement::{kind_name, subjects_of};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct OrderQuery {
    user: String,
    order: String,
}

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct WalletCommand {
    user: String,
    order: String,
    /// The client's idempotency key for a top-up or withdrawal.
    id: String,
    amount_fen: i64,
    current_password: String,
    password: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct StatementFilter {
    user: String,
    from_ms: Option<u64>,
    before_ms: Option<u64>,
    category: String,
    cursor: u64,
    limit: u32,
}

/// The kinds of entries in a category of the statement. The empty category gives an empty list,
/// which selects all kinds. Refuses: `BadField`.
fn kinds_of(category: &str) -> Result<Vec<EntryKind>, RequestError> {
    Ok(match category {
        "" => Vec::new(),
        "packets" => vec![EntryKind::Packet, EntryKind::Credit, EntryKind::Refund],
        "orders" => vec![EntryKind::Payment, EntryKind::Reversal],
        "transfers" => vec![EntryKind::Funded, EntryKind::Withdrawn, EntryKind::Transfer],
        _ => return Err(RequestError::BadField),
    })
}

pub(super) async fn statement(Get(call, filter): Get<StatementFilter>) -> JsonReply {
    let (_admitted, user, set) = call.admit(&filter.user, RequestClass::Money).await?;
    let query = StatementQuery {
        from: filter.from_ms.map(TimestampMs),
        before: filter.before_ms.map(TimestampMs),
        kinds: kinds_of(&filter.category)?,
        cursor: (filter.cursor > 0).then_some(JournalNumber(filter.cursor)),
        limit: decode::limit(filter.limit, MAX_PAGE_ITEMS)?,
        ..StatementQuery::default()
    };
    let page = set.accounts.statement(wallet_of(user), &query, Duration::ZERO).await?;
    let mut lines = Vec::with_capacity(page.lines.len());
    for (line, subject) in page.lines.iter().zip(subjects_of(&set.shards, &page.lines).await?) {
        lines.push(object! {
            number: line.number.0, kind: kind_name(line), amount_fen: line.change.0,
            balance_fen: line.balance.0, booked_ms: line.entry.at.0,
            transfer: to_hex(&encode_packet::transfer_id(line.entry.key)),
            packet: subject.packet.map(|packet| id_to_hex(packet.bits())).unwrap_or_default(),
            order: subject.order.map(|order| id_to_hex(order.0)).unwrap_or_default(),
            order_number: subject.order_number, title: subject.title,
            sender_name: subject.sender_name, merchant_name: subject.merchant_name,
        });
    }
    json::reply(object! { lines: lines, next: page.next.map_or(0, |number| number.0) })
}

pub(super) async fn order(Get(call, query): Get<OrderQuery>) -> JsonReply {
    let request = ShowOrderRequest { user: id(&query.user), order: id(&query.order) };
    let reply = call.api.show_order(call.grpc_request(request)).await?.into_inner();
    let order = reply.order.map(merchant_order);
    json::reply(object! { order: order, has_password: reply.has_password })
}

pub(super) async fn pay(Post(call, command): Post<WalletCommand>) -> JsonReply {
    let request = PayOrderRequest {
        user: id(&command.user),
        order: id(&command.order),
        password: command.password,
    };
    let reply = call.api.pay_order(call.grpc_request(request)).await?.into_inner();
    json::reply(object! { is_arrived: reply.state() == MoneyState::Arrived })
}

pub(super) async fn set_password(Post(call, command): Post<WalletCommand>) -> JsonReply {
    let request = SetPayPasswordRequest {
        user: id(&command.user),
        current_password: command.current_password,
        password: command.password,
    };
    call.api.set_pay_password(call.grpc_request(request)).await?;
    json::reply(serde_json::Map::new())
}

/// Tops up a wallet. The payment password is optional here, but if one is given, it must be
/// correct.
pub(super) async fn top_up(Post(call, command): Post<WalletCommand>) -> JsonReply {
    if !command.password.is_empty() {
        let (_admitted, user, set) = call.admit(&command.user, RequestClass::Money).await?;
        set.passwords.check(user, &command.password).await?;
    }
    let request = TopUpRequest {
        user: id(&command.user),
        id: id(&command.id),
        amount_fen: command.amount_fen,
    };
    call.api.top_up(call.grpc_request(request)).await?;
    json::reply(serde_json::Map::new())
}

pub(super) async fn withdraw(Post(call, command): Post<WalletCommand>) -> JsonReply {
    let request = WithdrawRequest {
        user: id(&command.user),
        id: id(&command.id),
        amount_fen: command.amount_fen,
        password: command.password,
    };
    call.api.withdraw(call.grpc_request(request)).await?;
    json::reply(serde_json::Map::new())
}
