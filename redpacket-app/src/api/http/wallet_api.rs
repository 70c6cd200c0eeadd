//! The wallet part of the phone API: the balance and the statement, paying merchants' orders,
//! top-ups and withdrawals, and payment passwords.

use std::time::Duration;

use redpacket_ledger::{EntryKind, JournalNumber, OrderId, StatementQuery};
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use serde::Deserialize;
use tercet_machine::TimestampMs;

use super::account_api::change_reply;
use super::call::{Admitted, HttpCall};
use super::decode::{self, PhoneQuery};
use super::json::{self, JsonReply, empty_reply, id_to_hex, object};
use crate::api::fields::page_size;
use crate::failure::RequestError;
use crate::overload::RequestClass;
use crate::pay::wallet::{self, Purchase, TopUp, WalletTransfer, Withdrawal};
use crate::tenpay::settlement::SettlementState;
use crate::tenpay::statement::{kind_name, subjects_of, transfer_id};

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WalletCommand {
    user: String,
    order: String,
    /// The client's idempotency key for a top-up or withdrawal.
    id: String,
    amount_fen: i64,
    current_password: String,
    password: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StatementFilter {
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

pub(super) async fn balance(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::Money).await?;

    let view = set.tenpay.accounts.read(user.account()).await?;
    json::reply(json::balance(&view.balance))
}

pub(super) async fn statement(call: HttpCall) -> JsonReply {
    let filter: StatementFilter = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&filter.user, RequestClass::Money).await?;

    let query = StatementQuery {
        from: filter.from_ms.map(TimestampMs),
        before: filter.before_ms.map(TimestampMs),
        kinds: kinds_of(&filter.category)?,
        cursor: if filter.cursor > 0 { Some(JournalNumber(filter.cursor)) } else { None },
        limit: page_size(filter.limit, MAX_PAGE_ITEMS)?,
        ..StatementQuery::default()
    };
    let page = set.tenpay.accounts.statement(user.account(), &query, Duration::ZERO).await?;
    let subjects = subjects_of(&set.shards, &page.lines).await?;

    let mut lines = Vec::with_capacity(page.lines.len());
    for (line, subject) in page.lines.iter().zip(subjects) {
        lines.push(object! {
            number: line.number.0,
            kind: kind_name(line),
            amount_fen: line.change.0,
            balance_fen: line.balance.0,
            booked_ms: line.entry.at.0,
            transfer: id_to_hex(transfer_id(line.entry.key).0),
            packet: subject.packet.map(|packet| id_to_hex(packet.bits())).unwrap_or_default(),
            order: subject.order.map(|order| id_to_hex(order.0)).unwrap_or_default(),
            order_number: subject.order_number,
            title: subject.title,
            sender_name: subject.sender_name,
            merchant_name: subject.merchant_name,
        });
    }
    json::reply(object! { lines: lines, next: page.next.map_or(0, |number| number.0) })
}

pub(super) async fn order(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::Money).await?;

    let order = wallet::order_to_pay(&set.pay, user, OrderId(decode::id(&query.order)?)).await?;
    let has_password = set.pay.passwords.is_set(user).await?;
    json::reply(object! { order: json::merchant_order(order), has_password: has_password })
}

pub(super) async fn pay(call: HttpCall) -> JsonReply {
    let command: WalletCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;
    let order = OrderId(decode::id(&command.order)?);

    let state = set.pay.submit(Purchase { user, order }, &command.password).await?;
    json::reply(object! { is_arrived: state == SettlementState::Settled })
}

pub(super) async fn set_password(call: HttpCall) -> JsonReply {
    let command: WalletCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let changed = set.pay.passwords.set(user, &command.current_password, &command.password).await;
    change_reply(&call, user, "SetPayPassword", changed)
}

pub(super) async fn top_up(call: HttpCall) -> JsonReply {
    let command: WalletCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    // A lack of permission is not returned here: the repeat of a booked top-up succeeds without it.
    let permission = call.app.access.check_funding(command.amount_fen, call.token());
    let transfer = WalletTransfer { user, key: decode::id(&command.id)?, fen: command.amount_fen };

    set.pay.submit(TopUp { transfer, permission }, &command.password).await?;
    empty_reply()
}

pub(super) async fn withdraw(call: HttpCall) -> JsonReply {
    let command: WalletCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;
    let transfer = WalletTransfer { user, key: decode::id(&command.id)?, fen: command.amount_fen };

    set.pay.submit(Withdrawal(transfer), &command.password).await?;
    empty_reply()
}
