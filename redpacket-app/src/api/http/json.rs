//! Converts between the JSON of the HTTP API and the messages of the gRPC services. Ids are 32
//! hexadecimal digits, amounts are in fen, times in milliseconds since 1970.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use qrcode::QrCode;
use qrcode::render::svg;
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::lists::{ListCursor, ListPage};
use redpacket_packets::{ChatId, UserId};
use redpacket_proto::packet::v1::{
    Chat, Claim, CreditState, GetPacketReply, GrabReply, OrderReply, Packet, PacketKind,
    PacketState, Received, YearTotals,
};
use redpacket_proto::pay::v1::{Order, OrderState};
use serde::Serialize;
use tercet_proto::outcome::{API_REFUSALS, Hint, Outcome, outcome_of};
use tonic::{Code, Status};

use crate::api::grpc::convert::HOME_SET;
use crate::api::grpc::convert::{packet_status, wire_cursor};
use crate::api::grpc::{decode, encode_packet};
use crate::failure::{Failure, RequestError};
use crate::limits::MAX_QR_TEXT_BYTES;
use crate::packet::timeline::{TimelineClaim, TimelineItem};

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

/// Converts each item of a list.
pub(super) fn list<T, U>(items: impl IntoIterator<Item = T>, convert: impl Fn(T) -> U) -> Vec<U> {
    items.into_iter().map(convert).collect()
}

/// The response of a failed call. Its field `outcome` states whether the call was refused, was not
/// applied, or may have been applied.
pub(in crate::api) struct ErrorResponse(pub(super) Status);

impl From<Status> for ErrorResponse {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<Failure> for ErrorResponse {
    fn from(failure: Failure) -> Self {
        Self(packet_status(failure))
    }
}

impl From<RequestError> for ErrorResponse {
    fn from(error: RequestError) -> Self {
        Self(packet_status(error))
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        if let Some(set) = self.0.metadata().as_ref().get(HOME_SET) {
            return (StatusCode::MISDIRECTED_REQUEST, [(HOME_SET, set.clone())]).into_response();
        }
        let outcome = outcome_of(&self.0);
        let (status, refusal, retry_after) = match &outcome {
            Outcome::Refused { number } => {
                (refused_status(*number, self.0.code()), Some(*number), None)
            }
            Outcome::NotApplied(Hint { retry_after: None, .. }) => {
                (StatusCode::SERVICE_UNAVAILABLE, None, None)
            }
            Outcome::NotApplied(hint) => (StatusCode::TOO_MANY_REQUESTS, None, hint.retry_after),
            Outcome::Unknown(hint) => (StatusCode::GATEWAY_TIMEOUT, None, hint.retry_after),
        };
        let after_ms =
            retry_after.map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX));
        let body = object! {
            outcome: outcome.name(), refusal: refusal, text: self.0.message(), retry_after_ms: after_ms,
        };
        let mut response = (status, Json(body)).into_response();
        // `Retry-After` is in whole seconds, so round up.
        let seconds = after_ms.map(|ms| HeaderValue::from(ms.div_ceil(1000)));
        response.headers_mut().extend(seconds.map(|seconds| (header::RETRY_AFTER, seconds)));
        response
    }
}

fn refused_status(number: u16, code: Code) -> StatusCode {
    let number_of = |refusal: RequestError| API_REFUSALS + refusal.number();
    if number == number_of(RequestError::BadToken) {
        return StatusCode::UNAUTHORIZED;
    }
    if number == number_of(RequestError::BodyTooLarge) {
        return StatusCode::PAYLOAD_TOO_LARGE;
    }
    match code {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        _ => StatusCode::CONFLICT,
    }
}

/// Parses an id of 32 hexadecimal digits. Invalid input becomes an empty id, which the service
/// refuses.
pub(super) fn id(digits: &str) -> Bytes {
    match u128::from_str_radix(digits, 16) {
        Ok(id) if digits.len() == 32 => Bytes::copy_from_slice(&id.to_be_bytes()),
        _ => Bytes::new(),
    }
}

/// Formats an id as 32 hexadecimal digits.
pub(super) fn id_to_hex(id: u128) -> String {
    to_hex(&id.to_be_bytes())
}

/// The next page's cursor for a list ordered by id. Empty unless the page is full.
pub(super) fn next_id_cursor<T>(page: &[T], id: impl Fn(&T) -> u128) -> String {
    let last = page.last().filter(|_| page.len() == MAX_PAGE_ITEMS);
    last.map_or_else(String::new, |last| id_to_hex(id(last)))
}

/// The last id of the previous page, or `None` for the first page. Refuses: `BadId`.
pub(super) fn id_cursor(cursor: &str) -> Result<Option<u128>, RequestError> {
    (!cursor.is_empty()).then(|| decode::id(&id(cursor))).transpose()
}

/// Formats bytes as hexadecimal digits.
pub(super) fn to_hex(bytes: &[u8]) -> String {
    const_hex::encode(bytes)
}

/// Parses the hexadecimal digits of a cursor. Refuses: `BadField`.
pub(super) fn cursor(digits: &str) -> Result<Bytes, RequestError> {
    const_hex::decode(digits).map(Bytes::from).map_err(|_| RequestError::BadField)
}

pub(super) fn packet_kind(name: &str) -> PacketKind {
    match name {
        "direct" => PacketKind::Direct,
        "equal" => PacketKind::GroupEqual,
        "lucky" => PacketKind::GroupLucky,
        "exclusive" => PacketKind::Exclusive,
        _ => PacketKind::Unspecified,
    }
}

const fn kind_name(kind: PacketKind) -> &'static str {
    match kind {
        PacketKind::Direct => "direct",
        PacketKind::GroupEqual => "equal",
        PacketKind::GroupLucky => "lucky",
        PacketKind::Exclusive => "exclusive",
        PacketKind::Unspecified => "",
    }
}

pub(super) fn claim(claim: Claim) -> impl Serialize {
    let credit = match claim.credit() {
        CreditState::Arrived => "arrived",
        CreditState::Waiting => "waiting",
        CreditState::Unknown => "unknown",
        CreditState::Unspecified => "",
    };
    object! {
        user: to_hex(&claim.user), name: claim.name, share: claim.share, fen: claim.fen,
        claimed_ms: claim.claimed_ms, credit: credit, credit_id: to_hex(&claim.credit_id),
    }
}

pub(super) fn packet(packet: Packet) -> impl Serialize {
    let state = match packet.state() {
        PacketState::Live => "live",
        PacketState::SoldOut => "sold-out",
        PacketState::Expired => "expired",
        PacketState::Refunded => "refunded",
        PacketState::Unknown => "unknown",
        PacketState::Unspecified => "",
    };
    object! {
        packet: to_hex(&packet.packet), order: to_hex(&packet.order),
        sender: to_hex(&packet.sender),
        kind: kind_name(packet.kind()), sender_name: packet.sender_name,
        chat: to_hex(&packet.chat),
        total_fen: packet.total_fen, left_fen: packet.left_fen, shares: packet.shares,
        shares_left: packet.shares_left, greeting: packet.greeting, cover: packet.cover,
        has_passphrase: packet.has_passphrase, state: state, created_ms: packet.created_ms,
        expires_ms: packet.expires_ms,
    }
}

pub(super) fn details(reply: GetPacketReply) -> impl Serialize {
    object! {
        packet: reply.packet.map(packet),
        claims: list(reply.claims, claim),
        luckiest_share: reply.luckiest_share,
    }
}

pub(super) fn order(order: &OrderReply) -> impl Serialize {
    let state = order.state().as_str_name().trim_start_matches("ORDER_STATE_").to_ascii_lowercase();
    object! {
        state: state, packet: to_hex(&order.packet), total_fen: order.total_fen,
        refunded_fen: order.refunded_fen, paid_ms: order.paid_ms,
    }
}

pub(super) fn grab(reply: GrabReply) -> impl Serialize {
    let claim = reply.claim.map(claim);
    object! { shares_left: reply.shares_left, claim: claim, has_passphrase: reply.has_passphrase }
}

pub(super) fn received(received: Received) -> impl Serialize {
    object! {
        packet: to_hex(&received.packet), sender: to_hex(&received.sender),
        kind: kind_name(received.kind()), sender_name: received.sender_name,
        claim: received.claim.map(claim),
        is_luckiest: received.is_luckiest,
    }
}

pub(super) fn year(year: YearTotals) -> impl Serialize {
    object! { year: year.year, count: year.count, fen: year.fen, luckiest: year.luckiest }
}

pub(super) fn timeline(page: ListPage<TimelineItem>, user: UserId) -> impl Serialize {
    let claim = |TimelineClaim { user, name, at }| {
        object! { user: id_to_hex(user.0), name: name, at_ms: at.0 }
    };
    let item = |(cursor, TimelineItem { item, claims, luckiest }): (ListCursor, _)| {
        object! {
            packet: packet(encode_packet::item(cursor.packet, &item)),
            is_for_user: item.packet.terms.kind.is_recipient(user, true),
            claims: list(claims, claim),
            luckiest: luckiest.map(claim),
            refund_fen: item.progress.map_or(0, |progress| progress.refund.0),
            ended_ms: item.progress.map_or(0, |progress| progress.ended.0),
        }
    };
    object! { items: list(page.items, item), next: to_hex(&wire_cursor(page.next)) }
}

pub(super) fn merchant_order(order: Order) -> impl Serialize {
    let state = match order.state() {
        OrderState::Open => "open",
        OrderState::Closed => "closed",
        OrderState::Paid => "paid",
        OrderState::Unspecified => "",
    };
    object! {
        order: to_hex(&order.order), merchant: to_hex(&order.merchant), number: order.number,
        amount_fen: order.amount_fen, subject: order.subject, state: state,
        placed_ms: order.placed_ms, ends_ms: order.ends_ms, paid_ms: order.paid_ms,
        refunded_fen: order.refunded_fen, merchant_name: order.merchant_name,
        return_url: order.return_url,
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

pub(super) fn chat((id, chat): (ChatId, redpacket_packets::Chat)) -> impl Serialize {
    object! { chat: id_to_hex(id.0), name: chat.name, members: chat.members }
}

pub(super) fn chat_details(chat: Option<Chat>) -> impl Serialize {
    let chat = chat.unwrap_or_default();
    object! {
        chat: to_hex(&chat.chat), name: chat.name, members: chat.members,
        owner: to_hex(&chat.owner), invitation: to_hex(&chat.invitation),
        invitation_expires_ms: chat.invitation_expires_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ids_become_empty() {
        let digits_of_one = "00000000000000000000000000000001";
        assert_eq!(to_hex(&id(digits_of_one)), digits_of_one);
        for invalid in
            ["", "1", "g0000000000000000000000000000001", "000000000000000000000000000000001"]
        {
            assert!(id(invalid).is_empty(), "{invalid}");
        }
        assert_eq!(cursor("00ff10"), Ok(Bytes::from_static(&[0, 255, 16])));
        assert_eq!(cursor("00fg10"), Err(RequestError::BadField));
    }
}
