//! Encodes the replies of the HTTP API. Ids are 32 hexadecimal digits, amounts are in fen, times in
//! milliseconds since 1970. Passphrases and their hashes are never encoded.

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use qrcode::QrCode;
use qrcode::render::svg;
use redpacket_ledger::OrderState;
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::lists::{ListCursor, ListPage, PacketItem};
use redpacket_packets::{
    Chat, ChatId, Claim, Credit, Packet, PacketId, PacketPhase, PacketProgress, PacketType, UserId,
    credit_id,
};
use serde::Serialize;
use tercet_machine::Layout as _;

use super::error::ErrorResponse;
use crate::failure::RequestError;
use crate::limits::MAX_QR_TEXT_BYTES;
use crate::packet::chats::ChatView;
use crate::packet::lists::ReceivedShare;
use crate::packet::timeline::{TimelineClaim, TimelineItem};
use crate::packet::user_state::ListedItem;
use crate::packet::visits::PacketDetails;
use crate::pay::merchant_orders::OrderView;
use crate::pay::packet_order::{PacketOrderState, PacketOrderStatus};
use crate::tenpay::accounts::Balance;
use crate::tenpay::settlement::CreditStatus;

/// A JSON object with these members. Unlike `json!` it builds no tree, which would cost more than
/// the rest of a read.
macro_rules! object {
    ($($name:ident: $value:expr),* $(,)?) => {{
        #[expect(non_camel_case_types, reason = "each member has a type parameter of its name")]
        let object = {
            #[derive(serde::Serialize)]
            struct Object<$($name),*> { $($name: $name),* }
            Object { $($name: $value),* }
        };
        object
    }};
}
pub(super) use object;

pub(super) type JsonReply = Result<Response, ErrorResponse>;

/// The response of a call that has succeeded.
#[expect(clippy::unnecessary_wraps, reason = "it is the last expression of each handler")]
pub(super) fn reply(body: impl Serialize) -> JsonReply {
    Ok(Json(body).into_response())
}

/// The response of a call that has succeeded and returns nothing.
pub(super) fn empty_reply() -> JsonReply {
    reply(serde_json::Map::new())
}

/// Converts each item of a list.
pub(super) fn list<T, U>(items: impl IntoIterator<Item = T>, convert: impl Fn(T) -> U) -> Vec<U> {
    items.into_iter().map(convert).collect()
}

/// Formats an id as 32 hexadecimal digits.
pub(super) fn id_to_hex(id: u128) -> String {
    to_hex(&id.to_be_bytes())
}

/// The next page's cursor for a list ordered by id. Empty unless the page is full.
pub(super) fn next_id_cursor<T>(page: &[T], id: impl Fn(&T) -> u128) -> String {
    match page.last() {
        Some(last) if page.len() == MAX_PAGE_ITEMS => id_to_hex(id(last)),
        _ => String::new(),
    }
}

/// Formats bytes as hexadecimal digits.
pub(super) fn to_hex(bytes: &[u8]) -> String {
    const_hex::encode(bytes)
}

/// The cursor of the next page. It is empty if there is no next page.
pub(super) fn next_cursor(cursor: Option<ListCursor>) -> String {
    cursor.map_or_else(String::new, |cursor| to_hex(&cursor.to_bytes()))
}

pub(super) fn balance(balance: &Balance) -> impl Serialize + use<> {
    object! {
        balance_fen: balance.booked,
        held_fen: balance.held,
        pending_fen: balance.pending,
        pending_credits: balance.pending_credits,
        suspended_fen: balance.suspended,
    }
}

const fn kind_name(kind: &PacketType) -> &'static str {
    match kind {
        PacketType::Direct { .. } => "direct",
        PacketType::GroupEqual { .. } => "equal",
        PacketType::GroupLucky { .. } => "lucky",
        PacketType::Exclusive { .. } => "exclusive",
    }
}

/// A claimed share.
#[derive(Serialize)]
pub(super) struct ClaimJson {
    user: String,
    /// Only the details of a packet have the user's name.
    name: String,
    share: u16,
    fen: i64,
    claimed_ms: u64,
    credit: &'static str,
    /// Why the credit waits, if that is not just a matter of time.
    reason: &'static str,
    credit_id: String,
}

/// The share in the reply to an open, or to a grab, which does not know the status of its credit.
pub(super) fn own_claim(credit: &Credit, status: Option<CreditStatus>) -> ClaimJson {
    ClaimJson {
        user: id_to_hex(credit.user.0),
        name: String::new(),
        share: credit.share,
        fen: credit.fen.0,
        claimed_ms: credit.claimed.0,
        credit: credit_name(status),
        reason: reason_name(status),
        credit_id: id_to_hex(credit.id().0),
    }
}

const fn credit_name(status: Option<CreditStatus>) -> &'static str {
    match status {
        Some(CreditStatus::Arrived) => "arrived",
        Some(CreditStatus::Waiting | CreditStatus::WalletFull | CreditStatus::NeedsOperator) => {
            "waiting"
        }
        Some(CreditStatus::Redirected) => "redirected",
        None => "",
    }
}

const fn reason_name(status: Option<CreditStatus>) -> &'static str {
    match status {
        Some(CreditStatus::WalletFull) => "wallet-full",
        Some(CreditStatus::NeedsOperator) => "needs-operator",
        _ => "",
    }
}

fn stored_claim(
    packet: PacketId,
    user: UserId,
    claim: Claim,
    status: Option<CreditStatus>,
) -> ClaimJson {
    ClaimJson {
        user: id_to_hex(user.0),
        name: String::new(),
        share: claim.share,
        fen: claim.fen.0,
        claimed_ms: claim.claimed.0,
        credit: credit_name(status),
        reason: reason_name(status),
        credit_id: id_to_hex(credit_id(packet, claim.share).0),
    }
}

/// `progress` is `None` for the copy of a packet of another set.
fn packet(id: PacketId, packet: Packet, progress: Option<PacketProgress>) -> impl Serialize {
    let state = match progress.map(|progress| progress.phase) {
        None => "unknown",
        Some(PacketPhase::Live) => "live",
        Some(PacketPhase::SoldOut) => "sold-out",
        Some(PacketPhase::RefundPending) => "expired",
        Some(PacketPhase::Refunded) => "refunded",
    };
    let shares_left = progress.map_or(0, |progress| progress.shares_left(&packet));
    let expires = packet.expires();
    let terms = packet.terms;

    object! {
        packet: id_to_hex(id.bits()),
        order: id_to_hex(terms.reference.0),
        sender: id_to_hex(terms.sender.0),
        kind: kind_name(&terms.kind),
        sender_name: packet.sender_name,
        chat: terms.kind.chat().map_or_else(String::new, |chat| id_to_hex(chat.0)),
        total_fen: terms.total.0,
        left_fen: progress.map_or(0, |progress| progress.left.0),
        shares: terms.shares,
        shares_left: shares_left,
        greeting: terms.greeting,
        cover: terms.cover,
        has_passphrase: terms.passphrase.is_some(),
        state: state,
        created_ms: packet.created.0,
        expires_ms: expires.0,
    }
}

pub(super) fn listed_packet((cursor, item): ListedItem<PacketItem>) -> impl Serialize {
    packet(cursor.packet, item.packet, item.progress)
}

/// A packet with its claims.
pub(super) fn details(
    PacketDetails { view, own_status }: PacketDetails,
    viewer: UserId,
) -> impl Serialize {
    let claims = list((1..).zip(view.shares), |(number, share)| {
        let status = if share.user == viewer { own_status } else { None };
        let claim = stored_claim(view.id, share.user, share.claim(number), status);
        ClaimJson { name: share.name, ..claim }
    });

    // The largest share so far is not the luckiest one until the packet says so.
    let has_luckiest = view.progress.luckiest(&view.packet).is_some();
    let luckiest_share = match view.progress.largest {
        Some(largest) if has_luckiest => largest.share,
        _ => 0,
    };

    object! {
        packet: packet(view.id, view.packet, Some(view.progress)),
        claims: claims,
        luckiest_share: luckiest_share,
    }
}

/// The payment of a packet.
pub(super) fn packet_order(status: PacketOrderStatus) -> impl Serialize {
    let state = match status.state {
        PacketOrderState::Absent => "absent",
        PacketOrderState::Paid => "paid",
        PacketOrderState::Sent => "sent",
        PacketOrderState::Cancelled => "cancelled",
        PacketOrderState::Refunded => "refunded",
    };
    object! {
        state: state,
        packet: status.packet.map_or_else(String::new, |packet| id_to_hex(packet.bits())),
        total_fen: status.total_fen,
        refunded_fen: status.refunded_fen,
        paid_ms: status.paid.0,
    }
}

/// A share that `user` has received.
pub(super) fn received((cursor, share): ListedItem<ReceivedShare>, user: UserId) -> impl Serialize {
    let item = share.item;
    object! {
        packet: id_to_hex(cursor.packet.bits()),
        sender: id_to_hex(item.packet.terms.sender.0),
        kind: kind_name(&item.packet.terms.kind),
        sender_name: item.packet.sender_name,
        claim: stored_claim(cursor.packet, user, item.claim, Some(share.status)),
        is_luckiest: item.is_luckiest,
    }
}

pub(super) fn timeline(page: ListPage<TimelineItem>, user: UserId) -> impl Serialize {
    object! {
        items: list(page.items, |(cursor, item)| timeline_item(cursor, item, user)),
        next: next_cursor(page.next),
    }
}

pub(super) fn timeline_item(
    cursor: ListCursor,
    item: TimelineItem,
    user: UserId,
) -> impl Serialize {
    let TimelineItem { item, claims, luckiest } = item;
    object! {
        is_for_user: item.packet.terms.kind.is_recipient(user, true),
        refund_fen: item.progress.map_or(0, |progress| progress.refund.0),
        ended_ms: item.progress.map_or(0, |progress| progress.ended.0),
        packet: listed_packet((cursor, item)),
        claims: list(claims, timeline_claim),
        luckiest: luckiest.map(timeline_claim),
    }
}

fn timeline_claim(claim: TimelineClaim) -> impl Serialize {
    object! { user: id_to_hex(claim.user.0), name: claim.name, at_ms: claim.at.0 }
}

pub(super) fn merchant_order(view: OrderView) -> impl Serialize {
    let (state, payment) = match view.state() {
        OrderState::Open => ("open", None),
        OrderState::Closed(_) => ("closed", None),
        OrderState::Paid(payment) => ("paid", Some(payment)),
    };

    object! {
        order: id_to_hex(view.id.0),
        merchant: id_to_hex(view.order.merchant.0),
        number: String::from_utf8_lossy(&view.order.number).into_owned(),
        amount_fen: view.order.money.amount.0,
        subject: String::from_utf8_lossy(&view.order.subject).into_owned(),
        state: state,
        placed_ms: view.order.placed.0,
        ends_ms: view.order.deadline.0,
        paid_ms: payment.map_or(0, |payment| payment.at.0),
        refunded_fen: payment.map_or(0, |payment| payment.refunded.0),
        merchant_name: view.merchant.name,
        return_url: view.merchant.return_url,
    }
}

/// A QR code as an SVG document. Refuses: `BadField`.
pub(super) fn qr_svg(text: &str) -> Result<String, RequestError> {
    if !(1..=MAX_QR_TEXT_BYTES).contains(&text.len()) {
        return Err(RequestError::BadField);
    }
    let code = QrCode::new(text).map_err(|_| RequestError::BadField)?;
    Ok(code.render::<svg::Color<'_>>().build())
}

pub(super) fn chat((id, chat): (ChatId, Chat)) -> impl Serialize {
    object! { chat: id_to_hex(id.0), name: chat.name, members: chat.members }
}

pub(super) fn chat_details(id: ChatId, ChatView { chat, invitation }: ChatView) -> impl Serialize {
    object! {
        chat: id_to_hex(id.0),
        name: chat.name,
        members: chat.members,
        owner: id_to_hex(chat.owner.0),
        invitation: invitation.map_or_else(String::new, |code| id_to_hex(code.0)),
        invitation_expires_ms: chat.invitation_expires.0,
    }
}
